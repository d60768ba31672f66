// The browser for DynamoDB's API: tables, a scan of one table, and the item with a key.

import { commandPanel, emptyState } from "./commands.js";
import { timestamp } from "./format.js";
import { cursorPager, form, PAGE_SIZE, submitButton, textField } from "./forms.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { facts, heading, link, loaded, panel, state, table, text, visible } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const KEY_TYPES = { S: "string", N: "number", B: "binary, in Base64" };
const PREVIEW_LENGTH = 160;

/** @param {Visit} visit */
export function dynamodbPage(visit) {
  const name = visit.params.get("table");
  if (!name) return tablesPage(visit);

  const isItem = visit.params.has("key0");
  /** @type {[string, string][]} */
  const trail = [["DynamoDB", href("dynamodb")]];
  if (isItem) trail.push([name, href("dynamodb", { table: name })]);

  return [
    heading(isItem ? "Item" : text(name), { about: !isItem && "Table", trail, canRefresh: true }),
    loaded(visit.load("v1/data/dynamodb/table", { query: { table: name } }), definition => [
      !isItem && definitionPanel(definition),
      lookUpPanel(visit, name, definition.keys),
      (isItem ? itemPanels : scanPanel)(visit, name, definition.keys),
    ]),
  ];
}

/** @param {Visit} visit */
function tablesPage(visit) {
  const content = loaded(visit.load("v1/data/dynamodb/tables"), ({ enabled, tables }) => {
    if (!enabled) {
      const message = "DynamoDB's API is not enabled. Enabling it can't be undone.";
      return panel("Tables", emptyState(message, ["Enable it", commandLine("rondel dynamodb enable")]));
    }

    const rows = tables.map(each => [
      link(href("dynamodb", { table: each.name }), text(each.name)),
      timestamp(each.created_ms),
    ]);
    return [
      panel("Tables", rows.length > 0 ? table(["Table", "Created"], rows) : emptyState("You have no tables.")),
      commandPanel([
        ["Create an access key", commandLine("rondel security add-key", [placeholder("USER")])],
        ["Show sizes and lag", commandLine("rondel dynamodb status")],
      ]),
    ];
  });
  return [heading("DynamoDB", { canRefresh: true }), content];
}

/** @param {TableDefinition} definition */
function definitionPanel({ keys, indexes, ttl_attribute: ttlAttribute, has_stream: hasStream }) {
  if (!indexes) return null;

  const names = (/** @type {KeyAttribute[]} */ attributes) =>
    text(attributes.map(({ name, type }) => `${name} (${type})`).join(", "));
  const rows = indexes.map(index => [
    text(index.name),
    index.is_global ? "global" : "local",
    names(index.keys),
    index.is_backfilling ? state("warn", "building") : state("good", "active"),
  ]);

  return panel(
    "Definition",
    facts([
      ["Key", names(keys)],
      ["TTL attribute", ttlAttribute && text(ttlAttribute)],
      ["Stream", hasStream ? "on" : "off"],
    ]),
    rows.length > 0 && table(["Index", "Scope", "Key", "State"], rows),
  );
}

/**
 * @param {Visit} visit
 * @param {string} name
 * @param {KeyAttribute[]} keys
 */
function lookUpPanel(visit, name, keys) {
  const fields = keys.map((key, place) =>
    textField(visible(key.name), `key${place}`, visit.params.get(`key${place}`), {
      hint: KEY_TYPES[key.type],
      isRequired: true,
    }),
  );
  return panel("Look up an item", form(href("dynamodb", { table: name }), fields, submitButton("Look up")));
}

/**
 * @param {Visit} visit
 * @param {string} name
 * @param {KeyAttribute[]} keys
 */
function scanPanel(visit, name, keys) {
  const after = visit.params.get("after");
  const resource = visit.load("v1/data/dynamodb/items", { query: { table: name, after, limit: PAGE_SIZE } });

  const row = (/** @type {TableItem} */ item) => {
    const [key0 = "", key1] = keys.map(key => String(item[key.name]?.[key.type]));
    const others = attributesText(Object.entries(item).filter(([each]) => keys.every(key => key.name !== each)));
    return [
      link(href("dynamodb", { table: name, key0, key1 }), text(key0), key1 && [" · ", text(key1)]),
      text(others.length > PREVIEW_LENGTH ? `${others.slice(0, PREVIEW_LENGTH)} …` : others),
    ];
  };
  return panel(
    ["Items", "in the order of a scan"],
    loaded(resource, ({ items, next }) => [
      items.length > 0 ? table(["Key", "Attributes"], items.map(row), { isWide: true }) : emptyState("No items here."),
      cursorPager("dynamodb", { table: name }, after, next),
    ]),
  );
}

/**
 * @param {Visit} visit
 * @param {string} name
 * @param {KeyAttribute[]} keys
 */
function itemPanels(visit, name, keys) {
  const attributes = keys.map((each, place) => [each.name, { [each.type]: visit.params.get(`key${place}`) ?? "" }]);
  const key = JSON.stringify(Object.fromEntries(attributes));

  return loaded(visit.load("v1/data/dynamodb/item", { query: { table: name, key } }), ({ item }) => {
    if (!item) return panel("Attributes", emptyState("No item has this key."));

    const rows = Object.entries(item).map(([each, value]) => [text(each), Object.keys(value), text(valueText(value))]);
    return [
      panel("Attributes", table(["Name", "Type", "Value"], rows, { isWide: true })),
      commandPanel([
        ["Read it", commandLine("aws dynamodb get-item", [], { "table-name": name, key })],
        ["Delete it", commandLine("aws dynamodb delete-item", [], { "table-name": name, key })],
      ]),
    ];
  });
}

/** @param {[name: string, value: AttributeValue][]} attributes */
function attributesText(attributes) {
  return attributes.map(([name, value]) => `${name}: ${valueText(value)}`).join(", ");
}

/**
 * Returns a value in a notation like JSON's. Numbers keep all their digits, and binary data stays in Base64.
 * @param {AttributeValue} value
 * @returns {string}
 */
function valueText(value) {
  if (value.M) return `{${attributesText(Object.entries(value.M))}}`;
  if (value.L) return `[${value.L.map(valueText).join(", ")}]`;

  const set = value.SS?.map(each => JSON.stringify(each)) ?? value.NS ?? value.BS;
  return set ? `{${set.join(", ")}}` : (value.N ?? value.B ?? JSON.stringify(value.S ?? value.BOOL ?? null));
}
