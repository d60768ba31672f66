//! `rondel kv`: the key-value store from the command line, over Riak's Protocol Buffers interface.

mod add;
mod counter;
mod crdt;
mod delete;
pub(super) mod elsewhere;
mod empty_result;
mod erase;
mod export;
mod get;
mod import;
mod keys;
mod list;
mod migrate;
mod names;
mod output_file;
mod prefix;
mod put;
mod query;
mod range;
mod replace;
mod source;
mod stall;
#[cfg(test)]
mod test_server;
mod touch;
mod transact;
mod ttl;
mod walk;
mod watch;

pub(super) use delete::delete_crdt;
pub(super) use get::Object as ObjectReport;
pub(super) use list::{Options as ListOptions, run_in_type as list_in_type};
pub(super) use names::{BucketArgs, JsonNames, ObjectArgs, ObjectNames, PrefixArgs, name};
pub(super) use replace::Overwrite;

use crate::{
    commands::standard_types::{self, STRONG},
    credentials,
    failure::{Advise, Kind, failed_request, failure_of, with_advice},
    output::{Output, message, shell_word},
    rt,
    targets::{PbHosts, is_default_server},
};
use anyhow::Context;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use clap::{Args, Subcommand};
use rondel_client::{Client, ConnectionError, Error, RateLimitWaiter, RetryPolicy};
use rondel_proto::riak::QuorumArg;
use std::{sync::OnceLock, time::Duration};

/// What to do with the store.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Read one or more objects; if one has several values (siblings), the exit code is 3, except with --format json
    Get(get::Options),
    /// Write an object, replacing all existing values
    Set(put::Write),
    /// Write an object; values that its causal context does not cover remain as siblings. In a consistent bucket:
    /// create it, or replace the version that --context names
    Put(put::Options),
    /// Delete one or more objects
    #[command(visible_alias = "del")]
    Delete(delete::Options),
    /// Add to an integer in a consistent bucket, and print the sum; beyond a bound the exit code is 6
    Add(add::Options),
    /// Change or read up to 100 keys of consistent buckets atomically; if a condition is false the exit code is 6
    Transact(transact::Options),
    /// Delete objects in bulk: by bucket, key prefix or age
    Erase(erase::Options),
    /// Show or change an object's time to live
    ///
    /// A new time is a touch: it needs the permission to put, runs pre-commit hooks and reaches feeds, but runs no
    /// post-commit hook. `none` counts as an ordinary put.
    Ttl(ttl::Options),
    /// Poll a key, or all keys with a prefix, and print changes
    Watch(watch::Options),
    /// List the keys of a bucket, or the buckets
    #[command(visible_alias = "ls")]
    List(list::Options),
    /// Read keys or values in order, forwards or backwards, or count them
    Range(range::Options),
    /// Query a secondary index
    Query(query::Options),
    /// Import objects from a file: JSON Lines, a JSON array, CSV or TSV
    Import(import::Options),
    /// Export a bucket as JSON Lines, JSON, CSV or TSV
    Export(export::Options),
    /// Copy a Riak cluster: its bucket types, properties, objects and CRDTs
    Migrate(migrate::Options),
}

/// Runs a `rondel kv` subcommand on a single-threaded runtime.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    let runtime = rt::single_threaded()?;
    runtime.block_on(async {
        match command {
            Command::Get(options) => get::run(&options, output).await,
            Command::Set(write) => put::set(&write, output).await,
            Command::Put(options) => put::run(&options, output).await,
            Command::Delete(options) => delete::run(&options, output).await,
            Command::Add(options) => add::run(&options, output).await,
            Command::Transact(options) => transact::run(&options, output).await,
            Command::Erase(options) => Box::pin(erase::run(&options, output)).await,
            Command::Ttl(options) => ttl::run(&options, output).await,
            Command::Watch(options) => Box::pin(watch::run(&options, output)).await,
            Command::List(options) => list::run(&options, output).await,
            Command::Range(options) => Box::pin(range::run(&options, output)).await,
            Command::Query(options) => query::run(&options, output).await,
            Command::Import(options) => Box::pin(import::run(&options, output)).await,
            Command::Export(options) => Box::pin(export::run(&options, output)).await,
            Command::Migrate(options) => Box::pin(migrate::run(&options, output)).await,
        }
    })
}

