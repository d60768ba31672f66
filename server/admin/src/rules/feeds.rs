//! The diagnostic rules for change feeds.

use super::{
    Finding,
    Severity::{Note, Warning},
    sentence,
};
use crate::api::{feeds::FeedProblem, status::Status};
use indicatif::HumanDuration;
use std::time::Duration;

pub(super) fn findings(status: &Status) -> impl Iterator<Item = Finding> {
    // A node that does not serve can't read any backlog, and its own error says nothing about the feed.
    let is_certain = |problem: &&FeedProblem| status.node.serving || !matches!(problem, FeedProblem::Failing);

    let feeds = status.cluster.feed_problems.iter();
    feeds.flat_map(move |(name, problems)| {
        problems.iter().filter(is_certain).filter_map(|problem| finding(name, problem))
    })
}

fn finding(name: &str, problem: &FeedProblem) -> Option<Finding> {
    let time = |seconds| HumanDuration(Duration::from_secs(seconds));
    Some(match problem {
        FeedProblem::Creating => Finding::new(
            (Warning, "feed-creating"),
            format!("the feed {name} is still being created"),
            "It delivers nothing until every member has recorded it.",
            format!(
                "start all members and repeat the command that created it, or run `rondel feed delete {name}`"
            ),
        ),
        FeedProblem::Expired { reason } => Finding::new(
            (Warning, "feed-expired"),
            format!("the feed {name} has expired"),
            format!("{} Its consumer gets no more changes, and may have missed some.", sentence(reason)),
            format!(
                "note its definition from `rondel feed status {name}`, and run `rondel feed delete {name}`; then \
                 empty the consumer's copy of the data, and create the feed again from the start"
            ),
        ),
        FeedProblem::Lagging { oldest_s, retention_s } => Finding::new(
            (Warning, "feed-lags"),
            format!("the feed {name} is {} behind", time(*oldest_s)),
            format!(
                "It expires in {}, and delays tombstone garbage collection until then.",
                time(retention_s.saturating_sub(*oldest_s))
            ),
            format!(
                "start or repair its consumer, and buy time with `rondel feed update {name} --retention TIME`; if nobody needs \
                 the feed, run `rondel feed delete {name}`"
            ),
        ),
        FeedProblem::Failing => Finding::new(
            (Warning, "feed-fails"),
            format!("the feed {name} can't deliver changes"),
            "The nodes retry until its retention ends, and then the feed expires.",
            format!(
                "remove the cause that `rondel feed status {name}` shows; `rondel feed skip {name} KEY` drops one change, and \
                 `rondel feed update {name} --dead-letters BUCKET` sets aside all that keep failing"
            ),
        ),
        FeedProblem::NoCallLog { retention_s } => Finding::new(
            (Note, "feed-unlogged"),
            format!("the feed {name} has no call log"),
            "A node that pauses during a delivery can overwrite a newer one, and leave the receiver's copy stale.",
            format!("once all members are up, run `rondel feed update {name} --retention {retention_s}s`"),
        ),
        FeedProblem::Unknown => return None,
    })
}
