import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { client } from "./cluster.js";

describe("data types", () => {
  it("counts beyond 2^53, under a key that URLs would resolve", async () => {
    const counter = client.counter("counts", "..");
    assert.equal(await counter.get(), 0);

    await counter.increment(2n ** 62n);
    await counter.increment(-1);
    assert.equal(await counter.get(), 2n ** 62n - 1n);
    await assert.rejects(counter.increment(0.5), RangeError);

    await counter.delete();
    assert.equal(await counter.get(), 0);
  });

  it("removes from a set only what was read", async () => {
    const set = client.crdtSet("tags", "k");
    await set.remove(["absent"]);
    await set.add(["a", "b", Uint8Array.of(255)]);
    const { context } = await set.get();

    await set.add(["a"]);
    await set.remove(["a", "b"], { context });
    assert.deepEqual((await set.get()).value, ["a", Uint8Array.of(255)]);

    await set.remove(["absent", Uint8Array.of(255)]);
    assert.deepEqual((await set.get()).value, ["a"]);
  });

  it("updates and removes the fields of nested maps", async () => {
    const map = client.map("people", "k");
    await map.update({
      gone_set: null,
      off_flag: false,
      on_flag: true,
      n_counter: 2,
      home_map: { tags_set: { add: ["a", "b"] } },
    });
    await map.update({
      n_counter: null,
      on_flag: false,
      home_map: { city_register: "Oslo", tags_set: { remove: ["a"] } },
    });

    assert.deepEqual((await map.get()).value, { on_flag: false, home_map: { city_register: "Oslo", tags_set: ["b"] } });
    await assert.rejects(map.update({ name: "Ann" } as never), /must end in/);
  });

  it("adds to grow-only sets and HyperLogLogs", async () => {
    await client.gset("seen", "k").add(["b", "a", "b"]);
    await client.hll("seen", "k").add(["b", "a", "b"]);

    assert.deepEqual((await client.gset("seen", "k").get()).value, ["a", "b"]);
    assert.equal(await client.hll("seen", "k").get(), 2);
    await assert.rejects(client.counter("seen", "k", { type: "hlls" }).get(), { code: "wrong_data_type" });
  });
});
