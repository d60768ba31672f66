/**
 * Lets one client's updates of a contended key take turns. If they raced, only one of each round could succeed.
 *
 * Compare-and-set alone makes updates atomic, so one may go out of turn. That also ends a deadlock of nested updates.
 */

import { onAbort, pause, type Deadline } from "./deadline.js";
import { ConflictError } from "./errors.js";

type Attempt<R> = () => Promise<R | ConflictError>;

export class UpdateQueues {
  /** For each contended key, the end of the last update in its queue. */
  readonly #tails = new Map<string, Promise<unknown>>();

  /** Repeats `attempt` until it has no conflict. A key gets a queue only after a conflict. */
  async run<R>(key: string, deadline: Deadline, attempt: Attempt<R>, beforeWaiting: () => void): Promise<R> {
    if (!this.#tails.has(key)) {
      const first = await attempt();
      if (!(first instanceof ConflictError)) return first;
    }

    if (this.#tails.has(key)) beforeWaiting();
    const previous = this.#tails.get(key) ?? deadline.backOff(1);
    const result = awaitTurn(previous, deadline).then(() => repeat(attempt, deadline));
    const tail = result.catch(() => undefined);
    this.#tails.set(key, tail);

    await tail;
    if (this.#tails.get(key) === tail) this.#tails.delete(key);
    return result;
  }
}

async function repeat<R>(attempt: Attempt<R>, deadline: Deadline): Promise<R> {
  for (let conflicts = 2; ; conflicts += 1) {
    const result = await attempt();
    if (!(result instanceof ConflictError)) return result;
    if (!(await deadline.backOff(conflicts))) throw result;
  }
}

/** Waits for `previous`, but for at most half of the remaining time. */
async function awaitTurn(previous: Promise<unknown>, deadline: Deadline): Promise<void> {
  const waiting = new AbortController();
  const wake = (): void => {
    waiting.abort();
  };
  const stopListening = onAbort(deadline.signal, wake);
  void previous.then(wake);

  if (!deadline.expiry()) await pause(deadline.remainingMs / 2, waiting.signal);
  stopListening?.();
}
