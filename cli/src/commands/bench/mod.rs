//! `rondel bench`: a load generator that measures the throughput and latency of any Riak Protocol Buffers server.
//!
//! The default is a closed loop: each connection sends its next request after the response, which finds peak
//! throughput. With `--rate` the loop is open: requests are scheduled at fixed times, and latency counts from the
//! scheduled time. This avoids coordinated omission, since a stall shows in every request that it delayed.
//!
//! Like an application's, puts carry their key's latest causal context. Blind writes would pile up siblings and measure
//! those. Concurrent puts to one key still create siblings, which the next put replaces. A consistent bucket refuses a
//! put with a missing or stale context. The benchmark then reads the key and writes again, all within that put's latency.
//!
//! One task drives all connections, so that the generator takes little CPU from nodes on the same machine.

mod contexts;
mod guard;
mod pace;
mod report;
mod routed;
mod workload;

use super::kv::Overwrite;
use crate::{
    credentials,
    failure::failure,
    output::{Output, message},
    rt,
    targets::PbHosts,
};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use contexts::Contexts;
use futures_util::{
    StreamExt as _,
    future::{join, try_join_all},
    stream::FuturesUnordered,
};
use pace::Pace;
use report::{Answer, BenchReport, Load, Preload, Recorder};
use rondel_client::{Connection, ConnectionError, Login};
use rondel_proto::riak::{
    QuorumArg,
    messages::{DtUpdateResp, RpbGetResp, RpbPutReq, RpbPutResp},
};
use routed::{Routed, Routing};
use std::{cell::Cell, cell::RefCell, time::Duration};
use workload::{Datatype, Distribution, Operation, Workload};

/// Delay before a failed connection is retried at the next host.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Attempts per key during the preload.
const PRELOAD_ATTEMPTS: u32 = 20;

/// The bucket that is assumed to hold only benchmark data.
const BUCKET_DEFAULT: &str = "bench";
const VALUE_SIZE_DEFAULT: u32 = 1024;
const ELEMENTS_DEFAULT: u32 = 10;

/// What load to make.
#[derive(Debug, Clone, clap::Args)]
#[command(mut_arg("hosts", |hosts| hosts.help(
    "Servers; connections are spread over them [env: RONDEL_HOSTS] [default: those of the local cluster, or 127.0.0.1:8087]"
)))]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    servers: PbHosts,
    /// The addresses of `servers`; connections are spread over them.
    #[arg(skip)]
    pub(crate) hosts: Vec<String>,
    /// As whom, to servers with security: from the environment.
    #[arg(skip)]
    login: Option<Login>,
    /// The ring-aware client, with `--routing owners`.
    #[arg(skip)]
    routed: Option<Routed>,
    /// Which servers receive the requests
    #[arg(long, value_enum, default_value_t = Routing::Seeds)]
    pub(crate) routing: Routing,
    /// Total number of connections; with --routing owners, of requests in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) connections: u32,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
    /// Duration of the warm-up before the measurement, in seconds
    #[arg(long, default_value_t = 5)]
    pub(crate) warmup: u32,
    /// Size of a value, in bytes
    #[arg(long, default_value_t = VALUE_SIZE_DEFAULT, value_parser = clap::value_parser!(u32).range(0..=50_000_000))]
    pub(crate) value_size: u32,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) keys: u64,
    /// Distribution of requests over the keys
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub(crate) distribution: Distribution,
    /// Fraction of gets, 0 to 1; the rest are puts
    #[arg(long, default_value_t = 0.5)]
    pub(crate) read_share: f64,
    /// Bucket
    #[arg(long, default_value = BUCKET_DEFAULT, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) bucket: String,
    /// Do not check whether --bucket holds other data
    #[arg(long)]
    pub(crate) force: bool,
    /// Bucket type
    #[arg(long, visible_alias = "type", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) bucket_type: Option<String>,
    /// Replicas that must answer a get: a number, one, quorum, all
    #[arg(long, value_parser = super::kv::quorum)]
    pub(crate) r: Option<QuorumArg>,
    /// Replicas that must acknowledge a put: a number, one, quorum, all
    #[arg(long, value_parser = super::kv::quorum)]
    pub(crate) w: Option<QuorumArg>,
    /// Replicas that must have the write on disk, at least one [default: all that must acknowledge]
    #[arg(long, value_parser = super::kv::quorum)]
    pub(crate) dw: Option<QuorumArg>,
    /// Requests per second on a fixed schedule (open loop) [default: closed loop]
    #[arg(long)]
    pub(crate) rate: Option<f64>,
    /// Write every key once before the run, replacing existing values
    #[arg(long)]
    pub(crate) preload: bool,
    /// Send puts without a causal context: each adds a sibling if the bucket keeps siblings, and a consistent
    /// bucket refuses it if the key exists
    #[arg(long)]
    pub(crate) blind: bool,
    /// Update CRDTs instead of writing values; the bucket type must have this data type
    #[arg(long, value_enum, requires = "bucket_type", conflicts_with = "blind")]
    pub(crate) datatype: Option<Datatype>,
    /// Elements of a set: a preload adds them all, and each write adds one of them again
    #[arg(long, default_value_t = ELEMENTS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) elements: u32,
    /// Request timeout, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) timeout: u32,
    /// Random seed for the choice of keys and operations
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
}

