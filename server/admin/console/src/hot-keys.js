// The busiest keys and partitions, as in `rondel top --keys`.

import { commandPanel } from "./commands.js";
import { dataHref } from "./data-address.js";
import { h } from "./dom.js";
import { figure, percentage, size } from "./format.js";
import { nameFromBase64 } from "./names.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { LIVE_MS } from "./visit.js";
import { heading, link, loaded, missingNodes, panel, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const TRAFFIC_COLUMNS = ["#Share", "#Reads/s", "#Writes/s", "#Bytes/s"];
const PARTITIONS_SHOWN_MAX = 10;

/** @param {Visit} visit */
export function hotKeysPage(visit) {
  return [
    heading("Hot keys", { about: "Operations on replicas in the last 10 to 20 seconds, estimated from a sample" }),
    loaded(visit.load("v1/top", { everyMs: LIVE_MS }), ({ total, keys, partitions, missing }) => {
      const keyRows = keys.map(key => [
        keyLabel(key),
        text(key.service),
        partitionLink(key.partition),
        ...trafficCells(key, total),
      ]);
      const partitionRows = partitions
        .slice(0, PARTITIONS_SHOWN_MAX)
        .map(each => [partitionLink(each.partition), text(each.owners.join(", ")), ...trafficCells(each, total)]);
      const idle = h("p.quiet", "No key is busy enough to show in the sample.");

      return [
        missingNodes(missing),
        panel("Keys", keys.length > 0 ? table(["Key", "Service", "#Partition", ...TRAFFIC_COLUMNS], keyRows) : idle),
        partitions.length > 0 && panel("Partitions", table(["Partition", "Owners", ...TRAFFIC_COLUMNS], partitionRows)),
        commandPanel([
          ["Watch in a terminal", commandLine("rondel top --keys")],
          [
            "Limit a user's request rate",
            commandLine("rondel quota set", [placeholder("requests=NUMBER")], { user: placeholder("USER") }),
          ],
        ]),
      ];
    }),
  ];
}

/** @param {TopKey} key */
function keyLabel({ type, bucket, key, key_base64: base64, truncated }) {
  const label = [
    [type === "default" ? null : type, bucket].map(part => part && [text(part), " / "]),
    text(key),
    truncated && "…",
  ];
  // The report has the exact bytes of the key only. A backslash in another name may be an escape.
  if (!type || !bucket || truncated || (type + bucket).includes("\\")) return label;
  return link(dataHref({ type, bucket: { text: bucket }, key: nameFromBase64(base64) }), label);
}

/** @param {number} partition */
function partitionLink(partition) {
  return link(href("ring", { partition }), String(partition));
}

/**
 * @param {Traffic} traffic
 * @param {Traffic} total
 */
function trafficCells(traffic, total) {
  const share = (traffic.reads_per_s + traffic.writes_per_s) / (total.reads_per_s + total.writes_per_s || 1);
  return [percentage(share), figure(traffic.reads_per_s), figure(traffic.writes_per_s), size(traffic.bytes_per_s)];
}
