// The page of the admin listener: it asks this node for what `rondel status` and `rondel transfers` show of the whole cluster,
// and changes nothing. Whatever comes from the cluster goes into the page as text, never as HTML.

const REFRESH_MS = 2000;
/** The nodes take a new figure of their history so often. */
const HISTORY_REFRESH_MS = 15_000;
const INDEXES_REFRESH_MS = 5000;
const STALENESS_REFRESH_MS = 15_000;
const ANSWER_MS_MAX = 10_000;

/** A node that fails stays where it is, with its history as far as it was told. */
const seen = {
  status: null,
  members: new Map(),
  vitals: {},
  history: {},
  ring: null,
  moves: null,
  links: [],
  indexes: [],
  staleness: null,
  lostAt: null,
};
/** The partition is the one that Tab reaches; the detail is of the one that was reached last. */
const chosen = { member: null, partition: 0, detail: null, page: 0 };

id("object-form").onsubmit = event => {
  event.preventDefault();
  lookUp(new FormData(event.target));
};
id("search-form").onsubmit = event => {
  event.preventDefault();
  search(searchParameters(new FormData(event.target)), 0);
};
repeat(refreshStatus, REFRESH_MS);
repeat(refreshMoves, REFRESH_MS);
repeat(refreshLinks, REFRESH_MS);
repeat(refreshIndexes, INDEXES_REFRESH_MS);
repeat(refreshHistory, HISTORY_REFRESH_MS);
repeat(refreshStaleness, STALENESS_REFRESH_MS);

/** Runs a task again and again, each time after the last has ended, while somebody looks. */
async function repeat(task, everyMs) {
  for (;;) {
    if (!document.hidden) await task();
    await new Promise(done => setTimeout(done, everyMs));
  }
}

async function refreshStatus() {
  try {
    const status = await ask("v1/status?of=all");
    seen.lostAt = null;
    if (status.status === 503) return showStart(await (await ask("health")).json());
    if (!status.ok) return showRefused(await status.json());
    seen.status = await status.json();
    for (const node of speaking()) if (node.vitals) seen.vitals[node.name] = node.vitals;
    if (seen.status.cluster.epoch !== seen.ring?.epoch) await refreshRing();
    showStatus();
  } catch (error) {
    showLost(error);
  }
}

async function refreshRing() {
  const ring = await ask("v1/ring");
  seen.ring = ring.ok ? await ring.json() : null;
}

async function refreshMoves() {
  try {
    const transfers = await ask("v1/transfers");
    seen.moves = transfers.ok ? await transfers.json() : null;
    if (seen.status) showMoves();
  } catch {
    // Another task says that the node does not answer.
  }
}

async function refreshHistory() {
  try {
    const history = await ask("v1/history");
    if (!history.ok) return;
    Object.assign(seen.history, (await history.json()).nodes);
    if (seen.status) showStatus();
  } catch {
    // As above.
  }
}

function ask(path) {
  return fetch(path, { cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS_MAX) });
}

/** What the nodes that answer say of themselves. */
function speaking() {
  return [seen.status.node, ...(seen.status.others ?? [])];
}

// What is shown

function showStart(health) {
  id("view").hidden = true;
  summarize("warn", `This node is not ready yet: ${health.reason ?? "it is starting"}`);
}

/** Who may not see the cluster may still look up keys, and search. */
function showRefused({ error }) {
  showSections(name => ["object-section", "search-section"].includes(name));
  summarize("warn", `You may look up keys, but not view the cluster: ${error?.message ?? "the node refuses"}`);
}

function showSections(isShown) {
  id("view").hidden = false;
  for (const section of id("view").children) section.hidden = !isShown(section.id);
  if (!seen.indexes.length) id("search-section").hidden = true;
}

function showLost(error) {
  console.warn(error);
  seen.lostAt ??= new Date();
  id("view").classList.add("stale");
  const name = seen.status?.node.name ?? "The node";
  const old = seen.status ? " The data below is stale. Try another node's dashboard." : "";
  summarize("bad", `${name} has not answered since ${time(seen.lostAt)}. Check that it is running.${old}`);
}

function showStatus() {
  const { node, cluster, members, findings = [] } = seen.status;
  showSections(() => true);
  id("view").classList.remove("stale");
  members.forEach(({ name }) => seen.members.set(name, seen.members.get(name) ?? seen.members.size));
  const size = `${count(cluster.partitions, "partition")} × ${count(cluster.replicas, "replica")}`;
  text("cluster", cluster.name ?? "No cluster yet");
  text("about", `reported by ${node.name} · ${size} · release ${node.release}`);
  showSummary(members, findings);
  showNotes(findings, members);
  showLoad();
  showMembers(members);
  showMoves();
  showLinks();
  showStaleness();
  showRing();
}

/** Whether clients notice anything comes first. */
function showSummary(members, findings) {
  const down = members.filter(({ state }) => state === "down").length;
  const act = findings.filter(({ severity }) => severity !== "note").length;
  const nodes = members.length === 1 ? "The only node" : `All ${members.length} nodes`;
  if (!seen.status.node.serving) summarize("bad", `${seen.status.node.name} is not ready`);
  else if (down === 1) summarize("bad", `1 of ${members.length} nodes is down; fallbacks take its requests`);
  else if (down) summarize("bad", `${down} of ${members.length} nodes are down; the others serve the data that they have`);
  else if (act) summarize("warn", `${nodes} ${members.length === 1 ? "is" : "are"} ready; something needs attention`);
  else summarize("good", `${nodes} ${members.length === 1 ? "is" : "are"} ready`);
}

function summarize(level, what) {
  draw("summary", [level, what], () => [sign(level), what]);
  id("summary").className = level;
  document.title = `${level === "good" ? "" : `${SIGNS[level]} `}${seen.status?.cluster.name ?? "Rondel"}`;
}

/** What the rules of `rondel doctor` have found. A remedy has its commands between backticks. */
function showNotes(findings, members) {
  const levels = { critical: "bad", warning: "warn", note: "good" };
  const isQuiet = findings.every(({ severity }) => severity === "note");
  id("notes-section").hidden = !findings.length;
  text("notes-title", isQuiet ? "Activity" : "Needs attention");
  const since = ({ rule, node }) => {
    const member = members.find(({ name }) => name === node);
    return rule === "node-down" && member?.down_ms != null ? ` ${downSince(member.down_ms)}` : "";
  };
  const notes = findings.map(finding => ({ ...finding, since: since(finding) }));
  draw("notes", notes, () =>
    notes.map(({ severity, what, since, why, remedy }) =>
      h(
        "li",
        { class: levels[severity] ?? "good" },
        h("h3", sign(levels[severity] ?? "good"), bidi(what), since && h("span.when", since)),
        h("p", bidi(why)),
        h(
          "p.remedy",
          remedy.split("`").map((part, i) => (i % 2 ? h("code", part) : part)),
        ),
      ),
    ),
  );
}

function choose(what) {
  Object.assign(chosen, what);
  showMembers(seen.status.members);
  showRing();
}
