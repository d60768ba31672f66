// The S3 browser: buckets, the folders and objects under a prefix, and the versions of a key.

import { commandList, commandPanel, emptyState } from "./commands.js";
import { h } from "./dom.js";
import { count, size, timestamp } from "./format.js";
import { cursorPager, form, PAGE_SIZE, submitButton, textField } from "./forms.js";
import { settingsPanels } from "./s3-settings.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { facts, heading, link, loaded, panel, state, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const FILE = placeholder("FILE");

/** @param {Visit} visit */
export function s3Page(visit) {
  const bucket = visit.params.get("bucket");
  const key = visit.params.get("key");

  if (bucket && key) return versionsPage(visit, bucket, key);
  return bucket ? folderPage(visit, bucket, visit.params.get("prefix") ?? "") : bucketsPage(visit);
}

/** @param {Visit} visit */
function bucketsPage(visit) {
  const content = loaded(visit.load("v1/data/s3/buckets"), ({ enabled, buckets }) => {
    if (!enabled) {
      return panel(
        "Buckets",
        emptyState("S3 is not enabled. Enabling it can't be undone.", ["Enable S3", commandLine("rondel s3 enable")]),
      );
    }

    const rows = buckets.map(({ name, created_ms: createdMs }) => [
      link(href("s3", { bucket: name }), text(name)),
      timestamp(createdMs),
    ]);
    return [
      panel("Buckets", rows.length > 0 ? table(["Bucket", "Created"], rows) : emptyState("You have no buckets.")),
      panel(
        "Go to a bucket",
        form(href("s3"), textField("Bucket", "bucket", "", { isRequired: true }), submitButton("Open")),
      ),
      commandPanel([
        ["Create an access key", commandLine("rondel security add-key", [placeholder("USER")])],
        ["Create a bucket", commandLine("aws s3 mb", [placeholder("s3://BUCKET")])],
      ]),
    ];
  });
  return [heading("S3", { canRefresh: true }), content];
}

/**
 * @param {Visit} visit
 * @param {string} bucket
 * @param {string} prefix
 */
function folderPage(visit, bucket, prefix) {
  const after = visit.params.get("after");
  const resource = visit.load("v1/data/s3/objects", { query: { bucket, prefix, after, limit: PAGE_SIZE } });
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);

  const listing = loaded(resource, ({ folders, objects, next }) => {
    const rows = [
      ...folders.map(each => [link(href("s3", { bucket, prefix: each }), text(each.slice(folder.length))), "", "", ""]),
      ...objects.map(({ key, bytes, modified_ms: modifiedMs, etag }) => [
        link(href("s3", { bucket, key }), text(key.slice(folder.length) || key)),
        timestamp(modifiedMs),
        etag && h("code", text(etag)),
        size(bytes),
      ]),
    ];
    return [
      rows.length > 0 ? table(["Name", "Modified", "ETag", "#Size"], rows) : emptyState("No objects here."),
      cursorPager("s3", { bucket, prefix }, after, next),
    ];
  });

  const path = trail(bucket, folder);
  const title = path.pop()?.[0] ?? bucket;
  return [
    heading(text(title), { about: folder ? "Folder" : "S3 bucket", trail: path, canRefresh: true }),
    panel(
      "Objects",
      form(href("s3", { bucket }), textField("Keys that start with", "prefix", prefix), submitButton("Filter")),
      listing,
    ),
    !prefix && resource.data && settingsPanels(visit, bucket),
    isPassable(bucket + folder) &&
      commandPanel([
        ["Upload a file here", commandLine("aws s3 cp", [FILE, `s3://${bucket}/${folder}`])],
        !folder && [
          "Keep versions",
          commandLine("aws s3api put-bucket-versioning", [], { bucket, "versioning-configuration": "Status=Enabled" }),
        ],
        !folder && ["Give the bucket away", commandLine("rondel s3 set-owner", [bucket, placeholder("USER")])],
      ]),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} bucket
 * @param {string} key
 */
function versionsPage(visit, bucket, key) {
  const after = visit.params.get("after");
  const resource = visit.load("v1/data/s3/versions", { query: { bucket, key, after, limit: PAGE_SIZE } });
  const folder = key.slice(0, key.lastIndexOf("/") + 1);

  const listing = loaded(resource, ({ versions, next, lost }) => [
    lost > 0 && h("p", state("bad", `This key has lost at least ${count(lost, "version")}.`)),
    versions.length > 0
      ? h(
          "ol.entries",
          { id: "versions" },
          versions.map(each => versionEntry(bucket, key, each)),
        )
      : emptyState("This key does not exist."),
    cursorPager("s3", { bucket, key }, after, next),
  ]);
  return [
    heading(text(key.slice(folder.length) || key), {
      about: "S3 object",
      trail: trail(bucket, folder),
      canRefresh: true,
    }),
    panel(["Versions", "newest first"], listing),
    isPassable(bucket + key) &&
      commandPanel([
        ["Download it", commandLine("aws s3 cp", [`s3://${bucket}/${key}`, FILE])],
        !key.endsWith("/") && ["Replace it", commandLine("aws s3 cp", [FILE, `s3://${bucket}/${key}`])],
        ["Delete it", commandLine("aws s3 rm", [`s3://${bucket}/${key}`])],
      ]),
  ];
}

/**
 * @param {string} bucket
 * @param {string} key
 * @param {S3Version} version
 */
function versionEntry(bucket, key, version) {
  const flags = { bucket, key, "version-id": version.id };
  const commands = commandList([
    !version.is_delete_marker && ["Download it", commandLine("aws s3api get-object", [FILE], flags)],
    ["Delete it permanently", commandLine("aws s3api delete-object", [], flags)],
  ]);

  return h(
    "li",
    h(
      "h3.chips",
      timestamp(version.modified_ms),
      version.is_latest && h("span.chip", state("good", "latest")),
      version.is_delete_marker && h("span.chip", state("warn", "delete marker")),
      version.is_replica && h("span.chip", "replica"),
      version.has_legal_hold && h("span.chip", state("warn", "legal hold")),
    ),
    facts([
      ["Version", h("code", text(version.id))],
      ["Size", !version.is_delete_marker && size(version.bytes)],
      ["ETag", version.etag && h("code", text(version.etag))],
      ["Encryption", version.is_encrypted && "AES-256 (SSE-S3)"],
      ["Retention", version.retention && `${version.retention.mode} until ${timestamp(version.retention.until_ms)}`],
    ]),
    isPassable(bucket + key) && h("details", h("summary", "Commands for this version"), commands),
  );
}

/**
 * Returns the breadcrumbs down to a folder, including it.
 * @param {string} bucket
 * @param {string} folder empty, or ending with a slash
 */
function trail(bucket, folder) {
  /** @type {[string, string][]} */
  const crumbs = [
    ["S3", href("s3")],
    [bucket, href("s3", { bucket })],
  ];
  let prefix = "";
  for (const name of folder.split("/").slice(0, -1)) {
    prefix += `${name}/`;
    crumbs.push([name || "(empty)", href("s3", { bucket, prefix })]);
  }
  return crumbs;
}

/**
 * Whether the AWS CLI can be given a name. No shell passes a NUL.
 * @param {string} name
 */
function isPassable(name) {
  return !name.includes("\0");
}
