//! `rondel kv migrate`: copies a Riak cluster, or compares it with its copy.
//!
//! A run reads each key that either cluster lists from Riak, and writes only what differs in Rondel. So it can be
//! repeated, and then brings over the changes and deletes.

mod guards;
mod key;
mod listing;
mod props;
mod state;
mod survey;

use super::{Connection, gave_up, passed_ms, source::BucketSource};
use crate::{
    commands::{bucket, bucket_type, cluster, progress::Progress},
    failure::{Advise, failure, with_advice},
    output::{Output, Report, counted, visible},
    rt,
    targets::AdminHosts,
};
use anyhow::Context;
use clap::{Args, builder::NonEmptyStringValueParser};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::HumanCount;
use key::{BucketCopy, KeyOutcome};
use listing::{ListedBy, Listings};
use rondel_admin::api::status::Status;
use rondel_client::{Client, Error, Login, RetryPolicy};
use serde::Serialize;
use state::{BucketState, CLOCK_MARGIN_MS, MigrationState};
use std::{
    cell::{Cell, RefCell},
    env, fs,
    io::{self, Write},
    path::PathBuf,
    time::{Duration, Instant},
};
use survey::{BucketPlan, Survey};

/// Attempts per request, over all servers of a cluster.
const ATTEMPTS: u32 = 20;
/// The report names this many of the keys that have failed.
const FAILURES_MAX: usize = 100;
const SAVE_EVERY: Duration = Duration::from_secs(1);

const CHECK_RIAK: &str = "check Riak's nodes with `riak admin member-status`";

/// Arguments of `rondel kv migrate`.
#[derive(Args, Debug)]
#[command(
    after_help = "If Riak's security is on, set RIAK_USER, RIAK_PASSWORD and RIAK_CA, a file with its CA's certificate."
)]
pub(crate) struct Options {
    /// Riak's Protocol Buffers listeners
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    from: Vec<String>,
    /// The bucket types to copy beside the default one. Riak does not list its types to clients
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    types: Vec<String>,
    /// Report what would be copied and what can't be, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Compare what clients of both clusters read, and change nothing
    #[arg(long, conflicts_with = "dry_run")]
    verify: bool,
    /// Read at most this many keys a second
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of keys in flight
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// The file in which the migration notes its buckets and its progress
    #[arg(long, value_name = "FILE", default_value = "rondel-migration.json")]
    state: PathBuf,
    /// Rondel's admin listeners [env: RONDEL_ADMIN] [default: discovered]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "profile")]
    #[arg(help_heading = crate::help::CONNECTION_OPTIONS)]
    admin: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

struct Migration<'a> {
    options: &'a Options,
    output: Output,
    riak: Client,
    rondel: Client,
    admin: AdminHosts,
    state: RefCell<MigrationState>,
    /// When `--rate` admits the next key.
    next_read: Cell<Instant>,
}

/// The result of a run, in keys.
#[derive(Default, Serialize)]
struct Totals {
    verified: bool,
    copied: u64,
    deleted: u64,
    equal: u64,
    /// Those that an interrupted run has copied.
    skipped: u64,
    /// Those that only some of Riak's listings have.
    disputed: u64,
    failed: u64,
    failures: Vec<String>,
}

pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);
    options.connection.hosts.resolve_beside(&options.admin)?;
    let admin = options.connection.hosts.admin_hosts(&options.admin);
    let status: Status = cluster::get(&admin, "/v1/status").await?;
    let migration = Migration {
        options,
        output,
        riak: options.riak().await?,
        rondel: options.connection.busy_client(ATTEMPTS, options.concurrency.into())?,
        admin,
        state: MigrationState::load(&options.state, &status.cluster.lineage.clone().unwrap_or_default())?
            .into(),
        next_read: rt::now().into(),
    };

    migration.check_source().await?;
    let survey = migration.survey().await?;
    migration.warn_of_effects(&survey, status.cluster.replicas);
    if !options.verify {
        output.report_outcome(&survey)?;
        migration.check_buckets(&survey)?;
    }
    if options.dry_run {
        return Ok(());
    }

    let mut totals = Totals { verified: options.verify, ..Totals::default() };
    match options.verify {
        true => totals.add_differing_props(&survey),
        false => migration.prepare(&survey).await?,
    }
    migration.leave_margin().await;
    for bucket in &survey.buckets {
        let copied = migration.copy_bucket(bucket, &survey, &mut totals).await;
        copied.with_context(|| format!("stopped in {}; the same command resumes", bucket.label))?;
    }
    migration.leave_margin().await;
    migration.finish(&totals, &survey)
}

