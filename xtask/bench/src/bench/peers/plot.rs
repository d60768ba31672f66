//! Plots p99 latency against throughput as SVG: one panel for gets and one for puts, with one curve for each store.
//!
//! Both axes are logarithmic and common to the panels, because the stores differ by orders of magnitude.

use super::{ROWS, Runs, Store};
use crate::bench::{
    measure::Figures,
    spread::{Spread, three_digits},
};
use std::fmt;

/// The size of the image, in pixels.
const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 400.0;
/// The title and the left edge of each panel, in the order of [`Figures::latency_ms`].
const PANELS: [(&str, f64); 2] = [("gets", 60.0), ("puts", 480.0)];
const PANEL_WIDTH: f64 = 350.0;
const PANEL_TOP: f64 = 80.0;
const PANEL_BOTTOM: f64 = 350.0;
/// The colours of the stores, from the palette of Okabe and Ito, which colour-blind readers can tell apart.
const COLOURS: [&str; 5] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00"];

/// The sweep over connection counts.
pub(super) struct Plot {
    curves: Vec<Curve>,
    throughput: Axis,
    latency: Axis,
}

struct Curve {
    store: String,
    /// By number of connections.
    points: Vec<Point>,
}

/// The medians of a load's runs.
struct Point {
    connections: u32,
    ops_per_s: f64,
    /// Of gets, and of puts.
    p99_ms: [f64; 2],
}

/// A logarithmic axis between two powers of ten.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Axis {
    first_exponent: i32,
    last_exponent: i32,
}

impl Plot {
    /// Returns `None` if no load of the sweep was measured.
    pub(super) fn of(stores: &[Store], measured: &Runs) -> Option<Self> {
        let curve = |(number, store): (usize, &Store)| {
            let rows = measured.iter().filter(|((row, of), _)| *of == number && ROWS[*row].is_plotted());
            let mut points: Vec<_> =
                rows.filter_map(|((row, _), runs)| Point::of(ROWS[*row].connections, runs)).collect();
            points.sort_by_key(|point| point.connections);
            Curve { store: store.to_string().replace('`', ""), points }
        };
        let curves: Vec<_> = stores.iter().enumerate().map(curve).collect();
        let points = || curves.iter().flat_map(|curve| &curve.points);
        let throughput = Axis::around(points().map(|point| point.ops_per_s))?;
        let latency = Axis::around(points().flat_map(|point| point.p99_ms))?;
        Some(Self { curves, throughput, latency })
    }

    fn x(&self, left: f64, ops_per_s: f64) -> f64 {
        left + PANEL_WIDTH * self.throughput.share(ops_per_s)
    }

    fn y(&self, p99_ms: f64) -> f64 {
        PANEL_BOTTOM - (PANEL_BOTTOM - PANEL_TOP) * self.latency.share(p99_ms)
    }

