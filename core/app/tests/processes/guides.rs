//! The shell commands of the builders' guides succeed on a cluster of the guide's program.

use crate::harness::{LOOK_EVERY, Start, built, reserve_ports, within_deadline};
use rondel_core::env::Env;
use std::path::Path;
use tokio::process::Command;

const PROGRAM: &str = "tea-time";
const BUILDING: &str = include_str!("../../../../docs/building/building-on-core.md");
const DEPLOYING: &str = include_str!("../../../../docs/building/deploying.md");

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_guides_succeed_in_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let apis = [(); 5].map(|()| format!("127.0.0.1:{}", reserve_ports()));
    let words = apis.each_ref().map(|api| ["--api", api.as_str()]);
    let (starts, _nodes) = Start::three(PROGRAM, &dir, [&words[0], &words[1], &words[2]]).await;

    for line in commands(BUILDING, "curl ") {
        let line = (0..3)
            .fold(line.to_owned(), |line, node| line.replace(&format!("127.0.0.1:800{node}"), &apis[node]));
        run(&line, &starts[0].data, dir.path()).await;
    }

    let restored =
        Start::new(PROGRAM, &dir, "restored", ["--found", "1"], &["--for-restore", "--api", &apis[4]]);
    let mut restored_node = None;
    let mut added = None;
    for line in commands(DEPLOYING, "tea-time ") {
        if line.ends_with(" --for-restore") {
            restored_node = Some(restored.node());
            continue;
        }

        let node = if line.contains(" restore ") { &restored } else { &starts[0] };
        let printed = run(line, &node.data, dir.path()).await;
        if line.ends_with(" token") {
            let start = Start::new(PROGRAM, &dir, "four", ["--join", printed.trim()], &words[3]);
            added = Some(start.node());
            start.until_all_are_up(4).await;
        }
    }

    assert!(added.is_some());
    assert!(restored_node.is_some());
    assert!(run(&format!("curl {}/seats/window", apis[4]), &restored.data, dir.path()).await.contains("ada"));
}

/// Returns the lines of a page's shell blocks that begin with `prefix`.
fn commands<'a>(page: &'a str, prefix: &str) -> Vec<&'a str> {
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines: Vec<_> =
        blocks.flat_map(str::lines).map(str::trim).filter(|line| line.starts_with(prefix)).collect();
    assert!(!lines.is_empty(), "the page has no command that begins with `{prefix}`");
    lines
}

/// Runs a line for the node in `data` until it succeeds, since the cluster may still be changing. Returns its output.
async fn run(line: &str, data: &Path, folder: &Path) -> String {
    let preamble = r#"systemctl() { :; }; curl() { command curl --fail --silent --noproxy '*' "$@"; }"#;
    let local = line.replace("/var/lib/tea-time", r#""$DATA""#).replace("/var/backups/tea-time", r#""$PWD""#);
    let script = format!("{preamble}; {}", local.replacen("tea-time ", r#""$PROGRAM" "#, 1));

    let attempts = async {
        loop {
            let mut command = Command::new("sh");
            command.args(["-c", &script]).current_dir(folder).kill_on_drop(true);
            let output = command.env("DATA", data).env("PROGRAM", built(PROGRAM)).output().await.unwrap();
            if output.status.success() {
                return String::from_utf8(output.stdout).unwrap();
            }
            Env::production().sleep(LOOK_EVERY * 5).await;
        }
    };
    within_deadline(line, attempts).await
}
