/** Finds the nodes and the credentials, in the options or else in the variables that the `rondel` command reads. */

import { existsSync, readFileSync } from "node:fs";
import { displayText, type ByteString } from "./bytes.js";
import { positiveInteger, RondelError } from "./errors.js";
import { checkOptions } from "./options.js";
import { tlsFetch, type Fetch } from "./tls-fetch.js";

/** The options of `connect`. */
export interface ConnectOptions {
  /** Default: `RONDEL_USER`. */
  user?: string;
  /** Default: `RONDEL_PASSWORD`, or the content of the file `RONDEL_PASSWORD_FILE`. */
  password?: string;
  /** The CA certificates as PEM text. Default: the content of the file `RONDEL_CA`, or else Node's own. */
  ca?: ByteString;
  /** A client certificate with its key, as PEM text. Default: the content of the file `RONDEL_CERTIFICATE`. */
  certificate?: ByteString;
  /** The deadline of a call, with its retries. Default: 30,000. */
  timeoutMs?: number;
  /** How often a request is tried. Default: 10, or twice the number of nodes if that is more. */
  attempts?: number;
  /** Sends the requests, and is then responsible for TLS. Default: the global `fetch`. */
  fetch?: Fetch;
}

export interface Config {
  urls: string[];
  authorization: string | undefined;
  timeoutMs: number;
  attempts: number;
  fetch: Fetch;
}

const DEV_CLUSTER_FILE = "rondel-dev/cluster.json";
const DEFAULT_ADDRESS = "127.0.0.1:8098";

export function resolveConfig(given: string | readonly string[] | undefined, options: ConnectOptions): Config {
  checkOptions(options, ["user", "password", "ca", "certificate", "timeoutMs", "attempts", "fetch"]);
  if (options.fetch && (options.ca ?? options.certificate) !== undefined) {
    throw configError("`ca` and `certificate` have no effect on your own `fetch`: configure TLS there");
  }

  const ca = options.fetch ? undefined : (options.ca ?? fileVariable("RONDEL_CA"));
  const certificate = options.fetch ? undefined : (options.certificate ?? fileVariable("RONDEL_CERTIFICATE"));
  const authorization = basicAuthorization(options, certificate !== undefined);
  const hasLogin = (authorization ?? certificate) !== undefined;

  const listed = given ?? variable("RONDEL_URL") ?? localUrls(hasLogin || ca !== undefined ? "https" : "http");
  const urls = (typeof listed === "string" ? listed.split(",") : listed).map(baseUrl);
  if (urls.length === 0) throw configError("the list of URLs is empty");
  if (hasLogin && !urls.every(isHttps)) throw configError("credentials are never sent over plain HTTP: use https URLs");

  return {
    urls,
    authorization,
    timeoutMs: positiveInteger("timeoutMs", options.timeoutMs ?? 30_000),
    attempts: positiveInteger("attempts", options.attempts ?? Math.max(10, 2 * urls.length)),
    fetch: options.fetch ?? defaultFetch(ca, certificate),
  };
}

function basicAuthorization(options: ConnectOptions, hasCertificate: boolean): string | undefined {
  if (hasCertificate && options.password === undefined) return undefined;

  const user = options.user ?? variable("RONDEL_USER");
  const password =
    options.password ?? variable("RONDEL_PASSWORD") ?? fileVariable("RONDEL_PASSWORD_FILE")?.replace(/[\r\n]+$/, "");
  if (user === undefined) {
    if (password !== undefined) throw configError("a password needs a user: set `user` or RONDEL_USER");
    return undefined;
  }
  if (user.includes(":")) throw configError("HTTP authentication cannot carry a user's name with a colon");

  return `Basic ${Buffer.from(`${user}:${password ?? ""}`).toString("base64")}`;
}

function defaultFetch(ca: ByteString | undefined, certificate: ByteString | undefined): Fetch {
  if (ca === undefined && certificate === undefined) return (url, init) => fetch(url, init);
  if (ca !== undefined && !displayText(ca).includes("-----BEGIN")) {
    throw configError("the CA is not PEM text, such as `rondel security ca` prints");
  }

  try {
    const secureFetch = tlsFetch(ca, certificate);
    return (url, init) => (isHttps(url) ? secureFetch(url, init) : fetch(url, init));
  } catch (cause) {
    throw configError("the client certificate is not PEM text with a certificate and its key", cause);
  }
}

function localUrls(scheme: string): string[] {
  const otherListeners = ["RONDEL_HOSTS", "RONDEL_ADMIN"].find(variable);
  if (otherListeners) {
    throw configError(`${otherListeners} names no HTTP listeners: set RONDEL_URL, for example to http://HOST:8098`);
  }
  if (!existsSync(DEV_CLUSTER_FILE)) return [`${scheme}://${DEFAULT_ADDRESS}`];

  try {
    const { nodes } = JSON.parse(readFileSync(DEV_CLUSTER_FILE, "utf8")) as { nodes: { http?: string }[] };
    return nodes.flatMap((node) => (node.http ? [`${scheme}://${node.http}`] : []));
  } catch (cause) {
    throw configError(`cannot read the nodes from ${DEV_CLUSTER_FILE}`, cause);
  }
}

/** Validates a URL. The messages leave it out, since it may hold a password. */
function baseUrl(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (!url || !["http:", "https:"].includes(url.protocol) || url.search || url.hash) {
    throw configError("a node's URL must have the form http://HOST:PORT or https://HOST:PORT");
  }
  if (url.username || url.password) throw configError("give `user` and `password` as options, not in the URL");

  return url.origin + url.pathname.replace(/\/+$/, "");
}

function isHttps(url: string): boolean {
  return url.startsWith("https:");
}

function variable(name: string): string | undefined {
  return process.env[name] === "" ? undefined : process.env[name];
}

/** Reads the file that a variable names. Windows' shells write it with a byte order mark, some in UTF-16. */
function fileVariable(name: string): string | undefined {
  const path = variable(name);
  if (path === undefined) return undefined;

  try {
    const bytes = readFileSync(path);
    return new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? "utf-16le" : "utf-8").decode(bytes);
  } catch (cause) {
    throw configError(`cannot read ${path} (${name})`, cause);
  }
}

function configError(message: string, cause?: unknown): RondelError {
  return new RondelError("configuration", message, { cause });
}
