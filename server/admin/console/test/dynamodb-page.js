// The browser for DynamoDB's tables.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { commandFor, follow, navigating, open, shows, withPage } from "./browser.js";
import { rondel, shell } from "./cluster.js";
import { BIG_ID, MARKUP } from "./fixtures.js";

describe("the table browser", () => {
  it(
    "pages through a table to an item, and shows markup as text and numbers exactly",
    withPage(async page => {
      await open(page, "#/dynamodb");
      await follow(page, "orders");
      assert.equal(await page.locator("[data-key=Items] td a").count(), 100);

      await follow(page, "Next");
      assert.equal(await page.locator("[data-key=Items] td a").count(), 25);

      await follow(page, `${MARKUP} · 100`);
      await shows(page, "[data-key=Attributes]", `{${MARKUP}: [${BIG_ID}, false, null, {"a"}]}`);
      const echoed = await shell((await commandFor(page, "Delete it")).replace(/^.*? --key/, "printf %s"));
      assert.deepEqual(JSON.parse(echoed), { [MARKUP]: { S: MARKUP }, number: { N: "100" } });
    }),
  );

  it(
    "lets a user with riak_kv.get look up items, but not scan",
    withPage(
      async page => {
        await open(page, "#/dynamodb");
        await shows(page, "[data-key=Tables]", "You have no tables");
        await open(page, "#/dynamodb?table=orders");
        await shows(page, ".failure", "riak_kv.get");

        await rondel("security", "grant", "riak_kv.get", "on", "dynamodb", "orders", "to", "ann");
        await open(page, "#/dynamodb");
        await follow(page, "orders");
        await shows(page, ".failure", "riak_kv.list_keys");

        await page.fill("[name=key0]", MARKUP);
        for (const [number, shown] of Object.entries({
          7: BIG_ID,
          999: "No item has this key",
          x: "Correct the key",
        })) {
          await page.fill("[name=key1]", number);
          await navigating(page, () => page.keyboard.press("Enter"));
          await shows(page, "main", shown);
        }
        await rondel("security", "revoke", "riak_kv.get", "on", "dynamodb", "orders", "from", "ann");
      },
      { user: "ann" },
    ),
  );
});
