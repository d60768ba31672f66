/**
 * Locks: leases on keys of a consistent bucket, with the record and the timing of `rondel lock`.
 *
 * The cluster counts the TTL from when it stores a write, and the holder from when it sent that write, so the holder's
 * lease ends first. The record names its owner and send time, so a read resolves a write whose outcome is unknown.
 */

import { randomUUID } from "node:crypto";
import { hostname, uptime } from "node:os";
import type { Bucket, Entry } from "./bucket.js";
import { displayText } from "./bytes.js";
import { pause, type CallOptions } from "./deadline.js";
import { ConflictError, hasCode, positiveInteger, RondelError } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";

export interface LockOptions {
  /** How long the lock outlives a holder that has died, up to a day. Default: 10. */
  ttlSeconds?: number;
  /** How long to wait for the lock. 0 tries once. Default: forever, also through outages. */
  waitMs?: number;
  /** Ends the wait. It has no effect once the lock is held. */
  signal?: AbortSignal;
  /** A consistent bucket type. Default: `locks`. */
  type?: string;
  /** Default: `locks`. */
  bucket?: string;
}

/** The stored value of a lock. */
interface LockRecord {
  owner: string;
  host: string;
  pid: number;
  /** When the owner sent this write, by its own monotonic clock. */
  sent_ms: number;
  /** The acquisition's token. The acquiring write lacks it, since that is its own token. */
  token?: number | bigint;
}

/** A stored version of the lock that names this holder. */
interface Grant {
  token: bigint;
  sentMs: number;
}

/** What a read of the lock finds. It has a grant only if the lock is this holder's. */
interface LockState {
  entry: Entry<Uint8Array> | null;
  holder: string;
  grant?: Grant;
}

const TTL_MAX_SECONDS = 24 * 60 * 60;
const RETRY_PAUSE_MS = 50;

/** Some systems count their uptime in whole seconds. */
const UPTIME_STEP_MS = 1000;

/** Grows while the machine is suspended: its uptime runs on, but the monotonic clock stops. */
function clockGapMs(): number {
  return uptime() * 1000 - performance.now();
}

/** A held lock, which is renewed in the background until `release`. */
export class Lock {
  /** The fencing token. It is higher for each new holder, and renewals do not change it. */
  readonly token: bigint;
  readonly #lease: Lease;
  readonly #loss = new AbortController();
  readonly #stop = new AbortController();
  readonly #renewals: Promise<void>;
  #grant: Grant;
  #expiry: NodeJS.Timeout | undefined;
  #lastError: unknown;
  #clockGapAtGrantMs = clockGapMs();

  /** @internal */
  constructor(lease: Lease, grant: Grant) {
    this.token = grant.token;
    this.#lease = lease;
    this.#grant = grant;
    this.#renewals = this.#keepRenewing();
  }

