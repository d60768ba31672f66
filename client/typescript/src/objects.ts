/**
 * Reads and writes a bucket's objects in wire form, through the batch routes.
 *
 * A write is serialized once, so all its attempts have the same request id and the same causal context.
 */

import { newRequestId, WriteAttempts } from "./attempts.js";
import { BatchRoute, fitsBatch, splitBatches, type BatchItem } from "./batch.js";
import { pathSegment, toBuffer, toWire, wireToBytes, type ByteString, type WireBytes } from "./bytes.js";
import { wireText, type WireContent } from "./content.js";
import type { Deadline } from "./deadline.js";
import type { HttpRequest, Query } from "./endpoint.js";
import { asResult, hasCode, onlyResult, RondelError } from "./errors.js";
import { MissingRouteError } from "./http-errors.js";
import { stringifyJson } from "./json.js";
import type { BatchAttempt, Transport } from "./transport.js";

/** The result of a batch item that has succeeded, or has found no object. */
export interface WireObject {
  status?: number;
  vclock?: string;
  token?: number | bigint;
  values?: WireSibling[];
  /** The time of each of `values`. Feeds and older nodes lack it. */
  modified_at_us?: number[];
}

export type WireSibling = WireContent | { deleted: true };

export type ObjectResult = WireObject | RondelError;

export interface ObjectDelete {
  key: ByteString;
  context: string;
}

export interface PutSettings {
  ttl: number | undefined;
  bulk?: boolean;
}

export interface ObjectWrite {
  key: ByteString;
  content: WireContent;
  context: string | undefined;
}

/** A longer key is deleted in a batch, since proxies and nodes limit the length of a URL. */
const URL_KEY_BYTES_MAX = 1024;
/** The server's limit for an object. It closes the connection on a far larger body, which would hide the cause. */
const VALUE_BYTES_MAX = 48 * 2 ** 20;

export class ObjectStore {
  readonly #transport: Transport;
  readonly #type: string;
  readonly #path: string;
  readonly #quorums: Query;
  readonly #gets: BatchRoute;

  constructor(transport: Transport, type: string, path: string, quorums: Query) {
    this.#type = type;
    this.#transport = transport;
    this.#path = path;
    this.#quorums = quorums;
    this.#gets = new BatchRoute(path, "get", quorums);
  }

  /** A consistent write may wait for a majority or a lock, and a node can't postpone it once it has begun. */
  get #mergesWrites(): boolean {
    return this.#transport.ordinaryTypes.has(this.#type);
  }

  get(key: ByteString, deadline: Deadline): Promise<ObjectResult> {
    return this.#transport.coalescer.submit(this.#gets, keyItem(key), deadline);
  }

  /** Reads objects. With `head`, the results have only contexts and tokens. */
  read(keys: readonly ByteString[], head: boolean, deadline: Deadline): Promise<ObjectResult[]> {
    const route = head ? new BatchRoute(this.#path, "get", { ...this.#quorums, head }) : this.#gets;
    return this.#send(route, keys.map(keyItem), deadline, true);
  }

  async write(writes: readonly ObjectWrite[], settings: PutSettings, deadline: Deadline): Promise<ObjectResult[]> {
    const { ttl, bulk } = settings;
    const route = new BatchRoute(this.#path, "put", { ...this.#quorums, ttl, bulk });

    const results = [];
    for (const batch of splitBatches(writes.map(putItem))) {
      const [first] = batch;
      if (first && !fitsBatch(first)) results.push(await this.#putLarge(first.write, ttl, deadline));
      else results.push(...(await this.#send(route, batch, deadline, this.#mergesWrites)));
    }

    const isOrdinary = results.some((result) => !(result instanceof RondelError) && result.token === undefined);
    if (isOrdinary) this.#transport.ordinaryTypes.add(this.#type);
    return results;
  }

  /** Gives the key's value a new expiry. Returns false if it has none. */
  async touch(key: ByteString, ttl: number, deadline: Deadline): Promise<boolean> {
    const route = new BatchRoute(this.#path, "touch", { ...this.#quorums, ttl });
    return onlyResult(await this.#send(route, [keyItem(key)], deadline, this.#mergesWrites)).status !== 404;
  }

  /** Deletes the values that each context covers. The status is 404 for a key that had none. */
  async delete(deletes: readonly ObjectDelete[], deadline: Deadline): Promise<ObjectResult[]> {
    const [first] = deletes;
    if (first && deletes.length === 1 && toBuffer(first.key).length <= URL_KEY_BYTES_MAX) {
      return [await this.#deleteByUrl(first, deadline)];
    }

    const route = new BatchRoute(this.#path, "delete", this.#quorums);
    const results = await this.#send(route, deletes.map(deleteItem), deadline, false);

    return Promise.all(
      results.map(async (result, index) =>
        result instanceof MissingRouteError ? this.#deleteByUrl(deletes[index] as ObjectDelete, deadline) : result,
      ),
    );
  }

  async #deleteByUrl({ key, context }: ObjectDelete, deadline: Deadline): Promise<ObjectResult> {
    const request: HttpRequest = {
      method: "DELETE",
      path: this.#keyPath(key),
      query: this.#quorums,
      headers: { "x-riak-vclock": context },
      attempts: new WriteAttempts("x-rondel-request-id"),
    };

    const results = await this.#transport.batch("idempotent", [request], deadline, async (_, endpoint) => {
      try {
        await endpoint.send(request, deadline);
        return [{ status: 204 }];
      } catch (error) {
        if (hasCode(error, "not_found")) return [{ status: 404 }];
        throw error;
      }
    });
    return results[0] as ObjectResult;
  }

  async #send(route: BatchRoute, items: BatchItem[], deadline: Deadline, canMerge: boolean): Promise<ObjectResult[]> {
    if (canMerge && items.length === 1) {
      return [await this.#transport.coalescer.submit(route, items[0] as BatchItem, deadline)];
    }

    const results = [];
    for (const batch of splitBatches(items)) {
      const attempts = route.newAttempts();
      const attempt: BatchAttempt<BatchItem, WireObject> = (pending, endpoint) =>
        route.send(endpoint, () => pending, deadline, attempts);
      results.push(...(await this.#transport.batch(route.effect, batch, deadline, attempt)));
    }
    return results;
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
        attempts: new WriteAttempts("x-rondel-request-id"),
        body,
      };
      const { headers } = await this.#transport.request("idempotent", request, deadline);
      const token = headers.get("x-rondel-token");
      return token === null ? {} : { token: BigInt(token) };
    } catch (error) {
      return asResult(error);
    }
  }

  #keyPath(key: ByteString): string {
    return `${this.#path}/keys/${pathSegment(key, "a key")}`;
  }
}

function keyItem(key: ByteString): BatchItem {
  return { json: JSON.stringify(toWire(key)), jsonValues: 2 };
}

function deleteItem({ key, context }: ObjectDelete): BatchItem {
  return { json: JSON.stringify({ key: toWire(key), vclock: context }), jsonValues: 4 };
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
