/** The errors of requests. An invalid argument raises a `TypeError` or `RangeError` instead, and writes nothing. */

import type { ByteString } from "./bytes.js";

/** What is known about a failure besides its code. */
export interface ErrorDetails {
  retryable?: boolean;
  outcomeUnknown?: boolean;
  cause?: unknown;
}

/** A failed request. Decide by `code` and the two flags, since the message may change. */
export class RondelError extends Error {
  override name = "RondelError";
  /**
   * One of the server's error codes, or one of the client's own:
   *
   * - `unreachable`, `tls`: no connection was made.
   * - `connection_lost`, `invalid_response`, `http_error`: the response broke off, or is not Rondel's.
   * - `aborted`: the call's signal was aborted.
   * - `configuration`: a URL, profile or credential is invalid.
   * - `undecodable`: a value does not match its content type or codec.
   * - `not_consistent`: the call needs a consistent bucket type.
   * - `lock_held`: another holder kept the lock for all of `waitMs`.
   * - `lock_lost`: the lock's lease has ended.
   */
  readonly code: string;
  /** Whether the same request may succeed later. */
  readonly retryable: boolean;
  /** Whether a write may have taken effect, or may still do so. */
  readonly outcomeUnknown: boolean;

  constructor(code: string, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.code = code;
    this.retryable = details.retryable ?? false;
    this.outcomeUnknown = details.outcomeUnknown ?? false;
  }
}

/** A write may have taken effect, or may still do so. Calling again could apply a change twice. */
export class OutcomeUnknownError extends RondelError {
  override name = "OutcomeUnknownError";
  /** The key with which a transaction's items can be committed again, to take effect at most once. */
  readonly idempotencyKey: string | undefined;

  constructor(cause: RondelError, idempotencyKey?: string) {
    const message = `the write may or may not have taken effect: ${cause.message}`;
    super("outcome_unknown", message, { outcomeUnknown: true, cause });
    this.idempotencyKey = idempotencyKey;
  }
}

/** A compare-and-set has found another version, and has changed nothing. */
export class ConflictError extends RondelError {
  override name = "ConflictError";

  constructor(message: string) {
    super("conflict", message);
  }
}

/** An item of a transaction whose condition was false. */
export interface FailedCondition {
  index: number;
  type: ByteString;
  bucket: ByteString;
  key: ByteString;
  /** The key has another version, has a value, or has none. The other reasons are those of an add. */
  reason: "modified" | "match_found" | "notfound" | "below_min" | "above_max" | "overflow" | "not_an_integer";
}

/** A condition of a transaction was false, or an add has failed. Nothing has changed. */
export class TransactionCancelledError extends ConflictError {
  override name = "TransactionCancelledError";
  /** At least one of the items whose conditions were false. */
  readonly failed: FailedCondition[];

  constructor(message: string, failed: FailedCondition[]) {
    super(message);
    this.failed = failed;
  }
}

/** A feed may have missed changes. Discard what was built from it, delete it, and create it again. */
export class FeedExpiredError extends RondelError {
  override name = "FeedExpiredError";

  constructor(message: string) {
    super("cursor_expired", message);
  }
}

/** Returns the error for a code that a server has sent. */
export function serverError(code: string, message: string, details: ErrorDetails): RondelError {
  if (code === "conflict") return new ConflictError(`the key has another version (${message})`);
  if (code === "cursor_expired") return new FeedExpiredError(message);
  return new RondelError(code, message, details);
}

/** Whether `error` is a failed request with this code. */
export function hasCode(error: unknown, code: string): error is RondelError {
  return error instanceof RondelError && error.code === code;
}

/** Returns the error of a failed request as a result, and throws any other. */
export function asResult(error: unknown): RondelError {
  if (error instanceof RondelError) return error;
  throw error;
}

export function configError(message: string, cause?: unknown): RondelError {
  return new RondelError("configuration", message, { cause });
}

/** Returns the only result of a batch of one, or throws it if it is an error. */
export function onlyResult<R>(results: readonly (R | RondelError)[]): R {
  const [result] = results;
  if (result instanceof RondelError) throw result;
  return result as R;
}

/** Returns `value` if it is a whole number from 1 to `max`. */
export function positiveInteger(name: string, value: number, max = 2 ** 31 - 1): number {
  if (Number.isInteger(value) && value >= 1 && value <= max) return value;
  throw new RangeError(`${name} must be a whole number from 1 to ${max}, not ${value}`);
}
