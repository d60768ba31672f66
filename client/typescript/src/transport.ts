/**
 * Retries and failover, by the rules of docs/using/errors.md.
 *
 * Invariant: once an attempt of a write has had an unknown outcome, the write ends in success or in
 * `OutcomeUnknownError`, never in a definite failure.
 */

import type { Config } from "./config.js";
import { Deadline, type CallOptions } from "./deadline.js";
import { Endpoint, type HttpRequest, type HttpResponse } from "./endpoint.js";
import { onlyResult, OutcomeUnknownError, RondelError } from "./errors.js";

/** What a request does. A `non-idempotent` one is repeated only if it certainly had no effect. */
export type Effect = "read" | "idempotent" | "non-idempotent";

/** The result of a batch item that has had no effect, and must be sent again. */
export const ASK_AGAIN = Symbol("ask again");

/** Sends `items` to one node, and returns a result for each, in order. */
export type BatchAttempt<I, R> = (items: I[], endpoint: Endpoint) => Promise<(R | RondelError | typeof ASK_AGAIN)[]>;

/** One item's progress through the attempts. */
interface ItemState<I, R> {
  item: I;
  /** The latest result. */
  result: R | RondelError;
  isDone: boolean;
  mayHaveWritten: boolean;
}

/** Codes that describe the node rather than the request. */
const NODE_FAULTS = new Set(["unavailable", "overloaded", "disk_full", "timeout", "quorum_unmet"]);

export class Transport {
  readonly #config: Config;
  readonly #endpoints: Endpoint[];
  #turn: number;

  constructor(config: Config) {
    this.#config = config;
    this.#endpoints = config.urls.map((url) => new Endpoint(url, config));
    this.#turn = Math.floor(Math.random() * config.urls.length);
  }

  get urls(): string[] {
    return [...this.#config.urls];
  }

  get attemptsMax(): number {
    return this.#config.attempts;
  }

  /** Returns a call's deadline, extended by the `waitMs` for which a long poll asks the node to wait. */
  deadline(options: CallOptions, waitMs = 0): Deadline {
    return new Deadline((options.timeoutMs ?? this.#config.timeoutMs) + waitMs, options.signal);
  }

  async request(effect: Effect, request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const attempt: BatchAttempt<HttpRequest, HttpResponse> = async (_, endpoint) => [
      await endpoint.send(request, deadline),
    ];
    return onlyResult(await this.batch(effect, [request], deadline, attempt));
  }

  /** Sends a request to the next node, and throws the error of this attempt alone. */
  async sendOnce(request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const expiry = deadline.expiry();
    if (expiry) throw expiry;

    const endpoint = this.#nextEndpoint();
    try {
      return await endpoint.send(request, deadline);
    } catch (error) {
      if (error instanceof RondelError && NODE_FAULTS.has(error.code)) endpoint.avoid();
      throw error;
    }
  }

  /** Runs `attempt` on the unfinished items until each has a final result. */
  async batch<I, R>(
    effect: Effect,
    items: readonly I[],
    deadline: Deadline,
    attempt: BatchAttempt<I, R>,
  ): Promise<(R | RondelError)[]> {
    const unserved =
      deadline.expiry() ?? new RondelError("unavailable", "no node has served the request", { retryable: true });
    const states = items.map((item): ItemState<I, R> => ({
      item,
      result: unserved,
      isDone: false,
      mayHaveWritten: false,
    }));

    let pending = states;
    let failures = 0;
    while (pending.length > 0 && !deadline.expiry()) {
      await this.#attempt(effect, pending, attempt);

      const remaining = pending.filter((state) => !state.isDone);
      const hasProgressed = remaining.length < pending.length;
      pending = remaining;
      if (hasProgressed) continue;

      failures += 1;
      if (failures >= this.#config.attempts || !(await deadline.backOff(failures))) break;
    }

    const abortion = deadline.signal?.aborted ? deadline.expiry() : undefined;
    return states.map((state) => finalResult(state, abortion));
  }

  async #attempt<I, R>(effect: Effect, pending: ItemState<I, R>[], attempt: BatchAttempt<I, R>): Promise<void> {
    const endpoint = this.#nextEndpoint();
    const items = pending.map((state) => state.item);
    const results = await attempt(items, endpoint).catch((error: unknown) => {
      if (!(error instanceof RondelError)) throw error;
      return items.map(() => error);
    });

    for (const [index, state] of pending.entries()) {
      const result = results[index] as R | RondelError | typeof ASK_AGAIN;
      if (result === ASK_AGAIN) continue;

      state.result = result;
      state.isDone = true;
      if (result instanceof RondelError) {
        state.mayHaveWritten ||= result.outcomeUnknown && effect !== "read";
        state.isDone = !result.retryable || (result.outcomeUnknown && effect === "non-idempotent");
        if (NODE_FAULTS.has(result.code)) endpoint.avoid();
      }
    }
  }

  /** Returns the next healthy node in turn, or else the one whose failure is oldest. */
  #nextEndpoint(): Endpoint {
    const nowMs = performance.now();
    const healthy = this.#endpoints.filter((endpoint) => endpoint.avoidUntilMs <= nowMs);
    this.#turn += 1;

    return (
      healthy[this.#turn % healthy.length] ??
      this.#endpoints.reduce((oldest, next) => (next.avoidUntilMs < oldest.avoidUntilMs ? next : oldest))
    );
  }
}

function finalResult<I, R>(state: ItemState<I, R>, abortion: RondelError | undefined): R | RondelError {
  if (!(state.result instanceof RondelError)) return state.result;

  const error = state.isDone ? state.result : (abortion ?? state.result);
  if (state.mayHaveWritten) return new OutcomeUnknownError(error);

  // A read changes nothing, whatever the flag of its error says.
  const { code, message, retryable, cause } = error;
  return error.outcomeUnknown ? new RondelError(code, message, { retryable, cause }) : error;
}