impl Options {
    fn riak_hosts(&self) -> Vec<String> {
        let with_port =
            |host: &String| if host.contains(':') { host.clone() } else { format!("{host}:8087") };
        self.from.iter().map(with_port).collect()
    }

    /// Returns a client of Riak, which never gets the credentials for Rondel.
    async fn riak(&self) -> anyhow::Result<Client> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let login = match (variable("RIAK_USER"), variable("RIAK_CA")) {
            (None, _) => None,
            (Some(_), None) => {
                return Err(failure(
                    "RIAK_USER is set without RIAK_CA",
                    "name the file with Riak's CA certificate",
                ));
            }
            (Some(user), Some(path)) => {
                let authorities = fs::read(&path).with_context(|| format!("cannot read {path}"))?;
                let password = variable("RIAK_PASSWORD").unwrap_or_default();
                Some(
                    Login::by_password(user, password, &authorities)
                        .with_context(|| format!("cannot use {path}"))?,
                )
            }
        };

        let hosts = self.riak_hosts();
        let once =
            RetryPolicy { attempts: u32::try_from(hosts.len()).unwrap_or(u32::MAX), despite_refusals: false };
        let options = rondel_client::Options {
            persistence: once,
            connections: self.concurrency.into(),
            ..self.connection.options()
        };
        let client = Client::with_login(hosts, options, login.as_ref());

        let answered = client.converse(async |connection, _| connection.ping().await).await.map_err(gave_up);
        answered
            .context("Riak does not answer")
            .advise(|| "give --from a Protocol Buffers listener of Riak".into())?;
        Ok(client.persisting(RetryPolicy { attempts: ATTEMPTS, despite_refusals: true }))
    }
}

