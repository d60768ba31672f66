//! The data set, and the loads on it: keys of 16 bytes as `rondel bench` names them, and 100 bytes of JSON.

use crate::bench::{client::Report, process::output};
use anyhow::{Context as _, ensure};
use std::{io::Write as _, ops::Range, path::Path, process::Stdio};
use tokio::{io::AsyncWriteExt as _, process::Command};

/// Lets a put without a causal context overwrite.
pub(super) const NO_SIBLINGS: &str = "buckets.default.allow_mult=false";
/// How all keys begin.
pub(super) const KEY_PREFIX: &[u8] = b"key-000";

/// Writes the objects with these numbers in batches. The field `n` of each is 1.
pub(super) async fn import(
    program: &Path,
    hosts: &[String],
    numbers: impl Iterator<Item = u64>,
) -> anyhow::Result<()> {
    let mut import = Command::new(program)
        .args(["kv", "import", "-", "--bucket=bench", "--attempts=200", "--timeout=60", "--hosts"])
        .arg(hosts.join(","))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let mut input = import.stdin.take().context("the input is piped")?;

    let mut random = fastrand::Rng::new();
    let mut lines = Vec::new();
    for number in numbers {
        write!(lines, r#"{{"key":"key-{number:012}","value":{{"n":1,"s":""#)?;
        let start = lines.len();
        lines.resize(start + 86, 0);
        random.fill(&mut lines[start..]);
        for byte in &mut lines[start..] {
            *byte = ALPHABET[usize::from(*byte % 64)];
        }
        lines.extend(b"\"}}\n");

        if lines.len() >= 60_000 {
            input.write_all(&lines).await.context("the import has ended early")?;
            lines.clear();
        }
    }
    input.write_all(&lines).await?;
    drop(input);

    ensure!(import.wait().await?.success(), "the import has failed");
    Ok(())
}

/// Yields each number of a range once, in a random order, without holding them in memory.
pub(super) fn shuffled(range: Range<u64>) -> impl Iterator<Item = u64> {
    let count = range.end - range.start;
    let mask = count.next_power_of_two() - 1;
    // Both steps permute the numbers up to `mask`.
    let mix = move |number: u64| {
        let product = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) & mask;
        product ^ (product >> (mask.count_ones() / 2 + 1))
    };
    (0..=mask).map(mix).map(mix).filter(move |number| *number < count).map(move |number| range.start + number)
}

/// Runs `rondel bench` on the objects with further `flags`. Returns its report, and the longest put in ms.
pub(super) async fn requests(
    program: &Path,
    hosts: &[String],
    objects: u64,
    flags: &str,
) -> anyhow::Result<(Report, f64)> {
    let mut command = Command::new(program);
    command.args("--format=json bench --force --blind --warmup=0 --value-size=100".split(' '));
    command.arg(format!("--hosts={}", hosts.join(","))).arg(format!("--keys={objects}"));
    command.arg(format!("--seed={}", fastrand::u32(..))).args(flags.split(' '));

    let json: serde_json::Value = serde_json::from_str(&output(&mut command).await?)?;
    let longest_ms = json["puts"]["latency_ms"]["max"].as_f64().unwrap_or(f64::NAN);
    let report: Report = serde_json::from_value(json)?;
    for (text, count) in report.faults() {
        println!("  FAULT: {count} x {text}");
    }
    Ok((report, longest_ms))
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
