/**
 * Optimistic concurrency control for a function that reads and writes several keys.
 *
 * Writes are buffered, and each read becomes a condition of the commit. A function's result or exception reaches the
 * caller only if all that it has read was true at one instant.
 */

import type { Bucket, Entry } from "./bucket.js";
import { toBuffer, type ByteString } from "./bytes.js";
import type { ContentOptions, WireContent } from "./content.js";
import { pause, type CallOptions } from "./deadline.js";
import { ConflictError } from "./errors.js";
import type { WireObject } from "./objects.js";
import { CALL_OPTIONS, checkArgument, checkOptions, CONTENT_OPTIONS } from "./options.js";
import {
  commitItems,
  encodeCondition,
  encodePut,
  locate,
  readSnapshot,
  versionOf,
  type AnyBucket,
  type WireItem,
  type WireLocation,
} from "./transaction.js";
import type { Transport } from "./transport.js";

/** `timeoutMs` applies to each read and each commit. */
export interface TransactOptions extends CallOptions {
  /** For how long a conflict makes the function run again. Default: 30,000. */
  retryForMs?: number;
}

/** Keys with their buckets. */
export type BucketKeys = readonly (readonly [AnyBucket, ByteString])[];

/** An entry or null for each key, with the value type of its bucket. */
export type Entries<K extends BucketKeys> = { -readonly [I in keyof K]: Awaited<ReturnType<K[I][0]["get"]>> };

/** The argument of a function that `transact` runs. Each key that it reads becomes a condition. */
export interface Transaction {
  /** Returns the key's entry or null, with this transaction's own writes applied. */
  get<T>(bucket: Bucket<T>, key: ByteString): Promise<Entry<T> | null>;
  /** Like `get` for each `[bucket, key]`, in one request. */
  getMany<const K extends BucketKeys>(keys: K): Promise<Entries<K>>;
  /** Replaces the key's value, metadata, index terms and expiry when the transaction commits. */
  put<T>(bucket: Bucket<T>, key: ByteString, value: T, options?: ContentOptions): void;
  /** Deletes the key's value, if any, when the transaction commits. */
  delete(bucket: AnyBucket, key: ByteString): void;
}

/** What a run knows of one key. */
interface KeyState {
  location: WireLocation;
  fetched?: WireObject;
  /** Whether the function has seen `fetched`. */
  isRead?: boolean;
  /** The content of a put, or null for a delete. */
  written?: WireContent | null;
}

const RETRY_FOR_MS = 30_000;
/** The first backoff lasts up to this many failed commits, so that it adapts to the cluster's latency. */
const BACKOFF_COMMITS = 16;
const BACKOFF_MAX_MS = 2000;
/** The backoff is divided by the number of conflicts, up to this. A growing one would starve the losers. */
const AGING_MAX = 8;

export async function transact<R>(
  transport: Transport,
  work: (transaction: Transaction) => R | Promise<R>,
  options: TransactOptions,
): Promise<R> {
  checkArgument("the work", work, "a function");
  checkOptions(options, ["retryForMs", ...CALL_OPTIONS]);
  const { retryForMs = RETRY_FOR_MS } = options;
  if (typeof retryForMs !== "number" || !(retryForMs >= 0))
    throw new RangeError("retryForMs must be a number, at least 0");
  const endMs = performance.now() + retryForMs;

  let run = new Run(transport, options);
  for (let conflicts = 1; ; conflicts += 1) {
    const outcome = Promise.resolve(run).then(work);
    const [{ status }] = await Promise.allSettled([outcome]);
    const items = run.end();
    if (status === "fulfilled" && run.pendingReads > 0) {
      throw new TypeError("the function has returned before its reads: await them all; nothing was written");
    }

    if (status === "rejected" || items.every(({ op }) => op === "check")) {
      const next = await run.validate();
      if (!next) return outcome;
      if (performance.now() >= endMs) throw new ConflictError("keys kept changing while the transaction read them");
      run = next;
      continue;
    }

    const sentAtMs = performance.now();
    try {
      await commitItems(transport, items, options);
      return await outcome;
    } catch (error) {
      const backoffMs = Math.min(BACKOFF_COMMITS * (performance.now() - sentAtMs), BACKOFF_MAX_MS);
      const pauseMs = (Math.random() * backoffMs) / Math.min(conflicts, AGING_MAX);
      if (!(error instanceof ConflictError) || performance.now() + pauseMs >= endMs) throw error;

      await pause(pauseMs, options.signal);
      run = new Run(transport, options);
    }
  }
}

