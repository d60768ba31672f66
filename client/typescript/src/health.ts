/** The rule for choosing nodes, without I/O or a clock. All clients test it with client/cases/nodes. */

/** Receives a line when the client begins or ends to avoid a node. `console` and most logging libraries fit. */
export interface Logger {
  warn(message: string): void;
  info(message: string): void;
}

export type ProbeResult = "passed" | "impaired" | "failed";

/** Calls go to the nodes with the lowest rank. */
export const UP = 0;
/** A call was refused or cancelled, for which the node may not be to blame. */
export const SUSPECT = 1;
/** The node or the cluster says that the node can't serve all calls. */
export const IMPAIRED = 2;
/** The node does not answer. */
export const DOWN = 3;

/** The least time out of the rotation. A node that is cut off passes probes until it has noticed that. */
const HOLD_MS = 5000;
const PROBE_INTERVAL_MS = 1000;
/** A call that is cancelled sooner says nothing about its node. */
const CANCELLED_AFTER_MIN_MS = 50;
/** Codes that may describe the node rather than the request. */
const NODE_FAULTS = new Set(["unavailable", "overloaded", "disk_full", "timeout", "quorum_unmet"]);

/** What a client knows of one node. Only a probe returns a node to `UP`. */
export class Health {
  /** The node's place in the order of preference. */
  rank = UP;
  answeredAtMs = -Infinity;
  failedAtMs = -Infinity;
  readonly #url: string;
  readonly #logger: Logger;
  #state = UP;
  #isAvailable = true;
  #heldUntilMs = 0;
  #probeAtMs = 0;

  constructor(url: string, logger: Logger) {
    this.#url = url;
    this.#logger = logger;
  }

  recordAnswer(nowMs: number, impairment: string | null): void {
    this.answeredAtMs = nowMs;
    if (impairment) this.#change(IMPAIRED, nowMs, `it reports \`${impairment}\``);
    else if (this.#state === DOWN) this.#change(SUSPECT, nowMs);
  }

  recordRefusal(nowMs: number, code: string): void {
    if (NODE_FAULTS.has(code) && this.#state === UP) this.#change(SUSPECT, nowMs, `it has answered \`${code}\``);
  }

  recordFailure(nowMs: number, reason: string): void {
    this.failedAtMs = nowMs;
    this.#change(DOWN, nowMs, reason);
  }

  recordCancellation(nowMs: number, sentAtMs: number): void {
    const isSilent = this.answeredAtMs < sentAtMs && sentAtMs + CANCELLED_AFTER_MIN_MS <= nowMs;
    if (isSilent && this.#state === UP) this.#change(SUSPECT, nowMs, "a call was cancelled while the node was silent");
  }

  recordSilence(nowMs: number, probedAtMs: number): void {
    if (this.answeredAtMs < probedAtMs && this.#state === UP)
      this.#change(SUSPECT, nowMs, "it leaves a call and a probe unanswered");
  }

  recordListing(nowMs: number, isAvailable: boolean): void {
    this.#isAvailable = isAvailable;
    this.#change(this.#state, nowMs, "the cluster calls it unavailable");
  }

  recordProbe(nowMs: number, result: ProbeResult): void {
    if (result === "failed") this.#change(DOWN, nowMs, "it has failed a probe");
    else if (result === "impaired") this.#change(IMPAIRED, nowMs, "it has reported an impairment");
    else this.#change(nowMs >= this.#heldUntilMs ? UP : SUSPECT, nowMs);
  }

  /** Returns whether a probe is due. If so, the caller must start it. */
  takeProbe(nowMs: number): boolean {
    if (this.#state === UP || nowMs < this.#probeAtMs) return false;

    this.#probeAtMs = nowMs + PROBE_INTERVAL_MS;
    return true;
  }

  #change(state: number, nowMs: number, reason = ""): void {
    if (this.#state === UP && state !== UP) this.#heldUntilMs = nowMs + HOLD_MS;
    this.#state = state;

    const previous = this.rank;
    this.rank = this.#isAvailable ? state : Math.max(state, IMPAIRED);
    if (previous === UP && this.rank !== UP) this.#logger.warn(`avoiding ${this.#url}: ${reason}`);
    else if (previous !== UP && this.rank === UP) this.#logger.info(`using ${this.#url} again`);
  }
}

/** Returns the nodes that share the calls. If all are down, that is the one with the oldest failure. */
export function preferred<N extends { health: Health }>(nodes: N[]): N[] {
  const best = nodes.reduce((rank, { health }) => Math.min(rank, health.rank), DOWN);
  if (best !== DOWN) return nodes.filter(({ health }) => health.rank === best);

  const oldestMs = Math.min(...nodes.map(({ health }) => health.failedAtMs));
  return nodes.filter(({ health }) => health.failedAtMs === oldestMs).slice(0, 1);
}
