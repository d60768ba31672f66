/** One node's HTTP listener. It sends a request once, and records what the outcome says of the node. */

import { performance } from "node:perf_hooks";
import type { WriteAttempts } from "./attempts.js";
import { escapedPath } from "./bytes.js";
import type { Config } from "./config.js";
import type { Connection, RawRequest, RawResponse } from "./connection.js";
import { onAbort, pause, type Deadline, type PoolName } from "./deadline.js";
import { RondelError } from "./errors.js";
import { Health, type ProbeResult } from "./health.js";
import { invalidResponse, networkError, responseError } from "./http-errors.js";
import { parseJson } from "./json.js";
import { ConnectionPool } from "./pool.js";
import { PROBE_TIMEOUT_MS, StallDetector, type PendingRequest } from "./stalls.js";
import type { Effect } from "./transport.js";

export type Query = Record<string, string | number | boolean | undefined>;

export interface HttpRequest {
  method: RawRequest["method"];
  path: string;
  query?: Query;
  /** A body's content type is JSON unless these name another. */
  headers?: Record<string, string>;
  /** A function is called once the request has a connection. */
  body?: RawRequest["body"] | (() => string);
  /** Numbers the request each time that it gets a connection. */
  attempts?: WriteAttempts;
  /** Whether a live node may take the whole deadline, rather than leave half of it for another node. */
  isLongRunning?: boolean;
  /** Whether the request runs a job, or waits at the node for something, so that a second one would not be quicker. */
  isWaiting?: boolean;
  /** Default: a write that may be repeated. */
  effect?: Effect;
  /** What a node lacks if it does not know the path. */
  feature?: string;
  /** What the bucket type must be created with, such as `datatype=set`. */
  typeProperty?: string;
}

export interface HttpResponse {
  headers: RawResponse["headers"];
  /** The parsed body, or undefined if it is empty. */
  json: unknown;
}

/** The body of `GET /members`. */
export interface WireMembers {
  cluster: string;
  members: ({ address?: unknown; available?: unknown } | null)[];
}

/** Commits and turns may have this many connections, so that a few hot keys can't occupy all. */
const COMMIT_CONNECTIONS = 64;

export class Endpoint {
  readonly url: string;
  /** The cluster to which a discovered node must belong. A seed has none. */
  readonly cluster: string | undefined;
  readonly health: Health;
  /** The other nodes that the client knows. */
  peers: Endpoint[] = [];
  /** Whether the latest probe has found something other than `cluster` at this address. */
  isForeign = false;
  readonly #stalls = new StallDetector(this);
  readonly #config: Config;
  readonly #origin: string;
  readonly #basePath: string;
  readonly #pools: Record<PoolName, ConnectionPool>;
  #isProbing = false;

  constructor(url: string, config: Config, cluster?: string) {
    this.url = url;
    this.cluster = cluster;
    this.health = new Health(url, config.logger);
    this.#config = config;
    this.#origin = new URL(url).origin;
    this.#basePath = url.slice(this.#origin.length);

    const open = (): Connection => config.connector(this.#origin, false);
    this.#pools = {
      calls: new ConnectionPool(config.maxConnections, open),
      commits: new ConnectionPool(Math.max(config.maxConnections, COMMIT_CONNECTIONS), open),
      locks: new ConnectionPool(config.maxConnections, open),
      polls: new ConnectionPool(Infinity, open),
    };
  }

  /** Counts the error of a request or of an item against the node, if that may be to blame, and returns it. */
  noteError(error: RondelError): RondelError {
    // A proxy's 5xx tells that it has no answer from its node.
    const code = error.code === "http_error" && error.outcomeUnknown ? "unavailable" : error.code;
    this.health.recordRefusal(performance.now(), code);
    return error;
  }

