/** A bucket of objects. Each write carries the causal context of a read, so it replaces only what was read. */

import { ADD_OPTIONS, addAlone, encodeAdd, type AddOptions } from "./add.js";
import { BATCH_ITEMS_MAX } from "./batch.js";
import { bucketPath, displayText, toBuffer, toWire, type ByteString } from "./bytes.js";
import type { Codec } from "./codec.js";
import {
  decodeContent,
  encodeContent,
  type Content,
  type ContentOptions,
  type Term,
  type WireContent,
} from "./content.js";
import type { CallOptions, Deadline } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";
import { asResult, ConflictError, hasCode, onlyResult, positiveInteger, RondelError } from "./errors.js";
import { stringifyJson } from "./json.js";
import type { Access, Place } from "./key-order.js";
import {
  listKeys,
  queryIndex,
  type IndexMatch,
  type KeysOptions,
  type PageOptions,
  type QueryOptions,
  type TermRange,
} from "./listing.js";
import { ObjectStore, type ObjectDelete, type ObjectResult, type WireObject } from "./objects.js";
import {
  CALL_OPTIONS,
  checkArgument,
  checkGetOptions,
  checkOptions,
  CONTEXT_OPTIONS,
  PAGE_OPTIONS,
  QUORUMS,
  WRITE_OPTIONS,
} from "./options.js";
import { BucketRange, type RangeOptions } from "./range.js";
import { checkRoundTrip, keepUnknownFields } from "./round-trip.js";
import {
  DELETED,
  hasSameValue,
  mergeDescriptions,
  newestFirst,
  newestWins,
  SiblingsError,
  type Resolver,
  type Sibling,
} from "./siblings.js";
import { commitItems, type CommitOptions } from "./transaction.js";
import type { Transport } from "./transport.js";

/** A number of replicas. */
export type Quorum = number | "one" | "quorum" | "all";

/** Quorums that override the bucket's properties. */
export type Quorums = Partial<Record<"r" | "pr" | "w" | "dw" | "pw", Quorum>>;

export interface BucketOptions<T> {
  /** The bucket type. Default: `default`. */
  type?: string;
  /** Merges siblings. Without it, reading a key whose siblings differ throws a `SiblingsError`. */
  resolver?: Resolver<T>;
  /** Converts each value on its way to and from the bucket. */
  codec?: Codec<T>;
  /**
   * Reads every value as a `Uint8Array`, whatever its content type. Text needs this unless it is in UTF-8, UTF-16,
   * ASCII, ISO 8859, KOI8, Mac Roman or a single-byte Windows code page.
   */
  raw?: boolean;
  quorums?: Quorums;
}

/** The version of a key that a read has seen. */
export interface Version {
  /** The causal context. */
  context: string;
  /** The fencing token. Only consistent buckets have one. */
  token: bigint | undefined;
}

/** A key's value, with its siblings resolved. */
export interface Entry<T> extends Content<T>, Version {
  key: ByteString;
}

export interface WriteOptions extends ContentOptions, CallOptions {}

type SetManyOptions = WriteOptions & { bulk?: boolean };

export interface ContextOptions extends CallOptions {
  /** Replaces only the values of the read that gave this context. Default: the context of a new read. */
  context?: string;
}

export interface WriteResult {
  /** The fencing token of the new version. Only consistent buckets have one. */
  token: bigint | undefined;
}

/** The result for one key of a batch. */
export type KeyResult<R> = ({ ok: true; key: ByteString } & R) | { ok: false; key: ByteString; error: RondelError };

/** A read object. One whose resolver chose the delete has a context, but no entry. */
interface ResolvedObject<T> {
  entry: Entry<T> | null;
  stored?: WireContent;
}

export class Bucket<T = unknown> {
  readonly name: ByteString;
  readonly type: string;
  readonly #transport: Transport;
  readonly #path: string;
  readonly #objects: ObjectStore;
  readonly #options: BucketOptions<T>;
  /** A type's consistency never changes, so it is looked up at most once. */
  #isKnownConsistent = false;

