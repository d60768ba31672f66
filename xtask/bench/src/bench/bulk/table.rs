//! The figures of the bulk benchmark as Markdown, with a column for each store.

use crate::bench::spread::{Spread, three_digits};
use std::{collections::BTreeMap, fmt};

/// Rows and columns appear in the order of their first use.
#[derive(Default)]
pub(super) struct Table {
    rows: Vec<String>,
    stores: Vec<String>,
    selected_store: usize,
    /// The figure of each run, by row and store.
    cells: BTreeMap<(usize, usize), Vec<f64>>,
}

impl Table {
    /// Selects the store whose column receives the next figures.
    pub(super) fn select(&mut self, store: &str) {
        self.selected_store = intern(&mut self.stores, store);
    }

    /// Prints and records one run's figure.
    pub(super) fn add(&mut self, row: &str, figure: f64) {
        println!("  {row:<64} {:>8}", three_digits(figure));
        self.cells.entry((intern(&mut self.rows, row), self.selected_store)).or_default().push(figure);
    }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| measurement | {} |", self.stores.join(" | "))?;
        writeln!(out, "|---|{}", "---:|".repeat(self.stores.len()))?;
        for (row, name) in self.rows.iter().enumerate() {
            write!(out, "| {name} |")?;
            for store in 0..self.stores.len() {
                match Spread::of(self.cells.get(&(row, store)).into_iter().flatten().copied()) {
                    Some(spread) if spread.min < spread.max => write!(out, " {spread} |")?,
                    Some(spread) => write!(out, " {} |", three_digits(spread.median))?,
                    None => write!(out, " |")?,
                }
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

fn intern(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|known| known == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_share_a_cell_and_stores_share_a_row() {
        let mut table = Table::default();
        for (store, row, figure) in
            [("R", "put", 1.0), ("G", "put", 5.0), ("R", "join", 4.0), ("R", "put", 3.0)]
        {
            table.select(store);
            table.add(row, figure);
        }
        let rows = "| put | 2.00 (1.00–3.00) | 5.00 |\n| join | 4.00 | |\n";
        assert_eq!(table.to_string(), format!("| measurement | R | G |\n|---|---:|---:|\n{rows}"));
    }
}
