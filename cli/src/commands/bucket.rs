//! `rondel bucket`: shows and overrides the properties of one bucket.
//!
//! It uses the HTTP listener, since Protocol Buffers has no field for some properties.

use super::bucket_type;
use crate::{
    admin_client,
    failure::{Kind, failure_of},
    irreversible,
    output::{Output, Report, message, one_line},
    rt,
    targets::HttpHosts,
};
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rondel_admin::client::{AdminClient, AdminError, Answer};
use rondel_server::confirmation::UnconfirmedError;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::{
    collections::BTreeMap,
    io::{self, Write},
};

/// What to do with a bucket's properties.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the properties of a bucket, including those of its type
    Show(BucketArgs),
    /// Override properties of its type for one bucket
    Set {
        #[command(flatten)]
        bucket: BucketArgs,
        /// Properties: NAME=VALUE, such as allow_mult=false or ttl=30d, or JSON: {"props":{"n_val":2}}
        #[arg(value_name = "PROPERTY", required = true)]
        properties: Vec<String>,
    },
    /// Remove all overrides, so that a bucket has the properties of its type
    Reset(BucketArgs),
}

/// Arguments that name a bucket.
#[derive(Args, Debug)]
pub(crate) struct BucketArgs {
    /// The bucket
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    bucket: String,
    /// The bucket type
    #[arg(long = "type", value_name = "TYPE", default_value = "default", value_parser = NonEmptyStringValueParser::new())]
    bucket_type: String,
    #[command(flatten)]
    servers: HttpHosts,
}

/// Runs a `rondel bucket` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        let report = match &command {
            Command::Show(bucket) => {
                let answer = send(&bucket.servers, bucket.names(), async |client, host, path| {
                    client.get(host, path).await
                })
                .await?;
                let PropsBody { mut props } = serde_json::from_slice(&answer.body).map_err(|_| {
                    failure_of(
                        Kind::Failed,
                        "the response has no properties",
                        "check that the URL names a node",
                    )
                })?;
                props.remove("name");
                bucket.report(Outcome::Props(props))
            }
            Command::Set { bucket, properties } => {
                let props = bucket_type::read(properties)?;
                if props.is_empty() {
                    let advice = "give NAME=VALUE, such as allow_mult=false";
                    return Err(failure_of(Kind::Usage, "no property is given", advice));
                }

                set_props(&bucket.servers, bucket.names(), &props, output).await?;
                bucket.report(Outcome::Done("updated"))
            }
            Command::Reset(bucket) => {
                send(&bucket.servers, bucket.names(), async |client, host, path| {
                    client.delete(host, path).await
                })
                .await?;
                bucket.report(Outcome::Done("reset"))
            }
        };
        Ok(output.report(&report)?)
    })
}

/// Overrides properties of the bucket with this type and name, on all nodes.
pub(super) async fn set_props(
    servers: &HttpHosts,
    names: [&[u8]; 2],
    props: &Map<String, Value>,
    output: Output,
) -> anyhow::Result<()> {
    if let Some(n_val) = bucket_type::n_val_above_default(props) {
        irreversible::confirm(
            &format!("a cluster with fewer replicas of each partition gets {n_val}"),
            output,
        )?;
    }

    let body = json!({ "props": props });
    send(servers, names, async |client, host, path| client.put(host, path, &body).await).await?;
    bucket_type::warn_of_ineffective(props, output);
    Ok(())
}

/// Sends a request for the bucket's properties, with failover. All such requests are idempotent.
async fn send(
    servers: &HttpHosts,
    [kind, bucket]: [&[u8]; 2],
    request: impl AsyncFn(&AdminClient, &str, &str) -> Result<Answer, AdminError>,
) -> anyhow::Result<Answer> {
    let hosts = servers.resolve()?;
    let client = admin_client::from_environment()?.with_confirmation();
    let path = format!(
        "/types/{}/buckets/{}/props",
        percent_encode(kind, NON_ALPHANUMERIC),
        percent_encode(bucket, NON_ALPHANUMERIC)
    );

    let mut problems = Vec::new();
    for host in &hosts {
        match request(&client, host, &path).await {
            Ok(answer) if answer.status.is_success() => return Ok(answer),
            Ok(answer) if answer.status == StatusCode::SERVICE_UNAVAILABLE => {
                problems.push(format!("{host}: {}", answer.text()));
            }
            Ok(answer) => return Err(refusal(&answer)),
            Err(error) => problems.push(message(&error.into())),
        }
    }
    let message = format!("no node serves the request: {}", problems.join("; "));
    Err(failure_of(Kind::Unavailable, message, "`rondel status` shows which nodes are up"))
}

impl BucketArgs {
    fn names(&self) -> [&[u8]; 2] {
        [self.bucket_type.as_bytes(), self.bucket.as_bytes()]
    }

    fn report(&self, outcome: Outcome) -> BucketReport<'_> {
        BucketReport { bucket: &self.bucket, bucket_type: &self.bucket_type, outcome }
    }
}

/// Converts an error response. For invalid properties, its body maps each name to the reason.
fn refusal(answer: &Answer) -> anyhow::Error {
    let message = match serde_json::from_slice::<BTreeMap<String, String>>(&answer.body) {
        Ok(reasons) => Vec::from_iter(reasons.iter().map(|(name, why)| format!("{name} {why}"))).join("; "),
        Err(_) if answer.body.is_empty() => format!("the node answers {}", answer.status),
        Err(_) => answer.text(),
    };
    let (kind, advice) = match answer.status {
        StatusCode::BAD_REQUEST => (Kind::Failed, "correct the request; nothing has changed"),
        StatusCode::NOT_FOUND => (Kind::NotFound, "`rondel bucket-type list` shows which types are active"),
        StatusCode::UNAUTHORIZED | StatusCode::UPGRADE_REQUIRED => (
            Kind::Failed,
            "set RONDEL_USER, RONDEL_PASSWORD and RONDEL_CA, or use a profile with credentials",
        ),
        StatusCode::FORBIDDEN => (Kind::Failed, "an administrator can allow it with `rondel security grant`"),
        StatusCode::GATEWAY_TIMEOUT if message.starts_with(UnconfirmedError::PREFIX) => {
            (Kind::Unavailable, UnconfirmedError::ADVICE)
        }
        _ => (Kind::Failed, "`rondel bucket show` shows the current properties"),
    };
    failure_of(kind, message, advice)
}

#[derive(Deserialize)]
struct PropsBody {
    props: Map<String, Value>,
}

#[derive(Serialize)]
struct BucketReport<'a> {
    bucket: &'a str,
    #[serde(rename = "type")]
    bucket_type: &'a str,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Props(Map<String, Value>),
    Done(&'static str),
}

impl Report for BucketReport<'_> {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.outcome {
            Outcome::Props(props) => {
                // Riak's limits of vector clocks have no effect, so they come last.
                let mut props = Vec::from_iter(props);
                props.sort_by_key(|(name, _)| name.ends_with("_vclock"));
                props.iter().try_for_each(|(name, value)| writeln!(out, "{}: {value}", one_line(name)))
            }
            Outcome::Done(done) => writeln!(out, "{} {done}", one_line(self.bucket)),
        }
    }
}
