//! A node's upkeep of change feeds: it schedules scans and sweeps, measures backlogs, and proposes expiry.
//!
//! An owner proposes expiry when a mark is older than the retention on its uptime clock. Each write renews a mark, so
//! keys that are rewritten often expire no feed. Feeds also expire when keys may have gone back: in a new lineage,
//! after an accepted loss, and when a partition loses half of its stores. No node notices the rollback of all disks, or
//! the loss of one store for keys with an `n_val` below 3. The operator must then recreate the feeds.

use super::{ChangeError, Cluster};
use crate::{
    caspaxos::Quorums,
    consensus::FORMAT_OF_FEEDS,
    feed::{
        Feed, FeedError, FeedState, Feeds,
        mark_upkeep::{scan, sweep},
        request::owner::{Owner, store_failed},
    },
    reply::Failure,
    request::N_DEFAULT,
    store::{ACCEPTED_LOSS, Write},
    topology::Topology,
    vnode::{
        BoxError,
        marks::{Mark, Place},
    },
    worker_names,
};
use futures_util::future::join;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

const TICK: Duration = Duration::from_secs(1);
/// A feed whose creator has not activated it within this time is deleted.
const CREATION_MAX: Duration = Duration::from_mins(10);

/// When this node first saw a feed, and when it last surveyed its marks.
struct FeedTimes {
    seen: Instant,
    surveyed: Instant,
}

impl Cluster {
    /// Permanently excludes releases that would change rows without marking them.
    pub(crate) async fn exclude_releases_without_feeds(&self) -> Result<(), ChangeError> {
        self.0.raise_format(FORMAT_OF_FEEDS).await
    }

    /// Maintains the feeds for as long as the node runs. No shard is ready before an accepted loss has been handled.
    pub(super) async fn run_feeds(self) {
        loop {
            let expired =
                self.env().worker(worker_names::FEED_MARKS).run_pass(self.expire_after_accepted_loss()).await;
            if expired.is_ok() {
                break;
            }
            self.env().sleep(TICK).await;
        }

        self.until_feeds_are_used().await;
        join(self.keep_marks(), self.watch_backlogs()).await;
    }

    async fn until_feeds_are_used(&self) {
        let mut feeds = self.feeds();
        while self.shared().topology().is_none_or(|topology| topology.format() < FORMAT_OF_FEEDS) {
            feeds.changed().await;
        }
    }

    async fn expire_after_accepted_loss(&self) -> Result<(), BoxError> {
        let store = &self.shared().durable;
        if store.read(vec![ACCEPTED_LOSS]).await?.iter().any(Option::is_some) {
            let reason = format!("an operator has accepted a loss of data on {}", self.name());
            self.feeds().expire(|_| true, &reason).await?;
            store.apply(vec![Write { at: ACCEPTED_LOSS, value: None }])?;
        }
        Ok(())
    }

    /// Expires the feeds whenever a partition loses half of its stores, since its keys may go back.
    pub(super) async fn watch_majorities(self) {
        let had_feeds = !self.feeds().list().is_empty();
        self.until_feeds_are_used().await;

        let mut feeds = self.feeds();
        let is_lost = || self.shared().topology().is_some_and(|topology| has_lost_majority(&topology));
        // All nodes may have stopped between a loss and the expiry of the feeds.
        let mut was_lost = !had_feeds && is_lost();
        loop {
            let is_lost = is_lost();
            for feed in feeds.list().into_iter().filter(|_| is_lost && !was_lost) {
                while feed.expire("half of the replicas of some keys were lost at once").await.is_err() {
                    self.env().sleep(TICK).await;
                }
            }

            was_lost = is_lost;
            feeds.changed().await;
        }
    }

    async fn keep_marks(&self) {
        let mut feeds = self.feeds();
        let mut known = None;
        loop {
            let updated =
                self.env().worker(worker_names::FEED_MARKS).run_pass(self.update_marks(&mut known)).await;
            self.until_next_pass(
                &mut feeds,
                updated.is_ok() && self.shared().master.marks().all().is_empty(),
            )
            .await;
        }
    }

    async fn until_next_pass(&self, feeds: &mut Feeds, is_idle: bool) {
        match is_idle {
            true => feeds.changed().await,
            false => _ = self.env().timeout(TICK, feeds.changed()).await,
        }
    }

    /// Sweeps if the live feeds differ from the `known` ones, and scans the shards that are not ready.
    async fn update_marks(&self, known: &mut Option<BTreeSet<u64>>) -> Result<(), Failure> {
        let shared = self.shared();
        let marks = shared.master.marks();

        let live: BTreeSet<u64> = marks.all().iter().map(|feed| feed.record.id).collect();
        if known.as_ref() != Some(&live) {
            for feed in marks.all() {
                feed.load_ready().await.map_err(store_failed)?;
            }
            sweep(shared).await?;
            *known = Some(live);
        }

        for shard in 0..marks.shards().count() {
            // The feeds of one service share a scan.
            let mut unready = BTreeMap::<u32, Vec<Owner<'_>>>::new();
            for feed in marks.all().iter().filter(|feed| !feed.is_ready(shard)) {
                if let Some(owner) = Owner::new(shared, feed.record.id).filter(|owner| owner.is_active) {
                    unready.entry(feed.record.code).or_default().push(owner);
                }
            }
            for (code, owners) in unready {
                scan(shared, code, shard, &owners).await?;
            }
        }
        Ok(())
    }

