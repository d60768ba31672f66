// Full-text search: the query form, the matching documents, and the state of the index.

import { commandPanel, emptyState } from "./commands.js";
import { dataHref } from "./data-address.js";
import { h } from "./dom.js";
import { facetPanels } from "./facets.js";
import { count, duration, figure, size } from "./format.js";
import { form, pager, selectField, submitButton, textField } from "./forms.js";
import { commandLine, placeholder, quote } from "./shell.js";
import { href, queryOf, wholeNumber } from "./url.js";
import { SLOW_MS } from "./visit.js";
import {
  facts,
  heading,
  link,
  loaded,
  missingNodes,
  panel,
  prose,
  sign,
  state,
  table,
  text,
  visible,
} from "./widgets.js";

/** @import { Suggestion } from "./commands.js" */
/** @import { Visit } from "./visit.js" */

const ROWS = 10;
/** The node cuts longer values. */
const CHARS_MAX = 300;
/** The node refuses pages beyond this many matches. */
const DEPTH_MAX = 10_000;
/** The ranges of the ring that a node builds or checks one by one. */
const CELLS = 65_536;
/** The parameters whose values are lists of field names, separated by commas. */
const FIELD_LISTS = ["facet", "stats"];
const OPTIONS = /** @type {const} */ ([
  ["Facets", "facet", "city, tags"],
  ["Range facet", "facet_range", "born,1970,2000,10"],
  ["Query facet", "facet_query", "born:>1984"],
  ["Statistics", "stats", "born, height"],
  ["Sort", "sort", "born desc"],
  ["Field weights", "query_fields", "name^3 bio"],
]);

/** @param {Visit} visit */
export function searchPage(visit) {
  const content = loaded(visit.load("v1/search", { everyMs: SLOW_MS }), ({ indexes, missing }) => {
    const name = visit.params.get("index") ?? indexes[0]?.name;
    if (name === undefined) {
      const create = commandLine("rondel search create", [placeholder("INDEX")]);
      const attach = commandLine("rondel search attach", [placeholder("INDEX"), placeholder("BUCKET")]);
      const message = "There is no index that you may search. Searching needs the permission search.query on an index.";
      return panel("Indexes", emptyState(message, ["Create an index", create], ["Index a bucket", attach]));
    }

    const params = new URLSearchParams(visit.params);
    params.set("index", name);
    const index = indexes.find(each => each.name === name);
    const resource = visit.load("v1/search/query", { query: requestOf(params) });
    return [
      h("section.panel", { "data-key": "form", role: "search" }, searchForm(params, indexes), activeFilters(params)),
      loaded(resource, results =>
        h(
          "div.results",
          resultPanel(params, results),
          h("aside.stack", { id: "facets" }, facetPanels(params, results)),
        ),
      ),
      index && indexPanel(index, missing),
      index && commandPanel(indexCommands(index, params)),
    ];
  });
  return [heading("Search"), content];
}

/**
 * Returns the admin API's parameters for the page's state.
 * @param {URLSearchParams} params
 */
function requestOf(params) {
  const fieldNames = (/** @type {string} */ name) =>
    params.getAll(name).flatMap(list => list.split(",").map(each => each.trim()));
  const verbatim = ["index", "filter", "parser", "facet_range", "facet_query", "sort", "query_fields", "stale"];
  const hasQuery = Boolean(params.get("q")?.trim());
  return {
    ...Object.fromEntries(verbatim.map(name => [name, params.getAll(name)])),
    // Only Solr's syntax can match every document.
    ...(hasQuery ? { q: params.get("q") } : { q: "*:*", parser: null, query_fields: null }),
    facet: fieldNames("facet"),
    stats: fieldNames("stats"),
    start: wholeNumber(params, "start"),
    rows: ROWS,
    chars: CHARS_MAX,
    highlight: "true",
  };
}

/**
 * @param {URLSearchParams} params
 * @param {SearchIndex[]} indexes
 */
function searchForm(params, indexes) {
  const options = [
    OPTIONS.map(([label, name, hint]) =>
      textField(
        label,
        name,
        params
          .getAll(name)
          .slice(0, FIELD_LISTS.includes(name) ? undefined : 1)
          .join(", "),
        { hint },
      ),
    ),
    selectField("If the index is behind", "stale", params.get("stale"), [
      ["", "Wait"],
      ["true", "Accept stale results"],
    ]),
  ];
  // The form has no field for filters, and one field for the first range facet and query facet.
  const kept = {
    filter: params.getAll("filter"),
    facet_range: params.getAll("facet_range").slice(1),
    facet_query: params.getAll("facet_query").slice(1),
  };
  const hasOptions = ["facet_query", "sort", "query_fields", "stale"].some(name => params.has(name));

  return form(
    href("search", kept),
    selectField(
      "Index",
      "index",
      params.get("index"),
      indexes.map(({ name }) => [name, name]),
    ),
    textField("Query", "q", params.get("q"), { hint: "name:ann AND born:[1980 TO 1990]", isWide: true }),
    selectField("Syntax", "parser", params.get("parser"), [
      ["", "Solr"],
      ["searchbox", "Search box"],
      ["edismax", "eDisMax"],
    ]),
    submitButton("Search"),
    h("details", { open: hasOptions }, h("summary", "Facets and options"), h("div.fields", options)),
  );
}

