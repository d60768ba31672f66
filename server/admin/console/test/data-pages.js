// The data browser and the S3 browser.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { commandFor, follow, navigating, open, shows, stub, withPage } from "./browser.js";
import { rondel, shell } from "./cluster.js";
import { AWKWARD_KEYS, BIG_ID, MANY_KEYS, MARKUP } from "./fixtures.js";

describe("the data browser", () => {
  it(
    "leads from types to a value, and shows markup as text",
    withPage(async page => {
      await open(page, "#/data");

      for (const name of ["default", MARKUP, MARKUP]) await follow(page, name);

      assert.equal(await page.innerText("h1"), MARKUP);
      assert.equal(await page.innerText("pre"), MARKUP);
      await shows(page, ".chip", `note: ${MARKUP}`);
    }),
  );

  it(
    "pages through keys by keyboard, with reload, back and a prefix",
    withPage(async page => {
      const keys = () => page.locator(".names li").allInnerTexts();
      await open(page, "#/data?type=default&bucket=many");
      assert.deepEqual(await keys(), MANY_KEYS.slice(0, 100));

      await page.focus("#page-Next");
      await navigating(page, () => page.keyboard.press("Enter"));
      await navigating(page, () => page.keyboard.press("Enter"));
      assert.deepEqual(await keys(), MANY_KEYS.slice(200));
      assert.equal(await page.locator("#page-Next").count(), 0);

      await follow(page, "Previous");
      await navigating(page, () => page.reload());
      assert.deepEqual(await keys(), MANY_KEYS.slice(100, 200));
      await navigating(page, () => page.goBack());
      assert.deepEqual(await keys(), MANY_KEYS.slice(200));

      await page.fill("[name=prefix]", "key-01");
      await navigating(page, () => page.keyboard.press("Enter"));
      assert.deepEqual(await keys(), MANY_KEYS.slice(10, 20));
    }),
  );

  it(
    "reads a range backwards with its values, and counts it",
    withPage(async page => {
      const keys = () => page.locator("tbody [data-label=Key]").allInnerTexts();
      const read = () => navigating(page, () => page.click("#submit-Read"));
      const expected = MANY_KEYS.slice(11, 121).reverse();
      await open(page, "#/data?bucket=many");

      await page.fill("[name=gt]", "key-010");
      await page.fill("[name=lte]", "key-120");
      await page.selectOption("[name=reverse]", "descending");
      await page.selectOption("[name=select]", "values");
      await read();
      assert.deepEqual(await keys(), expected.slice(0, 100));
      await follow(page, "Next");
      assert.deepEqual(await keys(), expected.slice(100));

      await page.selectOption("[name=select]", "count");
      await read();
      assert.equal(await page.innerText("#count"), "110");
      assert.equal(await shell(await commandFor(page, "Read the whole range")), "110\n");

      await stub(page, "v1/data/range", () => ({ results: [], count: 7, next: "more" }));
      await navigating(page, () => page.click("#refresh"));
      await shows(page, "#count", "At least 7");
    }),
  );

  it(
    "finds a key by its index term, and sets it without dropping its expiry, metadata or terms",
    withPage(async page => {
      const attributes = ["--ttl=1d", `--meta=note=${MARKUP}`, "--index=age_int=-3", "--index=age_int=7"];
      await rondel("kv", "set", "sessions", "ann", MARKUP, ...attributes);
      await open(page, "#/data?bucket=sessions&index=age_int&lt=0&select=values");
      assert.deepEqual((await page.locator("tbody td").allInnerTexts()).slice(0, 3), ["ann", "-3", MARKUP]);

      await follow(page, "ann");
      await shell((await commandFor(page, "Set it")).replace("VALUE", "fresh"));
      await navigating(page, () => page.click("#refresh"));

      await shows(page, "#siblings", /expires.*fresh/s);
      assert.deepEqual(await page.locator(".chip").allInnerTexts(), [`note: ${MARKUP}`, "age_int: -3", "age_int: 7"]);
    }),
  );

  it(
    "opens awkward keys, and shows commands that a shell runs on exactly those keys",
    withPage(async page => {
      for (const shown of AWKWARD_KEYS.keys()) {
        await open(page, "#/data?type=default&bucket=awkward");
        await follow(page, shown);

        assert.equal(await page.innerText("pre"), `value of ${shown}`);
        assert.equal((await shell(await commandFor(page, "Read it"))).trimEnd(), `value of ${shown}`);
      }
    }),
  );

  it(
    "shows a change after Refresh",
    withPage(async page => {
      const refresh = () => navigating(page, () => page.click("#refresh"));
      await open(page, "#/data?bucket=-scratch&key=-k");
      await shows(page, "main", "does not exist");

      await shell((await commandFor(page, "Set it")).replace("VALUE", "fresh"));
      await refresh();
      assert.equal(await page.innerText("pre"), "fresh");
      assert.match(await commandFor(page, "Set it"), / --content-type text\/plain /);

      await shell(await commandFor(page, "Delete it"));
      await refresh();
      await shows(page, "main", /was deleted|does not exist/);
    }),
  );

  it(
    "shows siblings, replicas, and JSON with all its digits",
    withPage(async page => {
      await open(page, "#/data?bucket=carts&key=ann");
      assert.deepEqual((await page.locator("#siblings pre").allInnerTexts()).sort(), ["milk", "tea"]);
      assert.equal(await page.locator("[data-key=Replicas] tbody tr").count(), 3);

      await open(page, "#/data?bucket=people&key=big");
      await shows(page, "pre", `"id": ${BIG_ID},`);

      await open(page, "#/data?type=strong&bucket=names&key=ada");
      assert.equal(await page.innerText("pre"), "user 17");
      assert.equal(await page.locator("[data-key=Replicas] tbody tr").count(), 3);
    }),
  );

  it(
    "shows CRDTs, and the commands that change them",
    withPage(async page => {
      await open(page, "#/data?type=counters&bucket=visits&key=home");
      assert.equal(await page.innerText("#crdt"), BIG_ID);

      await open(page, "#/data?type=maps&bucket=profiles&key=ann");
      await shows(page, "#crdt dd dd", MARKUP);

      await open(page, "#/data?type=sets&bucket=tags&key=ann");
      assert.deepEqual(await page.locator("#crdt li").allInnerTexts(), [MARKUP, "tea"]);
      await shell((await commandFor(page, "Remove from it")).replace("ELEMENT", "tea"));
      assert.equal(await rondel("dt", "set", "get", "tags", "ann"), `${MARKUP}\n`);

      await shell(await commandFor(page, "Delete it"));
      await navigating(page, () => page.click("#refresh"));
      assert.equal(await page.locator("#crdt li").count(), 0);
    }),
  );

  it(
    "lets a user who may only read one bucket reach its keys",
    withPage(
      async page => {
        await open(page, "#/");
        await shows(page, ".failure", "rondel.view");

        await follow(page, "Buckets");
        await follow(page, "default");
        await shows(page, ".failure", "riak_kv.list_buckets");

        await page.fill("[name=bucket]", "carts");
        await navigating(page, () => page.keyboard.press("Enter"));
        await shows(page, ".failure", /riak_kv.(index|list_keys)/);

        await page.fill("[name=key]", "ann");
        await navigating(page, () => page.keyboard.press("Enter"));
        assert.equal(await page.locator("#siblings pre").count(), 2);
        assert.equal(await page.locator("[data-key=Replicas]").count(), 0);

        await open(page, "#/data?bucket=people&key=big");
        await shows(page, ".failure", "riak_kv.get");
        await open(page, "#/users");
        await shows(page, ".failure", "rondel.administer");
      },
      { user: "ann" },
    ),
  );
});

