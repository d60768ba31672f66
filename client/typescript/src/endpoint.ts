/** One node's HTTP listener. It sends a request once, and reports any failure with what is known about its effect. */

import { fromWire, type WireBytes } from "./bytes.js";
import type { Config } from "./config.js";
import type { Deadline } from "./deadline.js";
import { RondelError, serverError, TransactionCancelledError, type FailedCondition } from "./errors.js";
import { parseJson } from "./json.js";
import type { FetchInit, FetchResponse } from "./tls-fetch.js";

export type Query = Record<string, string | number | boolean | undefined>;

export interface HttpRequest {
  method: "GET" | "POST" | "PUT" | "DELETE";
  path: string;
  query?: Query;
  /** A body's content type is JSON unless these name another. */
  headers?: Record<string, string>;
  body?: FetchInit["body"];
  /** Whether a live node may take the whole deadline, rather than leave half of it for another node. */
  isLongRunning?: boolean;
  /** What a node lacks if it does not know the path. */
  feature?: string;
}

export interface HttpResponse {
  headers: FetchResponse["headers"];
  /** The parsed body, or undefined if it is empty. */
  json: unknown;
}

/** How long a failed node is used only as a last resort. */
const AVOID_MS = 10_000;
/** A node is pinged after this wait for a response, and counts as frozen if the ping takes as long. */
const PROBE_MS = 1500;
/** Failures that precede the first byte of a request. */
const CONNECT_CODES = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
const HANDSHAKE_CODES = /CERT|^UNABLE_TO_VERIFY|^ERR_SSL_(WRONG_VERSION_NUMBER|.*UNKNOWN_CA)$/;

export class Endpoint {
  readonly url: string;
  /** Until when other nodes are preferred, by `performance.now()`. */
  avoidUntilMs = 0;
  readonly #config: Config;

  constructor(url: string, config: Config) {
    this.url = url;
    this.#config = config;
  }

  avoid(): void {
    this.avoidUntilMs = performance.now() + AVOID_MS;
  }

  async send(request: HttpRequest, deadline: Deadline): Promise<HttpResponse> {
    const attempt = new AbortController();
    const stopWatching = this.#watch(attempt, request, deadline);

    let response: FetchResponse;
    let text: string;
    try {
      response = await this.#config.fetch(this.url + request.path + queryString(request), this.#init(request, attempt));
      text = await response.text();
    } catch (cause) {
      if (deadline.signal?.aborted) {
        throw new RondelError("aborted", "the call was aborted", {
          outcomeUnknown: true,
          cause: deadline.signal.reason,
        });
      }
      this.avoid();
      throw attempt.signal.aborted ? this.#lostResponse("timeout", "no response in time") : this.#networkError(cause);
    } finally {
      stopWatching();
    }

    if (response.status >= 300) throw responseError(this.url, request, response, text);
    this.avoidUntilMs = 0;
    try {
      return { headers: response.headers, json: text === "" ? undefined : parseJson(text) };
    } catch (cause) {
      throw this.#lostResponse("invalid_response", "the response is not JSON", cause);
    }
  }

