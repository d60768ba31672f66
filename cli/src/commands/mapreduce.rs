//! `rondel mapreduce`: runs a MapReduce job, and prints its results as they arrive.

mod empty_result;

use super::{kv::gave_up, progress::Progress, times::seconds};
use crate::{
    credentials,
    failure::{Kind, failure_of},
    output::{Output, record_output},
    rt,
    targets::PbHosts,
};
use anyhow::Context as _;
use clap::{ArgGroup, Args};
use rondel_client::{
    Client, Connection, ConnectionError,
    messages::{RpbMapRedReq, RpbMapRedResp},
};
use rondel_mapreduce::Job;
use serde_json::{Value, json, value::RawValue};
use std::{
    fmt,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

/// The timeout of a job that names none.
const TIMEOUT_DEFAULT_S: u64 = 3_600;

/// Arguments of `rondel mapreduce`.
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("input").required(true).args(["bucket", "job"])))]
pub(crate) struct Options {
    /// The bucket whose objects are the inputs
    bucket: Option<String>,
    /// The bucket's type [default: the default type]
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "job")]
    bucket_type: Option<String>,
    /// The map function
    #[arg(long, value_name = "FUNCTION", conflicts_with = "job")]
    map: Option<String>,
    /// Map each JSON object to this field, such as total or address.city, instead of calling a function
    #[arg(long, value_name = "NAME", conflicts_with_all = ["job", "map"])]
    field: Option<String>,
    /// A reduce function; repeat it for several phases
    #[arg(long, value_name = "FUNCTION", conflicts_with = "job")]
    reduce: Vec<String>,
    /// A file with a whole job in Riak's JSON format, or - for standard input
    #[arg(long, value_name = "FILE")]
    job: Option<PathBuf>,
    /// Read the objects in any order, which is faster for a large bucket [default: if the results are the same]
    #[arg(long)]
    unordered: bool,
    /// Fail if the job takes longer: seconds, or a duration such as 90s or 5m [default: the job's own, or 1h]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    timeout: Option<u64>,
    #[command(flatten)]
    hosts: PbHosts,
}

const AFTER_HELP: &str = "A FUNCTION is JavaScript source, @FILE for a file with such source, a name such as \
    Riak.reduceSum, or a built-in function such as reduce_sum.\n\nEach result is printed as one line of JSON. If a job \
    keeps several phases, a line is {\"phase\": N, \"value\": …}. The results are complete only if the exit code is 0.";

pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let definition = options.job()?;
    let request = request_of(&definition);
    let job = Job::parse(&request.request).map_err(invalid)?;

    let hosts = options.hosts.resolve()?;
    let login = credentials::login()?;
    let connect = || {
        Client::with_login(hosts.clone(), rondel_client::Options::default(), login.as_ref())
            .with_rate_limit_waiter(Some(output.rate_limit_waiter()))
    };
    let mut printer = Printer {
        out: BufWriter::new(record_output()),
        progress: Progress::new("keys", None, output.is_json()),
        names_phases: job.kept_phases().len() > 1,
        has_printed: false,
        looks_empty: true,
    };
    let attempt = async |connection: &mut Connection, _| match printer.print_all(connection, &request).await {
        // Another server would repeat the results that are printed.
        Err(cause) if printer.has_printed => {
            let advice = cause.advice();
            Ok(Err(failure_of(Kind::Unavailable, format!("the results are incomplete: {cause}"), advice)))
        }
        outcome => outcome,
    };
    let runtime = rt::single_threaded()?;
    let outcome = runtime.block_on(connect().converse(attempt));
    printer.progress.finish();
    outcome.map_err(gave_up)??;

    if printer.looks_empty
        && let Some(cause) = runtime.block_on(empty_result::cause(&definition, connect))
    {
        output.warn(cause);
    }
    Ok(())
}

fn request_of(job: &Value) -> RpbMapRedReq {
    RpbMapRedReq { request: job.to_string().into(), content_type: "application/json".into() }
}

