// The latest slow and failed requests, as in `rondel log slow`.

import { commandPanel } from "./commands.js";
import { h } from "./dom.js";
import { latency, timestamp } from "./format.js";
import { commandLine } from "./shell.js";
import { LIVE_MS } from "./visit.js";
import { heading, loaded, missingNodes, panel, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

const COLUMNS = ["Time", "Request", "Outcome", "#Latency", "Cause", "Waits"];

/** @param {Visit} visit */
export function slowRequestsPage(visit) {
  return [
    heading("Slow requests", { about: "The latest slow and failed requests of all nodes" }),
    loaded(visit.load("v1/log/slow", { everyMs: LIVE_MS }), ({ requests, missing }) => [
      missingNodes(missing),
      panel(
        "Requests",
        requests.length > 0 ? table(COLUMNS, requests.map(row)) : h("p.quiet", "No request was slow or has failed."),
      ),
      commandPanel([
        ["List in a terminal", commandLine("rondel log slow")],
        ["Collect diagnostics", commandLine("rondel support-bundle")],
      ]),
    ]),
  ];
}

/** @param {SlowRequest} request */
function row(request) {
  return [
    timestamp(request.time_ms),
    lines([`${request.api} ${request.operation} through ${request.node}`, request.key, request.traceparent]),
    text(request.error ?? request.outcome),
    latency(request.elapsed_ms * 1000),
    text(request.cause_node ? `${request.cause} at ${request.cause_node}` : request.cause),
    lines([`admission ${request.queue_ms} ms`, ...request.replicas.map(waits)]),
  ];
}

/** @param {SlowReplica} replica */
function waits({ node, error, elapsed_ms: total, queue_ms: queue, disk_ms: disk, network_ms: network }) {
  const times = Object.entries({ total, queue, disk, network }).map(([name, ms]) => ms !== null && `${name} ${ms} ms`);
  return `${node}: ${[...times, error, queue === null && "no report"].filter(Boolean).join(", ")}`;
}

/** @param {(string | null)[]} texts */
function lines(texts) {
  return texts.map(line => line && h("div", text(line)));
}
