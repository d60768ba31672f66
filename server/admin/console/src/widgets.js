// The parts that pages are made of: headings, panels, tables, states and messages.

import { h } from "./dom.js";
import { enumeration, sentence } from "./format.js";

/** @import { Failure, Resource } from "./visit.js" */

const SIGNS = { good: "●", warn: "▲", bad: "✕" };
/** Control characters, and the invisible ones with which one name could pass for another. */
const INVISIBLE = /[\p{Cc}\p{Bidi_Control}\u200b\ufeff]/gu;

/**
 * Returns text from the cluster, isolated from the direction of its surroundings.
 * @param {string} value
 */
export function text(value) {
  return h("bdi", visible(value));
}

/**
 * Spells out invisible characters, as the `rondel` command does.
 * @param {string} value
 * @param {string} [kept] the characters to leave as they are
 */
export function visible(value, kept = "") {
  return value.replace(INVISIBLE, character => {
    if (kept.includes(character)) return character;
    return character === "\n" ? "\\n" : `\\u{${character.charCodeAt(0).toString(16)}}`;
  });
}

/**
 * Returns a node's message, in which commands stand between backticks.
 * @param {string} message
 */
export function prose(message) {
  return message.split("`").map((part, index) => (index % 2 ? h("code", text(part)) : text(part)));
}

/**
 * Returns a page's heading.
 * @param {Child} title
 * @param {{ about?: Child, trail?: [label: string, href: string][], canRefresh?: boolean }} [options]
 */
export function heading(title, { about, trail, canRefresh } = {}) {
  return h(
    "header.heading",
    trail &&
      h(
        "ol.trail",
        { "aria-label": "Breadcrumbs" },
        trail.map(([label, href]) => h("li", link(href, text(label)))),
      ),
    h("h1", { tabindex: -1 }, title),
    about && h("p.quiet", about),
    canRefresh && h("button", { id: "refresh", type: "button" }, "Refresh"),
  );
}

/**
 * @param {string} href
 * @param {Child[]} content
 */
export function link(href, ...content) {
  return h("a", { href }, content);
}

/**
 * Returns a titled section.
 * @param {string | [title: string, note: Child]} title
 * @param {Child[]} content
 */
export function panel(title, ...content) {
  const [name, note] = typeof title === "string" ? [title] : title;
  return h("section.panel", { "data-key": name }, h("header", h("h2", text(name)), note && h("small", note)), content);
}

/**
 * Returns a table.
 * @param {string[]} columns the titles; one that starts with `#` is that of a column of numbers
 * @param {Child[][]} rows
 * @param {{ isWide?: boolean }} [options] at phone width, each row of a wide table becomes a block
 */
export function table(columns, rows, { isWide = columns.length > 3 } = {}) {
  const titles = columns.map(column => column.replace(/^#/, ""));
  const alignment = (/** @type {number} */ index) => columns[index]?.startsWith("#") && "number";
  const row = (/** @type {Child[]} */ cells) =>
    h(
      "tr",
      cells.map((cell, index) => h("td", { class: alignment(index), "data-label": titles[index] }, cell)),
    );

  return h(
    isWide ? "table.wide" : "table",
    h(
      "thead",
      h(
        "tr",
        titles.map((title, index) => h("th", { scope: "col", class: alignment(index) }, title)),
      ),
    ),
    h("tbody", rows.map(row)),
  );
}

/**
 * Returns labelled values. Those without a value are left out.
 * @param {[label: Child, value: Child][]} pairs
 */
export function facts(pairs) {
  return h(
    "dl.facts",
    pairs.map(([label, value]) => value && [h("dt", label), h("dd", value)]),
  );
}

/**
 * Returns any JSON value as nested lists.
 * @param {Json} value
 * @returns {Child}
 */
export function jsonTree(value) {
  if (value === null || typeof value !== "object") return text(String(value));
  if (Object.keys(value).length === 0) return h("span.quiet", "empty");
  if (Array.isArray(value))
    return h(
      "ul.chips",
      value.map(element => h("li.chip", jsonTree(element))),
    );
  return facts(Object.entries(value).map(([name, field]) => [text(name), jsonTree(field)]));
}

/**
 * Returns a row of headline figures.
 * @param {{ label: string, value: string, note?: string, level?: Level | false }[]} figures
 */
export function tiles(figures) {
  return h(
    "dl.tiles",
    figures.map(({ label, value, note, level }) =>
      h("div", h("dt", label), h("dd", h("strong", { class: level }, value), note && h("small", note))),
    ),
  );
}

/** @param {Level} level */
export function sign(level) {
  return h(`span.sign.${level}`, { "aria-hidden": "true" }, SIGNS[level]);
}

/**
 * Returns words with the sign and colour of a level.
 * @param {Level} level
 * @param {Child} words
 */
export function state(level, words) {
  return h(`span.${level}`, sign(level), words);
}

/**
 * @param {number} share from 0 to 1
 * @param {string} label
 * @param {Level | ""} [level]
 */
export function bar(share, label, level = "") {
  const percent = Math.floor(Math.min(share, 1) * 100);
  const attributes = { role: "meter", "aria-label": label, "aria-valuenow": percent };
  return h(`span.bar.${level}`, attributes, h("span", { style: `width: ${percent}%` }));
}

/**
 * Returns how much of a limited amount is used.
 * @param {string} label
 * @param {number | undefined} used
 * @param {number | undefined} limit
 * @param {(value: number) => string} format
 * @param {boolean} [isFull]
 */
export function meter(label, used, limit, format, isFull = false) {
  const share = used && limit ? used / limit : 0;
  const amount = limit === undefined ? "–" : `${used === undefined ? "–" : format(used)} of ${format(limit)}`;
  return h(
    "p.meter",
    h("span.quiet", label),
    bar(share, label, isFull ? "bad" : share > 0.9 ? "warn" : ""),
    h("span", amount),
  );
}

/**
 * Returns a resource's content, or why there is none.
 * @template T
 * @param {Resource<T>} resource
 * @param {(data: T) => Child} render
 */
export function loaded({ data, failure }, render) {
  if (data) return render(data);
  return failure ? failureMessage(failure) : h("p.quiet", "Loading …");
}

/** @param {Resource<unknown>} resource */
export function isRefused({ failure }) {
  return failure?.status === 401 || failure?.status === 403;
}

/**
 * Warns that some nodes' part of a report is missing.
 * @param {string[] | undefined} nodes
 */
export function missingNodes(nodes = []) {
  return nodes.length > 0 && h("p", sign("warn"), "No report from ", text(enumeration(nodes)), ".");
}

/** @param {Failure} failure */
function failureMessage({ status, message, advice }) {
  const level = status === 401 || status === 403 ? "warn" : "bad";
  // The node's advice on logging in is for the command line.
  const remedy = status === 401 ? "reload the page to log in" : advice;
  return h(
    `div.banner.failure.${level}`,
    { role: "alert", "data-status": status },
    h("p", sign(level), prose(sentence(message))),
    remedy && h("p", prose(sentence(remedy))),
  );
}
