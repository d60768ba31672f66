//! The text of `rondel bucket-type`.

use crate::output::{Report, Table, visible};
use rondel_admin::api::bucket_types::{BucketType, BucketTypes};
use serde_json::Value;
use std::io::{self, Write};

impl Report for BucketTypes {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["TYPE", "STATE", "N_VAL", "SIBLINGS", "HOLDS"]);
        for kind in &self.bucket_types {
            let truth = |name: &str| kind.props.get(name).and_then(Value::as_bool).unwrap_or(false);
            let keeps_siblings = truth("allow_mult") && !truth("last_write_wins") && !truth("write_once");
            let siblings = match (truth("consistent"), keeps_siblings) {
                (true, _) => "none (consistent)",
                (false, true) => "kept",
                (false, false) => "last write wins",
            };
            table.row([
                visible(kind.name.as_bytes()),
                if kind.active {
                    "active"
                } else if kind.deleting {
                    "deleting"
                } else {
                    "created"
                }
                .to_owned(),
                kind.props.get("n_val").map(Value::to_string).unwrap_or_default(),
                siblings.to_owned(),
                kind.props.get("datatype").and_then(Value::as_str).unwrap_or("values").to_owned(),
            ]);
        }
        table.write(out)
    }
}

impl Report for BucketType {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let name = visible(self.name.as_bytes());
        match self.active {
            true => writeln!(out, "{name} is active")?,
            false if self.deleting => writeln!(
                out,
                "{name} is being deleted, and goes once all members are up and its tombstones are collected"
            )?,
            false => writeln!(out, "{name} has been created and may be activated")?,
        }
        writeln!(out)?;
        self.props.iter().try_for_each(|(name, value)| writeln!(out, "{name}: {value}"))
    }
}
