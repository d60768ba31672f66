import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { gzipSync } from "node:zlib";
import { ConflictError, connect, DELETED, SiblingsError } from "rondel";
import { client, collect, rondel, urls } from "./cluster.js";

const ODD_NAMES = [
  ".",
  "..",
  "~.",
  "a/b",
  "+",
  " ",
  "%",
  "%2F",
  "?#",
  "\0",
  "\uFEFFa",
  "😀",
  "__proto__",
  Uint8Array.of(255, 0),
];

/** Writes without a context, as curl does. */
async function plainPut(
  path: string,
  body: string | Uint8Array<ArrayBuffer>,
  headers: Record<string, string>,
): Promise<void> {
  const response = await fetch(`${urls[0] ?? ""}/buckets/${path}`, { method: "PUT", body, headers });
  assert.equal(response.status, 204);
}

describe("objects", () => {
  it("deletes a key that is too long for a URL", async () => {
    const bucket = client.bucket("long-keys");
    const key = "é".repeat(20_000);
    await bucket.set(key, 1);
    await bucket.delete(key);
    assert.equal(await bucket.get(key), null);
  });

  it("round-trips values, and replaces them without siblings", async () => {
    const bucket = client.bucket("values");
    const values = [
      { id: 2n ** 63n - 1n },
      -(2n ** 63n),
      "",
      "123",
      "\0😀",
      1.5,
      null,
      [false],
      Uint8Array.of(0, 255),
      Uint8Array.of(97),
      new Uint8Array(),
    ];
    for (const value of values) {
      await bucket.set("k", value);
      assert.deepEqual((await bucket.get("k"))?.value, value);
    }

    await bucket.delete("k");
    await bucket.delete("k");
    assert.equal(await bucket.get("k"), null);
  });

  it("stores, lists, queries and deletes odd names", async () => {
    for (const name of ODD_NAMES) {
      const bucket = client.bucket(name);
      await bucket.set(name, 1, { indexes: { name_bin: name } });

      const matches = [{ key: name, term: name }];
      assert.deepEqual(await collect(bucket.keys({ prefix: name })), [name]);
      assert.deepEqual(await collect(bucket.query("name_bin", { from: name, to: name })), matches);
      await bucket.delete(name);
      assert.equal(await bucket.get(name), null);
    }
  });

  it("names invalid arguments", async () => {
    const bucket = client.bucket("invalid");
    await assert.rejects(bucket.set("", 1), { code: "invalid_request" });
    await assert.rejects(bucket.get("\ud800"), /lone surrogate/);
    await assert.rejects(bucket.set("k", 1, { ttlSeconds: 0.5 }), /ttlSeconds/);
    await assert.rejects(bucket.set("k", {}, { contentType: "text/plain" }), /must be a string/);
    await assert.rejects(
      bucket.update("k", () => undefined),
      /JSON cannot hold/,
    );
    await assert.rejects(
      bucket.setMany([
        ["k", 1],
        [Uint8Array.of(107), 2],
      ]),
      /only once/,
    );
    await assert.rejects(client.bucket("b", { type: "absent" }).get("k"), { code: "unknown_bucket_type" });
  });

  it("decodes what other clients wrote", async () => {
    const bucket = client.bucket<string>("foreign");
    await rondel("kv", "set", "foreign", "cli", "héllo");
    await plainPut("foreign/keys/curl", "a=b", { "content-type": "application/x-www-form-urlencoded" });
    await plainPut("foreign/keys/latin", Uint8Array.of(0xe9), { "content-type": "text/plain; charset=iso-8859-1" });
    await plainPut("foreign/keys/broken", "{", { "content-type": "application/json" });
    await plainPut("foreign/keys/zip", gzipSync("1"), {
      "content-type": "application/json",
      "content-encoding": "gzip",
    });

    const read = await bucket.getMany(["cli", "curl", "latin", "broken", "zip"]);
    const expected = ["héllo", "a=b", "é", "undecodable", new Uint8Array(gzipSync("1"))];
    assert.deepEqual(
      read.map((result) => (result.ok ? result.entry?.value : result.error.code)),
      expected,
    );
    assert.deepEqual((await client.bucket("foreign", { raw: true }).get("broken"))?.value, Uint8Array.of(123));

    await bucket.update("latin", (text) => `${text}😀`, { default: "" });
    assert.equal((await bucket.get("latin"))?.value, "é😀");
  });

  it("decodes a charset as Python does, or not at all", async () => {
    const bucket = client.bucket<string>("charsets");
    const cases: [charset: string, hex: string, text: string | undefined][] = [
      ["windows-1252", "80939f94e9", "€“Ÿ”é"],
      ["windows-1252", "81", undefined],
      ["ISO-8859-1", "80e9", "\x80é"],
      ["us-ascii", "e9", undefined],
      ["windows-1251", "88e6", "€ж"],
      ["iso-8859-9", "f0", "ğ"],
      ["iso-8859-9", "80", undefined],
      ["iso-8859-15", "a4", "€"],
      ["utf-16", "feff006800e9", "hé"],
      ["utf-16", "fffe6800e900", "hé"],
      ["utf-16", "6800", "h"],
      ["utf-16be", "feff0068", "\uFEFFh"],
      ["utf-16", "feff00", undefined],
      ["shift_jis", "8160", undefined],
    ];

    for (const [charset, hex, text] of cases) {
      const key = `${charset}-${hex}`;
      const bytes = Uint8Array.from(Buffer.from(hex, "hex"));
      await plainPut(`charsets/keys/${key}`, bytes, { "content-type": `text/plain; charset=${charset}` });

      const update = bucket.update(key, (old) => `${old}!`, { default: "" });
      if (text === undefined) {
        await assert.rejects(update, { code: "undecodable" }, key);
      } else {
        await update;
        assert.equal((await bucket.get(key))?.value, `${text}!`, key);
      }
    }
  });

  it("refuses an unknown option, and writes nothing", async () => {
    const bucket = client.bucket("misspelt-options", { type: "strong" });
    const options = { ttl: 5 } as object;
    const refusal = { name: "TypeError", message: /unknown option "ttl"/ };

    await assert.rejects(bucket.set("k", 1, options), refusal);
    await assert.rejects(bucket.setMany([["k", 1]], options), refusal);
    await assert.rejects(
      bucket.update("k", () => 1, options),
      refusal,
    );
    await assert.rejects(bucket.compareAndSet("k", null, 1, options), refusal);
    await assert.rejects(bucket.delete("k", options), refusal);
    await assert.rejects(client.counter("b", "k").increment(1, options), refusal);
    await assert.rejects(client.lock("k", options), refusal);
    assert.throws(() => client.bucket("b", options), refusal);
    assert.throws(() => client.bucket("b", { quorums: options }), refusal);
    assert.throws(() => connect(urls, options), refusal);
    await assert.rejects(bucket.set("k", 1, 5 as never), /must be an object/);
    assert.equal(await bucket.get("k"), null);
  });

  it("keeps the description in an update, unless told otherwise", async () => {
    const bucket = client.bucket<string>("described");
    const options = { contentType: "text/csv", metadata: { Source: "é" }, indexes: { n_int: [1, 2n ** 70n] } };
    await bucket.set("k", "a", { ...options, ttlSeconds: 3600 });
    const before = await bucket.get("k");
    assert.ok(before?.expiresAt);

    await bucket.update("k", () => "b");
    const after = await bucket.get("k");
    assert.deepEqual(after, { ...before, ...options, value: "b", context: after?.context });

    await bucket.update("k", () => "c", { indexes: {}, ttlSeconds: null });
    const cleared = await bucket.get("k");
    assert.deepEqual([cleared?.indexes, cleared?.expiresAt], [{}, undefined]);
  });

  it("expires a value", { timeout: 30_000 }, async () => {
    const bucket = client.bucket("expiring");
    await bucket.set("k", 1, { ttlSeconds: 1 });
    while (await bucket.get("k")) await sleep(100);
    assert.deepEqual(await collect(bucket.keys()), []);
  });

  it("hands over all siblings, also a tombstone", async () => {
    const bucket = client.bucket<number>("siblings", { quorums: { w: "all" } });
    await bucket.set("k", 1);
    const { context } = (await bucket.get("k")) ?? assert.fail();
    await bucket.set("k", 2, { context, indexes: { n_int: 2 } });
    await bucket.set("k", 3, { context, indexes: { n_int: 3 } });
    await bucket.delete("k", { context });

    const error: unknown = await bucket.get("k").catch((error: unknown) => error);
    assert.ok(error instanceof SiblingsError);
    assert.deepEqual(error.siblings.map((sibling): unknown => sibling.value).sort(), [2, 3, undefined]);
    assert.equal(await client.bucket("siblings", { resolver: () => DELETED }).get("k"), null);
    await assert.rejects(client.bucket("siblings", { resolver: () => undefined }).get("k"), /must return a value/);

    const resolving = client.bucket<number>("siblings", {
      resolver: (all) => Math.max(...all.map(({ value }) => value ?? 0)),
    });
    assert.equal(await resolving.update("k", (value) => value * 10, { default: 0 }), 30);
    assert.deepEqual((await bucket.get("k"))?.indexes.n_int?.sort(), [2, 3]);
  });

  it("splits batches by count, and pages through listings", async () => {
    const bucket = client.bucket<number>("many");
    const entries = Array.from({ length: 300 }, (_, index) => [String(1000 + index), index] as const);
    const keys = entries.map(([key]) => key);
    assert.ok((await bucket.setMany(entries, { bulk: true, indexes: { all_bin: "yes" } })).every(({ ok }) => ok));

    const read = await bucket.getMany(keys);
    assert.deepEqual(
      read.map((result) => [result.key, result.ok && result.entry?.value]),
      entries,
    );
    assert.deepEqual(await collect(bucket.keys({ pageSize: 70 })), keys);
    assert.deepEqual(await collect(bucket.keys({ prefix: "11" })), keys.slice(100, 200));
    assert.equal((await collect(bucket.query("all_bin", "yes", { pageSize: 100 }))).length, 300);
    assert.ok((await client.buckets()).includes("many"));
  });

  it("writes a value that is too large for a batch", async () => {
    const bucket = client.bucket<Uint8Array>("large");
    await bucket.setProperties({ n_val: 1 });
    const value = new Uint8Array(12.5 * 2 ** 20).fill(200);
    const options = { metadata: { source: "é" }, indexes: { tag_bin: ["a", "b"] }, timeoutMs: 120_000 };
    await bucket.set("..", Uint8Array.of(1));

    const results = await bucket.setMany(
      [
        ["before", Uint8Array.of(1)],
        ["..", value],
        ["after", Uint8Array.of(2)],
      ],
      options,
    );
    assert.deepEqual(
      results.map(({ ok }) => ok),
      [true, true, true],
    );

    const entry = (await bucket.get("..", options)) ?? assert.fail();
    assert.equal(Buffer.compare(entry.value, value), 0);
    assert.deepEqual([entry.metadata, entry.indexes], [options.metadata, options.indexes]);
    await assert.rejects(bucket.set("k", value, { indexes: { tag_bin: "a, b" } }), { code: "too_large" });
    await bucket.delete("..");
  });
});

