//! The oracle of latency: from the very instant of one fault or operation, requests succeed, and succeed quickly.
//!
//! Every run of the whole product plays one or two [`Story`]s in a settled cluster. Each of their [`Event`]s is
//! surrounded by open-loop [`traffic`] through the nodes that it leaves healthy. An event impairs at most one node or
//! link, so every quorum of a majority stays healthy, and the [`promise`] applies to every request.

mod counts;
mod large_siblings;
mod promise;
mod traffic;

pub(crate) use counts::LatencyCounts;

use super::cuts::enable_transactions;
use crate::sim::combined::{
    backup::Backup,
    driver::Driver,
    site::{CheckResult, LIVENESS_MAX, Site, failed, poll_until_ok, within},
    swarm::Knob,
};
use futures_util::future::try_join;
use promise::Event;
use rondel_core::testing::Link;
use std::time::Duration;
use tokio::sync::Notify;
use traffic::{Traffic, Window};

/// The mean gaps between requests. With long ones, an entry node has not talked to the victim lately.
const GAPS_MS: [u64; 6] = [3, 10, 30, 100, 200, 400];
/// The chance that a run plays a second story.
const SECOND_STORY_CHANCE: f64 = 0.3;
/// Until then, the return of a node and the next event are two faults: nobody knows yet which hints that node holds.
const GOSSIP_SETTLES: Duration = Duration::from_secs(2);
/// Too short for the failure detector, and for some seeds long enough for the node to notice its stall.
const SHORT_OUTAGE_MAX: Duration = Duration::from_millis(1_500);
/// How long each sync of a hung disk takes: shorter or longer than a node needs to report the hang.
const HANGS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(12)];
/// How soon the operator sees that a node is ready, or may stop.
const WATCH_EVERY: Duration = Duration::from_millis(5);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// A series of events that leaves the cluster whole again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Story {
    Crash,
    Restart,
    /// A killed node starts again before it is marked down.
    QuickRestart,
    /// A node returns, and another is killed as soon as `may-stop` agrees.
    ReturnAndCrash,
    ShortPause,
    LongPause,
    Isolation,
    CutLink,
    CutDirection,
    HungDisk,
    JoinAndLeave,
    Backup,
}

impl Story {
    const ALL: [Self; 12] = [
        Self::Crash,
        Self::Restart,
        Self::QuickRestart,
        Self::ReturnAndCrash,
        Self::ShortPause,
        Self::LongPause,
        Self::Isolation,
        Self::CutLink,
        Self::CutDirection,
        Self::HungDisk,
        Self::JoinAndLeave,
        Self::Backup,
    ];

    /// Consecutive seeds take the stories in turn, so that a short sweep has all of them.
    fn of_seed(seed: u64) -> Self {
        let turn = seed % Self::ALL.len() as u64;
        Self::ALL[usize::try_from(turn).expect("the list is short")]
    }
}

impl Driver {
    /// Plays the stories of the run's seed, and lets the cluster settle after each.
    pub(in crate::sim::combined) async fn check_latency(&mut self) -> CheckResult {
        // A full store refuses writes without any fault, and the bounds are for one data center.
        let swarm = &self.run.scenario.swarm;
        if swarm.may_fill_stores() || swarm.knobs.is_on(Knob::DistanceMs) {
            return Ok(());
        }

        let site = self.site.clone();
        site.restore_machines();
        enable_transactions(&site).await?;
        for (workload, key) in site.run.keys() {
            let now = self.control.elapsed();
            site.record(workload, key, |record| _ = record.contended_since.get_or_insert(now));
        }

        let mut stories = vec![Story::of_seed(self.run.plan.seed)];
        if self.rng.chance(SECOND_STORY_CHANCE) {
            stories.push(self.pick(&Story::ALL));
        }
        let gap = Duration::from_millis(self.pick(&GAPS_MS));
        let traffic = Traffic::new(&site, gap, self.rng.fork());

        for story in stories {
            site.until_all_may_stop().await?;
            let played = Box::pin(self.play_story(story, &traffic)).await;
            self.latency_counts = traffic.counts();
            played.map_err(|violation| format!("in {story:?}, with gaps of {gap:?}: {violation}"))?;
            site.settle().await.map_err(|violation| format!("after {story:?}: {violation}"))?;
        }
        Ok(())
    }

