// The place of a bucket type, bucket or key in the data browser, and links to it.

import { h } from "./dom.js";
import { nameFromBase64, nameQuery } from "./names.js";
import { href } from "./url.js";
import { link, text } from "./widgets.js";

/** @typedef {{ type: string, bucket?: Name | null, key?: Name | null }} Address */

/** A longer listing has several columns. */
const COLUMN_NAMES_MAX = 20;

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

/**
 * @param {ListedName[]} listed
 * @param {(name: Name) => Address} addressOf
 */
export function nameList(listed, addressOf) {
  return h(
    listed.length > COLUMN_NAMES_MAX ? "ul.names.many" : "ul.names",
    listed.map(name => h("li", nameLink(name, addressOf))),
  );
}

/**
 * @param {ListedName} listed
 * @param {(name: Name) => Address} addressOf
 */
export function nameLink(listed, addressOf) {
  const name = nameFromBase64(listed.base64);
  return link(dataHref(addressOf(name)), text(name.text));
}
