import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import { connect, type Bucket, type Transaction, type TransactionItem } from "rondel";
import { client, urls } from "./cluster.js";

/** Returns a new bucket in which `a` and `b` are 1. */
async function bank(): Promise<Bucket<number>> {
  const bucket = client.bucket<number>(randomUUID(), { type: "strong" });
  await client.commit(["a", "b"].map((key) => ({ op: "put", bucket, key, value: 1 })));
  return bucket;
}

async function values(bucket: Bucket<number>, ...keys: string[]): Promise<(number | undefined)[]> {
  const entries = await client.readTogether(keys.map((key) => [bucket, key] as const));
  return entries.map((entry) => entry?.value);
}

describe("transactions", () => {
  it("names a false condition, and writes nothing", async () => {
    const bucket = await bank();
    const key = Uint8Array.of(255);
    const commit = client.commit([
      { op: "delete", bucket, key: "a" },
      { op: "check", bucket, key, expect: "present" },
    ]);

    await assert.rejects(commit, {
      failed: [{ index: 1, type: "strong", bucket: bucket.name, key, reason: "notfound" }],
    });
    assert.deepEqual(await values(bucket, "a", "c", "a"), [1, undefined, 1]);
  });

  it("commits once for each idempotency key", async () => {
    const bucket = await bank();
    const items: TransactionItem[] = [{ op: "put", bucket, key: "c", value: 1, ttlSeconds: 600 }];
    const options = { idempotencyKey: randomUUID() };
    const { versions } = await client.commit(items, options);
    assert.deepEqual(await client.commit(items, options), { repeated: true, versions: [null], sums: [null] });

    const entry = await bucket.get("c");
    assert.ok(entry?.expiresAt);
    assert.equal(versions[0]?.token, entry.token);
  });

  it("shows a function its own writes, and gives a blind write no condition", async () => {
    const bucket = await bank();
    const work = async (transaction: Transaction): Promise<Transaction> => {
      transaction.put(bucket, Buffer.from("a"), 2);
      transaction.delete(bucket, "b");
      assert.equal((await transaction.get(bucket, "a"))?.value, 2);
      assert.equal(await transaction.get(bucket, "b"), null);
      await bucket.set("a", 3);
      return transaction;
    };

    const ended = await client.transact(work, { retryForMs: 0 });
    assert.deepEqual(await values(bucket, "a", "b"), [2, undefined]);
    await assert.rejects(ended.get(bucket, "a"), /has ended/);
  });

  it("writes nothing if the function has not awaited a read", async () => {
    const bucket = await bank();
    const work = (transaction: Transaction): void => {
      transaction.put(bucket, "debit", 1);
      void transaction.get(bucket, "a");
    };

    await assert.rejects(client.transact(work), /await them all/);
    assert.equal(await bucket.get("debit"), null);
  });

  it("makes a condition of a key that was only read", async () => {
    const bucket = await bank();
    for (const key of ["b", "absent"]) {
      const work = async (transaction: Transaction): Promise<void> => {
        await transaction.get(bucket, key);
        await bucket.set(key, 2);
        transaction.delete(bucket, "a");
      };
      await assert.rejects(client.transact(work, { retryForMs: 0 }), /TransactionCancelledError: the function gave up/);
    }
  });

  it("rests no result or error on an inconsistent view", async () => {
    const bucket = await bank();
    const total = async (transaction: Transaction): Promise<number> => {
      const first = Number((await transaction.get(bucket, "a"))?.value);
      await bucket.setMany(Object.entries({ a: first - 1, b: 3 - first }));
      return first + Number((await transaction.get(bucket, "b"))?.value);
    };
    assert.equal(await client.transact(total), 2);

    const failing = client.transact(async (transaction) => {
      transaction.put(bucket, "c", 1);
      throw new Error(String(await total(transaction)));
    });
    await assert.rejects(failing, { message: "2" });
    assert.equal(await bucket.get("c"), null);
  });

  it("returns an add's sum within its bounds", async () => {
    const bucket = await bank();
    assert.equal(await bucket.add("c", 2n ** 63n - 1n, { ttlSeconds: 600 }), 2n ** 63n - 1n);
    assert.ok((await bucket.get("c"))?.expiresAt);
    assert.deepEqual((await client.commit([{ op: "add", bucket, key: "a", by: -1, min: 0 }])).sums, [0]);

    await assert.rejects(bucket.add("a", 0.5), RangeError);
    await assert.rejects(bucket.add("a", 1, { max: 0 }), {
      failed: [{ index: 0, type: "strong", bucket: bucket.name, key: "a", reason: "above_max" }],
    });
  });

  it("runs a failed add again only after a stale read", async () => {
    const bucket = await bank();
    const seen: unknown[] = [];
    const failing = client.transact(async (transaction) => {
      seen.push((await transaction.get(bucket, "a"))?.value);
      if (seen.length === 1) await bucket.set("a", 2);
      transaction.add(bucket, "b", -2, { min: 0 });
    });

    await assert.rejects(failing, { name: "TransactionCancelledError" });
    assert.deepEqual(seen, [1, 2]);
  });

  it("keeps metadata if asked to", async () => {
    const bucket = await bank();
    await bucket.set("a", 1, { ttlSeconds: 600, metadata: { by: "ann" }, indexes: { n_int: 1 } });
    const old = await client.transact(async (transaction) => {
      const entry = await transaction.get(bucket, "a");
      transaction.put(bucket, "a", 2, { keepMetadata: true });
      return entry;
    });

    const entry = await bucket.get("a");
    assert.deepEqual(entry, { ...old, value: 2, context: entry?.context, token: entry?.token });
  });

  it("refuses misuse of a function", async () => {
    const bucket = await bank();
    function* generator(): Generator {
      yield;
    }
    await assert.rejects(client.transact(generator), /generator/);

    await client.transact(async (transaction) => {
      await transaction.get(bucket, "a");
      transaction.add(bucket, "b");
      await assert.rejects(transaction.get(bucket, "b"), /adds to a key/);
      assert.throws(() => {
        transaction.add(bucket, "a");
      }, /adds to a key/);
      assert.throws(() => {
        transaction.put(bucket, "c", 1, { keepMetadata: true });
      }, /get it/);
    });
    assert.deepEqual(await values(bucket, "a", "b", "c"), [1, 2, undefined]);
  });

  for (const units of [40, 3]) {
    it(`sells ${units} units to forty buyers in turn, with a small pool`, async () => {
      const small = connect(urls, { maxConnections: 1 });
      const stock = await bank();
      await stock.set("lamp", units);

      let runs = 0;
      const buy = async (transaction: Transaction): Promise<boolean> => {
        runs += 1;
        const left = Number((await transaction.get(stock, "lamp"))?.value);
        if (left > 0) transaction.put(stock, "lamp", left - 1);
        return left > 0;
      };

      const sales = await Promise.all(Array.from({ length: 40 }, () => small.transact(buy)));
      assert.equal(sales.filter(Boolean).length, units);
      // Two runs each are normal, but turns may expire on a busy machine.
      assert.ok(runs <= 40 * 5, `${runs} runs`);
    });
  }

  it("commits all of sixteen functions on four keys", async () => {
    const bucket = await bank();
    const increment = (keys: string): Promise<void> =>
      client.transact(async (transaction) => {
        for (const key of keys) transaction.put(bucket, key, ((await transaction.get(bucket, key))?.value ?? 1) + 1);
      });

    await Promise.all(["ab", "bc", "cd", "da"].flatMap((keys) => Array.from({ length: 4 }, () => increment(keys))));
    assert.deepEqual(await values(bucket, "a", "b", "c", "d"), [9, 9, 9, 9]);
  });
});
