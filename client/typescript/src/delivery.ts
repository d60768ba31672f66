/** One delivery of a change. It records a deferral or rejection, until the reader ends it and queues the outcome. */

import { inspect } from "node:util";
import { checkOptions } from "./options.js";

export interface RejectOptions {
  /** Why the change has failed: an `Error`, text, or whatever was thrown. */
  error?: unknown;
}

export interface DeferOptions extends RejectOptions {
  /** The delay, up to 7 days. By default it grows with the attempts, from 1 second to 10 minutes. */
  ms?: number;
}

/** An item of a poll's `defer` or `reject`. */
export interface WireFailure {
  receipt: string;
  ms?: number;
  error?: string;
}

interface Failure {
  action: "defer" | "reject";
  wire: WireFailure;
}

/** Nodes refuse a longer deferral, and with it the whole poll. */
const DEFERRAL_MAX_MS = 7 * 24 * 60 * 60 * 1000;
/** Keeps the errors of a whole page within the size limit of a request. */
const ERROR_CHARACTERS_MAX = 1000;

export class Delivery {
  readonly receipt: string;
  #failure: Failure | undefined;
  #hasEnded = false;

  constructor(receipt: string) {
    this.receipt = receipt;
  }

  defer(options: DeferOptions): void {
    checkOptions(options, ["ms", "error"]);
    this.#fail("defer", { ms: delayToWire(options.ms), error: errorToWire(options.error) });
  }

  reject(options: RejectOptions): void {
    checkOptions(options, ["error"]);
    this.#fail("reject", { error: errorToWire(options.error) });
  }

  /** Returns the last deferral or rejection, if any, and refuses later ones. */
  end(): Failure | undefined {
    this.#hasEnded = true;
    return this.#failure;
  }

  #fail(action: Failure["action"], details: Omit<WireFailure, "receipt">): void {
    if (this.#hasEnded) {
      throw new TypeError(`too late to ${action} the change: its loop has acknowledged it, moved on or ended`);
    }
    this.#failure = { action, wire: { receipt: this.receipt, ...details } };
  }
}

function delayToWire(ms: number | undefined): number | undefined {
  if (ms === undefined) return undefined;
  if (Number.isFinite(ms) && ms >= 0 && ms <= DEFERRAL_MAX_MS) return Math.ceil(ms);
  throw new RangeError(`ms must be from 0 to ${DEFERRAL_MAX_MS} (7 days), not ${ms}`);
}

function errorToWire(error: unknown): string | undefined {
  if (error === undefined) return undefined;

  const text = typeof error === "string" || error instanceof Error ? error.toString() : inspect(error);
  // Nodes refuse lone surrogates. The cut can make one, so they are replaced after it.
  return text.slice(0, ERROR_CHARACTERS_MAX).toWellFormed();
}
