//! Coordination on linearizable registers: leases, locks with fencing tokens, leader election and unique names.
//!
//! ```text
//! coordination --data a --found 3
//! coordination --data b --port 7410 --join TOKEN
//! coordination --data c --port 7420 --join TOKEN
//! ```
//!
//! The nodes elect a leader. Each also reads commands from standard input: `leader`, `lock NAME`, `claim NAME USER`.

#![expect(clippy::print_stdout, reason = "it answers on its output")]

mod names;
#[cfg(test)]
mod tests;

use rondel_app::prelude::*;
use rondel_core::node::Builder;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

/// How long the `lock` command holds its lock.
const LOCKED_FOR: Duration = Duration::from_secs(5);

fn add_services(node: Builder) -> Builder {
    node.register::<names::Claim>().singleton("leader", async |_node, token| {
        println!("leading with token {token}");
        std::future::pending().await
    })
}

/// Runs one command, and returns the response.
async fn execute(node: &Cluster, line: &str) -> Result<String> {
    Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["leader"] => node.lease("leader").holder().await?.unwrap_or_else(|| "no leader".into()),
        ["lock", name] => {
            let work = async |token| {
                println!("{name}: locked with token {token}");
                node.env().sleep(LOCKED_FOR).await;
            };
            node.lease(format!("locks/{name}")).acquire().await?.hold(work).await?;
            format!("{name}: unlocked")
        }
        ["claim", name, user] => match names::claim(node, name, user).await? {
            true => format!("{name}: belongs to {user}"),
            false => format!("{name}: taken"),
        },
        _ => "commands: leader, lock NAME, claim NAME USER".into(),
    })
}

async fn serve(node: Running) -> Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let commands = async {
        while let Some(line) = lines.next_line().await? {
            println!("{}", execute(&node, &line).await.unwrap_or_else(|error| format!("{line}: {error}")));
        }
        // Standard input is closed. The node remains a candidate.
        node.stopping().await;
        Ok(())
    };
    tokio::select! {
        ended = commands => ended,
        () = node.stopping() => Ok(()),
    }
}

fn main() -> ExitCode {
    app().args(&[]).with(add_services).run(serve)
}
