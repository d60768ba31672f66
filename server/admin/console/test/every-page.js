// What must hold on every page.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { open, withPage } from "./browser.js";
import { shell } from "./cluster.js";
import { MARKUP } from "./fixtures.js";

const DETAIL_PAGES = [
  "#/nodes?node=node2",
  "#/data?type=maps",
  "#/data?type=default&bucket=awkward",
  "#/data?bucket=awkward&select=values&reverse=true",
  `#/data?bucket=awkward&key=${"w".repeat(200)}`,
  "#/data?bucket_base64=%2FwA%3D",
  "#/data?type=maps&bucket=profiles&key=ann",
  "#/data?type=counters&bucket=visits&key=home",
  "#/s3?bucket=photos",
  `#/s3?${new URLSearchParams({ bucket: "photos", key: `${MARKUP}/${MARKUP}` })}`,
  "#/dynamodb?table=orders",
  `#/dynamodb?${new URLSearchParams({ table: "orders", key0: MARKUP, key1: "1" })}`,
  "#/search?q=person&parser=searchbox&query_fields=name&facet=city&stats=born&filter=-born:1970",
  "#/users?name=root",
  "#/users?name=dev",
  "#/users?name=web",
];

describe("every page", () => {
  /** @type {Set<string>} */
  const commands = new Set();

  it(
    "loads without an error, and fits a phone in dark mode",
    withPage(
      async page => {
        await open(page, "#/no-such-page");
        const pages = await page
          .locator("#navigation a")
          .evaluateAll(links => links.map(link => link.getAttribute("href") ?? ""));
        assert.equal(pages.length, 17);

        for (const hash of [...pages, ...DETAIL_PAGES]) {
          await open(page, hash);

          assert.deepEqual(await page.locator(".failure").allInnerTexts(), [], hash);
          assert.doesNotMatch(await page.innerText("main"), /undefined|NaN|\[object /, hash);
          assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375, hash);
          for (const line of await page.locator(".command code").allTextContents()) commands.add(line);
        }
      },
      { viewport: { width: 375, height: 700 }, colorScheme: "dark" },
    ),
  );

  it("shows only subcommands and flags that rondel has", async () => {
    const lines = [...commands].filter(line => line.startsWith("rondel "));
    assert.ok(lines.length > 50, `only ${lines.length} commands`);

    // The parser rejects an unknown word before it reaches `--help`, and runs nothing after it.
    for (const line of lines) {
      const withNumbers = line
        .replace(/\b(MIB|CAPACITY|PARTITIONS|REPLICAS|AMOUNT)\b/, "4")
        .replace("FIELD=CHANGE", "a_flag=on")
        .replace("FIELD", "a_flag");
      assert.match(await shell(withNumbers.replace(/ -- .*|$/s, " --help")), /Usage: rondel /, line);
    }
  });
});
