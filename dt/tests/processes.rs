//! The example `leaderboard` as a real process.
//!
//! `cargo test -p rondel-dt` builds the example first. `--test processes` does not rebuild it.

use rondel_core::env::Env;
use std::time::Duration;
use tokio::process::Command;

/// A timeout long enough for a machine that runs other tests at the same time.
const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn a_round_counts_once_however_often_it_is_reported() {
    let test = std::env::current_exe().unwrap();
    // The test is in `PROFILE/build/PACKAGE/HASH/out`.
    let example = test.ancestors().nth(5).unwrap().join("examples").join("leaderboard");
    assert!(
        example.exists(),
        "{} is not built: run `cargo test -p rondel-dt`, without `--test`",
        example.display()
    );
    let dir = tempfile::tempdir().unwrap();
    let run = Command::new(example).arg(dir.path()).kill_on_drop(true).output();
    let ran = Env::production().timeout(TIMEOUT, run).await.expect("the example ends in time").unwrap();
    let printed = String::from_utf8(ran.stdout).unwrap();
    let expected = "round one counts\nround two counts\nround two was counted before\nbob 50\nada 35\n";
    assert_eq!(printed, expected, "{}", String::from_utf8_lossy(&ran.stderr));
}
