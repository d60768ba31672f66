/** A `fetch` on `node:https`, for Bun and Deno: the standard one takes no CA or client certificate. */

import { Agent, request } from "node:https";
import type { SecureContextOptions } from "node:tls";

/** The request options that the client passes to `fetch`. */
export interface FetchInit {
  method: string;
  headers: Record<string, string>;
  body?: string | Uint8Array<ArrayBuffer>;
  signal: AbortSignal;
  redirect: "manual";
}

/** The part of `Response` that the client uses. */
export interface FetchResponse {
  status: number;
  headers: { get(name: string): string | null };
  text(): Promise<string>;
}

/** The part of `fetch` that the client uses. It must not repeat a request by itself. */
export type Fetch = (url: string, init: FetchInit) => Promise<FetchResponse>;

/** Below the idle timeouts of nodes and common proxies, so that a pooled connection is rarely stale. */
export const IDLE_TIMEOUT_MS = 30_000;

/**
 * Returns a pooling `fetch`.
 *
 * @internal
 */
export function tlsFetch(tls: SecureContextOptions): Fetch {
  const agent = new Agent({ keepAlive: true, timeout: IDLE_TIMEOUT_MS, ...tls });

  return (url, { method, headers, body, signal }) =>
    new Promise((resolve, reject) => {
      const outgoing = request(url, { agent, method, headers, signal }, (incoming) => {
        const chunks: Buffer[] = [];
        incoming.on("data", (chunk: Buffer) => chunks.push(chunk));
        incoming.on("error", reject);
        incoming.on("end", () => {
          resolve({
            status: incoming.statusCode ?? 0,
            headers: { get: (name) => incoming.headers[name]?.toString() ?? null },
            text: () => Promise.resolve(Buffer.concat(chunks).toString()),
          });
        });
      });

      outgoing.on("error", reject);
      // With a string as the body, Node would encode the headers as UTF-8 too.
      outgoing.end(typeof body === "string" ? Buffer.from(body) : body);
    });
}
