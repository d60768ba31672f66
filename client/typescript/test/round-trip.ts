import assert from "node:assert/strict";
import { describe, it, type TestContext } from "node:test";
import { connect, type Bucket, type Codec } from "rondel";
import { mock, results, written } from "./mock-node.js";

/** Returns the value that `write` sends for a key that holds `stored`. */
async function sentBy<T>(
  test: TestContext,
  codec: Codec<T>,
  stored: unknown,
  write: (bucket: Bucket<T>) => Promise<unknown>,
): Promise<unknown> {
  const values = [{ value: JSON.stringify(stored), content_type: "application/json" }];
  let sent: unknown;
  const node = await mock(test, (response, body) => {
    JSON.parse(body, (name, value: unknown) => (name === "value" ? (sent = value) : value));
    (sent === undefined ? results({ status: 200, vclock: "AA==", values }) : written)(response, body);
  });

  await write(connect(node.url, { discover: false }).bucket("b", { codec }));
  return sent;
}

describe("the check that a value reads back", () => {
  const jsonBytes: Codec<number[]> = {
    encode: (numbers) => Buffer.from(JSON.stringify(numbers)),
    decode: (stored) => {
      assert.ok(Array.isArray(stored));
      return stored as number[];
    },
  };

  it("decodes by the content type of the write", async (test) => {
    const options = { contentType: "application/json" };
    const sent = { base64: Buffer.from("[1]").toString("base64") };

    assert.deepEqual(await sentBy(test, jsonBytes, [], (bucket) => bucket.set("k", [1], options)), sent);
    assert.deepEqual(await sentBy(test, jsonBytes, [], (bucket) => bucket.update("k", () => [1], options)), sent);
  });

  it("accepts a value with a cycle", async (test) => {
    const cycle = (): object => {
      const node = { parent: {} };
      node.parent = node;
      return node;
    };

    const codec = { encode: () => "cycle", decode: cycle };
    assert.equal(await sentBy(test, codec, null, (bucket) => bucket.set("k", cycle())), '"cycle"');
  });
});

describe("an update through a codec", () => {
  type Counts = Record<string, number>;

  it("does not restore a removed item", async (test) => {
    const noZeros: Codec<Counts> = {
      encode: (counts) => Object.fromEntries(Object.entries(counts).filter(([, count]) => count !== 0)),
      decode: (stored) => stored as Counts,
    };

    const sent = await sentBy(test, noZeros, { a: 1, b: 0 }, (bucket) => bucket.update("k", () => ({ a: 2 })));
    assert.equal(sent, '{"a":2}');
  });

  it("keeps unknown fields although the codec converts the value", async (test) => {
    test.mock.method(process, "emitWarning", () => undefined);
    const rounding: Codec<{ total: number }> = {
      encode: ({ total }) => ({ total: Math.round(total) }),
      decode: (stored) => ({ total: (stored as { total: number }).total }),
    };

    const stored = { total: 1, coupon: "X" };
    const sent = await sentBy(test, rounding, stored, (bucket) => bucket.update("k", () => ({ total: 2.2 })));
    assert.equal(sent, '{"total":2,"coupon":"X"}');
  });
});
