// The members of the cluster, and the details of one.

import { sparkline, timeChart } from "./chart.js";
import { combineRates, combineSeries, loadHistories, loadStatus, Marks, reports } from "./cluster.js";
import { commandList, commandPanel } from "./commands.js";
import { h } from "./dom.js";
import { count, duration, figure, latency, size } from "./format.js";
import { findingList } from "./health.js";
import { loadCharts } from "./load-charts.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { SLOW_MS } from "./visit.js";
import { facts, heading, jsonTree, link, loaded, meter, panel, state, table, text } from "./widgets.js";

/** @import { Suggestion } from "./commands.js" */
/** @import { Visit } from "./visit.js" */

/** @type {Suggestion[]} */
const APPLY_STAGED = [
  ["Review staged changes", commandLine("rondel cluster plan")],
  ["Apply them", commandLine("rondel cluster commit")],
];

/** @type {Map<string, Vitals>} The last vitals of each node, which its card keeps showing while it is down. */
const lastVitals = new Map();

/** @param {Visit} visit */
export function nodesPage(visit) {
  const name = visit.params.get("node");
  const resource = loadStatus(visit);
  if (name) {
    return [
      heading(text(name), { trail: [["Nodes", href("nodes")]] }),
      loaded(resource, status => nodeDetails(visit, status, name)),
    ];
  }

  return [
    heading("Nodes"),
    loaded(resource, status => {
      const marks = new Marks(status);
      const histories = loadHistories(visit);
      const staged = visit.load("v1/cluster", { everyMs: SLOW_MS }).data?.staged ?? [];
      return [
        h(
          "ul.cards",
          status.members.map(member => nodeCard(status, member, marks, histories.get(member.name))),
        ),
        staged.length > 0 &&
          panel(
            "Staged changes",
            h(
              "ul.entries",
              staged.map(change => h("li", jsonTree(change))),
            ),
            commandList([["Discard them", commandLine("rondel cluster clear")]]),
          ),
        commandPanel([
          ["Create a join token", commandLine("rondel cluster token")],
          ["Start a new node with it", commandLine("rondel start", [], { join: placeholder("TOKEN") })],
          ...APPLY_STAGED,
        ]),
      ];
    }),
  ];
}

/**
 * Returns a member's state with its conditions, as in "up, catching up".
 * @param {Member} member
 * @param {NodeStatus | undefined} report
 */
export function memberState(member, report) {
  if (member.state === "down") return state("bad", "down");

  const isFull = report?.store.state === "disk-full";
  const conditions = [
    isFull && "disk full",
    member.slow && "slow",
    member.behind && "catching up",
    member.reluctant && "avoiding coordination",
    Boolean(member.lacking_ppm) && "rebuilding",
  ].filter(Boolean);
  const level = isFull ? "bad" : member.state === "up" && conditions.length === 0 ? "good" : "warn";
  return state(level, [member.state, ...conditions].join(", "));
}

/**
 * @param {Status} status
 * @param {Member} member
 * @param {Marks} marks
 * @param {NodeHistory | undefined} history
 */
function nodeCard(status, member, marks, history) {
  const report = reports(status).find(({ name }) => name === member.name);
  if (report?.vitals) lastVitals.set(member.name, report.vitals);
  const rate = report?.vitals?.reads && combineRates([report.vitals.reads, report.vitals.writes]);
  const isDown = member.state === "down";

  return h(
    isDown ? "li.panel.card.down" : "li.panel.card",
    { "data-key": member.name },
    h("header", h("h2", marks.link(member.name)), memberState(member, report)),
    h(
      "p.quiet",
      isDown && member.down_ms != null
        ? `Down for ${duration(member.down_ms)}`
        : [text(member.address), " · zone ", text(member.zone)],
    ),
    h(
      report ? "div" : "div.old",
      h(
        "p",
        h("strong", rate ? figure(rate.per_s) : "–"),
        h("small", " requests per second", rate?.p99_us != null && `, p99 ${latency(rate.p99_us)}`),
      ),
      sparkline(combineSeries(history ? [history] : [], ["reads_per_s", "writes_per_s"])),
      resourceMeters(lastVitals.get(member.name), report),
    ),
    h(
      "p.quiet",
      count(member.slots, "slot"),
      report && ` · ${size(report.store.file_bytes)} stored`,
      member.votes && " · voter",
    ),
    report?.hints?.map(({ member: target, hints }) => h("p", `Holds ${count(hints, "hint")} for `, text(target))),
  );
}

