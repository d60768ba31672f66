/**
 * JSON with exact integers of any size.
 *
 * The native parser and serializer do the work. Large integers pass through them as strings with a random prefix,
 * since Node.js 20 has neither `JSON.rawJSON` nor access to a number's source text.
 */

import { randomUUID } from "node:crypto";
import { tagOf } from "./options.js";

/** Parses JSON. An integer beyond ±(2⁵³ − 1) without a fraction or exponent becomes a `bigint`. */
export function parseJson(text: string): unknown {
  // The native pass also rejects text that quoting would make valid, such as a number in place of a name.
  const rounded: unknown = JSON.parse(text);
  // Times in microseconds, which every read has, are safe with their 16 digits.
  if (!/\d{17}|9\d{15}/.test(text)) return rounded;

  const prefix = randomUUID();
  const quoted = quoteLargeIntegers(text, prefix);
  if (quoted.length === text.length) return rounded;

  return JSON.parse(quoted, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  );
}

/**
 * Serializes like `JSON.stringify`, and writes a `bigint` as an integer.
 *
 * @throws TypeError for what JSON would lose: NaN, infinities, bytes, objects such as a `Map`, or no value at all.
 */
export function stringifyJson(root: unknown): string {
  let prefix: string | undefined;
  const literal = (digits: string): string => (prefix ??= randomUUID()) + digits;

  function replace(this: Record<string, unknown>, name: string, value: unknown): unknown {
    if (typeof value === "bigint") return literal(value.toString());
    if (typeof value === "number") {
      if (!Number.isFinite(value)) throw new TypeError(`JSON cannot hold ${value}`);
      // With an exponent, a large double reads back as a number rather than as a bigint.
      return Math.abs(value) > Number.MAX_SAFE_INTEGER ? literal(value.toExponential()) : value;
    }

    if (typeof value === "object" && losesContents(this[name], value)) {
      throw new TypeError(`JSON cannot hold this ${tagOf(this[name])}`);
    }
    return value;
  }

  const text = JSON.stringify(root, replace) as string | undefined;
  if (text === undefined) throw new TypeError(`JSON cannot hold a value of type ${typeof root}`);
  return prefix === undefined ? text : text.replace(new RegExp(`"${prefix}([^"]+)"`, "g"), "$1");
}

/** Whether JSON would lose what an object holds. `value` is what remains of `original` after its `toJSON`. */
function losesContents(original: unknown, value: object | null): boolean {
  if (ArrayBuffer.isView(original)) return true;
  if (value === null) return tagOf(original) === "Date";

  const tag = tagOf(value);
  if (["Object", "Array", "String", "Number", "Boolean"].includes(tag)) return false;
  return ["Error", "Map", "Set", "Promise"].includes(tag) || Object.keys(value).length === 0;
}

/** Turns the unsafe integers of valid JSON into strings that begin with `prefix`. */
function quoteLargeIntegers(text: string, prefix: string): string {
  let isInString = false;

  // One pattern for a whole string would overflow the stack on long ones.
  return text.replace(/\\.|"|-?\d[\d.eE+-]{15,}/g, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${prefix}${token}"` : token;
  });
}
