/** A function's turn at the keys on which it has had conflicts. It is only advice, so it throws no errors. */

import { Deadline } from "./deadline.js";
import { asResult, RondelError } from "./errors.js";
import { stringifyJson } from "./json.js";
import { queueingAttempt, transactionRequest } from "./transaction-request.js";
import { locationId, type WireLocation } from "./transaction.js";
import type { Transport } from "./transport.js";

/** A node ignores further keys, and shortens longer times. */
const KEYS_MAX = 8;
const HOLD_MAX_MS = 5000;
const WAIT_MAX_MS = 60_000;
/** A request with less time could make a healthy node seem to have failed. */
const WAIT_MIN_MS = 1000;

/** One place in the order of transactions, for all runs of a function. */
export class Turn {
  readonly #transport: Transport;
  readonly #signal: AbortSignal | undefined;
  readonly #keys = new Map<string, WireLocation>();
  #ticket: string | undefined;
  /** A turn that is not granted yet may have begun at some of its keys. */
  #isOpen = false;
  /** Whether the cluster or the user can't have turns. */
  #isRefused = false;

  constructor(transport: Transport, signal: AbortSignal | undefined) {
    this.#transport = transport;
    this.#signal = signal;
  }

  /** The ticket for a commit, during the turn. */
  get ticket(): string | undefined {
    return this.#isOpen ? this.#ticket : undefined;
  }

  /** Waits for a turn at the earlier keys and at `changed`. Returns whether it has begun. */
  async take(changed: WireLocation[], holdMs: number, endMs: number): Promise<boolean> {
    // Two functions that kept some keys while they waited for others could block each other.
    await this.end();
    for (const location of changed) if (this.#keys.size < KEYS_MAX) this.#keys.set(locationId(location), location);

    try {
      while (this.#keys.size > 0 && !this.#isRefused && performance.now() < endMs) {
        if (await this.#ask(holdMs, endMs - performance.now())) return true;
      }
    } catch (error) {
      this.#isRefused = !asResult(error).retryable;
    }

    await this.end();
    return false;
  }

  /** A commit ends the turn at its own keys. */
  noteCommit(keys: WireLocation[]): void {
    if (this.#isOpen) for (const key of keys) this.#keys.delete(locationId(key));
  }

  /** Ends the turn, if there is one, even if the call is aborted. After a failure, it expires. */
  async end(): Promise<void> {
    const wasOpen = this.#isOpen;
    this.#isOpen = false;
    if (wasOpen && this.#keys.size > 0) await this.#send("end_turn", {}, new Deadline(HOLD_MAX_MS)).catch(asResult);
  }

  async #ask(holdMs: number, waitMs: number): Promise<boolean> {
    const deadline = new Deadline(Math.ceil(Math.min(Math.max(waitMs, WAIT_MIN_MS), WAIT_MAX_MS)), this.#signal);
    const json = await this.#send("turn", { hold_ms: Math.ceil(Math.min(holdMs, HOLD_MAX_MS)) }, deadline);

    const { ticket, granted } = (json ?? {}) as { ticket?: string; granted?: boolean };
    if (!ticket || granted === undefined) throw new RondelError("invalid_response", "the response has no turn");

    this.#ticket = ticket;
    this.#isOpen = true;
    return granted;
  }

  #send(op: "turn" | "end_turn", fields: object, deadline: Deadline): Promise<unknown> {
    const ticket = this.#ticket;
    const items = [...this.#keys.values()].map(({ type, bucket, key }) => ({ op, type, bucket, key }));
    const body = stringifyJson({ items, ticket, ...fields });

    return this.#transport.keySlots.run(ticket ? [] : [...this.#keys.keys()], deadline, async () => {
      const attempt = queueingAttempt(deadline, ticket);
      return (await this.#transport.sendOnce(transactionRequest(body, attempt), attempt)).json;
    });
  }
}