describe("the S3 browser", () => {
  it(
    "leads through folders to the versions of a key",
    withPage(async page => {
      await open(page, "#/s3");

      for (const name of ["photos", "2026/", "cat.jpg"]) await follow(page, name);
      const versions = await page.locator("#versions > li").allInnerTexts();
      assert.equal(versions.length, 2);
      assert.match(versions[0] ?? "", /latest.*10 B/s);
      assert.equal(await commandFor(page, "Delete it"), "aws s3 rm s3://photos/2026/cat.jpg");

      for (const name of ["photos", `${MARKUP}/`, MARKUP]) await follow(page, name);
      const echoed = await shell((await commandFor(page, "Delete it")).replace("aws s3 rm", "printf %s"));
      assert.equal(echoed, `s3://photos/${MARKUP}/${MARKUP}`);
    }),
  );

  it(
    "shows encryption and locks, and pages through the versions of a key",
    withPage(async page => {
      await open(page, "#/s3?bucket=vault");
      await shows(page, "[data-key=Settings]", /AES-256.*governance for 30 days/s);

      await follow(page, "state");
      const newest = await page.locator("#versions > li").allInnerTexts();
      assert.match(newest[0] ?? "", /latest.*legal hold.*102 B.*AES-256.*governance until/s);

      await follow(page, "Next");
      const oldest = await page.locator("#versions > li").allInnerTexts();
      assert.equal(new Set([...newest, ...oldest].map(entry => /\d+ B/.exec(entry)?.[0])).size, 102);
      assert.doesNotMatch(oldest.join(), /latest|legal hold/);
    }),
  );

  it(
    "shows a bucket's targets with their backlog",
    withPage(async page => {
      const rule = { prefix: MARKUP, tags: [["tier", "gold"]], delete_markers: true };
      await stub(page, "v1/data/s3/settings", () => ({
        settings: {
          replication: { target: "west", bucket: "copy", rules: [rule] },
          notifications: [{ target: "audit", events: ["s3:ObjectCreated:*"], prefix: "", suffix: ".jpg" }],
        },
        backlogs: [
          { target: "west", is_replication: true, keys: 1000, lag_s: 600, is_failing: true, last_error: MARKUP },
        ],
      }));
      await open(page, "#/s3?bucket=photos");

      await shows(page, "[data-key=Settings]", /to copy at west.*tier=gold.*to audit.*\.jpg/s);
      await shows(page, "[data-key=Backlog]", `${MARKUP}1,000+10 minutes`);
    }),
  );
});
