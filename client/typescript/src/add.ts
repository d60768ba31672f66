/** Atomic adds to integers in consistent buckets. */

import type { Deadline } from "./deadline.js";
import { OutcomeUnknownError, positiveInteger, RondelError } from "./errors.js";
import { stringifyJson } from "./json.js";
import { checkArgument } from "./options.js";
import { transactionRequest } from "./transaction-request.js";
import type { WireItem, WireLocation, WireResult } from "./transaction.js";
import type { Transport } from "./transport.js";

export interface AddOptions {
  /** The lowest permitted sum. */
  min?: number | bigint;
  /** The highest permitted sum. */
  max?: number | bigint;
  /** The time to live if the add creates the key. Default: the bucket's `ttl`. */
  ttlSeconds?: number;
}

export const ADD_OPTIONS = ["min", "max", "ttlSeconds"];

export function encodeAdd(location: WireLocation, by: number | bigint, { min, max, ttlSeconds }: AddOptions): WireItem {
  const fields = {
    by: encodeInteger("by", by),
    ...(min !== undefined && { min: encodeInteger("min", min) }),
    ...(max !== undefined && { max: encodeInteger("max", max) }),
    ...(ttlSeconds !== undefined && { ttl: positiveInteger("ttlSeconds", ttlSeconds) }),
  };
  return { op: "add", ...location, ...fields };
}

/** Without an idempotency key, an add costs only one write, but can't be resent. */
export async function addAlone(transport: Transport, item: WireItem, deadline: Deadline): Promise<number | bigint> {
  const request = transactionRequest(stringifyJson({ items: [item] }), deadline);
  const { json } = await transport.request("non-idempotent", request, deadline);

  const sum = sumOf((json as { results?: WireResult[] } | undefined)?.results?.[0]);
  if (sum === null) throw new OutcomeUnknownError(new RondelError("invalid_response", "the response has no sum"));
  return sum;
}

export function sumOf(result: WireResult | undefined): number | bigint | null {
  if (result?.sum === undefined) return null;
  return Number.isSafeInteger(Number(result.sum)) ? Number(result.sum) : BigInt(result.sum);
}

function encodeInteger(name: string, value: number | bigint): string {
  if (typeof value !== "bigint") checkArgument(name, value, "a number");

  const fits = typeof value === "bigint" ? BigInt.asIntN(64, value) === value : Number.isSafeInteger(value);
  if (!fits) throw new RangeError(`${name} must be a safe integer or a 64-bit bigint, not ${value}`);
  return value.toString();
}