/// A listing has no overall timeout. Only each of its frames has one.
const LISTING_MS: Option<u32> = Some(u32::MAX);

/// Flags that say whom to ask, and how long to wait.
#[derive(Args, Debug, Clone)]
pub(super) struct Connection {
    #[command(flatten)]
    hosts: PbHosts,
    /// Timeout of each request, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    timeout: u32,
    #[arg(skip)]
    waiter: OnceLock<RateLimitWaiter>,
}

impl Connection {
    /// Makes all clients of this command wait for the user's rate limit instead of failing.
    pub(super) fn wait_for_rate_limits(&self, output: Output) {
        self.waiter.get_or_init(|| output.rate_limit_waiter());
    }

    /// Returns a client for single requests. It tries each server once, and does not retry error responses.
    pub(super) fn client(&self) -> anyhow::Result<Client> {
        let hosts = self.hosts.resolve()?;
        let attempts = u32::try_from(hosts.len()).unwrap_or(u32::MAX);
        let persistence = RetryPolicy { attempts, despite_refusals: false };
        let options = rondel_client::Options { spread: false, persistence, ..self.options() };
        self.client_of(hosts, options)
    }

    /// Returns a client for bulk work, which spreads concurrent requests over all servers and retries them.
    fn busy_client(&self, attempts: u32, connections: usize) -> anyhow::Result<Client> {
        let persistence = RetryPolicy { attempts, despite_refusals: true };
        let options = rondel_client::Options { persistence, connections, ..self.options() };
        self.client_of(self.hosts.answering(&[])?, options)
    }

    fn client_of(&self, hosts: Vec<String>, options: rondel_client::Options) -> anyhow::Result<Client> {
        let client = Client::with_login(hosts, options, credentials::login()?.as_ref());
        Ok(client.with_rate_limit_waiter(self.waiter.get().cloned()))
    }

    /// Creates a standard bucket type, through the admin listener of the same cluster.
    pub(super) async fn create_type(&self, name: &str, output: Output) -> anyhow::Result<()> {
        let created =
            standard_types::create(&self.client()?, &self.hosts.admin_hosts(&[]), name, output).await;
        let created = created
            .with_context(|| format!("there is no active bucket type `{name}`, and creating it failed"));
        created
            .advise(|| format!("an administrator can create it: `{}`", standard_types::create_command(name)))
    }

    /// Creates the type `strong` before its first write, but only in a cluster of `rondel dev`: the first consistent
    /// type changes how a cluster restarts.
    async fn prepare_type(&self, name: Option<&str>, output: Output) -> anyhow::Result<()> {
        let may_create = name == Some(STRONG) && self.hosts.is_local_cluster();
        if may_create && standard_types::is_missing(&self.client()?, STRONG).await {
            self.create_type(STRONG, output).await?;
        }
        Ok(())
    }

    fn options(&self) -> rondel_client::Options {
        rondel_client::Options {
            timeout: Duration::from_secs(self.timeout.into()),
            ..rondel_client::Options::default()
        }
    }

    /// The server-side timeout, so that a server fails with a reason just before the client gives up.
    pub(super) fn timeout_ms(&self) -> Option<u32> {
        Some(self.timeout.saturating_mul(1000))
    }
}

/// Flags that name an object.
#[derive(Args, Debug, Clone)]
struct Address {
    #[command(flatten)]
    object: ObjectArgs,
    /// The bucket type [default: default]. In a cluster of `rondel dev`, a write creates the consistent type `strong`
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
}

impl Address {
    fn bucket_type(&self) -> Option<Bytes> {
        bucket_type(self.bucket_type.as_ref())
    }

