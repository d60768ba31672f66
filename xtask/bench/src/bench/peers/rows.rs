//! The loads of the peer benchmark.

use crate::bench::client::{CONNECTIONS, DataKind};
use anyhow::ensure;

/// One load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) connections: u32,
    /// The share of gets, 0 to 1.
    pub(super) read_share: f64,
    pub(super) of: DataKind,
}

/// The share of gets in YCSB's workload A, whose rows are plotted.
const YCSB_A: f64 = 0.5;

/// The loads in execution order. Read-only loads come before those that leave siblings, and the last one grows the stores.
pub(super) const ROWS: [Row; 12] = [
    Row::new("get", CONNECTIONS, 1.0, DataKind::Values),
    Row::new("get, 16 connections", 16, 1.0, DataKind::Values),
    Row::new("get, 1 connection", 1, 1.0, DataKind::Values),
    Row::new("overwrite", CONNECTIONS, 0.0, DataKind::Values),
    Row::new("overwrite, 1 connection", 1, 0.0, DataKind::Values),
    Row::new("YCSB C (reads only)", CONNECTIONS, 1.0, DataKind::ZipfianValues),
    Row::new("YCSB B (5 % updates)", CONNECTIONS, 0.95, DataKind::ZipfianValues),
    Row::new("YCSB A (50 % updates)", CONNECTIONS, YCSB_A, DataKind::ZipfianValues),
    Row::new("YCSB A, 1 connection", 1, YCSB_A, DataKind::ZipfianValues),
    Row::new("YCSB A, 8 connections", 8, YCSB_A, DataKind::ZipfianValues),
    Row::new("YCSB A, 256 connections", 256, YCSB_A, DataKind::ZipfianValues),
    Row::new("new key", CONNECTIONS, 0.0, DataKind::Nothing),
];

impl Row {
    const fn new(name: &'static str, connections: u32, read_share: f64, of: DataKind) -> Self {
        Self { name, connections, read_share, of }
    }

    /// Whether the row is a point of the sweep over connection counts.
    pub(super) fn is_plotted(&self) -> bool {
        self.of == DataKind::ZipfianValues && self.read_share == YCSB_A
    }
}

/// Returns the numbers in [`ROWS`] of the loads that any of `texts` selects, or of all without a text. A text selects the
/// load of that name, or else those whose names contain it.
///
/// # Errors
/// A text selects no load.
pub(super) fn chosen(texts: &[String]) -> anyhow::Result<Vec<usize>> {
    let names = ROWS.map(|row| row.name);
    let selects =
        |text: &str, name: &str| if names.contains(&text) { name == text } else { name.contains(text) };
    for text in texts {
        let is_known = names.iter().any(|name| selects(text, name));
        ensure!(is_known, "no load is called `{text}`; there are:\n  {}", names.join("\n  "));
    }
    let is_wanted = |row: &usize| texts.is_empty() || texts.iter().any(|text| selects(text, names[*row]));
    Ok((0..ROWS.len()).filter(is_wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_are_chosen_by_name_or_by_a_part_of_it() {
        let rows = |texts: &[&str]| chosen(&texts.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(rows(&[]).unwrap().len(), ROWS.len());
        assert_eq!(rows(&["new", "get"]).unwrap(), [0, 11]);
        let plotted: Vec<_> = (0..ROWS.len()).filter(|row| ROWS[*row].is_plotted()).collect();
        assert_eq!(rows(&["YCSB A"]).unwrap(), plotted);
        assert!(rows(&["get", "scan"]).unwrap_err().to_string().contains("`scan`"));
    }
}
