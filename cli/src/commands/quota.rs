//! `rondel quota`: storage quotas of buckets and bucket types, and rate limits of users.

use super::cluster::{change, get};
use crate::{
    failure::{Advise, Kind, kind},
    output::Output,
    rt,
    targets::AdminHosts,
};
use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use rondel_admin::api::{
    bucket_types::BucketTypes,
    quotas::{Quota, QuotaScope, Quotas},
    status::Status,
};
use rondel_node::config::{parse_bytes, parse_rate};
use serde_json::Value;

const PATH: &str = "/v1/quotas";

/// What to do with quotas.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// List all quotas and their usage
    #[command(visible_alias = "ls")]
    List(AdminHosts),
    /// Set a quota or rate limit. Limits that are not given are removed
    ///
    /// At a full quota you can still delete, remove from a CRDT, and replace all siblings with a value no larger than
    /// the largest. In a table, only deletes succeed. A table's bytes include its indexes, but not its stream.
    ///
    /// Bandwidth counts keys and values in both directions. The stored bytes that a request touches beyond its traffic
    /// and 4 KiB count too, and each 64 KiB of them also as a request.
    ///
    /// Each key of a batch is a request, so a node may refuse part of one. So is each item of a transaction, a job, a
    /// delete of many S3 objects, or a batch, query or scan of a table, but there the excess delays the user's next
    /// requests. Each change that a feed delivers is a get. The admin API counts lookups and searches, and no requests
    /// of operators.
    Set(Set),
    /// Remove a quota or rate limit
    #[command(visible_aliases = ["delete", "del", "rm"])]
    Remove(Remove),
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct Of {
    /// The user to limit; `guest` covers unauthenticated clients
    #[arg(long, conflicts_with_all = ["type", "bucket"])]
    user: Option<String>,
    /// All buckets of this type, or the type of the bucket; `any` is all types
    #[arg(long = "type", value_name = "TYPE", id = "type")]
    kind: Option<String>,
    /// A bucket, of the type `default` unless --type names another; or TYPE/BUCKET, as `rondel quota list` prints it.
    /// S3 buckets have the type `s3`, and tables `dynamodb`
    #[arg(long)]
    bucket: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Set {
    #[command(flatten)]
    of: Of,
    /// For a bucket, a type, or a user's S3 buckets and tables: bytes=10GiB, objects=NUMBER.
    /// For a user, per second: requests=NUMBER, bandwidth=10MiB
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

impl Of {
    /// Returns what the flags name. A bucket's name may contain a slash, so `A/B` is split only if the type `A` exists
    /// and `--type` is not given.
    async fn scope(self, hosts: &AdminHosts, output: Output) -> anyhow::Result<QuotaScope> {
        let Self { user, kind, bucket } = self;
        if let Some((prefix, rest)) =
            bucket.as_deref().filter(|_| kind.is_none()).and_then(|name| name.split_once('/'))
        {
            let types: BucketTypes = get(hosts, "/v1/bucket-types").await?;
            let is_type = types.bucket_types.iter().any(|known| known.name == prefix);
            let is_table =
                prefix == "dynamodb" && get::<Status>(hosts, "/v1/status").await?.node.dynamodb.is_some();
            if is_type || is_table || (prefix == "s3" && super::s3::is_enabled(hosts).await?) {
                return Ok(QuotaScope { user, r#type: Some(prefix.into()), bucket: Some(rest.into()) });
            }
            output.note(format!(
                "warning: there is no bucket type `{prefix}`, so `{prefix}/{rest}` is taken as a bucket of the default type"
            ));
        }
        let kind = kind.or_else(|| bucket.as_ref().map(|_| "default".to_owned()));
        Ok(QuotaScope { user, r#type: kind, bucket })
    }
}

/// Runs a `rondel quota` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    let is_removal = matches!(command, Command::Remove { .. });
    rt::single_threaded()?.block_on(async {
        let (hosts, quota, done) = match command {
            Command::List(hosts) => return Ok(output.report(&get::<Quotas>(&hosts, PATH).await?)?),
            Command::Set(Set { of, limits, hosts }) => {
                let quota = read(of.scope(&hosts, output).await?, &limits, output).advise(|| {
                    "for example: `rondel quota set --bucket carts bytes=10GiB objects=1000000`".to_owned()
                })?;
                (hosts, quota, "the quota is set; it takes effect within seconds")
            }
            Command::Remove(Remove { of, hosts }) => {
                let of = of.scope(&hosts, output).await?;
                (hosts, Quota { of, ..Quota::default() }, "the quota is removed")
            }
        };

        let answer = match change::<Value>(&hosts, PATH, &quota).await {
            Err(error) if is_removal && kind(&error) == Kind::NotFound => {
                output.warn("nothing was removed: there is no such quota; check the spelling against `rondel quota list`");
                return super::security::done(output, "nothing has changed");
            }
            answer => answer?,
        };

        for limit in answer["lifted"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            output.note(format!(
                "warning: the earlier limit on {limit} is lifted, because it was not given again"
            ));
        }
        super::security::done(output, done)
    })
}

fn read(of: QuotaScope, limits: &[String], output: Output) -> anyhow::Result<Quota> {
    let mut quota = Quota { of, ..Quota::default() };
    for limit in limits {
        let (name, value) = limit.split_once('=').with_context(|| {
            format!(
                "invalid limit `{limit}`: expected \
            NAME=NUMBER"
            )
        })?;
        let number = || value.parse::<u64>().with_context(|| format!("`{value}` is not an integer"));
        let (of, value) = match name {
            "bytes" => match parse_bytes(value) {
                Ok(bytes) => (&mut quota.bytes, bytes),
                Err(why) => bail!("bytes {why}"),
            },
            "objects" => (&mut quota.objects, number()?),
            "requests" => (&mut quota.requests, number()?),
            "bandwidth" => match parse_bytes(value) {
                Ok(bytes) => {
                    if let Err(why) = parse_rate(value) {
                        output.warn(format!("bandwidth {why}; it is taken as bytes"));
                    }
                    (&mut quota.bandwidth, bytes)
                }
                Err(why) => bail!("bandwidth {why}"),
            },
            _ => bail!("unknown limit `{name}`: expected bytes, objects, requests or bandwidth"),
        };
        ensure!(of.replace(value).is_none(), "`{name}` is given twice");
    }
    Ok(quota)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_with_their_units_and_odd_ones_are_named() {
        let output = Output::new(crate::output::Format::Text);
        let read = |limits: &[&str]| {
            read(QuotaScope::default(), &limits.iter().map(ToString::to_string).collect::<Vec<_>>(), output)
        };
        let quota = read(&["bytes=2GiB", "objects=7"]).unwrap();
        assert_eq!((quota.bytes, quota.objects, quota.requests), (Some(2 << 30), Some(7), None));
        let quota = read(&["requests=5", "bandwidth=3MiB"]).unwrap();
        assert_eq!((quota.requests, quota.bandwidth), (Some(5), Some(3 << 20)));
        assert_eq!(read(&["bandwidth=80Mb"]).unwrap().bandwidth, Some(80_000_000));
        for (wrong, told) in [
            (&["bytes=1 quart"][..], "not a unit"),
            (&["objects=many"], "not an integer"),
            (&["objects"], "expected NAME=NUMBER"),
            (&["keys=1"], "unknown limit `keys`"),
            (&["objects=1", "objects=2"], "given twice"),
        ] {
            let error = format!("{:#}", read(wrong).unwrap_err());
            assert!(error.contains(told), "{error}");
        }
    }
}
