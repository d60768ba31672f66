// The overview, the ring, transfers and hot keys of a healthy cluster.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { follow, navigating, open, shows, stub, withPage } from "./browser.js";
import { MARKUP } from "./fixtures.js";

describe("the cluster's pages", () => {
  it(
    "show capabilities, findings, APIs and time axes in the overview",
    withPage(async page => {
      await open(page, "#/");

      await shows(page, "#headline", "All 3 nodes are up");
      await shows(page, "#findings", "scripts-fail");
      await shows(page, "figure .x", /^\d\d:\d\d/);
      await shows(page, "#capabilities", "S3: available");
      await shows(page, "[data-key=APIs] td", "Protocol Buffers");
    }),
  );

  it(
    "select a partition with the arrow keys, and keep it in the URL",
    withPage(async page => {
      await open(page, "#/ring");

      await page.focus("#ring [tabindex='0']");
      await page.keyboard.press("ArrowRight");
      await navigating(page, () => page.keyboard.press("Enter"));
      assert.equal(await page.getAttribute(":focus", "id"), "partition-1");

      await navigating(page, () => page.reload());
      assert.match(await page.innerText("#ring-detail"), /^Partition 1: node\d; node\d; node\d$/);
    }),
  );

  it(
    "warn of a staleness prediction from fewer than 1,000 samples",
    withPage(async page => {
      const curve = [
        { after_us: 10, probability: 0.5 },
        { after_us: 1000, probability: 0 },
      ];
      const quorum = { r: 1, w: 1, dw: 1, write_p50_us: 900, visibility_p999_us: 94_400, stale: curve, curve };
      const staleness = { n: 3, window_s: 300, samples: 999, hinted_share: 0, quorums: [quorum] };
      await stub(page, "v1/staleness", () => staleness);

      await open(page, "#/ring");
      assert.match(await page.innerText("#staleness"), /94\.4 ms.*fewer than 1,000 samples/s);

      staleness.samples = 1000;
      await navigating(page, () => page.reload());
      assert.doesNotMatch(await page.innerText("#staleness"), /fewer than/);
    }),
  );

  it(
    "show a transfer, and link to its partition in a large ring",
    withPage(async page => {
      /** @type {Slot[][]} */
      const partitions = Array.from({ length: 512 }, () => [{ owner: "node1" }]);
      partitions[300] = [{ owner: "node1", next: "node2", phase: "dual" }];
      const transfer = { partition: 300, slot: 0, from: "node1", to: "node2", bytes: 2048, done: 250 };
      await stub(page, "v1/ring", () => ({ partitions }));
      await stub(page, "v1/transfers", () => ({ running: [transfer], silent: [] }));

      await open(page, "#/transfers");
      assert.equal(await page.getAttribute("[aria-label=Compared]", "aria-valuenow"), "25");
      await shows(page, "tr", /node2.*0 of 1/);

      await follow(page, "Partition 300, replica 1");
      assert.equal(await page.innerText("#ring-detail"), "Partition 300: node1, being copied to node2");
      assert.equal(await page.locator("#ring li").count(), 256);
    }),
  );

  it(
    "show a change of n_val, and what it waits for",
    withPage(async page => {
      const changes = [{ subject: "bucket <b>orders", from: 1, to: 3 }];
      const n_val_changes = { count: 1, changes, waits_for: "members that are down: node2" };
      await stub(page, "v1/transfers", () => ({ running: [], silent: [], n_val_changes }));

      await open(page, "#/transfers");
      await shows(page, "tr", /bucket <b>orders.*1.*3/);
      await shows(page, "p", /Waiting for members that are down: node2/);
    }),
  );

  it(
    "show a slow request's cause, and its key as text",
    withPage(async page => {
      const times = { elapsed_ms: 812, queue_ms: 0, error: null };
      const replicas = [{ node: "node3", disk_ms: 810, network_ms: null, ...times }];
      const labels = { node: "node1", api: "http", operation: "write", outcome: "ok" };
      const request = { time_ms: 1, cause: "disk", cause_node: "node3", key: MARKUP, replicas, ...labels, ...times };
      await stub(page, "v1/log/slow", () => ({ requests: [request], missing: [] }));

      await open(page, "#/slow-requests");

      for (const words of ["disk at node3", "disk 810 ms", MARKUP]) await shows(page, "main", words);
    }),
  );

  it(
    "link a hot key to its value",
    withPage(async page => {
      const traffic = { reads_per_s: 640, writes_per_s: 0, bytes_per_s: 1024 };
      const key = {
        service: "kv",
        type: "default",
        bucket: MARKUP,
        key: MARKUP,
        key_base64: btoa(MARKUP),
        partition: 1,
        ...traffic,
      };
      await stub(page, "v1/top", () => ({ total: traffic, keys: [key], partitions: [] }));

      await open(page, "#/hot-keys");
      await follow(page, `${MARKUP} / ${MARKUP}`);

      assert.equal(await page.innerText("pre"), MARKUP);
    }),
  );
});
