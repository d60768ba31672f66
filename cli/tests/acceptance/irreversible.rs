//! A command that can't be undone asks the person who has typed it, and no script.
//!
//! `released/invocations.rs` covers commands that lead their session, as under `ssh -t`.

use crate::harness::{Dev, RONDEL, TerminalSession};
use std::{fs, os::unix::fs::symlink, process::Command};

const QUESTION: &str = "Continue? [y/N] ";
const ERASE: &str = "./rondel kv erase carts --all --dir cluster";
/// The end of the shell's prompt, which begins with the last exit code.
const PROMPT: &str = " bash> ";

#[test]
fn a_typed_command_asks_and_only_yes_lets_it_go_on() {
    let dev = Dev::start(1);
    let mut bash = interactive_bash(&dev);
    dev.load("carts", 3);

    for (answer, exit_code, keys) in [("\n", 1, 3), ("no\n", 1, 3), ("Y\n", 0, 0)] {
        bash.type_text(&format!("{ERASE}\n"));
        assert!(bash.wait_for(&[QUESTION, PROMPT]).ends_with(QUESTION));

        bash.type_text(answer);
        assert!(bash.wait_for(&[PROMPT]).ends_with(&format!("{exit_code}{PROMPT}")));
        assert_eq!(keys_left(&dev), keys);
    }

    // `rondel shell` writes its prompt to standard output.
    for (flags, expected) in [("", QUESTION), ("--yes", "deleted")] {
        bash.type_text(&format!("./rondel shell --dir cluster {flags} >&2\n"));
        bash.wait_for(&["rondel> "]);
        bash.type_text("erase carts --all\n");
        let mut shown = bash.wait_for(&[QUESTION, "rondel> "]);
        assert!(shown.contains(expected), "{shown}");

        if shown.ends_with(QUESTION) {
            bash.type_text("n\n");
            shown = bash.wait_for(&["rondel> "]);
            assert!(shown.contains("cancelled"), "{shown}");
        }
        bash.type_text("exit\n");
        bash.wait_for(&[PROMPT]);
    }
}

#[test]
fn a_command_that_may_come_from_a_script_warns_and_goes_on() {
    let dev = Dev::start(1);
    let mut bash = interactive_bash(&dev);
    fs::write(dev.scratch("script"), format!("{ERASE}\nexit\n")).unwrap();
    fs::write(dev.scratch("wrapper"), format!("exec {ERASE}\n")).unwrap();
    fs::write(dev.scratch("piped"), format!("set -m\n{ERASE} <&2\nexit\n")).unwrap();

    for line in [
        format!("{ERASE} --yes"),
        format!("RONDEL_YES=1 {ERASE}"),
        format!("{ERASE} --format json"),
        format!("{ERASE} & wait $!"),
        format!("timeout 1h {ERASE}"),
        format!("bash -c 'set -m; {ERASE}; exit'"),
        "bash script".to_owned(),
        "bash -m script".to_owned(),
        "bash --norc -i script".to_owned(),
        "bash wrapper".to_owned(),
        "bash --norc < piped".to_owned(),
        // As after `echo COMMANDS | ssh -tt HOST`.
        format!("stty rows 0 cols 0; {ERASE}; stty rows 24 cols 1000"),
    ] {
        dev.load("carts", 3);
        bash.type_text(&format!("{line}\n"));

        let shown = bash.wait_for(&[QUESTION, PROMPT]);
        assert!(shown.contains("can't be undone") && shown.ends_with(&format!("0{PROMPT}")), "{shown}");
        assert_eq!(keys_left(&dev), 0, "{line}");
    }

    // The next line of a script that is piped into the terminal is no answer.
    dev.load("carts", 3);
    bash.type_text(&format!("{ERASE}\nexit 7\n"));
    let ended = bash.ended();
    assert!(ended.code == Some(7) && !ended.err.contains(QUESTION), "{ended:?}");
    assert_eq!(keys_left(&dev), 0);
}

/// Starts a shell beside the cluster's directory, and waits for its prompt.
fn interactive_bash(dev: &Dev) -> TerminalSession {
    symlink(RONDEL, dev.scratch("rondel")).unwrap();
    let mut command = Command::new("bash");
    command.args(["--norc", "--noprofile"]).current_dir(dev.scratch(""));
    command.env("TERM", "dumb").env("PS1", format!("$?{PROMPT}"));
    command.env("HISTFILE", dev.scratch("history")).env("XDG_STATE_HOME", dev.scratch("state"));

    let mut bash = TerminalSession::spawn(&command);
    bash.wait_for(&[PROMPT]);
    bash
}

fn keys_left(dev: &Dev) -> usize {
    dev.kv(&["list", "carts"]).ok().lines().count()
}
