/** Converts between an application's values and stored content, by content type and charset. */

import { displayText, fromWire, toWire, wireToBytes, type ByteString, type WireBytes } from "./bytes.js";
import { decodeCharset } from "./charset.js";
import type { Codec } from "./codec.js";
import { RondelError } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";

/** A term of a secondary index: an integer for a field that ends in `_int`, a byte string for one in `_bin`. */
export type Term = ByteString | number | bigint;

/** What a write stores beside the value. */
export interface ContentOptions {
  /** Default: `application/octet-stream` for a `Uint8Array`, and `application/json` for anything else. */
  contentType?: string;
  metadata?: Record<string, ByteString>;
  /** Secondary index terms by field, such as `{ city_bin: "Oslo", born_int: 1984 }`. */
  indexes?: Record<string, Term | readonly Term[]>;
  /** The time until the value expires. `null` makes `update` drop the old expiry. Default: the bucket's `ttl`. */
  ttlSeconds?: number | null;
}

/** A stored value and what describes it. */
export interface Content<T> {
  value: T;
  contentType: string | undefined;
  /** If this is set, as to `gzip`, the value is the encoded bytes. */
  contentEncoding: string | undefined;
  metadata: Record<string, ByteString>;
  indexes: Record<string, Term[]>;
  expiresAt: Date | undefined;
}

export type WirePair = [WireBytes, WireBytes];

/** A sibling in the JSON of a batch. */
export interface WireContent {
  value: WireBytes;
  content_type?: WireBytes;
  charset?: WireBytes;
  content_encoding?: WireBytes;
  metadata?: WirePair[];
  indexes?: WirePair[];
  links?: WireBytes[][];
  expires_at_ms?: number | bigint;
}

const JSON_TYPE = /^\s*(application\/json|text\/json|[^;]+\+json)\s*(;|$)/i;
/** Includes the type that curl sends by default, and none at all. */
const TEXT_TYPE = /^\s*(text\/|application\/(xml|javascript|yaml|x-www-form-urlencoded)|[^;]+\+xml|$)/i;
const CHARSET_PARAMETER = /;\s*charset="?([^";\s]+)"?/i;

/** Encodes a value. What `options` leave out is taken from `previous`, the content that an update replaces. */
export function encodeContent(value: unknown, options: ContentOptions, previous?: WireContent): WireContent {
  const isBytes = value instanceof Uint8Array;
  const format =
    previous && options.contentType === undefined
      ? { content_type: previous.content_type, charset: previous.charset, content_encoding: previous.content_encoding }
      : { content_type: options.contentType ?? (isBytes ? "application/octet-stream" : "application/json") };

  return {
    ...(isBytes ? { ...format, value: toWire(value) } : encodeText(value, format)),
    metadata: options.metadata ? Object.entries(options.metadata).map(encodePair) : previous?.metadata,
    indexes: options.indexes ? encodeIndexes(options.indexes) : previous?.indexes,
    links: previous?.links,
    expires_at_ms: options.ttlSeconds === undefined ? previous?.expires_at_ms : undefined,
  };
}

/** Decodes content. With `isRaw` the value stays bytes, or reaches the codec as bytes. */
export function decodeContent<T>(wire: WireContent, isRaw: boolean, key: ByteString, codec?: Codec<T>): Content<T> {
  const stored = isRaw || wire.content_encoding ? wireToBytes(wire.value) : decodeValue(wire, key);
  const metadata = wire.metadata?.map(([name, value]) => [wireText(name), fromWire(value)] as const);

  return {
    value: codec ? applyCodec(codec, stored, key) : (stored as T),
    contentType: wire.content_type && wireText(wire.content_type),
    contentEncoding: wire.content_encoding && wireText(wire.content_encoding),
    metadata: metadata ? Object.fromEntries(metadata) : {},
    indexes: wire.indexes ? decodeIndexes(wire.indexes) : {},
    expiresAt: wire.expires_at_ms === undefined ? undefined : new Date(Number(wire.expires_at_ms)),
  };
}

