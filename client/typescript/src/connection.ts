/** One HTTP connection, which carries one request at a time: on undici's `dispatch`, or on a `fetch`. */

import type { Socket } from "node:net";
import { TLSSocket, type SecureContext } from "node:tls";
import { buildConnector, Client, ProxyAgent, type Dispatcher } from "undici";
import { IDLE_TIMEOUT_MS, type Fetch, type FetchInit, type FetchResponse } from "./tls-fetch.js";

export interface RawRequest extends Pick<FetchInit, "headers" | "body"> {
  method: "GET" | "POST" | "PUT" | "DELETE";
  /** With its query string. */
  path: string;
}

export interface RawResponse extends Pick<FetchResponse, "status" | "headers"> {
  text: string;
}

export interface Connection {
  /** False while it is certain that no byte of the latest request has left. */
  readonly mayHaveSent: boolean;
  send(request: RawRequest): Promise<RawResponse>;
  /** Abandons any request. The connection can't be used again. */
  close(): void;
}

/** Returns a connection that opens on first use. One in the background does not keep the process alive. */
export type Connector = (origin: string, isBackground: boolean) => Connection;

/** undici would offer HTTP/2 over TLS, but the pools and `close` rely on one socket for each request under way. */
const HTTP1_ONLY = { allowH2: false };

/** @internal */
export class UndiciConnection implements Connection {
  mayHaveSent = false;
  readonly #origin: string;
  readonly #newDispatcher: () => Dispatcher;
  #dispatcher: Dispatcher;
  #socket: Socket | undefined;
  #awaitsResponse = false;

  constructor(origin: string, isBackground: boolean, secureContext?: SecureContext, proxy?: string) {
    this.#origin = origin;
    this.#newDispatcher = () => {
      if (proxy !== undefined) {
        return new ProxyAgent({
          ...HTTP1_ONLY,
          uri: proxy,
          connections: 1,
          proxyTunnel: proxy.startsWith("https:"),
          clientFactory: tunnelClient,
          requestTls: { secureContext },
        });
      }

      // undici's types omit that a connector returns its socket.
      const open = buildConnector({ ...HTTP1_ONLY, secureContext }) as (
        ...args: Parameters<buildConnector.connector>
      ) => Socket;
      return new Client(origin, {
        keepAliveTimeout: IDLE_TIMEOUT_MS,
        connect: (options, callback) => {
          this.#socket = open(options, callback);
          if (isBackground) this.#socket.unref();
        },
      });
    };
    this.#dispatcher = this.#newDispatcher();
  }

  send({ method, path, headers, body }: RawRequest): Promise<RawResponse> {
    const options = { origin: this.#origin, method, path, headers, body, headersTimeout: 0, bodyTimeout: 0 };

    // undici waits for the global `setImmediate` before it reuses a socket, so under fake timers each serves once.
    if (isImmediateFaked()) {
      // The old dispatcher closes its idle socket by itself. Destroying it would pass a real timer to the fake
      // `clearTimeout`, which can't stop it.
      this.#dispatcher = this.#newDispatcher();
      Object.assign(options, { reset: true });
    }

    this.mayHaveSent = false;

    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      let status = 0;
      let fields: Record<string, string | string[] | undefined> = {};

      this.#dispatcher.dispatch(options, {
        onRequestStart: () => {
          this.mayHaveSent = true;
          this.#awaitsResponse = true;
        },
        onResponseStart: (_, code, received) => {
          status = code;
          fields = received;
        },
        onResponseData: (_, chunk) => chunks.push(chunk),
        onResponseEnd: () => {
          this.#awaitsResponse = false;
          const bytes = chunks.length === 1 ? (chunks[0] as Buffer) : Buffer.concat(chunks);
          resolve({ status, headers: { get: (name) => firstValue(fields[name]) }, text: bytes.toString() });
        },
        onResponseError: (_, error) => {
          reject(error);
        },
      });
    });
  }

  close(): void {
    // A node never starts a request whose connection was reset. Node.js can reset only plain TCP.
    if (this.#awaitsResponse && !(this.#socket instanceof TLSSocket)) this.#socket?.resetAndDestroy();

    this.#dispatcher.destroy(() => undefined);
    // undici leaves a socket open while it is still connecting.
    this.#socket?.destroy(new Error("the connection was abandoned"));
  }
}

export class FetchConnection implements Connection {
  readonly mayHaveSent = true;
  readonly #origin: string;
  readonly #fetch: Fetch;
  #attempt: AbortController | undefined;

  constructor(origin: string, fetch: Fetch) {
    this.#origin = origin;
    this.#fetch = fetch;
  }

  async send({ path, ...init }: RawRequest): Promise<RawResponse> {
    this.#attempt = new AbortController();

    // Some runtimes refuse a `fetch` that is called as a method.
    const fetch = this.#fetch;
    const response = await fetch(this.#origin + path, { ...init, signal: this.#attempt.signal, redirect: "manual" });
    return { status: response.status, headers: response.headers, text: await response.text() };
  }

  close(): void {
    this.#attempt?.abort();
  }
}

/** Returns the client that asks a proxy for tunnels. */
function tunnelClient(proxy: URL): Dispatcher {
  const open = buildConnector(HTTP1_ONLY);
  return new Client(proxy, {
    connect: (options, callback) => {
      // undici would pass even an IP address as the TLS server name, which Node.js refuses. Its default omits those.
      open({ ...options, servername: undefined }, callback);
    },
  });
}

let probed: { setImmediate: unknown; isFaked: boolean } | undefined;

/** Judges by what `setImmediate` returns, since tracing libraries also replace it, but still call the real one. */
function isImmediateFaked(): boolean {
  if (probed?.setImmediate !== setImmediate) {
    const immediate = setImmediate(() => undefined);
    clearImmediate(immediate);
    probed = { setImmediate, isFaked: (immediate as object | undefined)?.constructor.name !== "Immediate" };
  }
  return probed.isFaked;
}

function firstValue(field: string | string[] | undefined): string | null {
  return (Array.isArray(field) ? field[0] : field) ?? null;
}
