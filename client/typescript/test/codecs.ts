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

  it("keep the fields that they do not know in an update", async () => {
    type Cart = { lines: { item: string; count?: number }[] };
    const decode = (stored: unknown): Cart => ({
      lines: (stored as Cart).lines.map(({ item, count }) => (count ? { item, count } : { item })),
    });
    const carts = client.bucket<Cart>("unknown-fields", { codec: { encode: (cart) => cart, decode } });
    const plain = client.bucket("unknown-fields");
    const lines = ["tea", "jam"].map((item, price) => ({ item, price }));

    await plain.set("k", { lines, coupon: "X" });
    await carts.update("k", (cart) => ({ lines: cart?.lines.slice(1) ?? [] }));
    assert.deepEqual((await plain.get("k"))?.value, { lines: lines.slice(1), coupon: "X" });

    await carts.update("k", () => ({ lines: [{ item: "car" }, { item: "jam", count: 2 }] }));
    const changed = [{ item: "car" }, { item: "jam", count: 2, price: 1 }];
    assert.deepEqual((await plain.get("k"))?.value, { lines: changed, coupon: "X" });

    await assert.rejects(carts.set("k", {} as Cart), { name: "TypeError", message: /could not read this value back/ });
  });

  it("return generated values unchanged, or refuse them", async () => {
    const leaves = [null, true, -1.5, 1e300, 2n ** 70n, "", "é\0", NaN, new Map(), new Date(0), new Uint8Array(1)];
    let draws = 0;
    const pick = (count: number): number => Math.floor(Math.abs(Math.sin((draws += 1))) * 1e6) % count;
    const draw = (depth: number): unknown => {
      const kind = depth === 0 ? 0 : pick(4);
      if (kind < 2) return leaves[pick(leaves.length)];
      return kind === 2 ? [draw(depth - 1)] : { [["at", "x", "y"][pick(3)] as string]: draw(depth - 1) };
    };

    const bucket = client.bucket("generated", { codec: dateCodec<unknown>("at") });
    const values = Array.from({ length: 200 }, () => ({ value: draw(3) }));
    const outcomes = await Promise.allSettled(values.map((value, index) => bucket.set(String(index), value)));
    const accepted = [...values.keys()].filter((index) => outcomes[index]?.status === "fulfilled");

    const read = await bucket.getMany(accepted.map(String));
    assert.deepEqual(
      read.map((result) => result.ok && result.entry?.value),
      accepted.map((index) => values[index]),
    );
    assert.ok(accepted.length > 50 && accepted.length < values.length);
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
