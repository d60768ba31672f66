import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import { TransactionCancelledError, type Bucket, type Transaction, type TransactionItem } from "rondel";
import { client } from "./cluster.js";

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
    assert.deepEqual(await client.commit(items, options), { repeated: true, versions: [null] });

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
      await assert.rejects(client.transact(work, { retryForMs: 0 }), TransactionCancelledError);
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
