// One key in the data browser: its siblings or its CRDT value, and the state of its replicas.

import { commandPanel } from "./commands.js";
import { addressQuery, dataTrail } from "./data-address.js";
import { h } from "./dom.js";
import { count, figure, size, timestamp } from "./format.js";
import { indentJson } from "./json.js";
import { commandLine, dataCommandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { facts, heading, jsonTree, link, loaded, panel, sign, state, table, text, visible } from "./widgets.js";

/** @import { Suggestion } from "./commands.js" */
/** @import { CommandLine } from "./shell.js" */
/** @import { Visit } from "./visit.js" */
/** @typedef {{ type: string, bucket: Name, key: Name }} KeyAddress */

/** @type {Map<string | undefined, { name: string, update: string, operand: string, canRemove?: boolean }>} */
const CRDTS = new Map([
  ["counter", { name: "counters", update: "add", operand: "AMOUNT" }],
  ["set", { name: "sets", update: "add", operand: "ELEMENT", canRemove: true }],
  ["gset", { name: "grow-only sets", update: "add", operand: "ELEMENT" }],
  ["hll", { name: "HyperLogLogs", update: "add", operand: "ELEMENT" }],
  ["map", { name: "maps", update: "update", operand: "FIELD=CHANGE", canRemove: true }],
]);
/** @type {Record<string, [Level, string]>} */
const REPLICA_STATES = {
  whole: ["good", "up to date"],
  up: ["good", "reachable; content not compared"],
  differs: ["warn", "has another version; it will be repaired"],
  absent: ["warn", "missing"],
  damaged: ["bad", "corrupt; it will be repaired from other replicas"],
  silent: ["bad", "no response"],
  down: ["bad", "down"],
};
const ELEMENTS_SHOWN_MAX = 1000;
/** How a node spells out a byte or a character that it can't show. */
const ESCAPE = /\\(x[\da-f]{2}|u\{|r)/;

/**
 * @param {Visit} visit
 * @param {KeyAddress} address
 */
export function objectPage(visit, address) {
  return [
    heading(text(address.key.text), { about: "Key", trail: dataTrail(address), canRefresh: true }),
    loaded(visit.load("v1/object", { query: addressQuery(address) }), object => [
      valuePanels(object),
      object.copies.length > 0 && replicaPanel(object),
      commandPanel(keyCommands(object, address)),
    ]),
  ];
}

/**
 * Returns what the buckets of a kind of type hold, in the plural.
 * @param {string} kind
 */
export function kindName(kind) {
  return CRDTS.get(kind)?.name ?? (kind === "consistent" ? "strongly consistent objects" : kind);
}

/**
 * Returns the command that writes a key, with placeholders for the names that the address lacks.
 * @param {string | undefined} kind
 * @param {{ type: string, bucket?: Name, key?: Name }} address
 * @param {import("./shell.js").Flags} [flags]
 * @returns {CommandLine}
 */
export function writeCommand(kind, { type, bucket, key }, flags = {}) {
  const crdt = CRDTS.get(kind);
  const command = crdt ? `rondel dt ${kind} ${crdt.update}` : "rondel kv set";
  const operands = [...(key ? [] : [placeholder("KEY")]), placeholder(crdt?.operand ?? "VALUE")];

  if (bucket) return dataCommandLine(command, { type, bucket, key }, operands, flags);
  return commandLine(command, [placeholder("BUCKET"), ...operands], { type: type !== "default" && type });
}

/**
 * A key of the default type can have both an object and one of Riak's legacy counters.
 * @param {StoredObject} object
 */
function valuePanels(object) {
  if (CRDTS.has(object.kind)) return crdtPanel(object);
  if (object.value == null) return siblingPanel(object.siblings);
  return [object.siblings.length > 0 && siblingPanel(object.siblings), panel("Legacy counter", jsonTree(object.value))];
}

/** @param {Sibling[]} siblings */
function siblingPanel(siblings) {
  if (siblings.length === 0) return panel("Value", h("p.quiet", "This key does not exist."));

  const values = siblings.filter(({ deleted }) => !deleted).length;
  return panel(
    siblings.length > 1 ? count(siblings.length, "sibling") : "Value",
    values === 0 && h("p", "This key was deleted, or has expired. Its tombstone has not been collected yet."),
    values > 1 && h("p", sign("warn"), "These values were written concurrently. Setting the key replaces all of them."),
    h("ol.entries", { id: "siblings" }, siblings.map(siblingEntry)),
  );
}

/** @param {Sibling} sibling */
function siblingEntry(sibling) {
  const isJson = sibling.is_whole && /\bjson\b/.test(sibling.content_type ?? "");
  const value = visible(isJson ? indentJson(sibling.value) : sibling.value, "\n\t");
  const about = [
    sibling.deleted ? "Tombstone" : [text(sibling.content_type ?? "No content type"), ` · ${size(sibling.bytes)}`],
    ` · written ${timestamp(sibling.last_modified_ms)}`,
    sibling.expires_at_ms != null && ` · expires ${timestamp(sibling.expires_at_ms)}`,
  ];
  const pairs = (/** @type {[string, string][]} */ all) =>
    all.length > 0 &&
    h(
      "ul.chips",
      all.map(([name, content]) => h("li.chip", text(name), ": ", text(content))),
    );

  return h(
    "li",
    h("p.quiet", about),
    !sibling.deleted && h("pre", { tabindex: 0 }, h("bdi", value)),
    !sibling.is_whole && h("p.quiet", "This is the beginning of the value. The command below reads all of it."),
    sibling.metadata.length + sibling.indexes.length > 0 &&
      facts([
        ["Metadata", pairs(sibling.metadata)],
        ["Indexes", pairs(sibling.indexes)],
      ]),
  );
}

/** @param {StoredObject} object */
function crdtPanel({ kind, value }) {
  if (value == null) return panel("Value", h("p.quiet", "This key does not exist."));

  const isSet = Array.isArray(value);
  const hidden = isSet ? value.length - ELEMENTS_SHOWN_MAX : 0;
  return panel(
    [
      "Value",
      isSet ? `${kind} of ${count(value.length, "element")}` : kind === "hll" ? "estimate of distinct elements" : kind,
    ],
    h("div", { id: "crdt" }, jsonTree(isSet ? value.slice(0, ELEMENTS_SHOWN_MAX) : value)),
    hidden > 0 && h("p.quiet", `And ${figure(hidden)} more.`),
  );
}

/** @param {StoredObject} object */
function replicaPanel({ partition, copies, siblings, value }) {
  const exists = siblings.length > 0 || value != null;
  const rows = copies.map(replica => {
    const [level, words] = REPLICA_STATES[replica.state] ?? ["warn", replica.state];
    return [
      link(href("nodes", { node: replica.node }), text(replica.node)),
      replica.is_owner ? "owner" : "fallback",
      replica.state === "absent" && !exists ? h("span.quiet", "has no copy") : state(level, words),
      replica.bytes != null && size(replica.bytes),
    ];
  });

  const place = partition !== null && link(href("ring", { partition }), `partition ${partition}`);
  return panel(["Replicas", place], table(["Node", "Role", "State", "#Size"], rows));
}

/**
 * @param {StoredObject} object
 * @param {KeyAddress} address
 * @returns {Suggestion[]}
 */
function keyCommands({ kind, siblings }, address) {
  const crdt = CRDTS.get(kind);
  const newest = siblings.find(({ deleted }) => !deleted);
  const part = kind === "map" ? "FIELD" : "ELEMENT";
  return [
    ["Read it", dataCommandLine(crdt ? `rondel dt ${kind} get` : "rondel kv get", address)],
    [crdt ? "Update it" : "Set it", writeCommand(kind, address, newest && attributeFlags(newest))],
    crdt?.canRemove && ["Remove from it", dataCommandLine(`rondel dt ${kind} remove`, address, [placeholder(part)])],
    ["Delete it", dataCommandLine("rondel kv delete", address)],
  ];
}

/**
 * Returns the flags that give a new value the attributes of this one, because `rondel kv set` replaces them all.
 * @param {Sibling} sibling
 */
function attributeFlags({ content_type, expires_at_ms, metadata, indexes }) {
  // The command would store an escape literally, and split a name at its equals sign.
  const word = (/** @type {[string, string]} */ [name, content]) =>
    name.includes("=") || ESCAPE.test(`${name}=${content}`) ? placeholder("BINARY_ENTRY") : `${name}=${content}`;

  return {
    "content-type": content_type,
    ttl: expires_at_ms != null && `${Math.max(1, Math.ceil((expires_at_ms - Date.now()) / 1000))}s`,
    meta: metadata.map(word),
    index: indexes.map(word),
  };
}
