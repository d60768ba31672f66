// A range of a bucket's keys or index terms: its form, one page of its results, and the command that reads it.

import { emptyState } from "./commands.js";
import { addressQuery, dataHref, nameLink, nameList } from "./data-address.js";
import { h } from "./dom.js";
import { count, figure, size, timestamp } from "./format.js";
import { cursorPager, form, PAGE_SIZE, selectField, submitButton, textField } from "./forms.js";
import { base64Of, nameFromBase64, nameFromParams, nameQuery } from "./names.js";
import { dataCommandLine, isTypable } from "./shell.js";
import { loaded, panel, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */
/** @typedef {{ type: string, bucket: Name }} BucketAddress */

/** The label of each bound. Its name is the same in the URL, the admin API and the command. */
const BOUNDS = { eq: "Equal to", gt: "Above", gte: "From", lt: "Below", lte: "Through" };
const PREVIEW_CHARACTERS = 120;

/**
 * @param {URLSearchParams} params
 * @param {BucketAddress} address
 */
export function rangeForm(params, address) {
  return form(
    dataHref(address),
    textField("Index", "index", params.get("index"), { hint: "the keys" }),
    textField("Starts with", "prefix", nameFromParams(params, "prefix")?.text),
    Object.entries(BOUNDS).map(([name, label]) => textField(label, name, params.get(name))),
    selectField("Order", "reverse", params.get("reverse") ?? "", [
      ["", "ascending"],
      ["true", "descending"],
    ]),
    selectField("Show", "select", params.get("select") ?? "", [
      ["", "keys"],
      ["values", "values"],
      ["count", "count"],
    ]),
    submitButton("Read"),
  );
}

/**
 * @param {Visit} visit
 * @param {BucketAddress} address
 */
export function rangePanel(visit, address) {
  const { params } = visit;
  const select = params.get("select");
  const filter = { ...indexAndBounds(params), ...nameQuery("prefix", nameFromParams(params, "prefix")) };
  const query = { ...addressQuery(address), ...filter, reverse: params.get("reverse"), select };
  if (select === "count") return panel("Count", loaded(visit.load("v1/data/range", { query }), total));

  const after = params.get("after");
  const resource = visit.load("v1/data/range", { query: { ...query, after, limit: PAGE_SIZE } });
  const none = Object.values(filter).some(Boolean) ? "No key is in this range." : "This bucket has no keys.";
  const listing = loaded(resource, ({ results, next }) => [
    results.length === 0 && next === null
      ? emptyState(after ? "There are no more keys." : none)
      : resultList(results, address),
    cursorPager("data", query, after, next),
  ]);
  return panel(["Keys", resource.data && `${count(resource.data.count, "key")} on this page`], listing);
}

/**
 * @param {URLSearchParams} params
 * @param {BucketAddress} address
 */
export function rangeCommand(params, address) {
  const prefix = nameFromParams(params, "prefix");
  return dataCommandLine("rondel kv range", address, [], {
    ...indexAndBounds(params),
    prefix: prefix && (isTypable(prefix) ? prefix.text : base64Of(prefix)),
    "prefix-base64": prefix && !isTypable(prefix),
    reverse: params.get("reverse") === "true",
    values: params.get("select") === "values",
    count: params.get("select") === "count",
  });
}

/** @param {URLSearchParams} params */
function indexAndBounds(params) {
  return Object.fromEntries(["index", ...Object.keys(BOUNDS)].map(name => [name, params.get(name) || null]));
}

/**
 * A node stops a long count early. Opening a page should not scan a whole bucket, so the console does not continue it.
 * @param {Routes["v1/data/range"]} page
 */
function total(page) {
  const counted = figure(page.count);
  return h("p", { id: "count" }, page.next === null ? counted : `At least ${counted}. The command below counts all.`);
}

/**
 * @param {RangeResult[]} results
 * @param {BucketAddress} address
 */
function resultList(results, address) {
  const addressOf = (/** @type {Name} */ key) => ({ ...address, key });
  const columns = ["Key"];
  if (results.some(({ term }) => term)) columns.push("Term");
  if (results.some(({ siblings }) => siblings.length > 0)) columns.push("Value", "#Size", "Expires");

  const keys = results.map(({ key }) => key);
  if (columns.length === 1) return nameList(keys, addressOf);

  const rows = results.flatMap(({ key, term, siblings }) => {
    const names = [nameLink(key, addressOf), ...(term ? [text(nameFromBase64(term.base64).text)] : [])];
    return siblings.length === 0 ? [names] : siblings.map(sibling => [...names, ...valueCells(sibling)]);
  });
  return table(columns, rows);
}

/** @param {Sibling} sibling */
function valueCells({ value, bytes, deleted, expires_at_ms }) {
  const preview = [...value].slice(0, PREVIEW_CHARACTERS).join("");
  return [
    deleted ? h("span.quiet", "tombstone") : [text(preview), preview !== value && "…"],
    size(bytes),
    expires_at_ms != null && timestamp(expires_at_ms),
  ];
}