impl BenchArgs {
    fn writes(&self) -> bool {
        self.read_share < 1.0 || self.preload
    }

    /// Returns a warning if a flag differs from its default, and does not apply to this load.
    fn ignored_flag(&self) -> Option<&'static str> {
        match self.datatype {
            Some(_) if self.value_size != VALUE_SIZE_DEFAULT => {
                Some("--value-size has no effect with --datatype")
            }
            None if self.elements != ELEMENTS_DEFAULT => Some("--elements has no effect without --datatype"),
            _ => None,
        }
    }
}

/// Runs the load and writes what was measured. Fails after the report if every request failed.
pub(crate) fn run(mut args: BenchArgs, output: Output) -> anyhow::Result<()> {
    if let Some(warning) = args.ignored_flag() {
        output.warn(warning);
    }

    args.hosts = args.servers.resolve()?;
    args.login = credentials::login()?;
    let report = rt::single_threaded()?.block_on(measure(args, output))?;
    output.report_outcome(&report)?;
    let mut errors = report.gets.errors.keys().chain(report.puts.errors.keys());
    match errors.next().filter(|_| report.gets.ops + report.puts.ops == 0) {
        Some(error) => Err(failure(
            format!("no request succeeded: {error}"),
            "fix the cause, and run the benchmark again",
        )),
        None => Ok(()),
    }
}

/// Runs the load.
///
/// # Errors
/// An argument out of range, no server at the first host, or a preload that can't be finished.
/// Errors during the load are counted in the report instead.
async fn measure(mut args: BenchArgs, output: Output) -> anyhow::Result<BenchReport> {
    check(&args)?;
    let server = server_name(&args).await?;
    if let Some(warning) = super::debug_build_warning() {
        output.warn(warning);
    }
    guard::check_bucket(&args, output).await;
    if args.routing == Routing::Owners {
        args.routed = Some(Routed::connect(&args).await?);
    }
    let workload = Workload::new(&args);
    let contexts = Contexts::default();
    let preload = if args.preload { Some(preload(&args, &workload, &contexts).await?) } else { None };

    let pace = Pace::start(args.rate, u64::from(args.warmup), u64::from(args.seconds))?;
    let recorder = RefCell::new(Recorder::new());
    let drivers: FuturesUnordered<_> = (0..args.connections)
        .map(|index| drive(Link::new(&args, index, &contexts), &workload, &pace, &recorder))
        .collect();
    let counts = || args.routed.as_ref().map_or((0, 0), Routed::counts);
    let after_warmup = async {
        rt::sleep(Duration::from_secs(args.warmup.into())).await;
        counts()
    };
    let (before, ()) = join(after_warmup, drivers.collect::<()>()).await;
    let (to_owners, all) = (counts().0 - before.0, counts().1 - before.1);

    let load = Load::of(&args, server, preload, &pace);
    let owner_share = (all > 0).then(|| to_owners as f64 / all as f64);
    Ok(BenchReport { owner_share, ..recorder.into_inner().report(load) })
}

