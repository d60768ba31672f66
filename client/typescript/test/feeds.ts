import assert from "node:assert/strict";
import { describe, it } from "node:test";
import {
  connect,
  FeedExpiredError,
  SiblingsError,
  type ByteString,
  type Change,
  type Feed,
  type FeedReadOptions,
} from "rondel";
import { client, collect, urls } from "./cluster.js";

const KEYS = Array.from({ length: 20 }, (_, index) => `key ${index}`).sort();
const NOT_UTF8 = new Uint8Array([0xff]);
/** A deferral that outlasts any test. */
const HOUR_MS = 3_600_000;

/** Returns a feed in which all of `KEYS` are pending. */
async function filledFeed(name: string): Promise<Feed> {
  const bucket = client.bucket(`feed-${name}`, { quorums: { w: "all" } });
  const feed = client.feed(name);
  await feed.create(bucket, { from: "now" });
  await bucket.setMany(KEYS.map((key) => [key, 1]));
  return feed;
}

async function drain(feed: Feed, options: FeedReadOptions = {}): Promise<ByteString[]> {
  return (await collect(feed.changes({ idleMs: 0, ...options }))).map((change) => change.key);
}

async function failing(feed: Feed): Promise<unknown[][]> {
  const { failing = [] } = await feed.status();
  return failing.map(({ key, attempts, error }) => [key, attempts, error]).sort();
}

