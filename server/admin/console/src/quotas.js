// Quotas and rate limits with their use, and the data that each bucket stores.

import { commandList, commandPanel, emptyState } from "./commands.js";
import { dataHref } from "./data-address.js";
import { h } from "./dom.js";
import { figure, size } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { SLOW_MS } from "./visit.js";
import { facts, heading, link, loaded, meter, panel, state, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const BUCKETS_SHOWN_MAX = 50;
const LIMITS = /** @type {const} */ (["bytes", "objects", "requests", "bandwidth"]);

/** @param {Visit} visit */
export function quotasPage(visit) {
  return [
    heading("Quotas"),
    loaded(visit.load("v1/quotas", { everyMs: SLOW_MS }), ({ quotas }) => [
      panel(
        "Quotas and rate limits",
        quotas.length > 0
          ? h("ul.entries", { id: "quotas" }, quotas.map(quotaEntry))
          : emptyState("No quota that you may see is set."),
      ),
      panel(["Stored data", "largest first"], loaded(visit.load("v1/usage", { everyMs: SLOW_MS }), usageTable)),
      commandPanel([
        [
          "Limit a bucket's size",
          commandLine("rondel quota set", [placeholder("bytes=SIZE")], { bucket: placeholder("BUCKET") }),
        ],
        [
          "Limit a user's request rate",
          commandLine("rondel quota set", [placeholder("requests=NUMBER")], { user: placeholder("USER") }),
        ],
      ]),
    ]),
  ];
}

/** @param {Quota} quota */
function quotaEntry(quota) {
  const { user, type, bucket, used, bytes, objects, requests, bandwidth } = quota;
  const title = user
    ? ["User ", text(user)]
    : bucket
      ? ["Bucket ", text(type ?? "default"), " / ", text(bucket)]
      : ["Type ", text(type ?? "any")];
  const areBytesUsedUp = used != null && bytes != null && used.bytes >= bytes;
  const areObjectsUsedUp = used != null && objects != null && used.objects >= objects;

  // `quota set` removes the limits that it is not given, so the command repeats all of them.
  const limits = LIMITS.flatMap(name => (quota[name] == null ? [] : [`${name}=${quota[name]}`]));
  const scope = { user, type, bucket };
  return h(
    "li",
    { "data-key": JSON.stringify(scope) },
    h(
      "div.columns",
      h(
        "div",
        h("h3", title, " ", (areBytesUsedUp || areObjectsUsedUp) && state("bad", "used up")),
        bytes != null && meter("Bytes", used?.bytes, bytes, size, areBytesUsedUp),
        objects != null && meter("Objects", used?.objects, objects, figure, areObjectsUsedUp),
        facts([
          ["Requests", requests != null && `${figure(requests)} per second`],
          ["Bandwidth", bandwidth != null && `${size(bandwidth)} per second`],
        ]),
      ),
      commandList([
        ["Change", commandLine("rondel quota set", limits, scope)],
        ["Remove", commandLine("rondel quota remove", [], scope)],
      ]),
    ),
  );
}

/** @param {Routes["v1/usage"]} usage */
function usageTable({ buckets }) {
  const rows = buckets.slice(0, BUCKETS_SHOWN_MAX).map(({ type, bucket, objects, bytes }) => {
    const target =
      type === "s3" ? href("s3", { bucket }) : dataHref({ type, bucket: bucket ? { text: bucket } : null });
    return [
      link(target, bucket ? [text(type), " / ", text(bucket)] : ["all of ", text(type)]),
      figure(objects),
      size(bytes),
    ];
  });
  return [
    rows.length > 0
      ? table(["Bucket", "#Objects", "#Size"], rows)
      : emptyState("Nothing is stored, or it has not been counted yet."),
    buckets.length > rows.length &&
      h("p.quiet", `And ${figure(buckets.length - rows.length)} more, which `, h("code", "rondel usage"), " lists."),
  ];
}
