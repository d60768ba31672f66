/** The entry point: a client, which hands out buckets, CRDTs, feeds, locks and search indexes. */

import { Bucket, type BucketOptions } from "./bucket.js";
import { fromWire, pathSegment, type ByteString, type WireBytes } from "./bytes.js";
import type { FeedOptions } from "./change.js";
import { resolveConfig, type ConnectOptions } from "./config.js";
import {
  Counter,
  GrowOnlySet,
  HyperLogLog,
  ObservedRemoveMap,
  ObservedRemoveSet,
  type DataTypeOptions,
} from "./data-types.js";
import type { CallOptions } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { Feed, listFeeds, type FeedStatus } from "./feed.js";
import { stringifyJson } from "./json.js";
import { Lease, type Lock, type LockOptions } from "./lock.js";
import { Run, transact, type BucketKeys, type Entries, type Transaction, type TransactOptions } from "./optimistic.js";
import { CALL_OPTIONS, checkArgument, checkOptions, warnOnce } from "./options.js";
import { SearchIndex } from "./search.js";
import { commitItems, encodeItem, type CommitOptions, type Committed, type TransactionItem } from "./transaction.js";
import { Transport } from "./transport.js";

/** A MapReduce job in Riak's JSON format. */
export interface MapReduceJob {
  inputs: unknown;
  /** The phases, such as `{ map: { source: "(object) => [object.key]" } }`. */
  query: readonly Record<string, unknown>[];
  /** The server's time limit in milliseconds. Default: 60,000. */
  timeout?: number;
}

/** How much longer than a job's own time limit the client waits, so that the server's error arrives first. */
const JOB_GRACE_MS = 10_000;

/**
 * Returns a client for the HTTP listeners at `urls`. It connects on first use, and needs no closing.
 *
 * The default is the first of `RONDEL_URL`, `RONDEL_PROFILE`, `./rondel-dev/cluster.json`, the default profile, and
 * `http://127.0.0.1:8098`.
 */
export function connect(options?: ConnectOptions): Client;
export function connect(urls: string | readonly string[] | undefined, options?: ConnectOptions): Client;
export function connect(first?: string | readonly string[] | ConnectOptions, options: ConnectOptions = {}): Client {
  if (first instanceof URL) return connect(first.href, options);

  const hasUrls = first === undefined || typeof first === "string" || Array.isArray(first);
  if (!hasUrls && Object.keys(options).length > 0) throw new TypeError("the URLs must be a string or an array");

  const config = hasUrls ? resolveConfig(first, options) : resolveConfig(undefined, first as ConnectOptions);
  return new Client(new Transport(config));
}

/** A connection to a cluster. Share one within a process: it pools connections, and remembers failed nodes. */
export class Client {
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** The URLs of the nodes: those given, and then those discovered. */
  get urls(): string[] {
    return this.#transport.membership.urls;
  }