    async fn play_story(&mut self, story: Story, traffic: &Traffic<'_>) -> CheckResult {
        let site = self.site.clone();
        let cluster = &site.cluster;
        let control = &site.run.control;
        let nodes = self.shuffled_nodes();
        let victim = nodes[0];
        let other = nodes[1];
        let spare_victim = |event| Window::new(event, &nodes[1..]);
        control.note(&format!("{story:?} of node {victim}, and then node {other}"));

        match story {
            Story::Crash | Story::Restart => {
                take_down(&site, traffic, victim, story == Story::Crash).await?;
                bring_up(&site, traffic, victim).await
            }
            Story::QuickRestart => {
                let length = self.rng.between(Duration::ZERO, SHORT_OUTAGE_MAX);
                let restart = async {
                    cluster.kill(victim);
                    control.sleep(length).await;
                    cluster.start(victim);
                };
                bring_up_with(&site, traffic, victim, Event::Kill, restart).await
            }
            Story::ReturnAndCrash => {
                take_down(&site, traffic, victim, self.rng.chance(0.5)).await?;
                return_and_crash(&site, traffic, victim, other).await?;
                bring_up(&site, traffic, other).await
            }
            Story::ShortPause => {
                let length = self.rng.between(Duration::ZERO, SHORT_OUTAGE_MAX);
                let pause = async {
                    cluster.pause(victim);
                    control.sleep(length).await;
                    cluster.resume(victim);
                    Ok(())
                };
                traffic.during(spare_victim(Event::Pause), pause).await
            }
            Story::LongPause => {
                traffic.around(spare_victim(Event::Pause), || cluster.pause(victim)).await?;
                traffic.around(spare_victim(Event::Resume), || cluster.resume(victim)).await
            }
            Story::Isolation => {
                traffic.around(spare_victim(Event::Isolate), || cluster.isolate(victim)).await?;
                traffic.around(spare_victim(Event::Heal), || cluster.heal()).await
            }
            Story::CutLink | Story::CutDirection => {
                let cut = || match story {
                    Story::CutLink => control.net().isolate(victim, [other]),
                    _ => control.net().cut(victim, other),
                };
                traffic.around(Window::new(Event::Cut, &nodes), cut).await?;
                traffic.around(Window::new(Event::Heal, &nodes), || cluster.heal()).await
            }
            Story::HungDisk => {
                let length = self.pick(&HANGS);
                let hang = async {
                    control.disk(victim).set_sync_delay(length);
                    control.sleep(length).await;
                    control.disk(victim).set_sync_delay(Duration::ZERO);
                    Ok(())
                };
                traffic.during(spare_victim(Event::HangDisk), hang).await?;

                // The last sync that hangs may have begun just now.
                control.sleep(length).await;
                Ok(())
            }
            Story::JoinAndLeave => {
                traffic.during(Window::new(Event::Join, &nodes), self.grow()).await?;
                let stayers = site.all_but(&[victim]);
                traffic.during(Window::new(Event::Leave, &stayers), decommission(&site, victim)).await
            }
            Story::Backup => {
                let node = site.node(victim).await?;
                let backup = async { Box::pin(Backup::create(&site, &node, false)).await.map(drop) };
                traffic.during(Window::new(Event::Backup, &nodes), backup).await
            }
        }
    }

    /// Adds a member, and waits until it has its slots.
    async fn grow(&mut self) -> CheckResult {
        self.join().await?;
        self.commit().await?;

        let operator = self.site.first_node().await?;
        poll_until_ok(&self.control, ASK_EVERY, LIVENESS_MAX, async || {
            let partitions = operator.cluster.ring().map(|ring| ring.partitions).unwrap_or_default();
            let is_moving = partitions.iter().flatten().any(|slot| slot.next.is_some());
            if is_moving { Err("slots do not move".into()) } else { Ok(()) }
        })
        .await
    }
}