export function encodeTerm(term: Term): ByteString {
  if (typeof term === "number" && !Number.isSafeInteger(term)) {
    throw new RangeError(`the index term ${term} is not a safe integer: use a bigint or a string`);
  }
  return typeof term === "number" || typeof term === "bigint" ? term.toString() : term;
}

export function decodeTerm(field: string, wire: WireBytes): Term {
  const term = fromWire(wire);
  if (!/_int$/i.test(field) || typeof term !== "string" || !/^\s*[+-]?\d+\s*$/.test(term)) return term;
  return Number.isSafeInteger(Number(term)) ? Number(term) : BigInt(term);
}

export function wireText(wire: WireBytes = ""): string {
  return displayText(fromWire(wire));
}

/** Encodes as UTF-8, and replaces any other charset that `format` names. */
function encodeText(value: unknown, format: Omit<WireContent, "value">): WireContent {
  const declared = wireText(format.content_type);
  const type = declared.replace(CHARSET_PARAMETER, "");
  if (JSON_TYPE.test(type)) return { value: stringifyJson(value), content_type: type };

  if (typeof value !== "string") {
    throw new TypeError(`a value of content type "${type}" must be a string or a Uint8Array: pass another contentType`);
  }
  const hasCharset = format.charset !== undefined || type !== declared || /^text\//i.test(type);
  return { value: toWire(value), content_type: type || undefined, charset: hasCharset ? "utf-8" : undefined };
}

function decodeValue(wire: WireContent, key: ByteString): unknown {
  const type = wireText(wire.content_type);
  const charset = wireText(wire.charset) || CHARSET_PARAMETER.exec(type)?.[1];
  const isJson = JSON_TYPE.test(type);
  if (!isJson && !charset && !TEXT_TYPE.test(type)) return wireToBytes(wire.value);

  try {
    const text = decodeText(wire.value, charset);
    if (!isJson) return text;
    if (typeof text !== "string") throw new TypeError("JSON without a charset must be UTF-8");
    return parseJson(text.replace(/^\uFEFF/, ""));
  } catch (cause) {
    const format = charset ? `${type.replace(CHARSET_PARAMETER, "")} in ${charset}` : type;
    const message = `cannot decode the value of "${displayText(key)}" as ${format}: use a bucket or feed with raw: true`;
    throw new RondelError("undecodable", message, { cause });
  }
}

/** Decodes text. Without a charset, bytes that are not UTF-8 stay bytes. */
function decodeText(value: WireBytes, charset: string | undefined): ByteString {
  if (charset === undefined) return fromWire(value);

  if (/^utf-?8$/i.test(charset) && typeof value === "string") return value;
  return decodeCharset(wireToBytes(value), charset);
}

function applyCodec<T>(codec: Codec<T>, stored: unknown, key: ByteString): T {
  try {
    const value = codec.decode(stored);
    if (value === undefined || value instanceof Promise)
      throw new TypeError("decode must return a value, synchronously");
    return value;
  } catch (cause) {
    const message = `the codec cannot decode the value of "${displayText(key)}": ${String(cause)}`;
    throw new RondelError("undecodable", message, { cause });
  }
}

function decodeIndexes(pairs: WirePair[]): Record<string, Term[]> {
  const indexes = new Map<string, Term[]>();
  for (const [name, term] of pairs) {
    const field = wireText(name);
    const terms = indexes.get(field) ?? [];
    terms.push(decodeTerm(field, term));
    indexes.set(field, terms);
  }
  return Object.fromEntries(indexes);
}

function encodeIndexes(indexes: NonNullable<ContentOptions["indexes"]>): WirePair[] {
  return Object.entries(indexes).flatMap(([field, terms]) =>
    [terms].flat().map((term) => encodePair([field, encodeTerm(term)])),
  );
}

function encodePair([name, value]: [string, ByteString]): WirePair {
  return [toWire(name), toWire(value)];
}