  #init({ method, headers, body }: HttpRequest, attempt: AbortController): FetchInit {
    const { authorization } = this.#config;
    return {
      method,
      headers: {
        ...(body !== undefined && { "content-type": "application/json" }),
        ...(authorization !== undefined && { authorization }),
        ...headers,
      },
      body,
      signal: attempt.signal,
      redirect: "manual",
    };
  }

  /** Aborts `attempt` when the call is aborted, its time is up, or the node is frozen. Returns the cleanup. */
  #watch(attempt: AbortController, request: HttpRequest, deadline: Deadline): () => void {
    const abort = (): void => {
      attempt.abort();
    };
    const canFailOver = this.#config.urls.length > 1;
    const shareMs = canFailOver && !request.isLongRunning ? deadline.totalMs / 2 : Infinity;
    const limit = setTimeout(abort, Math.min(shareMs, deadline.remainingMs));
    deadline.signal?.addEventListener("abort", abort);

    let isWatching = true;
    const probeMs = Math.min(PROBE_MS, Math.ceil(deadline.totalMs / 4));
    const probe = async (): Promise<void> => {
      if (!(await this.#answersPing(probeMs)) && isWatching) abort();
    };
    const probes = canFailOver ? setInterval(() => void probe(), probeMs) : undefined;

    return () => {
      isWatching = false;
      clearTimeout(limit);
      clearInterval(probes);
      deadline.signal?.removeEventListener("abort", abort);
    };
  }

  /** Returns false only for silence. A node that refuses connections may be finishing its requests before it stops. */
  async #answersPing(timeoutMs: number): Promise<boolean> {
    const signal = AbortSignal.timeout(timeoutMs);
    try {
      const init: FetchInit = { method: "GET", headers: {}, signal, redirect: "manual" };
      const response = await this.#config.fetch(`${this.url}/ping`, init);
      await response.text();
      return true;
    } catch {
      return !signal.aborted;
    }
  }

  #networkError(cause: unknown): RondelError {
    let root = cause;
    while (root instanceof Error && root.cause instanceof Error) root = root.cause;
    const { code = "", syscall, message = "" } = Object(root) as Partial<NodeJS.ErrnoException>;
    const reason = message === "" ? code : message;

    if (HANDSHAKE_CODES.test(code)) {
      const advice = "check RONDEL_CA and RONDEL_CERTIFICATE";
      return new RondelError("tls", `${this.url}: TLS failed (${reason}): ${advice}`, { retryable: true, cause });
    }
    if (CONNECT_CODES.test(code) || syscall === "connect") {
      return new RondelError("unreachable", `${this.url}: ${reason}`, { retryable: true, cause });
    }
    return this.#lostResponse("connection_lost", reason, cause);
  }

  #lostResponse(code: string, reason: string, cause?: unknown): RondelError {
    return new RondelError(code, `${this.url}: ${reason}`, { retryable: true, outcomeUnknown: true, cause });
  }
}

function queryString({ path, query = {} }: HttpRequest): string {
  const parameters = new URLSearchParams(path.includes("/~.") ? { dots: "escaped" } : {});
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined) parameters.set(name, String(value));
  }
  return parameters.size === 0 ? "" : `?${parameters.toString()}`;
}

function responseError(
  url: string,
  { feature }: HttpRequest,
  { status, headers }: FetchResponse,
  text: string,
): RondelError {
  const code = headers.get("x-rondel-error");
  if (feature && status === 404 && (code === null || code === "not_found")) {
    const remedy = "upgrade all nodes, and check that the URL names an HTTP listener";
    return new RondelError("unsupported", `${url} has no ${feature}: ${remedy}`);
  }
  if (code === null && status === 404) {
    const remedy = "use a node's `http` listener, by default on port 8098, not its admin listener or console";
    return new RondelError("http_error", `${url} is not the address of the HTTP API (status 404): ${remedy}`);
  }
  if (code === null) {
    // A proxy's 5xx does not tell whether the node has received the request.
    const details = { retryable: status >= 500 || status === 429, outcomeUnknown: status >= 500 };
    return new RondelError("http_error", `HTTP status ${status} ${text.slice(0, 200)}`.trim(), details);
  }

  const cancelled = status === 412 && cancellation(text);
  if (cancelled) return cancelled;

  const message = errorMessage(text) || code;
  const cause = headers.get("x-rondel-cause");
  return serverError(code, cause ? `${message} (${cause})` : message, {
    retryable: headers.get("x-rondel-retryable") === "true",
    outcomeUnknown: headers.get("x-rondel-outcome-unknown") !== "false",
  });
}

/** Returns the error for a body that lists a transaction's failed conditions, and undefined for any other. */
function cancellation(text: string): TransactionCancelledError | undefined {
  type WireFailure = Pick<FailedCondition, "index" | "reason"> & Record<"type" | "bucket" | "key", WireBytes>;
  try {
    const body = JSON.parse(text) as { error: string; failed: WireFailure[] };
    const failed = body.failed.map((item) => ({
      ...item,
      type: fromWire(item.type),
      bucket: fromWire(item.bucket),
      key: fromWire(item.key),
    }));
    return new TransactionCancelledError(body.error, failed);
  } catch {
    return undefined;
  }
}

/** Returns the message of an expired feed or of Solr's error format, or else the whole body. */
function errorMessage(text: string): string {
  try {
    const body = JSON.parse(text) as { message?: string; error?: { msg?: string } };
    return body.message ?? body.error?.msg ?? text.trim();
  } catch {
    return text.trim();
  }
}