impl Site {
    /// Undoes what the knobs have done to the network and the threads.
    fn restore_machines(&self) {
        let control = &self.run.control;
        control.let_threads_stand_still(0);
        control.net().set_links(Link::default());

        for from in self.cluster.nodes() {
            for to in self.all_but(&[from]) {
                control.net().set_link(from, to, Link::default());
            }
        }
    }

    /// Waits until the cluster can spare any one node. A healed link, for example, is relayed for some more seconds.
    async fn until_all_may_stop(&self) -> CheckResult {
        let operator = self.first_node().await?.cluster.clone();
        for node in self.cluster.nodes() {
            let member = self.node(node).await?.cluster.node();
            poll_until_ok(&self.run.control, ASK_EVERY, LIVENESS_MAX, async || {
                operator.operator().may_stop(member).await.map_err(failed("may-stop"))
            })
            .await?;
        }

        self.run.control.sleep(GOSSIP_SETTLES).await;
        Ok(())
    }

    async fn until_ready(&self, node: u32) -> CheckResult {
        poll_until_ok(&self.run.control, WATCH_EVERY, LIVENESS_MAX, async || {
            self.cluster
                .is_serving(node)
                .then_some(())
                .ok_or_else(|| format!("node {node} does not get ready"))
        })
        .await
    }
}

/// Kills a node, or stops it gracefully.
async fn take_down(site: &Site, traffic: &Traffic<'_>, node: u32, is_crash: bool) -> CheckResult {
    let others = site.all_but(&[node]);
    if is_crash {
        return traffic.around(Window::new(Event::Kill, &others), || site.cluster.kill(node)).await;
    }

    let stop = async {
        site.stop(&[node]).await;
        Ok(())
    };
    traffic.during(Window::new(Event::Stop, &others), stop).await
}

/// Starts the only node that is down.
async fn bring_up(site: &Site, traffic: &Traffic<'_>, node: u32) -> CheckResult {
    bring_up_with(site, traffic, node, Event::Start, async { site.cluster.start(node) }).await
}

/// Performs an event that starts `node`. From the instant at which that is ready, it gets requests, and all owners must answer.
async fn bring_up_with(
    site: &Site,
    traffic: &Traffic<'_>,
    node: u32,
    event: Event,
    start: impl Future<Output = ()>,
) -> CheckResult {
    let is_ready = Notify::new();
    let start = async {
        start.await;
        site.until_ready(node).await.map(|()| is_ready.notify_one())
    };
    let ready = async {
        is_ready.notified().await;
        traffic.after(Window::new(Event::Ready, &site.cluster.nodes())).await
    };

    let others = site.all_but(&[node]);
    try_join(traffic.until_end_of(Window::new(event, &others), start), ready).await.map(drop)
}

/// Starts `returning`, and kills `victim` as soon as `may-stop` agrees.
async fn return_and_crash(site: &Site, traffic: &Traffic<'_>, returning: u32, victim: u32) -> CheckResult {
    let operator = site.node(victim).await?.cluster.clone();
    let handover = async {
        site.cluster.start(returning);
        site.until_ready(returning).await?;
        poll_until_ok(&site.run.control, ASK_EVERY, LIVENESS_MAX, async || {
            operator.operator().may_stop(operator.node()).await.map_err(failed("may-stop"))
        })
        .await
    };
    traffic.until_end_of(Window::new(Event::Start, &site.all_but(&[returning, victim])), handover).await?;

    site.cluster.kill(victim);
    traffic.after(Window::new(Event::KillAfterReturn, &site.all_but(&[victim]))).await
}

async fn decommission(site: &Site, node: u32) -> CheckResult {
    let control = &site.run.control;
    poll_until_ok(control, ASK_EVERY, LIVENESS_MAX, async || {
        site.cluster.leave(node).await.map_err(failed("a leave"))
    })
    .await?;

    let left = within(control, LIVENESS_MAX, site.cluster.left(node)).await;
    left.ok_or_else(|| format!("node {node} does not leave"))
}
