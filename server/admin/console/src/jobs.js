// Code that runs in the cluster: MapReduce jobs, and commit hooks with their recent failures.

import { command, commandPanel, emptyState } from "./commands.js";
import { dataHref } from "./data-address.js";
import { h } from "./dom.js";
import { duration, figure } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { LIVE_MS, SLOW_MS } from "./visit.js";
import { heading, link, loaded, missingNodes, panel, state, table, text } from "./widgets.js";

/** @import { Visit } from "./visit.js" */

/** Each bucket's failures take a request of their own. */
const FAILING_BUCKETS_SHOWN_MAX = 10;

/** @param {Visit} visit */
export function jobsPage(visit) {
  const hooks = visit.load("v1/hooks", { everyMs: SLOW_MS });
  const failing = hooks.data?.failing_buckets ?? [];
  const hidden = failing.length - FAILING_BUCKETS_SHOWN_MAX;

  return [
    heading("Jobs and hooks"),
    panel(
      ["MapReduce jobs", "yours, or all with rondel.operate"],
      loaded(visit.load("v1/jobs", { everyMs: LIVE_MS }), jobTable),
    ),
    panel("Commit hooks", loaded(hooks, hookTable)),
    failing.length > 0 &&
      panel(
        ["Hook failures", "in the last ten minutes"],
        h(
          "ul.entries",
          failing.slice(0, FAILING_BUCKETS_SHOWN_MAX).map(([type, bucket]) => failureEntry(visit, type, bucket)),
        ),
        hidden > 0 &&
          h("p.quiet", `And ${figure(hidden)} more buckets, which `, h("code", "rondel hook list"), " shows."),
      ),
    commandPanel([
      [
        "Count a bucket's keys with a job",
        commandLine("rondel mapreduce", [placeholder("BUCKET")], { reduce: "reduce_count_inputs" }),
      ],
      ["Store a hook's script", commandLine("rondel hook upload", [placeholder("FILE")])],
      ["Set it on a bucket", commandLine("rondel bucket set", [placeholder("BUCKET"), placeholder("precommit=NAME")])],
    ]),
  ];
}

/** @param {Routes["v1/jobs"]} list */
function jobTable({ jobs, missing }) {
  const rows = jobs.map(job => [
    text(job.bucket),
    text(job.user ?? "guest"),
    text(job.node),
    job.waiting ? state("warn", "waiting") : state("good", `${job.phases_done} of ${job.phases} phases done`),
    figure(job.keys),
    duration(job.elapsed_ms),
    command(commandLine("rondel jobs stop", [job.id])),
  ]);
  const columns = ["Bucket", "User", "Node", "State", "#Keys read", "#Elapsed", "Stop it"];
  return [rows.length > 0 ? table(columns, rows) : emptyState("No job is running."), missingNodes(missing)];
}

/** @param {Routes["v1/hooks"]} list */
function hookTable({ hooks, missing }) {
  const rows = hooks.map(({ bucket_type: type, bucket, property, name }) => {
    const cleared = `${property}=[]`;
    const removal = bucket
      ? commandLine("rondel bucket set", [bucket, cleared], { type: type !== "default" && type })
      : commandLine("rondel bucket-type update", [type, cleared]);
    return [place(type, bucket), text(property), hookName(name), command(removal)];
  });
  const columns = ["Bucket", "Stage", "Hook", "Remove the hooks of this stage"];
  return [
    rows.length > 0 ? table(columns, rows) : emptyState("No bucket that you may see has a hook."),
    missingNodes(missing),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} type
 * @param {string} bucket
 */
function failureEntry(visit, type, bucket) {
  const resource = visit.load("v1/hooks/failures", { query: { type, bucket }, everyMs: SLOW_MS });
  const failures = loaded(resource, data =>
    table(
      ["Error", "Key", "Hook", "Node"],
      data.failures.map(({ message, key, hook, node }) => [
        state("bad", text(message)),
        text(key),
        hookName(hook),
        h("span.nowrap", text(node)),
      ]),
    ),
  );
  return h("li", h("h3", place(type, bucket)), failures);
}

/**
 * Shortens the hash in a script's name. The tooltip has all of it.
 * @param {string} name
 */
function hookName(name) {
  return h("code", { title: name }, text(name.replace(/(@[0-9a-f]{8})[0-9a-f]+$/, "$1…")));
}

/**
 * @param {string} type
 * @param {string | null | undefined} bucket
 */
function place(type, bucket) {
  if (!bucket) return link(dataHref({ type }), "all of ", text(type));
  return link(dataHref({ type, bucket: { text: bucket } }), text(type), " / ", text(bucket));
}
