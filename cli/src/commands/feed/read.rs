//! `rondel feed read`: prints changes, and acknowledges each only after its line has been flushed.

use super::{FeedArgs, explain, reports::ChangeLine};
use crate::{
    commands::times::seconds,
    output::Output,
    rt::{self, Ends},
};
use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use rondel_client::{Change, Feed, RetryPolicy};
use std::{io, time::Duration};
use tokio::sync::mpsc;

/// The attempts of one request, each on the next node.
const ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// With `--idle`, the command fails after an outage of this length. Otherwise it waits for the cluster.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The shortest poll, so that an idle reader does not spin while the feed has not caught up.
const WAIT_MIN: Duration = Duration::from_millis(200);

/// Arguments of `rondel feed read`.
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Options {
    #[command(flatten)]
    feed: FeedArgs,
    /// End once nothing is pending and no change has come for this long [default: read until Ctrl-C]
    #[arg(long, value_name = "TIME", value_parser = idle_seconds)]
    idle: Option<u64>,
    /// Read only one of N parts of the feed, numbered from 0, so that N readers share the work
    #[arg(long, value_name = "I/N", default_value = "0/1", value_parser = shard)]
    shard: (u32, u32),
}

const AFTER_HELP: &str = "A line has `put` or `delete`, the key, and each value, separated by tabs. A change is \
    acknowledged once its line is written, so lines that a failing program leaves unread in a pipe do not come again.";

struct Reader {
    feed: Feed,
    bucket: Bytes,
    output: Output,
    /// The changes of the current page whose lines are flushed. An error is the last item.
    printed: mpsc::Receiver<io::Result<Change>>,
}

pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let FeedArgs { name, connection } = &options.feed;
    connection.wait_for_rate_limits(output);
    let client = connection.client()?.persisting(RetryPolicy { attempts: ATTEMPTS, despite_refusals: true });
    let feed = client.feed(name).shard(options.shard.0, options.shard.1);
    let bucket = feed.status().await.map_err(explain)?.definition.bucket;
    let mut reader = Reader { feed, bucket, output, printed: mpsc::channel(1).1 };

    let mut ends = Ends::listen()?;
    let outcome = tokio::select! {
        biased;
        () = ends.next() => Ok(()),
        outcome = reader.follow(options.idle.map(Duration::from_secs)) => outcome,
    };

    // Another signal skips the last acknowledgements.
    tokio::select! {
        biased;
        () = ends.next() => outcome,
        closed = reader.close() => outcome.and(closed),
    }
}

impl Reader {
    async fn follow(&mut self, idle: Option<Duration>) -> anyhow::Result<()> {
        let mut changed_at = rt::now();
        loop {
            let time_left = || idle.map(|idle| idle.saturating_sub(rt::now() - changed_at));
            let changes = self.poll(time_left()).await?;
            if !changes.is_empty() {
                self.print(changes).await?;
                changed_at = rt::now();
            } else if self.feed.is_caught_up() && time_left() == Some(Duration::ZERO) {
                return Ok(());
            }
        }
    }

    /// Polls until a node answers. Only a reader with an idle time gives up.
    async fn poll(&mut self, idle_left: Option<Duration>) -> anyhow::Result<Vec<Change>> {
        let mut failing_since = None;
        loop {
            let error = match self.feed.poll(idle_left.unwrap_or(Duration::MAX).max(WAIT_MIN)).await {
                Ok(changes) => return Ok(changes),
                Err(error) if error.cause.is_final() || error.cause.is_throttled() => {
                    return Err(explain(error));
                }
                Err(error) => error,
            };

            let since = *failing_since.get_or_insert_with(|| {
                self.output.warn(format!("{error}; retrying"));
                rt::now()
            });
            if idle_left.is_some() && rt::now() - since > OUTAGE_MAX {
                return Err(explain(error));
            }
            rt::sleep(RETRY_PAUSE).await;
        }
    }

    /// Prints on another thread, so that a signal ends the command even while a full pipe blocks the write.
    async fn print(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let (printed, receiver) = mpsc::channel(changes.len());
        self.printed = receiver;

        let bucket = self.bucket.clone();
        let output = self.output;
        rt::thread("output", move || {
            for change in changes {
                let written = output.report(&ChangeLine::new(&bucket, &change));
                let has_failed = written.is_err();
                if printed.try_send(written.map(|()| change)).is_err() || has_failed {
                    break;
                }
            }
        })?;

        while let Some(change) = self.printed.recv().await {
            self.feed.ack(&change?);
        }
        Ok(())
    }

    async fn close(mut self) -> anyhow::Result<()> {
        self.printed.close();
        while let Ok(Ok(change)) = self.printed.try_recv() {
            self.feed.ack(&change);
        }

        self.feed
            .close()
            .await
            .map_err(explain)
            .context("the last changes are not acknowledged, and will come again")
    }
}

fn shard(text: &str) -> Result<(u32, u32), &'static str> {
    let numbers = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
    numbers
        .filter(|(index, count)| index < count)
        .ok_or("give a shard and the number of shards, such as 0/4 to 3/4")
}

fn idle_seconds(text: &str) -> Result<u64, String> {
    if matches!(text, "0" | "0s") { Ok(0) } else { seconds(text) }
}