  /** Aborts, with the code `lock_lost`, if the lock is replaced, or three quarters of its TTL pass without a renewal. */
  get signal(): AbortSignal {
    // Timers are late after a blocked event loop, so consult the clock too.
    if (performance.now() >= this.#safeUntilMs()) this.#expire();
    return this.#loss.signal;
  }

  /** Stops the renewals, and deletes the lock if it is still this holder's. If that fails, the lock expires. */
  async release(): Promise<void> {
    this.#stop.abort();
    clearTimeout(this.#expiry);

    await this.#renewals;
    await this.#lease.release();
  }

  async #keepRenewing(): Promise<void> {
    const { signal } = this.#stop;
    const isStopped = (): boolean => signal.aborted;

    while (!isStopped()) {
      clearTimeout(this.#expiry);
      this.#expiry = setTimeout(this.#expire.bind(this), this.#safeUntilMs() - performance.now()).unref();

      const dueMs = this.#grant.sentMs + this.#lease.ttlMs / 3;
      await pause(Math.max(RETRY_PAUSE_MS, dueMs - performance.now()), signal, false);
      if (performance.now() >= this.#safeUntilMs()) this.#expire();
      if (isStopped()) return;

      try {
        const gapMs = clockGapMs();
        const renewed = await this.#lease.renew(this.#grant, signal);
        if (renewed) {
          this.#grant = renewed;
          this.#clockGapAtGrantMs = gapMs;
        } else {
          this.#lose("was deleted or replaced by another client");
        }
      } catch (error) {
        this.#lastError = error;
      }
    }
  }

  #safeUntilMs(): number {
    const suspendedMs = Math.max(0, clockGapMs() - this.#clockGapAtGrantMs - UPTIME_STEP_MS);
    return this.#grant.sentMs + (this.#lease.ttlMs * 3) / 4 - suspendedMs;
  }

  #expire(): void {
    this.#lose("could not be renewed in time", this.#lastError);
  }

  #lose(reason: string, cause?: unknown): void {
    if (this.#stop.signal.aborted) return;

    this.#stop.abort();
    clearTimeout(this.#expiry);
    this.#loss.abort(new RondelError("lock_lost", `the lock "${this.#lease.name}" ${reason}`, { cause }));
  }
}

/**
 * One contender's requests for a lock.
 *
 * @internal
 */
export class Lease {
  readonly name: string;
  readonly ttlMs: number;
  readonly #bucket: Bucket<Uint8Array>;
  readonly #owner = randomUUID().replaceAll("-", "");
  #mayHaveWritten = false;

  constructor(bucket: Bucket<Uint8Array>, name: string, ttlSeconds = 10) {
    this.name = name;
    this.ttlMs = positiveInteger("ttlSeconds", ttlSeconds, TTL_MAX_SECONDS) * 1000;
    this.#bucket = bucket;
  }

  async acquire({ waitMs = Infinity, signal }: LockOptions): Promise<Lock> {
    if (!(waitMs >= 0)) throw new RangeError(`waitMs must be 0 or more, not ${waitMs}`);
    const endMs = performance.now() + waitMs;

    for (;;) {
      try {
        return new Lock(this, await this.#tryAcquire(signal));
      } catch (error) {
        const canWait = error instanceof RondelError && (error.retryable || error.outcomeUnknown);
        if (!canWait || performance.now() >= endMs) {
          // A failed attempt may have taken the lock. If this cleanup fails too, the lock expires.
          await this.release().catch(() => undefined);
          throw this.#explain(error);
        }
      }

      // The pause is random, so that waiters take turns.
      await pause(Math.min(50 + 200 * Math.random(), endMs - performance.now()), signal);
    }
  }

  /** Returns a newer grant, or undefined if the lock no longer stems from the acquisition of `held`. */
  async renew(held: Grant, signal: AbortSignal): Promise<Grant | undefined> {
    const { entry, grant } = await this.#read(signal);
    if (grant?.token !== held.token) return undefined;
    return grant.sentMs > held.sentMs ? grant : this.#write(entry, held.token, signal);
  }

  async release(): Promise<void> {
    // A renewal that was abandoned may still land, and make the first delete conflict.
    for (let attempts = 1; this.#mayHaveWritten; attempts += 1) {
      try {
        const { entry, grant } = await this.#read();
        if (entry && grant) await this.#bucket.compareAndDelete(this.name, entry, this.#callOptions());
        this.#mayHaveWritten = false;
      } catch (error) {
        if (attempts === 3) throw error;
      }
    }
  }

  /** Takes the lock if it is free, or if an earlier attempt has taken it. At least half of the granted lease is left. */
  async #tryAcquire(signal: AbortSignal | undefined): Promise<Grant> {
    const heldBy = (holder: string): RondelError =>
      new RondelError("lock_held", `the lock "${this.name}" is held by ${holder}`, { retryable: true });

    const { entry, grant, holder } = await this.#read(signal);
    if (entry && !grant) throw heldBy(holder);

    const granted = await this.#write(entry, grant?.token, signal).catch((error: unknown) => {
      throw error instanceof ConflictError ? heldBy("another client") : error;
    });
    if (performance.now() < granted.sentMs + this.ttlMs / 2) return granted;
    throw new RondelError("timeout", "the cluster took over half of the lock's TTL to answer", { retryable: true });
  }

  async #read(signal?: AbortSignal): Promise<LockState> {
    const entry = await this.#bucket.get(this.name, this.#callOptions(signal));
    if (entry && entry.token === undefined) throw this.#notConsistent();

    const record = entry && parseRecord(entry.value);
    if (entry?.token === undefined || !record) return { entry, holder: "a value that is not a lock" };

    const holder = `process ${record.pid} on ${record.host}`;
    if (record.owner !== this.#owner) return { entry, holder };
    return { entry, holder, grant: { token: BigInt(record.token ?? entry.token), sentMs: record.sent_ms } };
  }

  /** Creates the lock, or replaces the version `expected` of the acquisition that has `token`. */
  async #write(expected: Entry<Uint8Array> | null, token: bigint | undefined, signal?: AbortSignal): Promise<Grant> {
    const sentMs = Math.floor(performance.now());
    const record: LockRecord = { owner: this.#owner, host: hostname(), pid: process.pid, sent_ms: sentMs, token };
    const value = new TextEncoder().encode(stringifyJson(record));
    const options = { ...this.#callOptions(signal), contentType: "application/json", ttlSeconds: this.ttlMs / 1000 };

    this.#mayHaveWritten = true;
    const written = await this.#bucket.compareAndSetUnchecked(this.name, expected, value, options);
    if (written.token === undefined) throw this.#notConsistent();
    return { token: token ?? written.token, sentMs };
  }

  /** The timeout leaves room for several attempts to renew the lease. */
  #callOptions(signal?: AbortSignal): CallOptions {
    return { timeoutMs: Math.min(10_000, Math.max(500, Math.round(this.ttlMs / 6))), signal };
  }

  #explain(error: unknown): unknown {
    if (!hasCode(error, "unknown_bucket_type")) return error;

    const command = `rondel bucket-type create ${this.#bucket.type} consistent=true --activate`;
    return new RondelError("unknown_bucket_type", `locks need their bucket type: run \`${command}\``, { cause: error });
  }

  #notConsistent(): RondelError {
    return new RondelError("not_consistent", `locks need a consistent bucket type, and "${this.#bucket.type}" is not`);
  }
}

function parseRecord(bytes: Uint8Array): LockRecord | undefined {
  try {
    const record = parseJson(displayText(bytes)) as Partial<LockRecord> | null;
    return typeof record?.owner === "string" ? (record as LockRecord) : undefined;
  } catch {
    return undefined;
  }
}
