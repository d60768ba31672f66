//! A command that can't be undone asks the person who has typed it, and no script.

use crate::harness::{Dev, RONDEL};
use nix::pty::openpty;
use std::{
    fs::File,
    io::Write as _,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

/// Erases a bucket at a terminal that has `answer` as its input, and returns the exit code.
fn erase(dev: &Dev, bucket: &str, is_typed: bool, answer: &str) -> Option<i32> {
    let terminal = openpty(None, None).unwrap();
    let mut keyboard = File::from(terminal.master);
    writeln!(keyboard, "{answer}").unwrap();

    let mut command = Command::new(RONDEL);
    command.args(["kv", "erase", bucket, "--all", "--dir"]).arg(dev.dir());
    command.stdin(terminal.slave.try_clone().unwrap()).stderr(terminal.slave).stdout(Stdio::null());
    // An interactive shell gives each command a process group of its own.
    if is_typed {
        command.process_group(0);
    }
    command.status().unwrap().code()
}

#[test]
fn only_a_typed_command_asks_and_only_yes_lets_it_go_on() {
    let dev = Dev::start(1);

    for (bucket, is_typed, answer, exit_code, keys_left) in
        [("a", true, "", 1, 3), ("b", true, "Y", 0, 0), ("c", false, "n", 0, 0)]
    {
        dev.load(bucket, 3);
        assert_eq!(erase(&dev, bucket, is_typed, answer), Some(exit_code));
        assert_eq!(dev.kv(&["list", bucket]).ok().lines().count(), keys_left);
    }
}
