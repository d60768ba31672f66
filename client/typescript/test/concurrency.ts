import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout } from "node:timers/promises";
import { newestWins } from "rondel";
import { client } from "./cluster.js";

describe("concurrent calls on one key", () => {
  for (const type of ["default", "strong"]) {
    it(`equal sets and touches leave it readable in the type ${type}`, async () => {
      const bucket = client.bucket("races", { type });
      await Promise.all([600, 600, 900].map((ttlSeconds) => bucket.set("k", "ann", { ttlSeconds })));
      assert.deepEqual(await Promise.all([1, 2, 3].map(() => bucket.touch("k", 7200))), [true, true, true]);

      const entry = await bucket.get("k");
      assert.equal(entry?.value, "ann");
      assert.ok(Number(entry.expiresAt) > Date.now() + 3_600_000);
    });
  }

  it("an update keeps a concurrent touch", async () => {
    const bucket = client.bucket<number>("touched");
    await bucket.set("k", 1, { ttlSeconds: 600 });
    await bucket.update("k", async (count) => ((await bucket.touch("k", 7200)) ? count + 1 : 0), { default: 0 });

    const entry = await bucket.get("k");
    assert.equal(entry?.value, 2);
    assert.ok(Number(entry.expiresAt) > Date.now() + 3_600_000);
  });

  it("an update starts again if the value expires meanwhile", async () => {
    const bucket = client.bucket<number>("expiring");
    await bucket.set("k", 10, { ttlSeconds: 1 });
    const incrementOnceExpired = async (count: number): Promise<number> => {
      while (await bucket.get("k")) await setTimeout(50);
      return count + 1;
    };

    assert.equal(await bucket.update("k", incrementOnceExpired, { default: 0 }), 1);
    assert.equal((await bucket.get("k"))?.value, 1);
  });

  it("newestWins takes the latest write or delete", async () => {
    const bucket = client.bucket<number>("newest", { resolver: newestWins, quorums: { w: "all" } });
    await bucket.set("k", 0);
    const context = (await bucket.get("k"))?.context;

    for (const value of [3, 1, 2]) await bucket.set("k", value, { context });
    assert.equal((await bucket.get("k"))?.value, 2);

    await bucket.delete("k", { context });
    assert.equal(await bucket.get("k"), null);
  });

  it("updates take turns after a conflict", async (test) => {
    const bucket = client.bucket<number>("turns", { type: "strong" });
    const change = test.mock.fn((count: number) => count + 1);
    await bucket.set("k", 0);
    await Promise.all(Array.from({ length: 30 }, () => bucket.update("k", change, { default: 0, timeoutMs: 300_000 })));

    assert.equal((await bucket.get("k"))?.value, 30);
    assert.ok(change.mock.callCount() <= 90, `${change.mock.callCount()} runs`);
  });
});
