// The charts of client requests over the last hour, for the cluster or for one node.

import { timeChart } from "./chart.js";
import { combineSeries } from "./cluster.js";
import { h } from "./dom.js";
import { figure, latency } from "./format.js";
import { panel } from "./widgets.js";

const RED = 2;

/** @param {NodeHistory[]} nodes */
export function loadCharts(nodes) {
  const rates = [
    { label: "Reads", series: combineSeries(nodes, ["reads_per_s"]) },
    { label: "Writes", series: combineSeries(nodes, ["writes_per_s"]) },
  ];
  const latencies = [
    { label: "Reads", series: combineSeries(nodes, ["reads_p99_us"], Math.max) },
    { label: "Writes", series: combineSeries(nodes, ["writes_p99_us"], Math.max) },
  ];
  const failed = combineSeries(nodes, ["failed"]);
  const failures = [{ label: "Failed requests", series: failed, colour: RED }];

  return h(
    "div.columns.thirds",
    { "data-key": "load" },
    panel(["Requests", "per second"], timeChart("Requests per second", rates, figure)),
    panel(["Failures", `per ${failed.everyMs / 1000} seconds`], timeChart("Failed requests", failures, figure)),
    panel(
      ["Latency", nodes.length > 1 ? "p99 of the slowest node" : "p99"],
      timeChart("p99 latency", latencies, latency),
    ),
  );
}
