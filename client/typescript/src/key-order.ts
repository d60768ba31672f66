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
 * What a call does to a key. An overwrite leaves nothing of earlier writes, and a fenced one returns a token. Calls of
 * any other kind but `write` commute with their like, so those run together.
 */
export type Access =
  "read" | "add" | "raise" | "lower" | `touch ${number}` | "overwrite" | "fenced overwrite" | "write";

/** The calls on a key, and whether each may use it. */
class Queue extends Map<Place, boolean> {
  /** Whether a call waits, so that no later one may join those that run. */
  hasWaiters = false;
}

/** Once an overwrite has waited this share of its time, or `BACKLOG_MS`, those behind it replace it. */
const BACKLOG_SHARE = 1 / 4;
const BACKLOG_MS = 1000;
/** A call that starts with less of its time would only end with an unknown outcome. */
const START_SHARE_MIN = 1 / 24;
/** A read goes ahead after this share of its time. The writes that it passes have not been acknowledged. */
const READ_WAIT_SHARE = 1 / 2;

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
    const isRead = this.access === "read";
    const waitMs = deadline.remainingMs - deadline.totalMs * (isRead ? 1 - READ_WAIT_SHARE : START_SHARE_MIN);

    // A replaced write has no token, so a fenced one is replaced only to save it from a timeout.
    const backlogMs = this.access === "overwrite" ? BACKLOG_MS : Infinity;
    this.backlogAtMs = performance.now() + Math.min(backlogMs, waitMs * BACKLOG_SHARE);

    return new Promise((resolve, reject) => {
      const end = (): void => {
        this.wake = undefined;
        clearTimeout(timer);
        stopListening?.();
      };
      const giveUp = (): void => {
        end();
        const expiry = deadline.expiry();
        if (isRead && !expiry) {
          this.leave(false);
          resolve(false);
          return;
        }

        const message = "earlier calls on the same key took until the deadline";
        reject(expiry ?? new RondelError("timeout", message, { retryable: true }));
      };

      const timer = setTimeout(giveUp, deadline.expiry() ? 0 : Math.max(0, waitMs));
      const stopListening = onAbort(deadline.signal, giveUp);
      this.wake = (isNeedless) => {
        end();
        resolve(isNeedless);
      };
    });
  }

  /** Lets later calls proceed. A second call does nothing. */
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

    moveToFront(queue, waiting);
    queue.hasWaiters = true;
  }

  static #startFront(queue: Queue): void {
    const [first] = queue.keys();
    if (!first || queue.get(first)) return;

    const isBacklog = isOverwrite(first.access) && performance.now() >= first.backlogAtMs;
    const run = isBacklog || isShared(first.access) ? leadingRun(queue, first.access) : [first];
    let starting = run.filter(({ access }) => access === first.access);
    if (starting.length < run.length) moveToFront(queue, starting);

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
  /** The calls that wait for a function of the application. */
  readonly #inCallbacks = new Set<Place>();
  /** Counts the calls that had to wait. */
  #waits = 0;

  /** Runs `call` after the earlier calls on these keys. Returns `ifNeedless` instead if a later overwrite covers it. */
  async run<R>(
    keys: string[],
    access: Access,
    deadline: Deadline,
    call: (place: Place) => Promise<R>,
    ifNeedless?: R,
  ): Promise<R> {
    const place = new Place(this.#queues, keys, access);
    if (place.blocked > 0) {
      this.#waits += 1;
      for (const calling of this.#inCallbacks) calling.leave(false);
      this.#inCallbacks.clear();
    }

    let hasSucceeded = false;
    try {
      const result = place.blocked > 0 && (await place.wait(deadline)) ? (ifNeedless as R) : await call(place);
      hasSucceeded = true;
      return result;
    } finally {
      place.leave(hasSucceeded);
    }
  }

  /**
   * Runs a function of the application for the call at `place`. An asynchronous one may await a call that waits for this
   * one. So the call gives up its place once any new call must wait, or the function takes long.
   */
  async runCallback<R>(place: Place, deadline: Deadline, callback: () => R | PromiseLike<R>): Promise<R> {
    const waitsBefore = this.#waits;
    const result = callback();
    if (typeof (result as Partial<PromiseLike<R>> | null | undefined)?.then !== "function") return result;

    if (this.#waits > waitsBefore) place.leave(false);
    this.#inCallbacks.add(place);
    const timer = setTimeout(place.leave.bind(place, false), Math.min(BACKLOG_MS, deadline.totalMs * BACKLOG_SHARE));
    try {
      return await result;
    } finally {
      clearTimeout(timer);
      this.#inCallbacks.delete(place);
    }
  }
}

function isOverwrite(access: Access): boolean {
  return access === "overwrite" || access === "fenced overwrite";
}

function isShared(access: Access): boolean {
  return !isOverwrite(access) && access !== "write";
}

/** Returns the first calls of this kind, and the reads between them. If those kept their places, a busy key would fall behind. */
function leadingRun(queue: Queue, access: Access): Place[] {
  const run = [];
  for (const place of queue.keys()) {
    if (place.access !== access && place.access !== "read") break;
    run.push(place);
  }
  return run;
}

/** No call of the queue may be running. */
function moveToFront(queue: Queue, places: Place[]): void {
  const all = [...places, ...queue.keys()];
  queue.clear();
  for (const place of all) queue.set(place, false);
}
