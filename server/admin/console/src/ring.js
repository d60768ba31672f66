// The ring: which node owns each replica of each partition, and which slots are moving.

import { isDown, loadRing, loadStatus, Marks } from "./cluster.js";
import { commandPanel } from "./commands.js";
import { h, svg } from "./dom.js";
import { figure, percentage, sum } from "./format.js";
import { pager } from "./forms.js";
import { commandLine, placeholder } from "./shell.js";
import { stalenessPanel } from "./staleness.js";
import { href, wholeNumber } from "./url.js";
import { heading, link, loaded, panel, table, text, visible } from "./widgets.js";

/** @import { Visit } from "./visit.js" */
/** @typedef {{ status: Status, marks: Marks, partitions: Slot[][], node: string | null }} Ring `node` is highlighted. */

const PARTITIONS_PER_PAGE = 256;
/** The wheel shows a sample of a larger ring, whose arcs would be narrower than a pixel. */
const WHEEL_ARCS_MAX = 256;
const PHASES = { planned: "planned to move", dual: "transferring", switch: "switching owner", fill: "rebuilding" };

/** @param {Visit} visit */
export function ringPage(visit) {
  const content = (/** @type {Status} */ status) => [
    loaded(loadRing(visit, status), ({ partitions }) => {
      const ring = { status, marks: new Marks(status), partitions, node: visit.params.get("node") };
      if (partitions.length === 0) return h("p.quiet", "The cluster has no ring yet.");
      return [
        panel("Ownership", h("div.ownership", wheel(ring), ownerTable(ring))),
        partitionPanel(ring, wholeNumber(visit.params, "partition")),
      ];
    }),
    stalenessPanel(visit),
    commandPanel([
      ["Split the ring", commandLine("rondel cluster partitions", [placeholder("PARTITIONS")])],
      ["Add replicas", commandLine("rondel cluster replicas", [placeholder("REPLICAS")])],
      ["Review staged changes", commandLine("rondel cluster plan")],
      ["Measure stale reads", commandLine("rondel staleness --probe")],
    ]),
  ];
  return [heading("Ring"), loaded(loadStatus(visit), content)];
}

/**
 * Moves the focus between partitions with the arrow keys. Tab reaches only one of them.
 * @param {KeyboardEvent} event
 */
export function moveInRing(event) {
  const item =
    event.target instanceof Element && !event.altKey && !event.metaKey ? event.target.closest("#ring li") : null;
  if (event.key === "ArrowLeft") item?.previousElementSibling?.querySelector("a")?.focus();
  if (event.key === "ArrowRight") item?.nextElementSibling?.querySelector("a")?.focus();
}

/**
 * Draws one circle for each replica, with an arc in the owner's colour for each partition.
 * @param {Ring} ring
 */
function wheel({ status, marks, partitions, node }) {
  const stride = Math.ceil(partitions.length / WHEEL_ARCS_MAX);
  const shown = partitions.filter((_, index) => index % stride === 0);
  const band = 48 / Math.max(...shown.map(slots => slots.length));

  const arcs = shown.map((slots, index) =>
    slots.map(({ owner }, replica) => {
      const radius = 98 - band * (replica + 0.5);
      const point = (/** @type {number} */ position) => {
        const angle = (2 * Math.PI * position) / shown.length;
        return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
      };
      return svg("path", {
        d: `M${point(index + 0.05)}A${radius} ${radius} 0 0 1 ${point(index + 0.95)}`,
        class: (isDown(status, owner) || (node !== null && node !== owner)) && "other",
        style: `stroke: ${marks.colour(owner)}; stroke-width: ${band - 1.5}`,
      });
    }),
  );
  const caption = [svg("text", { y: 3 }, figure(partitions.length)), svg("text", { y: 17 }, "partitions")];
  return svg("svg", { class: "wheel", viewBox: "-100 -100 200 200", "aria-hidden": "true" }, arcs, caption);
}

