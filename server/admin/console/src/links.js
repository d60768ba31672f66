// Cross-cluster replication: the state and lag of each link.

import { commandList, commandPanel, emptyState } from "./commands.js";
import { h } from "./dom.js";
import { duration, enumeration, figure, size } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { LIVE_MS } from "./visit.js";
import { facts, heading, loaded, panel, prose, sign, state, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

/** @type {Record<string, string>} */
const DIRECTIONS = { both_ways: "both ways", gives: "outbound", takes: "inbound" };
/** @type {Record<string, [Level, string]>} */
const STATES = {
  offered: ["warn", "offer not accepted yet"],
  comparing: ["good", "initial sync"],
  copying: ["good", "copying"],
  equal: ["good", "equal"],
  giving: ["good", "outbound only"],
  paused: ["warn", "paused"],
  held_up: ["warn", "held up"],
};
/** A greater lag gets a warning, since comparisons are at most ten seconds apart. */
const LAG_MS_MAX = 60_000;

/** @param {Visit} visit */
export function linksPage(visit) {
  return [
    heading("Links", { about: "Replication with other clusters" }),
    loaded(visit.load("v1/links", { everyMs: LIVE_MS }), ({ links, not_carried: notCarried = [] }) => [
      links.length > 0 ? links.map(linkPanel) : panel("Linked clusters", emptyState("This cluster has no links.")),
      links.length > 0 &&
        notCarried.length > 0 &&
        h("p", sign("warn"), "No link replicates strongly consistent types: ", text(enumeration(notCarried)), "."),
      commandPanel([
        ["Offer a link, in this cluster", commandLine("rondel link offer", [placeholder("OTHER_CLUSTER")])],
        [
          "Accept it, in the other cluster",
          commandLine("rondel link accept", [placeholder("THIS_CLUSTER"), placeholder("TOKEN")]),
        ],
      ]),
    ]),
  ];
}

/** @param {Link} link */
function linkPanel(link) {
  const { name, only = [], lag_ms: lagMs, limit_bytes_per_s: limit } = link;
  const [level, words] = STATES[link.state] ?? ["warn", link.state];
  const isOffered = link.state === "offered";
  const hasLag = lagMs != null && !isOffered && link.state !== "giving";
  const problems = [
    ...Object.entries(link.errors ?? {}).map(([node, error]) => `${node}: ${error}`),
    ...(link.remarks ?? []),
  ];

  const summary = facts([
    ["State", state(level, words)],
    ["Cluster", link.cluster && text(link.cluster)],
    ["Replicates", only.length > 0 ? text(only.join(", ")) : "all bucket types"],
    ["Lag", hasLag && (lagMs > LAG_MS_MAX ? state("warn", duration(lagMs)) : duration(lagMs))],
    ["Received", size(link.copied_bytes)],
    ["Rate limit", limit != null && `${size(limit)} per second and node`],
    ["Tombstones kept", figure(link.kept_deletes ?? 0)],
  ]);
  const commands = commandList([
    !isOffered &&
      (link.state === "paused"
        ? ["Resume", commandLine("rondel link resume", [name])]
        : ["Pause", commandLine("rondel link pause", [name])]),
    !isOffered && ["Limit, in MiB/s", commandLine("rondel link limit", [name, placeholder("MIB")])],
    ["Remove", commandLine("rondel link remove", [name])],
  ]);
  return panel(
    [name, DIRECTIONS[link.direction] ?? link.direction],
    h("div.columns", summary, commands),
    problems.map(problem => h("p", sign("warn"), prose(problem))),
  );
}
