/** Finds what a write would lose: parts of its own value, or stored fields that a codec does not know. */

import { isDeepStrictEqual } from "node:util";
import type { BucketOptions } from "./bucket.js";
import { decodeContent, encodeContent, type WireContent } from "./content.js";
import { isRecord, warnOnce } from "./options.js";

/** Throws if the bucket could not read `content`. Programs may rely on a conversion, so that only warns. */
export function checkRoundTrip<T>(value: T, content: WireContent, options: BucketOptions<T>): void {
  const { codec, raw = false } = options;
  const isJsonObject = typeof value === "object" && !(value instanceof Uint8Array);
  if (raw || (!codec && !isJsonObject)) return;

  let read;
  try {
    read = decodeContent(content, false, "", codec).value;
  } catch (error) {
    throw new TypeError(`the codec could not read this value back: ${String((error as Error).cause)}`, {
      cause: error,
    });
  }

  const remedy = codec ? "the codec alters it" : "JSON lacks its type, so pass a codec such as dateCodec()";
  if (isAltered(value, read)) warnOnce(`a value will not read back as it was written: ${remedy}`);
}

/** Keeps the stored fields that the codec does not know, such as those of a newer release of the program. */
export function keepUnknownFields<T>(
  value: T,
  encoded: unknown,
  stored: WireContent,
  options: BucketOptions<T>,
): unknown {
  const { codec, raw = false } = options;
  if (!codec || raw || typeof encoded !== "object" || encoded instanceof Uint8Array) return encoded;

  try {
    // A codec may modify its argument, so each use decodes its own copy.
    const known = codec.encode(decodeContent(stored, false, "", codec).value);
    const merged = withUnknownFields(encoded, known, decodeContent(stored, false, "").value);

    // A field under an older name would override its successor, or restore an item that was removed.
    const readBack = (written: unknown): T => decodeContent(encodeContent(written, {}), false, "", codec).value;
    const read = readBack(merged);
    return isSame(value, read) || isSame(readBack(encoded), read) ? merged : encoded;
  } catch {
    // The stored value does not fit the codec, and the write replaces it whole.
    return encoded;
  }
}

function isAltered(given: unknown, read: unknown): boolean {
  try {
    return firstDifference(given, read) !== undefined;
  } catch {
    // A value that has cycles, or a getter that throws, can't be compared but can still be stored.
    return false;
  }
}

function isSame(one: unknown, other: unknown): boolean {
  return !firstDifference(one, other) && !firstDifference(other, one);
}

/** Returns the path of a part of `given` that `read` lacks or alters. A missing field equals an undefined one. */
function firstDifference(given: unknown, read: unknown, path = "value"): string | undefined {
  if (given === read) return undefined;

  const areLists = Array.isArray(given) && Array.isArray(read) && given.length === read.length;
  if (!areLists && !(isRecord(given) && isRecord(read))) return isEqual(given, read) ? undefined : path;

  const parts = Array.isArray(given) ? given.entries() : Object.entries(given as object);
  for (const [name, part] of parts as Iterable<[string | number, unknown]>) {
    const difference = firstDifference(part, Reflect.get(read as object, name), `${path}.${name}`);
    if (difference) return difference;
  }
  return undefined;
}

/** Adds to `next` the fields of `stored` that are not in `known`, which is what a codec has kept of it. */
function withUnknownFields(next: unknown, known: unknown, stored: unknown): unknown {
  if (isPlain(next) && isPlain(known) && isPlain(stored)) {
    const merged = Object.entries(next).map(([name, field]) => [
      name,
      withUnknownFields(field, known[name], stored[name]),
    ]);
    const unknown = Object.entries(stored).filter(
      ([name]) => !Object.hasOwn(known, name) && !Object.hasOwn(next, name),
    );
    return Object.fromEntries([...merged, ...unknown]);
  }

  if (!Array.isArray(next) || !Array.isArray(known) || !Array.isArray(stored) || known.length !== stored.length) {
    return next;
  }

  // An unchanged item is recognized wherever it has moved, and a changed one by a label that no other item has.
  const unmatched = placesOf(known.map(identityOf));
  const oldLabels = placesOf(known.map(labelOf));
  const newLabels = placesOf(next.map(labelOf));

  return next.map((item: unknown) => {
    const label = labelOf(item);
    const isUnique = label !== undefined && oldLabels.get(label)?.length === 1 && newLabels.get(label)?.length === 1;
    const origin = unmatched.get(identityOf(item))?.pop() ?? (isUnique ? oldLabels.get(label)?.[0] : undefined);
    return origin === undefined ? item : withUnknownFields(item, known[origin], stored[origin]);
  });
}

/** Returns the indexes of each value, from the last to the first. */
function placesOf<V>(values: V[]): Map<V, number[]> {
  const places = new Map<V, number[]>();
  for (const [index, value] of [...values.entries()].reverse()) {
    const indexes = places.get(value) ?? [];
    indexes.push(index);
    places.set(value, indexes);
  }
  return places;
}

/** Returns an item's `id`, or else its first text field. */
function labelOf(item: unknown): string | undefined {
  if (!isPlain(item)) return undefined;

  const name = Object.hasOwn(item, "id") ? "id" : Object.keys(item).find((it) => typeof item[it] === "string");
  return name === undefined ? undefined : identityOf([name, item[name]]);
}

function isPlain(value: unknown): value is Record<string, unknown> {
  return isRecord(value) && typeof value.toJSON !== "function";
}

function identityOf(item: unknown): string {
  return JSON.stringify([item], (_, value: unknown) => (typeof value === "bigint" ? `${value}n` : value));
}

/** A small `bigint` reads back as the same number, and a `Buffer` as the same bytes. */
function isEqual(given: unknown, read: unknown): boolean {
  if (typeof given === "bigint" && typeof read === "number") return Number.isInteger(read) && given === BigInt(read);
  if (given instanceof Uint8Array && read instanceof Uint8Array) return Buffer.compare(given, read) === 0;
  return isDeepStrictEqual(given, read);
}
