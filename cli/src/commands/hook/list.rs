//! `rondel hook list`: the hooks that are set, and their failures in the buckets that the user may read.

use crate::{
    commands::cluster,
    output::{Output, Report, message, one_line},
    targets::AdminHosts,
    width::Table,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_admin::api::hooks::{FailedCall, FailedCalls, HookList};
use serde::Serialize;
use std::io::{self, Write};

#[derive(Serialize)]
struct HookReport {
    #[serde(flatten)]
    list: HookList,
    failures: Vec<FailedCall>,
}

pub(super) async fn run(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    let list: HookList = cluster::get(hosts, "/v1/hooks").await?;

    let mut failures = Vec::new();
    for names in &list.failing_buckets {
        let [kind, bucket] = names.each_ref().map(|name| utf8_percent_encode(name, NON_ALPHANUMERIC));
        match cluster::get::<FailedCalls>(hosts, &format!("/v1/hooks/failures?type={kind}&bucket={bucket}"))
            .await
        {
            Ok(calls) => failures.extend(calls.failures),
            Err(error) => output.warn(format!(
                "cannot show the failures in {}: {}",
                one_line(&names.join("/")),
                message(&error)
            )),
        }
    }
    Ok(output.report(&HookReport { list, failures })?)
}

impl Report for HookReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["TYPE", "BUCKET", "PROPERTY", "HOOK"]);
        for hook in &self.list.hooks {
            let bucket = hook.bucket.as_deref().unwrap_or("(all)");
            table.row([hook.bucket_type.as_str(), bucket, &hook.property, &hook.name].map(one_line));
        }
        table.write(out)?;
        if self.list.hooks.is_empty() {
            writeln!(out, "no hooks that you may see")?;
        }

        for FailedCall { node, hook, bucket_type, bucket, key, message, .. } in &self.failures {
            let key = one_line(&format!("{bucket_type}/{bucket}/{key}"));
            writeln!(out, "\n{} has failed on {node}", one_line(hook))?;
            writeln!(out, "  key `{key}`: {}", one_line(message))?;
        }
        if !self.list.missing.is_empty() {
            writeln!(out, "no answer from {}", self.list.missing.join(", "))?;
        }
        Ok(())
    }
}