/** The reads and writes of one run of a function. */
export class Run implements Transaction {
  readonly #transport: Transport;
  readonly #options: CallOptions;
  readonly #keys = new Map<string, KeyState>();
  /** How many requests have fetched keys. The results of a single one are consistent. */
  #requests = 0;
  #hasEnded = false;
  /** The reads that have not returned. Writes may still follow them. */
  pendingReads = 0;

  constructor(transport: Transport, options: CallOptions) {
    this.#transport = transport;
    this.#options = options;
  }

  async get<T>(bucket: Bucket<T>, key: ByteString): Promise<Entry<T> | null> {
    const [entry] = await this.getMany([[bucket, key]]);
    return entry;
  }

  async getMany<const K extends BucketKeys>(keys: K): Promise<Entries<K>> {
    checkArgument("keys", keys, "an array");
    for (const pair of keys) checkArgument("each [bucket, key]", pair, "a pair");

    const named = keys.map(([bucket, key]) => ({ bucket: bucket as Bucket, key, state: this.#state(bucket, key) }));
    this.pendingReads += 1;
    try {
      await this.#fetch(named.map(({ state }) => state));
    } finally {
      this.pendingReads -= 1;
    }

    return named.map(({ bucket, key, state }) => {
      if (state.written !== undefined) return state.written && bucket.decode(key, { values: [state.written] });

      state.isRead = true;
      return bucket.decode(key, state.fetched ?? {});
    }) as Entries<K>;
  }

  put<T>(bucket: Bucket<T>, key: ByteString, value: T, options: ContentOptions = {}): void {
    checkOptions(options, CONTENT_OPTIONS);
    this.#state(bucket, key).written = encodePut(bucket.encode(value), options);
  }

  delete(bucket: AnyBucket, key: ByteString): void {
    this.#state(bucket, key).written = null;
  }

  /** Refuses further reads and writes, and returns the items to commit. */
  end(): WireItem[] {
    this.#hasEnded = true;

    return [...this.#keys.values()].flatMap(({ location, fetched, isRead, written }): WireItem[] => {
      const item = { ...location, ...encodeCondition(isRead ? (versionOf(fetched) ?? "absent") : "any") };
      if (written === undefined) return isRead ? [{ op: "check", ...item }] : [];
      return [{ op: written ? "put" : "delete", ...item, ...written }];
    });
  }

  /**
   * Returns null if the reads are consistent. Otherwise it returns the next run, which has a snapshot of the same keys,
   * so that writers can't starve a reader.
   */
  async validate(): Promise<Run | null> {
    if (this.#requests <= 1) return null;

    const reads = [...this.#keys].filter(([, { isRead }]) => isRead);
    const next = new Run(this.#transport, this.#options);
    for (const [id, { location }] of reads) next.#keys.set(id, { location });
    await next.#fetch([...next.#keys.values()]);

    const context = (state?: KeyState): string | undefined => versionOf(state?.fetched)?.context;
    return reads.every(([id, state]) => context(state) === context(next.#keys.get(id))) ? null : next;
  }

  async #fetch(states: KeyState[]): Promise<void> {
    const missing = [...new Set(states)].filter(({ fetched, written }) => !fetched && written === undefined);
    if (missing.length === 0) return;

    const locations = missing.map(({ location }) => location);
    const results = await readSnapshot(this.#transport, locations, this.#options);
    // If a concurrent call has read a key meanwhile, its version stays.
    for (const [index, state] of missing.entries()) state.fetched ??= results[index];
    this.#requests += 1;
  }

  #state(bucket: AnyBucket, key: ByteString): KeyState {
    if (this.#hasEnded)
      throw new TypeError("the transaction has ended: await all its work before its function returns");

    const location = locate(bucket, key);
    const id = [bucket.type, bucket.name, key].map((name) => toBuffer(name).toString("base64")).join();
    const state = this.#keys.get(id) ?? { location };
    this.#keys.set(id, state);
    return state;
  }
}
