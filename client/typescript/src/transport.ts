/**
 * Retries and failover, by the rules of docs/reference/limits.md.
 *
 * Invariant: once an attempt of a write has had an unknown outcome, the write ends in success or in
 * `OutcomeUnknownError`, never in a definite failure.
 */

import { ASK_AGAIN } from "./batch.js";
import { Coalescer } from "./coalescer.js";
import type { Config } from "./config.js";
import { Deadline, type CallOptions, type PoolName } from "./deadline.js";
import type { Endpoint, HttpRequest, HttpResponse } from "./endpoint.js";
import { asResult, onlyResult, OutcomeUnknownError, RondelError } from "./errors.js";
import { MissingRouteError } from "./http-errors.js";
import { KeyOrder } from "./key-order.js";
import { KeySlots } from "./key-slots.js";
import { Membership } from "./membership.js";
import { CALL_OPTIONS, checkOptions } from "./options.js";
import { UpdateQueues } from "./update-queues.js";

/** What a request does. A `non-idempotent` one is repeated only if it certainly had no effect. */
export type Effect = "read" | "idempotent" | "non-idempotent";

/** Sends `items` to one node, and returns a result for each, in order. */
export type BatchAttempt<I, R> = (items: I[], endpoint: Endpoint) => Promise<(R | RondelError | typeof ASK_AGAIN)[]>;

/** One item's progress through the attempts. */
interface ItemState<I, R> {
  item: I;
  /** The latest result, if a node has given one. */
  result: R | RondelError | undefined;
  isDone: boolean;
  mayHaveWritten: boolean;
}

export class Transport {
  readonly membership: Membership;
  readonly coalescer = new Coalescer(this);
  readonly updateQueues = new UpdateQueues();
  readonly keySlots = new KeySlots();
  readonly keyOrder = new KeyOrder();
  /** The bucket types that are known not to be consistent. */
  readonly ordinaryTypes = new Set(["default"]);
  readonly #config: Config;
  readonly #pool: PoolName;

  constructor(config: Config, membership = new Membership(config), pool: PoolName = "calls") {
    this.membership = membership;
    this.#config = config;
    this.#pool = pool;
  }

  /** Returns a transport to the same nodes, over the connections that are reserved for locks. */
  forLocks(): Transport {
    return new Transport(this.#config, this.membership, "locks");
  }

  get mergesCalls(): boolean {
    return this.#config.merge;
  }

  get attemptsMax(): number {
    return this.#config.attempts;
  }

  /** Returns a call's deadline, extended by the `waitMs` for which a long poll asks the node to wait. */
  deadline(options: CallOptions, waitMs = 0): Deadline {
    const totalMs = (options.timeoutMs ?? this.#config.timeoutMs) + waitMs;
    return new Deadline(totalMs, options.signal, waitMs > 0 ? "polls" : this.#pool);
  }

  /** Returns the deadline of a call that takes no further options. */
  checkedDeadline(options: CallOptions): Deadline {
    checkOptions(options, CALL_OPTIONS);
    return this.deadline(options);
  }

  async request(effect: Effect, request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const sent = { ...request, effect };
    const attempt: BatchAttempt<HttpRequest, HttpResponse> = async (_, endpoint) => [
      await endpoint.send(sent, deadline),
    ];
    return onlyResult(await this.batch(effect, [request], deadline, attempt));
  }

  /** Sends a request to the next node that knows it, and throws the error of this attempt alone. */
  async sendOnce(request: HttpRequest, deadline: Deadline, outdated: Endpoint[] = []): Promise<HttpResponse> {
    const expiry = deadline.expiry();
    if (expiry) throw expiry;

    const endpoint = this.membership.next(outdated);
    try {
      return await endpoint.send(request, deadline);
    } catch (error) {
      const tried = [...outdated, endpoint];
      const hasOther = error instanceof MissingRouteError && this.membership.hasLiveNodeBesides(tried);
      if (!hasOther) throw this.#finalIfPermanent(asResult(error));
      return this.sendOnce(request, deadline, tried);
    }
  }

  /** Runs `attempt` on the unfinished items until each has a final result. */
  async batch<I, R>(
    effect: Effect,
    items: readonly I[],
    deadline: Deadline,
    attempt: BatchAttempt<I, R>,
  ): Promise<(R | RondelError)[]> {
    const states = items.map((item): ItemState<I, R> => ({
      item,
      result: undefined,
      isDone: false,
      mayHaveWritten: false,
    }));

    const outdated: Endpoint[] = [];
    let pending = states;
    let failures = 0;
    let endpoint: Endpoint | undefined;
    while (pending.length > 0 && !deadline.expiry()) {
      endpoint = this.membership.next(outdated, endpoint);
      try {
        const results = await attempt(
          pending.map((state) => state.item),
          endpoint,
        );
        for (const [index, state] of pending.entries()) record(effect, state, results[index] as R);
      } catch (error) {
        if (error instanceof MissingRouteError) {
          outdated.push(endpoint);
          if (this.membership.hasLiveNodeBesides(outdated)) continue;
        }
        const failure = this.#finalIfPermanent(asResult(error));
        for (const state of pending) record(effect, state, failure);
      }

      const remaining = pending.filter((state) => !state.isDone);
      const hasProgressed = remaining.length < pending.length;
      pending = remaining;
      if (hasProgressed) continue;

      failures += 1;
      if (failures >= this.#config.attempts || !(await deadline.backOff(failures))) break;
    }

    return states.map((state) => finalResult(state, deadline));
  }

  /** No wait mends a failure of TLS, so it is retryable only while another node may be set up correctly. */
  #finalIfPermanent(error: RondelError): RondelError {
    if (error.code !== "tls" || this.membership.hasLiveNodeBesides([])) return error;
    return new RondelError(error.code, error.message, { cause: error.cause });
  }
}

function record<I, R>(effect: Effect, state: ItemState<I, R>, result: R | RondelError | typeof ASK_AGAIN): void {
  if (result === ASK_AGAIN) return;

  state.result = result;
  state.isDone = true;
  if (result instanceof RondelError) {
    state.mayHaveWritten ||= result.outcomeUnknown && effect !== "read";
    state.isDone = !result.retryable || (result.outcomeUnknown && effect === "non-idempotent");
  }
}

function finalResult<I, R>(state: ItemState<I, R>, deadline: Deadline): R | RondelError {
  const result =
    state.result ??
    deadline.expiry() ??
    new RondelError("unavailable", "no node has served the request", { retryable: true });
  if (!(result instanceof RondelError)) return result;

  const abortion = deadline.signal?.aborted && !state.isDone ? deadline.expiry() : undefined;
  const error = abortion ?? result;
  if (state.mayHaveWritten) return new OutcomeUnknownError(error);

  // A read changes nothing, whatever the flag of its error says.
  const { code, message, retryable, cause } = error;
  return error.outcomeUnknown ? new RondelError(code, message, { retryable, cause }) : error;
}