    /// Returns the failure for a key without a value.
    async fn not_found(&self, connection: &Connection, object: &ObjectNames) -> anyhow::Error {
        let searched = self.bucket_type.as_deref();
        let place = elsewhere::of_key(connection, object, searched, "get").await;
        let advice = place.unwrap_or_else(|| empty_result::of_key(&object.key, searched));
        failure_of(Kind::NotFound, format!("not found: {}", object.shown()), advice)
    }

    /// Returns the command-line arguments that name this object.
    fn words(&self, object: &ObjectNames) -> String {
        let kind = self.bucket_type.iter().map(|kind| format!(" --type {}", shell_word(kind)));
        format!("{}{}", object.words(), kind.collect::<String>())
    }
}

fn bucket_type(name: Option<&String>) -> Option<Bytes> {
    name.map(|name| Bytes::copy_from_slice(name.as_bytes()))
}

/// Returns the Unix time by which to judge ages. This machine's clock counts only if the server reports no time.
async fn passed_ms(client: &Client) -> Result<u64, Error> {
    let reported = client.converse(async |connection, _| connection.passed_ms().await).await?;
    Ok(reported.unwrap_or_else(crate::rt::unix_ms))
}

/// Parses the value of a quorum flag, in any letter case.
pub(super) fn quorum(text: &str) -> Result<QuorumArg, String> {
    text.to_ascii_lowercase().parse::<QuorumArg>().map_err(|error| error.to_string())
}

/// Converts the error of a request's last attempt into the command's failure.
pub(super) fn gave_up(Error { attempts, host, cause }: Error) -> anyhow::Error {
    let whom = if let ConnectionError::Connect { .. } = cause { String::new() } else { format!("{host}: ") };
    let times = if attempts > 1 { format!(" (the last of {attempts} attempts)") } else { String::new() };
    let kind = kind_of(&cause);
    let code = cause.code();
    let advice = match cause {
        ConnectionError::Connect { .. } if is_default_server(&host) => {
            "start a local cluster with `rondel dev`, or name its directory with --dir, or another cluster with --url or --hosts"
        }
        _ => cause.advice(),
    };
    let is_from_node = matches!(cause, ConnectionError::Server(_));
    let text = format!("{whom}{}{times}", message(&cause.into()));

    match kind {
        Kind::Unavailable if is_from_node => crate::failure::unavailable_at(host, text, advice),
        _ => failed_request(kind, code, text, advice),
    }
}

/// Like [`gave_up`], for a put or delete. It says so if the write may have taken effect.
fn write_failed(error: Error) -> anyhow::Error {
    if !error.is_unknown() {
        return gave_up(error);
    }
    let advice = format!(
        "the write may still take effect, so read the key before repeating it; {}",
        error.cause.advice()
    );
    with_advice(gave_up(error), advice)
}

/// The failure of a write to a consistent bucket whose `--context` is out of date. `words` name the object.
fn stale_context(object: &ObjectNames, words: &str) -> anyhow::Error {
    failure_of(
        Kind::Conflict,
        format!("{} has changed since the context was read; nothing was written", object.shown()),
        format!("`rondel kv get {words} --format json` shows the current value and its context"),
    )
}

/// Returns the fencing token in a context, if that comes from a consistent bucket.
fn token_of(vclock: Option<&Bytes>) -> Option<u64> {
    rondel_client::Context::from(vclock?.clone()).token()
}

/// Tells an outage from a refusal. An exceeded quota or rate limit is a refusal.
pub(super) fn kind_of(cause: &ConnectionError) -> Kind {
    match cause {
        ConnectionError::Frame(_) | ConnectionError::Decode(_) | ConnectionError::Unexpected { .. } => {
            Kind::Failed
        }
        cause if cause.is_conflict() => Kind::Conflict,
        cause if cause.is_lost_majority() => Kind::Unavailable,
        cause if cause.is_final() || cause.is_throttled() => Kind::Failed,
        _ => Kind::Unavailable,
    }
}

