// The page of change feeds.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { commandFor, follow, open, shows, stub, withPage } from "./browser.js";
import { rondel, shell } from "./cluster.js";
import { MARKUP } from "./fixtures.js";

describe("the feeds page", () => {
  it(
    "shows a backlog, and the commands that create, skip and delete",
    withPage(async page => {
      await open(page, "#/feeds");
      await shows(page, "main", "There is no feed");

      await shell((await commandFor(page, "Create a feed")).replace("NAME BUCKET", "mail carts"));
      await shows(page, "[data-key=mail]", /active.*default\/carts.*1 key.* of 3 days/);

      await shell((await commandFor(page, "Skip a change")).replace("KEY", "ann"));
      await shows(page, "[data-key=mail]", "0 keys");

      await shell(await commandFor(page, "Delete"));
      await shows(page, "main", "There is no feed");
    }),
  );

  it(
    "links to a feed's bucket",
    withPage(async page => {
      // The feed stays, so that the checks of every page cover its panel.
      await rondel("feed", "create", "w".repeat(64), MARKUP, "--prefix", MARKUP);
      await open(page, "#/feeds");

      await follow(page, `default/${MARKUP}`);
      await shows(page, "h1", MARKUP);
    }),
  );

  it(
    "shows lag, a failing target and expiry",
    withPage(async page => {
      const feed = { type: "default", bucket: "orders", prefix: "", state: "active", retention_s: 4 * 86_400 };
      const feeds = [
        { ...feed, name: "slow", prefix: { base64: "/w==" }, pending: 12_000, oldest_s: 2 * 86_400 },
        { ...feed, name: "pushed", webhook: "billing", pending: 3, oldest_s: 90, last_error: MARKUP },
        { ...feed, name: "gone", state: "expired", pending: 0, oldest_s: 0, last_error: "restored from a backup" },
      ];
      await stub(page, "v1/feeds", () => ({ feeds }));
      await open(page, "#/feeds");

      await shows(page, "[data-key=slow]", /lagging.*\\xff.*12,000 keys.*2 days of 4 days/);
      assert.equal(await page.getAttribute("[data-key=slow] .bar.warn", "aria-valuenow"), "50");
      await shows(page, "[data-key=pushed]", /failing.*webhook billing/);
      await shows(page, "[data-key=pushed] p", MARKUP);
      await shows(page, "[data-key=gone]", /expired.*restored from a backup.*To recover/);
      assert.equal(await page.getByText("rondel feed read").count(), 1);
    }),
  );
});
