/**
 * Reads and writes a bucket's objects in wire form, through `batch/get` and `batch/put`.
 *
 * A write is serialized once, so all its attempts have the same request id and the same causal context.
 */

import { randomUUID } from "node:crypto";
import { pathSegment, toBuffer, toWire, wireToBytes, type ByteString, type WireBytes } from "./bytes.js";
import { wireText, type WireContent } from "./content.js";
import type { Deadline } from "./deadline.js";
import type { HttpRequest, Query } from "./endpoint.js";
import { hasCode, onlyResult, RondelError, serverError } from "./errors.js";
import { stringifyJson } from "./json.js";
import { ASK_AGAIN, type Effect, type Transport } from "./transport.js";

/** The result of a batch item that has succeeded, or has found no object. */
export interface WireObject {
  status?: number;
  vclock?: string;
  token?: number | bigint;
  values?: (WireContent | { deleted: true })[];
}

export interface ObjectWrite {
  key: ByteString;
  content: WireContent;
  context: string | undefined;
}

type WireResult = WireObject & {
  ask_again?: boolean;
  code?: string;
  error?: string;
  retryable?: boolean;
  outcome_unknown?: boolean;
};

/** A serialized item of a batch. */
interface BatchItem {
  json: string;
  /** An upper bound of the JSON values in `json`. */
  jsonValues: number;
}

export const BATCH_ITEMS_MAX = 256;
/** The server's 16 MiB, less the envelope and the commas. */
const BATCH_BYTES_MAX = 16 * 2 ** 20 - 1024;
/** The server's 250,000, less the envelope. */
const BATCH_VALUES_MAX = 249_000;
/** The server's limit for an object. It closes the connection on a far larger body, which would hide the cause. */
const VALUE_BYTES_MAX = 48 * 2 ** 20;

export class ObjectStore {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #quorums: Query;

  constructor(transport: Transport, path: string, quorums: Query) {
    this.#transport = transport;
    this.#path = path;
    this.#quorums = quorums;
  }

