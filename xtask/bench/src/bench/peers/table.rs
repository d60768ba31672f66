//! Formats the results as Markdown, grouped by load.

use super::{KEYS, ROWS, Runs, Store};
use crate::bench::{
    client::{CONNECTIONS, Latency, VALUE_BYTES},
    measure::Figures,
    spread::{Spread, three_digits},
    testbed::NODES,
};
use std::fmt;

pub(super) struct Table<'a> {
    pub(super) runs: u32,
    pub(super) seconds: u32,
    pub(super) stores: &'a [Store],
    pub(super) measured: &'a Runs,
}

const HEADINGS: &str = "
| load | store | guarantee | ops/s | nodes' CPU, µs/op | of etcd's | of the bare server's | client's CPU, µs/op | p50, ms | p99, ms |
|---|---|---|---:|---:|---:|---:|---:|---:|---:|
";

impl fmt::Display for Table<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, seconds, stores, measured } = *self;
        let keys = three_digits(KEYS as f64);
        write!(out, "{NODES} nodes each, {CONNECTIONS} connections, {VALUE_BYTES} bytes, {keys} keys; ")?;
        write!(out, "{runs} runs of {seconds} s.")?;
        let others = measured.values().flatten().map(|figures| 100.0 * figures.others_share);
        if let Some(others) = Spread::of(others) {
            write!(out, " Other processes used {others} % of the CPUs.")?;
        }
        write!(out, "\nYCSB loads have Zipfian keys (0.99), the others uniform ones. ")?;
        write!(out, "A mix shows the latency of gets / puts.\n{HEADINGS}")?;
        let baselines = [Store::is_etcd, Store::is_bare].map(|is_it| stores.iter().position(is_it));
        for ((row, store), runs) in measured {
            let runs_of = |baseline: Option<usize>| measured.get(&(*row, baseline?)).map(Vec::as_slice);
            let baselines = baselines.map(|baseline| runs_of(baseline).unwrap_or_default());
            let (row, store) = (&ROWS[*row], &stores[*store]);
            let cells = cells(runs, baselines).join(" | ");
            writeln!(out, "| {} | {store} | {} | {cells} |", row.name, store.guarantee(row))?;
        }
        for ((row, store), figures) in measured {
            for (text, count) in figures.iter().flat_map(|run| &run.faults) {
                writeln!(
                    out,
                    "\nWhat went wrong: {}, {}: {count} x {text}",
                    ROWS[*row].name, stores[*store]
                )?;
            }
        }
        Ok(())
    }
}

/// Formats the figures of one load on one store. The other runs are those of the same load on the baselines.
fn cells(runs: &[Figures], [of_etcd, of_bare]: [&[Figures]; 2]) -> [String; 7] {
    let show = |spread: Option<Spread>| spread.map_or_else(|| "–".to_owned(), |spread| spread.to_string());
    let of = |figure: fn(&Figures) -> f64| show(Spread::of(runs.iter().map(figure)));
    let kinds = runs.iter().map(|run| run.latency_ms.len()).max().unwrap_or_default();
    let latency = |figure: fn(&Latency) -> f64| {
        let of_kind =
            |kind: usize| Spread::of(runs.iter().filter_map(|run| run.latency_ms.get(kind).map(figure)));
        (0..kinds).map(of_kind).map(show).collect::<Vec<_>>().join(" / ")
    };
    // Each run is compared with that of the same round, which cancels a drift in the machine's speed.
    let ratio_to = |baseline: &[Figures]| {
        let ratios = runs.iter().zip(baseline).map(|(run, other)| run.nodes_cpu_us / other.nodes_cpu_us);
        Spread::of(ratios).map_or_else(|| "–".to_owned(), |ratio| three_digits(ratio.median))
    };
    [
        of(|run| run.ops_per_s),
        of(|run| run.nodes_cpu_us),
        ratio_to(of_etcd),
        ratio_to(of_bare),
        of(|run| run.client_cpu_us),
        latency(|latency| latency.p50),
        latency(|latency| latency.p99),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_relative_to_that_of_etcd_in_the_same_round_and_a_mix_has_two_latencies() {
        let latency_ms = [1.0, 5.0].map(|p50| Latency { p50, p99: 9.0, p99_9: 9.0 }).to_vec();
        let run =
            |nodes_cpu_us| Figures { nodes_cpu_us, latency_ms: latency_ms.clone(), ..Figures::default() };
        let runs = [10.0, 20.0, 90.0].map(run);
        let [_, _, ratio, to_bare, _, p50, _] =
            cells(&runs, [&[40.0, 200.0, 100.0].map(run), &[5.0, 8.0, 9.0].map(run)]);
        assert_eq!(to_bare, "2.50");
        assert_eq!([ratio, p50], ["0.25", "1.00 (1.00–1.00) / 5.00 (5.00–5.00)"]);
        assert_eq!(cells(&runs, [&[], &[]])[2], "–");
    }

    #[test]
    fn the_stores_of_a_load_stand_together_with_what_they_promise() {
        let rondel = |name: &str| Store::Rondel { name: name.to_owned(), program: name.into() };
        let stores = [rondel("Rondel"), rondel("`old`")];
        let run = |ops_per_s| Figures {
            ops_per_s,
            latency_ms: vec![Latency { p50: 1.0, p99: 2.0, p99_9: 3.0 }],
            ..Figures::default()
        };
        let mut faulty = run(70.0);
        faulty.faults.insert("timeout".to_owned(), 5);
        let measured = Runs::from([
            ((3, 0), vec![run(10.0), run(20.0), run(60.0)]),
            ((0, 1), vec![faulty]),
            ((0, 0), vec![run(5.0)]),
        ]);
        let text = Table { runs: 3, seconds: 1, stores: &stores, measured: &measured }.to_string();
        let rows = text.lines().filter(|line| line.contains("node")).skip(2).collect::<Vec<_>>();
        assert!(rows[0].starts_with("| get | Rondel | read from two nodes | 5.00 (5.00–5.00) |"), "{text}");
        assert!(rows[1].starts_with("| get | `old` |"), "{text}");
        assert!(
            rows[2].starts_with("| overwrite | Rondel | synced on two nodes | 20.0 (10.0–60.0) |"),
            "{text}"
        );
        assert!(text.contains("What went wrong: get, `old`: 5 x timeout"), "{text}");
    }
}
