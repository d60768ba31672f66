//! The flags of `rondel search` for facets and statistics, and their tables.

use super::query::{cell, plain};
use crate::output::Table;
use clap::Args;
use indicatif::HumanCount;
use rondel_admin::api::search::{Aggregates, FieldStats};
use serde_json::Value;
use std::io::{self, Write};

/// Arguments that summarize all matches.
#[derive(Args, Debug)]
#[group(conflicts_with = "all")]
pub(super) struct Facets {
    /// Count the matches for each value of these fields
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    facet: Vec<String>,
    /// The number of values to print for each field of --facet [default: 10]
    #[arg(long, value_name = "COUNT", requires = "facet")]
    facet_limit: Option<u32>,
    /// Count the matches in ranges of numbers or dates, such as born,1970,2000,10; may be repeated
    #[arg(long, value_name = "NAME,START,END,GAP")]
    facet_range: Vec<String>,
    /// Count the matches that also match this query; may be repeated
    #[arg(long, value_name = "QUERY", allow_hyphen_values = true)]
    facet_query: Vec<String>,
    /// Print the minimum, maximum, sum and mean of these fields
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    stats: Vec<String>,
}

impl Facets {
    /// Returns the admin API's parameters.
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&'static str, String)> {
        let lists = [
            ("facet", &self.facet),
            ("facet_range", &self.facet_range),
            ("facet_query", &self.facet_query),
            ("stats", &self.stats),
        ];
        lists
            .into_iter()
            .flat_map(|(name, values)| values.iter().map(move |value| (name, value.trim().to_owned())))
            .chain(self.facet_limit.map(|limit| ("facet_limit", limit.to_string())))
    }
}

/// Writes a table for each facet, and one for all statistics.
pub(super) fn write(aggregates: &Aggregates, out: &mut dyn Write) -> io::Result<()> {
    let if_any = |label: String, count: u64| (count > 0).then_some((label, count));
    for facet in &aggregates.fields {
        let missing = if_any("(no value)".into(), facet.missing);
        write_counts(&facet.field, facet.counts.iter().cloned().chain(missing).collect(), out)?;
    }

    for facet in &aggregates.ranges {
        let before = if_any(format!("below {}", plain(&facet.start)), facet.before);
        let ranges = facet.counts.iter().map(|(start, count)| (format!("from {start}"), *count));
        let after = if_any(format!("{} and above", plain(&facet.end)), facet.after);
        write_counts(&facet.field, before.into_iter().chain(ranges).chain(after).collect(), out)?;
    }

    write_counts("QUERY", aggregates.queries.clone(), out)?;
    write_stats(&aggregates.stats, out)
}

fn write_counts(heading: &str, counts: Vec<(String, u64)>, out: &mut dyn Write) -> io::Result<()> {
    if counts.is_empty() {
        return Ok(());
    }

    let mut table = Table::with_headings(vec![cell(heading), "MATCHES".into()]);
    for (label, count) in counts {
        table.row([cell(&label), HumanCount(count).to_string()]);
    }
    writeln!(out)?;
    table.write(out)
}

fn write_stats(fields: &[FieldStats], out: &mut dyn Write) -> io::Result<()> {
    if fields.is_empty() {
        return Ok(());
    }

    let headings = ["FIELD", "VALUES", "MISSING", "MIN", "MAX", "SUM", "MEAN"];
    let mut table = Table::with_headings(headings.map(str::to_owned).into());
    let figure = |value: &Value| if value.is_null() { "-".to_owned() } else { cell(&plain(value)) };
    for stats in fields {
        let counts = [stats.count, stats.missing].map(|count| HumanCount(count).to_string());
        let figures = [&stats.min, &stats.max, &stats.sum, &stats.mean.into()].map(figure);
        table.row([cell(&stats.field)].into_iter().chain(counts).chain(figures));
    }
    writeln!(out)?;
    table.write(out)
}
