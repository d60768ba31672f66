// Hooks, users, quotas, backups and links. Each test runs a command that its page shows.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { commandFor, follow, navigating, open, shows, withPage } from "./browser.js";
import { rondel, shell } from "./cluster.js";
import { MARKUP } from "./fixtures.js";

describe("the administration pages", () => {
  it(
    "show a hook's failure, and the command that removes the hook",
    withPage(async page => {
      await open(page, "#/jobs");
      await shows(page, "[data-key='Hook failures'] td", MARKUP);

      await shell(await page.innerText("[data-key='Commit hooks'] .command code"));

      await navigating(page, () => page.reload());
      await shows(page, "[data-key='Commit hooks']", "No bucket that you may see has a hook");
    }),
  );

  it(
    "show users and groups, and the command that revokes a grant",
    withPage(async page => {
      await open(page, "#/users");
      await shows(page, "main", "Security is enforced");
      await shows(page, "tr", /ann.*web.*riak_kv\.get on default\/carts/);

      await follow(page, "web");
      await shell(await page.innerText("[data-key=Grants] .command code"));

      await navigating(page, () => page.reload());
      await shows(page, "[data-key=Grants]", "No grants of its own");
    }),
  );

  it(
    "show quotas, and commands that keep all limits or remove them",
    withPage(async page => {
      await open(page, "#/quotas");
      const quota = page.locator("#quotas > li").filter({ hasText: MARKUP });
      const [change = "", remove = ""] = await quota.locator("code").allTextContents();

      await shell(change.replace("objects=50", "objects=60"));
      await navigating(page, () => page.reload());
      assert.match(await quota.innerText(), /of 1 MiB.*of 60/s);

      await shell(remove);
      await navigating(page, () => page.reload());
      assert.equal(await quota.count(), 0);
      await shows(page, "#quotas", "1,000 per second");
    }),
  );

  it(
    "show the last backup",
    withPage(async page => {
      await open(page, "#/backups");
      await shows(page, "main", "No complete backup");

      await shell((await commandFor(page, "Back up now")).replace("DIR", "backups"));

      await navigating(page, () => page.reload());
      await shows(page, "dd", / ago, on /);
    }),
  );

  it(
    "show a link, and the command that removes it",
    withPage(async page => {
      await rondel("link", "offer", "east");
      await open(page, "#/links");
      await shows(page, "[data-key=east]", "offer not accepted yet");

      await shell(await page.locator("[data-key=east] code").innerText());

      await page.locator("[data-key=east]").waitFor({ state: "detached" });
    }),
  );
});
