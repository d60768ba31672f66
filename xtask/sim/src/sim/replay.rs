//! Checks that a seed replays exactly: a second process runs it alone, and must report the same trace as the sweep.
//!
//! Only another process has other addresses, hash keys and global state.

use anyhow::{Context, ensure};
use std::{
    env,
    process::{Child, Command, Stdio},
};

/// The second run of a seed.
pub(super) struct Replay {
    seed: u64,
    process: Child,
}

impl Replay {
    /// Starts the second run. `flags` select the kind of run.
    pub(super) fn start(seed: u64, flags: &[String]) -> anyhow::Result<Self> {
        let mut command = Command::new(env::current_exe().context("can't find the simulator")?);
        command.arg("sim").args(flags).arg(format!("--seed={seed}")).stdout(Stdio::piped());
        Ok(Self { seed, process: command.spawn().context("can't start the simulator")? })
    }

    /// Waits for the second run, and compares it with the first.
    pub(super) fn finish(self, trace_hash: Option<&[u8; 32]>) -> anyhow::Result<()> {
        let Self { seed, process } = self;
        let output = process.wait_with_output().context("can't wait for the simulator")?;
        let expected = trace_line(trace_hash.with_context(|| format!("the sweep ended before seed {seed}"))?);

        ensure!(
            String::from_utf8_lossy(&output.stdout).lines().any(|line| line == expected),
            "seed {seed} took another course in a second process: run it twice with --log, and compare the files"
        );
        println!("seed {seed} has the same trace in a second process");
        Ok(())
    }
}

/// Returns the line with which a run of one seed reports its trace.
pub(super) fn trace_line(trace_hash: &[u8; 32]) -> String {
    format!("trace {}", blake3::Hash::from_bytes(*trace_hash).to_hex())
}
