// An S3 bucket's encryption, object lock, replication and notifications, with the backlog of each target.

import { h } from "./dom.js";
import { count, duration, enumeration, figure } from "./format.js";
import { facts, loaded, panel, state, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const REFRESH_MS = 5000;
/** A node stops counting a backlog at this many keys. */
const BACKLOG_KEYS_MAX = 1000;

/**
 * Returns the panels for a bucket's owner or an administrator. Other users get none.
 * @param {Visit} visit
 * @param {string} bucket
 */
export function settingsPanels(visit, bucket) {
  const resource = visit.load("v1/data/s3/settings", { query: { bucket }, everyMs: REFRESH_MS });
  return loaded(resource, ({ settings, backlogs }) => [
    settings && panel("Settings", settingsFacts(settings)),
    backlogs.length > 0 &&
      panel("Backlog", table(["Target", "Receives", "State", "#Pending keys", "#Lag"], backlogs.map(backlogRow))),
  ]);
}

/** @param {S3Settings} settings */
function settingsFacts(settings) {
  const { default_retention: retention, replication, notifications } = settings;
  const lock = retention
    ? `${retention.mode} for ${count(retention.period, retention.unit)} by default`
    : "on, without a default retention";
  const replicated = replication?.rules.map(rule =>
    h(
      "div",
      "to ",
      text(replication.bucket),
      " at ",
      text(replication.target),
      ": ",
      selection(rule),
      rule.delete_markers && ", with delete markers",
    ),
  );
  const notified = notifications.map(rule =>
    h("div", "to ", text(rule.target), ": ", text(enumeration(rule.events)), " of ", selection(rule)),
  );

  return facts([
    ["Default encryption", settings.encrypts ? "AES-256 (SSE-S3)" : "off"],
    ["Object lock", settings.has_object_lock ? lock : "off"],
    ["Replication", replicated?.length ? replicated : "off"],
    ["Notifications", notified.length > 0 ? notified : "off"],
  ]);
}

/**
 * Describes the keys that a rule selects.
 * @param {{ prefix: string, suffix?: string, tags?: [string, string][] }} rule
 */
function selection({ prefix, suffix = "", tags = [] }) {
  return [
    prefix || suffix ? h("code", text(prefix), "…", text(suffix)) : "all keys",
    tags.map(([name, value]) => [" tagged ", h("code", text(`${name}=${value}`))]),
  ];
}

/** @param {S3Backlog} backlog */
function backlogRow(backlog) {
  return [
    text(backlog.target),
    backlog.is_replication ? "versions" : "events",
    backlog.is_failing
      ? state("bad", text(backlog.last_error ?? "failing"))
      : state("good", backlog.keys > 0 ? "sending" : "up to date"),
    `${figure(backlog.keys)}${backlog.keys >= BACKLOG_KEYS_MAX ? "+" : ""}`,
    duration(backlog.lag_s * 1000),
  ];
}
