/**
 * Finds the nodes, and chooses how to connect to them.
 *
 * The arguments come first, then `RONDEL_URL`, `RONDEL_PROFILE`, `./rondel-dev`, the default profile and
 * `127.0.0.1:8098`. The `rondel` command differs: it prefers the default profile to `./rondel-dev`.
 */

import { existsSync, readFileSync } from "node:fs";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";
import { debuglog } from "node:util";
import type { ByteString } from "./bytes.js";
import { FetchConnection, UndiciConnection, type Connector } from "./connection.js";
import { resolveCredentials, variable, type Credentials } from "./credentials.js";
import { configError, positiveInteger } from "./errors.js";
import type { Logger } from "./health.js";
import { checkOptions } from "./options.js";
import { readProfile, type Profile } from "./profiles.js";
import { tlsFetch, type Fetch } from "./tls-fetch.js";

/** The options of `connect`. */
export interface ConnectOptions {
  /** A profile of `rondel profile set`, in place of URLs. Default: `RONDEL_PROFILE`. */
  profile?: string;
  /** Default: `RONDEL_USER`. */
  user?: string;
  /** Default: `RONDEL_PASSWORD`, or the content of the file `RONDEL_PASSWORD_FILE`. */
  password?: string;
  /** The CA certificates as PEM text. Default: the content of the file `RONDEL_CA`, or else Node's own. */
  ca?: ByteString;
  /** A client certificate with its key, as PEM text. Default: the content of the file `RONDEL_CERTIFICATE`. */
  certificate?: ByteString;
  /** The deadline of a call, with DNS, connecting and all retries. Default: 30,000. */
  timeoutMs?: number;
  /** How often a request is tried. Default: 10, or twice the number of nodes if that is more. */
  attempts?: number;
  /** The most connections to each node, apart from those of commits, feed readers and locks. Default: 32. */
  maxConnections?: number;
  /** Also uses the cluster's other members. Default: true, unless there is a `proxy`, a `fetch`, or a URL with a path. */
  discover?: boolean;
  /** Whether concurrent gets, and puts, may share a request. Default: true. */
  merge?: boolean;
  /** Learns of failovers. Default: standard error, if `NODE_DEBUG` names `rondel`. */
  logger?: Logger;
  /** The URL of an HTTP proxy. Variables such as `HTTP_PROXY` are ignored. */
  proxy?: string;
  /** Sends the requests, and is then responsible for TLS and proxies. */
  fetch?: Fetch;
}

export interface Config {
  urls: string[];
  authorization: string | undefined;
  timeoutMs: number;
  attempts: number;
  hasLogin: boolean;
  maxConnections: number;
  discover: boolean;
  merge: boolean;
  logger: Logger;
  connector: Connector;
}

const DEV_CLUSTER_FILE = "rondel-dev/cluster.json";
const DEFAULT_ADDRESS = "127.0.0.1:8098";
const LOGIN_OPTIONS = ["profile", "user", "password", "ca", "certificate"];
const OTHER_LISTENERS = ["RONDEL_HOSTS", "RONDEL_ADMIN"];

const debugLog = debuglog("rondel");

export function resolveConfig(given: string | readonly string[] | undefined, options: ConnectOptions): Config {
  checkOptions(options, [
    ...LOGIN_OPTIONS,
    "timeoutMs",
    "attempts",
    "maxConnections",
    "discover",
    "merge",
    "logger",
    "proxy",
    "fetch",
  ]);
  if (given !== undefined && options.profile) throw configError("pass either URLs or a profile");

  const profile = given === undefined ? selectProfile(options.profile) : undefined;
  const credentials = resolveCredentials(options, profile);
  const hasLogin = (credentials.authorization ?? credentials.certificate) !== undefined;
  const scheme = hasLogin || credentials.ca !== undefined ? "https" : "http";

  // As for the command, a profile's URL may lack its scheme, and `http://` does not turn TLS off.
  const profileUrls = profile?.url.map((url) => url.trim().replace(/^(?!https:)(http:\/\/)?/i, `${scheme}://`));
  const listed = given ?? profileUrls ?? variable("RONDEL_URL") ?? localUrls(scheme);
  const urls = (typeof listed === "string" ? listed.split(",").filter((url) => url.trim()) : listed).map(baseUrl);
  if (urls.length === 0) throw configError("the list of URLs is empty");
  if (hasLogin && !urls.every(isHttps)) throw configError("credentials are never sent over plain HTTP: use https URLs");

  const isDirect = !options.proxy && !options.fetch && urls.every((url) => new URL(url).origin === url);
  return {
    urls,
    authorization: credentials.authorization,
    timeoutMs: positiveInteger("timeoutMs", options.timeoutMs ?? 30_000),
    attempts: positiveInteger("attempts", options.attempts ?? Math.max(10, 2 * urls.length)),
    hasLogin,
    maxConnections: positiveInteger("maxConnections", options.maxConnections ?? 32),
    discover: options.discover ?? isDirect,
    merge: options.merge ?? true,
    logger: options.logger ?? { warn: debug, info: debug },
    connector: chooseConnector(options, credentials),
  };
}

function debug(message: string): void {
  debugLog("%s", message);
}

/** A profile is used whole or not at all, so that its credentials go only to its own nodes. */
function selectProfile(name: string | undefined): Profile | undefined {
  if (typeof name === "string") return readProfile(name);

  const fromVariable = variable("RONDEL_PROFILE");
  const addresses = ["RONDEL_URL", ...OTHER_LISTENERS].find(variable);
  if (addresses) {
    if (fromVariable) process.emitWarning(`RONDEL_PROFILE is ignored, because ${addresses} is set`, "RondelWarning");
    return undefined;
  }

  // Even a stopped local cluster goes first: a program meant for it must not reach the default profile's.
  return fromVariable || !existsSync(DEV_CLUSTER_FILE) ? readProfile(fromVariable) : undefined;
}

function chooseConnector(options: ConnectOptions, { ca, certificate }: Credentials): Connector {
  const tls = { ca, cert: certificate, key: certificate };
  const secureContext = (ca ?? certificate) === undefined ? undefined : checkedContext(tls);
  const proxy = options.proxy || undefined;
  if (proxy && !(/^https?:\/\/[^/?#]+\/?$/.test(proxy) && URL.canParse(proxy))) {
    throw configError("`proxy` must have the form http://HOST:PORT");
  }

  const isNodeJs = !("Bun" in globalThis || "Deno" in globalThis);
  if (isNodeJs && !options.fetch) {
    return (origin, isBackground) => new UndiciConnection(origin, isBackground, secureContext, proxy);
  }
  if (proxy) throw configError("`proxy` has no effect on a `fetch`: configure the proxy there");

  const secureFetch = secureContext && tlsFetch(tls);
  return (origin) =>
    new FetchConnection(origin, options.fetch ?? (secureFetch && isHttps(origin) ? secureFetch : fetch));
}

function checkedContext(tls: SecureContextOptions): SecureContext {
  if (tls.ca?.includes("-----BEGIN") === false) {
    throw configError("the CA is not PEM text, such as `rondel security ca` prints");
  }

  try {
    return createSecureContext(tls);
  } catch (cause) {
    throw configError("the client certificate is not PEM text with a certificate and its key", cause);
  }
}

function localUrls(scheme: string): string[] {
  const otherListeners = OTHER_LISTENERS.find(variable);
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