pub(super) fn context_from(text: Option<&String>) -> anyhow::Result<Option<Bytes>> {
    let Some(text) = text else { return Ok(None) };
    let bytes = BASE64
        .decode(text.trim_matches(|char: char| char.is_whitespace() || char == '\u{feff}'))
        .with_context(|| format!("the context `{text}` is not Base64"))
        .advise(|| "give the context exactly as `rondel kv get --format json` shows it".into())?;
    Ok(Some(Bytes::from(bytes)))
}

/// Parses the `--context` of a removal. An empty one is refused, because servers then remove whatever is there.
pub(super) fn removal_context(text: Option<&String>) -> anyhow::Result<Option<Bytes>> {
    match context_from(text)? {
        Some(context) if context.is_empty() => Err(failure_of(
            Kind::Usage,
            "--context is empty",
            "give the context that `get` shows, or leave out --context to remove what is there now",
        )),
        context => Ok(context),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_kv::{NameError, QueryError, RequestError};

    /// Clients of earlier releases classify errors by their texts, which other crates define.
    #[test]
    fn what_would_be_refused_again_is_known_as_final() {
        let is_final = |error: &dyn ToString| ConnectionError::Server(error.to_string()).is_final();
        for error in [
            RequestError::KeyTooLong { len: 70_000, max: 65_535 },
            RequestError::TooLarge { len: 1 << 30, max: 1 << 25 },
            RequestError::TooFewReplicas { n: 5, replicas: 3 },
        ] {
            assert!(is_final(&error), "{error}");
        }
        for error in [
            QueryError::Field("born".into()),
            QueryError::NoInteger("soon".into()),
            QueryError::Pattern("(".into()),
            QueryError::Continuation,
            QueryError::Name(NameError::TooLong { len: 70_000, max: 65_535 }),
        ] {
            assert!(is_final(&error), "{error}");
        }
        for passing in [
            RequestError::Overloaded,
            RequestError::NoRoom,
            RequestError::Unknown,
            RequestError::Timeout { need: 2, have: 1 },
            RequestError::NotServing("it joins".into()),
        ] {
            assert!(!is_final(&passing), "{passing}");
        }
    }

    #[test]
    fn quotas_rate_limits_and_permissions_are_not_reported_as_outages() {
        let kind = |text: &str| kind_of(&ConnectionError::Server(text.to_owned()));
        for refusal in [
            "the quota of default/q is used up: it holds 1 of 1 objects",
            "overload: ann may send 5 requests a second; try again later",
            "Permission denied: User 'ann' does not have 'riak_kv.get' on default/q",
        ] {
            assert_eq!(kind(refusal), Kind::Failed, "{refusal}");
        }
        assert_eq!([kind("overload"), kind("timeout")], [Kind::Unavailable; 2]);
    }

    #[test]
    fn a_conflict_and_a_lost_majority_have_different_exit_codes() {
        let lost = rondel_core::register::RegisterError::LostMajority { partition: 7 };
        let lost = ConnectionError::Server(lost.to_string());
        assert_eq!((kind_of(&lost), lost.may_be_done()), (Kind::Unavailable, false));
        assert_eq!(kind_of(&ConnectionError::Server("failed".into())), Kind::Conflict);
    }

    #[test]
    fn aliases_and_quorums_in_any_letter_case_are_accepted() {
        for line in [
            "ls b",
            "del b k --w ALL --dw One",
            "get b k --r QUORUM --pr One",
            "set b k -5 --w Quorum --pw ALL --dw ONE",
            "ttl b k NONE",
            "export b --r ALL",
            "import f --w ALL",
            "import f --verify --r ALL",
        ] {
            let parsed = crate::args::parse(["rondel", "kv"].into_iter().chain(line.split(' ')));
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn a_context_may_come_from_a_windows_file_but_must_not_be_empty() {
        let context = |text: &str| removal_context(Some(&text.to_owned()));
        assert_eq!(context("\u{feff}Y3R4\r").unwrap().unwrap(), "ctx");
        assert!(context("").is_err() && context("\r").is_err());
    }
}
