//! The subcommands, one module each.

mod availability;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod bucket_type;
pub(crate) mod cluster;
pub(crate) mod config;
mod confirmations;
mod decommission;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod dt;
pub(crate) mod dynamodb;
pub(crate) mod feed;
pub(crate) mod hook;
pub(crate) mod jobs;
pub(crate) mod kv;
pub(crate) mod link;
pub(crate) mod lock;
pub(crate) mod log;
pub(crate) mod manual;
pub(crate) mod mapreduce;
pub(crate) mod new;
pub(crate) mod profile;
mod progress;
pub(crate) mod quota;
pub(crate) mod repair;
pub(crate) mod s3;
pub(crate) mod search;
pub(crate) mod security;
pub(crate) mod shell;
pub(crate) mod staleness;
pub(crate) mod standard_types;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod support_bundle;
mod times;
pub(crate) mod top;
pub(crate) mod transfers;
pub(crate) mod usage;
mod version;
mod wait;

use crate::{args::Command, output::Output};

/// Returns the warning with which `dev`, `start` and `bench` begin, if this is a debug build.
fn debug_build_warning() -> Option<&'static str> {
    cfg!(debug_assertions).then_some(
        "this is an unoptimised debug build, and several times slower than a release; use `cargo build --release` for measurements and real data",
    )
}

/// Dispatches a command.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Backup(command) => backup::run(command, output),
        Command::Bench(args) => bench::run(args, output),
        Command::Bucket(command) => bucket::run(command, output),
        Command::BucketType(command) => bucket_type::run(command, output),
        Command::Cluster(command) => cluster::run(command, output),
        Command::Completions(options) => manual::completions(&options),
        Command::Config(command) => config::run(command, output),
        Command::Dev(options) => dev::run(options, output),
        Command::Doctor(options) => doctor::run(&options, output),
        Command::Dt(command) => dt::run(command, output),
        Command::Feed(command) => feed::run(command, output),
        Command::Help(options) => manual::help(&options),
        Command::Hook(command) => hook::run(command, output),
        Command::Jobs(options) => jobs::run(options, output),
        Command::Kv(command) => kv::run(command, output),
        Command::Link(options) => link::run(options, output),
        Command::Lock(options) => lock::run(&options, output),
        Command::Log(command) => log::run(command, output),
        Command::Man(options) => manual::man(&options, output),
        Command::Mapreduce(options) => mapreduce::run(&options, output),
        Command::New(options) => new::run(&options, output),
        Command::Profile(command) => profile::run(command, output),
        Command::Quota(command) => quota::run(command, output),
        Command::Repair(command) => repair::run(command, output),
        Command::S3(command) => s3::run(command, output),
        Command::Dynamodb(command) => dynamodb::run(command, output),
        Command::Search(options) => search::run(*options, output),
        Command::Security(command) => security::run(command, output),
        Command::Shell(options) => shell::run(&options, output),
        Command::Staleness(options) => staleness::run(&options, output),
        Command::Start(options) => start::run(&options),
        Command::Status(options) => status::run(&options, output),
        Command::Store(command) => store::run(command, output),
        Command::SupportBundle(options) => support_bundle::run(&options, output),
        Command::Top(options) => top::run(&options, output),
        Command::Transfers(options) => transfers::run(&options, output),
        Command::Usage(options) => usage::run(&options, output),
        Command::Version => version::run(output),
    }
}
