/**
 * Polls a change feed, and keeps its cursor and receipts.
 *
 * Invariant: a receipt is queued only when the application's loop asks for more, so a change whose loop body did not
 * finish is delivered again. A deferral or rejection takes the receipt's place, and is sent however the body ends.
 */

import { Change, type FeedOptions, type WireChange } from "./change.js";
import { pause, type CallOptions } from "./deadline.js";
import { Delivery, type WireFailure } from "./delivery.js";
import type { HttpRequest } from "./endpoint.js";
import { positiveInteger, RondelError } from "./errors.js";
import { CALL_OPTIONS, checkOptions } from "./options.js";
import type { Transport } from "./transport.js";

export interface FeedReadOptions extends CallOptions {
  /** Ends the loop once the feed is caught up, and has had no change for this long. Default: never. */
  idleMs?: number;
  /** `[i, n]` reads only part `i` of `n` parts of the keys, counted from 0. */
  shard?: readonly [index: number, count: number];
  /** The most changes in a page, up to 256. Default: 100. */
  pageSize?: number;
  /** How long a poll is retried before the loop throws its error. Default: 300,000. */
  retryForMs?: number;
  /** The cursor of an earlier page. The loop throws a `FeedExpiredError` if the feed was recreated since. */
  cursor?: string;
}

/** One or more changes, each of another key. */
export interface Page<T> {
  changes: Change<T>[];
  /** Identifies the feed to a later loop: see {@link FeedReadOptions.cursor}. */
  cursor: string;
}

interface WirePage {
  changes: WireChange[];
  cursor: string;
  caught_up: boolean;
}

const PAGE_SIZE_DEFAULT = 100;
export const PAGE_SIZE_MAX = 256;
const RETRY_FOR_DEFAULT_MS = 300_000;
const RETRY_PAUSE_MS = 1000;
/** The longest poll, well within the idle timeouts of proxies. */
const WAIT_MAX_MS = 5000;
/** The shortest poll after an empty page, so that a reader does not spin while the feed is not caught up. */
const WAIT_MIN_MS = 200;
/** A slow loop sends its receipts this often within a page, because nodes ignore old receipts. */
const ACKNOWLEDGE_INTERVAL_MS = 5000;

export class FeedReader {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #options: FeedReadOptions;
  readonly #pageSize: number;
  readonly #idleMs: number;
  readonly #retryForMs: number;
  #cursor: string;
  #unread: WireChange[] = [];
  #receipts: string[] = [];
  /** The next poll's `defer` and `reject`. Each is absent while empty, since older nodes refuse these fields. */
  #failures: { defer?: WireFailure[]; reject?: WireFailure[] } = {};
  #polledAtMs = 0;

  constructor(transport: Transport, path: string, options: FeedReadOptions) {
    checkOptions(options, ["idleMs", "shard", "pageSize", "retryForMs", "cursor", ...CALL_OPTIONS]);

    this.#transport = transport;
    this.#path = `${path}/next`;
    this.#options = options;
    this.#cursor = options.cursor ?? "";
    this.#pageSize = positiveInteger("pageSize", options.pageSize ?? PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX);
    this.#idleMs = options.idleMs ?? Infinity;
    this.#retryForMs = options.retryForMs ?? RETRY_FOR_DEFAULT_MS;
    if (!(this.#idleMs >= 0 && this.#retryForMs >= 0)) throw new RangeError("idleMs and retryForMs must be 0 or more");
  }

  /** Yields up to `count` changes at a time, and sends all that is queued however the loop ends. */
  async *read<T>(count: number, decoding: FeedOptions<T>): AsyncGenerator<Page<T>> {
    let hasFailed = false;
    try {
      for (;;) {
        const taken = await this.#take(count);
        if (taken.length === 0) return;

        yield* this.#deliver(taken, decoding);
      }
    } catch (error) {
      hasFailed = true;
      throw error;
    } finally {
      await this.#close(hasFailed);
    }
  }

  /** Yields one page, and queues the outcome of each change when the loop asks for more or ends. */
  *#deliver<T>(taken: WireChange[], decoding: FeedOptions<T>): Generator<Page<T>> {
    const deliveries: Delivery[] = [];
    const changes = taken.map((wire) => {
      const delivery = new Delivery(wire.receipt);
      deliveries.push(delivery);
      return new Change(wire, delivery, decoding);
    });

    let isFinished = false;
    try {
      yield { changes, cursor: this.#cursor };
      isFinished = true;
    } finally {
      for (const delivery of deliveries) {
        const failure = delivery.end();
        if (failure) (this.#failures[failure.action] ??= []).push(failure.wire);
        else if (isFinished) this.#receipts.push(delivery.receipt);
      }
    }
  }

  /** Returns up to `count` changes, or none once the feed is idle. */
  async #take(count: number): Promise<WireChange[]> {
    const abortion = this.#options.signal?.aborted && this.#transport.deadline(this.#options).expiry();
    if (abortion) throw abortion;

    if (this.#unread.length === 0) this.#unread = await this.#fetch();
    else if (performance.now() - this.#polledAtMs > ACKNOWLEDGE_INTERVAL_MS) await this.#pollThroughOutages(0, 0);
    return this.#unread.splice(0, count);
  }

  /** Sends all that is queued, even after an abort. With `hasFailed`, a failure does not hide the earlier one. */
  async #close(hasFailed: boolean): Promise<void> {
    if (this.#receipts.length === 0 && !this.#failures.defer && !this.#failures.reject) return;

    try {
      await this.#poll(0, 0, { timeoutMs: this.#options.timeoutMs });
    } catch (error) {
      if (!hasFailed) throw error;
    }
  }

  async #fetch(): Promise<WireChange[]> {
    const idleAtMs = performance.now() + this.#idleMs;
    let waitMs = this.#idleMs;

    for (;;) {
      const page = await this.#pollThroughOutages(this.#pageSize, Math.ceil(Math.min(waitMs, WAIT_MAX_MS)));
      const remainingMs = idleAtMs - performance.now();
      if (page.changes.length > 0 || (page.caught_up && remainingMs <= 0)) return page.changes;

      waitMs = Math.max(remainingMs, WAIT_MIN_MS);
    }
  }

  async #pollThroughOutages(limit: number, waitMs: number): Promise<WirePage> {
    const givesUpAtMs = performance.now() + this.#retryForMs;
    for (;;) {
      try {
        return await this.#poll(limit, waitMs, this.#options);
      } catch (error) {
        // A TLS failure is worth trying another node, but waiting does not cure it.
        const isOutage = error instanceof RondelError && error.retryable && error.code !== "tls";
        if (!isOutage || performance.now() >= givesUpAtMs) throw error;
      }
      await pause(RETRY_PAUSE_MS, this.#options.signal);
    }
  }

  async #poll(limit: number, waitMs: number, call: CallOptions): Promise<WirePage> {
    const cursor = this.#cursor || undefined;
    const body = JSON.stringify({
      cursor,
      ack: this.#receipts,
      ...this.#failures,
      limit,
      wait_ms: waitMs,
      shard: this.#options.shard,
    });
    const request: HttpRequest = { method: "POST", path: this.#path, body, isLongRunning: waitMs > 0, isWaiting: true };

    // A receipt covers only its own version, so a poll is as safe to repeat as a read.
    const { json } = await this.#transport.request("read", request, this.#transport.deadline(call, waitMs));
    const page = json as WirePage;

    this.#cursor = page.cursor;
    this.#receipts = [];
    this.#failures = {};
    this.#polledAtMs = performance.now();
    return page;
  }
}
