/**
 * Optimistic concurrency control for a function that reads and writes several keys.
 *
 * Writes are buffered, and each read becomes a condition of the commit. A function's result or exception reaches the
 * caller only if all that it has read was true at one instant.
 */

import { ADD_OPTIONS, encodeAdd, type AddOptions } from "./add.js";
import { ttlOf, type Bucket, type Entry } from "./bucket.js";
import type { ByteString } from "./bytes.js";
import type { ContentOptions, WireContent } from "./content.js";
import { pause, type CallOptions } from "./deadline.js";
import { ConflictError, TransactionCancelledError } from "./errors.js";
import type { WireObject } from "./objects.js";
import { CALL_OPTIONS, checkArgument, checkOptions, CONTENT_OPTIONS, tagOf } from "./options.js";
import {
  commitItems,
  encodeCondition,
  locate,
  locationId,
  readSnapshot,
  versionOf,
  type AnyBucket,
  type WireItem,
  type WireLocation,
} from "./transaction.js";
import type { Transport } from "./transport.js";
import { Turn } from "./turn.js";

/** `timeoutMs` applies to each read and each commit. */
export interface TransactOptions extends CallOptions {
  /** For how long a conflict makes the function run again. Default: 60,000. */
  retryForMs?: number;
}

export interface TransactionPutOptions extends ContentOptions {
  /** Keeps what the other options leave out, as `update` does. Get the key first. */
  keepMetadata?: boolean;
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
  put<T>(bucket: Bucket<T>, key: ByteString, value: T, options?: TransactionPutOptions): void;
  /**
   * Adds to the key's integer when the transaction commits. It reads nothing, so it can't conflict. A sum out of bounds
   * makes `transact` throw a `TransactionCancelledError`. Any other use of the same key throws a `TypeError`.
   */
  add(bucket: AnyBucket, key: ByteString, by?: number | bigint, options?: AddOptions): void;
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
  written?: (WireContent & { ttl?: number }) | null;
  added?: WireItem;
}

const RETRY_FOR_MS = 60_000;
/** Without turns, the first backoff lasts up to this many failed commits, to adapt to the cluster's latency. */
const BACKOFF_COMMITS = 16;
const BACKOFF_MAX_MS = 2000;
/** The backoff is divided by the number of conflicts, up to this. A growing one would starve the losers. */
const AGING_MAX = 8;

const MIXED_ADD = "a function that adds to a key can't also read it, write it or add to it again: use get and put";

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

  const turn = new Turn(transport, options.signal);
  try {
    return await runUntilCommitted(transport, work, { ...options, retryForMs }, turn);
  } finally {
    await turn.end();
  }
}

async function runUntilCommitted<R>(
  transport: Transport,
  work: (transaction: Transaction) => R | Promise<R>,
  options: CallOptions & { retryForMs: number },
  turn: Turn,
): Promise<R> {
  const endMs = performance.now() + options.retryForMs;
  const gaveUp = `the function gave up, since its keys kept changing (retryForMs: ${options.retryForMs})`;

  let run = new Run(transport, options);
  for (let conflicts = 1; ; conflicts += 1) {
    const startedAtMs = performance.now();
    const outcome = Promise.resolve(run).then(work);
    const [settled] = await Promise.allSettled([outcome]);
    const items = run.end();
    if (settled.status === "fulfilled" && run.pendingReads > 0) {
      throw new TypeError("the function has returned before its reads: await them all; nothing was written");
    }
    if (settled.status === "fulfilled" && items.length === 0 && tagOf(settled.value).endsWith("Generator")) {
      throw new TypeError("transact can't run a generator function: use return instead of yield");
    }

    if (settled.status === "rejected" || items.every(({ op }) => op === "check")) {
      const next = await run.validate();
      if (!next) return outcome;
      if (performance.now() >= endMs) throw new ConflictError(`${gaveUp}: its reads saw different instants`);
      run = next;
      continue;
    }

    const sentAtMs = performance.now();
    try {
      await commitItems(transport, items, options, turn.ticket);
      turn.noteCommit(items);
      return settled.value;
    } catch (error) {
      if (!(error instanceof ConflictError)) throw error;

      const failed = error instanceof TransactionCancelledError ? error.failed : [];
      const changed = failed.flatMap(({ index }) => items[index] ?? []).filter(({ op }) => op !== "add");
      // Only adds have failed, and another run would ask for the same ones.
      if (failed.length > 0 && changed.length === 0) throw error;

      const backoffMs = Math.min(BACKOFF_COMMITS * (performance.now() - sentAtMs), BACKOFF_MAX_MS);
      const pauseMs = (Math.random() * backoffMs) / Math.min(conflicts, AGING_MAX);
      if (!(await turn.take(changed, 2 * (sentAtMs - startedAtMs), endMs))) {
        const isLate = performance.now() + pauseMs >= endMs;
        if (isLate) throw new TransactionCancelledError(`${gaveUp}: ${error.message}`, failed);
        await pause(pauseMs, options.signal);
      }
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
      if (state.added) throw new TypeError(MIXED_ADD);
      if (state.written !== undefined) return state.written && bucket.decode(key, { values: [state.written] });

      state.isRead = true;
      return bucket.decode(key, state.fetched ?? {});
    }) as Entries<K>;
  }

  put<T>(bucket: Bucket<T>, key: ByteString, value: T, options: TransactionPutOptions = {}): void {
    checkOptions(options, [...CONTENT_OPTIONS, "keepMetadata"]);

    const state = this.#state(bucket, key);
    const kept = options.keepMetadata ? knownContent(state) : undefined;
    // An earlier put of the same transaction has a time to live in place of an expiry time.
    const ttl = options.ttlSeconds === undefined ? kept?.ttl : ttlOf(options);
    state.written = { ...bucket.encodeUpdate(key, value, options, kept ?? undefined), ttl };
  }

  add(bucket: AnyBucket, key: ByteString, by: number | bigint = 1, options: AddOptions = {}): void {
    checkOptions(options, ADD_OPTIONS);

    const state = this.#state(bucket, key);
    if (state.isRead || state.written !== undefined) throw new TypeError(MIXED_ADD);
    state.added = encodeAdd(state.location, by, options);
  }

  delete(bucket: AnyBucket, key: ByteString): void {
    this.#state(bucket, key).written = null;
  }

  /** Refuses further reads and writes, and returns the items to commit. */
  end(): WireItem[] {
    this.#hasEnded = true;

    return [...this.#keys.values()].flatMap(({ location, fetched, isRead, written, added }): WireItem[] => {
      if (added) return [added];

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
    const id = locationId(location);
    const state = this.#keys.get(id) ?? { location };
    if (state.added) throw new TypeError(MIXED_ADD);

    this.#keys.set(id, state);
    return state;
  }
}

function knownContent({ written, isRead, fetched }: KeyState): KeyState["written"] {
  if (written !== undefined) return written;
  if (!isRead) throw new TypeError("keepMetadata needs the key's entry: get it in this transaction first");
  return fetched?.values?.find((content) => "value" in content);
}
