/** Turns failed connections and HTTP error responses into errors that tell what is known about their effect. */

import { fromWire, type WireBytes } from "./bytes.js";
import type { RawResponse } from "./connection.js";
import type { HttpRequest } from "./endpoint.js";
import { RondelError, serverError, TransactionCancelledError, type FailedCondition } from "./errors.js";

/** A node is too old to know a request's path or operation. Another node may know it. */
export class MissingRouteError extends RondelError {}

/** Failures of a `fetch` that precede the first byte of a request. */
const CONNECT_CODES = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused)$/;
const HANDSHAKE_CODES = /CERT|^UNABLE_TO_VERIFY|^ERR_SSL_(WRONG_VERSION_NUMBER|.*UNKNOWN_CA)$/;
const UNKNOWN_ADD = /`op`: expected|`(by|min|max)`: unknown field/;
const LISTENER_ADVICE = "use a node's `http` listener, by default on port 8098";

export function networkError(url: string, cause: unknown, mayHaveSent: boolean): RondelError {
  // Not `instanceof Error`: under Jest, Node's own errors come from another realm.
  let root = Object(cause) as Partial<NodeJS.ErrnoException> & { data?: unknown };
  while (typeof root.cause === "object" && root.cause !== null) root = root.cause;
  const { code = "", syscall, message = "", data } = root;
  const reason = message === "" ? code : message;

  // A frame of Protocol Buffers begins with its length.
  if (root.name === "HTTPParserError" && String(data).startsWith("\0\0")) {
    return new RondelError("http_error", `${url} speaks Protocol Buffers, not HTTP: ${LISTENER_ADVICE}`, { cause });
  }
  if (HANDSHAKE_CODES.test(code)) {
    const advice = "check RONDEL_CA and RONDEL_CERTIFICATE";
    return new RondelError("tls", `${url}: TLS failed (${reason}): ${advice}`, { retryable: true, cause });
  }

  const outcomeUnknown = mayHaveSent && !CONNECT_CODES.test(code) && syscall !== "connect";
  const details = { retryable: true, outcomeUnknown, cause };
  return new RondelError(outcomeUnknown ? "connection_lost" : "unreachable", `${url}: ${reason}`, details);
}

export function invalidResponse(url: string, flaw: string, cause?: unknown): RondelError {
  const details = { retryable: true, outcomeUnknown: true, cause };
  return new RondelError("invalid_response", `${url}: the response ${flaw}`, details);
}

export function responseError(
  url: string,
  request: HttpRequest,
  { status, headers, text }: RawResponse,
  hasLogin: boolean,
): RondelError {
  const { feature } = request;
  const code = headers.get("x-rondel-error");
  if (feature && status === 404 && (code === null || code === "not_found")) {
    const remedy = "upgrade all nodes, and check that the URL names an HTTP listener";
    return new MissingRouteError("unsupported", `${url} has no ${feature}: ${remedy}`);
  }
  if (feature && status === 400 && UNKNOWN_ADD.test(text)) {
    return new MissingRouteError("unsupported", `${url} has no adds: upgrade all nodes`);
  }
  if (code === null && status === 404) {
    const remedy = `${LISTENER_ADVICE}, not its admin listener or console`;
    return new RondelError("http_error", `${url} is not the address of the HTTP API (status 404): ${remedy}`);
  }
  if (code === null) {
    // A proxy's 5xx does not tell whether the node has received the request.
    const details = { retryable: status >= 500 || status === 429, outcomeUnknown: status >= 500 };
    return new RondelError("http_error", `HTTP status ${status} ${text.slice(0, 200)}`.trim(), details);
  }

  const cancelled = status === 412 && cancellation(text);
  if (cancelled) return cancelled;

  let message = errorMessage(text) || code;
  if (code === "unknown_bucket_type") message += `: ${bucketTypeAdvice(request, message)}`;
  if (code === "unauthenticated") message = `authentication failed (${message}): ${loginAdvice(hasLogin)}`;

  const cause = headers.get("x-rondel-cause");
  return serverError(code, cause ? `${message} (${cause})` : message, {
    retryable: headers.get("x-rondel-retryable") === "true",
    outcomeUnknown: headers.get("x-rondel-outcome-unknown") !== "false",
  });
}

export function bucketTypeAdvice({ path, typeProperty }: HttpRequest, message: string): string {
  // Only a name that needs no quoting goes into a command.
  const [, type = "TYPE"] =
    /^\/types\/([\w.-]+)\//.exec(path) ?? /type(?::| named) [`'"]?([\w.-]+)[`'"]?$/.exec(message) ?? [];
  const definition = typeProperty ? `${type} ${typeProperty}` : type;
  return `create it with \`rondel bucket-type create ${definition} --activate\``;
}

function loginAdvice(hasLogin: boolean): string {
  if (hasLogin) return "the user, password or certificate is wrong, or may not log in from this address";

  return (
    "use https URLs, and pass `user` and `password`, or `certificate`, " +
    "or set RONDEL_USER and RONDEL_PASSWORD, or RONDEL_CERTIFICATE"
  );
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
