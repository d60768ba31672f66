/** JSON with exact integers of any size. */

import { tagOf } from "./options.js";

/** The additions of ES2026, whose types the linter's TypeScript 6 lacks. */
declare const JSON: {
  parse(text: string, reviver: (name: string, value: unknown, context: { source: string }) => unknown): unknown;
  rawJSON(text: string): object;
} & typeof globalThis.JSON;

/** Finds every unsafe integer, but no fraction, string of digits, or time in microseconds, which every read has. */
const LARGE_INTEGER = /(?:^|[\s,:[-])(?:\d{17,}|9\d{15})(?![\w."])/;

/** Parses JSON. An integer beyond ±(2⁵³ − 1) without a fraction or exponent becomes a `bigint`. */
export function parseJson(text: string): unknown {
  // A reviver makes parsing several times slower.
  if (!LARGE_INTEGER.test(text)) return JSON.parse(text);

  return JSON.parse(text, (_, value, { source }) =>
    typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value,
  );
}

/**
 * Serializes like `JSON.stringify`, and writes a `bigint` as an integer.
 *
 * @throws TypeError for what JSON would lose: NaN, infinities, bytes, objects such as a `Map`, or no value at all.
 */
export function stringifyJson(root: unknown): string {
  function replace(this: Record<string, unknown>, name: string, value: unknown): unknown {
    if (typeof value === "bigint") return JSON.rawJSON(value.toString());
    if (typeof value === "number") {
      if (!Number.isFinite(value)) throw new TypeError(`JSON cannot hold ${value}`);
      // With an exponent, a large double reads back as a number rather than as a bigint.
      return Math.abs(value) > Number.MAX_SAFE_INTEGER ? JSON.rawJSON(value.toExponential()) : value;
    }

    if (typeof value === "object" && losesContents(this[name], value)) {
      throw new TypeError(`JSON cannot hold this ${tagOf(this[name])}`);
    }
    return value;
  }

  const text = JSON.stringify(root, replace) as string | undefined;
  if (text === undefined) throw new TypeError(`JSON cannot hold a value of type ${typeof root}`);
  return text;
}

/** Whether JSON would lose what an object holds. `value` is what remains of `original` after its `toJSON`. */
function losesContents(original: unknown, value: object | null): boolean {
  if (ArrayBuffer.isView(original)) return true;
  if (value === null) return tagOf(original) === "Date";

  const tag = tagOf(value);
  if (["Object", "Array", "String", "Number", "Boolean"].includes(tag)) return false;
  return ["Error", "Map", "Set", "Promise"].includes(tag) || Object.keys(value).length === 0;
}