impl Migration<'_> {
    /// Creates the types, and sets the properties.
    async fn prepare(&self, survey: &Survey) -> anyhow::Result<()> {
        let mut state = self.state.take();
        if !std::mem::replace(&mut state.is_unfinished, true) {
            state.buckets.values_mut().for_each(|bucket| bucket.next_part = 0);
        }
        survey.buckets.iter().for_each(|bucket| _ = state.buckets.entry(bucket.label.clone()).or_default());
        state.save(&self.options.state)?;
        self.state.replace(state);

        for kind in survey.types.iter().filter(|kind| kind.is_new || !kind.props.is_empty()) {
            let made =
                bucket_type::make(&self.admin, &kind.name, kind.props.clone(), kind.is_new, self.output)
                    .await;
            made.with_context(|| format!("cannot set up the type {}", kind.name))?;
        }

        let servers = self.options.connection.hosts.http_hosts(&self.options.admin);
        for BucketPlan { label, props, source, .. } in survey.buckets.iter().filter(|it| !it.props.is_empty())
        {
            let kind = source.bucket_type.as_deref().unwrap_or(rondel_kv::DEFAULT_TYPE);
            let set = bucket::set_props(&servers, [kind, &source.bucket], props, self.output).await;
            set.with_context(|| format!("cannot set the properties of {label}"))?;
        }
        Ok(())
    }

    async fn copy_bucket(
        &self,
        plan: &BucketPlan,
        survey: &Survey,
        totals: &mut Totals,
    ) -> anyhow::Result<()> {
        let only_verifies = self.options.verify;
        let target = BucketSource { is_riak: false, ..plan.source.clone() };
        let kind = plan.label.split('/').next().unwrap_or_default();
        if only_verifies && survey.types.iter().any(|it| it.is_new && it.name == kind) {
            return Ok(());
        }

        self.output.hint(format!("listing {}", plan.label));
        let mut listings = Listings::default();
        let mut count = listings.add(ListedBy::RONDEL, target.keys(&self.rondel, || ()).await?)?;
        for listing in ListedBy::RIAK {
            let keys = plan.source.keys(&self.riak, || ()).await.advise(|| CHECK_RIAK.into())?;
            count = count.max(listings.add(listing, keys)?);
        }

        let began_ms = passed_ms(&self.rondel).await.map_err(gave_up)?;
        let began = rt::now();
        let now_ms = || began_ms + u64::try_from((rt::now() - began).as_millis()).unwrap_or(0);
        let earlier = self.note_progress(plan, |bucket| bucket.begin_writing(began_ms))?;
        let copy = BucketCopy {
            riak: (&self.riak, &plan.source),
            rondel: (&self.rondel, target),
            only_verifies,
            keeps_siblings: plan.keeps_siblings,
            state: &earlier,
        };
        let sync = async |listed: io::Result<_>| {
            let (part, key, by): (u8, _, ListedBy) =
                listed.context("cannot read the keys from their temporary file")?;
            if part < earlier.next_part && by.has(ListedBy::RONDEL) {
                return Ok((part, key, by, None));
            }
            self.wait_for_rate().await;
            let outcome = copy.sync(&key, by).await.map_err(|error| self.explain(error));
            let outcome = outcome.with_context(|| format!("cannot copy {}", visible(&key)))?;
            anyhow::Ok((part, key, by, Some(outcome)))
        };

        let progress = Progress::new("keys", Some(count), self.output.is_json());
        let outcomes = stream::iter(listings.into_keys()).map(sync).buffered(self.options.concurrency.into());
        let mut outcomes = std::pin::pin!(outcomes);
        let mut saved_at = rt::now();
        let mut done = 0;
        let failed_before = totals.failed;
        while let Some((part, key, by, outcome)) =
            outcomes.try_next().await.inspect_err(|_| progress.finish())?
        {
            totals.add(&format!("{}/{}", plan.label, visible(&key)), by, outcome);
            done += 1;
            progress.set(done, done.min(count));

            if rt::now() >= saved_at + SAVE_EVERY {
                self.note_progress(plan, |bucket| {
                    bucket.keep_writing(now_ms());
                    // A resumed run must meet the keys that have failed again.
                    if totals.failed == failed_before {
                        bucket.next_part = part.max(earlier.next_part);
                    }
                })?;
                saved_at = rt::now();
            }
        }
        progress.finish();

        if plan.source.lacks_replica.get() {
            self.output.warn(format!(
                "a replica of {} did not answer in Riak, so its keys were read from a quorum",
                plan.label
            ));
        }

        self.note_progress(plan, |bucket| {
            bucket.end_writing(now_ms());
            bucket.next_part = if totals.failed == failed_before { u8::MAX } else { 0 };
        })?;
        Ok(())
    }

    /// Changes and saves the state of a bucket, and returns it. A verification has none.
    fn note_progress(
        &self,
        plan: &BucketPlan,
        change: impl FnOnce(&mut BucketState),
    ) -> anyhow::Result<BucketState> {
        if self.options.verify {
            return Ok(BucketState::default());
        }

        let mut state = self.state.borrow_mut();
        let bucket = state.buckets.entry(plan.label.clone()).or_default();
        change(bucket);
        let changed = bucket.clone();
        state.save(&self.options.state)?;
        Ok(changed)
    }

    /// Keeps what applications write before and after the command apart from its own writes, which are told by their dates.
    async fn leave_margin(&self) {
        if !self.options.verify {
            rt::sleep(Duration::from_millis(CLOCK_MARGIN_MS * 3 / 2)).await;
        }
    }

    async fn wait_for_rate(&self) {
        let Some(rate) = self.options.rate else { return };
        let now = rt::now();
        let due = self.next_read.get().max(now);
        self.next_read.set(due + Duration::from_secs(1) / rate);
        rt::sleep(due - now).await;
    }

    fn explain(&self, error: Error) -> anyhow::Error {
        match self.options.riak_hosts().contains(&error.host) {
            true => with_advice(gave_up(error), CHECK_RIAK.into()),
            false => gave_up(error),
        }
    }

    fn finish(&self, totals: &Totals, survey: &Survey) -> anyhow::Result<()> {
        if !self.options.verify {
            self.state.borrow_mut().is_unfinished = false;
            self.state.borrow().save(&self.options.state)?;
        }

        self.output.report_outcome(totals)?;
        if totals.disputed > 0 {
            self.output.warn(format!(
                "Riak's listings disagree on {}: it is being written or is handing off, and may hide others. Run this \
                 again when `riak admin transfers` shows none",
                counted(totals.disputed, "key")
            ));
        }
        if totals.skipped > 0 {
            self.output
                .warn("this run has resumed an earlier one: run it again for the changes since that began");
        }

        if totals.failed > 0 && self.options.verify {
            let advice = "stop Riak's writers, and run the command without --verify";
            return Err(failure(
                format!("the clusters differ in {}", counted(totals.failed, "place")),
                advice,
            ));
        }
        if totals.failed > 0 {
            let advice = "fix the causes listed above, and run the command again";
            return Err(failure(
                format!("the migration has left out {}", counted(totals.failed, "key")),
                advice,
            ));
        }
        match survey.leaves_keys {
            true => Err(failure(
                "HyperLogLogs can't be copied; all else is done",
                "leave their type out of --type",
            )),
            false => Ok(()),
        }
    }
}

