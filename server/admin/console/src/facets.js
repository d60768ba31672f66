// The facets and statistics of a search. A facet's value is a link that adds a filter to the search.

import { h } from "./dom.js";
import { figure } from "./format.js";
import { href, queryOf } from "./url.js";
import { facts, link, panel, text } from "./widgets.js";

/** @typedef {[label: string, matches: number, filter: string]} Count */

const STATISTICS = ["count", "missing", "min", "max", "sum", "mean"];
const SUGGESTED_FIELDS_MAX = 20;

/**
 * @param {URLSearchParams} params
 * @param {SearchResults} results
 */
export function facetPanels(params, { facets, documents }) {
  const { fields = [], ranges = [], queries = [], stats = [] } = facets ?? {};
  const fieldPanels = fields.map(({ field, counts, missing }) =>
    countPanel(params, field, [
      ...counts.map(([value, matches]) => /** @type {Count} */ ([value, matches, valueFilter(field, value)])),
      ["(no value)", missing, `*:* -${escapeTerm(field)}:*`],
    ]),
  );
  const statisticsPanels = stats.map(figures =>
    panel([figures.field, "statistics"], facts(STATISTICS.map(name => [name, text(statistic(name, figures[name]))]))),
  );

  return [
    fieldPanels,
    ranges.map(range => countPanel(params, range.field, rangeCounts(range))),
    queries.length > 0 &&
      countPanel(
        params,
        "Queries",
        queries.map(([query, matches]) => [query, matches, query]),
      ),
    statisticsPanels,
    suggestions(params, "Count by", "facet", documents, fields, () => true),
    suggestions(params, "Statistics of", "stats", documents, stats, value => typeof value === "number"),
  ];
}

/**
 * @param {URLSearchParams} params
 * @param {string} title
 * @param {Count[]} counts
 */
function countPanel(params, title, counts) {
  const active = params.getAll("filter");
  const items = counts
    .filter(([, matches]) => matches > 0)
    .map(([label, matches, filter]) => {
      const narrowed = href("search", { ...queryOf(params), filter: [...active, filter], start: null });
      const shown = text(label || "(empty)");
      return h("li", active.includes(filter) ? h("strong", shown) : link(narrowed, shown), h("span", figure(matches)));
    });
  return panel(title, items.length > 0 ? h("ul.counts", items) : h("p.quiet", "No values."));
}

/**
 * @param {RangeFacet} range
 * @returns {Count[]}
 */
function rangeCounts({ field, counts, start, end, before, after }) {
  const name = escapeTerm(field);
  const between = counts.map(([from, matches], index) => {
    const to = counts[index + 1]?.[0] ?? end;
    return /** @type {Count} */ ([`${from} to under ${to}`, matches, `${name}:[${from} TO ${to}}`]);
  });
  return [
    [`below ${start}`, before, `${name}:[* TO ${start}}`],
    ...between,
    [`${end} and above`, after, `${name}:[${end} TO *]`],
  ];
}

/**
 * Returns the filter for the documents in which a field has exactly this value. A phrase would also match longer ones.
 * @param {string} field
 * @param {string} value
 */
function valueFilter(field, value) {
  return `${escapeTerm(field)}:="${value.replace(/["\\]/g, "\\$&")}"`;
}

/** @param {string} term */
function escapeTerm(term) {
  return term.replace(/[\s+\-!(){}[\]^"~*?:\\/&|<>=]/g, "\\$&");
}

/**
 * @param {string} name
 * @param {Json | undefined} value
 */
function statistic(name, value) {
  return name === "mean" && typeof value === "number" ? String(Number(value.toPrecision(6))) : String(value ?? "–");
}

/**
 * Offers the fields of the shown documents as further facets or statistics.
 * @param {URLSearchParams} params
 * @param {string} title
 * @param {string} parameter
 * @param {SearchDocument[]} documents
 * @param {{ field: string }[]} shown
 * @param {(value: Json) => boolean} isSuitable
 */
function suggestions(params, title, parameter, documents, shown, isSuitable) {
  const suitable = documents.flatMap(({ fields }) =>
    Object.keys(fields).filter(name => isSuitable(fields[name] ?? null)),
  );
  // The parameter is a list separated by commas.
  const names = [...new Set(suitable)].filter(
    name => !name.includes(",") && !shown.some(({ field }) => field === name),
  );
  const chips = names.slice(0, SUGGESTED_FIELDS_MAX).map(name => {
    const target = href("search", { ...queryOf(params), [parameter]: [...params.getAll(parameter), name] });
    return h("a.chip", { href: target }, text(name));
  });
  return chips.length > 0 && panel(title, h("div.chips", chips));
}
