import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, OutcomeUnknownError } from "rondel";
import { addItem, openCarts } from "../examples/cart/cart.js";
import { incrementCount, rondel, urls } from "./cluster.js";

const WRITERS = 4;
/** Few enough for some conflicts, and enough that backoff does not dominate the run. */
const ACCOUNTS = 8;

/** Runs `count` steps on concurrent writers, and kills the nodes in turn. Each stays down for a share of the steps. */
async function underKills(count: number, kills: number, step: (index: number) => Promise<void>): Promise<void> {
  const share = count / kills / 3;
  let started = 0;
  let allowed = 0;

  const write = async (): Promise<void> => {
    while (started < count) {
      if (started < allowed) await step(started++);
      else await sleep(5);
    }
  };
  const reach = async (steps: number): Promise<void> => {
    while (started < steps) await sleep(5, undefined, { ref: false });
  };
  const killInTurn = async (): Promise<void> => {
    for (let kill = 0; kill < kills; kill += 1) {
      // Writers may not run ahead of the kills, so that every kill falls within the run.
      allowed = (3 * kill + 3) * share;
      await reach((3 * kill + 1) * share);
      await rondel("dev", "kill", `node${(kill % 3) + 1}`);
      await reach((3 * kill + 2) * share);
      await rondel("dev", "start", `node${(kill % 3) + 1}`);
    }
    allowed = count;
  };

  try {
    await Promise.all([killInTurn(), ...Array.from({ length: WRITERS }, write)]);
  } finally {
    started = count;
  }
}

describe("failures", () => {
  it("a cart and its feed lose no item while nodes are killed", async () => {
    const carts = openCarts(connect(urls));
    const items = Array.from({ length: 120 }, (_, index) => `item ${index}`);

    const feed = connect(urls).feed("busy-cart");
    await feed.create(carts, { prefix: "busy" });
    const awaitAllItems = async (): Promise<void> => {
      for await (const change of feed.changes({ signal: AbortSignal.timeout(300_000) })) {
        const stored = Buffer.concat(change.rawSiblings.flatMap((sibling) => sibling.value ?? []));
        if (items.every((item) => stored.includes(JSON.stringify(item)))) return;
      }
    };

    await Promise.all([
      awaitAllItems(),
      underKills(items.length, 2, (index) => addItem(carts, "busy", `item ${index}`)),
    ]);
    assert.deepEqual((await carts.get("busy"))?.value.items.sort(), items.sort());
  });

  it("increments count exactly under kills, apart from reported unknown outcomes", async (test) => {
    const client = connect(urls);
    const counter = client.counter("kills", "k");
    const balances = client.bucket<number>("kills", { type: "strong" });
    const unknown = { counter: 0, balance: 0 };
    const kills = Math.max(3, Math.floor(incrementCount / 1000));

    const record = (name: keyof typeof unknown) => (error: unknown) => {
      if (!(error instanceof OutcomeUnknownError)) throw error;
      unknown[name] += 1;
    };
    await underKills(incrementCount, kills, async (index) => {
      await counter.increment().catch(record("counter"));
      await balances
        .update(String(index % ACCOUNTS), (balance) => balance + 1, { default: 0 })
        .catch(record("balance"));
    });

    const accounts = await balances.getMany(Array.from({ length: ACCOUNTS }, (_, index) => String(index)));
    const counted = {
      counter: Number(await client.counter("kills", "k", { quorums: { r: "all" } }).get()),
      balance: accounts.reduce((sum, account) => sum + (account.ok ? (account.entry?.value ?? 0) : NaN), 0),
    };
    const report = JSON.stringify({ increments: incrementCount, kills, counted, unknown });
    test.diagnostic(report);
    for (const name of ["counter", "balance"] as const) {
      assert.ok(counted[name] <= incrementCount && counted[name] >= incrementCount - unknown[name], report);
      assert.ok(unknown[name] <= incrementCount / 10, report);
    }
  });

  it("reads fail over from a frozen node", async (test) => {
    const bucket = connect(urls).bucket("frozen");
    await bucket.set("k", 1);
    await rondel("dev", "pause", "node1");
    test.after(() => rondel("dev", "resume", "node1"));

    for (let round = 0; round < 6; round += 1) assert.equal((await bucket.get("k"))?.value, 1);
  });
});
