/** Full-text search, over the HTTP API's Solr format. */

import { pathSegment } from "./bytes.js";
import type { CallOptions } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { positiveInteger, RondelError } from "./errors.js";
import type { PageOptions } from "./listing.js";
import { CALL_OPTIONS, checkArgument, checkOptions, PAGE_OPTIONS } from "./options.js";
import type { Transport } from "./transport.js";

/** What a search matches, and what it returns for each hit. */
export interface MatchOptions extends CallOptions {
  /** Queries that hits must also match, and that do not affect scores. */
  filters?: readonly string[];
  /** Names and globs of the stored fields to return. Default: all. */
  fields?: readonly string[];
  /** Such as `"born desc"`. Default: by score. */
  sort?: string;
  /** `searchbox` accepts any text that a visitor has typed. Default: `lucene`. */
  parser?: "lucene" | "edismax" | "searchbox";
  /** Returns HTML snippets of the fields that the query searches, or of these fields. */
  highlight?: boolean | readonly string[];
  /** Further parameters of the HTTP API, such as `qf`, `q.op` or `facet.limit`. */
  parameters?: Record<string, string | number | boolean | readonly string[]>;
}

export interface SearchOptions extends MatchOptions {
  /** The hits to skip. Default: 0. */
  start?: number;
  /** The hits to return. Default: 10. */
  rows?: number;
  /** Fields by whose values the matches are counted. */
  facets?: readonly string[];
  /** Fields by whose ranges the matches are counted. */
  rangeFacets?: Record<string, { start: number | string; end: number | string; gap: number | string }>;
  /** Queries for which the matches are counted. */
  queryFacets?: readonly string[];
  /** Fields for which statistics are computed. */
  stats?: readonly string[];
}

export interface Hit {
  type: string;
  bucket: string;
  /** Bytes that are not UTF-8 appear as U+FFFD. */
  key: string;
  score: number;
  fields: Record<string, unknown>;
  /** HTML snippets by field. */
  highlights: Record<string, string[]>;
}

/** A value, or the start of a range, and its matches. The value is null for `facet.missing`. */
export type FacetCount = [value: string | null, count: number];

export interface FieldStats {
  count: number;
  missing: number;
  min: number | bigint | string | null;
  max: number | bigint | string | null;
  sum: number | bigint | string | null;
  mean: number | string | null;
  stddev: number | null;
}

export interface SearchResult {
  hits: Hit[];
  /** The number of all matches. */
  count: number;
  isCountExact: boolean;
  /** Whether partitions are missing, which only `shards.tolerant` allows. */
  isPartial: boolean;
  /** Whether recent writes may be missing. */
  isStale: boolean;
  facets: Record<string, FacetCount[]>;
  rangeFacets: Record<string, FacetCount[]>;
  queryFacets: Record<string, number>;
  areFacetsExact: boolean;
  stats: Record<string, FieldStats>;
  /** Likely mistakes in the query, such as a field that no document has. */
  warnings: string[];
}

interface SolrResponse {
  responseHeader: { partialResults?: boolean; stale?: boolean; facetsExact?: boolean; warnings?: string[] };
  response: { numFound: number; numFoundExact: boolean; docs: Record<string, unknown>[] };
  nextCursorMark?: string;
  facet_counts?: {
    facet_fields: Record<string, FacetCount[]>;
    facet_ranges: Record<string, { counts: FacetCount[] }>;
    facet_queries: Record<string, number>;
  };
  stats?: { stats_fields: Record<string, FieldStats> };
  highlighting?: Record<string, Record<string, string[]>>;
}

/** A bucket, as far as an index needs it. */
interface IndexableBucket {
  properties(options?: CallOptions): Promise<Record<string, unknown>>;
  setProperties(properties: Record<string, unknown>, options?: CallOptions): Promise<void>;
}

const MATCH_OPTIONS = ["filters", "fields", "sort", "parser", "highlight", "parameters"];
const SEARCH_OPTIONS = [...MATCH_OPTIONS, "start", "rows", "facets", "rangeFacets", "queryFacets", "stats"];
const HIT_FIELDS = ["_yz_id", "_yz_rt", "_yz_rb", "_yz_rk", "_yz_score"];

/** Quotes text, so that a query takes it as one term or phrase: `` `name:${quote(input)}` ``. */
export function quote(text: string): string {
  checkArgument("the text", text, "a string");
  return `"${text.replace(/["\\]/g, "\\$&")}"`;
}

