/** One node's HTTP listener. It sends a request once, and tracks whether the node is alive. */

import { performance } from "node:perf_hooks";
import type { WriteAttempts } from "./attempts.js";
import type { Config } from "./config.js";
import type { Connection, RawRequest, RawResponse } from "./connection.js";
import { onAbort, pause, type Deadline, type PoolName } from "./deadline.js";
import { RondelError } from "./errors.js";
import { invalidResponse, networkError, responseError } from "./http-errors.js";
import { parseJson } from "./json.js";
import { ConnectionPool } from "./pool.js";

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
  members: ({ address?: unknown } | null)[];
}

/** Codes that describe the node rather than the request. */
const NODE_FAULTS = new Set(["unavailable", "overloaded", "disk_full", "timeout", "quorum_unmet"]);
/** How long a node with such a fault is used only as a last resort. */
const AVOID_MS = 10_000;
/** A node is probed after this much silence, and counts as frozen if the probe takes as long. */
const PROBE_MS = 1500;
/** The least time between the probes of a node that is down. */
const PROBE_INTERVAL_MS = 1000;
/** Commits and turns may have this many connections, so that a few hot keys can't occupy all. */
const COMMIT_CONNECTIONS = 64;

export class Endpoint {
  readonly url: string;
  /** The cluster to which a discovered node must belong. A seed has none. */
  readonly cluster: string | undefined;
  /** Whether there is another node to try. */
  canFailOver = false;
  /** Whether a connection has failed, and no request or probe has succeeded since. */
  isDown = false;
  /** Whether the latest probe has found something other than `cluster` at this address. */
  isForeign = false;
  failedAtMs = 0;
  readonly #config: Config;
  readonly #origin: string;
  readonly #basePath: string;
  readonly #pools: Record<PoolName, ConnectionPool>;
  #avoidUntilMs = 0;
  /** Infinity while a probe runs. */
  #probeDueMs = 0;
  /** Counts responses, and probes that did not end in silence. */
  #signsOfLife = 0;

