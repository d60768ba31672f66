// One visit to one URL of the console, and the requests to the admin API that it makes.
//
// A page is a function that is called again whenever a response arrives. A visit polls only what the last call asked
// for, and ends at the next navigation, so a late response can't reach a newer page.

import { parseJson } from "./json.js";
import { queryString } from "./url.js";

/** @typedef {{ status: number, message: string, advice?: string }} Failure The status is 0 without a response. */
/**
 * @template T
 * @typedef {{ data?: T, failure?: Failure }} Resource Has neither while it loads, and both if its data is stale.
 */
/**
 * @typedef {object} Entry
 * @property {Resource<any>} resource
 * @property {number} everyMs
 * @property {number} finishedAt
 * @property {unknown} version
 * @property {boolean} isRunning
 * @property {boolean} isShown
 */

/** The pause between two requests for figures that change all the time. */
export const LIVE_MS = 2000;
/** The pause between two requests for settings and slow figures. */
export const SLOW_MS = 15_000;
/** The longest pause after a temporary failure, also for a resource that is otherwise read once. */
const RETRY_MS = 5000;
const RESPONSE_TIMEOUT_MS = 30_000;

export class Visit {
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  #abort = new AbortController();
  #onChange;
  /** @type {number | null} The time since which the node has not answered. */
  unreachableSince = null;

  /**
   * @param {URLSearchParams} params the page's state
   * @param {() => void} onChange called after each response
   */
  constructor(params, onChange) {
    this.params = params;
    this.#onChange = onChange;
  }

  /** Whether a resource of the page has yet to get its first response. */
  get isLoading() {
    return [...this.#entries.values()].some(({ isShown, resource }) => isShown && !resource.data && !resource.failure);
  }

  /**
   * Returns the current state of a resource, and requests it if it is new.
   * @template {keyof Routes} R
   * @param {R} route
   * @param {{ query?: Query, everyMs?: number, version?: unknown }} [options] the resource is requested again after
   *   `everyMs`, and when `version` changes
   * @returns {Resource<Routes[R]>}
   */
  load(route, { query = {}, everyMs = Infinity, version } = {}) {
    const url = route + queryString(query);
    const known = this.#entries.get(url);
    const entry = known ?? { resource: {}, everyMs, finishedAt: 0, version, isRunning: false, isShown: true };
    entry.isShown = true;
    this.#entries.set(url, entry);

    if (!known || (entry.version !== version && !entry.isRunning)) {
      entry.version = version;
      void this.#request(url, entry);
    }
    return entry.resource;
  }

  /**
   * Calls a page, and records which resources it shows.
   * @param {(visit: Visit) => Child} page
   */
  render(page) {
    for (const entry of this.#entries.values()) entry.isShown = false;
    return page(this);
  }

  /** Requests the resources that are due. */
  poll() {
    for (const [url, entry] of this.#entries) {
      const status = entry.resource.failure?.status;
      // Repeating a refused request would prompt for a password again and again, and fill the audit log.
      if (!entry.isShown || entry.isRunning || status === 401 || status === 403) continue;

      const isTemporary = status === 0 || status === 503;
      const pauseMs = isTemporary ? Math.min(entry.everyMs, RETRY_MS) : entry.everyMs;
      if (performance.now() - entry.finishedAt >= pauseMs) void this.#request(url, entry);
    }
  }

  end() {
    this.#abort.abort();
  }

  /**
   * @param {string} url
   * @param {Entry} entry
   */
  async #request(url, entry) {
    entry.isRunning = true;
    const resource = await get(url, this.#abort.signal);
    if (this.#abort.signal.aborted) return;

    const isUnreachable = resource.failure?.status === 0;
    this.unreachableSince = isUnreachable ? (this.unreachableSince ?? Date.now()) : null;
    entry.resource = isUnreachable ? { ...entry.resource, ...resource } : resource;
    entry.finishedAt = performance.now();
    entry.isRunning = false;
    this.#onChange();
  }
}

/**
 * @param {string} url relative to the console, which may be behind a proxy with a path prefix
 * @param {AbortSignal} cancel
 * @returns {Promise<Resource<unknown>>}
 */
async function get(url, cancel) {
  let response;
  let text;
  try {
    // `fetch` refuses a relative URL if the document's URL has a user name, and `location.origin` has none.
    const absolute = new URL(url, location.origin + location.pathname);
    const signal = AbortSignal.any([cancel, AbortSignal.timeout(RESPONSE_TIMEOUT_MS)]);
    response = await fetch(absolute, { cache: "no-store", signal });
    text = await response.text();
  } catch {
    return { failure: { status: 0, message: "the node does not answer" } };
  }

  const unexplained = { status: response.status, message: `unexpected response with status ${response.status}` };
  try {
    const body = parseJson(text);
    return response.ok ? { data: body } : { failure: { ...unexplained, ...body.error } };
  } catch {
    return { failure: unexplained };
  }
}
