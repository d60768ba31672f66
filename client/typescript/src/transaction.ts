/**
 * One-shot transactions and consistent reads of several keys, through `POST /transaction`.
 *
 * All attempts of a commit have the same body and idempotency key. Once an attempt's outcome is unknown, so is that of
 * the commit, unless a later attempt succeeds or proves that none ever can.
 */

import { randomUUID } from "node:crypto";
import { ADD_OPTIONS, encodeAdd, sumOf, type AddOptions } from "./add.js";
import { Bucket, tokenOf, ttlOf, type Version } from "./bucket.js";
import { toBuffer, toWire, wireToBytes, type ByteString, type WireBytes } from "./bytes.js";
import type { ContentOptions, WireContent } from "./content.js";
import { Deadline, type CallOptions } from "./deadline.js";
import type { HttpResponse } from "./endpoint.js";
import { OutcomeUnknownError, RondelError, TransactionCancelledError } from "./errors.js";
import { stringifyJson } from "./json.js";
import type { WireObject } from "./objects.js";
import { checkOptions, CONTENT_OPTIONS } from "./options.js";
import { queueingAttempt, transactionRequest } from "./transaction-request.js";
import type { Transport } from "./transport.js";

/** A bucket with values of any type. */
export type AnyBucket = Pick<Bucket, "type" | "name" | "get">;

/** What an item expects of its key. An entry stands for exactly its version. */
export type Condition = Pick<Version, "context"> | "absent" | "present" | "any";

/** An operation on one key. By default a put expects `absent`, a delete expects `any`, and an add adds 1. */
export type TransactionItem = { bucket: AnyBucket; key: ByteString } & (
  | ({ op: "put"; value: unknown; expect?: Condition } & ContentOptions)
  | { op: "delete"; expect?: Condition }
  | { op: "check"; expect: Condition }
  | ({ op: "add"; by?: number | bigint; expect?: never } & AddOptions)
);

export interface CommitOptions extends CallOptions {
  /** Calls with the same items and key take effect at most once in ten minutes. Default: a random key. */
  idempotencyKey?: string;
}

/** A transaction that has taken effect. */
export interface Committed {
  /** Whether an earlier request with the same idempotency key had committed it. */
  repeated: boolean;
  /** For each item in order, the new version of a put or add, or null. All are null if `repeated`. */
  versions: (Version | null)[];
  /** For each item in order, an add's sum or null. All are null if `repeated`. */
  sums: (number | bigint | null)[];
}

/** The full name of a key. */
export type WireLocation = Record<"type" | "bucket" | "key", WireBytes>;

export interface WireItem extends WireLocation {
  op: "get" | "put" | "delete" | "check" | "add";
  vclock?: string;
  if?: string;
}

export type WireResult = WireObject & { sum?: string };

interface WireResponse {
  repeated: boolean;
  results: WireResult[];
}

/** The longest time for which a commit is resent. The cluster remembers its idempotency key for ten minutes. */
const RESEND_MAX_MS = 120_000;
/** How often a generated idempotency key is replaced. */
const REDRAWS_MAX = 16;
/** The node's share of a read's time. The client abandons an attempt after half. */
const READ_TIMEOUT_SHARE = 0.4;

export function locate(bucket: AnyBucket, key: ByteString): WireLocation {
  if (!(bucket instanceof Bucket)) throw new TypeError("a transaction needs a bucket that client.bucket() returned");
  return { type: bucket.type, bucket: toWire(bucket.name), key: toWire(key) };
}

/** Returns text that is equal for equal keys, whether they are strings or bytes. */
export function locationId({ type, bucket, key }: WireLocation): string {
  return [type, bucket, key].map((name) => toBuffer(wireToBytes(name)).toString("base64")).join();
}

export function encodeItem(item: TransactionItem): WireItem {
  if (item.op === "add") {
    checkOptions(item, ["op", "bucket", "key", "by", ...ADD_OPTIONS]);
    const { bucket, key, by = 1 } = item;
    return encodeAdd(locate(bucket, key), by, item);
  }

  if (!["put", "delete", "check"].includes(item.op))
    throw new TypeError("an item's op must be put, delete, check or add");
  checkOptions(item, ["op", "bucket", "key", "expect", ...(item.op === "put" ? ["value", ...CONTENT_OPTIONS] : [])]);

  return {
    op: item.op,
    ...locate(item.bucket, item.key),
    ...(item.expect !== undefined && encodeCondition(item.expect)),
    ...(item.op === "put" && encodePut(item.bucket as Bucket, item.value, item)),
  };
}