  /** Returns a bucket whose values have the type `T`. Only a `codec` checks that type. */
  bucket<T = unknown>(name: ByteString, options: BucketOptions<T> = {}): Bucket<T> {
    return new Bucket(this.#transport, name, options);
  }

  /** Returns the names of a bucket type's buckets that have keys. */
  async buckets(options: CallOptions & { type?: string } = {}): Promise<ByteString[]> {
    checkOptions(options, ["type", ...CALL_OPTIONS]);

    const path = `/types/${pathSegment(options.type ?? "default", "a bucket type")}/buckets`;
    const request: HttpRequest = {
      method: "GET",
      path,
      query: { buckets: true },
      isLongRunning: true,
      isWaiting: true,
    };

    const { json } = await this.#transport.request("read", request, this.#transport.deadline(options));
    return (json as { buckets: WireBytes[] }).buckets.map(fromWire);
  }

  counter(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): Counter {
    return new Counter(this.#transport, "counter", bucket, key, options);
  }

  /** @deprecated This stores nothing. Use `crdtSet` for a set, or `bucket(name).set(key, value)` to store a value. */
  set(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): ObservedRemoveSet {
    const advice = "use client.crdtSet() for a set, or client.bucket(name).set(key, value) to store a value";
    warnOnce(`client.set() stores nothing, and is deprecated: ${advice}`);
    return this.crdtSet(bucket, key, options);
  }

  crdtSet(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): ObservedRemoveSet {
    return new ObservedRemoveSet(this.#transport, "set", bucket, key, options);
  }

  gset(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): GrowOnlySet {
    return new GrowOnlySet(this.#transport, "gset", bucket, key, options);
  }

  hll(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): HyperLogLog {
    return new HyperLogLog(this.#transport, "hll", bucket, key, options);
  }

  map(bucket: ByteString, key: ByteString, options: DataTypeOptions = {}): ObservedRemoveMap {
    return new ObservedRemoveMap(this.#transport, "map", bucket, key, options);
  }

  searchIndex(name: string): SearchIndex {
    return new SearchIndex(this.#transport, name);
  }

  /** Returns a change feed, which need not exist yet. Reads do not check the type `T` of its values. */
  feed<T = unknown>(name: string, options: FeedOptions<T> = {}): Feed<T> {
    return new Feed(this.#transport, name, options);
  }

  /** Returns the change feeds that the user may see. */
  feeds(options: CallOptions = {}): Promise<FeedStatus[]> {
    return listFeeds(this.#transport, options);
  }

  /**
   * Runs `work` as a serializable transaction, and returns its result. An exception aborts it. After a conflict `work`
   * waits for its turn and runs again, so it must have no side effects.
   *
   * @throws ConflictError if it gives up after `retryForMs`.
   */
  transact<R>(work: (transaction: Transaction) => R | Promise<R>, options: TransactOptions = {}): Promise<R> {
    return transact(this.#transport, work, options);
  }

  /** Applies all items atomically, or throws a `TransactionCancelledError` if a condition is false. */
  async commit(items: readonly TransactionItem[], options: CommitOptions = {}): Promise<Committed> {
    checkArgument("the items", items, "an array");
    checkOptions(options, ["idempotencyKey", ...CALL_OPTIONS]);
    return commitItems(this.#transport, items.map(encodeItem), options);
  }

  /** Returns the entry or null of each `[bucket, key]`, as they all were at one instant. */
  async readTogether<const K extends BucketKeys>(keys: K, options: CallOptions = {}): Promise<Entries<K>> {
    checkOptions(options, CALL_OPTIONS);
    return new Run(this.#transport, options).getMany(keys);
  }

  /** Waits for a lock, and returns it. After `waitMs` it throws, with the code `lock_held` if another client has it. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions(options, ["ttlSeconds", "waitMs", "signal", "type", "bucket"]);

    const type = options.type ?? "locks";
    const bucket = new Bucket<Uint8Array>(this.#transport.forLocks(), options.bucket ?? "locks", { type, raw: true });
    return new Lease(bucket, name, options.ttlSeconds).acquire(options);
  }

  /** Runs `work` under a lock, and releases it. Throws with the code `lock_lost` if the lease ended before `work`. */
  async withLock<R>(name: string, work: (lock: Lock) => R | Promise<R>, options: LockOptions = {}): Promise<R> {
    checkArgument("the work", work, "a function");

    const lock = await this.lock(name, options);
    try {
      const result = await work(lock);
      lock.signal.throwIfAborted();
      return result;
    } finally {
      // A lock that can't be deleted expires, so that failure must not hide the outcome of `work`.
      await lock.release().catch(() => undefined);
    }
  }

  /** Runs a job, and returns all its results: a list, or a list for each phase if several are kept. */
  async mapReduce<R = unknown>(job: MapReduceJob, options: CallOptions = {}): Promise<R[]> {
    checkArgument("the job", job, "an object");
    checkOptions(options, CALL_OPTIONS);

    const timeoutMs = options.timeoutMs ?? (job.timeout ?? 60_000) + JOB_GRACE_MS;
    const request: HttpRequest = {
      method: "POST",
      path: "/mapred",
      body: stringifyJson(job),
      isLongRunning: true,
      isWaiting: true,
    };

    const { json } = await this.#transport.request(
      "read",
      request,
      this.#transport.deadline({ ...options, timeoutMs }),
    );
    return json as R[];
  }
}
