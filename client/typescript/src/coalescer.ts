/**
 * Request coalescing: the calls of one turn of the event loop share a batch for their first attempt.
 *
 * Invariant: a call ends either with a success from the shared request, or in a retry loop of its own, which has its
 * deadline and signal. That loop starts when the shared attempt fails, when the call is aborted, or as a hedged request
 * when the batch is slow. So one call's slow key or invalid item fails no other call.
 *
 * A write that has started its own loop ends there. Only its latest attempt may report success, since nothing would
 * stop a later one from undoing the application's next call.
 */

import { performance } from "node:perf_hooks";
import { scheduler } from "node:timers/promises";
import type { WriteAttempts } from "./attempts.js";
import { ASK_AGAIN, type BatchItem, type BatchRoute, type ItemResult } from "./batch.js";
import { onAbort, type Deadline } from "./deadline.js";
import { OutcomeUnknownError, RondelError } from "./errors.js";
import { invalidResponse } from "./http-errors.js";
import type { ObjectResult, WireObject } from "./objects.js";
import type { BatchAttempt, Transport } from "./transport.js";

interface Call {
  item: BatchItem;
  deadline: Deadline;
  resolve: (result: ObjectResult) => void;
  reject: (error: unknown) => void;
  /** Whether the shared request may have applied the item. */
  mayHaveWritten?: boolean;
  /** Ends the call's own retry loop, once that has started. */
  ownLoop?: AbortController;
  stopListening?: () => void;
}

interface Group {
  route: BatchRoute;
  calls: Call[];
  characters: number;
}

/** As many reads as a node runs at once for one batch. */
const CALLS_MAX = 64;
/** Keeps a body within the 1 MiB that proxies commonly allow, and within the server's limit of JSON values. */
const CHARACTERS_MAX = 256 * 1024;
/** Reads are hedged this long after they were sent, since an earlier release postpones no slow item. */
const READ_HEDGE_MS = 1000;

