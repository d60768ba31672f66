// The last complete backup of the cluster.

import { commandPanel, emptyState } from "./commands.js";
import { duration, figure, size, timestamp } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { SLOW_MS } from "./visit.js";
import { facts, heading, jsonTree, loaded, panel, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const DIRECTORY = placeholder("DIR");
/** A number of milliseconds above this is a time since 1970, and not a duration. */
const TIMESTAMP_MS_MIN = 1e12;

/** @param {Visit} visit */
export function backupsPage(visit) {
  const resource = visit.load("v1/backups", { everyMs: SLOW_MS });
  const report =
    resource.failure?.status === 404
      ? emptyState("This node's release does not record backups.")
      : loaded(resource, lastBackup);

  return [
    heading("Backups"),
    panel("Last complete backup", report),
    commandPanel([
      ["Back up now", commandLine("rondel backup create", [DIRECTORY])],
      ["Back up continuously", commandLine("rondel backup create", [DIRECTORY], { every: "5m", keep: "30d" })],
      ["List the backups", commandLine("rondel backup list", [DIRECTORY])],
      ["Check their integrity", commandLine("rondel backup verify", [DIRECTORY])],
      ["Restore what is missing", commandLine("rondel backup restore", [DIRECTORY])],
    ]),
  ];
}

/** @param {Routes["v1/backups"]} backups */
function lastBackup({ last }) {
  if (!last) return emptyState("No complete backup of this cluster is recorded.");

  const { finished_ms: finishedMs, ...others } = last;
  return facts([
    ["Finished", `${duration(Date.now() - finishedMs)} ago, on ${timestamp(finishedMs)}`],
    ...Object.entries(others).map(([name, value]) => describeField(name, value)),
  ]);
}

/**
 * Returns the label and text of a field, whose unit is the last part of its name.
 * @param {string} name
 * @param {Json} value
 * @returns {[Child, Child]}
 */
function describeField(name, value) {
  const words = name.replace(/_ms$/, "").replaceAll("_", " ");
  const label = text(words.charAt(0).toUpperCase() + words.slice(1));

  if (typeof value === "boolean") return [label, value ? "yes" : "no"];
  if (typeof value !== "number") return [label, value !== null && jsonTree(value)];
  if (name.endsWith("_ms")) return [label, value > TIMESTAMP_MS_MIN ? timestamp(value) : duration(value)];
  return [label, name.endsWith("bytes") ? size(value) : figure(value)];
}
