// Full-text search. Names and stored values enter the page only as text nodes.

const SEARCH_ROWS = 10;
/** The node cuts longer values. */
const SEARCH_CHARS_MAX = 300;
/** The node refuses pages beyond this many matches. */
const SEARCH_DEPTH_MAX = 10_000;

/** The number of the latest search, so that a slow response does not replace a newer one. */
let latestSearch = 0;

/** Offers the indexes that the user may see. Without any, the search box is hidden. */
async function refreshIndexes() {
  try {
    const answer = await ask("v1/search");
    if (!answer.ok) return;
    seen.indexes = (await answer.json()).indexes.map(({ name }) => name);
    const selected = id("search-index").value;
    draw("search-index", seen.indexes, () => seen.indexes.map(name => h("option", { value: name }, name)));
    if (seen.indexes.includes(selected)) id("search-index").value = selected;
    id("search-section").hidden = !seen.indexes.length;
  } catch {
    // `refreshStatus` reports a node that does not answer.
  }
}

/** Returns the admin API's parameters for the inputs of the form that are filled in. */
function searchParameters(form) {
  const valuesOf = (name, text) => (["facet", "stats"].includes(name) ? text.split(",") : [text]);
  const pairs = [...form].flatMap(([name, text]) => valuesOf(name, text).map(value => [name, value.trim()]));
  return pairs.filter(([name, value]) => value || name === "q");
}

async function search(parameters, start) {
  const number = ++latestSearch;
  const page = { start, rows: SEARCH_ROWS, chars: SEARCH_CHARS_MAX, highlight: true };
  const query = new URLSearchParams([...parameters, ...Object.entries(page)]);
  let content;
  try {
    const answer = await ask(`v1/search/query?${query}`);
    const body = JSON.parse(await answer.text(), keepDigits);
    content = answer.ok
      ? resultsOf(body, start, next => search(parameters, next))
      : failureOf(body.error?.message ?? `the node answers ${answer.status}`, body.error?.advice);
  } catch (error) {
    content = failureOf("the node does not answer", String(error));
  }
  if (number === latestSearch) draw("search", number, () => content);
}

/** Keeps an integer as text if a JavaScript number would round it. */
function keepDigits(_name, value, context) {
  return !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source) ? context.source : value;
}

function resultsOf({ found, exact, documents, facets, warnings = [] }, start, turnTo) {
  const end = start + documents.length;
  const button = (name, label, to, disabled) =>
    Object.assign(h("button", { id: name, disabled }, label), { onclick: () => turnTo(to) });
  const isLast = start + SEARCH_ROWS >= Math.min(found, SEARCH_DEPTH_MAX);
  return [
    h("p", exact ? "" : "About ", count(found, "match", "matches"), end > start && `; showing ${start + 1} to ${end}`, "."),
    warnings.map(warning => h("p", sign("warn"), " ", bidi(warning))),
    facets && facetsOf(facets),
    h("ol.siblings", documents.map(documentOf)),
    (start > 0 || !isLast) &&
      h(
        "p.pages",
        button("search-previous", "Previous", start - SEARCH_ROWS, start === 0),
        button("search-next", "Next", start + SEARCH_ROWS, isLast),
      ),
  ];
}

function facetsOf({ fields, ranges, queries, stats }) {
  const row = ([label, value]) => [h("dt.quiet", bidi(label)), h("dd", bidi(String(value ?? "–")))];
  const table = (title, rows) => rows.length > 0 && h("div", h("h3", bidi(title)), h("dl", rows.map(row)));
  const ifAny = (label, matches) => (matches ? [[label, matches]] : []);
  const rangeRows = ({ counts, start, end, before, after }) => [
    ...ifAny(`below ${start}`, before),
    ...counts.map(([from, matches]) => [`from ${from}`, matches]),
    ...ifAny(`${end} and above`, after),
  ];
  const statsRows = figures => ["count", "missing", "min", "max", "sum", "mean"].map(name => [name, figures[name]]);

  return h(
    "div.facets",
    fields.map(({ field, counts, missing }) => table(field, [...counts, ...ifAny("(no value)", missing)])),
    ranges.map(range => table(range.field, rangeRows(range))),
    table("Queries", queries),
    stats.map(figures => table(figures.field, statsRows(figures))),
  );
}

/** Every second part of a snippet is a match. One `bdi` holds all parts, so that right-to-left text keeps its order. */
function snippetOf(parts) {
  return h("bdi", parts.map((part, i) => h(i % 2 ? "mark" : "span", bidi(part).textContent)));
}

function documentOf({ type, bucket, key, score, fields, highlights = {} }) {
  const path = type === "default" ? [bucket, key] : [type, bucket, key];
  const textOf = (name, value) =>
    Object.hasOwn(highlights, name) ? snippetOf(highlights[name][0]) : bidi([value].flat().join(", "));
  const field = ([name, value]) => [h("dt.quiet", bidi(name)), h("dd", textOf(name, value))];
  return h(
    "li",
    h("p", h("strong", bidi(path.join("/"))), h("small", ` score ${score.toFixed(2)}`)),
    h("dl", Object.entries(fields).map(field)),
  );
}
