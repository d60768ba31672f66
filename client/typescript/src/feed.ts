/** Change feeds: named subscriptions to the changes of a bucket, with at-least-once delivery. */

import type { Bucket } from "./bucket.js";
import { fromWire, pathSegment, toWire, type ByteString, type WireBytes } from "./bytes.js";
import type { Change, FeedOptions } from "./change.js";
import type { CallOptions } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { hasCode, positiveInteger } from "./errors.js";
import { FeedReader, PAGE_SIZE_MAX, type FeedReadOptions, type Page } from "./feed-reader.js";
import { CALL_OPTIONS, checkArgument, checkOptions } from "./options.js";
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
  /** Delivers the expiry of a value with a TTL as a delete. Default: false. */
  expiries?: boolean;
  /** Another bucket, of the default type, for changes that are rejected or fail `attemptsMax` times. */
  deadLetters?: ByteString;
  /** From 1 to 1000, and only with `deadLetters`. Default: 10. */
  attemptsMax?: number;
}

/** New settings of a feed. Absent ones stay as they are. */
export interface FeedUpdate extends Pick<FeedDefinition, "retentionSeconds" | "webhook" | "hook" | "attemptsMax"> {
  /** The bucket for dead letters. The empty string turns them off. */
  deadLetters?: ByteString;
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
  /** Up to 1000 keys with deferred changes, if there are any. Only `Feed.status` fills it. */
  failing?: FailingKey[];
}

/** A key whose pending change has been deferred. */
export interface FailingKey {
  key: ByteString;
  /** The failed attempts at the key's current version. */
  attempts: number;
  /** The first 500 bytes of the last attempt's error. */
  error: string;
  /** The time until the change is delivered again. */
  dueInSeconds: number;
}

interface WireFeed extends Pick<
  FeedStatus,
  "name" | "type" | "from" | "webhook" | "hook" | "expiries" | "owner" | "state" | "pending"
> {
  bucket: WireBytes;
  prefix: WireBytes;
  retention_s: number;
  oldest_s: number;
  last_error?: string;
  dead_letters?: WireBytes;
  attempts_max?: number;
  failing?: WireFailingKey[];
}

interface WireFailingKey extends Pick<FailingKey, "attempts" | "error"> {
  key: WireBytes;
  due_in_s: number;
}

interface WireRetried {
  retried: number;
  next?: WireBytes;
}

/** The options that both `create` and `update` take. */
const SETTINGS = ["retentionSeconds", "webhook", "hook", "deadLetters", "attemptsMax"];
const ATTEMPTS_MAX = 1000;

export class Feed<T = unknown> {
  readonly name: string;
  readonly #transport: Transport;
  readonly #path: string;
  readonly #options: FeedOptions<T>;

  /** @internal */
  constructor(transport: Transport, name: string, options: FeedOptions<T>) {
    checkOptions(options, ["resolver", "codec", "raw"]);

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
    checkOptions(options, ["prefix", "from", "expiries", ...SETTINGS, ...CALL_OPTIONS]);

    const isName = typeof bucket === "string" || bucket instanceof Uint8Array;
    if (!isName) checkArgument("the bucket", bucket, "an object");

    const { prefix = "", from, expiries } = options;
    const body = JSON.stringify({
      type: isName ? "default" : bucket.type,
      bucket: toWire(isName ? bucket : bucket.name),
      prefix: toWire(prefix),
      from,
      // Older nodes refuse the field even if it is false.
      expiries: expiries === false ? undefined : expiries,
      ...settingsToWire(options),
    });

    const request: HttpRequest = { method: "PUT", path: this.#path, body, isLongRunning: true };
    await this.#transport.request("idempotent", request, this.#transport.deadline(options));
  }

  /** Returns the feed's definition and backlog. Throws with the code `not_found` if it is missing. */
  async status(options: CallOptions = {}): Promise<FeedStatus> {
    const request: HttpRequest = { method: "GET", path: this.#path };
    const { json } = await this.#transport.request("read", request, this.#transport.checkedDeadline(options));
    return decodeStatus(json as WireFeed);
  }

  /** Changes the given settings, and keeps the backlog. */
  async update(options: FeedUpdate & CallOptions): Promise<FeedStatus> {
    checkOptions(options, ["owner", ...SETTINGS, ...CALL_OPTIONS]);

    const body = JSON.stringify({ owner: options.owner, ...settingsToWire(options) });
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
   * Makes the current state of `key`, or of each dead letter's key, due now, and removes its letter. Returns the number
   * of keys. A key of which the cluster has no trace is not counted, and keeps its letter. Each page of letters has its
   * own timeout.
   */
  async retry(key?: ByteString, options: CallOptions = {}): Promise<number> {
    checkOptions(options, CALL_OPTIONS);

    let body = JSON.stringify(key === undefined ? {} : { key: toWire(key) });
    let retried = 0;

    for (;;) {
      const request: HttpRequest = { method: "POST", path: `${this.#path}/retry`, body, isLongRunning: true };
      // A repeated request at worst delivers a change once more, which consumers must tolerate anyway.
      const { json } = await this.#transport.request("idempotent", request, this.#transport.deadline(options));
      const page = json as WireRetried;

      retried += page.retried;
      if (page.next === undefined) return retried;
      body = JSON.stringify({ after: page.next });
    }
  }

  /**
   * Iterates over the unacknowledged changes, and acknowledges each when the loop asks for the next. A change at which
   * the loop throws, breaks or returns stays pending. `Change.defer` and `Change.reject` replace the acknowledgement.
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
  const { json } = await transport.request(
    "read",
    { method: "GET", path: "/feeds" },
    transport.checkedDeadline(options),
  );
  return (json as { feeds: WireFeed[] }).feeds.map(decodeStatus);
}

function decodeStatus(wire: WireFeed): FeedStatus {
  const {
    bucket,
    prefix,
    retention_s: retentionSeconds,
    oldest_s: oldestSeconds,
    last_error: lastError,
    dead_letters: deadLetters,
    attempts_max: attemptsMax,
    failing,
    ...rest
  } = wire;

  return {
    ...rest,
    bucket: fromWire(bucket),
    prefix: fromWire(prefix),
    retentionSeconds,
    oldestSeconds,
    lastError,
    ...(deadLetters !== undefined && { deadLetters: fromWire(deadLetters), attemptsMax }),
    ...(failing && { failing: failing.map(decodeFailingKey) }),
  };
}

function decodeFailingKey({ key, attempts, error, due_in_s: dueInSeconds }: WireFailingKey): FailingKey {
  return { key: fromWire(key), attempts, error, dueInSeconds };
}

function settingsToWire({ retentionSeconds, webhook, hook, deadLetters, attemptsMax }: FeedUpdate): object {
  return {
    retention_s: retentionSeconds === undefined ? undefined : positiveInteger("retentionSeconds", retentionSeconds),
    webhook,
    hook,
    dead_letters: deadLetters === undefined ? undefined : toWire(deadLetters),
    attempts_max: attemptsMax === undefined ? undefined : positiveInteger("attemptsMax", attemptsMax, ATTEMPTS_MAX),
  };
}