describe("consistent buckets", () => {
  const bucket = client.bucket<number>("accounts", { type: "strong" });

  it("compares and sets", async () => {
    const { token } = await bucket.compareAndSet("cas", null, 1);
    const first = (await bucket.get("cas")) ?? assert.fail();
    assert.equal(typeof token, "bigint");
    assert.equal(first.token, token);
    await assert.rejects(bucket.compareAndSet("cas", null, 2), ConflictError);

    await bucket.compareAndSet("cas", first, 2);
    await assert.rejects(bucket.compareAndSet("cas", first, 3), ConflictError);
    await assert.rejects(bucket.compareAndDelete("cas", first), ConflictError);

    const second = (await bucket.get("cas")) ?? assert.fail();
    await bucket.compareAndDelete("cas", second);
    await assert.rejects(bucket.compareAndDelete("cas", second), ConflictError);
  });

  it("refuses compare-and-set in an ordinary bucket", async () => {
    const ordinary = client.bucket("ordinary");
    await assert.rejects(ordinary.compareAndSet("k", null, 1), { code: "not_consistent" });
    assert.equal(await ordinary.get("k"), null);
  });

  it("applies each concurrent update once", async () => {
    await Promise.all([1, 2, 3, 4].map(() => bucket.set("sum", 0)));
    await Promise.all(Array.from({ length: 12 }, () => bucket.update("sum", (sum) => sum + 1, { default: 0 })));
    assert.equal((await bucket.get("sum"))?.value, 12);
  });
});
