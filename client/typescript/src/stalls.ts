/**
 * Tells a stalled node from a slow request, so that any timeout works that a healthy call fits into.
 *
 * A request that waits starts a check of its node. For a read, another node gets the same request, and the node is
 * stalled if that one answers first. Otherwise the node gets a probe. Waiting requests then leave a stalled node.
 */

import { performance } from "node:perf_hooks";
import type { RawRequest } from "./connection.js";
import type { Deadline } from "./deadline.js";
import type { Endpoint, HttpRequest } from "./endpoint.js";
import { IMPAIRED, UP } from "./health.js";

/** A request that has been given to a node. */
export interface PendingRequest {
  readonly request: HttpRequest;
  readonly deadline: Deadline;
  readonly beganAtMs: number;
  /** What was sent, from the time that the request has a connection until it ends. */
  sent: RawRequest | undefined;
  /** When the request got a connection. */
  sentAtMs: number;
}

export const PROBE_TIMEOUT_MS = 2000;
/** A healthy but distant node connects, and answers a probe, within this time. */
const PROBE_TIMEOUT_MIN_MS = 500;
/** A request that has waited this long, or a sixth of its time, starts a check of its node. */
const CHECK_AFTER_MS = 200;
const CHECK_INTERVAL_MS = 1000;
/** How long a request that can't be repeated waits at a stalled node. */
const PATIENCE_MS = 4000;
/** A node that passes its checks has half of a call's time to respond, but at least this long. */
const RESPONSE_MIN_MS = 5000;
/** A longer body may take the whole deadline on a slow link. */
const QUICK_BODY_BYTES_MAX = 2 ** 20;

/** The checks of one node. */
export class StallDetector {
  /** When a check last showed that the requests which wait at this node should go elsewhere. */
  stalledAtMs = -Infinity;
  readonly #endpoint: Endpoint;
  /** Reads have their own turn, since a probe passes on a node that was just cut off. */
  readonly #checkAtMs = { read: 0, other: 0 };

  constructor(endpoint: Endpoint) {
    this.#endpoint = endpoint;
  }

  /** Returns how often to call `shouldGiveUp` while the request waits. */
  intervalMs({ request, deadline }: PendingRequest): number {
    const shareMs = deadline.totalMs / 6;
    // The only address may be that of a balancer, which sends another connection to another node.
    if (this.#endpoint.peers.length === 0) return isQuickRead(request) ? shareMs : Infinity;
    return deadline.pool === "polls" ? PATIENCE_MS : Math.min(shareMs, CHECK_AFTER_MS);
  }

  /** Starts a check if one is due, but never waits for it. */
  shouldGiveUp(pending: PendingRequest): boolean {
    const { request, deadline, beganAtMs, sent, sentAtMs } = pending;
    const { health, peers } = this.#endpoint;
    const nowMs = performance.now();

    const isPatient = request.effect === "non-idempotent" && sent !== undefined;
    const mayLeave = !isPatient || (nowMs > beganAtMs + PATIENCE_MS && health.rank >= IMPAIRED);
    const hasBetter = peers.length === 0 || peers.some((peer) => peer.health.rank < health.rank);
    if (mayLeave && hasBetter && this.stalledAtMs > beganAtMs) return true;
    if (!sent) return hasBetter && peers.length > 0;

    const isLong = isPatient || request.isLongRunning || (sent.body?.length ?? 0) > QUICK_BODY_BYTES_MAX;
    if (!isLong && peers.length > 0 && nowMs - sentAtMs >= Math.max(deadline.totalMs / 2, RESPONSE_MIN_MS)) return true;

    const kind = isQuickRead(request) ? "read" : "other";
    const isBusy = kind === "other" && nowMs - health.answeredAtMs < CHECK_AFTER_MS;
    if (!isBusy && nowMs >= this.#checkAtMs[kind]) {
      this.#checkAtMs[kind] = Infinity;
      void this.#check(pending, sent).then(() => (this.#checkAtMs[kind] = nowMs + CHECK_INTERVAL_MS));
    }
    return false;
  }

  async #check(pending: PendingRequest, sent: RawRequest): Promise<void> {
    const { health, peers } = this.#endpoint;
    const timeoutMs = Math.min(Math.max(pending.deadline.totalMs / 3, PROBE_TIMEOUT_MIN_MS), PROBE_TIMEOUT_MS);

    const isOutrun = isQuickRead(pending.request) && (await this.#isServedElsewhere(sent, timeoutMs)) && pending.sent;
    if (!isOutrun) {
      if (peers.length > 0 && pending.sent) await this.#probe(timeoutMs);
      return;
    }

    const nowMs = performance.now();
    this.stalledAtMs = nowMs;
    if (health.answeredAtMs < pending.beganAtMs)
      health.recordFailure(nowMs, "it is silent, while another node answers");
    else health.recordRefusal(nowMs, "timeout");
  }

  /** Further calls must not pile up at a frozen node until the probe times out. */
  async #probe(timeoutMs: number): Promise<void> {
    const { health } = this.#endpoint;
    const probedAtMs = performance.now();
    const timer = setTimeout(() => {
      health.recordSilence(performance.now(), probedAtMs);
    }, CHECK_AFTER_MS).unref();

    await this.#endpoint.probe(timeoutMs);
    clearTimeout(timer);
  }

  async #isServedElsewhere(sent: RawRequest, timeoutMs: number): Promise<boolean> {
    const { peers } = this.#endpoint;
    const rivals = peers.length === 0 ? [this.#endpoint] : peers.filter(({ health }) => health.rank === UP);
    const response = await rivals[Math.floor(Math.random() * rivals.length)]?.sendInBackground(sent, timeoutMs);
    if (!response || response.headers.get("x-rondel-impaired")) return false;

    // The status of a batch says nothing of its items.
    return [200, 404].includes(response.status) && !response.text.includes('"retryable":true');
  }
}

/** A read that is meant to wait has no rival. Listings, ranges and searches may take long, but don't wait. */
function isQuickRead(request: HttpRequest): boolean {
  return request.effect === "read" && !request.isWaiting;
}
