//! Announces a step that can't be undone, and asks the person who has typed the command.

use crate::{
    failure::{Kind, failure_of},
    output::Output,
};
use nix::unistd::{getpgrp, getpid, getppid};
use std::{
    env,
    io::{self, IsTerminal as _, Write as _},
    process::Command,
};

/// `rondel shell` sets this to its process id for the commands that a person has typed at its prompt.
const TYPED_AT_VARIABLE: &str = "RONDEL_SHELL_PID";

/// Warns that `step` can't be undone. At a terminal, fails unless the user agrees.
pub(crate) fn confirm(step: &str, output: Output) -> anyhow::Result<()> {
    output.warn(format!("{step}. This can't be undone"));
    if !is_typed() {
        return Ok(());
    }

    write!(io::stderr(), "Continue? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;

    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(failure_of(
            Kind::Failed,
            "cancelled; nothing was changed",
            "run the command again, and answer y",
        )),
    }
}

/// Whether a person has typed this command. A script may run at a terminal too, but its commands lead no process group.
fn is_typed() -> bool {
    let is_typed_at_shell = env::var(TYPED_AT_VARIABLE).is_ok_and(|pid| pid == getppid().to_string());
    (getpgrp() == getpid() || is_typed_at_shell) && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Lets a command of `rondel shell` ask, if the shell itself could.
pub(crate) fn pass_on_terminal(command: &mut Command) {
    if is_typed() {
        command.env(TYPED_AT_VARIABLE, getpid().to_string());
    }
}
