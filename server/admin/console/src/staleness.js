// Staleness: the predicted probability of a stale read, over the time since a write was acknowledged.

import { line, plot, swatch } from "./chart.js";
import { h } from "./dom.js";
import { count, duration, latency, percentage } from "./format.js";
import { SLOW_MS } from "./visit.js";
import { loaded, missingNodes, panel, sign, table } from "./widgets.js";

/** @import { Tick } from "./chart.js" */
/** @import { Visit } from "./visit.js" */

/** The plot has a line for each of this many smallest quorums. */
const LINES_MAX = 6;
/** Fewer samples can't show a 99.9th percentile. `rondel staleness` warns at the same number. */
const SAMPLES_FOR_P999 = 1000;
/** The labels of the logarithmic axes, one for each power of ten. */
const TIMES = ["10 µs", "0.1 ms", "1 ms", "10 ms", "100 ms", "1 s"];
const PROBABILITIES = ["≤ 0.1 %", "1 %", "10 %", "100 %"];

/** @param {Visit} visit */
export function stalenessPanel(visit) {
  const resource = visit.load("v1/staleness", { everyMs: SLOW_MS });
  return panel(
    ["Stale reads", "probability, by the time since a write was acknowledged"],
    loaded(resource, prediction),
  );
}

/** @param {Staleness} staleness */
function prediction({ quorums = [], n, samples, window_s: windowSeconds, hinted_share: hintedShare, missing }) {
  if (samples === 0) return h("p.quiet", "No prediction: it needs recent writes that all owners have acknowledged.");

  const partial = quorums.filter(({ curve }) => curve.length > 0).sort((a, b) => a.r + a.w - b.r - b.w);
  const shown = partial.slice(0, LINES_MAX);
  const rows = shown.map((quorum, index) => [
    h("span.nowrap", swatch(index), `R=${quorum.r} W=${quorum.w} DW=${quorum.dw}`),
    latency(quorum.write_p50_us),
    percentage(quorum.stale[0]?.probability ?? 0),
    latency(quorum.visibility_p999_us),
  ]);

  const notes = [
    samples < SAMPLES_FOR_P999 &&
      h("p", sign("warn"), "With fewer than 1,000 samples, rare delays are probably missing."),
    hintedShare > 0 &&
      h(
        "p",
        sign("warn"),
        `${percentage(hintedShare)} of the writes also went to a fallback, and can be stale at any R and W.`,
      ),
    missingNodes(missing),
    h(
      "p.quiet",
      `Predicted from ${count(samples, "sampled write")} of the last ${duration(windowSeconds * 1000)}, with N = ${n}. `,
      `With R + W > ${n}, a read can only miss a write that went to a fallback.`,
    ),
  ];
  return h(
    "div.columns",
    { id: "staleness" },
    shown.length > 0 && curves(shown),
    h(
      "div.stack",
      shown.length > 0 && table(["Quorums", "#Write p50", "#Stale at once", "#99.9 % visible"], rows),
      notes,
    ),
  );
}

/** @param {Quorum[]} quorums */
function curves(quorums) {
  /** @type {(labels: string[]) => Tick[]} */
  const ticks = labels => labels.map((label, index) => [index / (labels.length - 1), label]);
  /** @type {(point: StaleAfter) => [number, number]} */
  const position = point => [
    (Math.log10(point.after_us) - 1) / (TIMES.length - 1),
    Math.max(0, 1 + Math.log10(point.probability) / (PROBABILITIES.length - 1)),
  ];

  const lines = quorums.map(({ curve }, index) => line(curve.map(position), index));
  return plot("Probability of a stale read over time", ticks(TIMES), ticks(PROBABILITIES), lines);
}
