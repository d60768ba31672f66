//! The third tier of checks: everything that is too long for CI. It runs before a release, and after a change to how
//! data is written, replicated or deleted.
//!
//! The soak stays on one commit, in a checkout of its own, so work in this tree does not disturb it. This module starts,
//! stops and reports. The [`worker`] runs the steps in the background, and is built from the soak's commit.

mod home;
mod record;
mod steps;
mod worker;

use anyhow::{bail, ensure};
use clap::Args;
use home::SoakHome;
use record::{SoakRecord, short};
use std::process::Command;
use xtask::cargo::{cargo, root};

/// What to do with the soak. Without options, it starts or resumes.
#[derive(Args)]
pub(crate) struct Options {
    /// Move the soak to this commit, and repeat the steps that have failed. Those that have passed stand
    #[arg(long, value_name = "REV")]
    commit: Option<String>,
    /// Forget all results, and begin on HEAD or on --commit
    #[arg(long)]
    restart: bool,
    /// Run only the steps whose names begin with this, also those that have failed
    #[arg(long, value_name = "PREFIX")]
    only: Option<String>,
    /// Stop after this many minutes. The step that is running then starts again in the next run
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    minutes: Option<u64>,
    /// Also run the steps that need the internet
    #[arg(long)]
    online: bool,
    /// Wait until the soak stops, and fail if a step has failed or remains
    #[arg(long)]
    wait: bool,
    /// Print what has passed and on which commit, and start nothing
    #[arg(long, conflicts_with_all = ["commit", "restart", "minutes", "online", "wait"])]
    list: bool,
    /// Stop the soak. The step that is running starts again in the next run
    #[arg(long, exclusive = true)]
    stop: bool,
    #[arg(long, hide = true)]
    worker: bool,
}

/// Starts, stops or lists the soak.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let home = SoakHome::of_user()?;
    if options.worker {
        return worker::run(&home, options);
    }
    if options.stop {
        home.stop_worker()?;
    }
    if options.stop || options.list {
        return print_status(&home, options);
    }

    if !home.is_running()? {
        start(&home, options)?;
    } else if options.changes_the_run() {
        bail!("the soak is running already; stop it first with `cargo xtask soak --stop`");
    } else if !options.wait {
        return print_status(&home, options);
    }

    if options.wait {
        home.wait_for_worker()?;
        print_status(&home, options)?;
        SoakRecord::load(&home.record())?.check_complete(options.prefix())?;
    }
    Ok(())
}

fn start(home: &SoakHome, options: &Options) -> anyhow::Result<()> {
    let lock = home.lock()?;
    let source = root()?;
    let mut record = if options.restart { SoakRecord::default() } else { SoakRecord::load(&home.record())? };

    let prefix = options.prefix();
    let own_names = steps::names()?;
    let is_known =
        own_names.iter().map(String::as_str).chain(record.names()).any(|name| name.starts_with(prefix));
    ensure!(is_known, "no step begins with `{prefix}`; `cargo xtask soak --list` names them");

    if options.commit.is_some() || record.commit.is_empty() {
        record.commit = home::resolve_commit(&source, options.commit.as_deref().unwrap_or("HEAD"))?;
    }
    home.check_out(&source, &record.commit)?;
    record.save(&home.record())?;
    home.start_worker(worker_command(home, options)?, lock)?;

    println!("the soak runs in the background on {}", short(&record.commit));
    if home::resolve_commit(&source, "HEAD")? != record.commit {
        println!("your HEAD is another commit: `--commit HEAD` moves the soak to it");
    }
    if home::has_uncommitted_changes(&source)? {
        println!("it does not test your uncommitted changes");
    }
    println!("`cargo xtask soak --list` shows its progress, and its output is in {}", home.log().display());
    Ok(())
}

fn worker_command(home: &SoakHome, options: &Options) -> anyhow::Result<Command> {
    let mut command = cargo(["run", "--locked", "--package=xtask", "--", "soak", "--worker"])?;
    command.args(options.only.iter().map(|prefix| format!("--only={prefix}")));
    command.args(options.minutes.map(|minutes| format!("--minutes={minutes}")));
    command.args(options.online.then_some("--online"));

    // A shared build folder would make the soak and the developer recompile each other's crates.
    command.current_dir(home.tree()).env("CARGO_TARGET_DIR", home.tree().join("target"));
    Ok(command)
}

fn print_status(home: &SoakHome, options: &Options) -> anyhow::Result<()> {
    let is_running = home.is_running()?;
    let mut record = SoakRecord::load(&home.record())?;
    if record.names().next().is_none() {
        record.plan(steps::names()?);
    }

    print!("{}", record.table(options.prefix(), is_running));
    if record.commit.is_empty() {
        println!("the soak has not begun: `cargo xtask soak` starts it");
        return Ok(());
    }

    println!("{}", record.summary());
    println!("the soak is {}", if is_running { "running" } else { "not running" });
    println!("its output is in {}, and each step's in {}", home.log().display(), home.step_logs().display());
    Ok(())
}

impl Options {
    fn prefix(&self) -> &str {
        self.only.as_deref().unwrap_or_default()
    }

    fn changes_the_run(&self) -> bool {
        self.commit.is_some() || self.restart || self.only.is_some() || self.minutes.is_some() || self.online
    }
}
