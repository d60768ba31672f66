/** Limits the commits and turns that are under way for each key, so that a hot key leaves connections for others. */

import { onAbort, type Deadline } from "./deadline.js";
import { RondelError } from "./errors.js";

const KEY_SLOTS = 8;
/** A request that starts at the last moment would only end with an unknown outcome. */
const WAIT_SHARE = 0.9;

export class KeySlots {
  /** The callbacks that admit each key's requests, by arrival. The first `KEY_SLOTS` have a slot. */
  readonly #queues = new Map<string, (() => void)[]>();

  /** Runs `send` with a slot for each key. It takes them in sorted order, which rules out deadlocks. */
  async run<R>(keys: string[], deadline: Deadline, send: () => Promise<R>): Promise<R> {
    const releases: (() => void)[] = [];
    try {
      for (const key of [...new Set(keys)].sort()) {
        const admission = new Promise<void>((admit) => releases.push(this.#join(key, admit)));
        if (Number(this.#queues.get(key)?.length) > KEY_SLOTS) await within(deadline, admission);
      }
      return await send();
    } finally {
      for (const release of releases) release();
    }
  }

  /** Returns the function that leaves the queue. */
  #join(key: string, admit: () => void): () => void {
    const queue = this.#queues.get(key) ?? [];
    this.#queues.set(key, queue);
    queue.push(admit);

    return () => {
      queue.splice(queue.indexOf(admit), 1);
      queue[KEY_SLOTS - 1]?.();
      if (queue.length === 0) this.#queues.delete(key);
    };
  }
}

async function within(deadline: Deadline, admission: Promise<void>): Promise<void> {
  const { promise: expiry, resolve: expire } = Promise.withResolvers<unknown>();
  const timer = setTimeout(expire, deadline.expiry() ? 0 : deadline.remainingMs * WAIT_SHARE);
  const stopListening = onAbort(deadline.signal, expire);

  const isAdmitted = await Promise.race([admission.then(() => true), expiry.then(() => false)]);
  clearTimeout(timer);
  stopListening?.();
  if (isAdmitted) return;

  const message = "earlier transactions on the same key took until the deadline";
  throw deadline.expiry() ?? new RondelError("timeout", message, { retryable: true });
}
