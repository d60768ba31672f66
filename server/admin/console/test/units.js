// The modules that need no browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { describe, it } from "node:test";
import { combineSeries } from "../src/cluster.js";
import { headline } from "../src/health.js";
import { indentJson, parseJson } from "../src/json.js";
import { commandLine, quote } from "../src/shell.js";

describe("shell words", () => {
  it("reach a command unchanged, and show no invisible character", () => {
    const words = [
      "",
      "a b",
      "it's",
      '"$HOME" `id` $(id)',
      "*",
      "~",
      "#",
      "=x",
      "a\\b",
      "end\n",
      "\r\x1b[2J\t",
      "a\u202eb",
      "東京",
    ];

    const printed = execFileSync("sh", ["-c", `printf '%s\\0' ${words.map(quote).join(" ")}`], { encoding: "utf8" });

    assert.deepEqual(printed.split("\0").slice(0, -1), words);
    assert.doesNotMatch(words.map(quote).join("").replace("\n", ""), /[\p{Cc}\p{Cf}]/u);
  });

  it("are not taken for flags if they start with a dash", () => {
    assert.equal(
      commandLine("rondel kv get", ["b", "-k"], { type: "-t" }).join(" "),
      "rondel kv get --type=-t -- b -k",
    );
  });
});

describe("JSON", () => {
  it("keeps the digits of 64-bit integers", () => {
    const parsed = parseJson(
      '[18446744073709551615, -9007199254740993, 7, 0.12345678901234567, "\\" 12345678901234567890"]',
    );
    assert.deepEqual(parsed, [
      "18446744073709551615",
      "-9007199254740993",
      7,
      0.12345678901234566,
      '" 12345678901234567890',
    ]);
  });

  it("is indented without changing a token", () => {
    assert.equal(indentJson('{"a,{":[1.0,{}]}'), '{\n  "a,{": [\n    1.0,\n    {}\n  ]\n}');
    assert.equal(indentJson("{not, json}"), "{not, json}");
  });
});

describe("the history of several nodes", () => {
  it("is aligned by time, and keeps gaps", () => {
    const running = { until_ms: 40, every_ms: 10, series: { reads: [null, 1, 2, 3] } };
    const failed = { until_ms: 30, every_ms: 10, series: { reads: [10, 20] } };

    assert.deepEqual(combineSeries([running, failed], ["reads"]).values, [null, 11, 22, 3]);
  });
});

describe("the headline", () => {
  /** @type {(states: string[], capabilities?: Capability[]) => Status} */
  const status = (states, capabilities) => ({
    node: { name: "a", release: "1", serving: true, store: { state: "ok", file_bytes: 0 } },
    cluster: { partitions: 64, replicas: 3 },
    members: states.map(state => ({ name: "a", address: "", zone: "", state, slots: 64 })),
    capabilities,
  });

  it("names what is unavailable although all nodes are up", () => {
    const words = "All 2 nodes are up. Unavailable: S3";
    assert.deepEqual(headline(status(["up", "up"], [{ name: "s3", state: "unavailable" }])), { level: "bad", words });
  });

  it("promises nothing if an older node reports no capabilities", () => {
    assert.equal(headline(status(["up", "down"])).words, "1 of 2 nodes is down. Some requests may fail");
  });
});
