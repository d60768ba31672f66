/** Change feeds: named subscriptions to the changes of a bucket, with at-least-once delivery. */

import type { Bucket } from "./bucket.js";
import { fromWire, pathSegment, toWire, type ByteString, type WireBytes } from "./bytes.js";
import type { Change, FeedOptions } from "./change.js";
import type { CallOptions } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { hasCode, positiveInteger } from "./errors.js";
import { FeedReader, PAGE_SIZE_MAX, type FeedReadOptions, type Page } from "./feed-reader.js";
import { CALL_OPTIONS, checkOptions } from "./options.js";
import type { Transport } from "./transport.js";

export interface FeedDefinition {
  /** Limits the feed to the keys that start with this. */
  prefix?: ByteString;
  /** With `start`, the default, the feed also delivers the keys that exist already. */
  from?: "start" | "now";
  /** The feed expires once a change has been unacknowledged for this long. Default: 3 days. */
  retentionSeconds?: number;
  /** A target in the nodes' configuration, to which they post the changes. */
  webhook?: string;
  /** A script that the nodes run for each change. */
  hook?: string;
}

/** New settings of a feed. Absent ones stay as they are. */
export interface FeedUpdate extends Pick<FeedDefinition, "retentionSeconds" | "webhook" | "hook"> {
  /** The user who gets the feed. Only an administrator may name another user. */
  owner?: string;
}

/** A feed's definition and backlog. */
export interface FeedStatus extends FeedDefinition {
  name: string;
  type: string;
  bucket: ByteString;
  prefix: ByteString;
  from: "start" | "now";
  retentionSeconds: number;
  owner?: string;
  state: "creating" | "active" | "expired";
  /** An estimate of the keys with unacknowledged changes. */
  pending: number;
  /** The age of the oldest unacknowledged change. */
  oldestSeconds: number;
  /** Why the feed has expired, or why its webhook or hook is failing. */
  lastError?: string;
}

interface WireFeed extends Omit<FeedStatus, "bucket" | "prefix" | "retentionSeconds" | "oldestSeconds" | "lastError"> {
  bucket: WireBytes;
  prefix: WireBytes;
  retention_s: number;
  oldest_s: number;
  last_error?: string;
}

export class Feed<T = unknown> {
  readonly name: string;
  readonly #transport: Transport;
  readonly #path: string;
  readonly #options: FeedOptions<T>;

  /** @internal */
  constructor(transport: Transport, name: string, options: FeedOptions<T>) {
    checkOptions(options, ["resolver", "raw"]);

    this.name = name;
    this.#transport = transport;
    this.#path = `/feeds/${pathSegment(name, "a feed's name")}`;
    this.#options = options;
  }

  /**
   * Creates the feed, unless it exists with this definition. A bucket's name alone means the default type.
   *
   * @throws FeedExpiredError if the feed exists and has expired.
   */
  async create(
    bucket: ByteString | Pick<Bucket, "type" | "name">,
    options: FeedDefinition & CallOptions = {},
  ): Promise<void> {
    checkOptions(options, ["prefix", "from", "retentionSeconds", "webhook", "hook", ...CALL_OPTIONS]);

    const isName = typeof bucket === "string" || bucket instanceof Uint8Array;
    const { prefix = "", from, retentionSeconds, webhook, hook } = options;
    const body = JSON.stringify({
      type: isName ? "default" : bucket.type,
      bucket: toWire(isName ? bucket : bucket.name),
      prefix: toWire(prefix),
      from,
      retention_s: retentionToWire(retentionSeconds),
      webhook,
      hook,
    });

    const request: HttpRequest = { method: "PUT", path: this.#path, body, isLongRunning: true };
    await this.#transport.request("idempotent", request, this.#transport.deadline(options));
  }

  /** Returns the feed's definition and backlog. Throws with the code `not_found` if it is missing. */
  async status(options: CallOptions = {}): Promise<FeedStatus> {
    const request: HttpRequest = { method: "GET", path: this.#path };
    const { json } = await this.#transport.request("read", request, this.#transport.deadline(options));
    return decodeStatus(json as WireFeed);
  }

  /** Changes the given settings, and keeps the backlog. */
  async update(options: FeedUpdate & CallOptions): Promise<FeedStatus> {
    checkOptions(options, ["retentionSeconds", "owner", "webhook", "hook", ...CALL_OPTIONS]);

    const { retentionSeconds, owner, webhook, hook } = options;
    const body = JSON.stringify({ retention_s: retentionToWire(retentionSeconds), owner, webhook, hook });
    const request: HttpRequest = { method: "POST", path: `${this.#path}/update`, body, isLongRunning: true };
    const { json } = await this.#transport.request("idempotent", request, this.#transport.deadline(options));
    return decodeStatus(json as WireFeed);
  }

  /** Deletes the feed with its pending changes, if it exists. */
  async delete(options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL_OPTIONS);

    const request: HttpRequest = { method: "DELETE", path: this.#path, isLongRunning: true };
    try {
      await this.#transport.request("idempotent", request, this.#transport.deadline(options));
    } catch (error) {
      if (!hasCode(error, "not_found")) throw error;
    }
  }

  /** Acknowledges a key's current state without delivering it. Returns whether it was pending. */
  async skip(key: ByteString, options: CallOptions = {}): Promise<boolean> {
    checkOptions(options, CALL_OPTIONS);

    const body = JSON.stringify({ key: toWire(key) });
    const request: HttpRequest = { method: "POST", path: `${this.#path}/skip`, body };
    // A repeated request could skip a later write too.
    const { json } = await this.#transport.request("non-idempotent", request, this.#transport.deadline(options));
    return (json as { skipped: boolean }).skipped;
  }

  /**
   * Iterates over the unacknowledged changes, and acknowledges each when the loop asks for the next. A change at which
   * the loop throws, breaks or returns stays pending.
   */
  async *changes(options: FeedReadOptions = {}): AsyncGenerator<Change<T>> {
    const reader = new FeedReader(this.#transport, this.#path, options);
    for await (const page of reader.read(1, this.#options)) yield* page.changes;
  }

  /** Like `changes`, but acknowledges each page as a whole. */
  pages(options: FeedReadOptions = {}): AsyncGenerator<Page<T>> {
    return new FeedReader(this.#transport, this.#path, options).read(PAGE_SIZE_MAX, this.#options);
  }
}

export async function listFeeds(transport: Transport, options: CallOptions): Promise<FeedStatus[]> {
  const { json } = await transport.request("read", { method: "GET", path: "/feeds" }, transport.deadline(options));
  return (json as { feeds: WireFeed[] }).feeds.map(decodeStatus);
}

function decodeStatus(wire: WireFeed): FeedStatus {
  const {
    bucket,
    prefix,
    retention_s: retentionSeconds,
    oldest_s: oldestSeconds,
    last_error: lastError,
    ...rest
  } = wire;
  return { ...rest, bucket: fromWire(bucket), prefix: fromWire(prefix), retentionSeconds, oldestSeconds, lastError };
}

function retentionToWire(seconds: number | undefined): number | undefined {
  return seconds === undefined ? undefined : positiveInteger("retentionSeconds", seconds);
}
