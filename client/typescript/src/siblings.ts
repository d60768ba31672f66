/** Conflict resolution. Every sibling, also a tombstone, reaches the application: in its resolver, or in an error. */

import { displayText, type ByteString } from "./bytes.js";
import type { Content, WireContent, WirePair } from "./content.js";
import { RondelError } from "./errors.js";

/** One of several concurrently written values, or the tombstone of a concurrent delete. */
export type Sibling<T> = (Content<T> & { deleted: false }) | { deleted: true; value?: undefined };

/** What a resolver returns to let a concurrent delete win. The key then reads as missing. */
export const DELETED = Symbol("deleted");

/** Merges siblings, which come newest first, into one value. */
export type Resolver<T> = (siblings: Sibling<T>[], key: ByteString) => T | typeof DELETED;

/** A key has siblings, and its bucket has no resolver. */
export class SiblingsError<T = unknown> extends RondelError {
  override name = "SiblingsError";
  readonly key: ByteString;
  readonly siblings: Sibling<T>[];
  /** The causal context with which a `set` replaces exactly these siblings. */
  readonly context: string;

  constructor(key: ByteString, siblings: Sibling<T>[], context: string) {
    super("siblings", `"${displayText(key)}" has ${siblings.length} siblings: give the bucket or feed a resolver`);
    this.key = key;
    this.siblings = siblings;
    this.context = context;
  }
}

/**
 * Returns the description of a resolved value: the newest sibling's format, the latest expiry, and the index terms,
 * links and metadata of all. Where metadata differs, the newer sibling wins.
 */
export function mergeDescriptions(newest: WireContent, older: WireContent[]): WireContent {
  const oldestFirst = [newest, ...older].reverse();
  const expiries = oldestFirst.map((sibling) => Number(sibling.expires_at_ms ?? Infinity));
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

/** Keeps the last of the items that have the same identity. */
function distinct<I>(items: I[], identity: (item: I) => unknown = (item) => item): I[] {
  return [...new Map(items.map((item) => [JSON.stringify(identity(item)), item])).values()];
}