  constructor(url: string, config: Config, cluster?: string) {
    this.url = url;
    this.cluster = cluster;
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

  /** Returns whether the node should get requests. If it is down, this starts a probe when one is due. */
  checkHealth(nowMs: number): boolean {
    if (this.isDown && nowMs >= this.#probeDueMs) void this.#probe();
    return !this.isDown && nowMs >= this.#avoidUntilMs;
  }

  /** Avoids the node for a while if it is to blame for `error`, and returns that. */
  noteError(error: RondelError): RondelError {
    if (NODE_FAULTS.has(error.code)) {
      this.failedAtMs = performance.now();
      this.#avoidUntilMs = this.failedAtMs + AVOID_MS;
    }
    return error;
  }

  async send(request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const response = await this.#exchange(request, deadline);
    this.#signsOfLife += 1;
    if (response.status >= 300) throw this.noteError(responseError(this.url, request, response, this.#config.hasLogin));

    this.isDown = false;
    this.#avoidUntilMs = 0;
    try {
      return { headers: response.headers, json: response.text === "" ? undefined : parseJson(response.text) };
    } catch (cause) {
      throw invalidResponse(this.url, "is not JSON", cause);
    }
  }

  /** Asks for the cluster's members in the background. Returns undefined after any failure. */
  async members(authorization?: string): Promise<WireMembers | undefined> {
    return parseMembers(await this.#getInBackground("/members", authorization));
  }

  /** Waits for a connection and a response, until the call is aborted, its time is up, or the node is frozen. */
  #exchange(request: HttpRequest, deadline: Deadline): Promise<RawResponse> {
    const pool = this.#pools[deadline.pool];

    return new Promise((resolve, reject) => {
      let connection: Connection | undefined;
      let hasEnded = false;

      const end = (result: RawResponse | RondelError): void => {
        if (hasEnded) return;
        hasEnded = true;
        stopWatching();
        stopListening?.();

        if (connection) pool.release(connection, !(result instanceof RondelError));
        else pool.stopWaiting(start);

        if (result instanceof RondelError) reject(result);
        else resolve(result);
      };

      const start = (acquired: Connection): void => {
        connection = acquired;
        acquired.send(this.#encode(request)).then(end, (cause: unknown) => {
          if (!hasEnded) end(this.#markDown(networkError(this.url, cause, acquired.mayHaveSent)));
        });
      };

      const stopWatching = this.#watch(
        request,
        deadline,
        () => connection !== undefined,
        () => {
          const reason = connection ? "no response in time" : "no connection became free in time (see maxConnections)";
          const details = { retryable: true, outcomeUnknown: connection?.mayHaveSent };
          const error = new RondelError("timeout", `${this.url}: ${reason}`, details);
          end(connection ? this.#markDown(error) : error);
        },
      );

      const stopListening = onAbort(deadline.signal, (cause) => {
        end(new RondelError("aborted", "the call was aborted", { outcomeUnknown: connection?.mayHaveSent, cause }));
      });

      pool.acquire(start);
    });
  }

  /** Calls `giveUp` when the attempt's time is up, or the node is frozen. Returns the cleanup. */
  #watch(request: HttpRequest, deadline: Deadline, hasStarted: () => boolean, giveUp: () => void): () => void {
    const tickMs = Math.min(PROBE_MS, deadline.totalMs / 4);
    let shareMs = request.isLongRunning ? Infinity : deadline.totalMs / 2;
    let signsOfLife = this.#signsOfLife;
    let silentTicks = 0;

    const schedule = (): NodeJS.Timeout => setTimeout(tick, Math.ceil(Math.min(tickMs, deadline.remainingMs)));
    const tick = (): void => {
      if (this.canFailOver) {
        if (hasStarted()) shareMs -= tickMs;
        silentTicks = signsOfLife === this.#signsOfLife ? silentTicks + 1 : 0;
        signsOfLife = this.#signsOfLife;
      }

      if (silentTicks === 1) void this.#probe();
      if (silentTicks > 1 || shareMs <= 0 || deadline.remainingMs === 0) giveUp();
      else timer = schedule();
    };

    let timer = schedule();
    return () => {
      clearTimeout(timer);
    };
  }

  #encode(request: HttpRequest): RawRequest {
    const { authorization } = this.#config;
    const body = typeof request.body === "function" ? request.body() : request.body;

    const headers: Record<string, string> = {};
    if (body !== undefined) headers["content-type"] = "application/json";
    if (authorization !== undefined) headers.authorization = authorization;
    Object.assign(headers, request.headers, request.attempts?.next());

    return { method: request.method, path: this.#basePath + request.path + queryString(request), headers, body };
  }

  #markDown(error: RondelError): RondelError {
    this.isDown = true;
    this.failedAtMs = performance.now();
    return this.noteError(error);
  }

  async #probe(): Promise<void> {
    if (this.#probeDueMs === Infinity) return;

    this.#probeDueMs = Infinity;
    const response = await this.#getInBackground(this.cluster === undefined ? "/ping" : "/members");
    this.#probeDueMs = performance.now() + PROBE_INTERVAL_MS;
    if (!response || response.status >= 500) return;

    // The address of a discovered node may have passed to another cluster.
    this.isForeign = this.cluster !== undefined && parseMembers(response)?.cluster !== this.cluster;
    this.isDown = this.isForeign;
  }

  /** Uses a connection of its own, since a frozen node holds all those of the pool. */
  async #getInBackground(path: string, authorization?: string): Promise<RawResponse | undefined> {
    const connection = this.#config.connector(this.#origin, true);
    const headers = { ...(authorization !== undefined && { authorization }) };

    // A refusal is a sign of life too: the node may be finishing its requests before it stops.
    const answer = connection.send({ method: "GET", path: this.#basePath + path, headers }).catch(() => null);
    const response = await Promise.race([answer, pause(PROBE_MS, undefined, false)]);
    if (response !== undefined) this.#signsOfLife += 1;

    connection.close();
    return response ?? undefined;
  }
}

function parseMembers(response: RawResponse | undefined): WireMembers | undefined {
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
