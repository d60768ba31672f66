import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { dateCodec } from "rondel";
import { client, collect } from "./cluster.js";

describe("codecs", () => {
  it("apply to writes, updates, transactions and ranges", async () => {
    const codec = { encode: (tags: Set<string>) => [...tags], decode: (tags: unknown) => new Set(tags as string[]) };
    const bucket = client.bucket("codec", { type: "strong", codec });
    const value = new Set(["x"]);

    await bucket.set("a", value);
    await bucket.setMany({ b: value });
    await bucket.update("c", (tags) => tags.add("x"), { default: new Set() });
    await bucket.compareAndSet("d", null, value);
    await client.commit([{ op: "put", bucket, key: "e", value }]);
    await client.transact(async (transaction) => {
      transaction.put(bucket, "f", (await transaction.get(bucket, "e"))?.value ?? new Set());
    });
    assert.deepEqual(
      (await collect(bucket.range())).map((entry) => entry.value),
      Array(6).fill(value),
    );

    await client.bucket("codec", { type: "strong" }).set("a", 7);
    await assert.rejects(bucket.get("a"), { code: "undecodable" });
  });

  it("convert only the named date fields, and read Python's forms", () => {
    const codec = dateCodec<object>("at");
    const texts = ["1970-01-01", "1970-01-01T00:00:00", "1970-01-01T01:00:00.000001+01:00"];

    assert.deepEqual(codec.decode({ texts, inner: { at: texts } }), {
      texts,
      inner: { at: Array(3).fill(new Date(0)) },
    });
    assert.throws(() => codec.encode({ other: new Date() }), /name it in dateCodec/);
    for (const at of ["2031-02-30", "May 1", 5]) assert.throws(() => codec.decode({ at }), /ISO 8601/);
  });

  it("read any date back, and refuse it with a stray letter", () => {
    const codec = dateCodec();
    for (let round = 0; round < 1000; round += 1) {
      const date = new Date(Math.sin(round) * 8.64 * 10 ** (round % 16));
      const text = date.toISOString();
      const at = round % text.length;

      assert.deepEqual(codec.decode(text), date);
      assert.throws(() => codec.decode(`${text.slice(0, at)}x${text.slice(at)}`), TypeError);
    }
  });
});
