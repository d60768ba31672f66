/** The time limit and cancellation of one call, which all its requests share. */

import { setTimeout as sleep } from "node:timers/promises";
import { positiveInteger, RondelError } from "./errors.js";

/** Options that every call takes. */
export interface CallOptions {
  /** The deadline of the call, with its retries. Batches apply it to each 256 keys, and iterators to each page. */
  timeoutMs?: number;
  /** Ends the call with the code `aborted`, or with an `OutcomeUnknownError` if a write was under way. */
  signal?: AbortSignal;
}

const BACKOFF_MAX_MS = 1000;

export class Deadline {
  readonly totalMs: number;
  readonly signal: AbortSignal | undefined;
  readonly #endMs: number;

  constructor(totalMs: number, signal?: AbortSignal) {
    this.totalMs = positiveInteger("timeoutMs", totalMs);
    this.signal = signal;
    this.#endMs = performance.now() + totalMs;
  }

  get remainingMs(): number {
    return Math.max(0, this.#endMs - performance.now());
  }

  /** Returns why no further request may start, if the call is aborted or late. */
  expiry(): RondelError | undefined {
    if (this.signal?.aborted) return new RondelError("aborted", "the call was aborted", { cause: this.signal.reason });
    if (this.remainingMs > 0) return undefined;
    return new RondelError("timeout", `the deadline of ${this.totalMs} ms has passed`, { retryable: true });
  }

  /** Waits with exponential backoff and jitter. Returns false at once if no time would be left for a request. */
  async backOff(failures: number): Promise<boolean> {
    const pauseMs = Math.min(BACKOFF_MAX_MS, 10 * 2 ** failures) * (0.25 + 0.75 * Math.random());
    if (pauseMs >= this.remainingMs) return false;

    await pause(pauseMs, this.signal);
    return true;
  }
}

/** Waits, and returns early if `signal` aborts. */
export async function pause(durationMs: number, signal?: AbortSignal, keepsProcessAlive = true): Promise<void> {
  try {
    await sleep(Math.max(0, durationMs), undefined, { signal, ref: keepsProcessAlive });
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}
