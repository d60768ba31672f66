//! The text of `rondel dynamodb`.

use super::s3::write_access;
use crate::output::{Report, Table, counted, one_line};
use indicatif::{HumanBytes, HumanCount};
use rondel_admin::api::dynamodb::{SetTableOwner, TableSummary, TablesEnabled, TablesOverview};
use std::io::{self, Write};

impl Report for TablesEnabled {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let state = if self.was_enabled { "was already" } else { "is" };
        writeln!(out, "DynamoDB's API {state} enabled, with {}", counted(self.replicas.into(), "replica"))?;
        write_access(&self.access, "tables", out)?;

        if !self.was_enabled {
            writeln!(
                out,
                "\nNext, set listen.dynamodb on the nodes, and give a user a key: `rondel security add-key USER`"
            )?;
        }
        Ok(())
    }
}

impl Report for SetTableOwner {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} now owns {}", one_line(&self.user), one_line(&self.table))
    }
}

impl Report for TablesOverview {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some((replicas, account)) = self.replicas.zip(self.account) else {
            return writeln!(out, "DynamoDB's API is not enabled; `rondel dynamodb enable` enables it");
        };
        writeln!(
            out,
            "DynamoDB's API is enabled, with {} and the account {account}; {}, {}",
            counted(replicas.into(), "replica"),
            counted(self.total.objects, "item"),
            HumanBytes(self.total.bytes)
        )?;

        if !self.tables.is_empty() {
            let mut table = Table::new(["TABLE", "OWNER", "ITEMS", "SIZE", "INDEXES", "STREAM", "STATE"]);
            self.tables.iter().for_each(|summary| table.row(table_row(summary)));
            writeln!(out)?;
            table.write(out)?;
        }
        for (name, items) in &self.large_collections {
            writeln!(out, "{} has {} items with one partition key", one_line(name), HumanCount(*items))?;
        }
        Ok(())
    }
}

fn table_row(table: &TableSummary) -> [String; 7] {
    let mut work =
        Vec::from_iter(table.backfilling.iter().map(|index| format!("building {}", one_line(index))));
    if table.pending_items > 0 {
        work.push(format!(
            "{} pending, {} s behind",
            counted(table.pending_items, "item"),
            HumanCount(table.lag_s)
        ));
    }

    [
        one_line(&table.name),
        format!("{}{}", one_line(&table.owner), if table.owner_removed { " (removed)" } else { "" }),
        HumanCount(table.items).to_string(),
        HumanBytes(table.bytes).to_string(),
        table.indexes.len().to_string(),
        if table.has_stream { "on" } else { "off" }.into(),
        if work.is_empty() { "up to date".into() } else { work.join("; ") },
    ]
}