  /** Reads objects. With `head`, the results have only contexts and tokens. */
  async read(keys: readonly ByteString[], head: boolean, deadline: Deadline): Promise<(WireObject | RondelError)[]> {
    const items = keys.map((key) => ({ json: JSON.stringify(toWire(key)), jsonValues: 2 }));
    const results = [];
    for (const batch of splitBatches(items)) {
      results.push(...(await this.#send("get", batch, { head: head || undefined }, deadline)));
    }
    return results;
  }

  async write(
    writes: readonly ObjectWrite[],
    ttl: number | undefined,
    deadline: Deadline,
    bulk?: boolean,
  ): Promise<(WireObject | RondelError)[]> {
    const results = [];
    for (const batch of splitBatches(writes.map(putItem))) {
      const [first] = batch;
      if (first && !fitsBatch(first)) results.push(await this.#putLarge(first.write, ttl, deadline));
      else results.push(...(await this.#send("put", batch, { ttl, bulk }, deadline)));
    }
    return results;
  }

  /** Deletes the values that `context` covers. Returns false if the key had none. */
  async delete(key: ByteString, context: string, deadline: Deadline): Promise<boolean> {
    const request: HttpRequest = {
      method: "DELETE",
      path: this.#keyPath(key),
      query: this.#quorums,
      headers: { "x-riak-vclock": context },
    };

    const results = await this.#transport.batch("idempotent", [request], deadline, async (_, endpoint) => {
      try {
        await endpoint.send(request, deadline);
        return [true];
      } catch (error) {
        if (hasCode(error, "not_found")) return [false];
        throw error;
      }
    });
    return onlyResult(results);
  }

  #send(
    verb: "get" | "put",
    items: BatchItem[],
    query: Query,
    deadline: Deadline,
  ): Promise<(WireObject | RondelError)[]> {
    const effect: Effect = verb === "get" ? "read" : "idempotent";
    const path = `${this.#path}/batch/${verb}`;

    return this.#transport.batch(effect, items, deadline, async (pending, endpoint) => {
      const body = `{"${verb === "get" ? "keys" : "items"}":[${pending.map((item) => item.json).join()}]}`;
      const { json } = await endpoint.send(
        { method: "POST", path, query: { ...this.#quorums, ...query }, body },
        deadline,
      );

      const results = (json as { results?: WireResult[] } | undefined)?.results;
      if (results?.length !== pending.length) {
        const details = { retryable: true, outcomeUnknown: true };
        throw new RondelError("invalid_response", `${endpoint.url}: the response lacks a result for each key`, details);
      }
      return results.map(itemResult);
    });
  }

  /** Writes a value that is too large for a batch by a single PUT. */
  async #putLarge(write: ObjectWrite, ttl: number | undefined, deadline: Deadline): Promise<WireObject | RondelError> {
    const { value, expires_at_ms: expiresAtMs } = write.content;
    const body = wireToBytes(value) as Uint8Array<ArrayBuffer>;
    if (body.length > VALUE_BYTES_MAX) return new RondelError("too_large", "a value must be smaller than 48 MiB");

    const keptTtl = expiresAtMs && Math.max(1, Math.ceil((Number(expiresAtMs) - Date.now()) / 1000));
    try {
      const request: HttpRequest = {
        method: "PUT",
        path: this.#keyPath(write.key),
        query: { ...this.#quorums, ttl: ttl ?? keptTtl?.toString() },
        headers: putHeaders(write),
        body,
      };
      const { headers } = await this.#transport.request("idempotent", request, deadline);
      const token = headers.get("x-rondel-token");
      return token === null ? {} : { token: BigInt(token) };
    } catch (error) {
      if (error instanceof RondelError) return error;
      throw error;
    }
  }

  #keyPath(key: ByteString): string {
    return `${this.#path}/keys/${pathSegment(key, "a key")}`;
  }
}

function putItem(write: ObjectWrite): BatchItem & { write: ObjectWrite } {
  const { key, content, context } = write;
  const tuples = [content.metadata, content.indexes, content.links].flatMap((list) => list ?? []);
  return {
    write,
    json: stringifyJson({ key: toWire(key), ...content, vclock: context, request_id: newRequestId() }),
    jsonValues: 20 + 7 * tuples.length,
  };
}

function fitsBatch(item: BatchItem): boolean {
  return Buffer.byteLength(item.json) <= BATCH_BYTES_MAX;
}

/** Splits items by the limits of a batch. An item that exceeds them is alone in its batch. */
function* splitBatches<I extends BatchItem>(items: I[]): Generator<I[]> {
  let batch: I[] = [];
  let bytes = 0;
  let jsonValues = 0;
  for (const item of items) {
    const itemBytes = Buffer.byteLength(item.json);
    const isFull =
      batch.length === BATCH_ITEMS_MAX ||
      bytes + itemBytes > BATCH_BYTES_MAX ||
      jsonValues + item.jsonValues > BATCH_VALUES_MAX;
    if (isFull && batch.length > 0) {
      yield batch;
      batch = [];
      bytes = 0;
      jsonValues = 0;
    }

    batch.push(item);
    bytes += itemBytes;
    jsonValues += item.jsonValues;
  }
  if (batch.length > 0) yield batch;
}

function itemResult(result: WireResult): WireObject | RondelError | typeof ASK_AGAIN {
  if (result.ask_again) return ASK_AGAIN;
  if (result.error === undefined) return result;

  const details = { retryable: result.retryable, outcomeUnknown: result.outcome_unknown ?? true };
  return serverError(result.code ?? "internal", result.error, details);
}

/** Returns the headers of a single PUT, and refuses content that they would alter. */
function putHeaders({ content, context }: ObjectWrite): Record<string, string> {
  const refuse = (what: string): never => {
    throw new RondelError("too_large", `a value beyond the 16 MiB of a batch cannot have ${what}`);
  };
  const headerValue = (wire: WireBytes): string => {
    const text = toBuffer(wireToBytes(wire)).toString("latin1");
    return /[^ -~\x80-\xff]|^ | $/.test(text)
      ? refuse("metadata or terms with control characters or outer spaces")
      : text;
  };
  const headerName = (wire: WireBytes): string =>
    /^[a-z0-9_.-]+$/.test(wireText(wire))
      ? wireText(wire)
      : refuse(`the name "${wireText(wire)}": use a-z, 0-9, _ . -`);
  if (content.links?.length) refuse("links");

  const charset = content.charset ? `; charset=${headerValue(content.charset)}` : "";
  const headers: Record<string, string> = {
    "content-type": headerValue(content.content_type ?? "application/octet-stream") + charset,
    "x-rondel-request-id": newRequestId(),
    ...(context !== undefined && { "x-riak-vclock": context }),
    ...(content.content_encoding && { "content-encoding": headerValue(content.content_encoding) }),
  };
  for (const [name, value] of content.metadata ?? []) headers[`x-riak-meta-${headerName(name)}`] = headerValue(value);
  for (const [field, wire] of content.indexes ?? []) {
    const name = `x-riak-index-${headerName(field)}`;
    const term = headerValue(wire);
    if (term === "" || term.includes(", ")) refuse("an index term that is empty, or has a comma and a space");
    headers[name] = headers[name] === undefined ? term : `${headers[name]}, ${term}`;
  }
  return headers;
}

function newRequestId(): string {
  return randomUUID().replaceAll("-", "");
}
