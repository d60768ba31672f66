import assert from "node:assert/strict";
import { before, describe, it } from "node:test";
import { quote } from "rondel";
import { client, collect } from "./cluster.js";

const AWKWARD = 'say "hi" \\ OR *:*';

describe("search and MapReduce", () => {
  const drinks = client.bucket("drinks");
  const index = client.searchIndex("menu");

  before(async () => {
    await drinks.setMany([
      ["a", { name: "Dry red wine", kind: "wine", price: 12, id: 2n ** 62n + 1n }],
      ["b", { name: "White wine", kind: "wine", price: 8 }],
      ["c", { name: AWKWARD, kind: "beer", price: 4 }],
    ]);
    await index.create();
    await index.create();
    await index.attach(drinks);
  });

  it("returns hits, facets, statistics and highlights", async () => {
    const result = await index.search("name:wine", {
      sort: "price desc",
      rows: 1,
      fields: ["id"],
      highlight: true,
      facets: ["kind"],
      rangeFacets: { price: { start: 0, end: 20, gap: 10 } },
      queryFacets: ["price:<10"],
      stats: ["price"],
    });

    const [hit] = result.hits;
    assert.deepEqual(
      [result.count, hit?.type, hit?.bucket, hit?.key, typeof hit?.score],
      [2, "default", "drinks", "a", "number"],
    );
    assert.deepEqual(hit?.fields, { id: 2n ** 62n + 1n });
    assert.deepEqual(hit.highlights, { name: ["Dry red <em>wine</em>"] });
    assert.deepEqual(result.facets, { kind: [["wine", 2]] });
    assert.deepEqual(result.rangeFacets, {
      price: [
        ["0", 1],
        ["10", 1],
      ],
    });
    assert.deepEqual([result.queryFacets, result.stats.price?.sum], [{ "price:<10": 1 }, 20]);
  });

  it("iterates over all matches", async () => {
    const hits = await collect(index.searchAll("*:*", { pageSize: 2, sort: "price asc" }));
    assert.deepEqual(
      hits.map(({ key }) => key),
      ["c", "b", "a"],
    );
  });

  it("quotes text, and reports mistakes", async () => {
    assert.deepEqual(
      (await index.search(`name:${quote(AWKWARD)}`)).hits.map(({ key }) => key),
      ["c"],
    );
    assert.equal((await index.search(`name:${quote("")}`)).count, 0);
    assert.match((await index.search("nmae:wine")).warnings.join(), /nmae/);
    await assert.rejects(index.search("name:("), { code: "invalid_request", message: /^[^{]/ });
  });

  it("emits a warning once for all pages", async (test) => {
    const emitWarning = test.mock.method(process, "emitWarning", () => undefined);

    assert.equal((await collect(index.searchAll("nmae:x OR name:wine", { pageSize: 1 }))).length, 2);
    assert.equal(emitWarning.mock.callCount(), 1);
    assert.match(String(emitWarning.mock.calls[0]?.arguments[0]), /nmae/);
  });

  it("runs a job, and reports a failed one", async () => {
    const prices = { map: { module: "rondel", function: "map_field", arg: "price" } };
    const sum = { reduce: { module: "riak_kv_mapreduce", function: "reduce_sum" } };
    const failing = { map: { source: "() => { throw new Error('oops') }" } };

    assert.deepEqual(await client.mapReduce({ inputs: "drinks", query: [prices, sum] }), [24]);
    assert.deepEqual(await client.mapReduce({ inputs: "misspelt", query: [prices, sum] }), [0]);
    await assert.rejects(client.mapReduce({ inputs: "drinks", query: [failing] }), {
      code: "job_failed",
      message: /oops/,
    });
  });

  it("detaches and deletes the index", async () => {
    await index.detach(drinks);
    await index.delete();
    await assert.rejects(index.search("*:*"), { code: "not_found" });
  });
});