fn check(args: &BenchArgs) -> anyhow::Result<()> {
    ensure!(
        (0.0..=1.0).contains(&args.read_share),
        "--read-share must be between 0 and 1, not {}",
        args.read_share
    );
    if let Some(rate) = args.rate {
        ensure!(
            (0.001..=10_000_000.0).contains(&rate),
            "--rate must be between 0.001 and 10000000, not {rate}"
        );
    }
    Ok(())
}

/// Returns the first host's name and version. This also fails early if no server is there.
async fn server_name(args: &BenchArgs) -> anyhow::Result<String> {
    let host = args.hosts.first().context("--hosts names no server")?;
    let asked =
        async { Connection::connect_as(host, timeout(args), args.login.as_ref()).await?.server_info().await };
    let server = asked.await.map_err(|error| {
        let advice = error.advice();
        failure(message(&error.into()), advice)
    })?;
    let text = |bytes: &Option<bytes::Bytes>| {
        String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned()
    };
    Ok(format!("{} {}", text(&server.node), text(&server.server_version)))
}

fn timeout(args: &BenchArgs) -> Duration {
    Duration::from_secs(args.timeout.into())
}

/// Drives one connection: sends scheduled requests and records their outcomes until the run ends.
async fn drive(mut link: Link<'_>, workload: &Workload, pace: &Pace, recorder: &RefCell<Recorder>) {
    let mut choices = workload.choices(link.args.seed, link.index.into());
    while let Some(due) = pace.next().await {
        let operation = choices.next(link.contexts);
        let kind = operation.kind();
        let answer = link.perform(operation).await;
        if pace.is_measured(due) {
            recorder.borrow_mut().record(kind, rt::now().saturating_duration_since(due), &answer);
        }
        if let Err(ConnectionError::Connect { .. }) = answer {
            rt::sleep(RECONNECT_DELAY).await;
        }
    }
}

/// Overwrites every key, using all connections.
async fn preload(args: &BenchArgs, workload: &Workload, contexts: &Contexts) -> anyhow::Result<Preload> {
    let started = rt::now();
    let progress = indicatif::ProgressBar::new(args.keys);
    let next_key = Cell::new(0);
    let writers = (0..args.connections).map(|index| {
        let (next_key, progress) = (&next_key, &progress);
        async move {
            let mut link = Link::new(args, index, contexts);
            let mut choices = workload.choices(args.seed, index.into());
            while next_key.get() < args.keys {
                let key = next_key.replace(next_key.get() + 1);
                if !args.blind && args.datatype.is_none() {
                    let looked = do_surely(&mut link, choices.look(key)).await;
                    looked.with_context(|| format!("look for key {key}"))?;
                }
                let written = do_surely(&mut link, choices.fill(key, contexts)).await;
                written.with_context(|| format!("preload key {key}"))?;
                progress.inc(1);
            }
            anyhow::Ok(())
        }
    });
    try_join_all(writers).await?;
    progress.finish_and_clear();
    Ok(Preload::new(args.keys, started.elapsed()))
}

/// Retries an operation, since a loaded cluster may refuse requests for a while.
async fn do_surely(link: &mut Link<'_>, operation: Operation<'_>) -> Result<(), ConnectionError> {
    let mut attempt = 1;
    loop {
        match link.perform(operation).await {
            Ok(_) => return Ok(()),
            Err(error) if attempt == PRELOAD_ATTEMPTS => return Err(error),
            Err(_) => rt::sleep(RECONNECT_DELAY * attempt).await,
        }
        attempt += 1;
    }
}

/// A lazily opened connection, which reconnects to the next host after a failure.
struct Link<'a> {
    args: &'a BenchArgs,
    index: u32,
    contexts: &'a Contexts,
    host: usize,
    client: Option<Connection>,
}

impl<'a> Link<'a> {
    fn new(args: &'a BenchArgs, index: u32, contexts: &'a Contexts) -> Self {
        Self { args, index, contexts, host: index as usize % args.hosts.len(), client: None }
    }

