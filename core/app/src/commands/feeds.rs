//! The commands and alerts for change feeds.

use crate::{Result, program::Program};
use clap::Subcommand;
use rondel_core::{Cluster, feed::FeedState};
use std::fmt::Write as _;

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum FeedCommand {
    /// List the feeds with their backlogs and errors
    List,
    /// Delete a feed. A change handler of that name starts again with all keys
    Delete {
        /// The feed's name
        name: String,
    },
    /// Acknowledge a key's pending change without delivering it
    Skip {
        /// The feed's name
        name: String,
        /// The key
        key: String,
    },
}

impl FeedCommand {
    pub(super) async fn run(self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::List => list(cluster).await,
            Self::Delete { name } => {
                cluster.feeds().find(&name, None).await?.delete().await?;
                Ok(format!("deleted the feed `{name}`\n"))
            }
            Self::Skip { name, key } => {
                match cluster.feeds().find(&name, None).await?.skip(key.as_bytes()).await? {
                    true => Ok(format!("skipped the key's change in the feed `{name}`\n")),
                    false => Err(format!("the key has no pending change in the feed `{name}`").into()),
                }
            }
        }
    }
}

/// Returns a line for each feed that has expired.
pub(super) fn alerts(cluster: &Cluster, program: &Program) -> String {
    let mut text = String::new();
    for feed in cluster.feeds().list() {
        if let FeedState::Expired { reason } = feed.state() {
            let name = feed.name();
            let remedy = format!("{program} cluster feed delete {name}");
            let _ = writeln!(text, "the feed `{name}` has expired, because {reason}: run `{remedy}`");
        }
    }
    text
}

async fn list(cluster: &Cluster) -> Result<String> {
    let mut text = String::new();
    for feed in cluster.feeds().list() {
        let status = feed.status().await;
        let state = match feed.state() {
            FeedState::Active => {
                format!("{} pending, the oldest for {} s", status.pending, status.oldest.as_secs())
            }
            FeedState::Creating => "being created".to_owned(),
            _ => "expired".to_owned(),
        };

        writeln!(text, "{} on {}: {state}", feed.name(), feed.definition().service)?;
        if let Some(error) = status.last_error {
            writeln!(text, "  {}", error.replace(char::is_control, " "))?;
        }
    }
    Ok(if text.is_empty() { "there are no feeds\n".to_owned() } else { text })
}
