/** A bounded pool of connections to one node. Requests wait for them in the order of their arrival. */

import type { Connection } from "./connection.js";

type Borrower = (connection: Connection) => void;

export class ConnectionPool {
  readonly #open: () => Connection;
  /** A stack, so that surplus connections stay idle until they close. */
  readonly #idle: Connection[] = [];
  readonly #waiting = new Set<Borrower>();
  #free: number;

  constructor(size: number, open: () => Connection) {
    this.#free = size;
    this.#open = open;
  }

  /** Calls `borrower` as soon as a connection is free. It must `release` that once. */
  acquire(borrower: Borrower): void {
    if (this.#free > 0 && this.#waiting.size === 0) this.#lend(borrower);
    else this.#waiting.add(borrower);
  }

  stopWaiting(borrower: Borrower): void {
    this.#waiting.delete(borrower);
  }

  release(connection: Connection, isReusable: boolean): void {
    if (isReusable) this.#idle.push(connection);
    else connection.close();

    this.#free += 1;
    // Not at once: the signal that has freed this connection may be about to abort the waiting requests too.
    // Fake timers replace `queueMicrotask`, but not promises.
    if (this.#waiting.size > 0) void Promise.resolve().then(this.#serveWaiting);
  }

  readonly #serveWaiting = (): void => {
    for (const borrower of this.#waiting) {
      if (this.#free === 0) return;

      this.#waiting.delete(borrower);
      this.#lend(borrower);
    }
  };

  #lend(borrower: Borrower): void {
    this.#free -= 1;
    borrower(this.#idle.pop() ?? this.#open());
  }
}
