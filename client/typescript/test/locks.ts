import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type Fetch } from "rondel";
import { binary, client, directory, rondel, urls } from "./cluster.js";

describe("locks", { concurrency: true, timeout: 60_000 }, () => {
  const records = client.bucket<{ token?: number | bigint }>("locks", { type: "locks" });

  it("admits one holder at a time, with rising tokens", async () => {
    const tokens: bigint[] = [];
    const work = async ({ token }: { token: bigint }): Promise<void> => {
      assert.ok(tokens.every((earlier) => earlier < token));
      const length = tokens.push(token);
      await sleep(50);
      assert.equal(tokens.length, length);
    };

    await Promise.all([1, 2, 3].map(() => client.withLock("turns", work)));
    assert.equal(await records.get("turns"), null);
  });

  it("renews its lease, and excludes `rondel lock`", async () => {
    const lock = await client.lock("ours", { ttlSeconds: 6 });
    while ((await records.get("ours"))?.value.token === undefined) await sleep(100);

    assert.equal(BigInt((await records.get("ours"))?.value.token ?? 0), lock.token);
    await assert.rejects(
      rondel("lock", "ours", "--no-wait", "--", "true"),
      new RegExp(`held by process ${process.pid}`),
    );
    await lock.release();
    assert.ok(BigInt(await rondel("lock", "ours", "--", "printenv", "RONDEL_LOCK_TOKEN")) > lock.token);
  });

  it("waits for `rondel lock`", async (test) => {
    const holder = spawn(binary, ["lock", "theirs"], { cwd: directory });
    test.after(() => holder.kill());
    await once(holder.stdout, "data");

    await assert.rejects(client.lock("theirs", { waitMs: 0 }), {
      code: "lock_held",
      message: new RegExp(String(holder.pid)),
    });
    await assert.rejects(client.lock("theirs", { signal: AbortSignal.timeout(100) }), { code: "aborted" });
    const waiting = client.withLock("theirs", () => "acquired");
    holder.kill();
    assert.equal(await waiting, "acquired");
  });

  it("signals a replaced lock, and leaves the replacement", async () => {
    const work = async ({ signal }: { signal: AbortSignal }): Promise<void> => {
      const loss = once(signal, "abort");
      await records.set("stolen", {});
      await loss;
    };

    await assert.rejects(client.withLock("stolen", work, { ttlSeconds: 6 }), {
      code: "lock_lost",
      message: /replaced/,
    });
    assert.deepEqual((await records.get("stolen"))?.value, {});
  });

  it("signals a lease that it cannot renew", async (test) => {
    // A lock keeps no process alive.
    const work = setInterval(() => undefined, 1000);
    test.after(() => {
      clearInterval(work);
    });

    let isCutOff = false;
    const flakyFetch: Fetch = (url, init) => (isCutOff ? Promise.reject(new Error("cut off")) : fetch(url, init));
    const { signal } = await connect(urls, { fetch: flakyFetch }).lock("cut-off", { ttlSeconds: 3 });

    isCutOff = true;
    await once(signal, "abort");
    assert.match(String(signal.reason), /could not be renewed/);
  });

  it("explains an unsuitable bucket type", async () => {
    await assert.rejects(client.lock("a", { type: "absent" }), /rondel bucket-type create absent consistent=true/);
    await assert.rejects(client.lock("a", { type: "default" }), { code: "not_consistent" });
  });
});
