//! The text of `rondel s3`.

use super::quotas::write_owners;
use crate::output::{Report, Table, counted, one_line};
use indicatif::{HumanBytes, HumanCount};
use rondel_admin::api::{
    master_keys::{MasterKeys, NodeKeys, Rotation},
    s3::{
        Backlog, Bucket, Defect, Enabled, ForgetLostReport, GcReport, LostFoundReport, NodeReport, Overview,
        RetentionLimit, SetOwner, Sweep, UserAccess,
    },
};
use std::io::{self, Write};

impl Report for Enabled {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let state = if self.was_enabled { "was already" } else { "is" };
        writeln!(out, "S3 {state} enabled, with {}", counted(self.replicas.into(), "replica"))?;
        write_access(&self.access, "S3 buckets", out)?;
        if !self.was_enabled {
            writeln!(
                out,
                "\nNext, set listen.s3 on the nodes, and give a user a key: `rondel security add-key USER`"
            )?;
        }
        Ok(())
    }
}

/// Lists the users whose grants on `any` cover all `resources`, if there are any.
pub(super) fn write_access(users: &[UserAccess], resources: &str, out: &mut dyn Write) -> io::Result<()> {
    if users.is_empty() {
        return Ok(());
    }

    writeln!(out, "\nGrants on `any` cover all {resources}, once these users have access keys:")?;
    let mut table = Table::new(["USER", "PERMISSIONS"]);
    users.iter().for_each(|access| table.row([one_line(&access.user), access.permissions.join(", ")]));
    table.write(out)
}

impl Report for Overview {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(replicas) = self.replicas else {
            return writeln!(out, "S3 is not enabled; `rondel s3 enable` enables it");
        };
        let stored = match &self.buckets_error {
            Some(_) => "the buckets can't be listed".to_owned(),
            None => format!("{}, {}", counted(self.total.objects, "key"), HumanBytes(self.total.bytes)),
        };
        writeln!(out, "S3 is enabled, with {}; {stored}", counted(replicas.into(), "replica"))?;
        if let Some(days) = self.retention_limit_days {
            writeln!(out, "new retentions last at most {}", counted(days.get().into(), "day"))?;
        }
        if !self.buckets.is_empty() {
            let mut table = Table::new(["BUCKET", "OWNER", "KEYS", "SIZE"]);
            self.buckets.iter().for_each(|bucket| table.row(bucket_row(bucket)));
            writeln!(out)?;
            table.write(out)?;
        }
        write_owners(&self.users, out)?;

        if !self.backlogs.is_empty() {
            let mut table = Table::new(["BUCKET", "SENDS", "TO", "PENDING KEYS", "LAG", "STATE"]);
            self.backlogs.iter().for_each(|backlog| table.row(backlog_row(backlog)));
            writeln!(out)?;
            table.write(out)?;
        }
        if let Some(error) = &self.backlogs_error {
            writeln!(out, "\nthe backlogs of replication and events are unknown: {}", one_line(error))?;
        }

        let mut table = Table::new(["NODE", "COLLECTOR", "LAST SWEEP", "MISSING CHUNKS"]);
        for node in &self.nodes {
            let sweep = node.last_sweep.as_ref().map_or_else(|| "-".into(), sweep);
            table.row([
                one_line(&node.node),
                collector(node),
                sweep,
                HumanCount(node.missing_chunks).to_string(),
            ]);
        }
        writeln!(out)?;
        table.write(out)?;
        if !self.missing.is_empty() {
            writeln!(out, "no answer from {}", one_line(&self.missing.join(", ")))?;
        }
        Ok(())
    }
}

fn bucket_row(Bucket { name, owner, owner_removed, stored, .. }: &Bucket) -> [String; 4] {
    let owner = format!("{}{}", one_line(owner), if *owner_removed { " (removed)" } else { "" });
    [one_line(name), owner, HumanCount(stored.objects).to_string(), HumanBytes(stored.bytes).to_string()]
}

fn backlog_row(backlog: &Backlog) -> [String; 6] {
    let state = match &backlog.last_error {
        Some(error) if backlog.is_failing => format!("failing: {}", one_line(error)),
        None if backlog.is_failing => "failing".into(),
        _ if backlog.keys > 0 => "sending".into(),
        _ => "up to date".into(),
    };
    [
        one_line(backlog.bucket.as_deref().unwrap_or("-")),
        if backlog.is_replication { "versions" } else { "events" }.into(),
        one_line(&backlog.target),
        format!("{}{}", HumanCount(backlog.keys), if backlog.keys >= Backlog::KEYS_MAX { "+" } else { "" }),
        format!("{} s", HumanCount(backlog.lag_s)),
        state,
    ]
}

