// Forms and pagers. Both only lead to another URL of the console.

import { h } from "./dom.js";
import { href, parseHash, queryOf } from "./url.js";
import { visible } from "./widgets.js";

/** The number of names on a page of a listing. */
export const PAGE_SIZE = 100;

/** @type {Map<string, string>} The link to each visited page of a listing, by the link to its successor. */
const previousPages = new Map();

/**
 * Returns a form that leads to `target`, with the values of its fields as further parameters.
 * @param {string} target
 * @param {Child[]} content
 */
export function form(target, ...content) {
  return h("form", { "data-target": target }, content);
}

/**
 * Returns the link that a submitted form leads to.
 * @param {HTMLFormElement} submitted
 */
export function formTarget(submitted) {
  const { page, params } = parseHash(submitted.dataset.target ?? "");
  for (const [name, value] of new FormData(submitted)) params.append(name, String(value));
  return href(page, queryOf(params));
}

/**
 * @param {string} label
 * @param {string} name
 * @param {string | null | undefined} value
 * @param {{ hint?: string, isWide?: boolean, isRequired?: boolean }} [options]
 */
export function textField(label, name, value, { hint, isWide, isRequired } = {}) {
  const verbatim = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  const input = h("input", { id: `field-${name}`, name, value, placeholder: hint, required: isRequired, ...verbatim });
  return h(isWide ? "label.wide" : "label", { "data-key": name }, label, input);
}

/**
 * @param {string} label
 * @param {string} name
 * @param {string | null} selected
 * @param {[value: string, label: string][]} choices
 */
export function selectField(label, name, selected, choices) {
  const options = choices.map(([value, words]) => h("option", { value, selected: value === selected }, visible(words)));
  return h("label", { "data-key": name }, label, h("select", { id: `field-${name}`, name }, options));
}

/** @param {string} label */
export function submitButton(label) {
  return h("button.primary", { id: `submit-${label.replaceAll(" ", "-")}` }, label);
}

/**
 * Returns links to other pages of a listing, or nothing if it has only one.
 * @param {{ first?: string | false, previous?: string | false, next?: string | false }} links
 */
export function pager({ first, previous, next }) {
  const button = (/** @type {string} */ label, /** @type {string | false | undefined} */ target) =>
    target && h("a.button", { id: `page-${label}`, href: target }, label);
  const buttons = [button("First", first), button("Previous", previous), button("Next", next)];
  return buttons.some(Boolean) && h("nav.pager", { "aria-label": "Paging" }, buttons);
}

/**
 * Returns the pager of a listing with cursors. Cursors only lead forward, so "Previous" needs an earlier visit.
 * @param {string} page
 * @param {Query} query the listing's parameters, without the cursor
 * @param {string | null} after the cursor of this page
 * @param {string | null} next the cursor of the next page
 */
export function cursorPager(page, query, after, next) {
  const here = href(page, { ...query, after });
  const successor = next != null && href(page, { ...query, after: next });
  if (successor) previousPages.set(successor, here);

  return pager({ first: after != null && href(page, query), previous: previousPages.get(here), next: successor });
}