  /** @internal */
  constructor(transport: Transport, name: ByteString, options: BucketOptions<T>) {
    checkOptions(options, ["type", "resolver", "codec", "raw", "quorums"]);
    checkOptions(options.quorums ?? {}, QUORUMS);

    this.name = name;
    this.type = options.type ?? "default";
    this.#transport = transport;
    this.#path = bucketPath(this.type, name);
    this.#objects = new ObjectStore(transport, this.type, this.#path, { ...options.quorums });
    this.#options = options;
  }

  /** Returns the key's entry, or null if it has no value. */
  async get(key: ByteString, options: CallOptions = {}): Promise<Entry<T> | null> {
    checkGetOptions(options);

    const deadline = this.#transport.deadline(options);
    const object = await this.#inOrder([key], "read", deadline, () => this.#objects.get(key, deadline));
    if (object instanceof RondelError) throw object;

    return this.#resolve(key, object).entry;
  }

  /** Replaces the key's value and siblings, with their metadata, index terms and expiry. */
  async set(key: ByteString, value: T, options: WriteOptions & ContextOptions = {}): Promise<WriteResult> {
    checkOptions(options, [...WRITE_OPTIONS, "context"]);

    const content = this.encode(value, options);
    const deadline = this.#transport.deadline(options);
    const { context } = options;
    if (context !== undefined) {
      return this.#inOrder([key], "write", deadline, () => this.#write(key, content, context, options, deadline));
    }

    const access = this.#transport.ordinaryTypes.has(this.type) ? "overwrite" : "fenced overwrite";
    const ttl = ttlOf(options);
    const overwrite = async (): Promise<WriteResult> => ({
      token: tokenOf(onlyResult(await this.#setBatch([{ key, content }], ttl, deadline))),
    });
    return this.#transport.keyOrder.run([this.#queueOf(key)], access, deadline, overwrite, { token: undefined });
  }

  /**
   * Reads the key, writes what `change` returns, and returns that. It keeps the content type, metadata, index terms
   * and expiry, unless `options` name others.
   *
   * In a consistent bucket the update is atomic, and `change` runs again after a conflict, but never after an unknown
   * outcome. In other buckets, concurrent updates become siblings.
   */
  update(key: ByteString, change: (value: T) => T | Promise<T>, options: WriteOptions & { default: T }): Promise<T>;
  update(key: ByteString, change: (value: T | null) => T | Promise<T>, options?: WriteOptions): Promise<T>;
  async update(
    key: ByteString,
    change: (value: T) => T | Promise<T>,
    options: WriteOptions & { default?: T } = {},
  ): Promise<T> {
    checkArgument("the change", change, "a function");
    checkOptions(options, [...WRITE_OPTIONS, "default"]);
    const deadline = this.#transport.deadline(options);

    const attempt = async (place: Place): Promise<{ value: T } | ConflictError> => {
      const object = onlyResult(await this.#objects.read([key], false, deadline));
      const { entry, stored } = this.#resolve(key, object);

      // `change` may modify its argument, so each run gets its own copy of the default.
      const current = entry ? entry.value : this.#copy(options.default);
      const value = await this.#transport.keyOrder.runCallback(place, deadline, () => change(current));

      // Outside the `try`, so that a ConflictError of another call inside `change` is not mistaken for this write's.
      const content = this.encodeUpdate(key, value, options, stored);

      // The new value would inherit an expiry that has passed. Only a node's clock can confirm that.
      const seemsExpired = Number(content.expires_at_ms ?? Infinity) <= Date.now();
      if (seemsExpired && onlyResult(await this.#objects.read([key], true, deadline)).status === 404)
        return attempt(place);

      try {
        await this.#write(key, content, object.vclock, options, deadline);
        return { value };
      } catch (error) {
        if (error instanceof ConflictError) return error;
        throw error;
      }
    };

    const { value } = await this.#inOrder([key], "write", deadline, (place) => {
      // The update whose turn it is may await a call that waits for this one.
      const giveWay = place.leave.bind(place, false);
      return this.#transport.updateQueues.run(this.#queueOf(key), deadline, () => attempt(place), giveWay);
    });
    return value;
  }

  /** Deletes the key's value and siblings, if it has any. A concurrent write survives. */
  async delete(key: ByteString, options: ContextOptions = {}): Promise<void> {
    checkOptions(options, CONTEXT_OPTIONS);

    const deadline = this.#transport.deadline(options);
    const { context } = options;
    const remove = (): Promise<ObjectResult[]> =>
      context === undefined ? this.#deleteBatch([key], deadline) : this.#objects.delete([{ key, context }], deadline);
    onlyResult(await this.#inOrder([key], "write", deadline, remove));
  }

  /** Lets the key's value expire `ttlSeconds` from now. Returns false if it has no value. */
  async touch(key: ByteString, ttlSeconds: number, options: CallOptions = {}): Promise<boolean> {
    checkArgument("ttlSeconds", ttlSeconds, "a number");
    const ttl = positiveInteger("ttlSeconds", ttlSeconds);
    const deadline = this.#transport.checkedDeadline(options);
    return this.#inOrder([key], `touch ${ttl}`, deadline, () => this.#objects.touch(key, ttl, deadline));
  }

  /**
   * Atomically writes `value` if the key still has the version `expected`, or has no value if that is null.
   * Until the client has found a value in the bucket, this needs the permission `riak_core.get_bucket`.
   *
   * @throws ConflictError if it does not, and a RondelError with the code `not_consistent` in an ordinary bucket.
   */
  async compareAndSet(
    key: ByteString,
    expected: Version | null,
    value: T,
    options: WriteOptions = {},
  ): Promise<WriteResult> {
    checkArgument("the key", key, "a string or a Uint8Array");
    checkOptions(options, WRITE_OPTIONS);

    const content = this.encode(value, options);
    const deadline = this.#transport.deadline(options);

    return this.#inOrder([key], "write", deadline, async () => {
      await this.#requireConsistent(expected, deadline);
      return this.#write(key, content, expected?.context, options, deadline);
    });
  }

  /**
   * Like `compareAndSet`, but without the permission to read the bucket's properties. The caller must check the
   * result: a write without a token went to an ordinary bucket, and has compared nothing.
   *
   * @internal
   */
  compareAndSetUnchecked(
    key: ByteString,
    expected: Version | null,
    value: T,
    options: WriteOptions,
  ): Promise<WriteResult> {
    const content = this.encode(value, options);
    return this.#write(key, content, expected?.context, options, this.#transport.deadline(options));
  }

  /** Atomically deletes the key if it still has the version `expected`. Throws like `compareAndSet`. */
  async compareAndDelete(key: ByteString, expected: Version, options: CallOptions = {}): Promise<void> {
    checkArgument("the key", key, "a string or a Uint8Array");
    checkArgument("the expected version", expected, "an object");
    const deadline = this.#transport.checkedDeadline(options);

    const { status } = await this.#inOrder([key], "write", deadline, async () => {
      await this.#requireConsistent(expected, deadline);
      return onlyResult(await this.#objects.delete([{ key, context: expected.context }], deadline));
    });
    if (status === 404) throw new ConflictError("the key has no value");
  }

  /**
   * Atomically adds to an integer in a consistent bucket, and returns the sum: a `bigint` only if it is no safe
   * integer. An absent key counts as 0.
   *
   * @throws TransactionCancelledError if the sum is out of bounds. After an OutcomeUnknownError, another call may add
   * twice, unless both have the same `idempotencyKey`. With one, the add is retried and counts once, and the result is
   * null if an earlier attempt or call had counted it.
   */
  add(
    key: ByteString,
    by?: number | bigint,
    options?: AddOptions & CallOptions & { idempotencyKey?: undefined },
  ): Promise<number | bigint>;
  add(key: ByteString, by: number | bigint, options: AddOptions & CommitOptions): Promise<number | bigint | null>;
  async add(
    key: ByteString,
    by: number | bigint = 1,
    options: AddOptions & CommitOptions = {},
  ): Promise<number | bigint | null> {
    checkOptions(options, [...ADD_OPTIONS, ...CALL_OPTIONS, "idempotencyKey"]);

    const item = encodeAdd({ type: this.type, bucket: toWire(this.name), key: toWire(key) }, by, options);
    const deadline = this.#transport.deadline(options);

    // Adds with bounds commute if they have one sign: only which of them fail depends on their order.
    const isBounded = options.min !== undefined || options.max !== undefined;
    const direction = by > 0 ? "raise" : "lower";
    return this.#inOrder([key], isBounded ? direction : "add", deadline, async () => {
      if (options.idempotencyKey === undefined) return addAlone(this.#transport, item, deadline);

      const timeoutMs = Math.max(1, Math.ceil(deadline.remainingMs));
      const { sums } = await commitItems(this.#transport, [item], { ...options, timeoutMs });
      return sums[0] ?? null;
    });
  }

  /** Reads any number of keys, and returns a result for each, in order. */
  async getMany(
    keys: Iterable<ByteString>,
    options: CallOptions = {},
  ): Promise<KeyResult<{ entry: Entry<T> | null }>[]> {
    checkArgument("keys", keys, "a list of keys");
    checkGetOptions(options);

    const listed = [...keys];
    const objects = await this.#inBatches(listed, listed, "read", options, (batch, deadline) =>
      this.#objects.read(batch, false, deadline),
    );
    return zip(listed, objects).map(([key, object]) => this.#readResult(key, object));
  }

  /**
   * Like `set` for any number of different keys. It is not atomic, and returns a result for each key, in order.
   * With `bulk`, the nodes replicate the values together, which saves CPU time and adds latency.
   */
  setMany(entries: Iterable<readonly [ByteString, T]>, options?: SetManyOptions): Promise<KeyResult<WriteResult>[]>;
  // eslint-disable-next-line @typescript-eslint/unified-signatures -- With a union, `keys.map(…)` infers no pairs.
  setMany(entries: Readonly<Record<string, T>>, options?: SetManyOptions): Promise<KeyResult<WriteResult>[]>;
  async setMany(
    entries: Iterable<readonly [ByteString, T]> | Readonly<Record<string, T>>,
    options: SetManyOptions = {},
  ): Promise<KeyResult<WriteResult>[]> {
    checkOptions(options, [...WRITE_OPTIONS, "bulk"]);

    const writes = pairsOf(entries).map(([key, value]) => ({
      key,
      content: this.encode(value, options),
    }));
    const distinctKeys = new Set(writes.map(({ key }) => identityOf(key)));
    if (distinctKeys.size < writes.length) throw new TypeError("setMany takes each key only once");

    const ttl = ttlOf(options);
    const keys = writes.map(({ key }) => key);
    const outcomes = await this.#inBatches(writes, keys, "write", options, (batch, deadline) =>
      this.#setBatch(batch, ttl, deadline, options.bulk),
    );
    return zip(keys, outcomes).map(([key, outcome]) =>
      outcome instanceof RondelError ? { ok: false, key, error: outcome } : { ok: true, key, token: tokenOf(outcome) },
    );
  }

