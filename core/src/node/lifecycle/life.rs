//! Node lifecycle: the single task that moves a node from `Starting` to `Stopped`.
//!
//! Events that affect the lifecycle arise in many places: a newer cluster state, a failed store, a peer that knows a
//! later run of this node. They are only reported to [`Life`], which wakes the task. Each startup step therefore runs
//! once and to completion, and state transitions never race.

use super::rollback::LookBack;
use crate::{
    cause::Cause,
    consensus::DecidedState,
    handoff::{hinted, stateful},
    node::{Node, NodeState},
    topology::Topology,
};
use futures_util::future::{Either, pending, select};
use rondel_proto::id::NodeId;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long a node warms up at most. It waits for a majority of the members and for their reports of hints, and then
/// accepts requests without them.
const MEETING_MAX: Duration = Duration::from_secs(5);
/// The polling and gossip interval while the node warms up.
pub(crate) const MEETING_STEP: Duration = Duration::from_millis(100);
/// How often a running node checks whether peers have reported a rollback of its data.
const LOOK_BACK_EVERY: Duration = Duration::from_secs(1);
/// The retry interval of the stale replica check while no peer has answered.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How long shutdown waits for tasks to finish and for singletons to release their leases.
const SHUTDOWN_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long shutdown first waits for the turns of entities, which may take a minute.
const TURNS_DELAY_MAX: Duration = Duration::from_secs(62);

/// The inputs of the lifecycle task. All of them are monotonic.
#[derive(Default)]
pub(crate) struct Life {
    /// The newest cluster state.
    decided: watch::Sender<Option<Arc<DecidedState>>>,
    /// Why the node must go out of service. The first reason is kept.
    fault: watch::Sender<Option<String>>,
    /// The node was forcibly removed while it was down.
    is_removed: watch::Sender<bool>,
    /// The removed node has finished handing off its data.
    has_handed_over: watch::Sender<bool>,
    /// The background tasks have started.
    works: AtomicBool,
    /// Shutdown was requested.
    stops: watch::Sender<bool>,
    /// Has a receiver for each piece of work that shutdown waits for.
    delays: watch::Sender<()>,
    /// Has a receiver for each shard whose entities may have running turns.
    turn_delays: watch::Sender<()>,
    /// Shutdown is complete.
    ended: watch::Sender<bool>,
}

impl Life {
    /// Reports a newer cluster state.
    pub(crate) fn decided(&self, state: &Arc<DecidedState>) {
        self.decided.send_replace(Some(state.clone()));
    }

    /// Whether the background tasks have started.
    pub(crate) fn works(&self) -> bool {
        self.works.load(Ordering::Relaxed)
    }

    /// Whether shutdown was requested.
    pub(crate) fn stops(&self) -> bool {
        *self.stops.borrow()
    }

    /// Records a reason to go out of service. Returns true if it is the first, and the node is not shutting down.
    fn fault(&self, why: &str) -> bool {
        let stops = self.stops();
        self.fault.send_if_modified(|fault| {
            let is_first = fault.is_none() && !stops;
            if is_first {
                *fault = Some(why.to_owned());
            }
            is_first
        })
    }
}

impl crate::node::Cluster {
    /// Waits until a forcibly removed node has handed off the writes that only it has. Returns at once on any other
    /// node.
    ///
    /// A program that exits when [`serving`](Self::serving) fails should wait for this first.
    pub async fn handed_over(&self) {
        let life = &self.0.life;
        if *life.is_removed.borrow() {
            until(&life.has_handed_over, |is_done| *is_done).await;
        }
    }

    /// Keeps the node serving after a request to shut down, until the result is dropped or [`SHUTDOWN_DELAY_MAX`] has passed.
    pub(crate) fn delay_shutdown(&self) -> watch::Receiver<()> {
        self.0.life.delays.subscribe()
    }

    /// As [`Self::delay_shutdown`], for up to [`TURNS_DELAY_MAX`] before that delay begins.
    pub(crate) fn delay_shutdown_for_turns(&self) -> watch::Receiver<()> {
        self.0.life.turn_delays.subscribe()
    }

    /// Whether the node is shutting down, out of service or decommissioned.
    pub(crate) fn is_stopping(&self) -> bool {
        self.0.life.stops() || self.0.life.fault.borrow().is_some() || *self.0.shared.lifecycle.left.borrow()
    }

    /// Runs `work`. Drops it and returns `None` once the node is shutting down, out of service or decommissioned.
    pub(crate) async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = until(&self.0.life.stops, |stops| *stops) => None,
            _ = until(&self.0.life.fault, Option::is_some) => None,
            () = self.left() => None,
            output = work => Some(output),
        }
    }
}

/// Signals the end of the lifecycle task when dropped, however the task ended.
struct End(Arc<Node>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.life.ended.send_replace(true);
    }
}