impl Options {
    fn job(&self) -> anyhow::Result<Value> {
        let mut job = match &self.job {
            Some(path) => Job::read_json(read(path)?.as_bytes()).map_err(invalid)?,
            None => {
                let field =
                    |name| Ok(json!({ "map": { "module": "rondel", "function": "map_field", "arg": name } }));
                let map = self.map.iter().map(|text| Ok(json!({ "map": function(text)? })));
                let reduces = self.reduce.iter().map(|text| Ok(json!({ "reduce": function(text)? })));
                let query: anyhow::Result<Vec<Value>> =
                    self.field.iter().map(field).chain(map).chain(reduces).collect();
                json!({ "inputs": [self.bucket_type.as_deref().unwrap_or("default"), self.bucket], "query": query? })
            }
        };
        if !job.is_object() {
            return Err(invalid("the job is not a JSON object"));
        }
        if self.timeout.is_some() || job["timeout"].is_null() {
            job["timeout"] = self.timeout.unwrap_or(TIMEOUT_DEFAULT_S).saturating_mul(1_000).into();
        }
        if self.unordered {
            job["ordered"] = false.into();
        }
        // The reports also show that a node is alive while a long job has no results.
        job["progress"] = true.into();
        Ok(job)
    }
}

fn invalid(why: impl fmt::Display) -> anyhow::Error {
    failure_of(Kind::Usage, why, "correct the job")
}

fn read(path: &Path) -> anyhow::Result<String> {
    let text =
        if path == Path::new("-") { io::read_to_string(io::stdin()) } else { rondel_import::read_text(path) };
    text.with_context(|| format!("cannot read {}", path.display()))
}

fn function(text: &str) -> anyhow::Result<Value> {
    let is_name = text.chars().all(|letter| letter.is_alphanumeric() || "_.:".contains(letter));
    Ok(match (text.strip_prefix('@'), text.split_once(':')) {
        (Some(path), _) => json!({ "source": read(Path::new(path))? }),
        _ if !is_name => json!({ "source": text }),
        _ if text.contains('.') => json!({ "name": text }),
        (_, Some((module, function))) => json!({ "module": module, "function": function }),
        _ => json!({ "module": "riak_kv_mapreduce", "function": text }),
    })
}

struct Printer<W> {
    out: W,
    progress: Progress,
    names_phases: bool,
    has_printed: bool,
    /// Whether the results so far could be those of a job without inputs, such as `0` or `{"sum":0}`.
    looks_empty: bool,
}

impl<W: Write> Printer<W> {
    /// Runs the job on one server. The outer error is the server's, and the inner one is local.
    async fn print_all(
        &mut self,
        connection: &mut Connection,
        request: &RpbMapRedReq,
    ) -> Result<anyhow::Result<()>, ConnectionError> {
        let mut frames = connection.map_reduce(request).await?;
        while let Some(frame) = frames.next().await? {
            if let Err(error) = self.print(frame) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    fn print(&mut self, RpbMapRedResp { phase, response, .. }: RpbMapRedResp) -> anyhow::Result<()> {
        let Some(response) = response else { return Ok(()) };
        let Some(phase) = phase else {
            let keys = serde_json::from_slice::<Value>(&response)?["keys"].as_u64().unwrap_or(0);
            self.progress.show(keys, keys);
            return Ok(());
        };
        let values: Vec<&RawValue> =
            serde_json::from_slice(&response).context("the server's results are not JSON")?;
        self.looks_empty = !self.has_printed
            && values.len() == 1
            && !response.iter().any(|byte| matches!(byte, b'1'..=b'9'));
        self.has_printed = true;
        let mut written = Ok(());
        self.progress.suspend(|| {
            written = values
                .iter()
                .try_for_each(|value| {
                    // JSON has line breaks and tabs only between its tokens.
                    let value = value.get().replace(['\n', '\r', '\t'], " ");
                    match self.names_phases {
                        true => writeln!(self.out, "{{\"phase\":{phase},\"value\":{value}}}"),
                        false => writeln!(self.out, "{value}"),
                    }
                })
                .and_then(|()| self.out.flush());
        });
        Ok(written?)
    }
}
