// The cluster's status and history, as several pages need them: reports, combined rates, and the marks of members.

import { h } from "./dom.js";
import { sum } from "./format.js";
import { href } from "./url.js";
import { LIVE_MS, SLOW_MS } from "./visit.js";
import { link, text } from "./widgets.js";

/** @import { Series } from "./chart.js" */
/** @import { Visit } from "./visit.js" */

/** Paul Tol's "light" scheme, which colour-blind people can tell apart and which carries dark text. */
const COLOURS = ["#77aadd", "#ee8866", "#44bb99", "#eedd88", "#ffaabb", "#bbcc33", "#99ddff", "#aaaa00", "#dddddd"];
const HISTORY_SPAN_MS = 3_600_000;

/** @type {Map<string, NodeHistory>} The last history of each node, so that a node's past outlives its failure. */
const histories = new Map();

/** @param {Visit} visit */
export function loadStatus(visit) {
  return visit.load("v1/status", { query: { of: "all" }, everyMs: LIVE_MS });
}

/**
 * Returns the ring, which only changes with the epoch.
 * @param {Visit} visit
 * @param {Status} status
 */
export function loadRing(visit, status) {
  return visit.load("v1/ring", { version: status.cluster.epoch });
}

/**
 * Returns the history of each node, by name.
 * @param {Visit} visit
 */
export function loadHistories(visit) {
  const nodes = visit.load("v1/history", { everyMs: SLOW_MS }).data?.nodes ?? {};
  for (const [name, history] of Object.entries(nodes)) histories.set(name, history);
  return histories;
}

/**
 * Returns the reports of the nodes that have answered.
 * @param {Status} status
 */
export function reports(status) {
  return [status.node, ...(status.others ?? [])];
}

/**
 * @param {Status} status
 * @param {string} name
 */
export function isDown(status, name) {
  return status.members.some(member => member.name === name && member.state === "down");
}

/**
 * Combines rates: requests and failures add up, and each percentile is the worst one.
 * @param {(Rate | null | undefined)[]} rates
 * @returns {Rate}
 */
export function combineRates(rates) {
  const known = rates.filter(rate => rate != null);
  const busy = known.filter(rate => rate.per_s > 0);
  const worst = (/** @type {"p50_us" | "p99_us" | "p999_us"} */ name) =>
    busy.length > 0 ? Math.max(...busy.map(rate => rate[name] ?? Infinity)) : null;

  return {
    per_s: sum(known.map(rate => rate.per_s)),
    failed: sum(known.map(rate => rate.failed)),
    p50_us: worst("p50_us"),
    p99_us: worst("p99_us"),
    p999_us: worst("p999_us"),
  };
}

/**
 * Combines the named series of several nodes, point by point.
 * @param {NodeHistory[]} nodes
 * @param {string[]} names
 * @param {(a: number, b: number) => number} [join]
 * @returns {Series}
 */
export function combineSeries(nodes, names, join = (a, b) => a + b) {
  const untilMs = nodes.length > 0 ? Math.max(...nodes.map(node => node.until_ms)) : Date.now();
  const everyMs = nodes[0]?.every_ms || SLOW_MS;

  /** @type {(number | null)[]} */
  const newestFirst = [];
  for (const node of nodes) {
    const lag = Math.round((untilMs - node.until_ms) / everyMs);
    for (const values of names.map(name => node.series[name] ?? [])) {
      values.forEach((value, index) => {
        const age = lag + values.length - 1 - index;
        if (age * everyMs > HISTORY_SPAN_MS) return;
        const other = newestFirst[age] ?? null;
        newestFirst[age] = value === null || other === null ? (value ?? other) : join(other, value);
      });
    }
  }
  return { untilMs, everyMs, values: Array.from(newestFirst, value => value ?? null).reverse() };
}

/** A colour and a short label for each member. */
export class Marks {
  /** @type {Map<string, { label: string, colour: string | undefined }>} */
  #marks;

  /** @param {Status} status */
  constructor({ members }) {
    // Names such as `db1` and `db2` keep their numbers. Otherwise the members are numbered in order.
    const numbers = members.map(({ name }) => /(?<!\d)\d{1,3}$/.exec(name)?.[0]);
    const areDistinct = !numbers.includes(undefined) && new Set(numbers).size === members.length;
    const label = (/** @type {number} */ index) => String(areDistinct ? numbers[index] : index + 1);
    this.#marks = new Map(
      members.map(({ name }, index) => [name, { label: label(index), colour: COLOURS[index % COLOURS.length] }]),
    );
  }

  /** @param {string} name */
  label(name) {
    return this.#marks.get(name)?.label ?? "?";
  }

  /** @param {string} name */
  colour(name) {
    return this.#marks.get(name)?.colour ?? "var(--gone)";
  }

  /**
   * Returns a member's mark and the link to its page.
   * @param {string} name
   */
  link(name) {
    const mark = h("span.mark", { "aria-hidden": "true", style: `--owner: ${this.colour(name)}` }, this.label(name));
    return [mark, link(href("nodes", { node: name }), text(name))];
  }
}
