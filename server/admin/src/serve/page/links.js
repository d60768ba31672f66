// Linked clusters

const ARROWS = { both_ways: "⇄", gives: "→", takes: "←" };
const LINK_STATES = {
  offered: ["good", "offer not accepted yet"],
  comparing: ["good", "initial sync"],
  copying: ["good", "copying"],
  equal: ["good", "equal"],
  giving: ["good", "outbound only"],
  paused: ["warn", "paused"],
  held_up: ["warn", "held up"],
};
/** An older lag is worth a look: comparisons are ten seconds apart at most. */
const LAG_MS_MAX = 60_000;

async function refreshLinks() {
  try {
    const links = await ask("v1/links");
    seen.links = links.ok ? (await links.json()).links : [];
    if (seen.status) showLinks();
  } catch {
    // Another task says that the node does not answer.
  }
}

function showLinks() {
  id("links-section").hidden = !seen.links.length;
  draw("links", seen.links, () =>
    h(
      "table",
      h(
        "thead",
        h(
          "tr",
          ["Cluster", "State", "Lag", "Received", "Tombstones kept"].map(title => h("th", { scope: "col" }, title)),
        ),
      ),
      h("tbody", seen.links.map(linkRow)),
    ),
  );
}

function linkRow({ name, direction, state, lag_ms: lag, copied_bytes: copied, kept_deletes: kept, errors, remarks }) {
  const isLate = lag > LAG_MS_MAX;
  const [level, what] = LINK_STATES[state] ?? ["good", state];
  const isOpen = !["offered", "giving"].includes(state);
  const why = [...Object.entries(errors).map(([node, error]) => `${node}: ${error}`), ...(remarks ?? [])];
  return h(
    "tr",
    h("td", `${ARROWS[direction] ?? ""}\u00a0`, bidi(name)),
    h("td", sign(isLate ? "warn" : level), ` ${what}`, why.slice(0, 3).map(line => h("small", bidi(line)))),
    h("td", isOpen && lag != null ? (isLate ? ago(lag) : `${Math.floor(lag / 1000)} s`) : "–"),
    h("td", size(copied)),
    h("td", (kept ?? 0).toLocaleString("en")),
  );
}
