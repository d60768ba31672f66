//! Mirrors of the workloads, which consumers keep through change feeds alone.
//!
//! A consumer polls random nodes during every episode, and loses some responses and acknowledgements. No key may go
//! back, and after the episode the mirror must equal the ledger. A feed that reports its expiry gets a new mirror.
//! Only an episode in which the operator gives up data may expire one.

use super::{
    Episode,
    ledger::{Key, Versions},
    node::Node,
    site::{CheckResult, LIVENESS_MAX, Site, eventually, failed, within},
    workloads::{BANK, Failure, KEYS, Workload, parse_key},
};
use crate::sim::combined::swarm::DataKind;
use rondel_core::{
    env::Rng,
    feed::{FeedDefinition, FeedError, Page, Poll, RawChange},
    proto::Msg,
    vnode::{Merged, State},
};
use std::{cell::Cell, collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// The longest pause between a consumer's polls.
const PAUSE_MAX: Duration = Duration::from_secs(6);

/// How a workload's keys appear in a feed.
pub(super) trait FeedSource {
    /// Returns the definition of a feed whose prefix is followed by the workload's keys.
    fn definition(&self) -> FeedDefinition;

    fn versions_in(&self, change: &RawChange) -> Result<Versions, Failure>;

    /// Whether `later` is the state `earlier` of the same key, or a successor of it.
    fn follows(&self, later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError>;
}

/// Whether merging `earlier` into `later` changes nothing, except that it restores history that was pruned in between.
pub(super) fn contains<V: State>(later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError> {
    let Some((held, incoming)) = later.item()?.zip(earlier.item()?) else { return Ok(false) };
    let merged = match V::merge(&held, &incoming) {
        Merged::Held => return Ok(true),
        Merged::Incoming => incoming,
        Merged::Both(item) => Msg::new(&item),
    };

    // A superseded value that has returned keeps its actor in `held`, and so is not mistaken for pruned history.
    let mut pruned = V::history(&merged);
    pruned.retain(|dot| V::forget(&held, &[*dot]).is_none());
    let merged = V::forget(&merged, &pruned).map_or(merged, |item| Msg::new(&item));

    Ok(V::digest(&later.key, &merged) == V::digest(&later.key, &held))
}

/// One workload's consumer, and its copy of the keys.
pub(super) struct Mirror {
    workload: Arc<dyn Workload>,
    rng: Rng,
    poll: Poll,
    keys: BTreeMap<Key, (RawChange, Versions)>,
    /// The first key that went back in this episode.
    regression: Option<String>,
}

impl Mirror {
    /// Creates feeds for a random half of the workloads that have one, so that runs also cover keys without a feed.
    pub(super) async fn create_some(site: &Site, mut rng: Rng) -> CheckResult<Vec<Self>> {
        if !site.run.scenario.has(DataKind::Feeds) {
            return Ok(Vec::new());
        }

        let mut sources: Vec<_> = site.run.workloads.iter().filter(|it| it.feed_source().is_some()).collect();
        rng.shuffle(&mut sources);

        let mut mirrors = Vec::new();
        for workload in &sources[..sources.len().div_ceil(2)] {
            mirrors.push(Self::create(site, Arc::clone(workload), rng.fork()).await?);
        }
        if let Some(bank) = site.bank().filter(|_| rng.chance(0.5)) {
            mirrors.push(Self::create(site, bank.workload(), rng.fork()).await?);
        }
        Ok(mirrors)
    }

    /// Polls until `is_over`.
    pub(super) async fn consume(&mut self, site: &Site, is_over: &Cell<bool>) -> CheckResult {
        while !is_over.get() {
            self.poll.limit = 1 + self.rng.index(KEYS as usize);
            self.poll.wait = Duration::from_secs(self.rng.chance(0.2).into());
            match self.next(site).await? {
                Ok(page) if self.rng.chance(0.9) => self.apply(site, page)?,
                _ => self.poll.cursor = None,
            }

            if self.rng.chance(0.1) {
                self.poll.receipts.clear();
            }
            site.run.control.sleep(self.rng.between(Duration::ZERO, site.run.pace.heavy(PAUSE_MAX))).await;
        }
        Ok(())
    }

    /// Drains the feed of a cluster that is at a checkpoint, and compares the mirror with the ledger.
    pub(super) async fn check(&mut self, site: &Site, episode: Episode, is_new_cluster: bool) -> CheckResult {
        let ended = match self.drain(site).await? {
            Some(FeedError::Expired { .. }) if gives_up_data(site, episode) => true,
            Some(FeedError::NotFound(_)) if is_new_cluster => true,
            Some(error) => return Err(self.describe(&error.to_string())),
            None => false,
        };
        if ended {
            let mirror = Self::create(site, self.workload.clone(), self.rng.fork()).await?;
            // A feed must expire before it delivers a key that has gone back.
            *self = Self { regression: self.regression.take(), ..mirror };
            self.drain(site).await?.map_or(Ok(()), |error| Err(self.describe(&error.to_string())))?;
        }

        if let Some(regression) = &self.regression {
            return Err(self.describe(regression));
        }
        for key in 0..KEYS {
            let expected = site.record(&self.workload, key, |record| record.checkpoint.clone());
            let found = self.keys.get(&key).map(|(_, versions)| versions.clone()).unwrap_or_default();
            if found != expected {
                return Err(self.describe(&format!("key {key} ends as {found:?}, not {expected:?}")));
            }
        }
        Ok(())
    }

    /// Replaces any earlier feed of the workload, and returns an empty mirror.
    async fn create(site: &Site, workload: Arc<dyn Workload>, rng: Rng) -> CheckResult<Self> {
        let profile = workload.profile();
        let mirror = Self { workload, rng, poll: Poll::default(), keys: BTreeMap::new(), regression: None };

        let feeds = site.first_node().await?.cluster.feeds();
        eventually(&site.run.control, async || {
            if let Ok(earlier) = feeds.get(profile.name) {
                earlier.delete().await.map_err(failed("deleting a feed"))?;
            }
            feeds.create(profile.name, &mirror.source().definition()).await.map_err(failed("creating a feed"))
        })
        .await?;
        Ok(mirror)
    }

    /// Polls until the feed has caught up, or returns the error that has ended it.
    async fn drain(&mut self, site: &Site) -> CheckResult<Option<FeedError>> {
        self.poll.limit = KEYS as usize;
        self.poll.wait = Duration::ZERO;

        eventually(&site.run.control, async || match self.next(site).await? {
            Ok(page) if page.is_caught_up => Ok(Ok(None)),
            Ok(page) => match self.apply(site, page) {
                Ok(()) => Err(self.describe("it never catches up")),
                Err(violation) => Ok(Err(violation)),
            },
            Err(FeedError::Unavailable(why)) => Err(self.describe(&why)),
            Err(ended) => Ok(Ok(Some(ended))),
        })
        .await?
    }

    /// Runs a poll as a task of a random node, so that it dies with the node.
    async fn next(&mut self, site: &Site) -> CheckResult<Result<Page, FeedError>> {
        let down = || Err(FeedError::Unavailable("the node is down".into()));
        let mut serving = site.cluster.nodes();
        serving.retain(|number| site.cluster.is_serving(*number) && !site.run.control.is_paused(*number));
        let node: Option<Arc<Node>> = self.rng.choose(&serving).and_then(|number| site.running(*number));
        let Some(node) = node else { return Ok(down()) };

        let feed = node.cluster.feeds().get(self.workload.profile().name);
        let mut poll = self.poll.clone();
        poll.n_vals = written_n_vals(&node.kv, &*self.workload);
        let (respond, response) = oneshot::channel();
        let page = async move { feed?.next(&poll).await };
        node.cluster.env().spawn("consumer", async move { drop(respond.send(page.await)) });

        let response = within(&site.run.control, LIVENESS_MAX, response).await;
        Ok(response.ok_or_else(|| self.describe("a node never responds"))?.unwrap_or_else(|_| down()))
    }

    fn apply(&mut self, site: &Site, page: Page) -> CheckResult {
        self.poll.cursor = Some(page.cursor);
        self.poll.receipts = page.changes.iter().map(|change| change.receipt.clone()).collect();

        for change in page.changes {
            let wrong = |failure| self.describe(&format!("{failure:?}"));
            let key = parse_key(&change.key[self.source().definition().prefix.len()..]).map_err(wrong)?;
            let versions = self.source().versions_in(&change).map_err(wrong)?;
            site.run.control.note(&self.describe(&format!("key {key} is {versions:?}")));
            if self.workload.profile().name == BANK {
                site.ledger().bank.observe(key, &versions, site.run.control.elapsed());
            }

            // A key whose tombstone was collected begins a new history.
            let is_forgotten =
                |versions: &Versions| versions.is_empty() && site.run.scenario.collects_tombstones;
            if let Some((earlier, before)) = self.keys.get(&key).filter(|(_, before)| !is_forgotten(before))
                && !self.source().follows(&change, earlier).map_err(failed("decoding a change"))?
            {
                let now = site.run.control.elapsed();
                self.regression.get_or_insert(format!(
                    "at {now:.3?}, key {key} went back from {before:?} to {versions:?}"
                ));
            }
            self.keys.insert(key, (change, versions));
        }
        Ok(())
    }

    fn source(&self) -> &dyn FeedSource {
        self.workload.feed_source().expect("only workloads with a feed have a mirror")
    }

    fn describe(&self, problem: &str) -> String {
        format!("in the feed of `{}`, {problem}", self.workload.profile().name)
    }
}

/// Returns the replication factors that a workload's keys may have, as the product's consumers compute them.
pub(super) fn written_n_vals(kv: &rondel_kv::Client, workload: &dyn Workload) -> Option<RangeInclusive<u8>> {
    kv.buckets().written_n_vals(&workload.profile().bucket()?).ok()
}

pub(super) fn gives_up_data(site: &Site, episode: Episode) -> bool {
    match episode {
        Episode::LoseRange | Episode::LoseMajority | Episode::Recover | Episode::UnwitnessedRollback => true,
        // Runs without registers have a bucket with one replica, whose loss the operator accepts.
        Episode::WitnessedRollback => !site.run.scenario.has_registers,
        _ => false,
    }
}
