// The place of a bucket type, bucket or key in the data browser.

import { nameQuery } from "./names.js";
import { href } from "./url.js";

/** @typedef {{ type: string, bucket?: Name | null, key?: Name | null }} Address */

/**
 * Returns the parameters of an address, which are the same in the console's URLs and in the admin API.
 * @param {Address} address
 */
export function addressQuery({ type, bucket = null, key = null }) {
  return { type, ...nameQuery("bucket", bucket), ...nameQuery("key", key) };
}

/** @param {Address} address */
export function dataHref(address) {
  return href("data", addressQuery(address));
}

/**
 * Returns the breadcrumbs that lead to an address, without the address itself.
 * @param {Address} address
 */
export function dataTrail({ type, bucket, key }) {
  /** @type {[string, string][]} */
  const trail = [["Buckets", href("data")]];
  if (bucket) trail.push([type, dataHref({ type })]);
  if (bucket && key) trail.push([bucket.text, dataHref({ type, bucket })]);
  return trail;
}
