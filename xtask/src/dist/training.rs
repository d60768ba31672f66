//! The workload that trains an instrumented binary, on a cluster of `rondel dev`.
//!
//! LLVM optimises code that the training never runs for size, so the workload covers more than small gets and puts.

use super::answer;
use anyhow::{Context, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

const BUCKET_TYPES: [&str; 4] =
    ["plain allow_mult=false", "counters datatype=counter", "sets datatype=set", "strong consistent=true"];
/// Arguments of `rondel bench`.
const LOADS: [&str; 11] = [
    "--seconds 8 --preload --read-share 0",
    "--seconds 6 --read-share 1",
    "--seconds 3 --preload --distribution zipf --routing owners",
    "--seconds 2 --preload --bucket single --keys 100 --connections 1",
    "--seconds 4 --type plain --blind --read-share 0.1 --keys 1000000000 --value-size 100",
    "--seconds 2 --type plain --bucket large --keys 16 --connections 4 --value-size 1000000",
    "--seconds 2 --type counters --datatype counter --keys 1000",
    "--seconds 2 --type sets --datatype set --keys 1000",
    "--seconds 2 --type sets --datatype set --bucket large --preload --keys 16 --elements 5000 --connections 8",
    "--seconds 3 --type strong --preload --keys 2000",
    "--seconds 1 --type strong --read-share 1 --keys 2000",
];
/// Commands for the bulk paths.
const COMMANDS: [&str; 11] = [
    "kv import rows.csv --bucket rows --key-column id --types auto",
    "kv list rows --count",
    "kv export rows --output rows.jsonl",
    "mapreduce rows --field total --reduce reduce_sum",
    "search create rows",
    "search attach rows rows",
    "search rows word7",
    "backup create backup",
    "backup restore backup",
    "dev add",
    "transfers --wait",
];
/// Paths and flags for `curl`, which sends a request for each number in a range.
const HTTP_REQUESTS: [(&str, &str); 3] = [
    ("buckets/http/keys/[1-1000]", "-X PUT --data value"),
    ("buckets/http/keys/[1-1000]?r=[1-3]", ""),
    ("buckets/http/keys/[1-300]", "-X DELETE"),
];
const S3_REQUESTS: [(&str, &str); 6] = [
    ("training", "-X PUT"),
    ("training/small[1-200]", "-X PUT --data value"),
    ("training/small[1-200]", ""),
    ("training/large[1-4]", "-X PUT --data-binary @large"),
    ("training/large[1-4]", ""),
    ("training?list-type=2", ""),
];
/// The processes that must leave a profile: `rondel dev`, its three nodes, and the node that joins.
const SERVERS: usize = 5;
const CSV_ROWS: usize = 5000;
const LARGE_OBJECT_BYTES: usize = 8 << 20;

/// Runs the workload in the directory `work`, and leaves raw profiles in the empty directory `raw`.
pub(super) fn run(program: &Path, work: &Path, raw: &Path, base_port: u16) -> anyhow::Result<()> {
    play(program, work, raw, base_port)?;

    let mut written = 0;
    for file in fs::read_dir(raw)? {
        let file = file?;
        let is_server = file.file_name().to_string_lossy().starts_with("server-");
        written += usize::from(is_server && file.metadata()?.len() > 0);
    }
    ensure!(written >= SERVERS, "only {written} of {SERVERS} server processes wrote a profile");
    Ok(())
}

/// Runs the workload on a binary that need not be instrumented, to check that each of its commands still works.
pub(super) fn replay(program: &Path, base_port: u16) -> anyhow::Result<()> {
    let work = tempfile::tempdir()?;
    play(program, work.path(), work.path(), base_port)
}

fn play(program: &Path, work: &Path, raw: &Path, base_port: u16) -> anyhow::Result<()> {
    let rondel = |arguments: &str, profile: &str| {
        println!("$ rondel {arguments}");
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).args(["--dir", "dev", "--format", "json"]).current_dir(work);
        // The user's environment may name another cluster.
        command.env_clear().env("LLVM_PROFILE_FILE", raw.join(profile));
        command
    };

    let mut dev = rondel(&format!("dev --s3 --base-port {base_port}"), "server-%p.profraw");
    let mut dev = dev.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let trained = drive(&mut dev, work, |arguments| rondel(arguments, "client-%m.profraw"));

    // A process writes its profile only when it exits normally.
    kill(Pid::from_raw(dev.id().try_into()?), Signal::SIGTERM)?;
    dev.wait()?;
    trained
}

/// Waits until the cluster is ready, and sends it the workload.
fn drive(dev: &mut Child, work: &Path, rondel: impl Fn(&str) -> Command) -> anyhow::Result<()> {
    let mut report = String::new();
    BufReader::new(dev.stdout.as_mut().context("the output is piped")?).read_line(&mut report)?;
    let cluster: Value = serde_json::from_str(&report).context("`rondel dev` did not start")?;
    let field = |path: &str| {
        cluster
            .pointer(path)
            .and_then(Value::as_str)
            .with_context(|| format!("`rondel dev` reports no {path}"))
    };

    for bucket_type in BUCKET_TYPES {
        answer(&mut rondel(&format!("bucket-type create {bucket_type} --activate")))?;
    }
    for load in LOADS {
        answer(&mut rondel(&format!("bench --warmup 0 --force {load}")))?;
    }

    let rows: String = (0..CSV_ROWS).map(|row| format!("k{row},{row},some word{}\n", row % 100)).collect();
    fs::write(work.join("rows.csv"), format!("id,total,text\n{rows}"))?;
    for command in COMMANDS {
        answer(&mut rondel(command))?;
    }

    let http = field("/nodes/0/http")?;
    for (path, flags) in HTTP_REQUESTS {
        answer(&mut curl(work, http, path, flags))?;
    }

    let s3 = field("/nodes/0/s3")?;
    let user = format!("{}:{}", field("/s3_access_key")?, field("/s3_secret_key")?);
    fs::write(work.join("large"), rows.repeat(LARGE_OBJECT_BYTES / rows.len()))?;
    for (path, flags) in S3_REQUESTS {
        let mut request = curl(work, s3, path, flags);
        request.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user]);
        answer(request.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]))?;
    }
    Ok(())
}

fn curl(work: &Path, host: &str, path: &str, flags: &str) -> Command {
    println!("$ curl {host}/{path} {flags}");
    let mut command = Command::new("curl");
    command.args(["--disable", "--noproxy", "*", "--no-progress-meter", "--fail", "--fail-early"]);
    command.args(["--max-time", "120", "--header", "content-type: text/plain"]);
    command.args(flags.split_whitespace()).arg(format!("http://{host}/{path}"));
    command.current_dir(work).stdout(Stdio::null());
    command
}