  /** Like `delete` for any number of keys. It is not atomic, and returns a result for each key, in order. */
  async deleteMany(keys: Iterable<ByteString>, options: CallOptions = {}): Promise<KeyResult<unknown>[]> {
    checkArgument("keys", keys, "a list of keys");
    checkOptions(options, CALL_OPTIONS);

    const listed = [...keys];
    const distinct = new Map(listed.map((key) => [identityOf(key), key]));
    const outcomes = await this.#inBatches([...distinct.values()], listed, "write", options, (batch, deadline) =>
      this.#deleteBatch(batch, deadline),
    );

    const outcomeOf = new Map(zip([...distinct.keys()], outcomes));
    return listed.map((key) => {
      const error = outcomeOf.get(identityOf(key));
      return error instanceof RondelError ? { ok: false, key, error } : { ok: true, key };
    });
  }

  /** Returns a range of the keys or of a secondary index, without reading it yet. */
  range(options: RangeOptions = {}): BucketRange<T> {
    const quorums = { ...this.#options.quorums };
    return new BucketRange(
      { transport: this.#transport, path: this.#path, quorums, decode: this.decode.bind(this) },
      options,
    );
  }

  /** Iterates over the keys in byte order: all, or those that begin with a prefix. */
  keys(options?: KeysOptions): AsyncGenerator<ByteString>;
  keys(prefix: ByteString, options?: PageOptions): AsyncGenerator<ByteString>;
  keys(first: KeysOptions | ByteString = {}, options?: PageOptions): AsyncGenerator<ByteString> {
    const isPrefix = options !== undefined || typeof first === "string" || first instanceof Uint8Array;
    if (!isPrefix) return listKeys(this.#transport, this.#path, first);

    checkOptions(options ?? {}, PAGE_OPTIONS);
    return listKeys(this.#transport, this.#path, { ...options, prefix: first as ByteString });
  }

  /** Iterates over the matches of one term or a range in a secondary index, by term and then by key. */
  query(field: string, terms: Term | TermRange, options: QueryOptions = {}): AsyncGenerator<IndexMatch> {
    return queryIndex(this.#transport, this.#path, field, terms, options);
  }

  /** Returns the bucket's properties, such as `n_val`. */
  async properties(options: CallOptions = {}): Promise<Record<string, unknown>> {
    return this.#properties(this.#transport.checkedDeadline(options));
  }

  /** Changes the given properties, and keeps the others. */
  async setProperties(props: Record<string, unknown>, options: CallOptions = {}): Promise<void> {
    checkArgument("the properties", props, "an object");

    const request: HttpRequest = { method: "PUT", path: `${this.#path}/props`, body: stringifyJson({ props }) };
    await this.#transport.request("idempotent", request, this.#transport.checkedDeadline(options));
  }

  /** @internal */
  decode(key: ByteString, object: WireObject): Entry<T> | null {
    return this.#resolve(key, object).entry;
  }

  /** @internal */
  encode(value: T, options: ContentOptions): WireContent {
    const content = encodeContent(this.#applyCodec(value), options);
    checkRoundTrip(value, content, this.#options);
    return content;
  }

  /** @internal */
  encodeUpdate(key: ByteString, value: T, options: ContentOptions, stored: WireContent | undefined): WireContent {
    const encoded = this.#applyCodec(value);
    if (stored && encoded instanceof Uint8Array && !options.contentType && !this.#readsAsBytes(key, stored)) {
      throw new TypeError("an update that turns text or JSON into bytes needs a contentType");
    }

    const merged = stored ? keepUnknownFields(value, encoded, stored, this.#options) : encoded;
    const content = encodeContent(merged, options, stored);
    checkRoundTrip(value, content, this.#options);
    return content;
  }

  #applyCodec(value: T): unknown {
    const { codec } = this.#options;
    return codec ? codec.encode(value) : value;
  }

  #queueOf(key: ByteString): string {
    return `${this.#path}/${identityOf(key)}`;
  }

  #inOrder<R>(keys: ByteString[], access: Access, deadline: Deadline, call: (place: Place) => Promise<R>): Promise<R> {
    const queues = keys.map((key) => this.#queueOf(key));
    return this.#transport.keyOrder.run(queues.length > 1 ? [...new Set(queues)] : queues, access, deadline, call);
  }

  /** Runs each batch of `items` with its own deadline, after the earlier calls on `keys`. */
  async #inBatches<I>(
    items: I[],
    keys: ByteString[],
    access: Access,
    options: CallOptions,
    run: (batch: I[], deadline: Deadline) => Promise<ObjectResult[]>,
  ): Promise<ObjectResult[]> {
    const runAll = async (): Promise<ObjectResult[]> => {
      const results = [];
      for (const batch of batches(items)) results.push(...(await run(batch, this.#transport.deadline(options))));
      return results;
    };

    return this.#inOrder(keys, access, this.#transport.deadline(options), runAll).catch((error: unknown) => {
      const failure = asResult(error);
      return items.map(() => failure);
    });
  }

  /** Copies through the codec, if there is one, since a structured clone loses an object's class. */
  #copy(value: T | undefined): T {
    const { codec, raw = false } = this.#options;
    if (!codec || value === undefined || value === null) return structuredClone(value ?? null) as T;
    return decodeContent(encodeContent(codec.encode(value), {}), raw, "default", codec).value;
  }

  #readsAsBytes(key: ByteString, stored: WireContent): boolean {
    return decodeContent(stored, this.#options.raw ?? false, key).value instanceof Uint8Array;
  }

  async #properties(deadline: Deadline, typeProperty?: string): Promise<Record<string, unknown>> {
    const request: HttpRequest = { method: "GET", path: `${this.#path}/props`, typeProperty };
    const { json } = await this.#transport.request("read", request, deadline);
    return (json as { props: Record<string, unknown> }).props;
  }

  async #requireConsistent(expected: Version | null, deadline: Deadline): Promise<void> {
    if (expected !== null && typeof (expected as Partial<Version> | undefined)?.context !== "string") {
      throw new TypeError("the expected version must be an entry that get returned, or null");
    }

    this.#isKnownConsistent ||= (await this.#properties(deadline, "consistent=true")).consistent === true;
    if (this.#isKnownConsistent) return;

    const remedy = "use a bucket type that was created with consistent=true";
    throw new RondelError("not_consistent", `compare-and-set is not atomic in the type "${this.type}": ${remedy}`);
  }

  async #write(
    key: ByteString,
    content: WireContent,
    context: string | undefined,
    options: WriteOptions,
    deadline: Deadline,
  ): Promise<WriteResult> {
    const settings = { ttl: ttlOf(options) };
    const written = onlyResult(await this.#objects.write([{ key, content, context }], settings, deadline));
    return { token: tokenOf(written) };
  }

  #setBatch(
    writes: { key: ByteString; content: WireContent }[],
    ttl: number | undefined,
    deadline: Deadline,
    bulk?: boolean,
  ): Promise<ObjectResult[]> {
    return this.#overwrite(writes, true, deadline, (ready) => this.#objects.write(ready, { ttl, bulk }, deadline));
  }

  #deleteBatch(keys: ByteString[], deadline: Deadline): Promise<ObjectResult[]> {
    const deletes = keys.map((key) => ({ key }));
    return this.#overwrite(deletes, false, deadline, (ready) =>
      this.#objects.delete(ready as ObjectDelete[], deadline),
    );
  }

  /** Reads the contexts, and calls `send` with them. Keys that conflict start again. */
  async #overwrite<W extends { key: ByteString }>(
    writes: W[],
    includesAbsent: boolean,
    deadline: Deadline,
    send: (ready: (W & { context: string | undefined })[]) => Promise<ObjectResult[]>,
  ): Promise<ObjectResult[]> {
    const results = new Array<ObjectResult>(writes.length);

    let pending = writes.map((write, index) => ({ ...write, index }));
    for (let conflicts = 1; ; conflicts += 1) {
      const keys = pending.map(({ key }) => key);
      const ready = [];
      for (const [write, head] of zip(pending, await this.#objects.read(keys, true, deadline))) {
        if (head instanceof RondelError || (head.status === 404 && !includesAbsent)) {
          results[write.index] = head;
        } else {
          this.#isKnownConsistent ||= head.token !== undefined;
          ready.push({ ...write, context: head.vclock });
        }
      }

      for (const [{ index }, written] of zip(ready, await send(ready))) results[index] = written;

      pending = pending.filter(({ index }) => hasLostRace(results[index]));
      if (pending.length === 0 || !(await deadline.backOff(conflicts))) return results;
    }
  }

  #readResult(key: ByteString, object: WireObject | RondelError): KeyResult<{ entry: Entry<T> | null }> {
    if (object instanceof RondelError) return { ok: false, key, error: object };

    try {
      return { ok: true, key, entry: this.#resolve(key, object).entry };
    } catch (error) {
      if (error instanceof RondelError) return { ok: false, key, error };
      throw error;
    }
  }

  #resolve(key: ByteString, object: WireObject): ResolvedObject<T> {
    this.#isKnownConsistent ||= object.token !== undefined;
    return resolveObject(key, object, this.#options);
  }
}

/**
 * Decodes a read object, and merges its siblings.
 *
 * @internal
 */
export function resolveObject<T>(key: ByteString, object: WireObject, options: BucketOptions<T>): ResolvedObject<T> {
  const { raw = false, resolver, codec } = options;
  const { vclock: context = "" } = object;

  // The losers of `newestWins` leave nothing behind: no index terms, and no later expiry.
  const sorted = newestFirst(object);
  const values = resolver === newestWins ? sorted.slice(0, 1) : sorted;
  const live = values.filter((sibling) => "value" in sibling);
  const newest = live[0];
  if (!newest) return { entry: null };

  const stored = values.length === 1 ? newest : mergeDescriptions(newest, live.slice(1));
  const decode = (wire: WireContent): Content<T> => decodeContent(wire, raw, key, codec);
  const entry = Object.assign(decode(stored), { key, context, token: tokenOf(object) });
  if (values.length === 1 || values.every((sibling) => hasSameValue(newest, sibling))) return { entry, stored };

  const siblings = values.map((sibling): Sibling<T> =>
    "value" in sibling ? { ...decode(sibling), deleted: false } : { deleted: true },
  );
  if (!resolver) throw new SiblingsError(key, siblings, context);

  const value = resolver(siblings, key);
  if (value === DELETED) return { entry: null };
  if (value === undefined || value instanceof Promise) {
    throw new TypeError(`the resolver must return a value or DELETED for "${displayText(key)}", synchronously`);
  }

  return { entry: { ...entry, value }, stored };
}

export function ttlOf({ ttlSeconds }: ContentOptions): number | undefined {
  return ttlSeconds === undefined || ttlSeconds === null ? undefined : positiveInteger("ttlSeconds", ttlSeconds);
}

export function tokenOf({ token }: WireObject): bigint | undefined {
  return token === undefined ? undefined : BigInt(token);
}

function pairsOf<T>(entries: Iterable<readonly [ByteString, T]> | Record<string, T>): (readonly [ByteString, T])[] {
  if (!(Symbol.iterator in (Object(entries) as object))) {
    checkArgument("entries", entries, "an object");
    return Object.entries(entries as Record<string, T>);
  }

  const pairs = [...(entries as Iterable<readonly [ByteString, T]>)];
  for (const pair of pairs) checkArgument("each entry", pair, "a pair");
  return pairs;
}

/** Returns text that is equal for equal keys, whether they are strings or bytes. */
function identityOf(key: ByteString): string {
  return typeof key === "string" && /^[ -~]*$/.test(key) ? key : toBuffer(key).toString("latin1");
}

/** Whether other writers came first. A new context covers their values. */
function hasLostRace(result: ObjectResult | undefined): boolean {
  return hasCode(result, "conflict") || hasCode(result, "too_many_siblings");
}

function* batches<I>(items: I[]): Generator<I[]> {
  for (let start = 0; start < items.length; start += BATCH_ITEMS_MAX) yield items.slice(start, start + BATCH_ITEMS_MAX);
}

/** Pairs the items of two lists of the same length. */
function zip<A, B>(left: A[], right: B[]): [A, B][] {
  return left.map((item, index) => [item, right[index] as B]);
}
