// The data browser's listings: bucket types, the buckets of a type, and the keys of a bucket.
//
// A listing is read once and never polled, because it costs the cluster more than a lookup. Each listing has a form
// beside it, so that a user who may read but not list can still reach a key.

import { commandPanel, emptyState } from "./commands.js";
import { dataHref, dataTrail, nameList } from "./data-address.js";
import { cursorPager, form, PAGE_SIZE, selectField, submitButton, textField } from "./forms.js";
import { nameFromParams } from "./names.js";
import { kindName, objectPage, writeCommand } from "./object.js";
import { rangeCommand, rangeForm, rangePanel } from "./range.js";
import { commandLine, isTypable, placeholder } from "./shell.js";
import { href } from "./url.js";
import { heading, link, loaded, panel, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const PROPERTY = placeholder("NAME=VALUE");

/** @param {Visit} visit */
export function dataPage(visit) {
  const type = visit.params.get("type");
  const bucket = nameFromParams(visit.params, "bucket");
  const key = nameFromParams(visit.params, "key");

  if (bucket && key) return objectPage(visit, { type: type ?? "default", bucket, key });
  if (bucket) return keysPage(visit, type ?? "default", bucket);
  return type ? bucketsPage(visit, type) : typesPage(visit);
}

/** @param {Visit} visit */
function typesPage(visit) {
  const resource = visit.load("v1/data/types");
  const names = resource.data?.types.map(({ name }) => name);
  const typeField = names
    ? selectField(
        "Type",
        "type",
        "default",
        names.map(name => [name, name]),
      )
    : textField("Type", "type", "", { hint: "default" });

  return [
    heading("Buckets", { canRefresh: true }),
    panel("Go to a bucket or key", form(href("data"), typeField, lookupFields())),
    panel(
      "Bucket types",
      loaded(resource, ({ types }) =>
        table(
          ["Type", "Holds"],
          types.map(({ name, kind }) => [link(dataHref({ type: name }), text(name)), text(kindName(kind))]),
        ),
      ),
    ),
    commandPanel([
      [
        "Create a bucket type",
        commandLine("rondel bucket-type create", [placeholder("TYPE"), PROPERTY], { activate: true }),
      ],
    ]),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} type
 */
function bucketsPage(visit, type) {
  const after = visit.params.get("after");
  const resource = visit.load("v1/data/buckets", { query: { type, after, limit: PAGE_SIZE } });
  const kind = kindOf(visit, type);
  const listing = loaded(resource, ({ buckets, next }) => [
    buckets.length === 0 && next === null
      ? emptyState(
          after ? "There are no more buckets." : "This type has no buckets. A bucket exists once it has a key.",
          ["Write a key", writeCommand(kind, { type })],
        )
      : nameList(buckets, bucket => ({ type, bucket })),
    cursorPager("data", { type }, after, next),
  ]);

  return [
    heading(text(type), {
      about: "Bucket type",
      trail: dataTrail({ type }),
      canRefresh: true,
    }),
    panel("Go to a bucket or key", form(dataHref({ type }), lookupFields())),
    panel(["Buckets", kind && `of ${kindName(kind)}`], listing),
    type !== "default" &&
      commandPanel([
        ["Show its properties", commandLine("rondel bucket-type status", [type])],
        ["Change a property", commandLine("rondel bucket-type update", [type, PROPERTY])],
      ]),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} type
 * @param {Name} bucket
 */
function keysPage(visit, type, bucket) {
  const address = { type, bucket };
  const keyField = textField("Exact key", "key", "", { isRequired: true });

  const flags = { type: type !== "default" && type };
  return [
    heading(text(bucket.text), { about: "Bucket", trail: dataTrail(address), canRefresh: true }),
    panel("Go to a key", form(dataHref(address), keyField, submitButton("Look up"))),
    panel("Range", rangeForm(visit.params, address)),
    rangePanel(visit, address),
    commandPanel([
      ["Write a key", writeCommand(kindOf(visit, type), address)],
      ["Read the whole range", rangeCommand(visit.params, address)],
      isTypable(bucket) && ["Show its properties", commandLine("rondel bucket show", [bucket.text], flags)],
      isTypable(bucket) && ["Change a property", commandLine("rondel bucket set", [bucket.text, PROPERTY], flags)],
    ]),
  ];
}

function lookupFields() {
  return [
    textField("Bucket", "bucket", "", { isRequired: true }),
    textField("Key", "key", "", { hint: "optional" }),
    submitButton("Open"),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} type
 */
function kindOf(visit, type) {
  return visit.load("v1/data/types").data?.types.find(({ name }) => name === type)?.kind;
}