export class SearchIndex {
  readonly name: string;
  readonly #transport: Transport;
  readonly #segment: string;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.name = name;
    this.#transport = transport;
    this.#segment = pathSegment(name, "an index's name");
  }

  /** Creates the index, unless it exists with the same schema. The default schema, `_auto`, needs no declarations. */
  async create(options: CallOptions & { schema?: string } = {}): Promise<void> {
    checkOptions(options, ["schema", ...CALL_OPTIONS]);

    const body = JSON.stringify({ schema: options.schema ?? "_auto" });
    const request: HttpRequest = { method: "PUT", path: `/search/index/${this.#segment}`, body };
    await this.#transport.request("idempotent", request, this.#transport.deadline(options));
  }

  /** Deletes the index, which must have no bucket attached. */
  async delete(options: CallOptions = {}): Promise<void> {
    const request: HttpRequest = { method: "DELETE", path: `/search/index/${this.#segment}` };
    await this.#transport.request("idempotent", request, this.#transport.checkedDeadline(options));
  }

  /** Indexes a bucket's present and future objects. It does not wait until the present ones are indexed. */
  async attach(bucket: IndexableBucket, options: CallOptions = {}): Promise<void> {
    checkArgument("the bucket", bucket, "a bucket");
    return bucket.setProperties({ search_index: this.name }, options);
  }

  /** Removes a bucket from this index. A bucket of another index stays there. */
  async detach(bucket: IndexableBucket, options: CallOptions = {}): Promise<void> {
    checkArgument("the bucket", bucket, "a bucket");

    const properties = await bucket.properties(options);
    if (properties.search_index === this.name) await bucket.setProperties({ search_index: "_dont_index_" }, options);
  }

  /** Returns one page of hits, with the count, facets and statistics of all matches. */
  async search(query: string, options: SearchOptions = {}): Promise<SearchResult> {
    checkOptions(options, [...SEARCH_OPTIONS, ...CALL_OPTIONS]);

    const solr = await this.#select(searchForm(query, options), options);
    const { responseHeader: header, response, facet_counts: facets } = solr;
    const ranges = Object.entries(facets?.facet_ranges ?? {});

    return {
      hits: hitsOf(solr),
      count: response.numFound,
      isCountExact: response.numFoundExact,
      isPartial: header.partialResults ?? false,
      isStale: header.stale ?? false,
      facets: facets?.facet_fields ?? {},
      rangeFacets: Object.fromEntries(ranges.map(([field, range]) => [field, range.counts])),
      queryFacets: facets?.facet_queries ?? {},
      areFacetsExact: header.facetsExact ?? true,
      stats: solr.stats?.stats_fields ?? {},
      warnings: header.warnings ?? [],
    };
  }

  /**
   * Iterates over all matches. It throws on a stale page, unless the parameter `stale` allows those. Each of the
   * server's warnings about the query becomes one process warning.
   */
  async *searchAll(query: string, options: MatchOptions & PageOptions = {}): AsyncGenerator<Hit> {
    checkOptions(options, [...MATCH_OPTIONS, ...PAGE_OPTIONS]);

    const form = searchForm(query, { ...options, rows: positiveInteger("pageSize", options.pageSize ?? 1000, 10_000) });
    const warned = new Set<string>();

    for (let cursor = "*"; ;) {
      form.set("cursorMark", cursor);
      const solr = await this.#select(form, options);
      if (solr.responseHeader.stale && form.get("stale") !== "true") {
        throw new RondelError("unavailable", `the index "${this.name}" is still being built`, { retryable: true });
      }

      for (const warning of solr.responseHeader.warnings ?? []) {
        if (!warned.has(warning)) process.emitWarning(warning, "RondelWarning");
        warned.add(warning);
      }
      yield* hitsOf(solr);

      if (solr.nextCursorMark === undefined || solr.nextCursorMark === cursor) return;
      cursor = solr.nextCursorMark;
    }
  }

  async #select(form: URLSearchParams, options: CallOptions): Promise<SolrResponse> {
    const request: HttpRequest = {
      method: "POST",
      path: `/search/query/${this.#segment}`,
      headers: { "content-type": "application/x-www-form-urlencoded" },
      body: form.toString(),
      isLongRunning: true,
    };
    const { json } = await this.#transport.request("read", request, this.#transport.deadline(options));
    return json as SolrResponse;
  }
}

function searchForm(query: string, options: SearchOptions): URLSearchParams {
  checkArgument("the query", query, "a string");

  const { facets, rangeFacets, queryFacets, stats, highlight } = options;
  const parameters: Record<string, string | number | boolean | readonly string[] | undefined> = {
    q: query,
    fq: options.filters,
    fl: [...(options.fields ?? ["*"]), ...HIT_FIELDS],
    sort: options.sort,
    defType: options.parser,
    start: options.start,
    rows: options.rows,
    facet: Boolean(facets ?? rangeFacets ?? queryFacets),
    "facet.field": facets,
    "facet.query": queryFacets,
    "facet.range": Object.keys(rangeFacets ?? {}),
    stats: Boolean(stats),
    "stats.field": stats,
    hl: Boolean(highlight),
    "hl.fl": Array.isArray(highlight) ? highlight.join() : undefined,
    ...options.parameters,
    "json.nl": "arrarr",
  };
  for (const [field, range] of Object.entries(rangeFacets ?? {})) {
    checkArgument("a range facet", range, "an object");
    for (const [name, value] of Object.entries(range)) parameters[`f.${field}.facet.range.${name}`] = value;
  }

  const form = new URLSearchParams();
  for (const [name, values] of Object.entries(parameters)) {
    for (const value of [values ?? []].flat()) form.append(name, String(value));
  }
  return form;
}

function hitsOf(solr: SolrResponse): Hit[] {
  return solr.response.docs.map((document) => ({
    type: document._yz_rt as string,
    bucket: document._yz_rb as string,
    key: document._yz_rk as string,
    score: document._yz_score as number,
    fields: Object.fromEntries(Object.entries(document).filter(([name]) => !HIT_FIELDS.includes(name))),
    highlights: solr.highlighting?.[document._yz_id as string] ?? {},
  }));
}