describe("feeds", () => {
  it("creates, lists and deletes a feed", async () => {
    const feed = client.feed("lifecycle");
    await feed.create(NOT_UTF8, { prefix: NOT_UTF8, retentionSeconds: 3600 });
    await assert.rejects(feed.create("other"), /definition/);

    const status = await feed.status();
    assert.deepEqual([status.bucket, status.prefix, status.retentionSeconds], [NOT_UTF8, NOT_UTF8, 3600]);
    assert.deepEqual(await client.feeds(), [status]);
    assert.deepEqual(await feed.update({ retentionSeconds: 7200 }), { ...status, retentionSeconds: 7200 });

    await feed.delete();
    await feed.delete();
    await assert.rejects(drain(feed), { code: "not_found" });
  });

  it("acknowledges exactly what was finished before a break, an error or an abort", async () => {
    const feed = await filledFeed("unfinished");
    const finished: ByteString[] = [];

    for await (const change of feed.changes()) {
      if (finished.length === 2) break;
      finished.push(change.key);
    }

    await assert.rejects(async () => {
      for await (const page of feed.pages({ pageSize: 2 })) {
        if (finished.length === 4) throw new Error("the body failed");
        finished.push(...page.changes.map((change) => change.key));
      }
    }, /the body failed/);

    const stop = new AbortController();
    await assert.rejects(async () => {
      for await (const change of feed.changes({ signal: stop.signal })) {
        stop.abort();
        finished.push(change.key);
      }
    }, /aborted/);

    assert.equal(finished.length, 5);
    assert.deepEqual([...finished, ...(await drain(feed))].sort(), KEYS);
    assert.deepEqual(await drain(feed), []);
  });

  it("divides the keys that are not skipped among shards", async () => {
    const feed = await filledFeed("shards");
    assert.deepEqual([await feed.skip("key 0"), await feed.skip("missing")], [true, false]);

    const first = await drain(feed, { shard: [0, 2] });
    const second = await drain(feed, { shard: [1, 2] });
    assert.ok(first.length > 0 && second.length > 0);
    assert.deepEqual([...first, ...second].sort(), KEYS.slice(1));
  });

  it("delivers binary keys, deletes, undecodable values and siblings", async () => {
    const bucket = client.bucket("feed-states");
    const feed = client.feed("states");
    const onlyChange = async (source = feed): Promise<Change> => {
      const [change, ...others] = await collect(source.changes({ idleMs: 0 }));
      assert.ok(change && others.length === 0);
      return change;
    };
    await feed.create(bucket);

    await bucket.set(NOT_UTF8, NOT_UTF8, { contentType: "application/json" });
    const broken = await onlyChange();
    assert.throws(() => broken.value, { code: "undecodable" });
    assert.deepEqual([broken.key, broken.rawSiblings[0]?.value], [NOT_UTF8, NOT_UTF8]);

    await bucket.delete(NOT_UTF8);
    const gone = await onlyChange();
    assert.deepEqual([gone.deleted, gone.value, gone.rawSiblings], [true, undefined, []]);

    await bucket.set("k", 0);
    const context = (await onlyChange()).entry?.context;
    for (const value of ["a", "b"]) await bucket.set("k", value, { context });
    const twins = await onlyChange();
    assert.throws(() => twins.value, SiblingsError);

    await bucket.set("k", "c", { context });
    const resolving = client.feed(feed.name, { resolver: (siblings) => siblings.length });
    assert.equal((await onlyChange(resolving)).value, 3);
  });

  it("decodes CRDTs", async () => {
    await client.counter("fed", "k").increment(2n ** 60n);
    await client.crdtSet("fed", "k").add([NOT_UTF8]);
    await client.map("fed", "k").update({ name_register: NOT_UTF8 });

    const expected = { counters: 2n ** 60n, sets: [NOT_UTF8], maps: { name_register: NOT_UTF8 } };
    for (const [type, value] of Object.entries(expected)) {
      await client.feed(type).create({ type, name: "fed" });
      const [change] = await collect(client.feed(type).changes({ idleMs: 0 }));
      assert.deepEqual(change?.value, value);
    }
  });

  it("refuses the cursor of an earlier feed", async () => {
    const feed = await filledFeed("recreated");
    const [page] = await collect(feed.pages({ idleMs: 0 }));
    await feed.delete();
    await feed.create("feed-recreated");

    await assert.rejects(drain(feed, { cursor: page?.cursor }), FeedExpiredError);
  });

  it("finishes the other jobs while failing ones are deferred", async () => {
    const feed = await filledFeed("deferring");
    const finished: ByteString[] = [];

    for await (const change of feed.changes({ idleMs: 0, pageSize: 2 })) {
      if (change.key === "key 0") change.defer({ ms: HOUR_MS, error: new RangeError("no address") });
      else if (change.key === "key 1") change.defer({ ms: HOUR_MS, error: { status: 502 } });
      else finished.push(change.key);
    }

    assert.deepEqual(finished.sort(), KEYS.slice(2));
    assert.deepEqual(await drain(feed), []);
    assert.deepEqual(await failing(feed), [
      ["key 0", 1, "RangeError: no address"],
      ["key 1", 1, "{ status: 502 }"],
    ]);
    assert.ok((await feed.status()).failing?.every(({ dueInSeconds }) => dueInSeconds > 0));

    assert.equal(await feed.retry("key 0"), 1);
    assert.deepEqual(await drain(feed), ["key 0"]);
  });

  it("sends a deferral when the body throws, whatever its error's text", async () => {
    const feed = await filledFeed("throwing");
    let deferred: ByteString | undefined;

    await assert.rejects(async () => {
      for await (const change of feed.changes()) {
        deferred = change.key;
        // The cut after 1000 characters splits a surrogate pair.
        change.defer({ ms: HOUR_MS, error: `\ud800${"x".repeat(998)}${"\u{1F4E6}".repeat(1000)}` });
        throw new Error("the body failed");
      }
    }, /the body failed/);

    assert.deepEqual(await failing(feed), [[deferred, 1, `\uFFFD${"x".repeat(497)}`]]);
    assert.deepEqual([deferred, ...(await drain(feed))].sort(), KEYS);
  });

  it("keeps rejected changes as dead letters until they are retried", async () => {
    const feed = await filledFeed("rejecting");
    const letters = client.bucket<object>("feed-rejecting-dead");
    const status = await feed.update({ deadLetters: letters.name });
    assert.deepEqual([status.deadLetters, status.attemptsMax], [letters.name, 10]);

    for await (const page of feed.pages({ idleMs: 0 })) {
      for (const change of page.changes) {
        change.defer({ ms: HOUR_MS });
        change.reject({ error: "no address" });
        if (change.key === "key 0") change.defer({ ms: HOUR_MS, error: "the last call wins" });
      }
    }

    assert.deepEqual(await failing(feed), [["key 0", 1, "the last call wins"]]);
    assert.equal(await letters.get("rejecting/key 0"), null);
    assert.match(JSON.stringify((await letters.get("rejecting/key 1"))?.value), /no address/);
    assert.deepEqual(await drain(feed), []);

    assert.deepEqual([await feed.retry("key 1"), await feed.retry("missing")], [1, 0]);
    assert.deepEqual(await drain(feed), ["key 1"]);
    assert.equal(await feed.retry(), KEYS.length - 2);
    assert.deepEqual((await drain(feed)).sort(), KEYS.slice(2));
    assert.equal(await letters.get("rejecting/key 2"), null);

    assert.equal((await feed.update({ deadLetters: "" })).deadLetters, undefined);
    await assert.rejects(feed.retry(), /dead/);
  });

  it("makes a change a dead letter after attemptsMax", async () => {
    const feed = client.feed("attempts");
    await feed.create("feed-attempts", { from: "now", deadLetters: "feed-attempts-dead", attemptsMax: 3 });
    await client.bucket("feed-attempts").set("k", 1);

    const attempts = [];
    for await (const change of feed.changes({ idleMs: 60_000 })) {
      change.defer(change.attempts === 0 ? {} : { ms: 0 });
      if (attempts.push(change.attempts) === 3) break;
    }

    assert.deepEqual(attempts, [0, 1, 2]);
    assert.deepEqual(await drain(feed), []);
    assert.ok(await client.bucket("feed-attempts-dead").get("attempts/k"));
    assert.deepEqual(await failing(feed), []);
  });

  it("refuses a deferral that is too long or too late", async () => {
    const feed = await filledFeed("late");
    const seen: Change[] = [];

    for await (const change of feed.changes()) {
      assert.throws(() => {
        change.defer({ ms: Infinity });
      }, RangeError);
      if (seen.push(change) === 1) continue;

      assert.throws(() => seen[0]?.defer(), /too late to defer/);
      break;
    }

    assert.throws(() => seen[1]?.reject(), /too late to reject/);
    assert.deepEqual([seen[0]?.key, ...(await drain(feed))].sort(), KEYS);
  });

  it("delivers an expiry as a delete", async () => {
    const feed = client.feed("expiries");
    await feed.create("feed-expiries", { from: "now", expiries: true });
    assert.equal((await feed.status()).expiries, true);
    await client.bucket("feed-expiries").set("k", 1, { ttlSeconds: 2 });

    for await (const change of feed.changes({ idleMs: 60_000 })) {
      if (change.deleted) return;
    }
    assert.fail("no delete arrived");
  });

  it("lets a poll outlast the timeout", async () => {
    await client.feed("quiet").create("feed-quiet", { from: "now" });
    const feed = connect(urls[0], { timeoutMs: 2000 }).feed("quiet");
    assert.deepEqual(await drain(feed, { idleMs: 2500, retryForMs: 0 }), []);
  });
});
