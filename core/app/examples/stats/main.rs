//! Real-time statistics in memory. Type `NAME SAMPLE` to record a sample, `NAME` to see a statistic, or `*` to count all samples.

#![expect(clippy::print_stdout, reason = "it answers on its output")]

mod stats;

use rondel_app::prelude::*;
use stats::{Stats, StatsCalls as _};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

async fn answer(stats: &Service<Stats>, line: &str) -> Result<String> {
    let stat = match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["*"] => return Ok(format!("{} samples", stats.samples().cover().await?.iter().sum::<u64>())),
        [name] => stats.stat(name).await?,
        [name, sample] => stats.record(name, sample.parse()?).await?,
        _ => return Err("type `NAME SAMPLE`, `NAME` or `*`".into()),
    };
    Ok(format!("count {}, sum {}", stat.count, stat.sum))
}

async fn serve(node: Running) -> Result<()> {
    let stats = node.service::<Stats>();
    let mut lines = BufReader::new(stdin()).lines();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            () = node.stopping() => None,
        };
        let Some(line) = line else {
            // Standard input is closed. The node keeps serving the cluster.
            node.stopping().await;
            return Ok(());
        };
        println!("{}", answer(&stats, &line).await.unwrap_or_else(|error| format!("error: {error}")));
    }
}

fn main() -> ExitCode {
    app().args(&[]).service::<Stats>(()).run(serve)
}
