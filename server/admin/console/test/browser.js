// Headless Chromium. A test fails if its page throws, violates the Content Security Policy, parses stored markup, or
// sends a request that is not a GET to the console's own origin.

import assert from "node:assert/strict";
import { after } from "node:test";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { consoleUrl } from "./cluster.js";
import { PASSWORD } from "./fixtures.js";

/** @import { BrowserContext, BrowserContextOptions, Page } from "playwright-core" */

/** Only a failing test waits this long. */
const TIMEOUT_MS = Number(process.env.CONSOLE_TIMEOUT_MS ?? 90_000);
const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: FLAGS });
after(() => browser.close());

/** @typedef {BrowserContextOptions & { user?: string }} PageOptions The user is the administrator by default. */

/** Most tests share one tab, because opening one takes longer than a test. */
const shared = await openTab({});

/**
 * Returns a test that uses the shared page or, with options, a new one.
 * @param {(page: Page) => Promise<void>} body
 * @param {PageOptions} [options]
 */
export function withPage(body, options) {
  return async () => {
    const { page, problems } = options ? await openTab(options) : shared;

    try {
      await body(page);
      assert.deepEqual(problems, []);
    } catch (error) {
      console.error(page.url(), problems.splice(0), await page.innerText("body"));
      throw error;
    } finally {
      await (options ? page.context().close() : reset(page));
    }
  };
}

/**
 * Goes to a fragment of the console, and waits until the page has loaded all that it shows.
 * @param {Page} page
 * @param {string} hash
 */
export function open(page, hash) {
  return navigating(page, () => page.goto(hash));
}

/**
 * Follows the link with exactly this text in the page's content.
 * @param {Page} page
 * @param {string} name
 */
export function follow(page, name) {
  return navigating(page, () => page.locator("main").getByRole("link", { name, exact: true }).first().click());
}

/**
 * Runs an action that leads to another page, and waits until that page has loaded all that it shows.
 * @param {Page} page
 * @param {() => Promise<unknown>} action
 */
export async function navigating(page, action) {
  // A refresh keeps the heading, and a navigation replaces it.
  await page.evaluate(() => Object.assign(document.querySelector("h1") ?? {}, { isOld: true }) && null);
  await action();
  await page.waitForFunction(() => {
    const heading = document.querySelector("main[aria-busy=false] h1");
    // On a busy machine a request may fail temporarily, and the console then repeats it.
    return heading !== null && !("isOld" in heading) && !document.querySelector("[data-status='503']");
  });
}

/**
 * Waits until an element shows a text.
 * @param {Page} page
 * @param {string} selector
 * @param {string | RegExp} text
 */
export function shows(page, selector, text) {
  return page.locator(selector).filter({ hasText: text }).first().waitFor();
}

/**
 * Returns the command that the page shows for a purpose.
 * @param {Page} page
 * @param {string} purpose
 */
export async function commandFor(page, purpose) {
  return (await page.locator(`dt:text-is("${purpose}") + dd code`).first().textContent()) ?? "";
}

/**
 * Replaces a route's response, for states that a small and quiet cluster does not stay in.
 * @param {Page} page
 * @param {string} route
 * @param {() => unknown} respond
 */
export function stub(page, route, respond) {
  return page.route(
    url => url.pathname === `/${route}`,
    request => request.fulfill({ json: respond() }),
  );
}

/** @param {PageOptions} options */
async function openTab({ user = "root", baseURL = consoleUrl, ...options }) {
  const httpCredentials = { username: user, password: PASSWORD };
  const context = await browser.newContext({ baseURL, httpCredentials, ...options });
  context.setDefaultTimeout(TIMEOUT_MS);
  if (process.env.CONSOLE_FROM_SOURCE) await serveSources(context);

  const page = await context.newPage();
  return { page, problems: await watch(page, baseURL) };
}

/** @param {Page} page */
async function reset(page) {
  await open(page, "#/between-tests");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

/**
 * @param {Page} page
 * @param {string} baseUrl
 */
async function watch(page, baseUrl) {
  /** @type {string[]} */
  const problems = [];
  page.on("pageerror", error => problems.push(`error: ${error.stack}`));
  page.on("console", message => message.text().startsWith("problem: ") && problems.push(message.text()));
  page.on("request", request => {
    if (request.method() !== "GET" || !request.url().startsWith(baseUrl))
      problems.push(`${request.method()} ${request.url()}`);
  });

  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", event => console.log(`problem: violates ${event.violatedDirective}`));
    const observer = new MutationObserver(
      () => document.querySelector("img, b") && console.log("problem: markup was parsed"),
    );
    observer.observe(document, { childList: true, subtree: true });
  });
  return problems;
}

/**
 * Answers the requests for the console's files from the working directory, under the node's own policy.
 * @param {BrowserContext} context
 */
function serveSources(context) {
  const files = /\/(page\.js|page\.css|console\/[\w-]+\.js|)$/;
  return context.route(
    url => files.test(url.pathname),
    async route => {
      const name = files.exec(new URL(route.request().url()).pathname)?.[1]?.replace("console/", "src/");
      const path = fileURLToPath(new URL(`../${name || "index.html"}`, import.meta.url));
      await route.fulfill({ path, response: name ? undefined : await route.fetch() });
    },
  );
}
