/** The requests of `POST /transaction`, and the time and connections of those that wait for other transactions. */

import { Deadline } from "./deadline.js";
import type { HttpRequest } from "./endpoint.js";

/** The node gives up first, so that its reason arrives in time. */
const NODE_TIMEOUT_SHARE = 0.9;
/** A commit that times out loses its place in its keys' queues, so it leaves only the time for one resend. */
const QUEUEING_SHARE = 0.95;

export function transactionRequest(body: string, deadline: Deadline, share = NODE_TIMEOUT_SHARE): HttpRequest {
  return {
    method: "POST",
    path: "/transaction",
    query: { timeout: Math.ceil(deadline.remainingMs * share) },
    body,
    isLongRunning: true,
    isWaiting: true,
    feature: "transactions",
    typeProperty: "consistent=true",
  };
}

/** Returns the deadline for one attempt of a commit or turn. */
export function queueingAttempt({ totalMs, signal, endMs, remainingMs }: Deadline, ticket?: string): Deadline {
  // Others wait for a request with a ticket, so it must never wait for their connections.
  return new Deadline(totalMs, signal, ticket ? "polls" : "commits", endMs - remainingMs * (1 - QUEUEING_SHARE));
}
