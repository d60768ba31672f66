// Who reaches whom, as in `rondel doctor --network`.

import { loadStatus, Marks, reports } from "./cluster.js";
import { commandPanel } from "./commands.js";
import { h } from "./dom.js";
import { latency, percentage } from "./format.js";
import { findingList } from "./health.js";
import { commandLine } from "./shell.js";
import { heading, loaded, missingNodes, panel, state, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const NETWORK_RULES = new Set([
  "clock-off",
  "link-cut",
  "link-flaps",
  "link-relayed",
  "mtu-too-small",
  "node-down",
  "packet-loss",
  "port-blocked",
  "seed-needed",
  "transfers-blocked",
]);
/** The pairs of a large cluster would not fit on a page, so those with a problem come first. */
const PAIRS_SHOWN_MAX = 200;

/** @param {Visit} visit */
export function networkPage(visit) {
  return [
    heading("Network", { about: "How each node reaches the two listeners of its peers" }),
    loaded(loadStatus(visit), status => {
      const findings = (status.findings ?? []).filter(({ rule }) => NETWORK_RULES.has(rule));
      const answered = new Set(reports(status).map(({ name }) => name));

      return [
        missingNodes(status.members.map(({ name }) => name).filter(name => !answered.has(name))),
        findings.length > 0 && panel("Findings", findingList(findings, status.members)),
        pathsPanel(status),
        commandPanel([["Show it in a terminal", commandLine("rondel doctor --network")]]),
      ];
    }),
  ];
}

/** @param {Status} status */
function pathsPanel(status) {
  const members = new Set(status.members.map(({ name }) => name));
  const pairs = reports(status)
    .flatMap(({ name, connections = [] }) => connections.map(to => ({ ...to, from: name })))
    .filter(({ member }) => members.has(member));
  if (pairs.length === 0) return panel("Paths", h("p.quiet", "The cluster has only one node."));

  const problems = (/** @type {typeof pairs[0]} */ { cluster, bulk }) =>
    [cluster, bulk].filter(path => path?.relay ?? path?.error).length;
  pairs.sort((a, b) => problems(b) - problems(a) || a.from.localeCompare(b.from) || a.member.localeCompare(b.member));

  const marks = new Marks(status);
  const rows = pairs
    .slice(0, PAIRS_SHOWN_MAX)
    .map(({ from, member, cluster, bulk }) => [marks.link(from), marks.link(member), cell(cluster), cell(bulk)]);
  const note = pairs.length > rows.length && `${String(rows.length)} of ${String(pairs.length)}`;
  return panel(["Paths", note], table(["From", "To", "Requests", "Bulk transfers"], rows));
}

/** @param {NetworkPath | undefined} path */
function cell(path) {
  if (path?.state === "unreachable") return [state("bad", "unreachable"), " at ", text(path.address)];
  if (path?.rtt_us == null) return h("span.quiet", "unknown");

  const loss = Math.min(1, path.lost_packets / (path.sent_packets || 1));
  return [
    path.relay ? state("warn", ["via ", text(path.relay)]) : state("good", "direct"),
    `, ${latency(path.rtt_us)}, ${percentage(loss)} lost`,
  ];
}