/** @param {Ring} ring */
function ownerTable({ status, marks, node }) {
  const total = sum(status.members.map(({ slots }) => slots));
  const rows = status.members.map(({ name, zone, slots }) => [
    [marks.link(name), isDown(status, name) && h("span.bad", " down")],
    text(zone),
    figure(slots),
    percentage(slots / (total || 1)),
    h(
      "a",
      { id: `highlight-${name}`, href: href("ring", { node: node === name ? null : name }) },
      node === name ? "Show all" : "Highlight",
    ),
  ]);
  return table(["Node", "Zone", "#Slots", "#Share", "#Its slots"], rows);
}

/**
 * @param {Ring} ring
 * @param {number | null} wanted the partition whose details the URL asks for
 */
function partitionPanel(ring, wanted) {
  const { partitions, node } = ring;
  const selectedSlots = wanted === null ? undefined : partitions[wanted];
  const selected = selectedSlots ? wanted : null;
  const first = Math.floor((selected ?? 0) / PARTITIONS_PER_PAGE) * PARTITIONS_PER_PAGE;
  const end = Math.min(first + PARTITIONS_PER_PAGE, partitions.length);
  const linkTo = (/** @type {number} */ partition) => href("ring", { node, partition });
  const description = (/** @type {number} */ partition, /** @type {Slot[]} */ slots) =>
    `Partition ${partition}: ${slots.map(slot => describeSlot(ring.status, slot)).join("; ")}`;

  const columns = partitions.slice(first, end).map((slots, offset) => {
    const partition = first + offset;
    const label = visible(description(partition, slots));
    const attributes = {
      id: `partition-${partition}`,
      href: linkTo(partition),
      title: label,
      "aria-label": label,
      "aria-current": partition === selected,
      tabindex: partition === (selected ?? first) ? 0 : -1,
    };
    return h(
      "li",
      h(
        "a",
        attributes,
        slots.map(slot => slotCell(ring, slot)),
      ),
    );
  });
  return panel(
    ["Partitions", `${first} to ${end - 1}. Each column is a partition, with the owner of each replica.`],
    h("ol", { id: "ring" }, columns),
    h(
      "p",
      { id: "ring-detail" },
      selectedSlots
        ? text(description(selected ?? 0, selectedSlots))
        : h("span.quiet", "Choose a partition for its details."),
    ),
    legend(ring),
    pager({ previous: first > 0 && linkTo(first - PARTITIONS_PER_PAGE), next: end < partitions.length && linkTo(end) }),
  );
}

/**
 * @param {Ring} ring
 * @param {Slot} slot
 */
function slotCell({ status, marks, node }, { owner, next, phase }) {
  const isOther = node !== null && node !== owner && node !== next;
  const isMoving = next != null && phase !== "planned";
  return h(
    `span.slot.${isOther ? "other" : ""}.${isDown(status, owner) ? "down" : ""}`,
    { "data-phase": phase, style: `--owner: ${marks.colour(owner)}; --next: ${marks.colour(next ?? owner)}` },
    h(isMoving ? "span.from" : "span", marks.label(owner)),
    isMoving && `›${marks.label(next)}`,
  );
}

/** @param {Ring} ring */
function legend({ status, partitions }) {
  const isMoving = partitions.some(slots => slots.some(({ phase }) => phase));
  const entries = [
    status.members.some(({ state }) => state === "down") && h("span", h("span.slot.down"), "owner is down"),
    isMoving &&
      Object.entries(PHASES).map(([phase, words]) => h("span", h("span.slot", { "data-phase": phase }), words)),
    isMoving && link(href("transfers"), "See the transfers"),
  ];
  return entries.some(Boolean) && h("p.legend", { "data-key": "legend" }, entries);
}

/**
 * @param {Status} status
 * @param {Slot} slot
 */
function describeSlot(status, { owner, next, phase }) {
  switch (phase ?? null) {
    case null:
      return isDown(status, owner) ? `${owner}, which is down` : owner;
    case "planned":
      return `${owner}, to move to ${next}`;
    case "dual":
      return `${owner}, being copied to ${next}`;
    case "switch":
      return `${owner}, handed off to ${next}`;
    case "back":
      return `${owner}, whose move to ${next} was cancelled`;
    case "fill":
      return `${next}, rebuilt from other replicas because the data of ${owner} is lost`;
    default:
      return `${owner}, moving to ${next} (${phase})`;
  }
}