/// Waits until the watched value satisfies `is_it`. Never returns if the channel closes first.
async fn until<T: Clone>(watched: &watch::Sender<T>, is_it: impl Fn(&T) -> bool) -> T {
    match watched.subscribe().wait_for(is_it).await.map(|value| value.clone()) {
        Ok(value) => value,
        Err(_) => pending().await,
    }
}

/// Inputs to the lifecycle task.
impl Node {
    /// Takes the node out of service permanently, because its durable state can't be relied on.
    pub(crate) fn fail(&self, why: &str) {
        if self.life.fault(why) {
            self.shared.withdraw();
            tracing::error!(node = %self.shared.me, why, "the node is going out of service");
        }
    }

    /// Takes the node out of service because it was forcibly removed. It may hold writes that the members lack.
    pub(crate) fn fail_as_removed(&self) {
        self.life.is_removed.send_replace(true);
        self.fail(&format!(
            "{} of its cluster: it was removed while it was unreachable. It \
             hands off the writes that only it has, as long as the other members wait for them; the rest \
             is in its data directory, which `rondel repair salvage` can read. To let it join again, start \
             it with an empty one and a new join token",
            Cause::Removed
        ));
    }

    /// Handles two processes that use the identity `whose`. `boot` is the boot number of the other run, if known.
    pub(crate) fn on_clash(self: &Arc<Self>, whose: NodeId, boot: u64) {
        if whose == self.shared.me {
            self.consensus.eligibility.set_duplicate();
            self.fail(
                "the other members know a later run of this node. Either another process runs on a copy of \
                 its data directory: stop both, and start the one whose data is to stay. Or the directory \
                 was restored from an older copy: start the node again, and it is rebuilt from the other \
                 replicas",
            );
            let (node, data) = (self.clone(), self.data.clone());
            self.shared.env.spawn("pass-boot", async move {
                // The other run may have voted, and the next start would not notice that by itself.
                if node.become_unconfirmed().await
                    && let Ok(Err(error)) = node.shared.env.block(move || data.pass_boot(boot)).await
                {
                    tracing::warn!(%error, "the next start may also be rejected as an older incarnation");
                }
            });
        } else {
            let name =
                self.shared.topology().and_then(|topology| Some(topology.members.get(&whose)?.name.clone()));
            tracing::error!(
                node = %whose,
                name,
                "two processes claim to be this member: one of them runs on a copy of the other's data directory; stop \
                 both, and start the one whose data is to stay"
            );
        }
    }

    /// Stops the node, and waits until everything is closed.
    pub(crate) async fn shutdown(&self) {
        self.life.stops.send_replace(true);
        until(&self.life.ended, |ended| *ended).await;
    }
}

/// The lifecycle task.
impl Node {
    pub(crate) async fn run_life(self: Arc<Self>) {
        let end = End(self);
        let node = &end.0;
        let stops = until(&node.life.stops, |stops| *stops);
        if let Either::Right(_) = select(pin!(stops), pin!(node.live())).await {
            return;
        }
        if !node.life.turn_delays.is_closed() {
            let _ = node.shared.env.timeout(TURNS_DELAY_MAX, node.life.turn_delays.closed()).await;
        }
        if !node.life.delays.is_closed() {
            let _ = node.shared.env.timeout(SHUTDOWN_DELAY_MAX, node.life.delays.closed()).await;
        }

        let peers = node.stop_coordinating().await;
        node.enter(NodeState::Stopped);
        node.drain_peers(peers).await;
        node.close().await;
    }

    /// Runs the node until it must go out of service, and then waits for shutdown.
    async fn live(self: &Arc<Self>) {
        let env = &self.shared.env;
        let serving = env.worker("lifecycle").run_essential(async { self.fail(&self.serve().await) });
        tokio::select! {
            biased;
            panic = env.essential_panic() => self.fail_after_panic(&panic),
            _ = until(&self.life.fault, Option::is_some) => {}
            Err(panic) = serving => self.fail_after_panic(&panic),
        }

        let why = self.life.fault.borrow().clone().unwrap_or_default();
        self.enter(NodeState::Failed(why));
        self.health.listen(false);
        self.shared.peers.gossip_due.notify_one();
        until(&self.life.is_removed, |is_removed| *is_removed).await;
        self.hand_over().await;
        self.life.has_handed_over.send_replace(true);
        pending().await
    }

    /// Starts up and serves. Returns only with a reason to go out of service.
    async fn serve(self: &Arc<Self>) -> String {
        let topology = match self.taken_in().await {
            Ok(topology) => topology,
            Err(why) => return why,
        };
        let mut past = LookBack::default();
        let prepared = self.prepare(&mut past, &topology);
        if let Either::Left((why, _)) = select(pin!(self.shut_out()), pin!(prepared)).await {
            return why;
        }
        let needed = topology.members.len() / 2 + 1;
        self.enter(NodeState::Meeting { present: 1, needed });
        self.life.works.store(true, Ordering::Relaxed);
        self.start_data_workers();
        self.shared.peers.gossip_due.notify_one();
        let served = async {
            self.meet(&topology, needed).await;
            self.announce_service().await;
            self.enter(NodeState::Serving);
            tracing::info!(node = %self.shared.me, name = self.name, epoch = %topology.epoch, "the node serves");
            pending().await
        };
        select(pin!(self.keep_looking_back(past)), pin!(served)).await.factor_first().0
    }

