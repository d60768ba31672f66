/** Byte strings, such as keys, in the forms that JSON bodies and URL paths need. */

import { Buffer, isUtf8 } from "node:buffer";

/** Text, which is stored as UTF-8, or bytes. Results are text whenever they are valid UTF-8. */
export type ByteString = string | Uint8Array;

/** A byte string in the JSON of the HTTP API. */
export type WireBytes = string | { base64: string };

/** @internal */
export function toBuffer(bytes: ByteString): Buffer {
  if (bytes instanceof Uint8Array) return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  return Buffer.from(checkedText(bytes));
}

export function toWire(bytes: ByteString): WireBytes {
  return bytes instanceof Uint8Array ? { base64: toBuffer(bytes).toString("base64") } : checkedText(bytes);
}

export function fromWire(wire: WireBytes): ByteString {
  if (typeof wire === "string") return wire;

  const bytes = Buffer.from(wire.base64, "base64");
  return isUtf8(bytes) ? bytes.toString() : new Uint8Array(bytes);
}

/** Returns the bytes in an array of their own, which shares no memory with Node's buffer pool. */
export function wireToBytes(wire: WireBytes): Uint8Array {
  return typeof wire === "string" ? new TextEncoder().encode(wire) : new Uint8Array(Buffer.from(wire.base64, "base64"));
}

/** Returns text for a message or a property name. Bytes that are not UTF-8 become U+FFFD. */
export function displayText(bytes: ByteString): string {
  return typeof bytes === "string" ? bytes : toBuffer(bytes).toString();
}

/** Percent-encodes a name. `.` and `..` take the form of `?dots=escaped`, since URL parsers would resolve them. */
export function pathSegment(name: ByteString, role: string): string {
  const characters = toBuffer(name).toString("latin1");
  if (characters === "") throw new TypeError(`${role} must not be empty`);
  if (characters === "." || characters === "..") return `~${characters}`;

  return characters.replace(/[^\w.-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
}

/** Returns a form of the path that no reverse proxy alters, if a proxy may decode one of its names into another. */
export function escapedPath(path: string): string | undefined {
  if (!/%([01].|2[35bf]|3[bf]|5c|7e)/.test(path)) return undefined;
  return `/escaped${path.replaceAll("/~..", "/%2e%2e").replaceAll("/~.", "/%2e").replaceAll("%", "~")}`;
}

export function bucketPath(type: string, bucket: ByteString): string {
  return `/types/${pathSegment(type, "a bucket type")}/buckets/${pathSegment(bucket, "a bucket's name")}`;
}

function checkedText(text: unknown): string {
  if (typeof text !== "string") throw new TypeError(`expected a string or a Uint8Array, not ${typeof text}`);
  if (!text.isWellFormed()) throw new TypeError("a string has a lone surrogate, which UTF-8 cannot hold");
  return text;
}
