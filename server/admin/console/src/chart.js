// Line charts. The lines are SVG that stretches to its panel, and the labels are HTML, so they keep their size.

import { h, svg } from "./dom.js";
import { clock } from "./format.js";

/** @typedef {[x: number, y: number] | null} Point From 0 to 1, with the origin at the bottom left. Null is a gap. */
/** @typedef {[position: number, label: string]} Tick */
/** @typedef {{ untilMs: number, everyMs: number, values: (number | null)[] }} Series The oldest value comes first. */

/** Dashes tell lines apart without colour. */
const DASHES = ["none", "6 4", "1 4", "10 4 1 4", "14 5", "3 7"];
const TIME_STEPS_MS = [30_000, 60_000, 120_000, 300_000, 600_000, 900_000];
const TIME_TICKS_MAX = 4;
const TIME_SPAN_MS_MIN = 60_000;

/**
 * Returns a chart of series over time.
 * @param {string} title
 * @param {{ label: string, series: Series, colour?: number }[]} lines
 * @param {(value: number) => string} format
 * @param {{ isBytes?: boolean }} [options]
 */
export function timeChart(title, lines, format, { isBytes = false } = {}) {
  const untilMs = Math.max(...lines.map(({ series }) => series.untilMs));
  const spanMs = Math.max(TIME_SPAN_MS_MIN, ...lines.map(({ series }) => (series.values.length - 1) * series.everyMs));
  const peaks = lines.map(({ series }) => peakOf(series));
  const top = axisTop(Math.max(...peaks), isBytes);
  const x = (/** @type {number} */ ms) => 1 - (untilMs - ms) / spanMs;

  const drawn = lines.map(({ series, colour }, index) => {
    /** @type {Point[]} */
    const points = series.values.map((value, at) => (value === null ? null : [x(timeOf(series, at)), value / top]));
    return line(points, index, { colour, isFilled: true });
  });
  const readouts = lines[0]?.series.values.map((_, at, all) => {
    const series = /** @type {Series} */ (lines[0]?.series);
    const values = lines.flatMap(({ label, series: { values } }) => {
      const value = values.at(at - all.length);
      return value == null ? [] : [`${label}: ${format(value)}`];
    });
    const width = (100 * series.everyMs) / spanMs;
    const area = { x: 100 * x(timeOf(series, at)) - width / 2, width, height: 100 };
    return svg("rect", area, svg("title", {}, [clock(timeOf(series, at)), ...values].join("\n")));
  });

  /** @type {Tick[]} */
  const yTicks = [0, 0.5, 1].map(share => [share, share === 0 ? "0" : format(share * top)]);
  const legend = lines.map(({ label, colour }, index) => {
    const peak = peaks[index];
    return h("span", swatch(index, colour), label, peak ? h("span.quiet", ` peak ${format(peak)}`) : null);
  });
  return h(
    "figure",
    plot(title, timeTicks(untilMs, spanMs), yTicks, [drawn, readouts]),
    h("figcaption.legend", legend),
  );
}

/**
 * Returns a grid with labelled axes.
 * @param {string} title
 * @param {Tick[]} xTicks
 * @param {Tick[]} yTicks
 * @param {Child} content
 */
export function plot(title, xTicks, yTicks, content) {
  const grid = [...xTicks.map(([x]) => `M${100 * x} 0V100`), ...yTicks.map(([y]) => `M0 ${100 - 100 * y}H100`)];
  const frame = { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": title };
  return h(
    "div.plot",
    svg("svg", frame, svg("path", { class: "grid", d: grid.join("") }), content),
    xTicks.map(([x, label]) => h("span.x", { style: `left: ${100 * x}%` }, label)),
    yTicks.map(([y, label]) => h("span.y", { style: `top: ${100 - 100 * y}%` }, label)),
  );
}

/**
 * Returns the line number `index` of a plot.
 * @param {Point[]} points
 * @param {number} index
 * @param {{ colour?: number, isFilled?: boolean }} [options]
 */
export function line(points, index, { colour = index, isFilled = false } = {}) {
  /** @type {[number, number][][]} */
  const runs = [];
  points.forEach((point, at) => {
    if (point && !points[at - 1]) runs.push([]);
    if (point) runs.at(-1)?.push([Number((100 * point[0]).toFixed(2)), Number((100 - 100 * point[1]).toFixed(2))]);
  });

  // `h0` makes a single point visible as a dot.
  const strokes = runs.map(run => `M${run.join("L")}h0`);
  const areas = runs.map(run => `M${run.join("L")}V100H${run[0]?.[0]}Z`);
  return svg(
    "g",
    { style: `color: var(--series-${colour})` },
    isFilled && svg("path", { class: "area", d: areas.join("") }),
    svg("path", { class: "line", d: strokes.join(""), "stroke-dasharray": DASHES[index] }),
  );
}

/**
 * Returns a sample of the line number `index`, for a legend.
 * @param {number} index
 */
export function swatch(index, colour = index) {
  const frame = {
    class: "swatch",
    viewBox: "0 0 24 8",
    "aria-hidden": "true",
    style: `color: var(--series-${colour})`,
  };
  return svg("svg", frame, svg("path", { class: "line", d: "M1 4H23", "stroke-dasharray": DASHES[index] }));
}

/**
 * Returns a small chart without axes.
 * @param {Series} series
 */
export function sparkline(series) {
  const top = 1.05 * peakOf(series) || 1;
  const last = Math.max(series.values.length - 1, 1);
  /** @type {Point[]} */
  const points = series.values.map((value, at) => (value === null ? null : [at / last, value / top]));
  const frame = { class: "sparkline", viewBox: "0 0 100 103", preserveAspectRatio: "none", "aria-hidden": "true" };
  return svg("svg", frame, line(points, 0, { isFilled: true }));
}

/** @param {Series} series */
function peakOf({ values }) {
  return Math.max(0, ...values.map(value => value ?? 0));
}

/**
 * @param {Series} series
 * @param {number} index
 */
function timeOf({ untilMs, everyMs, values }, index) {
  return untilMs - (values.length - 1 - index) * everyMs;
}

/**
 * Returns a round value of at least `peak`, whose half is round too.
 * @param {number} peak
 * @param {boolean} isBytes
 */
function axisTop(peak, isBytes) {
  if (peak === 0 || peak === 1) return 2;
  if (isBytes) return 2 ** Math.ceil(Math.log2(peak));

  const magnitude = 10 ** Math.floor(Math.log10(peak));
  return magnitude * ([1, 2, 3, 4, 6, 8].find(factor => factor * magnitude >= peak) ?? 10);
}

/**
 * @param {number} untilMs
 * @param {number} spanMs
 */
function timeTicks(untilMs, spanMs) {
  const stepMs = TIME_STEPS_MS.find(step => spanMs / step <= TIME_TICKS_MAX) ?? spanMs / TIME_TICKS_MAX;
  /** @type {Tick[]} */
  const ticks = [];
  for (let ms = Math.ceil((untilMs - spanMs) / stepMs) * stepMs; ms <= untilMs; ms += stepMs) {
    ticks.push([1 - (untilMs - ms) / spanMs, clock(ms).slice(0, stepMs < 60_000 ? 8 : 5)]);
  }
  return ticks;
}
