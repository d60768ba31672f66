//! Runs cargo in the workspace root. Each command is printed, and named in the error if it fails.

use crate::ends::Ends;
use anyhow::{Context, bail};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use std::{
    env,
    error::Error,
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    time::Duration,
};

/// How long a command has between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The workspace's root folder.
pub fn root() -> anyhow::Result<PathBuf> {
    let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    here.parent().map(PathBuf::from).context("xtask's folder has no parent")
}

/// The folder that cargo builds in.
pub fn target_dir() -> anyhow::Result<PathBuf> {
    Ok(root()?.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into())))
}

/// `cargo` with these arguments, by the same toolchain that runs this task.
pub fn cargo<const N: usize>(arguments: [&str; N]) -> anyhow::Result<Command> {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
    command.args(arguments).current_dir(root()?);
    // Remove the variables that cargo sets for this program. Build scripts of dependencies (`ring`) rerun when they
    // change, which would invalidate the user's own builds.
    let about_us = |name: &OsString| {
        name.to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
    };
    for name in env::vars_os().map(|(name, _)| name).filter(about_us) {
        command.env_remove(name);
    }
    Ok(command)
}

/// Shows the command, runs it, and fails if it fails.
pub fn run(mut command: Command) -> anyhow::Result<()> {
    let shown = show(&command);
    println!("\n$ {shown}");
    judge(&shown, command.status().with_context(|| format!("cannot start `{shown}`"))?)
}

/// Shows the command, and runs it as [`wait_within`] does.
pub async fn run_within(command: Command, within: Duration, ends: &mut Ends) -> anyhow::Result<()> {
    println!("\n$ {}", show(&command));
    wait_within(command, within, ends).await
}

/// Why a command was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopped {
    /// The command exceeded this time limit.
    TimedOut(Duration),
    /// This task received a termination signal.
    Interrupted,
}

impl fmt::Display for Stopped {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut(timeout) => write!(out, "timed out after {timeout:?}"),
            Self::Interrupted => write!(out, "interrupted"),
        }
    }
}

impl Error for Stopped {}

/// Runs the command, and fails if it fails.
///
/// On a timeout or a signal, the command's process group is killed and the error's cause is a [`Stopped`].
pub async fn wait_within(command: Command, within: Duration, ends: &mut Ends) -> anyhow::Result<()> {
    let shown = show(&command);
    let mut command = tokio::process::Command::from(command);
    // The new group is not the terminal's foreground group: Ctrl-C reaches only this task, and a child that read from
    // the terminal would be suspended.
    command.process_group(0).stdin(Stdio::null());
    let mut child = command.spawn().with_context(|| format!("cannot start `{shown}`"))?;
    let group = child.id().context("a process that has just started has an id")?;
    let group = Pid::from_raw(i32::try_from(group).context("a process id beyond the system's range")?);
    #[expect(clippy::disallowed_methods, reason = "a development task runs in the real world")]
    let too_late = tokio::time::sleep(within);
    let why = tokio::select! {
        ended = child.wait() => {
            let outcome = judge(&shown, ended.context("cannot await it")?);
            if outcome.is_err() && is_signalled_soon(ends).await {
                return Err(Stopped::Interrupted).with_context(|| format!("`{shown}` was ended"));
            }
            return outcome;
        }
        () = too_late => Stopped::TimedOut(within),
        () = ends.next() => Stopped::Interrupted,
    };
    // SIGTERM first, so that a task can stop the clusters that it has started and delete their data.
    killpg(group, Signal::SIGTERM).with_context(|| format!("`{shown}` {why}, and can't be stopped"))?;
    #[expect(clippy::disallowed_methods, reason = "a development task runs in the real world")]
    let _ = tokio::time::timeout(GRACE_PERIOD, child.wait()).await;
    // The group is gone if SIGTERM has ended all of it.
    let _ = killpg(group, Signal::SIGKILL);
    child.wait().await.context("cannot await what was killed")?;
    Err(why).with_context(|| format!("`{shown}` was killed"))
}

/// A shutdown signals all processes in any order, so a command may end by it before this task knows.
async fn is_signalled_soon(ends: &mut Ends) -> bool {
    #[expect(clippy::disallowed_methods, reason = "a development task runs in the real world")]
    tokio::time::timeout(Duration::from_millis(500), ends.next()).await.is_ok()
}

fn judge(shown: &str, status: ExitStatus) -> anyhow::Result<()> {
    if !status.success() {
        bail!("`{shown}` failed ({status})");
    }
    Ok(())
}

/// Formats the command as it would be typed, truncating very long arguments.
#[must_use]
pub fn show(command: &Command) -> String {
    let variables = command
        .get_envs()
        .filter_map(|(name, value)| {
            Some(format!("{}={:?} ", name.to_string_lossy(), value?.to_string_lossy()))
        })
        .collect::<String>();
    let arguments =
        command.get_args().map(|word| format!(" {:.300}", word.to_string_lossy())).collect::<String>();
    let program = command.get_program();
    let program = Path::new(program).file_name().unwrap_or(program).to_string_lossy();
    format!("{variables}{program}{arguments}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::Read as _,
        os::{fd::OwnedFd, unix::net::UnixStream},
    };

    /// Runs a script with a timeout, and reports whether all its processes have exited.
    fn run_script(script: &str, within: Duration) -> (anyhow::Result<()>, bool) {
        let (mut held_by_none, held) = UnixStream::pair().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(OwnedFd::from(held));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let done =
            runtime.block_on(async { run_within(command, within, &mut Ends::listen().unwrap()).await });
        held_by_none.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let all_ended = held_by_none.read(&mut [0]).is_ok_and(|bytes| bytes == 0);
        (done, all_ended)
    }

    #[test]
    fn a_command_that_hangs_is_killed_with_all_that_it_has_started_and_named_with_its_time() {
        let (done, all_ended) = run_script("sleep 600 & sleep 600", Duration::from_millis(100));
        let error = format!("{:#}", done.unwrap_err());
        assert!(error.contains("sleep 600 & sleep 600") && error.contains("100ms"), "{error}");
        assert!(all_ended);
    }

    #[test]
    fn a_command_that_ends_in_time_has_done_well_or_failed_as_it_says() {
        let within = Duration::from_secs(600);
        run_script("exit 0", within).0.unwrap();
        let error = run_script("exit 3", within).0.unwrap_err().to_string();
        assert!(error.contains("exit status: 3"), "{error}");
    }

    #[test]
    fn a_failing_command_is_an_error_that_names_it() {
        let error = run(cargo(["no-such-subcommand-of-cargo"]).unwrap()).unwrap_err();
        assert!(error.to_string().contains("cargo no-such-subcommand-of-cargo"), "{error}");
    }

    #[test]
    fn the_root_is_the_folder_of_the_workspace() {
        let manifest = std::fs::read_to_string(root().unwrap().join("Cargo.toml")).unwrap();
        assert!(manifest.contains("[workspace]"));
    }
}