export class Coalescer {
  readonly #transport: Transport;
  /** The groups that still take calls, by their route's target. */
  readonly #open = new Map<string, Group>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns the item's final result. */
  submit(route: BatchRoute, item: BatchItem, deadline: Deadline): Promise<ObjectResult> {
    if (!this.#transport.mergesCalls) return sendAlone(this.#transport, route, item, deadline, route.newAttempts());

    let group = this.#open.get(route.target);
    if (!group || group.calls.length === CALLS_MAX || group.characters + item.json.length > CHARACTERS_MAX) {
      group = { route, calls: [], characters: 0 };
      this.#open.set(route.target, group);
      // The same moment as `setImmediate`, but fake timers do not replace it.
      void scheduler.yield().then(this.#flush.bind(this, group));
    }

    group.characters += item.json.length;
    return new Promise((resolve, reject) => group.calls.push({ item, deadline, resolve, reject }));
  }

  #flush({ route, calls }: Group): void {
    this.#open.delete(route.target);

    const { item, deadline, resolve, reject } = calls[0] as Call;
    if (calls.length === 1)
      sendAlone(this.#transport, route, item, deadline, route.newAttempts()).then(resolve, reject);
    else void new SharedRequest(this.#transport, route, calls).run();
  }
}

class SharedRequest {
  readonly #transport: Transport;
  readonly #route: BatchRoute;
  /** The calls that have not ended. */
  readonly #calls: Set<Call>;
  readonly #attempts: WriteAttempts | undefined;
  readonly #abandon = new AbortController();
  readonly #startMs = performance.now();
  #hedgeAllAtMs = Infinity;
  #hedgeTimer: NodeJS.Timeout | undefined;
  #isRunning = true;

  constructor(transport: Transport, route: BatchRoute, calls: Call[]) {
    this.#transport = transport;
    this.#route = route;
    this.#calls = new Set(calls);
    this.#attempts = route.newAttempts();
  }

  async run(): Promise<void> {
    let calls = [...this.#calls];
    for (const call of calls) this.#listen(call);
    this.#hedge();

    const latest = calls.reduce((a, b) => (a.deadline.endMs > b.deadline.endMs ? a : b));
    const deadline = latest.deadline.withSignal(this.#abandon.signal);
    const takeItems = (): BatchItem[] => {
      calls = this.#depart();
      return calls.map(({ item }) => item);
    };

    let results: ItemResult[];
    try {
      results = await this.#route.send(this.#transport.membership.next(), takeItems, deadline, this.#attempts, true);
    } catch (error) {
      // A final refusal of the whole batch may be due to one item, so it counts for none.
      const failure = error instanceof RondelError ? error : invalidResponse(this.#route.target, "is malformed", error);
      results = calls.map(() => (failure.retryable || failure.outcomeUnknown ? failure : ASK_AGAIN));
    }

    this.#isRunning = false;
    clearTimeout(this.#hedgeTimer);
    calls.forEach((call, index) => {
      this.#deliver(call, results[index] as ItemResult);
    });
  }

  #listen(call: Call): void {
    call.stopListening = onAbort(call.deadline.signal, (reason) => {
      if (call.ownLoop) call.ownLoop.abort(reason);
      else this.#startOwnLoop(call);
    });
  }

  /** Returns the calls to send. Those that were aborted, late or hedged while they waited stay behind. */
  #depart(): Call[] {
    const nowMs = performance.now();
    const departing = [];
    for (const call of this.#calls) {
      if (call.ownLoop || call.deadline.signal?.aborted || call.deadline.endMs <= nowMs) {
        this.#startOwnLoop(call);
      } else {
        call.mayHaveWritten = this.#route.effect !== "read";
        departing.push(call);
      }
    }

    if (this.#route.effect === "read") {
      this.#hedgeAllAtMs = nowMs + READ_HEDGE_MS;
      this.#hedge();
    }
    return departing;
  }

  /** Starts the own loops of the calls that have waited long enough, and schedules the next. */
  readonly #hedge = (): void => {
    const nowMs = performance.now();
    let nextMs = Infinity;
    for (const call of this.#calls) {
      // A write's own loop discards the shared result, so it starts only once the call can't wait for that.
      const halfTimeMs = (this.#startMs + call.deadline.endMs) / 2;
      const dueMs = this.#route.effect === "read" ? Math.min(this.#hedgeAllAtMs, halfTimeMs) : call.deadline.endMs;
      if (dueMs <= nowMs || call.deadline.signal?.aborted) this.#startOwnLoop(call);
      else nextMs = Math.min(nextMs, dueMs);
    }

    clearTimeout(this.#hedgeTimer);
    if (nextMs < Infinity) this.#hedgeTimer = setTimeout(this.#hedge, Math.ceil(nextMs - nowMs));
  };

  #deliver(call: Call, result: ItemResult): void {
    if (result === ASK_AGAIN) {
      call.mayHaveWritten = false;
      this.#startOwnLoop(call);
    } else if (result instanceof RondelError) {
      call.mayHaveWritten &&= result.outcomeUnknown;
      this.#startOwnLoop(call, result);
    } else if (!call.ownLoop || this.#route.effect === "read") {
      call.resolve(result);
      call.ownLoop?.abort();
      this.#forget(call);
    }
  }

  #startOwnLoop(call: Call, firstFailure?: RondelError): void {
    if (call.ownLoop) return;

    call.ownLoop = new AbortController();
    const deadline = call.deadline.signal?.aborted ? call.deadline : call.deadline.withSignal(call.ownLoop.signal);

    void sendAlone(this.#transport, this.#route, call.item, deadline, this.#attempts?.fork(), firstFailure).then(
      (result) => {
        const seemsDefinite = result instanceof RondelError && !result.outcomeUnknown;
        call.resolve(seemsDefinite && call.mayHaveWritten ? new OutcomeUnknownError(result) : result);
        this.#forget(call);
      },
      (error: unknown) => {
        call.reject(error);
        this.#forget(call);
      },
    );
  }

  #forget(call: Call): void {
    call.stopListening?.();
    if (!this.#isRunning) return;

    this.#calls.delete(call);
    if (this.#calls.size === 0) this.#abandon.abort();
  }
}

/** Runs the retry loop for one item. `firstFailure` takes the place of its first attempt. */
async function sendAlone(
  transport: Transport,
  route: BatchRoute,
  item: BatchItem,
  deadline: Deadline,
  attempts: WriteAttempts | undefined,
  firstFailure?: RondelError,
): Promise<ObjectResult> {
  let rounds = 0;
  const attempt: BatchAttempt<BatchItem, WireObject> = (items, endpoint) => {
    rounds += 1;
    return firstFailure && rounds === 1
      ? Promise.resolve([firstFailure])
      : route.send(endpoint, () => items, deadline, attempts);
  };

  const results = await transport.batch(route.effect, [item], deadline, attempt);
  return results[0] as ObjectResult;
}
