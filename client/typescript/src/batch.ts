/** One request to a bucket's `batch/…` route: its limits, its body, and the result of each item. */

import { WriteAttempts } from "./attempts.js";
import type { Deadline } from "./deadline.js";
import { queryString, type Endpoint, type HttpRequest, type Query } from "./endpoint.js";
import { serverError } from "./errors.js";
import { bucketTypeAdvice, invalidResponse } from "./http-errors.js";
import type { ObjectResult, WireObject } from "./objects.js";
import type { Effect } from "./transport.js";

/** The result of a batch item that has had no effect, and must be sent again. */
export const ASK_AGAIN = Symbol("ask again");

export type ItemResult = ObjectResult | typeof ASK_AGAIN;

type BatchVerb = "get" | "put" | "delete" | "touch";

type WireResult = WireObject & {
  ask_again?: boolean;
  code?: string;
  error?: string;
  retryable?: boolean;
  outcome_unknown?: boolean;
};

/** A serialized item of a batch. */
export interface BatchItem {
  json: string;
  /** An upper bound of the JSON values in `json`. */
  jsonValues: number;
}

export const BATCH_ITEMS_MAX = 256;
/** The server's 16 MiB, less the envelope and the commas. */
const BATCH_BYTES_MAX = 16 * 2 ** 20 - 1024;
/** The server's 250,000, less the envelope. */
const BATCH_VALUES_MAX = 249_000;

export class BatchRoute {
  /** The path and query. Items can share a request if theirs are equal. */
  readonly target: string;
  readonly effect: Effect;
  readonly #request: HttpRequest;
  readonly #list: "keys" | "items";
  readonly #verb: BatchVerb;

  constructor(bucketPath: string, verb: BatchVerb, query: Query) {
    const path = `${bucketPath}/batch/${verb}`;
    const feature = verb === "delete" || verb === "touch" ? `batch/${verb}` : undefined;

    this.target = path + queryString({ path, query });
    this.effect = verb === "get" ? "read" : "idempotent";
    this.#request = { method: "POST", path, query, feature, effect: this.effect };
    this.#list = verb === "get" || verb === "touch" ? "keys" : "items";
    this.#verb = verb;
  }

  /** Starts to number the attempts of a batch, unless it only reads. */
  newAttempts(): WriteAttempts | undefined {
    if (this.#verb === "get") return undefined;

    // A put has its id in its item. Older nodes refuse a batch with `x-rondel-request-id`, but ignore this header.
    return new WriteAttempts(this.#verb === "put" ? undefined : "x-rondel-batch-id");
  }

  /** Makes one attempt. `takeItems` is called once the request has a connection. */
  async send(
    endpoint: Endpoint,
    takeItems: () => BatchItem[],
    deadline: Deadline,
    attempts: WriteAttempts | undefined,
    isMerged = false,
  ): Promise<ItemResult[]> {
    let items: string[] = [];
    const body = (): string => {
      items = takeItems().map((item) => item.json);
      return `{"${this.#list}":[${items.join()}]}`;
    };

    // With `merged`, the node postpones a slow read instead of letting the others wait for it.
    const request = { body, attempts, ...this.#request };
    if (isMerged && this.effect === "read") request.query = { ...request.query, merged: true };

    const { json } = await endpoint.send(request, deadline);
    const results = (json as { results?: WireResult[] } | undefined)?.results;
    if (results?.length !== items.length) throw invalidResponse(endpoint.url, "lacks a result for each key");

    return results.map((result) => itemResult(result, this.#request, endpoint));
  }
}

export function fitsBatch(item: BatchItem): boolean {
  return Buffer.byteLength(item.json) <= BATCH_BYTES_MAX;
}

/** Splits items by the limits of a batch. An item that exceeds them is alone in its batch. */
export function* splitBatches<I extends BatchItem>(items: I[]): Generator<I[]> {
  let batch: I[] = [];
  let bytes = 0;
  let jsonValues = 0;
  for (const item of items) {
    const itemBytes = Buffer.byteLength(item.json);
    const isFull =
      batch.length === BATCH_ITEMS_MAX ||
      bytes + itemBytes > BATCH_BYTES_MAX ||
      jsonValues + item.jsonValues > BATCH_VALUES_MAX;
    if (isFull && batch.length > 0) {
      yield batch;
      batch = [];
      bytes = 0;
      jsonValues = 0;
    }

    batch.push(item);
    bytes += itemBytes;
    jsonValues += item.jsonValues;
  }
  if (batch.length > 0) yield batch;
}

function itemResult(result: WireResult, request: HttpRequest, endpoint: Endpoint): ItemResult {
  if (result.ask_again) return ASK_AGAIN;
  if (result.error === undefined) return result;

  const advice = result.code === "unknown_bucket_type" ? `: ${bucketTypeAdvice(request, result.error)}` : "";
  const details = { retryable: result.retryable, outcomeUnknown: result.outcome_unknown ?? true };
  return endpoint.noteError(serverError(result.code ?? "internal", result.error + advice, details));
}
