/** Range reads over keys or a secondary index. Each request may go to another node, since the cursor is the state. */

import type { Entry } from "./bucket.js";
import { fromWire, toWire, type ByteString, type WireBytes } from "./bytes.js";
import { decodeTerm, encodeTerm, type Term } from "./content.js";
import type { CallOptions, Deadline } from "./deadline.js";
import type { HttpRequest, Query } from "./endpoint.js";
import { positiveInteger, RondelError } from "./errors.js";
import type { WireObject } from "./objects.js";
import { CALL_OPTIONS, checkArgument, checkOptions } from "./options.js";
import type { Transport } from "./transport.js";

/** All given bounds apply together. `timeoutMs` and `signal` are the defaults of the range's calls. */
export interface RangeOptions extends CallOptions {
  /** A secondary index, such as `score_int`, to whose terms the bounds apply. Default: the keys. */
  index?: string;
  prefix?: ByteString;
  eq?: Term;
  gt?: Term;
  gte?: Term;
  lt?: Term;
  lte?: Term;
  /** Reads from the highest to the lowest. The bounds keep their meaning. */
  reverse?: boolean;
}

export interface RangePageOptions extends CallOptions {
  /** Default: 100. Only the last page has fewer items. */
  limit?: number;
  /** The cursor of the previous page. */
  cursor?: string | null;
}

export interface RangeEntry<T> extends Entry<T> {
  /** The term that has matched, in a secondary index. */
  term: Term | undefined;
}

interface WireMatch extends WireObject {
  key: WireBytes;
  term?: WireBytes;
}

interface WirePage {
  results: WireMatch[];
  count: number;
  cursor?: string;
}

/** What a range needs of its bucket. */
interface RangeSource<T> {
  transport: Transport;
  path: string;
  quorums: Query;
  decode(key: ByteString, object: WireObject): Entry<T> | null;
}

const BOUNDS = ["prefix", "eq", "gt", "gte", "lt", "lte"] as const;
const LIMIT_DEFAULT = 100;

export class RangePage<I> implements Iterable<I> {
  readonly items: I[];
  /** URL-safe text that continues the range, or undefined at its end. */
  readonly cursor: string | undefined;

  /** @internal */
  constructor(items: I[], cursor: string | undefined) {
    this.items = items;
    this.cursor = cursor;
  }

  [Symbol.iterator](): Iterator<I> {
    return this.items.values();
  }
}

/** A range of a bucket, which is read only by its methods, or by a `for await` loop over its entries. */
export class BucketRange<T> implements AsyncIterable<RangeEntry<T>> {
  readonly #source: RangeSource<T>;
  readonly #index: string;
  readonly #selection: Record<string, unknown>;
  readonly #defaults: CallOptions;

  /** @internal */
  constructor(source: RangeSource<T>, options: RangeOptions) {
    checkOptions(options, ["index", ...BOUNDS, "reverse", ...CALL_OPTIONS]);

    // A missing user id, say, must not select the objects of all users.
    for (const name of ["prefix", "eq"] as const) {
      if (name in options && options[name] === undefined) {
        throw new TypeError(`${name} is undefined: give it a value, or leave it out`);
      }
    }

    this.#source = source;
    this.#index = options.index ?? "$key";
    this.#selection = { index: this.#index, reverse: options.reverse ?? false };
    this.#defaults = options;
    for (const name of BOUNDS) this.#selection[name] = encodeBound(this.#index, name, options[name]);
  }

  keys(options: RangePageOptions = {}): Promise<RangePage<ByteString>> {
    return this.#page("keys", options, ({ key }) => fromWire(key));
  }

  /** Returns a page of entries, which are resolved and decoded as by `get`. */
  entries(options: RangePageOptions = {}): Promise<RangePage<RangeEntry<T>>> {
    return this.#page("values", options, (match) => this.#entry(match));
  }

  /** Counts the matches. The deadline applies to each request, of which a large range needs several. */
  async count(options: CallOptions = {}): Promise<number> {
    checkOptions(options, CALL_OPTIONS);

    let count = 0;
    for await (const page of this.#responses({ select: "count" }, options)) count += page.count;
    return count;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<RangeEntry<T>> {
    for await (const { results } of this.#responses({ select: "values" }, {})) {
      for (const match of results) {
        const entry = this.#entry(match);
        if (entry) yield entry;
      }
    }
  }

  /** Follows the server's pages, which may be short or empty, until it has `limit` items. */
  async #page<I>(
    select: string,
    options: RangePageOptions,
    decode: (match: WireMatch) => I | null,
  ): Promise<RangePage<I>> {
    checkOptions(options, ["limit", "cursor", ...CALL_OPTIONS]);
    const limit = positiveInteger("limit", options.limit ?? LIMIT_DEFAULT);
    const deadline = this.#deadline(options);

    const items: I[] = [];
    let cursor = options.cursor || undefined;
    do {
      const page = await this.#fetch({ select, limit: limit - items.length, cursor }, deadline);
      items.push(...page.results.map(decode).filter((item) => item !== null));
      cursor = page.cursor;
    } while (cursor !== undefined && items.length < limit);

    return new RangePage(items, cursor);
  }

  async *#responses(fields: object, options: CallOptions): AsyncGenerator<WirePage> {
    let cursor: string | undefined;
    do {
      const page = await this.#fetch({ ...fields, cursor }, this.#deadline(options));
      yield page;
      cursor = page.cursor;
    } while (cursor !== undefined);
  }

  async #fetch(fields: object, deadline: Deadline): Promise<WirePage> {
    const { transport, path, quorums } = this.#source;
    const request: HttpRequest = {
      method: "POST",
      path: `${path}/range`,
      query: quorums,
      body: JSON.stringify({ ...this.#selection, ...fields }),
      isLongRunning: true,
      feature: "range reads",
    };

    const page = (await transport.request("read", request, deadline)).json as WirePage | undefined;
    if (Array.isArray(page?.results)) return page;
    throw new RondelError("invalid_response", "the response is not a page of a range");
  }

  #entry(match: WireMatch): RangeEntry<T> | null {
    const entry = this.#source.decode(fromWire(match.key), match);
    return entry && { ...entry, term: match.term === undefined ? undefined : decodeTerm(this.#index, match.term) };
  }

  #deadline({ timeoutMs = this.#defaults.timeoutMs, signal = this.#defaults.signal }: CallOptions): Deadline {
    return this.#source.transport.deadline({ timeoutMs, signal });
  }
}

function encodeBound(index: string, name: string, bound: Term | undefined): WireBytes | undefined {
  if (bound === undefined) return undefined;

  // Elsewhere a number would compare as text, with 10 before 9.
  if (!/_int$/i.test(index)) checkArgument(name, bound, "a string or a Uint8Array");
  else if (name === "prefix") throw new TypeError("an _int index has no prefixes: use gte and lt");

  return toWire(encodeTerm(bound));
}
