// The search page.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { commandFor, follow, navigating, open, shows, withPage } from "./browser.js";
import { shell } from "./cluster.js";
import { BIG_ID, MARKUP } from "./fixtures.js";

/** @import { Page } from "playwright-core" */

describe("search", () => {
  it(
    "shows a 64-bit id with all its digits, and leaves the focus in the query",
    withPage(async page => {
      await open(page, "#/search");

      await search(page, "name:bignum");

      assert.match(await page.innerText("#search li"), new RegExp(BIG_ID));
      assert.equal(await page.getAttribute(":focus", "name"), "q");
      assert.match(await shell(await commandFor(page, "Run this search")), new RegExp(BIG_ID));
    }),
  );

  it(
    "highlights matches, shows markup as text, and links to the object",
    withPage(async page => {
      await open(page, "#/search?q=name:mallory");

      assert.equal(await page.innerText("#search mark"), "Mallory");
      await follow(page, `people / ${MARKUP}`);
      assert.equal(await page.innerText("h1"), MARKUP);
    }),
  );

  it(
    "narrows to exactly the documents that a facet has counted",
    withPage(async page => {
      const counts = {
        York: 8,
        [`"Quoted" \\ city`]: 8,
        [MARKUP]: 1,
        "(no value)": 1,
        "1980 to under 1990": 10,
        "below 1975": 5,
      };
      await open(page, "#/search?facet_range=born,1975,1995,5&facet_range=born,1970,2000,10");
      await navigating(page, () => page.click("[data-key='Count by'] a:has(:text-is('city'))"));

      for (const [label, matches] of Object.entries(counts)) {
        await follow(page, label);
        assert.match(await page.innerText("#search h2"), new RegExp(`^${matches} match`), label);
        await navigating(page, () => page.click("#filters a"));
      }
      assert.equal(await page.innerText("#search h2"), "26 matches");
    }),
  );

  it(
    "pages, and shows statistics, warnings and errors",
    withPage(async page => {
      await open(page, "#/search?stats=born&sort=born+asc&q=born:*");
      await shows(page, "#facets [data-key=born]", /min1970max1993/);
      await follow(page, "Next");
      assert.match(await page.innerText("#search li"), /Person 10/);

      await search(page, "nosuchfield:x");
      await shows(page, "#search p", "nosuchfield");

      await search(page, "name:(");
      await page.locator(".failure").waitFor();
      assert.equal(await page.inputValue("[name=q]"), "name:(");
    }),
  );
});

/**
 * @param {Page} page
 * @param {string} query
 */
async function search(page, query) {
  await page.fill("[name=q]", query);
  await navigating(page, () => page.keyboard.press("Enter"));
}
