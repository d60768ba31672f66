//! Announces a step that can't be undone, and asks the person who has typed the command.

use crate::{
    failure::{Kind, failure_of},
    output::Output,
};
use nix::unistd::{getpgrp, getpid};
use std::io::{self, IsTerminal as _, Write as _};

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
pub(crate) fn is_typed() -> bool {
    getpgrp() == getpid() && io::stdin().is_terminal() && io::stderr().is_terminal()
}