function encodePut(bucket: Bucket, value: unknown, options: ContentOptions): WireContent & { ttl?: number } {
  return { ...bucket.encode(value, options), ttl: ttlOf(options) };
}

export function encodeCondition(expected: Condition | null): Pick<WireItem, "vclock" | "if"> {
  if (expected === "absent" || expected === "present" || expected === "any") return { if: expected };
  if (typeof expected?.context === "string") return { vclock: expected.context };
  throw new TypeError('expect must be an entry that a read returned, "absent", "present" or "any"');
}

/** Reads different keys at one instant, and returns a result for each, in order. */
export async function readSnapshot(
  transport: Transport,
  locations: WireLocation[],
  options: CallOptions,
): Promise<WireObject[]> {
  const deadline = transport.deadline(options);
  const body = stringifyJson({ items: locations.map((location) => ({ op: "get", ...location })) });
  const request = { ...transactionRequest(body, deadline, READ_TIMEOUT_SHARE), isLongRunning: false };
  return parse(await transport.request("read", request, deadline), locations.length, false).results;
}

/** Sends a transaction until its outcome is known, or until attempts or time run out. */
export async function commitItems(
  transport: Transport,
  items: WireItem[],
  options: CommitOptions,
  ticket?: string,
): Promise<Committed> {
  let { idempotencyKey = randomUUID() } = options;
  let redraws = options.idempotencyKey === undefined ? REDRAWS_MAX : 0;
  if (typeof idempotencyKey !== "string" || !/^[!-~]{1,255}$/.test(idempotencyKey)) {
    throw new TypeError("idempotencyKey must have 1 to 255 visible ASCII characters, without spaces");
  }

  const headers = { "idempotency-key": idempotencyKey };
  const body = stringifyJson({ items, ticket });
  const deadline = new Deadline(Math.min(transport.deadline(options).totalMs, RESEND_MAX_MS), options.signal);

  const slots = ticket ? [] : items.filter(({ op }) => op !== "check").map(locationId);
  const send = (): Promise<HttpResponse> => {
    const attempt = queueingAttempt(deadline, ticket);
    return transport.sendOnce({ ...transactionRequest(body, attempt), headers }, attempt);
  };

  let mayHaveCommitted = false;
  for (let attempts = 1; ; attempts += 1) {
    try {
      const response = await transport.keySlots.run(mayHaveCommitted ? [] : slots, deadline, send);
      const { repeated, results } = parse(response, items.length, true);
      const padded = items.map((_, index) => results[index]);
      return { repeated, versions: padded.map(versionOf), sums: padded.map(sumOf) };
    } catch (error) {
      if (!(error instanceof RondelError)) throw error;

      // No earlier attempt has committed. After a stale version none can, since versions never recur.
      if (error instanceof TransactionCancelledError && error.failed.some(({ index }) => items[index]?.vclock)) {
        throw error;
      }

      mayHaveCommitted ||= error.outcomeUnknown;

      // The key places the record. While no attempt can commit, another key may have replicas that are up.
      if (redraws > 0 && !mayHaveCommitted && error.message.includes("replicas of the transaction's record")) {
        redraws -= 1;
        attempts -= 1;
        idempotencyKey = headers["idempotency-key"] = randomUUID();
        continue;
      }

      const resend = error.retryable && (mayHaveCommitted || attempts < transport.attemptsMax);
      if (resend && (await deadline.backOff(attempts))) continue;
      throw mayHaveCommitted ? new OutcomeUnknownError(error, idempotencyKey) : error;
    }
  }
}

export function versionOf(result: WireObject | undefined): Version | null {
  if (result?.vclock === undefined || result.status === 404) return null;
  return { context: result.vclock, token: tokenOf(result) };
}

function parse({ json }: HttpResponse, count: number, isWrite: boolean): WireResponse {
  const { repeated = false, results = [] } = (json ?? {}) as Partial<WireResponse>;
  if ((isWrite && repeated) || results.length === count) return { repeated, results };
  throw new RondelError("invalid_response", "the response lacks a result for each item", { outcomeUnknown: isWrite });
}
