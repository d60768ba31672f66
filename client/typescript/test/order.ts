import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { connect } from "rondel";
import { client } from "./cluster.js";
import { found, mock, refusal, silence, written } from "./mock-node.js";

describe("calls that start together", () => {
  for (const type of ["default", "strong"]) {
    it(`take effect in order in the type ${type}`, async () => {
      const bucket = client.bucket<number>("order", { type });
      const options = { timeoutMs: 600_000 };
      const model = new Map<string, number>();
      const allowed: unknown[][] = [];
      const reads: Promise<unknown>[] = [];

      // On a slow machine the client skips a set that another follows, and the reads between them see the later value.
      const readsAfterSet = new Map<string, unknown[][]>();
      const expectSet = (key: string, value: number): void => {
        const between = readsAfterSet.get(key) ?? [];
        for (const values of between) values.push(value);
        readsAfterSet.set(key, between);
        model.set(key, value);
      };

      const calls = Array.from({ length: 80 }, (_, number): Promise<unknown> => {
        const draw = Math.floor(Math.abs(Math.sin(number + 1)) * 1e6);
        const key = draw % 2 === 0 ? "a" : "b";
        switch (draw % 5) {
          case 0:
            expectSet(key, number);
            return bucket.set(key, number, options);
          case 1:
            model.delete(key);
            readsAfterSet.delete(key);
            return bucket.delete(key, options);
          case 2:
            model.set(key, (model.get(key) ?? 0) + 1);
            readsAfterSet.delete(key);
            return bucket.update(key, (count) => count + 1, { ...options, default: 0 });
          case 3:
            expectSet("a", number);
            expectSet("b", number);
            return bucket.setMany({ a: number, b: number }, options);
          default: {
            const values = [model.get(key)];
            allowed.push(values);
            readsAfterSet.get(key)?.push(values);
            reads.push(bucket.get(key, options).then((entry) => entry?.value));
            return Promise.resolve();
          }
        }
      });

      await Promise.all(calls);
      for (const [index, value] of (await Promise.all(reads)).entries()) {
        assert.ok(allowed[index]?.includes(value), `read ${String(index)} has returned ${JSON.stringify(value)}`);
      }
    });
  }

  it("remove what they have added", async () => {
    const tags = client.crdtSet("order", "k");
    const [, , , { value }] = await Promise.all([tags.add(["a"]), tags.add(["b"]), tags.remove(["a"]), tags.get()]);
    assert.deepEqual(value, ["b"]);
  });

  it("keep their order behind an update whose function fails or is asynchronous", async () => {
    const bucket = client.bucket<number>("order");
    const fail = (): number => {
      throw new Error("no stock");
    };

    for (const change of [fail, () => Promise.resolve(0)]) {
      const update = bucket.update("behind", change).catch(() => undefined);
      const sets = [1, 2, 3, 4].map((number) => bucket.set("behind", number));
      await update;
      await Promise.all([...sets, bucket.set("behind", 5)]);
      assert.equal((await bucket.get("behind"))?.value, 5);
    }
  });

  it("don't deadlock with the calls that the function of an update awaits", async () => {
    const bucket = client.bucket<number>("nested", { type: "strong" });
    const [, written] = await Promise.all([
      bucket.update("cart", async () => (await bucket.set("price", 1), 1)),
      bucket.setMany({ cart: 2, price: 2 }),
    ]);
    assert.ok(written.every(({ ok }) => ok));

    const update = bucket.update("shared", async (value) => (await later, (value ?? 0) + 1));
    const later = bucket.set("shared", 1);
    assert.equal(await update, 2);

    const increment = async (value: number): Promise<number> => (await bucket.get("count"), value + 1);
    await Promise.all(Array.from({ length: 5 }, () => bucket.update("count", increment, { default: 0 })));
    assert.equal((await bucket.get("count"))?.value, 5);
  });

  it("let increments pass the reads between them, which still see all earlier ones", async () => {
    const counter = client.counter("order", "busy");
    const reads = Array.from({ length: 20 }, () => Promise.all([counter.increment(1), counter.get()]));
    const values = (await Promise.all(reads)).map(([, value]) => Number(value));
    assert.deepEqual(values, [1, ...Array<number>(19).fill(20)]);
  });

  it("let a read pass a write that takes half of the read's time", async (test) => {
    const node = await mock(test, (response, body) => {
      (body.includes("items") ? silence : found)(response, body);
    });
    const bucket = connect(node.url).bucket("b");
    const stop = new AbortController();
    const write = bucket.set("k", 1, { signal: stop.signal, timeoutMs: 600_000 }).catch(() => undefined);

    assert.ok(await bucket.get("k", { timeoutMs: 4000 }));
    stop.abort();
    await write;
  });

  it("all succeed in a burst of sets, and the last one wins", async () => {
    const bucket = client.bucket<number>("burst");
    await Promise.all(Array.from({ length: 3000 }, (_, number) => bucket.set("k", number, { timeoutMs: 600_000 })));
    assert.equal((await bucket.get("k"))?.value, 2999);
  });

  it("fall back on an earlier set if the last of a backlog fails", async (test) => {
    let nowMs = performance.now();
    test.mock.method(performance, "now", () => nowMs);
    const node = await mock(test, (response, body) => {
      nowMs += 1000;
      const isPut = body.includes("items");
      (isPut ? (body.includes('"value":"4"') ? refusal("refused", false, false) : written) : found)(response, body);
    });
    const bucket = connect(node.url).bucket("b");
    const outcomes = await Promise.allSettled([0, 1, 2, 3, 4].map((number) => bucket.set("k", number)));

    assert.deepEqual(
      outcomes.map(({ status }) => status === "fulfilled"),
      [true, true, true, true, false],
    );
    assert.deepEqual(
      node.requests.flatMap(({ body }) => /"value":"(\d)"/.exec(body)?.[1] ?? []),
      ["0", "4", "3"],
    );
  });

  it("are not merged if that is turned off", async (test) => {
    const node = await mock(test, found);
    const bucket = connect(node.url, { merge: false }).bucket("b");
    await Promise.all(["a", "b", "c"].map((key) => bucket.get(key)));
    assert.equal(node.requests.length, 3);
  });
});
