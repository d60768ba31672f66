/** Refuses misspelt options and arguments of the wrong type, which no compiler catches in plain JavaScript. */

export const CALL_OPTIONS = ["timeoutMs", "signal"];
export const CONTEXT_OPTIONS = ["context", ...CALL_OPTIONS];
export const CONTENT_OPTIONS = ["contentType", "metadata", "indexes", "ttlSeconds"];
export const WRITE_OPTIONS = [...CONTENT_OPTIONS, ...CALL_OPTIONS];
export const PAGE_OPTIONS = ["pageSize", ...CALL_OPTIONS];
export const QUORUMS = ["r", "pr", "w", "dw", "pw"];

const KINDS = {
  "a string": (value) => typeof value === "string",
  "a string or a Uint8Array": (value) => typeof value === "string" || value instanceof Uint8Array,
  "a number": (value) => typeof value === "number",
  "a whole number": (value) => /^\d+$/.test(String(value)),
  "true or false": (value) => typeof value === "boolean",
  "a function": (value) => typeof value === "function",
  "an object": isRecord,
  "an array": Array.isArray,
  "an array of strings": (value) => Array.isArray(value) && isStrings(value),
  "one or more strings": isStrings,
  "true, false or an array of strings": (value) =>
    typeof value === "boolean" || (Array.isArray(value) && isStrings(value)),
  "a list of keys": (value) =>
    typeof value === "object" && hasMethods(value, Symbol.iterator) && !ArrayBuffer.isView(value),
  "a pair": (value) => Array.isArray(value) && value.length === 2,
  "a bucket": (value) => hasMethods(value, "properties", "setProperties"),
  "an AbortSignal": (value) => hasMethods(value, "addEventListener"),
  "an object with encode and decode": (value) => hasMethods(value, "encode", "decode"),
  "an object with warn and info": (value) => hasMethods(value, "warn", "info"),
  "the context of an entry": (value) => typeof value === "string" && /^[ -~]*$/.test(value),
  'a number, "one", "quorum" or "all"': (value) => /^(\d+|one|quorum|all|default)$/.test(String(value)),
} satisfies Record<string, (value: unknown) => boolean>;

type Kind = keyof typeof KINDS;

/** An option has the same type in every call. Those that are missing here are checked where they are encoded. */
const OPTIONS_BY_KIND: [Kind, string][] = [
  ["a string", "type contentType cursor index termRegex sort parser schema webhook hook owner"],
  ["a string", "user password profile proxy"],
  ["a string or a Uint8Array", "prefix deadLetters ca certificate"],
  ["a number", "timeoutMs waitMs idleMs retryForMs ttlSeconds retentionSeconds"],
  ["a number", "limit pageSize attempts attemptsMax maxConnections"],
  ["a whole number", "start rows"],
  ["true or false", "raw bulk reverse expiries discover merge keepMetadata"],
  ["a function", "resolver fetch"],
  ["an object", "metadata indexes quorums parameters rangeFacets"],
  ["an array of strings", "fields"],
  ["one or more strings", "filters facets queryFacets stats"],
  ["true, false or an array of strings", "highlight"],
  ["a pair", "shard"],
  ["an AbortSignal", "signal"],
  ["an object with encode and decode", "codec"],
  ["an object with warn and info", "logger"],
  ["the context of an entry", "context"],
  ['a number, "one", "quorum" or "all"', QUORUMS.join(" ")],
];
const OPTION_KINDS = new Map(OPTIONS_BY_KIND.flatMap(([kind, names]) => names.split(" ").map((name) => [name, kind])));

/** To take a null for an absent option would widen what these calls read or replace. */
const NEVER_NULL = ["context", "prefix", "filters"];

const warnings = new Set<string>();

/** Throws a `TypeError` that names the first option that is not `known`, or has the wrong type. */
export function checkOptions(options: unknown, known: readonly string[]): void {
  if (!isRecord(options)) throw new TypeError(`the options must be an object with any of ${known.join(", ")}`);

  for (const name of Object.keys(options)) {
    if (!known.includes(name)) throw new TypeError(`unknown option "${name}": expected any of ${known.join(", ")}`);

    const kind = OPTION_KINDS.get(name);
    const value = options[name];
    if (kind && value !== undefined && (value !== null || NEVER_NULL.includes(name))) checkArgument(name, value, kind);
  }
}

/** Like `checkOptions` for a get. Programs share one object with their writes, so a write's options only warn. */
export function checkGetOptions(options: unknown): void {
  const ignored = isRecord(options) ? Object.keys(options).filter((name) => CONTENT_OPTIONS.includes(name)) : [];
  checkOptions(options, [...CALL_OPTIONS, ...ignored]);

  for (const name of ignored) warnOnce(`a get ignores the option "${name}"`);
}

export function warnOnce(message: string): void {
  if (!warnings.has(message)) process.emitWarning(message, "RondelWarning");
  warnings.add(message);
}

/** Throws a `TypeError` unless `value` is of this kind. It does not quote the value, which may be a secret. */
export function checkArgument(name: string, value: unknown, kind: Kind): void {
  if (!KINDS[kind](value)) throw new TypeError(`${name} must be ${kind} (got ${tagOf(value)})`);
}

/** Whether `value` keeps its contents in properties, unlike an array, a `Map`, a promise or a stream. */
export function isRecord(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]" && !(Symbol.asyncIterator in (value as object));
}

/** Returns a name such as `Date`. Unlike `instanceof`, it works across realms, as under Jest. */
export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

function isStrings(value: unknown): boolean {
  return [value].flat().every((item) => typeof item === "string");
}

function hasMethods(value: unknown, ...names: PropertyKey[]): boolean {
  return names.every((name) => typeof Reflect.get(Object(value) as object, name) === "function");
}