/** @param {URLSearchParams} params */
function activeFilters(params) {
  const filters = params.getAll("filter");
  const chips = filters.map(filter => {
    const without = href("search", {
      ...queryOf(params),
      filter: filters.filter(other => other !== filter),
      start: null,
    });
    return h("a.chip", { href: without, "aria-label": `Remove the filter ${visible(filter)}` }, text(filter), " ✕");
  });
  return filters.length > 0 && h("div.chips", { id: "filters" }, h("small", "Filters"), chips);
}

/**
 * @param {URLSearchParams} params
 * @param {SearchResults} results
 */
function resultPanel(params, { found, exact, partial, stale, documents, warnings = [] }) {
  const start = wholeNumber(params, "start") ?? 0;
  const pageAt = (/** @type {number} */ first) =>
    href("search", { ...queryOf(params), start: Math.max(first, 0) || null });
  const isLast = start + ROWS >= Math.min(found, DEPTH_MAX);
  const notes = [
    ...warnings,
    ...(stale ? ["These results may lack recent writes."] : []),
    ...(partial ? ["Some partitions did not answer."] : []),
    ...(isLast && found > DEPTH_MAX
      ? [`Paging ends at ${figure(DEPTH_MAX)} matches. Narrow the query to see others.`]
      : []),
  ];

  return h(
    "section.panel",
    { id: "search" },
    h(
      "header",
      h("h2", !exact && "About ", count(found, "match", "matches")),
      documents.length > 0 && h("small", `showing ${figure(start + 1)} to ${figure(start + documents.length)}`),
    ),
    notes.map(note => h("p", sign("warn"), prose(note))),
    h("ol.entries", documents.map(documentEntry)),
    pager({ previous: start > 0 && pageAt(start - ROWS), next: !isLast && pageAt(start + ROWS) }),
  );
}

/** @param {SearchDocument} match */
function documentEntry({ type, bucket, key, score, fields, highlights = {} }) {
  const path = [type !== "default" && [text(type), " / "], text(bucket), " / ", text(key)];
  const shown = (/** @type {string} */ name, /** @type {Json} */ value) => {
    const snippet = Object.hasOwn(highlights, name) ? highlights[name]?.[0] : undefined;
    // Every second part of a snippet is a match. One `bdi` holds all parts, so that right-to-left text keeps its order.
    if (snippet)
      return h(
        "bdi",
        snippet.map((part, index) => h(index % 2 ? "mark" : "span", visible(part, "\n\t"))),
      );
    return h("bdi", visible((Array.isArray(value) ? value : [value]).join(", "), "\n\t"));
  };

  return h(
    "li",
    h(
      "h3",
      link(dataHref({ type, bucket: { text: bucket }, key: { text: key } }), path),
      h("small", ` score ${score.toFixed(2)}`),
    ),
    facts(Object.entries(fields).map(([name, value]) => [text(name), shown(name, value)])),
  );
}

/**
 * @param {SearchIndex} index
 * @param {string[] | undefined} missing
 */
function indexPanel({ name, schema, attached, nodes }, missing) {
  const sources = attached.map(({ type = "default", bucket }) =>
    h(
      "li.chip",
      link(
        dataHref({ type, bucket: bucket ? { text: bucket } : null }),
        text(bucket ? `${type}/${bucket}` : `all of ${type}`),
      ),
    ),
  );
  const rows = nodes.map(shard => {
    const checked = Math.floor(100 * (1 - shard.unverified_cells / CELLS));
    const progress = checked < 100 ? state("warn", `${checked} % built or checked`) : state("good", "ready");
    return [
      text(shard.node),
      shard.error ? state("bad", text(shard.error)) : progress,
      figure(shard.documents),
      size(shard.bytes),
      figure(shard.queued),
      duration(shard.lag_ms),
    ];
  });

  return panel(
    ["Index", text(name)],
    facts([
      ["Schema", text(schema)],
      ["Covers", sources.length > 0 ? h("ul.chips", sources) : "no bucket that you may see"],
    ]),
    rows.length > 0 && table(["Node", "State", "#Documents", "#Size", "#Queued", "#Lag"], rows),
    missingNodes(missing),
  );
}

/**
 * @param {SearchIndex} index
 * @param {URLSearchParams} params
 * @returns {Suggestion[]}
 */
function indexCommands({ name, attached }, params) {
  const { q, parser, query_fields: weights, filter, sort } = /** @type {Query} */ (requestOf(params));
  const values = (/** @type {Query[string]} */ value) => [value ?? []].flat().map(String);
  const flags = { filter: values(filter), parser: values(parser), "query-fields": values(weights), sort: values(sort) };
  // Without `--`, an index named `delete` would be taken for that subcommand.
  const search = [...commandLine("rondel search", [], flags), "--", quote(name), quote(String(q))];

  return [
    ["Run this search", search],
    ["Index another bucket", commandLine("rondel search attach", [name, placeholder("BUCKET")])],
    ...attached.map(
      ({ type = "default", bucket }) =>
        /** @type {Suggestion} */ ([
          "Stop indexing",
          commandLine("rondel search detach", bucket ? [name, bucket] : [name], {
            type: (type !== "default" || !bucket) && type,
          }),
        ]),
    ),
    attached.length === 0 && ["Delete the index", commandLine("rondel search delete", [name])],
  ];
}
