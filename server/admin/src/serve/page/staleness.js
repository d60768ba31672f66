// Staleness: the predicted probability of a stale read, over the time since the write's acknowledgement.

/** The plot has one line for each of the smallest quorums. Dashes tell the lines apart without colour. */
const STALENESS_DASHES = ["none", "7 4", "2 4", "10 3 2 3", "14 5", "1 7"];
const STALENESS_PLOT = { width: 480, height: 190, left: 46, right: 14, top: 8, bottom: 22 };
/** The axes are logarithmic: 10 µs to 1 s, and 100 % down to 0.1 %. */
const STALENESS_TIMES = ["10 µs", "0.1 ms", "1 ms", "10 ms", "100 ms", "1 s"];
const STALENESS_CHANCES = ["100 %", "10 %", "1 %", "≤ 0.1 %"];

async function refreshStaleness() {
  try {
    const staleness = await ask("v1/staleness");
    seen.staleness = staleness.ok ? await staleness.json() : null;
    if (seen.status) showStaleness();
  } catch {
    // The status task reports that the node does not answer.
  }
}

function showStaleness() {
  const { quorums = [], n, samples, window_s: seconds, hinted_share: hinted, missing } = seen.staleness ?? {};
  const partial = quorums.filter(({ curve }) => curve.length).sort((a, b) => a.r + a.w - b.r - b.w);
  const shown = partial.slice(0, STALENESS_DASHES.length);
  id("staleness-section").hidden = !shown.length;
  if (!shown.length) return;
  const notes = [
    `Predicted from ${count(samples, "sampled write")} of the last ${ago(seconds * 1000)}, with N = ${n}.`,
    `With R + W > ${n}, only a write that went to a fallback can be missed.`,
    hinted > 0 && `${percentage(hinted)} of the writes also went to a fallback, which the prediction does not cover.`,
    missing.length > 0 && `No samples from ${missing.join(", ")}.`,
  ];
  draw("staleness", seen.staleness, () => [
    stalenessPlot(shown),
    h("div", stalenessTable(shown), h("p.quiet", bidi(notes.filter(Boolean).join(" ")))),
  ]);
}

function stalenessPlot(quorums) {
  const { width, height, left, right, top, bottom } = STALENESS_PLOT;
  const [columns, rows] = [STALENESS_TIMES.length - 1, STALENESS_CHANCES.length - 1];
  const x = decades => left + ((width - left - right) * decades) / columns;
  const y = decades => top + ((height - top - bottom) * Math.min(decades, rows)) / rows;
  const point = ({ after_us: us, probability }) =>
    `${x(Math.log10(us) - 1).toFixed(1)} ${y(-Math.log10(probability)).toFixed(1)}`;
  return vector(
    "svg",
    { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": "Probability of a stale read over time" },
    STALENESS_TIMES.map((label, i) => [
      vector("path", { class: "grid", d: `M${x(i)} ${y(0)}V${y(rows)}` }),
      vector("text", { x: x(i), y: height - 6, "text-anchor": "middle" }, label),
    ]),
    STALENESS_CHANCES.map((label, i) => [
      vector("path", { class: "grid", d: `M${x(0)} ${y(i)}H${x(columns)}` }),
      vector("text", { x: left - 5, y: y(i) + 3, "text-anchor": "end" }, label),
    ]),
    quorums.map(({ curve }, i) => stalenessLine(`M${curve.map(point).join("L")}`, i)),
  );
}

function stalenessLine(d, index) {
  return vector("path", { class: "line", d, "stroke-dasharray": STALENESS_DASHES[index] });
}

function stalenessTable(quorums) {
  const titles = ["Quorums", "Write p50", "Stale at once", "99.9 % visible"];
  const row = ({ r, w, dw, write_p50_us: latency, stale, visibility_p999_us: visibility }, i) =>
    h(
      "tr",
      h(
        "td",
        vector("svg", { class: "key", viewBox: "0 0 30 6", "aria-hidden": true }, stalenessLine("M0 3H30", i)),
        `R=${r} W=${w} DW=${dw}`,
      ),
      [took(latency), percentage(stale[0].probability), took(visibility)].map(cell => h("td", cell)),
    );
  return h("table", h("thead", h("tr", titles.map(title => h("th", { scope: "col" }, title)))), h("tbody", quorums.map(row)));
}

function percentage(share) {
  return `${(share * 100).toLocaleString("en", { maximumSignificantDigits: 2 })} %`;
}

