//! The text of `rondel repair`.

use crate::output::{Report, Table, counted};
use indicatif::HumanBytes;
use rondel_admin::api::repair::{Repairs, SalvageReport, SetAside};
use std::{
    collections::BTreeSet,
    io::{self, Write},
};

impl Report for SalvageReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { merged, restored, superseded, unreadable, .. } = self;
        writeln!(out, "objects, CRDTs and S3 chunks: {merged} merged")?;
        writeln!(out, "consistent keys and S3 metadata: {restored} restored, {superseded} superseded")?;
        writeln!(out, "unreadable: {unreadable}")
    }
}

impl Report for SetAside {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let some: Vec<_> = self.members.iter().filter(|(_, items)| **items > 0).collect();
        self.silent.iter().try_for_each(|node| writeln!(out, "{node} does not answer"))?;
        if some.is_empty() {
            let elsewhere = if self.silent.is_empty() { "" } else { " on the other members" };
            return writeln!(out, "nothing is quarantined{elsewhere}");
        }
        let verb = if self.settled { "had" } else { "has" };
        some.into_iter().try_for_each(|(node, items)| {
            writeln!(out, "{node} {verb} {} in quarantine", counted(*items, "item"))
        })
    }
}

impl Report for Repairs {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let partitions = || self.members.iter().flat_map(|member| &member.partitions);
        let all: BTreeSet<u16> = partitions().map(|of| of.partition).collect();
        let differing: BTreeSet<u16> =
            partitions().filter(|of| of.differing > 0).map(|of| of.partition).collect();
        let unknown: BTreeSet<u16> =
            partitions().filter(|of| of.alike_ms.is_none()).map(|of| of.partition).collect();
        let oldest_ms = partitions().filter_map(|of| of.alike_ms).max().unwrap_or(0);
        if all.is_empty() {
            writeln!(
                out,
                "anti-entropy has not compared anything: no partition has two owners, or the first exchange has \
                 not run yet"
            )?;
        } else if !differing.is_empty() {
            let named: Vec<String> = differing.iter().take(10).map(u16::to_string).collect();
            let more = if differing.len() > named.len() { ", …" } else { "" };
            writeln!(
                out,
                "{} of {} partitions differ ({}{more}): anti-entropy is repairing them",
                differing.len(),
                all.len(),
                named.join(", ")
            )?;
        } else if !unknown.is_empty() {
            writeln!(out, "{} of {} partitions have not been compared yet", unknown.len(), all.len())?;
        } else {
            let ago = oldest_ms.div_ceil(1000);
            writeln!(out, "all replicas of {} partitions were in sync within the last {ago} s", all.len())?;
        }
        let mut table = Table::new(["NODE", "PARTITIONS", "EQUAL", "FETCHED", "", "REMOVED"]);
        for member in &self.members {
            let equal = member.partitions.iter().filter(|of| of.differing == 0 && of.alike_ms.is_some());
            table.row([
                member.node.clone(),
                member.partitions.len().to_string(),
                equal.count().to_string(),
                counted(member.fetched_items, "item"),
                HumanBytes(member.fetched_bytes).to_string(),
                counted(member.removed_items, "item"),
            ]);
        }
        table.write(out)?;
        for member in self.members.iter().filter(|member| !member.waits_for.is_empty()) {
            writeln!(out, "{} can't run anti-entropy with {}", member.node, member.waits_for.join(", "))?;
        }
        let waiting: u64 = self.members.iter().map(|member| member.removable_items).sum();
        let held_up_by: BTreeSet<&str> =
            self.members.iter().flat_map(|member| &member.held_up_by).map(String::as_str).collect();
        if waiting > 0 && !held_up_by.is_empty() {
            let nodes: Vec<&str> = held_up_by.into_iter().collect();
            writeln!(out, "{waiting} tombstones and expired items wait for {}", nodes.join(", "))?;
        }
        self.silent.iter().try_for_each(|node| writeln!(out, "{node} does not answer"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn repairs(partitions: &[(u16, Option<u64>, u32)]) -> Repairs {
        let partitions = partitions.iter().map(|(partition, alike_ms, differing)| {
            json!({ "partition": partition, "alike_ms": alike_ms, "differing": differing })
        });
        let member = json!({
            "node": "node1", "partitions": partitions.collect::<Vec<_>>(), "waits_for": [], "held_up_by": [],
            "fetched_items": 0, "fetched_bytes": 0, "removed_items": 0, "removable_items": 0,
        });
        serde_json::from_value(json!({ "members": [member], "silent": [] })).unwrap()
    }

    fn first_line(repairs: &Repairs) -> String {
        let mut out = Vec::new();
        repairs.text(&mut out).unwrap();
        String::from_utf8(out).unwrap().lines().next().unwrap().to_owned()
    }

    #[test]
    fn the_first_line_says_whether_the_replicas_are_equal() {
        let lines = [
            repairs(&[]),
            repairs(&[(1, Some(1500), 0), (2, Some(90), 0)]),
            repairs(&[(1, Some(1500), 0), (2, None, 0)]),
            repairs(&[(1, Some(1500), 3), (2, None, 0)]),
        ]
        .map(|repairs| first_line(&repairs));
        assert_eq!(
            lines,
            [
                "anti-entropy has not compared anything: no partition has two owners, or the first exchange has not run yet",
                "all replicas of 2 partitions were in sync within the last 2 s",
                "1 of 2 partitions have not been compared yet",
                "1 of 2 partitions differ (1): anti-entropy is repairing them",
            ]
        );
    }
}
