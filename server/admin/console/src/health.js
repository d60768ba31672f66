// The cluster's health: a headline, the state of each capability, and the findings of `rondel doctor`.

import { h } from "./dom.js";
import { duration, enumeration, sentence } from "./format.js";
import { prose, sign, state, text } from "./widgets.js";

/** @type {Record<string, string>} */
const CAPABILITY_NAMES = {
  objects: "objects",
  "data-types": "data types",
  "consistent-keys": "consistent keys",
  search: "search",
  mapreduce: "MapReduce",
  s3: "S3",
  dynamodb: "DynamoDB",
  membership: "membership changes",
};
/** @type {Record<string, Level>} */
const LEVELS = {
  available: "good",
  degraded: "warn",
  unavailable: "bad",
  note: "good",
  warning: "warn",
  critical: "bad",
};

/** @param {Status} status */
export function healthBanner(status) {
  const { level, words } = headline(status);
  const capabilities = status.capabilities ?? [];
  const replication = status.replication;
  const chips = capabilities.map(each =>
    h(
      "li.chip",
      state(LEVELS[each.state] ?? "warn", [
        text(nameOf(each)),
        h(each.state === "available" ? "span.unseen" : "span", `: ${each.state}`),
      ]),
    ),
  );

  const reasons = [...new Set(capabilities.flatMap(({ reason }) => reason ?? []))].map(reason => {
    const affected = capabilities.filter(each => each.reason === reason).map(nameOf);
    return h("p", h("strong", text(sentence(`${enumeration(affected)}:`).slice(0, -1))), " ", prose(reason));
  });
  return h(
    `section.banner.${level}`,
    h("h2", { id: "headline", role: "status" }, sign(level), text(words)),
    chips.length > 0 && h("ul.chips", { id: "capabilities" }, chips),
    reasons,
    replication !== undefined &&
      replication.degraded_partitions > 0 &&
      h("p", { id: "replication" }, text(replicationSummary(replication))),
  );
}

/**
 * Returns the most important fact about the cluster. It calls nothing available that the node has not reported so.
 * @param {Status} status
 * @returns {{ level: Level, words: string }}
 */
export function headline({ node, members, findings = [], capabilities = [] }) {
  if (!node.serving) return { level: "bad", words: `${node.name} is not ready: ${node.reason ?? "it is starting"}` };

  const down = members.filter(member => member.state === "down").length;
  const allUp = members.length === 1 ? "The only node is up" : `All ${members.length} nodes are up`;
  const nodes = down > 0 ? `${down} of ${members.length} nodes ${down === 1 ? "is" : "are"} down` : allUp;
  const inState = (/** @type {string} */ wanted) =>
    enumeration(capabilities.filter(each => each.state === wanted).map(nameOf));

  if (inState("unavailable")) return { level: "bad", words: `${nodes}. Unavailable: ${inState("unavailable")}` };

  const isCritical = findings.some(({ severity }) => severity === "critical");
  const level = isCritical ? "bad" : "warn";
  if (inState("degraded")) return { level, words: `${nodes}. Degraded: ${inState("degraded")}` };
  if (down > 0 && capabilities.length === 0) return { level: "bad", words: `${nodes}. Some requests may fail` };
  if (down > 0) return { level, words: nodes };
  if (findings.some(({ severity }) => severity !== "note"))
    return { level, words: `${nodes}, but something needs attention` };
  return { level: "good", words: capabilities.length > 0 ? `${nodes}, and everything is available` : nodes };
}

/**
 * @param {Finding[]} findings
 * @param {Member[]} members
 */
export function findingList(findings, members) {
  const items = findings.map(({ severity, what, why, remedy, rule, node }) => {
    const level = LEVELS[severity] ?? "warn";
    const downMs = rule === "node-down" ? members.find(({ name }) => name === node)?.down_ms : null;
    return h(
      `li.finding.${level}`,
      { "data-key": `${rule} ${node}` },
      h(
        "h3",
        sign(level),
        prose(what),
        " ",
        h("small", downMs != null && `for ${duration(downMs)} · `, `${severity} · ${rule}`),
      ),
      h("p", prose(why)),
      h("p", h("span.quiet", "What to do: "), prose(remedy)),
    );
  });
  return h("ul.stack", { id: "findings" }, items);
}

/** @param {Replication} replication */
function replicationSummary({ healthy_min, causes }) {
  const because = enumeration(causes.map(cause => cause.text));
  return `Healthy replicas in the weakest partition: ${String(healthy_min)}, because ${because}.`;
}

/** @param {Capability} capability */
function nameOf({ name }) {
  return CAPABILITY_NAMES[name] ?? name;
}
