/** What a program without type checks, or without ES modules, can get wrong. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, it } from "node:test";
import { inspect } from "node:util";
import * as imported from "rondel";
import { mock, refusal } from "./mock-node.js";

describe("plain JavaScript", () => {
  it("gets the same exports from require and import", () => {
    const required = Object.entries(createRequire(import.meta.url)("rondel") as object);

    assert.ok(required.length > 0);
    for (const [name, value] of required) assert.equal(Reflect.get(imported, name), value, name);
  });

  it("is warned once that client.set stores nothing", async (test) => {
    const client = imported.connect((await mock(test)).url);
    const { mock: warnings } = test.mock.method(process, "emitWarning", () => undefined);

    // eslint-disable-next-line @typescript-eslint/no-deprecated
    for (const key of ["a", "b"]) client.set(key, "hello");
    assert.equal(warnings.callCount(), 1);
    assert.match(String(warnings.calls[0]?.arguments[0]), /stores nothing.*crdtSet/);
  });

  it("cannot select a whole bucket by an undefined prefix or term", async (test) => {
    const bucket = imported.connect((await mock(test)).url).bucket("b");

    assert.throws(() => bucket.range({ prefix: undefined }), /prefix is undefined/);
    assert.throws(() => bucket.range({ index: "owner_bin", eq: undefined }), /eq is undefined/);
    assert.doesNotThrow(() => bucket.range({ gt: undefined }));
  });

  it("sends nothing for a wrong argument or option", async (test) => {
    const node = await mock(test, refusal("sent", false, false));
    const client = imported.connect(node.url);
    const bucket = client.bucket("b");
    const index = client.searchIndex("i");
    const work = (): number => 1;
    const version = { context: "AA==" };

    const assertRefused = (target: object, method: string, args: unknown[]): Promise<void> =>
      assert.rejects(
        async () => {
          const result: unknown = await Reflect.apply(Reflect.get(target, method) as () => unknown, target, args);
          await (result as Partial<AsyncIterator<unknown>> | undefined)?.next?.();
        },
        (error) => method in target && (error instanceof TypeError || error instanceof RangeError),
        `${method} with ${inspect(args)}`,
      );

    // The valid arguments of each method, up to its options.
    const methods: [object, Record<string, unknown[]>][] = [
      [client, { bucket: ["b"], buckets: [], feed: ["f"], feeds: [], lock: ["l"], withLock: ["l", work] }],
      [client, { transact: [work], commit: [[]], readTogether: [[]], mapReduce: [{}], crdtSet: ["b", "k"] }],
      [bucket, { get: ["k"], set: ["k", 1], update: ["k", work], delete: ["k"], touch: ["k", 1], range: [] }],
      [bucket, { getMany: [["k"]], setMany: [{ k: 1 }], deleteMany: [["k"]], keys: ["p"], query: ["a_int", 1] }],
      [
        bucket,
        { compareAndSet: ["k", null, 1], compareAndDelete: ["k", version], properties: [], setProperties: [{}] },
      ],
      [bucket.range(), { keys: [], entries: [], count: [] }],
      [client.counter("b", "k"), { get: [], increment: [1], incrementAndGet: [1] }],
      [client.crdtSet("b", "k"), { get: [], add: [["a"]], remove: [["a"]], update: [{ add: ["a"] }] }],
      [client.map("b", "k"), { get: [], update: [{ a_counter: 1 }] }],
      [
        client.feed("f"),
        { create: [bucket], status: [], update: [], delete: [], skip: ["k"], retry: ["k"], changes: [], pages: [] },
      ],
      [index, { create: [], delete: [], attach: [bucket], detach: [bucket], search: ["q"], searchAll: ["q"] }],
    ];
    for (const [target, calls] of methods) {
      for (const [method, args] of Object.entries(calls)) {
        for (const options of [{ filter: "a" }, { timeoutMs: "5" }, { signal: {} }, 1989, "a", work]) {
          await assertRefused(target, method, [...args, options]);
        }
        // A forgotten `await`.
        for (const at of args.keys()) await assertRefused(target, method, args.with(at, Promise.resolve()));
      }
    }

    for (const value of [
      new Blob(["a"]),
      new ReadableStream(),
      new Error(),
      /a/,
      new URLSearchParams("a=1"),
      new Date(NaN),
    ]) {
      await assertRefused(bucket, "set", ["k", { value }]);
    }
    await assertRefused(bucket, "setMany", [["ab", "cd"]]);
    await assertRefused(bucket, "keys", [{ prefix: null }]);
    assert.deepEqual(node.requests, []);
  });
});
