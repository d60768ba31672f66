/** Conflict resolution. Siblings that differ, also tombstones, reach the application: in its resolver, or in an error. */

import { isDeepStrictEqual } from "node:util";
import { displayText, wireToBytes, type ByteString } from "./bytes.js";
import type { Content, WireContent, WirePair } from "./content.js";
import { RondelError } from "./errors.js";
import type { WireObject, WireSibling } from "./objects.js";

/** One of several concurrently written values, or the tombstone of a concurrent delete. */
export type Sibling<T> = (Content<T> & { deleted: false }) | { deleted: true; value?: undefined };

/** What a resolver returns to let a concurrent delete win. The key then reads as missing. */
export const DELETED = Symbol("deleted");

/** Merges siblings, which come newest first, into one value. */
export type Resolver<T> = (siblings: Sibling<T>[], key: ByteString) => T | typeof DELETED;

/** A resolver that keeps the latest write or delete, by the nodes' clocks, and discards the others. */
export function newestWins<T>([newest]: Sibling<T>[]): T | typeof DELETED {
  return !newest || newest.deleted ? DELETED : newest.value;
}

/** A key has siblings, and its bucket has no resolver. */
export class SiblingsError<T = unknown> extends RondelError {
  override name = "SiblingsError";
  readonly key: ByteString;
  readonly siblings: Sibling<T>[];
  /** The causal context with which a `set` replaces exactly these siblings. */
  readonly context: string;

  constructor(key: ByteString, siblings: Sibling<T>[], context: string) {
    super(
      "siblings",
      `"${displayText(key)}" has ${siblings.length} siblings: give the bucket or feed a resolver, such as newestWins`,
    );
    this.key = key;
    this.siblings = siblings;
    this.context = context;
  }
}

/** Sorts by modification time. All clients break ties alike: see client/cases/siblings.json. */
export function newestFirst({ values = [], modified_at_us: times }: WireObject): WireSibling[] {
  // Older nodes send no times, but they too list the newest first.
  if (values.length < 2 || !times) return values;

  return values
    .map((sibling, index) => ({ sibling, time: Number(times[index]) }))
    .sort((a, b) => b.time - a.time || breakTie(b.sibling, a.sibling))
    .map(({ sibling }) => sibling);
}

/** Whether two siblings have the same bytes in the same format. */
export function hasSameValue(a: WireContent, b: WireSibling): boolean {
  const fields = ["value", "content_type", "charset", "content_encoding"] as const;
  return "value" in b && fields.every((name) => isDeepStrictEqual(a[name], b[name]));
}

/**
 * Returns the description of a resolved value: the newest sibling's format, the latest expiry, and the index terms,
 * links and metadata of all. Where metadata differs, the newer sibling wins.
 */
export function mergeDescriptions(newest: WireContent, older: WireContent[]): WireContent {
  const oldestFirst = [newest, ...older].reverse();
  const expiries = oldestFirst.map(expiryOf);
  const latestExpiry = Math.max(...expiries);
  const metadata = oldestFirst.flatMap((sibling) => sibling.metadata ?? []);

  return {
    ...newest,
    metadata: distinct<WirePair>(metadata, ([name]) => name),
    indexes: distinct(oldestFirst.flatMap((sibling) => sibling.indexes ?? [])),
    links: distinct(oldestFirst.flatMap((sibling) => sibling.links ?? [])),
    expires_at_ms: latestExpiry === Infinity ? undefined : latestExpiry,
  };
}

/** Is positive if `a` wins: as a delete, by greater bytes, or by a later expiry. */
function breakTie(a: WireSibling, b: WireSibling): number {
  if (!("value" in a && "value" in b)) return Number("deleted" in a) - Number("deleted" in b);
  return Buffer.compare(wireToBytes(a.value), wireToBytes(b.value)) || expiryOf(a) - expiryOf(b) || 0;
}

function expiryOf(sibling: WireContent): number {
  return Number(sibling.expires_at_ms ?? Infinity);
}

/** Keeps the last of the items that have the same identity. */
function distinct<I>(items: I[], identity: (item: I) => unknown = (item) => item): I[] {
  return [...new Map(items.map((item) => [JSON.stringify(identity(item)), item])).values()];
}
