// What all pages share: URLs, the keyboard, polling and refreshing.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { describe, it } from "node:test";
import { follow, navigating, open, shows, stub, withPage } from "./browser.js";
import { consoleUrl, sparePort } from "./cluster.js";

/** @import { Page } from "playwright-core" */

/** For a test that replaces the page's clock or its functions. */
const NEW_PAGE = {};

describe("the frame", () => {
  it(
    "leads by keyboard from the skip link to another page, whose heading gets the focus",
    withPage(async page => {
      await open(page, "#/nodes");
      await navigating(page, () => page.reload());

      await page.keyboard.press("Tab");
      assert.equal(await focusedText(page), "Skip to content");
      await page.keyboard.press("Enter");
      assert.equal(await page.innerText("h1:focus"), "Nodes");

      await page.keyboard.press("Shift+Tab");
      await navigating(page, () => page.keyboard.press("Enter"));
      assert.equal(await page.innerText("h1:focus"), "Links");
      assert.equal(await page.innerText("nav [aria-current=page]"), "Links");
      assert.match(await page.title(), /^Links · /);
    }),
  );

  it(
    "keeps the focus through a refresh, and pauses while text is selected",
    withPage(async page => {
      const job = {
        id: "j1",
        node: "node1",
        bucket: "orders",
        waiting: false,
        phases_done: 0,
        phases: 2,
        keys: 111,
        elapsed_ms: 0,
      };
      await stub(page, "v1/jobs", () => ({ jobs: [job] }));
      await open(page, "#/jobs");

      await page.focus("td .copy");
      job.keys = 222;
      await shows(page, "td", "222");
      assert.equal(await page.locator("td .copy:focus").count(), 1);

      await page.getByText("222", { exact: true }).selectText();
      job.keys = 333;
      await page.waitForResponse(
        async response => response.url().endsWith("/v1/jobs") && (await response.text()).includes("333"),
      );
      await shows(page, "#notice p", "paused");
      assert.equal(await page.evaluate(() => getSelection()?.toString().trim()), "222");

      await page.evaluate(() => getSelection()?.removeAllRanges());
      await shows(page, "td", "333");
    }),
  );

  it(
    "polls only the routes of the current page, and none while hidden",
    withPage(async page => {
      await page.clock.install();
      await open(page, "#/nodes");
      await open(page, "#/links");
      const requestsInAMinute = async (/** @type {boolean} */ isHidden) => {
        await page.evaluate(value => {
          Object.defineProperty(document, "hidden", { value, configurable: true });
          sessionStorage.clear();
        }, isHidden);
        await page.clock.fastForward(60_000);
        return page.evaluate(() => Object.keys(sessionStorage));
      };
      await page.evaluate(() => {
        const send = fetch;
        window.fetch = (url, options) => {
          sessionStorage.setItem(new URL(String(url)).pathname, "");
          return send(url, options);
        };
      });

      assert.deepEqual(await requestsInAMinute(true), []);
      assert.deepEqual(await requestsInAMinute(false), ["/v1/links"]);
    }, NEW_PAGE),
  );

  it(
    "cancels the requests of a page that was left",
    withPage(async page => {
      await open(page, "#/links");
      await page.route("**/v1/quotas", () => {});
      await page.goto("#/quotas");
      await shows(page, "main", "Loading");

      await Promise.all([
        page.waitForEvent("requestfailed", failed => failed.url().endsWith("/v1/quotas")),
        open(page, "#/users"),
      ]);

      assert.equal(await page.innerText("h1"), "Users");
      assert.equal(await page.innerText("#notice"), "");
    }),
  );

  it(
    "copies a command",
    withPage(async page => {
      await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
      await open(page, "#/transfers");

      await page.locator(".copy").first().click();

      assert.equal(await page.evaluate(() => navigator.clipboard.readText()), "rondel transfers --wait");
    }),
  );

  it(
    "works behind a proxy with a path prefix",
    withPage(
      async page => {
        const proxy = createServer((incoming, outgoing) => {
          const target = consoleUrl + incoming.url?.replace("/ops/rondel/", "");
          const forwarded = request(target, { headers: incoming.headers, agent: false }, response => {
            response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers));
          });
          forwarded.on("error", () => outgoing.destroy()).end();
        });
        await once(proxy.listen(sparePort, "127.0.0.1"), "listening");

        try {
          await open(page, "#/nodes");
          await follow(page, "node2");
          await shows(page, "main", "rondel cluster leave node2");
        } finally {
          proxy.close().closeAllConnections();
        }
      },
      { baseURL: `http://127.0.0.1:${sparePort}/ops/rondel/` },
    ),
  );
});

/** @param {Page} page */
function focusedText(page) {
  return page.innerText(":focus");
}
