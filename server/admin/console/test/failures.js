// The console while nodes fail, one after another. The cluster does not recover.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { navigating, open, shows, withPage } from "./browser.js";
import { killNode } from "./cluster.js";

describe("failures", () => {
  it(
    "of one node show in the headline, the findings, the nodes, the network, the ring and a key's replicas",
    withPage(async page => {
      await open(page, "#/");

      await killNode("node3");

      await shows(page, "#headline", "1 of 3 nodes is down");
      await shows(page, "#findings", "node3");
      assert.match(await page.title(), /^[▲✕] /);

      await open(page, "#/nodes");
      await shows(page, ".card.down", "node3");
      await open(page, "#/network");
      await shows(page, "[data-key=Paths] tr", /node1.*node3.*unreachable at 127/);
      await shows(page, "[data-key=Paths] tr", /node1.*node2.*direct, [\d.]+ ms, [\d.]+ % lost/);
      await open(page, "#/ring?partition=0");
      await shows(page, "#ring-detail", "node3, which is down");
      await open(page, "#/data?bucket=carts&key=ann");
      await shows(page, "[data-key=Replicas] tr", /node3.*down/);
    }),
  );

  it(
    "of two nodes make the headline name what is unavailable",
    withPage(async page => {
      await open(page, "#/");

      await killNode("node2");

      await shows(page, "#headline", /2 of 3 nodes are down\. Unavailable: .*consistent keys.*S3/);
      assert.doesNotMatch(await page.innerText("#headline"), /served|is available/);

      await navigating(page, () => page.reload());
      await shows(page, "main", "The charts lack the history of node2 and node3");
    }),
  );

  it(
    "of the console's own node mark the page as stale",
    withPage(async page => {
      await open(page, "#/nodes");

      await killNode("node1");

      await shows(page, "#notice", "has not answered since");
      assert.equal(await page.locator("main.stale .card").count(), 3);
    }),
  );
});