fn collector(node: &NodeReport) -> String {
    match (&node.gc_error, node.gc_lag_ms / 1000) {
        (Some(error), seconds) => format!("failing for {seconds} s: {}", one_line(error)),
        (None, 0) => "up to date".into(),
        (None, seconds) => format!("running for {seconds} s"),
    }
}

fn sweep(sweep: &Sweep) -> String {
    let (chunks, orphans) = (counted(sweep.chunks, "chunk"), counted(sweep.orphaned_keys, "key"));
    match sweep {
        Sweep { is_stopped: true, stray_chunks, .. } => {
            format!(
                "stopped: {} of {chunks} unreferenced, {orphans} of deleted buckets",
                HumanCount(*stray_chunks)
            )
        }
        Sweep { orphaned_keys: 0, deleted_chunks, .. } => {
            format!("deleted {} of {chunks}", HumanCount(*deleted_chunks))
        }
        Sweep { deleted_chunks, .. } => {
            format!("deleted {} of {chunks}, and {orphans} of deleted buckets", HumanCount(*deleted_chunks))
        }
    }
}

impl Report for GcReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "lifecycle rules: changed {}", counted(self.expired_keys, "key"))?;
        writeln!(out, "collector: deleted {}", counted(self.collected_chunks, "chunk"))?;
        writeln!(out, "sweep: {}", sweep(&self.sweep))
    }
}

impl Report for LostFoundReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "copied {}; {} unreadable",
            counted(self.objects, "object"),
            HumanCount(self.unreadable)
        )
    }
}

impl Report for Defect {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { bucket, key, version, problem, .. } = self;
        writeln!(out, "{}", one_line(&format!("{bucket}/{key} (version {version}): {problem}")))
    }
}

impl Report for RetentionLimit {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(days) = self.days else { return writeln!(out, "retentions have no limit") };
        writeln!(
            out,
            "new retentions last at most {}, also those from a bucket's default",
            counted(days.get().into(), "day")
        )
    }
}

impl Report for SetOwner {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} now owns {}", one_line(&self.user), one_line(&self.bucket))?;
        for work in &self.rules {
            let state = match &work.paused {
                Some(cause) => {
                    format!("is paused: {cause}; `rondel security reassign` gives it to another user")
                }
                None => format!("runs for {}", work.owner.as_ref().unwrap_or(&self.user)),
            };
            writeln!(out, "{}", one_line(&format!("{work} {state}")))?;
        }
        Ok(())
    }
}

impl Report for ForgetLostReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "dropped {}", counted(self.versions, "lost version"))
    }
}

impl Report for MasterKeys {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.current {
            Some(current) => writeln!(out, "the current master key is {current}")?,
            None => writeln!(out, "no master key has been used yet")?,
        }
        if self.in_use.len() > 1 {
            writeln!(out, "a rotation has not finished; in use: {}", self.in_use.join(", "))?;
        }

        let mut table = Table::new(["NODE", "KEYS, NEWEST LAST", "STATE"]);
        for (name, keys) in &self.nodes {
            let held = keys.as_ref().map(|keys| keys.held.join(", ")).unwrap_or_default();
            let state =
                keys.as_ref().map_or_else(|| "no report; it may run an earlier release".into(), key_state);
            table.row([one_line(name), held, state]);
        }
        for name in &self.missing {
            table.row([one_line(name), String::new(), "no answer".into()]);
        }
        writeln!(out)?;
        table.write(out)
    }
}

fn key_state(keys: &NodeKeys) -> String {
    let lacking = keys.lacking();
    match &keys.file_error {
        Some(error) => one_line(error),
        None if keys.held.is_empty() => "s3.key_file is not set".into(),
        None if !lacking.is_empty() => format!("lacks {}", lacking.join(", ")),
        None if !keys.unsaved.is_empty() => format!("has {} only in memory", keys.unsaved.join(", ")),
        None if !keys.returned().is_empty() => {
            format!("has the lost key {} again; a rotation is due", keys.returned().join(", "))
        }
        None if !keys.lost.is_empty() => format!("versions need the lost key {}", keys.lost.join(", ")),
        None => "ok".into(),
    }
}

impl Report for Rotation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "the only master key in use is {}; rewrapped the versions of {}",
            self.current,
            counted(self.rewrapped, "object")
        )?;
        for (key, count) in &self.unreadable {
            let versions = counted(*count, "version");
            writeln!(out, "the lost key {key} leaves {versions} unreadable; `rondel s3 check` lists them")?;
        }
        if self.removable.is_empty() {
            return Ok(());
        }

        writeln!(out, "You may now remove from the nodes' key files: {}", self.removable.join(", "))?;
        writeln!(out, "Keep an offline copy: older disks and their snapshots may need them.")
    }
}
