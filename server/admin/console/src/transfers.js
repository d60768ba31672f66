// Data that moves between nodes: ownership handoff and hinted handoff.

import { isDown, loadRing, loadStatus, Marks, reports } from "./cluster.js";
import { commandPanel } from "./commands.js";
import { h } from "./dom.js";
import { duration, figure, size, sum } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { LIVE_MS } from "./visit.js";
import { bar, heading, link, loaded, missingNodes, panel, state, table } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const TRANSFERS_SHOWN_MAX = 100;

/** @param {Visit} visit */
export function transfersPage(visit) {
  const content = (/** @type {Status} */ status) => [
    panel(
      ["Ownership handoff", "replicas that move after a change of members or of n_val"],
      loaded(visit.load("v1/transfers", { everyMs: LIVE_MS }), transfers =>
        ownershipHandoff(status, transfers, loadRing(visit, status).data?.partitions ?? []),
      ),
    ),
    panel(["Hinted handoff", "writes that fallbacks keep for a node that missed them"], hintedHandoff(status)),
    commandPanel([
      ["Wait for ownership handoff", commandLine("rondel transfers --wait")],
      ["Limit a node's rate, in MiB/s", commandLine("rondel transfers", [], { limit: placeholder("MIB") })],
      ["Run anti-entropy now", commandLine("rondel repair now")],
    ]),
  ];
  return [heading("Transfers"), loaded(loadStatus(visit), content)];
}

/**
 * @param {Status} status
 * @param {Routes["v1/transfers"]} transfers
 * @param {Slot[][]} partitions
 */
function ownershipHandoff(status, { running, silent, n_val_changes }, partitions) {
  const marks = new Marks(status);
  const progress = receivers(partitions).map(([node, { owned, planned }]) => [
    marks.link(node),
    bar(owned / planned, "Slots received"),
    `${figure(owned)} of ${figure(planned)}`,
  ]);

  const inOrder = running.toSorted((a, b) => a.partition - b.partition || a.slot - b.slot);
  const rows = inOrder
    .slice(0, TRANSFERS_SHOWN_MAX)
    .map(({ partition, slot, from, to, done, bytes }) => [
      link(href("ring", { partition }), `Partition ${partition}, replica ${slot + 1}`),
      from ? marks.link(from) : "the other replicas",
      marks.link(to),
      bar(done / 1000, "Compared"),
      size(bytes),
    ]);
  return [
    progress.length === 0 && rows.length === 0 && h("p.quiet", "No slot is moving."),
    progress.length > 0 && table(["Receiver", "Progress", "#Slots"], progress),
    rows.length > 0 && table(["Slot", "From", "To", "Compared", "#Moved"], rows),
    running.length > rows.length && h("p.quiet", `And ${figure(running.length - rows.length)} more.`),
    n_val_changes && nValChanges(n_val_changes),
    missingNodes(silent.filter(name => !isDown(status, name))),
  ];
}

/** @param {NValChanges} pending */
function nValChanges({ count, changes, waits_for }) {
  const rows = changes.map(({ subject, from, to }) => [subject, figure(from), figure(to)]);
  return [
    table(["Change of n_val", "#From", "#To"], rows),
    count > rows.length && h("p.quiet", `And ${figure(count - rows.length)} more.`),
    h("p.quiet", `Waiting for ${waits_for}.`),
  ];
}

/**
 * Returns the members that wait for slots, with the number that each owns and will own.
 * @param {Slot[][]} partitions
 */
function receivers(partitions) {
  /** @type {Map<string, { owned: number, planned: number }>} */
  const counts = new Map();
  for (const { owner, next, phase } of partitions.flat()) {
    const isMoving = next != null && phase !== "back";
    const node = isMoving ? next : owner;
    const { owned, planned } = counts.get(node) ?? { owned: 0, planned: 0 };
    counts.set(node, { owned: owned + Number(!isMoving), planned: planned + 1 });
  }
  return [...counts].filter(([, { owned, planned }]) => owned < planned);
}

/** @param {Status} status */
function hintedHandoff(status) {
  const marks = new Marks(status);
  const backlogs = reports(status).flatMap(node => node.hints ?? []);
  const rows = [...new Set(backlogs.map(({ member }) => member))].sort().map(target => {
    const own = backlogs.filter(({ member }) => member === target);
    const hints = sum(own.map(each => each.hints));
    const perSecond = sum(own.map(each => each.per_s ?? 0));
    return [marks.link(target), delivery(status, target, hints, perSecond), figure(hints)];
  });
  return rows.length > 0 ? table(["For", "Delivery", "#Hints"], rows) : h("p.quiet", "No node holds hints.");
}

/**
 * @param {Status} status
 * @param {string} target
 * @param {number} hints
 * @param {number} perSecond
 */
function delivery(status, target, hints, perSecond) {
  if (perSecond > 0)
    return state("good", `${figure(perSecond)} per second, ${duration((1000 * hints) / perSecond)} left`);
  if (isDown(status, target)) return state("warn", "when the node is back");

  const isFull = reports(status).some(({ name, store }) => name === target && store.state === "disk-full");
  return isFull ? state("bad", "when its disk has room") : state("good", "about to start");
}