impl Totals {
    /// Counts a key, which has no outcome if it was skipped.
    fn add(&mut self, name: &str, listed: ListedBy, outcome: Option<KeyOutcome>) {
        self.disputed += u64::from(listed.is_disputed() && outcome != Some(KeyOutcome::Absent));
        match outcome {
            None => self.skipped += 1,
            Some(KeyOutcome::Absent) => {}
            Some(KeyOutcome::Equal) => self.equal += 1,
            Some(KeyOutcome::Copied) => self.copied += 1,
            Some(KeyOutcome::Deleted) => self.deleted += 1,
            Some(KeyOutcome::Failed(why)) => self.fail(format!("{name}: {why}")),
        }
    }

    fn add_differing_props(&mut self, survey: &Survey) {
        for kind in survey.types.iter().filter(|kind| kind.is_new) {
            self.fail(format!("{}: Rondel lacks the type", kind.name));
        }

        let of_types = survey.types.iter().filter(|kind| !kind.is_new).map(|kind| (&kind.name, &kind.props));
        for (name, props) in of_types.chain(survey.buckets.iter().map(|it| (&it.label, &it.props))) {
            props.iter().for_each(|(property, value)| {
                self.fail(format!("{name}: `{property}` is {value} only in Riak"))
            });
        }
    }

    fn fail(&mut self, text: String) {
        self.failed += 1;
        if self.failures.len() < FAILURES_MAX {
            self.failures.push(text);
        }
    }
}

impl Report for Totals {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.failures.iter().try_for_each(|failure| writeln!(out, "  {failure}"))?;
        let [deleted, equal, skipped, failed] =
            [self.deleted, self.equal, self.skipped, self.failed].map(HumanCount);
        if self.verified {
            return writeln!(out, "verified {}; {failed} differ", counted(self.equal, "key"));
        }

        let resumed = if self.skipped > 0 { format!("; {skipped} done earlier") } else { String::new() };
        writeln!(
            out,
            "copied {}, and deleted {deleted}; {equal} unchanged{resumed}; {failed} failed",
            counted(self.copied, "key")
        )
    }
}
