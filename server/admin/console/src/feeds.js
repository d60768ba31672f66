// Change feeds: the backlog of each, and how close it is to expiry.

import { commandList, commandPanel, emptyState } from "./commands.js";
import { dataHref } from "./data-address.js";
import { h } from "./dom.js";
import { count, duration } from "./format.js";
import { nameFromBase64 } from "./names.js";
import { commandLine, placeholder } from "./shell.js";
import { LIVE_MS } from "./visit.js";
import { bar, facts, heading, link, loaded, panel, prose, sign, state, text } from "./widgets.js";

/** @import { Suggestion } from "./commands.js" */
/** @import { Visit } from "./visit.js" */

/** @type {Suggestion} */
const CREATE = ["Create a feed", commandLine("rondel feed create", [placeholder("NAME"), placeholder("BUCKET")])];
/** The share of its retention at which `rondel doctor` warns of a feed too. */
const LAGGING_SHARE = 0.25;

/** @param {Visit} visit */
export function feedsPage(visit) {
  return [
    heading("Feeds", { about: "Changes that wait for their consumers" }),
    loaded(visit.load("v1/feeds", { everyMs: LIVE_MS }), ({ feeds }) =>
      feeds.length > 0
        ? [feeds.map(feedPanel), commandPanel([CREATE])]
        : panel("Change feeds", emptyState("There is no feed that you may see.", CREATE)),
    ),
  ];
}

/** @param {Feed} feed */
function feedPanel(feed) {
  const { name, type } = feed;
  const bucket = nameOf(feed.bucket);
  const isActive = feed.state === "active";
  const isExpired = feed.state === "expired";
  const target = (feed.webhook && `webhook ${feed.webhook}`) || (feed.hook && `hook ${feed.hook}`);

  const summary = facts([
    ["State", feedState(feed)],
    ["Bucket", link(dataHref({ type, bucket }), text(type), "/", text(bucket.text))],
    ["Key prefix", feed.prefix && text(nameOf(feed.prefix).text)],
    ["Target", target ? text(target) : "polled by clients"],
    ["Owner", feed.owner && text(feed.owner)],
    ["Pending", isActive && count(feed.pending, "key")],
    ["Oldest change", isActive && feed.pending > 0 && oldestChange(feed)],
    ["Retention", duration(feed.retention_s * 1000)],
  ]);
  const commands = commandList([
    isActive && !target && ["Read and acknowledge", commandLine("rondel feed read", [name])],
    isActive && ["Skip a change", commandLine("rondel feed skip", [name, placeholder("KEY")])],
    ["Delete", commandLine("rondel feed delete", [name])],
  ]);

  return panel(
    name,
    h("div.columns", summary, commands),
    feed.last_error && h("p", sign(isExpired ? "bad" : "warn"), prose(feed.last_error)),
    isExpired && h("p.quiet", "To recover, empty the consumer's copy, delete the feed, and create it again."),
  );
}

/** @param {Feed} feed */
function feedState(feed) {
  if (feed.state !== "active") return state(feed.state === "expired" ? "bad" : "warn", text(feed.state));
  if (feed.last_error) return state("warn", "active, failing");
  return isLagging(feed) ? state("warn", "active, lagging") : state("good", "active");
}

/** @param {Feed} feed */
function oldestChange(feed) {
  const used = bar(feed.oldest_s / feed.retention_s, "Retention used", isLagging(feed) ? "warn" : "");
  return [`${duration(feed.oldest_s * 1000)} of ${duration(feed.retention_s * 1000)}`, used];
}

/** @param {Feed} feed */
function isLagging(feed) {
  return feed.oldest_s >= feed.retention_s * LAGGING_SHARE;
}

/**
 * @param {JsonBytes} bytes
 * @returns {Name}
 */
function nameOf(bytes) {
  return typeof bytes === "string" ? { text: bytes } : nameFromBase64(bytes.base64);
}