  async send(request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const escaped = escapedPath(request.path);
    let response = await this.#exchange(escaped ? { ...request, path: escaped } : request, deadline);
    if (escaped && response.status === 404 && !response.headers.get("x-rondel-escaped")) {
      // An earlier release lacks escaped paths, and has done nothing.
      response = await this.#exchange(request, deadline);
    }

    this.health.recordAnswer(performance.now(), response.headers.get("x-rondel-impaired"));
    if (response.status >= 300) throw this.noteError(responseError(this.url, request, response, this.#config.hasLogin));

    try {
      return { headers: response.headers, json: response.text === "" ? undefined : parseJson(response.text) };
    } catch (cause) {
      throw invalidResponse(this.url, "is not JSON", cause);
    }
  }

  /** Asks for the cluster's members in the background. Returns undefined after any failure. */
  async members(authorization?: string): Promise<WireMembers | undefined> {
    const headers = { ...(authorization !== undefined && { authorization }) };
    return parseMembers(await this.sendInBackground({ method: "GET", path: "/members", headers }, PROBE_TIMEOUT_MS));
  }

  /** Asks the node whether it can serve, unless a probe is under way. */
  async probe(timeoutMs = PROBE_TIMEOUT_MS): Promise<void> {
    if (this.#isProbing) return;

    this.#isProbing = true;
    const response = await this.sendInBackground({ method: "GET", path: "/ping", headers: {} }, timeoutMs);
    const impairment = response?.headers.get("x-rondel-impaired");
    let result: ProbeResult = impairment ? "impaired" : "passed";
    if (!response || response.status >= 500) result = "failed";

    // The address of a discovered node may have passed to another cluster.
    if (result !== "failed" && this.cluster !== undefined) {
      const listing = await this.members();
      this.isForeign = listing !== undefined && listing.cluster !== this.cluster;
      if (listing?.cluster !== this.cluster) result = "failed";
    }

    // A node that refuses may be finishing its requests before it stops.
    const nowMs = performance.now();
    const isStalled = response === undefined || impairment === "minority" || impairment === "disk-hung";
    if (isStalled) this.#stalls.stalledAtMs = nowMs;
    this.health.recordProbe(nowMs, result);
    this.#isProbing = false;
  }

  /**
   * Uses a connection of its own, since a frozen node holds all those of the pool. Returns null if that fails, and
   * undefined after the timeout.
   */
  async sendInBackground(request: RawRequest, timeoutMs: number): Promise<RawResponse | null | undefined> {
    const connection = this.#config.connector(this.#origin, true);
    const answer = connection.send({ ...request, path: this.#basePath + request.path }).catch(() => null);
    const response = await Promise.race([answer, pause(timeoutMs, undefined, false)]);

    connection.close();
    return response as RawResponse | null | undefined;
  }

  /** Waits for a connection and a response, until the call is aborted, its time is up, or the node is stalled. */
  #exchange(request: HttpRequest, deadline: Deadline): Promise<RawResponse> {
    const pool = this.#pools[deadline.pool];
    const pending: PendingRequest = { request, deadline, beganAtMs: performance.now(), sent: undefined, sentAtMs: 0 };

    return new Promise((resolve, reject) => {
      let connection: Connection | undefined;
      let hasEnded = false;

      const end = (result: RawResponse | RondelError): void => {
        if (hasEnded) return;
        hasEnded = true;
        pending.sent = undefined;
        stopWatching();
        stopListening?.();

        if (connection) pool.release(connection, !(result instanceof RondelError));
        else pool.stopWaiting(start);

        if (result instanceof RondelError) reject(result);
        else resolve(result);
      };

      const start = (acquired: Connection): void => {
        connection = acquired;
        const sent = this.#encode(request);
        pending.sent = sent;
        pending.sentAtMs = performance.now();

        acquired
          .send(this.#basePath ? { ...sent, path: this.#basePath + sent.path } : sent)
          .then(end, (cause: unknown) => {
            if (hasEnded) return;

            const error = networkError(this.url, cause, acquired.mayHaveSent);
            this.health.recordFailure(performance.now(), error.code);
            end(error);
          });
      };

      const stopWatching = this.#watch(pending, () => {
        if (connection) this.#recordTimeout(pending);

        const reason = connection ? "no response in time" : "no connection became free in time (see maxConnections)";
        const details = { retryable: true, outcomeUnknown: connection?.mayHaveSent };
        end(new RondelError("timeout", `${this.url}: ${reason}`, details));
      });

      const stopListening = onAbort(deadline.signal, (cause) => {
        if (connection && deadline.pool !== "polls")
          this.health.recordCancellation(performance.now(), pending.sentAtMs);
        end(new RondelError("aborted", "the call was aborted", { outcomeUnknown: connection?.mayHaveSent, cause }));
      });

      pool.acquire(start);
    });
  }

  /** Calls `giveUp` when the call's time is up, or the node is stalled. Returns the cleanup. */
  #watch(pending: PendingRequest, giveUp: () => void): () => void {
    const { deadline } = pending;
    const schedule = (): NodeJS.Timeout =>
      setTimeout(tick, Math.ceil(Math.min(this.#stalls.intervalMs(pending), deadline.remainingMs)));
    const tick = (): void => {
      if (deadline.remainingMs < 1 || this.#stalls.shouldGiveUp(pending)) giveUp();
      else timer = schedule();
    };

    let timer = schedule();
    return () => {
      clearTimeout(timer);
    };
  }

  #recordTimeout({ sentAtMs }: PendingRequest): void {
    if (this.health.answeredAtMs > sentAtMs) this.health.recordRefusal(performance.now(), "timeout");
    else this.health.recordFailure(performance.now(), "no response in time");
  }

  #encode(request: HttpRequest): RawRequest {
    const { authorization } = this.#config;
    const body = typeof request.body === "function" ? request.body() : request.body;

    const headers: Record<string, string> = {};
    if (body !== undefined) headers["content-type"] = "application/json";
    if (authorization !== undefined) headers.authorization = authorization;
    Object.assign(headers, request.headers, request.attempts?.next());

    return { method: request.method, path: request.path + queryString(request), headers, body };
  }
}

function parseMembers(response: RawResponse | null | undefined): WireMembers | undefined {
  try {
    const { cluster, members } = JSON.parse(response?.text ?? "") as Partial<WireMembers>;
    return typeof cluster === "string" && Array.isArray(members) ? { cluster, members } : undefined;
  } catch {
    return undefined;
  }
}

export function queryString({ path, query = {} }: Pick<HttpRequest, "path" | "query">): string {
  let text = path.includes("/~.") ? "?dots=escaped" : "";
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined)
      text += (text === "" ? "?" : "&") + new URLSearchParams({ [name]: String(value) }).toString();
  }
  return text;
}
