/**
 * Lets one client's calls on one key take effect in the order in which they started.
 *
 * Each key has a queue, whose running calls are at its front. A call joins the queues of all its keys at once, so no
 * two calls wait for each other.
 */

import { performance } from "node:perf_hooks";
import { clearTimeout, setTimeout } from "node:timers";
import { onAbort, type Deadline } from "./deadline.js";
import { RondelError } from "./errors.js";

/**
 * What a call does to a key. Consecutive reads, additions or subtractions run together. An `overwrite` leaves nothing
 * of earlier writes.
 */
export type Access = "read" | "add" | "subtract" | "overwrite" | "write";

/** The calls on a key, and whether each may use it. */
class Queue extends Map<Place, boolean> {
  /** Whether a call waits, so that no later one may join those that run. */
  hasWaiters = false;
}

/** Once an overwrite has waited this share of its time, or `BACKLOG_MS`, those right behind it replace it. */
const BACKLOG_SHARE = 1 / 4;
const BACKLOG_MS = 1000;
/** A call that starts with less of its time would only end with an unknown outcome. */
const START_SHARE_MIN = 1 / 24;

/** A call in the queues of its keys. */
export class Place {
  readonly access: Access;
  /** The number of keys for which the call waits. */
  blocked = 0;
  backlogAtMs = Infinity;
  /** Ends the wait, and tells whether a later overwrite has made the call needless. It exists while the call waits. */
  wake: ((isNeedless: boolean) => void) | undefined;
  /** The overwrites that are needless if this one succeeds. */
  #replaced: Place[] | undefined;
  readonly #queues: Map<string, Queue>;
  readonly #held: [key: string, queue: Queue][];

  /** Joins the queues of distinct keys. `wait` must follow if the place is blocked, and `leave` in any case. */
  constructor(queues: Map<string, Queue>, keys: string[], access: Access) {
    this.access = access;
    this.#queues = queues;
    this.#held = keys.map((key) => [key, this.#join(key)]);
  }

  wait(deadline: Deadline): Promise<boolean> {
    const waitMs = deadline.remainingMs - deadline.totalMs * START_SHARE_MIN;
    this.backlogAtMs = performance.now() + Math.min(BACKLOG_MS, waitMs * BACKLOG_SHARE);

    return new Promise((resolve, reject) => {
      const end = (): void => {
        this.wake = undefined;
        clearTimeout(timer);
        stopListening?.();
      };
      const giveUp = (): void => {
        end();
        const message = "earlier calls on the same key took until the deadline";
        reject(deadline.expiry() ?? new RondelError("timeout", message, { retryable: true }));
      };

      const timer = setTimeout(giveUp, deadline.expiry() ? 0 : Math.max(0, waitMs));
      const stopListening = onAbort(deadline.signal, giveUp);
      this.wake = (isNeedless) => {
        end();
        resolve(isNeedless);
      };
    });
  }

  /**
   * Runs a function of the application. Calls that start before it returns pass this one, since they may be nested in
   * it. If it is asynchronous, all later calls do.
   */
  runNesting<R>(work: () => R): R {
    const detached = this.#held.filter(([key, queue]) => this.#queues.get(key) === queue && this.#queues.delete(key));
    const result = work();

    const isPending = typeof (result as Partial<PromiseLike<unknown>> | null | undefined)?.then === "function";
    for (const [key, queue] of detached) if (!isPending && !this.#queues.has(key)) this.#queues.set(key, queue);
    return result;
  }

  leave(hasSucceeded: boolean): void {
    for (const [key, queue] of this.#held) {
      if (!queue.delete(this)) continue;
      if (this.#replaced) this.#settleReplaced(this.#replaced, queue, hasSucceeded);

      if (queue.size > 0) Place.#startFront(queue);
      else if (this.#queues.get(key) === queue) this.#queues.delete(key);
    }
  }

  #join(key: string): Queue {
    const queue = this.#queues.get(key) ?? new Queue();
    if (queue.size === 0) this.#queues.set(key, queue);

    const [first] = queue.keys();
    const mayRun = !first || (isShared(this.access) && first.access === this.access && !queue.hasWaiters);
    queue.set(this, mayRun);
    if (!mayRun) {
      this.blocked += 1;
      queue.hasWaiters = true;
    }
    return queue;
  }

  #settleReplaced(replaced: Place[], queue: Queue, hasSucceeded: boolean): void {
    const waiting = replaced.filter(({ wake }) => wake);
    if (hasSucceeded) {
      for (const place of waiting) place.wake?.(true);
      return;
    }

    const all = [...waiting, ...queue.keys()];
    queue.clear();
    for (const place of all) queue.set(place, false);
    queue.hasWaiters = true;
  }

  static #startFront(queue: Queue): void {
    const [first] = queue.keys();
    if (!first || queue.get(first)) return;

    const isBacklog = first.access === "overwrite" && performance.now() >= first.backlogAtMs;
    let starting = isBacklog || isShared(first.access) ? leadingRun(queue, first.access) : [first];
    if (isBacklog) {
      const last = starting.pop() as Place;
      last.#replaced = starting;
      for (const place of starting) queue.delete(place);
      starting = [last];
    }

    if (starting.length === queue.size) queue.hasWaiters = false;
    for (const place of starting) {
      queue.set(place, true);
      place.blocked -= 1;
      if (place.blocked === 0) place.wake?.(false);
    }
  }
}

export class KeyOrder {
  readonly #queues = new Map<string, Queue>();

  /** Runs `call` after the earlier calls on these keys. Returns `ifNeedless` instead if a later overwrite covers it. */
  async run<R>(
    keys: string[],
    access: Access,
    deadline: Deadline,
    call: (place: Place) => Promise<R>,
    ifNeedless?: R,
  ): Promise<R> {
    const place = new Place(this.#queues, keys, access);
    let hasSucceeded = false;
    try {
      const result = place.blocked > 0 && (await place.wait(deadline)) ? (ifNeedless as R) : await call(place);
      hasSucceeded = true;
      return result;
    } finally {
      place.leave(hasSucceeded);
    }
  }
}

function isShared(access: Access): boolean {
  return access !== "overwrite" && access !== "write";
}

function leadingRun(queue: Queue, access: Access): Place[] {
  const run = [];
  for (const place of queue.keys()) {
    if (place.access !== access) break;
    run.push(place);
  }
  return run;
}