/**
 * @param {Vitals | null | undefined} vitals
 * @param {NodeStatus | undefined} report
 */
function resourceMeters(vitals, report) {
  const diskUsed = vitals ? vitals.disk_bytes - vitals.disk_free_bytes : undefined;
  return [
    meter("CPUs", vitals?.processors_busy, vitals?.processors || undefined, figure),
    meter("Memory", vitals?.memory_bytes, vitals?.machine_memory_bytes || undefined, size),
    meter("Disk", diskUsed, vitals?.disk_bytes || undefined, size, report?.store.state === "disk-full"),
  ];
}

/**
 * @param {Visit} visit
 * @param {Status} status
 * @param {string} name
 */
function nodeDetails(visit, status, name) {
  const member = status.members.find(each => each.name === name);
  if (!member) return h("p", "The cluster has no member with this name.");

  const report = reports(status).find(each => each.name === name);
  const agreed = visit.load("v1/cluster", { everyMs: SLOW_MS }).data?.members.find(each => each.name === name);
  const history = loadHistories(visit).get(name);
  const findings = (status.findings ?? []).filter(({ node }) => node === name);

  const summary = facts([
    ["State", memberState(member, report)],
    ["Trouble", member.trouble && text(member.trouble)],
    ["Membership", agreed && `${agreed.status}${member.votes ? ", voter" : ""}, capacity ${figure(agreed.capacity)}`],
    ["Address", text(member.address)],
    ["Zone", text(member.zone)],
    ["Owns", link(href("ring", { node: name }), count(member.slots, "slot"))],
    ["Release", report && text(report.release)],
    ["Uptime", report?.vitals && duration(report.vitals.running_s * 1000)],
    ["Store", report && `${report.store.state}, ${size(report.store.file_bytes)}`],
  ]);
  return [
    findings.length > 0 && panel("Findings", findingList(findings, status.members)),
    h(
      "div.columns",
      { "data-key": "summary" },
      panel("Node", summary, h("div", resourceMeters(report?.vitals, report))),
      connections(status, report),
    ),
    history && [loadCharts([history]), resourceCharts(history)],
    commandPanel([
      ["Decommission it", commandLine("rondel cluster leave", [name])],
      ["Replace it", commandLine("rondel cluster replace", [name, placeholder("NEW_NODE")])],
      ["Change its share of the data", commandLine("rondel cluster capacity", [name, placeholder("CAPACITY")])],
      ["Move it to another zone", commandLine("rondel cluster zone", [name, placeholder("ZONE")])],
      ...APPLY_STAGED,
    ]),
  ];
}

/**
 * @param {Status} status
 * @param {NodeStatus | undefined} report
 */
function connections(status, report) {
  const marks = new Marks(status);
  const rows = (report?.connections ?? []).map(each => [
    marks.link(each.member),
    each.connected ? state("good", "connected") : state("bad", "disconnected"),
    latency(each.rtt_us),
    size(each.sent_bytes),
    size(each.received_bytes),
  ]);
  const none = h("p.quiet", report ? "The node has no peers." : "The node does not answer.");
  return panel(
    "Connections",
    rows.length > 0 ? table(["Peer", "State", "#Round trip", "#Sent", "#Received"], rows) : none,
  );
}

/** @param {NodeHistory} history */
function resourceCharts(history) {
  const lines = (/** @type {string} */ label, /** @type {string} */ name) => [
    { label, series: combineSeries([history], [name]) },
  ];
  return h(
    "div.columns.thirds",
    { "data-key": "resources" },
    panel("CPU", timeChart("Busy CPUs", lines("Busy CPUs", "processors_busy"), figure)),
    panel("Memory", timeChart("Resident memory", lines("Resident", "memory_bytes"), size, { isBytes: true })),
    panel("Hints", timeChart("Hints", lines("Held for other nodes", "hints"), figure)),
  );
}