    fn write_axes(&self, out: &mut fmt::Formatter<'_>, title: &str, left: f64) -> fmt::Result {
        let (middle, label_y) = (left + PANEL_WIDTH / 2.0, PANEL_BOTTOM + 18.0);
        text(out, [middle, PANEL_TOP - 10.0], "middle", &format!("p99 of {title}, ms"))?;
        text(out, [middle, label_y + 20.0], "middle", "gets and puts per second")?;
        for tick in self.throughput.ticks() {
            let x = self.x(left, tick);
            writeln!(out, r##"<path d="M{x:.1} {PANEL_TOP}V{PANEL_BOTTOM}" stroke="#ddd"/>"##)?;
            text(out, [x, label_y], "middle", &tick_label(tick))?;
        }
        for tick in self.latency.ticks() {
            let y = self.y(tick);
            writeln!(out, r##"<path d="M{left} {y:.1}h{PANEL_WIDTH}" stroke="#ddd"/>"##)?;
            text(out, [left - 6.0, y + 4.0], "end", &tick_label(tick))?;
        }
        Ok(())
    }

    fn write_curve(&self, out: &mut fmt::Formatter<'_>, curve: &Curve, colour: &str) -> fmt::Result {
        for (kind, (_, left)) in PANELS.into_iter().enumerate() {
            let at = |point: &Point| [self.x(left, point.ops_per_s), self.y(point.p99_ms[kind])];
            let line: Vec<_> = curve.points.iter().map(at).map(|[x, y]| format!("{x:.1},{y:.1}")).collect();
            let line = line.join(" ");
            writeln!(out, r#"<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>"#)?;
            for point in &curve.points {
                let [x, y] = at(point);
                writeln!(out, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5"/>"#)?;
                text(out, [x + 6.0, y + 12.0], "start", &point.connections.to_string())?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Plot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" "#)?;
        writeln!(out, r#"viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12">"#)?;
        writeln!(out, r#"<rect width="100%" height="100%" fill="white"/>"#)?;
        let heading = "YCSB A: tail latency against throughput. Each point is labelled with its connections.";
        text(out, [PANELS[0].1, 22.0], "start", heading)?;
        for (title, left) in PANELS {
            self.write_axes(out, title, left)?;
        }
        let mut legend_x = PANELS[0].1;
        for (curve, colour) in self.curves.iter().zip(COLOURS.into_iter().cycle()) {
            writeln!(out, r#"<g fill="{colour}"><circle cx="{}" cy="40" r="5"/>"#, legend_x + 5.0)?;
            text(out, [legend_x + 16.0, 44.0], "start", &curve.store)?;
            self.write_curve(out, curve, colour)?;
            writeln!(out, "</g>")?;
            legend_x += 140.0;
        }
        writeln!(out, "</svg>")
    }
}

impl Point {
    /// Returns `None` if no run has answered both gets and puts.
    fn of(connections: u32, runs: &[Figures]) -> Option<Self> {
        let mixed = || runs.iter().filter(|run| run.latency_ms.len() == PANELS.len());
        let p99_ms = |kind: usize| Some(Spread::of(mixed().map(|run| run.latency_ms[kind].p99))?.median);
        let ops_per_s = Spread::of(mixed().map(|run| run.ops_per_s))?.median;
        Some(Self { connections, ops_per_s, p99_ms: [p99_ms(0)?, p99_ms(1)?] })
    }
}

impl Axis {
    /// Returns the shortest axis that holds all positive values, or `None` if there is none.
    #[expect(clippy::cast_possible_truncation, reason = "a decimal exponent is small")]
    fn around(values: impl Iterator<Item = f64>) -> Option<Self> {
        let Spread { min, max, .. } = Spread::of(values.filter(|value| *value > 0.0).map(f64::log10))?;
        let first_exponent = min.floor() as i32;
        Some(Self { first_exponent, last_exponent: (max.ceil() as i32).max(first_exponent + 1) })
    }

    /// Returns how far along the axis a value lies, from 0 to 1.
    fn share(self, value: f64) -> f64 {
        let decades = f64::from(self.last_exponent - self.first_exponent);
        ((value.log10() - f64::from(self.first_exponent)) / decades).clamp(0.0, 1.0)
    }

    fn ticks(self) -> impl Iterator<Item = f64> {
        (self.first_exponent..=self.last_exponent).map(|exponent| 10_f64.powi(exponent))
    }
}

fn tick_label(tick: f64) -> String {
    if tick >= 100.0 { three_digits(tick) } else { tick.to_string() }
}

fn text(out: &mut fmt::Formatter<'_>, [x, y]: [f64; 2], anchor: &str, words: &str) -> fmt::Result {
    let words = words.replace('&', "&amp;").replace('<', "&lt;");
    writeln!(out, r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{words}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::client::Latency;

    #[test]
    fn a_curve_joins_the_points_of_the_sweep_by_connections_on_logarithmic_axes() {
        let stores = [Store::Rondel { name: "`a<b`".to_owned(), program: "a".into() }];
        let runs = |name: &str, ops_per_s, p99s: [f64; 2]| {
            let latency_ms = p99s.map(|p99| Latency { p50: 0.0, p99, p99_9: 0.0 }).to_vec();
            let row = ROWS.iter().position(|row| row.name.starts_with(name)).unwrap();
            ((row, 0), vec![Figures { ops_per_s, latency_ms, ..Figures::default() }])
        };
        let mut measured = Runs::from([runs("YCSB B", 1e6, [500.0, 500.0])]);
        assert!(Plot::of(&stores, &measured).is_none());
        measured.extend([runs("YCSB A (", 1e4, [10.0, 100.0]), runs("YCSB A, 1 ", 100.0, [1.0, 10.0])]);
        let svg = Plot::of(&stores, &measured).unwrap().to_string();
        assert!(svg.contains(r#"points="60.0,350.0 410.0,215.0""#), "gets: {svg}");
        assert!(svg.contains(r#"points="480.0,215.0 830.0,80.0""#), "puts: {svg}");
        assert!(svg.contains(">a&lt;b</text>") && svg.contains(">10,000</text>"), "{svg}");
    }
}
