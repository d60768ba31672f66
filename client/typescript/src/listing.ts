/** Key listings and secondary index queries. Each page is a request of its own, so an iteration survives a node. */

import { fromWire, pathSegment, toBuffer, type ByteString, type WireBytes } from "./bytes.js";
import { decodeTerm, encodeTerm, type Term } from "./content.js";
import type { CallOptions } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { positiveInteger } from "./errors.js";
import { checkOptions, PAGE_OPTIONS } from "./options.js";
import type { Transport } from "./transport.js";

export interface PageOptions extends CallOptions {
  /** How many results are fetched at once, up to 10,000. Default: 1,000. */
  pageSize?: number;
}

export interface KeysOptions extends PageOptions {
  /** Lists only the keys that begin with these bytes. */
  prefix?: ByteString;
}

export interface QueryOptions extends PageOptions {
  /** A regular expression, in the syntax of Rust's `regex`, that the terms of a `_bin` field must match. */
  termRegex?: string;
}

/** A range of terms that includes both ends. */
export interface TermRange {
  from: Term;
  to: Term;
}

export interface IndexMatch {
  key: ByteString;
  term: Term;
}

interface WirePage {
  keys?: WireBytes[];
  results?: Record<string, WireBytes>[];
  continuation?: string;
}

export async function* listKeys(transport: Transport, path: string, options: KeysOptions): AsyncGenerator<ByteString> {
  checkOptions(options, ["prefix", ...PAGE_OPTIONS]);

  const prefix = toBuffer(options.prefix ?? "");
  const end = prefixEnd(prefix);
  const range = end ? `%24key/${termSegment(prefix)}/${termSegment(end)}` : "%24bucket/_";

  for await (const page of pages(transport, `${path}/index/${range}`, options)) {
    const keys = (page.keys ?? []).map(fromWire);
    yield* keys.filter((key) => toBuffer(key).subarray(0, prefix.length).equals(prefix));
  }
}

export async function* queryIndex(
  transport: Transport,
  path: string,
  field: string,
  terms: Term | TermRange,
  options: QueryOptions,
): AsyncGenerator<IndexMatch> {
  const isRange = typeof terms === "object" && !(terms instanceof Uint8Array);
  if (isRange) checkOptions(terms, ["from", "to"]);
  if (typeof options !== "object") throw new TypeError("a range of terms has the form query(field, { from, to })");
  checkOptions(options, ["termRegex", ...PAGE_OPTIONS]);

  const segments = (isRange ? [terms.from, terms.to] : [terms]).map(termSegment);
  const indexPath = [path, "index", pathSegment(field, "an index field"), ...segments].join("/");

  for await (const page of pages(transport, indexPath, options)) {
    // The server leaves out the terms of an exact query, and those of `$key`.
    for (const key of (page.keys ?? []).map(fromWire)) yield { key, term: isRange ? key : terms };

    // A result is `{TERM: KEY}`, or `{"term": …, "key": …}` if the term is not UTF-8.
    for (const result of page.results ?? []) {
      const pairs = result.term && result.key ? [[result.term, result.key] as const] : Object.entries(result);
      for (const [term, key] of pairs) yield { key: fromWire(key), term: decodeTerm(field, term) };
    }
  }
}

async function* pages(transport: Transport, path: string, options: QueryOptions): AsyncGenerator<WirePage> {
  const pageSize = positiveInteger("pageSize", options.pageSize ?? 1000, 10_000);

  let continuation: string | undefined;
  do {
    const query = { max_results: pageSize, return_terms: true, term_regex: options.termRegex, continuation };
    const request: HttpRequest = { method: "GET", path, query, isLongRunning: true };
    const { json } = await transport.request("read", request, transport.deadline(options));

    const page = json as WirePage;
    yield page;
    continuation = page.continuation;
  } while (continuation !== undefined);
}

function termSegment(term: Term): string {
  return pathSegment(encodeTerm(term), "a query's term");
}

/** Returns the least byte string above all that begin with `prefix`, if there is one. */
function prefixEnd(prefix: Uint8Array): Uint8Array | undefined {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  if (last < 0) return undefined;
  return Uint8Array.from(prefix.subarray(0, last + 1), (byte, index) => (index === last ? byte + 1 : byte));
}
