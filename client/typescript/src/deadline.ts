/** The time limit and cancellation of one call, which all its requests share. */

import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import { positiveInteger, RondelError } from "./errors.js";

/** Options that every call takes. */
export interface CallOptions {
  /** The deadline of the call, with its retries. Batches apply it to each 256 keys, and iterators to each page. */
  timeoutMs?: number;
  /** Ends the call with the code `aborted`, or with an `OutcomeUnknownError` if a write was under way. */
  signal?: AbortSignal;
}

/** Each kind of request has its own connections, so that long waits delay no call, and calls delay no lease. */
export type PoolName = "calls" | "commits" | "locks" | "polls";

const BACKOFF_MAX_MS = 1000;

/** The calls that wait on each signal. They share one listener, since Node.js warns of a leak beyond ten. */
const abortHandlers = new WeakMap<AbortSignal, Set<(reason: unknown) => void>>();

export class Deadline {
  readonly totalMs: number;
  readonly signal: AbortSignal | undefined;
  readonly endMs: number;
  readonly pool: PoolName;

  constructor(totalMs: number, signal?: AbortSignal, pool: PoolName = "calls", endMs = performance.now() + totalMs) {
    this.totalMs = positiveInteger("timeoutMs", totalMs);
    this.signal = signal;
    this.endMs = endMs;
    this.pool = pool;
  }

  get remainingMs(): number {
    return Math.max(0, this.endMs - performance.now());
  }

  withSignal(signal: AbortSignal): Deadline {
    return new Deadline(this.totalMs, signal, this.pool, this.endMs);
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
export function pause(durationMs: number, signal?: AbortSignal, keepsProcessAlive = true): Promise<void> {
  if (signal?.aborted) return Promise.resolve();

  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      stopListening?.();
      resolve();
    };

    const stopListening = onAbort(signal, end);
    const timer = setTimeout(end, Math.max(0, durationMs));
    if (!keepsProcessAlive) timer.unref();
  });
}

/** Calls `handler` if `signal` aborts from now on. Returns the cleanup, if there is a signal. */
export function onAbort(signal: AbortSignal | undefined, handler: (reason: unknown) => void): (() => void) | undefined {
  if (!signal) return undefined;

  const handlers = abortHandlers.get(signal) ?? new Set();
  if (handlers.size === 0) signal.addEventListener("abort", runAbortHandlers);
  abortHandlers.set(signal, handlers.add(handler));

  return () => {
    handlers.delete(handler);
    if (handlers.size === 0) signal.removeEventListener("abort", runAbortHandlers);
  };
}

function runAbortHandlers(this: AbortSignal): void {
  for (const handler of abortHandlers.get(this) ?? []) handler(this.reason);
}
