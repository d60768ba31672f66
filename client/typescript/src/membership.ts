/**
 * The nodes that a client knows: its seeds, and the members that it has discovered.
 *
 * Calls trigger probes and discovery, but never wait for them. So an idle client sends nothing, and needs no closing.
 */

import { performance } from "node:perf_hooks";
import type { Config } from "./config.js";
import { pause } from "./deadline.js";
import { Endpoint } from "./endpoint.js";

const DISCOVERY_INTERVAL_MS = 30_000;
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
  #discoveryDueMs: number;

  constructor(config: Config) {
    this.#config = config;
    this.#seeds = config.urls.map((url) => new Endpoint(url, config));
    this.#turn = Math.floor(Math.random() * config.urls.length);
    this.#discoveryDueMs = config.discover ? 0 : Infinity;
    this.#setDiscovered([]);
  }

  get urls(): string[] {
    return this.#endpoints.map(({ url }) => url);
  }

  /** Returns the next healthy node in turn, or else the one whose failure is oldest. */
  next(excluded: Endpoint[] = []): Endpoint {
    const nowMs = performance.now();
    if (nowMs >= this.#discoveryDueMs) {
      this.#discoveryDueMs = nowMs + DISCOVERY_INTERVAL_MS;
      void this.#discover();
    }

    const seed = this.#seeds[0] as Endpoint;
    if (!seed.canFailOver) return seed;

    const candidates = this.#endpoints.filter((endpoint) => !excluded.includes(endpoint));
    const healthy = candidates.filter((endpoint) => endpoint.checkHealth(nowMs));
    this.#turn += 1;

    return (
      healthy[this.#turn % healthy.length] ??
      candidates.filter(({ isForeign }) => !isForeign).sort((a, b) => a.failedAtMs - b.failedAtMs)[0] ??
      seed
    );
  }

  hasLiveNodeBesides(excluded: Endpoint[]): boolean {
    return this.#endpoints.some((endpoint) => !endpoint.isDown && !excluded.includes(endpoint));
  }

  /** Adopts the list of the first node that has one. The seeds come first, since they define the cluster. */
  async #discover(): Promise<void> {
    for (const source of this.#endpoints.filter(({ isDown }) => !isDown)) {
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
      return;
    }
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
    for (const endpoint of this.#endpoints) endpoint.canFailOver = this.#endpoints.length > 1;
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
