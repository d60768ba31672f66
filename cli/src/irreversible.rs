//! Announces a step that can't be undone, and asks the person who has typed the command.
//!
//! A script would wait for ever at the question, and a terminal does not rule out a script: `sudo`, `ssh -t` and
//! `kubectl exec -it` give one to any command. So only the foreground job of an interactive shell asks. Where that can't
//! be established, as on a system without `/proc`, the command warns and goes on.

use crate::{
    failure::{Kind, failure_of},
    output::Output,
};
use console::Term;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    unistd::{getpgrp, getpid, getppid, getsid, tcgetpgrp},
};
use std::{
    env, fs,
    io::{self, IsTerminal as _, Write as _},
    os::fd::AsFd as _,
    process::Command,
};

/// Warns that `step` can't be undone. If a person has typed the command, fails unless they agree.
pub(crate) fn confirm(step: &str, output: Output) -> anyhow::Result<()> {
    output.warn(format!("{step}. This can't be undone"));
    if !output.may_ask() || !is_typed() || has_waiting_input() {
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
            "run the command again, and answer y or add --yes",
        )),
    }
}

/// Lets a command of `rondel shell` ask, if the shell itself could.
pub(crate) fn pass_on_terminal(command: &mut Command, output: Output) {
    if output.may_ask() && is_typed() {
        command.env(TYPED_AT_VARIABLE, getpid().to_string());
    }
}

/// `rondel shell` sets this to its process id for the commands that a person has typed at its prompt.
const TYPED_AT_VARIABLE: &str = "RONDEL_SHELL_PID";

/// Whether a person has typed this command at the prompt of `rondel shell`.
pub(crate) fn is_typed_at_rondel_shell() -> bool {
    env::var(TYPED_AT_VARIABLE).is_ok_and(|pid| pid == getppid().to_string())
}

/// Whether this command runs in the foreground of a terminal, and comes from the prompt of a shell.
fn is_typed() -> bool {
    let is_in_foreground = tcgetpgrp(io::stdin()) == Ok(getpgrp()) && io::stderr().is_terminal();
    // A terminal that `ssh -tt` or `script` feeds from a pipe has no window.
    let has_window = Term::stderr().size_checked().is_some();
    // A shell's job leads a process group, in the shell's session.
    let is_job = getpgrp() == getpid() && getsid(None) != Ok(getpid());
    let is_from_prompt =
        is_typed_at_rondel_shell() || is_job && is_child_of_interactive_shell().unwrap_or(false);

    is_in_foreground && has_window && is_from_prompt
}

/// Whether the terminal has unread input, such as the next line of a pasted script.
fn has_waiting_input() -> bool {
    let stdin = io::stdin();
    poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) != Ok(0)
}

/// Whether the parent process is a shell that has read this command from this terminal.
fn is_child_of_interactive_shell() -> io::Result<bool> {
    let parent = getppid();
    let command_line = fs::read_to_string(format!("/proc/{parent}/cmdline"))?;
    let Some(shell) = interactive_shell(command_line.split_terminator('\0')) else { return Ok(false) };

    if fs::read_link(format!("/proc/{parent}/fd/0"))? != fs::read_link("/proc/self/fd/0")? {
        return Ok(false);
    }

    // A script that ends with `exec rondel` becomes this process. These shells name the program that they start in `_`.
    if matches!(shell, "bash" | "zsh") {
        return Ok(fs::canonicalize(env::var_os("_").unwrap_or_default())? == env::current_exe()?);
    }
    Ok(true)
}

const SHELLS: [&str; 10] = ["ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "sh", "tcsh", "zsh"];

/// Returns the shell's name, if this command line starts one without a script. An unknown flag may name a script.
fn interactive_shell<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // The name of a login shell begins with a hyphen.
    let name = words.next()?.rsplit('/').next()?.trim_start_matches('-');

    while let Some(word) = words.next() {
        match word {
            "-i" | "-l" | "-il" | "-li" | "--interactive" | "--login" => {}
            "-f" | "--no-rcs" | "--noediting" | "--noprofile" | "--norc" | "--posix" => {}
            "--init-file" | "--rcfile" => _ = words.next()?,
            _ => return None,
        }
    }
    SHELLS.contains(&name).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shell_without_a_script_is_interactive() {
        for (line, shell) in [
            ("-bash", Some("bash")),
            ("/bin/zsh -il", Some("zsh")),
            ("/usr/bin/bash --init-file /opt/editor/prompt.sh", Some("bash")),
            ("sh", Some("sh")),
            ("/bin/bash ./deploy.sh", None),
            ("bash -i deploy.sh", None),
            ("bash --rcfile prompt.sh deploy.sh", None),
            ("bash -ic true", None),
            ("fish --command=true", None),
            ("sudo -i", None),
            ("python3", None),
        ] {
            assert_eq!(interactive_shell(line.split(' ')), shell, "{line}");
        }
    }
}
