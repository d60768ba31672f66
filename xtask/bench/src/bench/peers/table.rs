//! Formats the results as Markdown, grouped by load.

use super::{KEYS, ROWS, Runs, Store};
use crate::bench::{
    client::{CONNECTIONS, VALUE_BYTES},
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
| load | store | guarantee | ops/s | nodes' CPU, µs/op | client's CPU, µs/op | p50, ms | p99, ms |
|---|---|---|---:|---:|---:|---:|---:|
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
        write!(out, "\n{HEADINGS}")?;
        for ((row, store), figures) in measured {
            let (row, store) = (&ROWS[*row], &stores[*store]);
            write!(out, "| {} | {store} | {} |", row.name, store.guarantee(row))?;
            let latency = |figures: &Figures| figures.latency_ms.first().copied();
            for cell in [
                Spread::of(figures.iter().map(|run| run.ops_per_s)),
                Spread::of(figures.iter().map(|run| run.nodes_cpu_us)),
                Spread::of(figures.iter().map(|run| run.client_cpu_us)),
                Spread::of(figures.iter().filter_map(latency).map(|latency| latency.p50)),
                Spread::of(figures.iter().filter_map(latency).map(|latency| latency.p99)),
            ] {
                write!(out, " {} |", cell.map_or_else(|| "–".to_owned(), |cell| cell.to_string()))?;
            }
            out.write_str("\n")?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::client::Latency;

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
            ((2, 0), vec![run(10.0), run(20.0), run(60.0)]),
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
