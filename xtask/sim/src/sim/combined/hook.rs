//! A copy of one workload that the nodes keep through a pushed feed, as a durable hook or a webhook does.
//!
//! Each call overwrites the copy. Some take effect late, also after their node has given up or died. After each episode
//! the copy must become equal to the ledger, and so must a second one that keeps each key's highest sequence.

use super::{
    Episode,
    feeds::{FeedSource, gives_up_data, written_n_vals},
    ledger::{Key, Versions},
    node::Node,
    site::{CheckResult, Run, Site, eventually, failed},
    workloads::{KEYS, Workload, parse_key},
};
use crate::sim::combined::swarm::DataKind;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rondel_core::{
    env::{Env, Rng},
    feed::{ChangeConsumer, DeliveryError, FeedState, Poll, RawChange},
    testing::Control,
    vnode::BoxError,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::oneshot;

const FEED: &str = "hook";
/// The share of calls that are slow. The caller of every other one gets no answer.
const SLOW_CHANCE: f64 = 0.06;
/// Less than the grace period of a call.
const SLOW_MAX: Duration = Duration::from_secs(20);
/// How long a call stays in its node, where a pause can hold it.
const DEPARTURE_MAX: Duration = Duration::from_millis(300);

/// The hook of one cluster.
pub(super) struct Hook {
    control: Control,
    workload: Arc<dyn Workload>,
    rng: Mutex<Rng>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Copies {
    /// The feed whose calls count. `None` until it is created.
    feed: Option<u64>,
    overwritten: BTreeMap<Key, Versions>,
    ordered: BTreeMap<Key, (u64, Versions)>,
    /// The calls that have left their node, and have yet to take effect.
    in_flight: usize,
    /// Whether all calls are quick, so that a check can end.
    is_calm: bool,
    violation: Option<String>,
}

/// One process's consumer of one feed.
struct Caller {
    hook: Arc<Hook>,
    env: Env,
    kv: rondel_kv::Client,
    feed: u64,
}

impl Hook {
    /// Returns the hook for a new cluster, if the run has one.
    pub(super) fn new(run: &Run) -> Option<Arc<Self>> {
        let mut rng = run.scenario.has(DataKind::Hook).then(|| run.control.rng("hook"))?;
        let sources: Vec<_> = run.workloads.iter().filter(|it| it.feed_source().is_some()).collect();
        let workload = Arc::clone(rng.choose(&sources)?);
        Some(Arc::new(Self {
            control: run.control.clone(),
            workload,
            rng: Mutex::new(rng),
            copies: Mutex::default(),
        }))
    }

    /// Makes a new process consume the feed whenever it is active.
    pub(super) fn attach(self: &Arc<Self>, node: &Node) {
        let hook = self.clone();
        let env = node.cluster.env().clone();
        let feeds = node.cluster.feeds();
        let kv = node.kv.clone();

        node.cluster.env().spawn("hook", async move {
            loop {
                let current = hook.copies.lock().feed;
                if let Some(feed) = feeds.get(FEED).ok().filter(|feed| Some(feed.id()) == current) {
                    let caller =
                        Caller { hook: hook.clone(), env: env.clone(), kv: kv.clone(), feed: feed.id() };
                    feed.deliver_to(&caller).await;
                }
                env.sleep(Duration::from_secs(1)).await;
            }
        });
    }

    async fn check(&self, site: &Site, episode: Option<Episode>) -> CheckResult {
        let node = site.first_node().await?;
        let is_new_cluster = self.copies.lock().feed.is_none();
        match node.cluster.feeds().get(FEED).map(|feed| feed.state()) {
            _ if is_new_cluster => self.create_feed(&node).await?,
            Ok(FeedState::Active) => {}
            Ok(FeedState::Expired { .. }) if episode.is_some_and(|it| gives_up_data(site, it)) => {
                self.create_feed(&node).await?;
            }
            state => return Err(format!("the feed is {state:?}")),
        }

        self.copies.lock().is_calm = true;
        eventually(&self.control, async || self.compare(site)).await?;
        self.copies.lock().is_calm = false;
        Ok(())
    }

    async fn create_feed(&self, node: &Node) -> CheckResult {
        let feeds = node.cluster.feeds();
        let feed = eventually(&self.control, async || {
            node.cluster.enable_call_logs().await.map_err(failed("enabling call logs"))?;
            if let Ok(earlier) = feeds.get(FEED) {
                earlier.delete().await.map_err(failed("deleting the feed"))?;
            }
            feeds.create(FEED, &self.source().definition()).await.map_err(failed("creating the feed"))?;
            feeds.get(FEED).map_err(failed("finding the feed"))
        })
        .await?;

        *self.copies.lock() = Copies { feed: Some(feed.id()), ..Copies::default() };
        Ok(())
    }

    fn compare(&self, site: &Site) -> CheckResult {
        let copies = self.copies.lock();
        copies.violation.clone().map_or(Ok(()), Err)?;
        if copies.in_flight > 0 {
            return Err("a call never takes effect".into());
        }

        for key in 0..KEYS {
            let expected = site.record(&self.workload, key, |record| record.checkpoint.clone());
            let found =
                [copies.overwritten.get(&key), copies.ordered.get(&key).map(|(_, versions)| versions)];
            if found.iter().any(|versions| versions.cloned().unwrap_or_default() != expected) {
                return Err(format!(
                    "key {key} ends as {found:?} (overwritten, by sequence), not {expected:?}"
                ));
            }
        }
        Ok(())
    }

    fn decode(&self, change: &RawChange) -> CheckResult<(Key, u64, Versions)> {
        let wrong = |failure| format!("{failure:?}");
        let key = parse_key(&change.key[self.source().definition().prefix.len()..]).map_err(wrong)?;
        let sequence = change.sequence.ok_or("a call has no sequence")?;

        // A repair delivers a key whose tombstone was collected without an item.
        let has_item = change.bytes() > change.key.len();
        Ok((
            key,
            sequence,
            if has_item { self.source().versions_in(change).map_err(wrong)? } else { Versions::new() },
        ))
    }

    fn land(&self, feed: u64, change: &RawChange) {
        let mut copies = self.copies.lock();
        if copies.feed != Some(feed) {
            return;
        }
        copies.in_flight -= 1;

        match self.decode(change) {
            Ok((key, sequence, versions)) => {
                self.control.note(&format!("hook: call {sequence} sets key {key} to {versions:?}"));
                copies.overwritten.insert(key, versions.clone());
                if copies.ordered.get(&key).is_none_or(|(held, _)| *held < sequence) {
                    copies.ordered.insert(key, (sequence, versions));
                }
            }
            Err(violation) => copies.violation = Some(violation),
        }
    }

    fn source(&self) -> &dyn FeedSource {
        self.workload.feed_source().expect("the workload was chosen for its feed")
    }
}

impl Site {
    /// Checks the hook's copies, if the run has a hook, at the checkpoint after an episode. The first check creates them.
    pub(super) async fn check_hook(&self, episode: Option<Episode>) -> CheckResult {
        let Some(hook) = &self.hook else { return Ok(()) };
        let describe = |problem| format!("in the hook of `{}`, {problem}", hook.workload.profile().name);
        Box::pin(hook.check(self, episode)).await.map_err(describe)
    }
}

impl ChangeConsumer for Caller {
    fn backoff_max(&self) -> Duration {
        SLOW_MAX
    }

    fn prepare(&self, poll: &mut Poll) -> Result<(), BoxError> {
        poll.n_vals = written_n_vals(&self.kv, &*self.hook.workload);
        Ok(())
    }

    fn deliver<'a>(&'a self, changes: &'a [RawChange]) -> BoxFuture<'a, Result<(), DeliveryError>> {
        Box::pin(async move {
            let mut rng = self.hook.rng.lock().fork();
            self.env.sleep(rng.between(Duration::ZERO, DEPARTURE_MAX)).await;

            let is_slow = rng.chance(SLOW_CHANCE) && !self.hook.copies.lock().is_calm;
            let delay = if is_slow { rng.between(Duration::ZERO, SLOW_MAX) } else { Duration::ZERO };
            let answer = self.send(changes[0].clone(), delay);
            if is_slow && rng.chance(0.5) {
                return Err(DeliveryError::unknown("the connection is lost"));
            }
            answer.await.map_err(DeliveryError::unknown)
        })
    }
}

impl Caller {
    /// Lets a call take effect after `delay`, whatever happens to this node.
    fn send(&self, change: RawChange, delay: Duration) -> oneshot::Receiver<()> {
        let (respond, answer) = oneshot::channel();
        let hook = self.hook.clone();
        let feed = self.feed;

        let mut copies = self.hook.copies.lock();
        copies.in_flight += usize::from(copies.feed == Some(feed));
        drop(copies);

        self.hook.control.spawn("call", async move {
            hook.control.sleep(delay).await;
            hook.land(feed, &change);
            let _ = respond.send(());
        });
        answer
    }
}
