// The console's frame: navigation between pages, polling, and where the focus goes.

import { backupsPage } from "./backups.js";
import { copyCommand } from "./commands.js";
import { dataPage } from "./data.js";
import { byId, h, patch } from "./dom.js";
import { dynamodbPage } from "./dynamodb.js";
import { feedsPage } from "./feeds.js";
import { clock } from "./format.js";
import { formTarget } from "./forms.js";
import { hotKeysPage } from "./hot-keys.js";
import { jobsPage } from "./jobs.js";
import { linksPage } from "./links.js";
import { networkPage } from "./network.js";
import { nodesPage } from "./nodes.js";
import { overviewPage } from "./overview.js";
import { quotasPage } from "./quotas.js";
import { moveInRing, ringPage } from "./ring.js";
import { s3Page } from "./s3.js";
import { searchPage } from "./search.js";
import { slowRequestsPage } from "./slow-requests.js";
import { transfersPage } from "./transfers.js";
import { href, parseHash } from "./url.js";
import { usersPage } from "./users.js";
import { Visit } from "./visit.js";
import { heading, link, sign, text } from "./widgets.js";

/** @type {Record<string, [path: string, title: string, render: (visit: Visit) => Child][]>} */
const SECTIONS = {
  Cluster: [
    ["", "Overview", overviewPage],
    ["nodes", "Nodes", nodesPage],
    ["network", "Network", networkPage],
    ["ring", "Ring", ringPage],
    ["transfers", "Transfers", transfersPage],
    ["hot-keys", "Hot keys", hotKeysPage],
    ["slow-requests", "Slow requests", slowRequestsPage],
  ],
  Data: [
    ["data", "Buckets", dataPage],
    ["s3", "S3", s3Page],
    ["dynamodb", "DynamoDB", dynamodbPage],
    ["search", "Search", searchPage],
    ["jobs", "Jobs and hooks", jobsPage],
    ["feeds", "Feeds", feedsPage],
  ],
  Administration: [
    ["users", "Users", usersPage],
    ["quotas", "Quotas", quotasPage],
    ["backups", "Backups", backupsPage],
    ["links", "Links", linksPage],
  ],
};
const POLL_CHECK_MS = 500;
/** The previous page stays this long while the next one loads, which avoids a flash of placeholders. */
const LOADING_HIDDEN_MS = 500;

const main = byId("main");
const identity = new Visit(new URLSearchParams(), drawIdentity);
let current = beginVisit();
/** Whether the user has navigated. The first page leaves the focus at the top, before the skip link. */
let hasNavigated = false;

drawIdentity();
draw();
setInterval(poll, POLL_CHECK_MS);
addEventListener("hashchange", navigate);
addEventListener("submit", submit);
addEventListener("click", click);
addEventListener("keydown", moveInRing);
document.addEventListener("selectionchange", () => current.isPaused && !hasSelection() && draw());

function beginVisit() {
  const { page, params } = parseHash(location.hash);
  const render =
    Object.values(SECTIONS)
      .flat()
      .find(([path]) => path === page)?.[2] ?? unknownPage;
  patch(byId("navigation"), navigation(page));

  const visit = new Visit(params, draw);
  const begun = { visit, render, focused: focusedControl(), isOverdue: false, isDrawn: false, isPaused: false };
  setTimeout(() => {
    begun.isOverdue = true;
    if (current === begun && !begun.isDrawn) draw();
  }, LOADING_HIDDEN_MS);
  return begun;
}

function navigate() {
  hasNavigated = true;
  current.visit.end();
  current = beginVisit();
  draw();
}

function poll() {
  if (document.hidden) return;
  current.visit.poll();
  identity.poll();
}

function draw() {
  const { visit } = current;
  const content = visit.render(current.render);
  main.setAttribute("aria-busy", String(visit.isLoading));
  if (!current.isDrawn && visit.isLoading && !current.isOverdue) return;

  current.isPaused = current.isDrawn && hasSelection();
  if (!current.isDrawn) showFirst(content);
  else if (!current.isPaused) update(content);
  if (!visit.isLoading) returnFocus();

  drawNotice();
  drawTitle();
}

/** @param {Child} content */
function showFirst(content) {
  current.isDrawn = true;
  main.replaceChildren();
  patch(main, content);

  if (hasNavigated) {
    main.querySelector("h1")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
}

/** @param {Child} content */
function update(content) {
  const focused = document.activeElement;
  const target = focused?.getAttribute("href");
  patch(main, content);

  // A link keeps the focus when its row moves, as those of hot keys do.
  if (target && (!focused?.isConnected || focused.getAttribute("href") !== target)) {
    [...main.querySelectorAll("a")].find(each => each.getAttribute("href") === target)?.focus({ preventScroll: true });
  }
}

/** Focuses the control that led here if the new page has it too, such as "Next", unless the user has moved on. */
function returnFocus() {
  if (current.focused && document.activeElement?.matches("h1")) document.getElementById(current.focused)?.focus();
  current.focused = "";
}

function focusedControl() {
  return main.contains(document.activeElement) ? (document.activeElement?.id ?? "") : "";
}

function hasSelection() {
  const selection = getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(main, true);
}

function drawNotice() {
  const since = current.visit.unreachableSince;
  const advice = "What you see is stale. Check that the node is running, or open another node's console.";
  main.classList.toggle("stale", since !== null);
  patch(byId("notice"), [
    since !== null &&
      h("div.banner.bad", h("p", sign("bad"), `This node has not answered since ${clock(since)}. ${advice}`)),
    current.isPaused && h("p.paused", "Updates are paused while text is selected"),
  ]);
}

/** The title starts with the sign of a problem, so that it shows in the window's title bar too. */
function drawTitle() {
  const problem = document.querySelector("#notice .sign, #headline .sign:not(.good)")?.textContent;
  const names = [main.querySelector("h1")?.textContent, identity.load("v1/status").data?.cluster.name, "Rondel"];
  document.title = [problem, names.filter(Boolean).join(" · ")].filter(Boolean).join(" ");
}

/** Names the cluster and the node that serves the console, if the viewer may know them. */
function drawIdentity() {
  const status = identity.load("v1/status").data;
  if (!status) return;

  const { cluster, node } = status;
  patch(byId("cluster"), [
    h("strong", text(cluster.name ?? "No cluster yet")),
    h("span", text(node.name), ` · ${node.release}`),
  ]);
  drawTitle();
}

/** @param {string} page */
function navigation(page) {
  return Object.entries(SECTIONS).map(([section, pages]) => {
    const links = pages.map(([path, title]) =>
      h("a", { href: href(path), "aria-current": path === page && "page" }, title),
    );
    return h(
      "div",
      h("p", section),
      h(
        "ul",
        links.map(each => h("li", each)),
      ),
    );
  });
}

function unknownPage() {
  return [heading("No such page"), h("p", link(href(""), "Go to the overview"))];
}

/** @param {SubmitEvent} event */
function submit(event) {
  event.preventDefault();
  if (!(event.target instanceof HTMLFormElement)) return;

  const target = formTarget(event.target);
  if (target === location.hash) navigate();
  else location.hash = target;
}

/** @param {MouseEvent} event */
function click(event) {
  if (!(event.target instanceof Element)) return;

  if (event.target.matches(".copy")) void copyCommand(event.target);
  if (event.target.id === "refresh") navigate();
  if (event.target.id === "skip") {
    // Following the link would replace the fragment, which names the page.
    event.preventDefault();
    main.querySelector("h1")?.focus();
  }
}
