/**
 * The nodes that a client knows: its seeds, and the members that it has discovered.
 *
 * Calls trigger probes and discovery, but never wait for them. So an idle client sends nothing, and needs no closing.
 */

import { performance } from "node:perf_hooks";
import type { Config } from "./config.js";
import { pause } from "./deadline.js";
import { Endpoint, type WireMembers } from "./endpoint.js";
import { DOWN, preferred, UP } from "./health.js";

const DISCOVERY_INTERVAL_MS = 30_000;
/** The interval while a node is avoided. */
const REDISCOVERY_INTERVAL_MS = 5000;
/** A short script ends before discovery begins. */
const DISCOVERY_DELAY_MS = 250;
/** Bounds the sockets of one round of discovery. */
const MEMBERS_MAX = 256;
/** Hosts that mean this machine, as `URL` normalizes them. */
const LOOPBACK = /^((.+\.)?localhost\.?|127(\.\d+){3}|0\.0\.0\.0|\[::1?\]|\[::ffff:7f\w\w:\w+\])$/;

export class Membership {
  readonly #config: Config;
  readonly #seeds: Endpoint[];
  #endpoints: Endpoint[] = [];
  #turn: number;
  #discoveredAtMs: number;

  constructor(config: Config) {
    this.#config = config;
    this.#seeds = config.urls.map((url) => new Endpoint(url, config));
    this.#turn = Math.floor(Math.random() * config.urls.length);
    this.#discoveredAtMs = config.discover ? -Infinity : Infinity;
    this.#setDiscovered([]);
  }

  get urls(): string[] {
    return this.#endpoints.map(({ url }) => url);
  }

  /** Returns the preferred nodes in turn, but `previous` only if it is the only one. */
  next(excluded: Endpoint[] = [], previous?: Endpoint): Endpoint {
    const nowMs = performance.now();
    this.#discoverAfter(DISCOVERY_INTERVAL_MS, nowMs);

    this.#turn += 1;
    const inTurn = this.#endpoints[this.#turn % this.#endpoints.length] as Endpoint;
    if (inTurn.peers.length === 0) return inTurn;
    if (inTurn.health.rank === UP && inTurn !== previous && excluded.length === 0) return inTurn;

    this.#discoverAfter(REDISCOVERY_INTERVAL_MS, nowMs);
    for (const endpoint of this.#endpoints) if (endpoint.health.takeProbe(nowMs)) void endpoint.probe();

    const best = preferred(this.#endpoints.filter((endpoint) => !endpoint.isForeign && !excluded.includes(endpoint)));
    const others = best.length > 1 ? best.filter((endpoint) => endpoint !== previous) : best;
    return others[Math.floor(this.#turn / this.#endpoints.length) % others.length] ?? (this.#seeds[0] as Endpoint);
  }

  hasLiveNodeBesides(excluded: Endpoint[]): boolean {
    return this.#endpoints.some((endpoint) => endpoint.health.rank !== DOWN && !excluded.includes(endpoint));
  }

  #discoverAfter(intervalMs: number, nowMs: number): void {
    if (nowMs < this.#discoveredAtMs + intervalMs) return;

    this.#discoveredAtMs = nowMs;
    void this.#discover();
  }

  /** Adopts the list of the first node that has one. The seeds come first, since they define the cluster. */
  async #discover(): Promise<void> {
    for (const source of this.#endpoints.toSorted((a, b) => a.health.rank - b.health.rank)) {
      if (source.isForeign) continue;
      await pause(DISCOVERY_DELAY_MS, undefined, false);

      const list = await source.members(this.#config.authorization);
      if (!list?.members.length || list.cluster !== (source.cluster ?? list.cluster)) continue;

      const urls = list.members.slice(0, MEMBERS_MAX).flatMap((member) => memberUrl(member?.address, source.url) ?? []);
      // A lone member is the source, perhaps by another name, so it is no node to fail over to.
      const others = urls.filter(
        (url) => !this.#config.urls.includes(url) && (list.members.length > 1 || url === source.url),
      );

      const verified = await Promise.all([...new Set(others)].map((url) => this.#verify(url, list.cluster)));
      this.#setDiscovered(verified.filter((endpoint) => endpoint !== undefined));
      this.#recordListing(list, source.url);
      return;
    }
  }

  #recordListing({ members }: WireMembers, sourceUrl: string): void {
    const unavailable = members.filter((member) => member?.available === false);
    // A node that is cut off takes all the others for unavailable.
    const isTrusted = 2 * unavailable.length < members.length;
    const urls = isTrusted ? unavailable.map((member) => memberUrl(member?.address, sourceUrl)) : [];

    for (const { url, health } of this.#endpoints) health.recordListing(performance.now(), !urls.includes(url));
  }

  /** Returns the node at `url` if it belongs to `cluster`. It gets no password until then. */
  async #verify(url: string, cluster: string): Promise<Endpoint | undefined> {
    const known = this.#endpoints.find((endpoint) => endpoint.url === url && endpoint.cluster === cluster);
    if (known) return known;

    const endpoint = new Endpoint(url, this.#config, cluster);
    return (await endpoint.members())?.cluster === cluster ? endpoint : undefined;
  }

  #setDiscovered(discovered: Endpoint[]): void {
    this.#endpoints = [...this.#seeds, ...discovered];
    for (const endpoint of this.#endpoints) endpoint.peers = this.#endpoints.filter((peer) => peer !== endpoint);
  }
}

/** Returns the URL for an advertised address, unless it is invalid, or is the loopback address of another machine. */
function memberUrl(address: unknown, sourceUrl: string): string | undefined {
  if (typeof address !== "string" || !/^[\w.:[\]-]+$/.test(address) || !URL.canParse(`//${address}`, sourceUrl)) {
    return undefined;
  }

  const { hostname, origin } = new URL(`//${address}`, sourceUrl);
  return LOOPBACK.test(hostname) && !LOOPBACK.test(new URL(sourceUrl).hostname) ? undefined : origin;
}
