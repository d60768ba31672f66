//! `rondel quota`: how much a bucket or a type may hold, and how often a user may ask.

use super::cluster::{change, get};
use crate::{failure::Advise, output::Output, rt, targets::AdminHosts};
use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use rondel_admin::api::quotas::{Quota, QuotaScope, Quotas};
use rondel_node::config::parse_bytes;
use serde_json::Value;

const PATH: &str = "/v1/quotas";

/// What to do with quotas.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// List all quotas, with what is used of them
    List(AdminHosts),
    /// Set what is allowed. Limits that are not named are none
    Set(Set),
    /// Allow as much as there is room for
    Remove(Remove),
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct Of {
    /// What a user asks for; `guest` is whoever has not logged in
    #[arg(long, conflicts_with_all = ["type", "bucket"])]
    user: Option<String>,
    /// All buckets of this type, or the type of the bucket; `any` is all types
    #[arg(long = "type", value_name = "TYPE", id = "type")]
    kind: Option<String>,
    /// A bucket, of the type `default` unless --type names another
    #[arg(long)]
    bucket: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Set {
    #[command(flatten)]
    of: Of,
    /// bytes=10GiB and objects=NUMBER of a bucket or type; requests=NUMBER and bandwidth=10MiB a second of a user
    #[arg(required = true, value_name = "LIMIT")]
    limits: Vec<String>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    #[command(flatten)]
    of: Of,
    #[command(flatten)]
    hosts: AdminHosts,
}

impl From<Of> for QuotaScope {
    fn from(Of { user, kind, bucket }: Of) -> Self {
        let kind = kind.or_else(|| bucket.as_ref().map(|_| "default".to_owned()));
        Self { user, r#type: kind, bucket }
    }
}

/// Asks a node, or has it change something.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        let (hosts, quota, done) = match command {
            Command::List(hosts) => return Ok(output.report(&get::<Quotas>(&hosts, PATH).await?)?),
            Command::Set(Set { of, limits, hosts }) => {
                let quota = read(of.into(), &limits).advise(|| {
                    "say it like `rondel quota set --bucket carts bytes=10GiB objects=1000000`".to_owned()
                })?;
                (hosts, quota, "the quota is set; it holds within seconds")
            }
            Command::Remove(Remove { of, hosts }) => {
                (hosts, Quota { of: of.into(), ..Quota::default() }, "there is no quota any more")
            }
        };
        change::<Value>(&hosts, PATH, &quota).await?;
        super::security::done(output, done)
    })
}

fn read(of: QuotaScope, limits: &[String]) -> anyhow::Result<Quota> {
    let mut quota = Quota { of, ..Quota::default() };
    for limit in limits {
        let (name, value) = limit.split_once('=').with_context(|| format!("`{limit}` is no NAME=NUMBER"))?;
        let number = || value.parse::<u64>().with_context(|| format!("`{value}` is no whole number"));
        let (of, value) = match name {
            "bytes" => match parse_bytes(value) {
                Ok(bytes) => (&mut quota.bytes, bytes),
                Err(why) => bail!("bytes {why}"),
            },
            "objects" => (&mut quota.objects, number()?),
            "requests" => (&mut quota.requests, number()?),
            "bandwidth" => match parse_bytes(value) {
                Ok(bytes) => (&mut quota.bandwidth, bytes),
                Err(why) => bail!("bandwidth {why}"),
            },
            _ => bail!("there is no limit `{name}`; there are bytes, objects, requests and bandwidth"),
        };
        ensure!(of.replace(value).is_none(), "`{name}` is said twice");
    }
    Ok(quota)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_with_their_units_and_odd_ones_are_named() {
        let read = |limits: &[&str]| {
            read(QuotaScope::default(), &limits.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let quota = read(&["bytes=2GiB", "objects=7"]).unwrap();
        assert_eq!((quota.bytes, quota.objects, quota.requests), (Some(2 << 30), Some(7), None));
        let quota = read(&["requests=5", "bandwidth=3MiB"]).unwrap();
        assert_eq!((quota.requests, quota.bandwidth), (Some(5), Some(3 << 20)));
        for (wrong, told) in [
            (&["bytes=1 quart"][..], "no unit"),
            (&["objects=many"], "no whole number"),
            (&["objects"], "no NAME=NUMBER"),
            (&["keys=1"], "no limit `keys`"),
            (&["objects=1", "objects=2"], "said twice"),
        ] {
            let error = format!("{:#}", read(wrong).unwrap_err());
            assert!(error.contains(told), "{error}");
        }
    }
}
