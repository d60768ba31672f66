//! A job scheduler on durable tasks. A run prints a line on one of the nodes.
//!
//! ```text
//! scheduler --data a --found 3 --workers 4
//! scheduler --data b --port 7410 --join TOKEN
//! scheduler --data c --port 7420 --join TOKEN
//! ```
//!
//! Each node reads commands from standard input: `every SECONDS NAME`, `in SECONDS NAME`, `runs NAME`, `cancel NAME`.

#![expect(clippy::print_stdout, reason = "it answers on its output")]

mod job;

use job::Job;
use rondel_app::{Flag, prelude::*};
use tokio::io::{AsyncBufReadExt, BufReader};

/// Runs one command, and returns the response.
async fn execute(node: &Cluster, line: &str) -> Result<String> {
    let jobs = node.tasks::<Job>();
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        [verb @ ("every" | "in"), seconds, name] => {
            let delay_ms = u64::from(seconds.parse::<u32>()?) * 1_000;
            let job = Job { every_ms: if verb == "every" { delay_ms } else { 0 }, runs: 0 };
            jobs.schedule(name, &job, node.env().unix_ms() + delay_ms).await?;
            format!("scheduled {name}")
        }
        ["runs", name] => {
            let job = jobs.get(name).await?.and_then(|status| status.task).ok_or("no such job")?;
            format!("{name}: {} runs", job.runs)
        }
        ["cancel", name] => {
            jobs.cancel(name).await?.then(|| format!("cancelled {name}")).ok_or("no such job")?
        }
        _ => "commands: every SECONDS NAME, in SECONDS NAME, runs NAME, cancel NAME".into(),
    })
}

async fn serve(node: Running) -> Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let commands = async {
        while let Some(line) = lines.next_line().await? {
            println!("{}", execute(&node, &line).await.unwrap_or_else(|error| format!("{line}: {error}")));
        }
        // Standard input is closed. The node keeps running jobs.
        std::future::pending().await
    };
    tokio::select! {
        ended = commands => ended,
        () = node.stopping() => Ok(()),
    }
}

fn main() -> ExitCode {
    let workers = Flag::new("workers", 16, "Jobs that this node runs at once");
    app().args(&[]).flag(&workers).with(move |node| node.task_with_workers::<Job>(workers.get())).run(serve)
}
