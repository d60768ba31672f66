// The overview: health, the requests of all nodes together, and the findings of `rondel doctor`.

import { combineRates, loadHistories, loadStatus, Marks, reports } from "./cluster.js";
import { h } from "./dom.js";
import { count, enumeration, figure, latency, size, sum } from "./format.js";
import { findingList, healthBanner } from "./health.js";
import { loadCharts } from "./load-charts.js";
import { memberState } from "./nodes.js";
import { href } from "./url.js";
import { heading, isRefused, link, loaded, panel, state, table, text, tiles } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

/** @type {Record<string, string>} */
const API_NAMES = { pb: "Protocol Buffers", http: "HTTP", s3: "S3", dynamodb: "DynamoDB", admin: "Admin" };
const NODES_SHOWN_MAX = 8;

/** @param {Visit} visit */
export function overviewPage(visit) {
  const resource = loadStatus(visit);
  const cluster = resource.data?.cluster;
  const about = cluster && `${count(cluster.partitions, "partition")} × ${count(cluster.replicas, "replica")}`;

  return [
    heading("Overview", { about }),
    loaded(resource, status => {
      const findings = status.findings ?? [];
      const histories = loadHistories(visit);
      const uncharted = status.members
        .filter(({ name, state }) => state === "down" && !histories.has(name))
        .map(({ name }) => name);
      return [
        healthBanner(status),
        findings.length > 0 && panel(["Findings", "as in rondel doctor"], findingList(findings, status.members)),
        figures(status),
        loadCharts([...histories.values()]),
        uncharted.length > 0 && h("p.quiet", "The charts lack the history of ", text(enumeration(uncharted)), "."),
        h("div.columns", { "data-key": "tables" }, requestTable(status), nodeTable(status)),
        findings.length === 0 &&
          panel(["Findings", "as in rondel doctor"], h("p", state("good", "Nothing needs attention."))),
      ];
    }),
    isRefused(resource) &&
      h(
        "p",
        "Your own grants still apply in ",
        link(href("data"), "Buckets"),
        ", ",
        link(href("s3"), "S3"),
        ", ",
        link(href("dynamodb"), "DynamoDB"),
        " and ",
        link(href("search"), "Search"),
        ".",
      ),
  ];
}

/** @param {Status} status */
function figures(status) {
  const vitals = reports(status).flatMap(node => node.vitals ?? []);
  const reads = combineRates(vitals.map(each => each.reads));
  const writes = combineRates(vitals.map(each => each.writes));
  const failed = reads.failed + writes.failed;
  const up = status.members.filter(member => member.state !== "down").length;
  const freeBytes = vitals.filter(each => each.disk_bytes > 0).map(each => each.disk_free_bytes);

  return tiles([
    {
      label: "Nodes up",
      value: `${up} of ${status.members.length}`,
      note: count(new Set(status.members.map(({ zone }) => zone)).size, "zone"),
      level: up < status.members.length && "bad",
    },
    { label: "Reads per second", value: figure(reads.per_s), note: `p99 ${latency(reads.p99_us)}` },
    { label: "Writes per second", value: figure(writes.per_s), note: `p99 ${latency(writes.p99_us)}` },
    { label: "Failed requests", value: figure(failed), note: "in the last seconds", level: failed > 0 && "bad" },
    {
      label: "Stored, with replicas",
      value: size(sum(reports(status).map(node => node.store.file_bytes))),
      note: freeBytes.length > 0 ? `least free: ${size(Math.min(...freeBytes))}` : "",
    },
  ]);
}

/** @param {Status} status */
function requestTable(status) {
  const vitals = reports(status).flatMap(node => node.vitals ?? []);
  const apis = [...new Set(vitals.flatMap(each => Object.keys(each.apis ?? {})))].sort();
  const row = (/** @type {Child} */ label, /** @type {(Rate | null | undefined)[]} */ rates) => {
    const rate = combineRates(rates);
    const failed = rate.failed > 0 ? state("bad", figure(rate.failed)) : "0";
    return [label, figure(rate.per_s), failed, ...[rate.p50_us, rate.p99_us, rate.p999_us].map(latency)];
  };

  const rows = [
    ...apis.map(api =>
      row(
        text(API_NAMES[api] ?? api),
        vitals.map(each => each.apis?.[api]),
      ),
    ),
    row(
      h("span.quiet", "All reads"),
      vitals.map(each => each.reads),
    ),
    row(
      h("span.quiet", "All writes"),
      vitals.map(each => each.writes),
    ),
  ];
  return panel(
    ["APIs", "latency of the slowest node"],
    table(["API", "#Per second", "#Failed", "#p50", "#p99", "#p99.9"], rows),
  );
}

/** @param {Status} status */
function nodeTable(status) {
  const marks = new Marks(status);
  const downFirst = status.members.toSorted((a, b) => Number(b.state === "down") - Number(a.state === "down"));
  const rows = downFirst.slice(0, NODES_SHOWN_MAX).map(member => {
    const report = reports(status).find(({ name }) => name === member.name);
    const vitals = report?.vitals;
    return [
      marks.link(member.name),
      memberState(member, report),
      vitals ? figure(combineRates([vitals.reads, vitals.writes]).per_s) : "–",
      vitals ? size(vitals.memory_bytes) : "–",
      report ? size(report.store.file_bytes) : "–",
    ];
  });

  return panel(
    "Nodes",
    table(["Node", "State", "#Requests/s", "#Memory", "#Stored"], rows),
    status.members.length > rows.length && link(href("nodes"), `All ${status.members.length} nodes`),
  );
}
