/** Codecs, which convert between an application's types and what a bucket stores. */

import { checkArgument, isRecord, tagOf } from "./options.js";

/** Both functions must be synchronous. */
export interface Codec<T> {
  /** Returns what a bucket without a codec takes: a value for JSON, or a `Uint8Array`. */
  encode(value: T): unknown;
  /** Reverses `encode`. If it throws, as a validator does, the read fails with the code `undecodable`. */
  decode(stored: unknown): T;
}

const ISO_8601 = /^((?:\d{4}|[+-]\d{6})-\d\d-(\d\d))(T\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?(Z|[+-]\d\d:\d\d)?$/;

/**
 * Returns a codec for values whose `fields`, at any depth, hold a `Date`, an array of them, or null. Without fields,
 * the value itself does. Dates are stored as ISO 8601 text, and text in other fields is never mistaken for one.
 */
export function dateCodec<T = Date>(...fields: string[]): Codec<T> {
  checkArgument("the fields", fields, "an array of strings");
  const dateFields = new Set(fields.length > 0 ? fields : [""]);

  const check = (leaf: unknown, field: string): unknown => {
    if (dateFields.has(field) === (tagOf(leaf) === "Date")) return leaf;
    throw new TypeError(
      dateFields.has(field)
        ? `"${field}" must be a Date`
        : `"${field}" would read back as text: name it in dateCodec()`,
    );
  };

  return {
    encode: (value) => mapLeaves(value, "", check),
    decode: (stored) =>
      mapLeaves(stored, "", (leaf, field) => (dateFields.has(field) ? parseDate(leaf, field) : leaf)) as T,
  };
}

function mapLeaves(value: unknown, field: string, convert: (leaf: unknown, field: string) => unknown): unknown {
  if (value === null || value === undefined) return value;
  if (Array.isArray(value)) return value.map((item) => mapLeaves(item, field, convert));
  if (!isRecord(value) || typeof value.toJSON === "function") return convert(value, field);

  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, mapLeaves(item, name, convert)]));
}

/** A time without an offset counts as UTC, so that all readers agree. */
function parseDate(text: unknown, field: string): Date {
  const [, day = "", dayOfMonth, time = "T00:00", offset = "Z"] = ISO_8601.exec(String(text)) ?? [];
  const date = new Date(day + time + offset);

  // `Date` would take February 30 for a day in March.
  if (!Number.isNaN(date.getTime()) && new Date(day).getUTCDate() === Number(dayOfMonth)) return date;
  throw new TypeError(`"${field}" is not an ISO 8601 date`);
}
