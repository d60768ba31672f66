/** The choice of nodes: the table of client/cases, which all clients run, and what feeds it. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { connect } from "rondel";
import { collect, manualPath } from "./cluster.js";
import { found, mock, noContent, silence, written, type Reply } from "./mock-node.js";

interface Step {
  at_ms: number;
  node?: number;
  event?: string;
  code?: string;
  sent_ms?: number;
  available?: boolean;
  chosen?: number[];
  probed?: number[];
}

type Health = Record<`record${string}` | "takeProbe", (nowMs: number, detail?: unknown) => unknown>;

/** The package does not export the rule. */
const { Health, preferred } = (await import(
  new URL("health.js", pathToFileURL(createRequire(import.meta.url).resolve("rondel"))).href
)) as {
  Health: new (url: string, logger: object) => Health;
  preferred: <N>(nodes: N[]) => N[];
};

const quiet = { warn: () => undefined, info: () => undefined };

function record(health: Health, step: Step): void {
  const calls: Record<string, [`record${string}`, unknown]> = {
    answered: ["recordAnswer", null],
    impaired: ["recordAnswer", "minority"],
    refused: ["recordRefusal", step.code],
    failed: ["recordFailure", ""],
    cancelled: ["recordCancellation", step.sent_ms],
    listed: ["recordListing", step.available],
    probe_passed: ["recordProbe", "passed"],
    probe_impaired: ["recordProbe", "impaired"],
    probe_failed: ["recordProbe", "failed"],
  };
  const [name, detail] = calls[String(step.event)] ?? assert.fail(`unknown event ${String(step.event)}`);
  (health[name] ?? assert.fail(name)).call(health, step.at_ms, detail);
}

describe("the choice of nodes", () => {
  const table = readFileSync(join(manualPath, "../../../client/cases/nodes/choice.json"), "utf8");
  for (const { name, steps } of JSON.parse(table) as { name: string; steps: Step[] }[]) {
    it(name, () => {
      const nodes = [0, 1, 2].map((index) => ({ index, health: new Health(String(index), quiet) }));
      const indexesOf = (some: typeof nodes): number[] => some.map(({ index }) => index);

      for (const step of steps) {
        if (step.node !== undefined) record(nodes[step.node]?.health as Health, step);
        if (step.chosen) assert.deepEqual(indexesOf(preferred(nodes)), step.chosen);
        if (step.probed) {
          assert.deepEqual(indexesOf(nodes.filter(({ health }) => health.takeProbe(step.at_ms))), step.probed);
        }
      }
    });
  }

  it("avoids an impaired node, and logs that", async (test) => {
    const impaired = await mock(test, (response, body) => {
      found(response.setHeader("x-rondel-impaired", "minority"), body);
    });
    const warnings: string[] = [];
    const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
    const bucket = connect([impaired.url, (await mock(test, found)).url], { logger }).bucket("b");

    for (let round = 0; round < 10; round += 1) await bucket.get("k");
    assert.equal(impaired.requests.filter(({ url }) => url !== "/ping").length, 1);
    assert.ok(warnings.includes(`avoiding ${impaired.url}: it reports \`minority\``));
  });

  it("moves a read from a node that answers only probes, and a write from a frozen one", async (test) => {
    const onlyProbes: Reply = (response, body) => {
      if (body === "") noContent(response, body);
    };
    // Without the checks, the first attempt would take half an hour.
    const options = { timeoutMs: 3_600_000 };
    const reader = connect([(await mock(test, onlyProbes)).url, (await mock(test, found)).url], options).bucket("b");
    const writer = connect([(await mock(test, silence)).url, (await mock(test, written)).url], options).bucket("b");

    for (let round = 0; round < 4; round += 1) {
      assert.equal((await reader.get("k"))?.value, 1);
      await writer.set("k", 1, { context: "AA==" });
    }
  });

  it("avoids a frozen node before its probe times out", async (test) => {
    const frozen = await mock(test, silence);
    const warnings: string[] = [];
    const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
    const options = { timeoutMs: 3_600_000, logger };
    const bucket = connect([frozen.url, (await mock(test, written)).url], options).bucket("b");

    for (let round = 0; round < 2; round += 1) await bucket.set("k", 1, { context: "AA==" });

    assert.match(warnings.join("\n"), /it leaves a call and a probe unanswered/);
  });

  it("counts a cancelled call against a silent node", async (test) => {
    const frozen = await mock(test, silence);
    const counter = connect([frozen.url, (await mock(test, noContent)).url]).counter("b", "k");

    for (let round = 0; round < 4; round += 1) {
      const controller = new AbortController();
      const isFirstAtFrozen = frozen.requests.length === 0;
      const timer = setInterval(() => {
        if (isFirstAtFrozen && frozen.requests.length > 0) controller.abort();
      }, 100);
      await counter.increment(1, { signal: controller.signal }).catch(() => undefined);
      clearInterval(timer);
    }
    assert.equal(frozen.requests.filter(({ url }) => url !== "/ping").length, 1);
  });

  it("escapes a name that proxies alter, unless the node is too old", async (test) => {
    const node = await mock(
      test,
      (response) => response.writeHead(404).end(),
      (response) => response.end('{"keys":["k"]}'),
    );
    assert.equal((await collect(connect(node.url).bucket("..").query("a_bin", "x+y/z"))).length, 1);

    assert.deepEqual(
      node.requests.map(({ url }) => url.split("?")[0]),
      [
        "/escaped/types/default/buckets/~2e~2e/index/a_bin/x~2by~2fz",
        "/types/default/buckets/~../index/a_bin/x%2by%2fz",
      ],
    );
  });
});