    async fn perform(&mut self, operation: Operation<'_>) -> Result<Answer, ConnectionError> {
        if let Some(routed) = &self.args.routed {
            return self.perform_routed(routed, operation).await;
        }
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.connect().await?,
        };
        let answer = match operation {
            Operation::Get(key, request) => client.get(request).await.map(|answer| {
                self.saw(key, answer.vclock.as_ref());
                Answer::of_get(&answer)
            }),
            Operation::Put(key, request) => self.put(&mut client, request).await.map(|answer| {
                self.saw(key, answer.vclock.as_ref());
                Answer::of_put(&answer)
            }),
            Operation::Fetch(request) => client.fetch(request).await.map(|answer| Answer::of_fetch(&answer)),
            Operation::Update(request) => client.update(request).await.map(|_| Answer::Done),
        };
        match answer {
            // An error response leaves the connection usable.
            Ok(_) | Err(ConnectionError::Server(_)) => self.client = Some(client),
            Err(_) => self.move_on(),
        }
        answer
    }

    async fn perform_routed(
        &self,
        routed: &Routed,
        operation: Operation<'_>,
    ) -> Result<Answer, ConnectionError> {
        match operation {
            Operation::Get(key, request) => {
                let answer: RpbGetResp = routed.call(request).await?;
                self.saw(key, answer.vclock.as_ref());
                Ok(Answer::of_get(&answer))
            }
            Operation::Put(key, request) => {
                let answer: RpbPutResp = match routed.call(request).await {
                    Err(error) if error.is_conflict() && !self.args.blind => {
                        Box::pin(routed.overwrite(request)).await
                    }
                    answer => answer,
                }?;
                self.saw(key, answer.vclock.as_ref());
                Ok(Answer::of_put(&answer))
            }
            Operation::Fetch(request) => Ok(Answer::of_fetch(&routed.call(request).await?)),
            Operation::Update(request) => routed.call::<DtUpdateResp>(request).await.map(|_| Answer::Done),
        }
    }

    async fn put(&self, client: &mut Connection, request: &RpbPutReq) -> Result<RpbPutResp, ConnectionError> {
        match client.put(request).await {
            Err(error) if error.is_conflict() && !self.args.blind => {
                Box::pin(Overwrite::default().attempt(client, request)).await
            }
            answer => answer,
        }
    }

    /// Caches a causal context if later puts will use it.
    fn saw(&self, key: u64, context: Option<&Bytes>) {
        if let Some(context) = context.filter(|_| self.args.writes() && !self.args.blind) {
            self.contexts.saw(key, context);
        }
    }

    async fn connect(&mut self) -> Result<Connection, ConnectionError> {
        let connected =
            Connection::connect_as(&self.args.hosts[self.host], timeout(self.args), self.args.login.as_ref())
                .await;
        if connected.is_err() {
            self.move_on();
        }
        connected
    }

    fn move_on(&mut self) {
        self.host = (self.host + 1) % self.args.hosts.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;
    use bytes::BytesMut;
    use clap::Parser as _;
    use rondel_proto::riak::{Code, RiakError, messages::*, pbc};
    use std::collections::BTreeMap;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    pub(super) fn args(given: &[&str]) -> BenchArgs {
        Line::parse_from(std::iter::once("bench").chain(given.iter().copied())).args
    }

    /// An in-memory server that refuses every seventh put. A value's context is its write's number, and a put with
    /// another context is refused too.
    async fn serve(listener: TcpListener) {
        let objects = RefCell::new(BTreeMap::new());
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = listener.accept() => connections.push(answer(accepted.unwrap().0, &objects)),
            }
        }
    }

    async fn answer(mut stream: TcpStream, objects: &RefCell<BTreeMap<Bytes, (u64, Bytes)>>) {
        let (mut received, mut out) = (BytesMut::new(), BytesMut::new());
        let mut puts = 0;
        while stream.read_buf(&mut received).await.unwrap() > 0 {
            while let Some(frame) = pbc::take_frame(&mut received, 1 << 20).unwrap() {
                match Code::from_number(frame.code) {
                    Some(Code::RpbGetReq) => {
                        let get: RpbGetReq = pbc::decode(frame.payload).unwrap();
                        let held = objects.borrow().get(&get.key).cloned();
                        let answer = held.map(|(version, value)| RpbGetResp {
                            content: vec![RpbContent { value, ..RpbContent::default() }],
                            vclock: Some(version.to_string().into()),
                            ..RpbGetResp::default()
                        });
                        pbc::put(&mut out, &answer.unwrap_or_default()).unwrap();
                    }
                    Some(Code::RpbPutReq) => {
                        let put: RpbPutReq = pbc::decode(frame.payload).unwrap();
                        puts += 1;
                        let mut objects = objects.borrow_mut();
                        let (version, value) = objects.entry(put.key.unwrap()).or_default();
                        let expected = (*version > 0).then(|| Bytes::from(version.to_string()));
                        if puts % 7 == 0 {
                            pbc::put_error(&mut out, &RiakError::Overload);
                        } else if put.vclock.is_some() && put.vclock != expected {
                            pbc::put_error(&mut out, &RiakError::Other("an old context".into()));
                        } else {
                            *version += 1;
                            *value = put.content.value;
                            let content =
                                vec![RpbContent::default(); if put.vclock == expected { 1 } else { 2 }];
                            let vclock = put.return_head.map(|_| version.to_string().into());
                            pbc::put(&mut out, &RpbPutResp { content, vclock, key: None }).unwrap();
                        }
                    }
                    Some(Code::RpbGetServerInfoReq) => pbc::put_empty(&mut out, Code::RpbGetServerInfoResp),
                    other => panic!("{other:?}"),
                }
            }
            stream.write_all(&out).await.unwrap();
            out.clear();
        }
    }

    fn bench(given: &[&str]) -> BenchReport {
        rt::single_threaded().unwrap().block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut args = args(given);
            args.hosts = vec![listener.local_addr().unwrap().to_string()];
            tokio::select! {
                biased;
                report = measure(args, Output::new(Format::Json)) => report.unwrap(),
                () = serve(listener) => unreachable!("the server never ends"),
            }
        })
    }

    #[test]
    fn a_preloaded_key_is_found() {
        let load =
            ["--connections", "4", "--keys", "50", "--warmup", "0", "--seconds", "1", "--read-share", "0.8"];
        let report = bench(&[&load[..], &["--preload"]].concat());
        assert!(report.gets.ops > 0 && report.puts.ops > 0, "{report}");
        assert_eq!((report.gets.notfound, report.gets.errors.len()), (0, 0), "{report}");
        assert!(report.puts.errors["overload"] > 0, "{report}");
        let gets = report.gets.ops as f64 / (report.gets.ops + report.puts.ops) as f64;
        assert!((0.7..0.9).contains(&gets), "{report}");
    }

    #[test]
    fn puts_replace_what_this_run_has_seen_and_blind_ones_do_not() {
        let load =
            ["--connections", "1", "--keys", "3", "--warmup", "0", "--seconds", "1", "--read-share", "0"];
        let seen = bench(&load);
        assert!(seen.puts.ops > 10 && seen.puts.siblings == 0, "{seen}");
        assert!(!seen.puts.errors.contains_key("an old context"), "{seen}");
        let blind = bench(&[&load[..], &["--blind"]].concat());
        assert_eq!(blind.puts.siblings, blind.puts.ops - 3, "{blind}");
    }

    #[test]
    fn an_open_loop_asks_as_often_as_it_is_told() {
        let report = bench(&["--connections", "4", "--rate", "200", "--warmup", "0", "--seconds", "1"]);
        let errors: u64 = report.puts.errors.values().sum();
        assert_eq!(report.gets.ops + report.puts.ops + errors + report.load.not_started, 200, "{report}");
        assert!(report.gets.notfound > 0, "nothing was there at first: {report}");
    }

    #[test]
    fn arguments_out_of_range_are_refused() {
        for given in [["--read-share", "1.5"], ["--rate", "0"]] {
            let outcome =
                rt::single_threaded().unwrap().block_on(measure(args(&given), Output::new(Format::Json)));
            assert!(outcome.is_err_and(|error| error.to_string().contains(given[0])));
        }
        assert!(Line::try_parse_from(["bench", "--connections", "0"]).is_err());
        assert!(Line::try_parse_from(["bench", "--r", "some"]).is_err());
    }

    #[test]
    fn an_ignored_flag_is_accepted_with_a_warning() {
        let with_sets = |flag: &str| args(&["--type=s", "--datatype=set", flag]).ignored_flag();

        assert!(args(&["--elements=5"]).ignored_flag().unwrap().contains("--elements"));
        assert!(with_sets("--value-size=5").unwrap().contains("--value-size"));
        assert_eq!(with_sets("--elements=5"), None);
    }
}