    async fn watch_backlogs(&self) {
        let mut feeds = self.feeds();
        let mut times = BTreeMap::new();
        loop {
            let all = feeds.list();
            times.retain(|id, _| all.iter().any(|feed| feed.id() == *id));

            for feed in &all {
                let now = self.env().now();
                let times = times.entry(feed.id()).or_insert(FeedTimes { seen: now, surveyed: now });
                if let Err(error) = self.check_backlog(feed, times).await {
                    tracing::debug!(feed = feed.name(), %error, "cannot check a feed's backlog; retrying");
                }
            }

            self.publish_feed_metrics(&all);
            self.until_next_pass(&mut feeds, all.is_empty()).await;
        }
    }

    async fn check_backlog(&self, feed: &Feed, times: &mut FeedTimes) -> Result<(), BoxError> {
        let Some(owner) = Owner::new(self.shared(), feed.id()) else { return Ok(()) };
        if !owner.is_active && self.env().now() > times.seen + CREATION_MAX {
            return Ok(feed.abandon().await?);
        }

        let now_ms = self.env().unix_ms();
        if owner.feed.needs_survey(self.env().now() - times.surveyed, now_ms) {
            let reach = self.shared().reach(feed.record.code);
            owner.feed.survey(&owner.topology, &|node| reach.up(node), now_ms).await?;
            times.surveyed = self.env().now();
        }

        match owner.summary().0.oldest {
            Some((since_ms, place)) if self.is_overdue(feed, since_ms) => {
                self.expire(feed, &owner, &place).await
            }
            _ => Ok(()),
        }
    }

    /// Expires a feed if the change at `place` is still overdue. The survey may be out of date, and this node may merely
    /// have missed the acknowledgement.
    async fn expire(&self, feed: &Feed, owner: &Owner<'_>, place: &Place) -> Result<(), BoxError> {
        let stored = self.shared().durable.read(vec![owner.feed.key(place)]).await?.pop().flatten();
        let mark = stored.map(|value| Mark::decode(&value));
        let Some(mark) = mark.filter(|mark| self.is_overdue(feed, mark.since_ms)) else { return Ok(()) };

        // The mark stays until the expiry is committed, or the consumer would miss the change without an error.
        let change = feed.coordinator()?.pending_change(&place.key()).await?;
        if change.is_some_and(|change| change.version == mark.version) {
            feed.expire_overdue().await?;
            tracing::warn!(feed = feed.name(), retention_s = feed.record.retention_s, "a feed has expired");
        }
        Ok(())
    }

    fn is_overdue(&self, feed: &Feed, since_ms: u64) -> bool {
        let age_ms = self.shared().gc.uptime.now_ms().saturating_sub(since_ms);
        Duration::from_millis(age_ms) > feed.definition().retention
    }

    /// Expires the feeds of all register types, whose keys may go back after an accepted loss.
    pub(super) async fn expire_register_feeds(&self) -> Result<(), ChangeError> {
        let Some(topology) = self.shared().topology() else { return Ok(()) };
        let is_affected = |feed: &Feed| topology.register_services().contains(&feed.record.code);
        let expired =
            self.feeds().expire(is_affected, "an operator has accepted a loss of consistent keys").await;
        expired.map_err(|error: FeedError| ChangeError::Undecided(error.to_string()))
    }

    fn publish_feed_metrics(&self, feeds: &[Feed]) {
        let mut pending_ppm = 0;
        let mut lag_max = Duration::ZERO;
        let mut retention_used = 0.0;
        for feed in feeds {
            let Some(owner) = Owner::new(self.shared(), feed.id()) else { continue };
            let (summary, lag) = owner.summary();
            pending_ppm += summary.pending_ppm;
            lag_max = lag_max.max(lag);
            retention_used = lag.div_duration_f64(feed.definition().retention).max(retention_used);
        }
        let expired = feeds.iter().filter(|feed| matches!(feed.state(), FeedState::Expired { .. }));

        let metrics = &self.shared().metrics.feeds;
        metrics.pending_changes.set(pending_ppm as f64 / 1e6);
        metrics.lag_seconds.set(lag_max);
        metrics.retention_used_ratio.set(retention_used);
        metrics.expired.set(expired.count() as f64);
    }
}

/// Whether half or more of a partition's slots are being filled because their stores are gone.
fn has_lost_majority(topology: &Topology) -> bool {
    let n = N_DEFAULT.min(topology.replicas());
    topology.placement().iter().any(|(_, slots)| !Quorums::new(slots, n).can_accept(|_| true))
}
