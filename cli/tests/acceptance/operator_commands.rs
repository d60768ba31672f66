//! Operator commands against one node: the spellings that they accept, and that they say so when they did nothing.

use crate::harness::{Dev, Ended, RONDEL, Running, eventually, free_ports, json, rondel};
use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    pty::{Winsize, openpty},
    sys::termios::{LocalFlags, tcgetattr},
};
use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    process::{Command, Stdio},
};

#[test]
fn operator_commands_accept_common_spellings_and_report_only_what_they_did() {
    let dev = Dev::start(1);
    let url = format!("http://{}/", dev.address("node1", "admin"));
    let admin = |line: &str| rondel(line.split(' ').chain(["--admin", &url]));
    assert!(admin("cluster ls").ok().contains("node1"));
    admin("link ls").ok();
    admin("link del west").fails(4, &["west"]);
    quotas(&admin);
    bucket_types(&admin);

    assert!(admin("cluster capacity node1 7").ok().starts_with("staged: "));
    let capacity = &json(&admin("cluster ls --format json").ok())["members"][0]["capacity"];
    assert!(admin(&format!("cluster capacity node1 {capacity}")).ok().contains("withdrawn"));

    assert!(admin("transfers --limit 8 --wait").ok().ends_with("nothing moves\n"));
    let partly = admin(&format!("transfers --limit 8 --admin 127.0.0.1:{}", free_ports(1)));
    partly.fails(5, &["not every node has applied the limit"]);
    assert_eq!(admin("repair set-aside --discard").ok(), "nothing is quarantined\n");

    bench(&dev);
    // `setsid`, which gives a process its terminal, is a Linux program.
    if cfg!(target_os = "linux") {
        top(&url, b"q");
        top(&url, b"\x03");
    }
}

fn quotas(admin: &dyn Fn(&str) -> Ended) {
    admin("quota set --type nope objects=1").fails(4, &["no bucket type `nope`"]);
    admin("quota set --type any --bucket carts objects=1").fails(4, &["no bucket type `any`"]);
    admin("usage --type nope").fails(4, &["no bucket type `nope`"]);
    admin("quota set --bucket default/carts bytes=1GiB").ok();
    let replaced = admin("quota set --bucket carts objects=5");
    assert!(replaced.err.contains("limit on bytes is lifted"), "{replaced:?}");
    let quotas = json(&admin("quota ls --format json").ok());
    assert_eq!((&quotas["quotas"][0]["bucket"], quotas["quotas"].get(1)), (&"carts".into(), None));
    admin("quota del --bucket default/carts").ok();
    assert_eq!(admin("quota remove --bucket carts").warns(&["no such quota"]), "nothing has changed\n");
    admin("quota set --user guest bandwidth=80Mb").warns(&["taken as bytes"]);
    assert_eq!(admin("quota remove --user guest").ok(), "the quota is removed\n");
    let literal = admin("quota set --bucket logs/2026 objects=5");
    assert!(literal.err.contains("no bucket type `logs`"), "{literal:?}");
    assert!(admin("quota ls").ok().contains("default/logs/2026"));
    admin("quota remove --bucket default/logs/2026").ok();
}

fn bucket_types(admin: &dyn Fn(&str) -> Ended) {
    admin("bucket-type create t ttl=6M").fails(1, &["6m for minutes", "180d"]);
    let created = admin("bucket-type create t tll=1h --activate");
    assert!(created.err.contains("`tll` has no effect"), "{created:?}");
    assert_eq!(admin("bucket-type update t ").warns(&["no property is given"]), "t updated\n");
    assert!(admin("bucket-type ls").ok().contains("\nt "));
}

fn bench(dev: &Dev) {
    let dir = dev.dir();
    let run = |line: &str| rondel(line.split(' ').chain(["--dir", dir.to_str().unwrap()]));
    let bench = |flags: &str| {
        run(&format!("bench --warmup 0 --seconds 1 --connections 1 --keys 3 --rate 20 {flags}"))
    };
    run("kv put users ann hello").ok();
    bench("--bucket users --preload --elements 5").warns(&[
        "holds other data",
        "`ann`",
        "debug build",
        "--elements has no effect",
    ]);
    assert_eq!(run("kv list users").ok().lines().count(), 4);
    assert_eq!(run("kv get users ann").ok().trim_end(), "hello");

    // The second run in `scratch` finds the keys of the first.
    for flags in ["--bucket users --force", "--bucket scratch --preload", "--bucket scratch"] {
        let ended = bench(flags);
        assert!(ended.code == Some(0) && !ended.err.contains("holds other data"), "{ended:?}");
    }
    bench("--type nope").fails(1, &["no request succeeded"]);
}

/// Runs `top` in a terminal of 80 columns, and ends it with a key.
fn top(admin: &str, key: &[u8]) {
    let terminal = openpty(&Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 }, None).unwrap();
    let mode = || tcgetattr(&terminal.slave).unwrap().local_flags;
    let original = mode();
    let mut top = Command::new("setsid")
        .args([
            "--ctty", RONDEL, "top", "--every", "1", "--count", "300", "--format", "text", "--admin", admin,
        ])
        .stdin(terminal.slave.try_clone().unwrap())
        .stdout(terminal.slave.try_clone().unwrap())
        .spawn()
        .unwrap();
    fcntl(&terminal.master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    let (mut screen, mut shown) = (File::from(terminal.master), Vec::new());
    let shown = eventually("a row of the table", || {
        // The read ends with `WouldBlock`, and keeps what it got.
        let _ = screen.read_to_end(&mut shown);
        let text = String::from_utf8_lossy(&shown).replace("\x1b[H\x1b[J", "");
        (text.contains("node1") && text.ends_with('\n')).then_some(text)
    });
    assert!(shown.starts_with("NODE ") && shown.lines().all(|line| line.chars().count() <= 80), "{shown}");
    assert!(!mode().contains(LocalFlags::ECHO));
    screen.write_all(key).unwrap();
    assert!(eventually("the end of top", || top.try_wait().unwrap()).success());
    top.wait().unwrap();
    assert_eq!(mode(), original);
}

#[test]
fn man_warns_about_a_directory_that_is_named_like_a_command() {
    let folder = tempfile::tempdir().unwrap();
    let man = Running::spawn(Command::new(RONDEL).args(["man", "kv"]).current_dir(folder.path()));

    man.ended().warns(&["`rondel help kv`"]);
    assert!(folder.path().join("kv/rondel.1").exists());
}

#[test]
fn a_closed_pipe_does_not_turn_a_failed_check_into_success() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let mut doctor = Command::new(RONDEL);
    doctor.args(["doctor", "--admin", &format!("127.0.0.1:{}", free_ports(1))]);
    assert_eq!(doctor.stdout(writer).stderr(Stdio::null()).status().unwrap().code(), Some(1));
}