    /// Waits until the cluster is formed. Fails if this node is not a member.
    async fn taken_in(&self) -> Result<Arc<Topology>, String> {
        let mut decided = self.life.decided.subscribe();
        loop {
            let state = decided.borrow_and_update().clone();
            if let Some(topology) = self.shared.topology() {
                return self.is_member(&topology).map(|()| topology);
            }
            if let Some(state) = state {
                let present = state.topology.members.len();
                let needed = usize::from(state.topology.founders);
                self.enter(NodeState::Forming { present, needed });
            }
            if decided.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Waits until the cluster state no longer has this node as a member, and returns the reason.
    async fn shut_out(&self) -> String {
        let mut decided = self.life.decided.subscribe();
        loop {
            if let Some(Err(why)) = self.shared.topology().map(|topology| self.is_member(&topology)) {
                return why;
            }
            if decided.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    fn is_member(&self, topology: &Topology) -> Result<(), String> {
        match topology.members.get(&self.shared.me) {
            Some(member) if member.occupant == topology.me() => Ok(()),
            Some(_) => Err("this node's store is not the one that the cluster knows: it was emptied or \
             replaced. Start it under its old name with an empty data directory and a new join token: it \
             is rebuilt from the other replicas"
                .into()),
            None => Err(format!("{} of the cluster: give it an empty data directory", Cause::Removed)),
        }
    }

    /// Counts the local hints before the count is gossiped, and runs the rollback and stale replica checks.
    async fn prepare(self: &Arc<Self>, past: &mut LookBack, topology: &Arc<Topology>) {
        hinted::count(&self.shared, topology).await;
        stateful::hints::count(&self.shared, topology).await;
        self.look_back(past, topology).await;
        self.pass_gate(topology).await;
    }

    /// Warms up, for at most `MEETING_MAX` since peers may be down.
    ///
    /// Waits for a majority of the members, so that this node does not acknowledge writes alone merely because it has
    /// not heard from the others. Also waits until it knows which nodes hold hints for it, so that a rolling restart
    /// can move on to the next node without failed reads, and for the voters' time, since its own clock may be wrong.
    /// Last, it waits for the entries that it has missed, which may revoke access or pause a link.
    async fn meet(&self, topology: &Topology, needed: usize) {
        let (until, mut are_enough) = (self.shared.env.now() + MEETING_MAX, false);
        while self.shared.env.now() < until {
            let peers = self.shared.peers();
            let serves = |node: &NodeId| {
                *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up && peer.heard.is_some())
            };
            let present = topology.members.keys().filter(|node| serves(node)).count();
            are_enough = present >= needed;
            let knows_its_data =
                !self.shared.handoff.missed_writes.is_unsure() && !self.shared.memory.has_gaps();
            let is_behind =
                peers.iter().any(|(node, peer)| peer.up && self.health.is_ahead(&self.shared, *node));
            if are_enough && self.time.has_heard_majority() && knows_its_data && !is_behind {
                return;
            }
            self.enter(NodeState::Meeting { present, needed });
            self.shared.env.sleep(MEETING_STEP).await;
        }
        if !are_enough {
            tracing::warn!(node = %self.shared.me, "too few members answer: serving without them");
        }
    }

    /// Tells the peers that this node serves. One that has its earlier facts would count it as down until further gossip.
    async fn announce_service(&self) {
        let mut peers = Vec::from_iter(self.shared.peers().keys().copied());
        // New connections would slow the start of a large cluster.
        peers.retain(|peer| self.shared.transport.is_direct(*peer));
        self.announce(peers).await;
    }

    /// Continues the rollback and stale replica checks while the node serves. Returns the reason if its data proves
    /// stale.
    async fn keep_looking_back(&self, mut past: LookBack) -> String {
        loop {
            if self.shared.gc.progress.is_in_doubt() {
                self.ask_in_doubt().await;
            }
            if let Some(why) = self.has_old_copy() {
                return why;
            }
            self.look_back_again(&mut past).await;
            match self.shared.gc.progress.is_in_doubt() {
                true => self.shared.env.sleep(ASK_AGAIN).await,
                false => self.shared.env.sleep_to_tick(LOOK_BACK_EVERY).await,
            }
        }
    }

    fn enter(&self, state: NodeState) {
        self.shared.lifecycle.state.send_if_modified(|now| {
            let changes = *now != state;
            *now = state;
            changes
        });
    }
}
