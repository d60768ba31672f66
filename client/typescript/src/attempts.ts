/** The request id and attempt numbers of a put, delete or touch, by which a node refuses a late attempt. */

import { randomUUID } from "node:crypto";

export class WriteAttempts {
  #idHeaders: Record<string, string>;
  #sent = 0;

  /** Draws an id for the header `idHeader`, unless the request's body has the ids. */
  constructor(idHeader?: string) {
    this.#idHeaders = idHeader === undefined ? {} : { [idHeader]: newRequestId() };
  }

  /** Returns the headers of the next attempt. */
  next(): Record<string, string> {
    this.#sent += 1;
    return { ...this.#idHeaders, "x-rondel-attempt": String(this.#sent) };
  }

  /** Continues with the same id and count, for one of the writes that have shared a request. */
  fork(): WriteAttempts {
    const fork = new WriteAttempts();
    fork.#idHeaders = this.#idHeaders;
    fork.#sent = this.#sent;
    return fork;
  }
}

export function newRequestId(): string {
  return randomUUID().replaceAll("-", "");
}
