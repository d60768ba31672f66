//! The life of a node: one task, from `Starting` to `Stopped`, that alone changes the node's state.
//!
//! A node learns what concerns its state in many places: a newer decided state, a store that has failed, members that know
//! a later run of it. All of them only tell [`Life`], which wakes the task. So each step of a start is taken once and to its
//! end, whatever is learnt meanwhile, and no two conclusions overtake each other.

use super::{Node, NodeState, rollback::LookBack};
use crate::{
    anti_entropy::exchange,
    gc::tombstones,
    handoff::{hinted, ownership, refill},
    maintenance::{expired, reindex, timers},
    sequence::DecidedState,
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

/// How long a node that is ready waits for a majority of the members, and for what they keep for it, before it takes
/// requests without that.
const MEETING_MAX: Duration = Duration::from_secs(5);
/// How often it looks, and tells the others that it is there.
pub(super) const MEETING_STEP: Duration = Duration::from_millis(100);
/// How often a node that serves looks whether others have said that its data is older than it took it for.
const LOOK_BACK_EVERY: Duration = Duration::from_secs(1);
/// How often it asks while nobody has said anything of its data.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// What the task goes by. Each of these only grows.
#[derive(Default)]
pub(super) struct Life {
    /// The newest decided state.
    decided: watch::Sender<Option<Arc<DecidedState>>>,
    /// Why the node is to withdraw from service; the first reason stands.
    fault: watch::Sender<Option<String>>,
    /// The others have taken it out while it was away.
    is_removed: watch::Sender<bool>,
    /// After its removal, it has given the members what they still wait for.
    has_handed_over: watch::Sender<bool>,
    /// What it does of its own accord has begun.
    works: AtomicBool,
    /// It was told to stop.
    stops: watch::Sender<bool>,
    /// It has, and everything is closed.
    ended: watch::Sender<bool>,
}

impl Life {
    /// Tells of a newer decided state.
    pub(super) fn decided(&self, state: &Arc<DecidedState>) {
        self.decided.send_replace(Some(state.clone()));
    }

    /// Whether the node does already what it does of its own accord.
    pub(super) fn works(&self) -> bool {
        self.works.load(Ordering::Relaxed)
    }

    /// Whether the node was told to stop.
    pub(super) fn stops(&self) -> bool {
        *self.stops.borrow()
    }

    /// Gives a reason to withdraw. Says whether it is the first, and the node was not to end anyway.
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

impl super::Cluster {
    /// Waits until a node that was removed by force has given the members the writes that only it has. Returns at once on
    /// any other node.
    ///
    /// A program that exits when [`serving`](Self::serving) fails should wait for this first.
    pub async fn handed_over(&self) {
        let life = &self.0.life;
        if *life.is_removed.borrow() {
            until(&life.has_handed_over, |is_done| *is_done).await;
        }
    }
}

/// Says that a life has ended, however it did.
struct End(Arc<Node>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.life.ended.send_replace(true);
    }
}

/// Ready when a watched value is one of those; never if it can't change any more.
async fn until<T: Clone>(watched: &watch::Sender<T>, is_it: impl Fn(&T) -> bool) -> T {
    match watched.subscribe().wait_for(is_it).await.map(|value| value.clone()) {
        Ok(value) => value,
        Err(_) => pending().await,
    }
}

/// What others tell the task.
impl Node {
    /// Has the node withdraw from service for good: something durable can't be relied on any more.
    pub(crate) fn fail(&self, why: &str) {
        if self.life.fault(why) {
            self.shared.withdraw();
            tracing::error!(node = %self.shared.me, why, "the node withdraws from service");
        }
    }

    /// The same, because the others go on without it: they may lack what it has.
    pub(super) fn fail_as_removed(&self) {
        self.life.is_removed.send_replace(true);
        self.fail(
            "this node is no member of its cluster any more: it was removed while it did not answer. It brings the others \
             what only it has, as long as they wait for that; the rest is in its data directory. To let it join again, \
             start it with an empty one and a new join token",
        );
    }

    /// `boot` is the number of the other run, as far as it is known.
    pub(super) fn on_clash(self: &Arc<Self>, whose: NodeId, boot: u64) {
        if whose == self.shared.me {
            self.franchise.set_duplicate();
            self.fail(
                "the other members know a later run of this node. Either another process runs on a copy of its data \
                 directory: stop both, and start the one whose data is to stay. Or the directory was restored from an \
                 older copy: start the node again, and it is filled from the other replicas",
            );
            let (node, data) = (self.clone(), self.data.clone());
            self.shared.env.spawn("pass-boot", async move {
                // The other run may have voted, and the next start would not notice that by itself.
                if node.become_unconfirmed().await
                    && let Ok(Err(error)) = node.shared.env.block(move || data.pass_boot(boot)).await
                {
                    tracing::warn!(%error, "the next start may not be taken for a later run either");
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

    /// Ends the node; ready when everything is closed.
    pub(super) async fn shutdown(&self) {
        self.life.stops.send_replace(true);
        until(&self.life.ended, |ended| *ended).await;
    }
}

/// What the task does.
impl Node {
    pub(super) async fn run_life(self: Arc<Self>) {
        let end = End(self);
        let node = &end.0;
        let stops = until(&node.life.stops, |stops| *stops);
        if let Either::Right(_) = select(pin!(stops), pin!(node.live())).await {
            return;
        }
        node.enter(NodeState::Stopped);
        node.close().await;
    }

    /// Goes from one state to the next, until there is a reason to withdraw. Then the node waits for its end.
    async fn live(self: &Arc<Self>) {
        let fault = until(&self.life.fault, Option::is_some);
        if let Either::Right((why, _)) = select(pin!(fault), pin!(self.serve())).await {
            self.fail(&why);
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

    /// The way of a node that nothing goes wrong with. Gives what does in the end.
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
        self.begin_work();
        self.shared.peers.gossip_due.notify_one();
        let served = async {
            self.meet(&topology, needed).await;
            self.enter(NodeState::Serving);
            tracing::info!(node = %self.shared.me, name = self.name, epoch = %topology.epoch, "the node serves");
            pending().await
        };
        select(pin!(self.keep_looking_back(past)), pin!(served)).await.factor_first().0
    }

    /// Waits until the cluster is formed, or says why this node is none of its members.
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

    /// Ready with the reason when the cluster has decided that this node is none of its members any more.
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
            Some(_) => Err("this node's store is not the one that the cluster knows: it was emptied or replaced. \
                            Start it under its old name with an empty data directory and a new join token: the \
                            others fill it"
                .into()),
            None => {
                Err("this node is no member of the cluster any more: give it an empty data directory".into())
            }
        }
    }

    /// Counts the hints that are kept here before anybody relies on the count, and looks how old the data is.
    async fn prepare(self: &Arc<Self>, past: &mut LookBack, topology: &Arc<Topology>) {
        hinted::count(&self.shared, topology).await;
        self.look_back(past, topology).await;
        self.pass_gate(topology).await;
    }

    /// Starts what a node does of its own accord.
    fn begin_work(self: &Arc<Self>) {
        let (env, shared) = (&self.shared.env, &self.shared);
        self.life.works.store(true, Ordering::Relaxed);
        self.keep(env.spawn("hints", hinted::run(shared.clone())));
        self.keep(env.spawn("refill", refill::run(shared.clone())));
        self.keep(env.spawn("moving", ownership::run(shared.clone())));
        self.keep(env.spawn("exchange", exchange::run(shared.clone())));
        self.keep(env.spawn("settling", tombstones::run(shared.clone(), self.links.neighbours.clone())));
        self.keep(env.spawn("gc-horizon", self.clone().run_gc_horizon()));
        self.keep(env.spawn("indexing", reindex::run(shared.clone())));
        self.keep(env.spawn("count-expired", expired::run(shared.clone())));
        self.keep(env.spawn("waking", timers::run(shared.clone())));
        self.keep(env.spawn("renewing", self.clone().run_renewing()));
    }

    /// Waits until most members are known to serve, so that no write is acknowledged by this node alone only because
    /// it has not heard of the others; but not for long, as they may be down. And until it knows who keeps something for it:
    /// then the next node can be restarted, and no read fails.
    async fn meet(&self, topology: &Topology, needed: usize) {
        let (until, mut are_enough) = (self.shared.env.now() + MEETING_MAX, false);
        while self.shared.env.now() < until {
            let peers = self.shared.peers();
            let serves = |node: &NodeId| {
                *node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up && peer.heard.is_some())
            };
            let present = topology.members.keys().filter(|node| serves(node)).count();
            are_enough = present >= needed;
            if are_enough && !self.shared.handoff.missed_writes.is_unsure() {
                return;
            }
            self.enter(NodeState::Meeting { present, needed });
            self.shared.env.sleep(MEETING_STEP).await;
        }
        if !are_enough {
            tracing::warn!(node = %self.shared.me, "too few members answer: serving without them");
        }
    }

    /// Takes in what others say of this node's data after it has begun to serve; ready when it can't go on with it.
    async fn keep_looking_back(&self, mut past: LookBack) -> String {
        loop {
            if self.shared.gc.progress.is_in_doubt() {
                self.ask_in_doubt().await;
            }
            if let Some(why) = self.has_old_copy() {
                return why;
            }
            self.look_back_again(&mut past).await;
            let pause = if self.shared.gc.progress.is_in_doubt() { ASK_AGAIN } else { LOOK_BACK_EVERY };
            self.shared.env.sleep(pause).await;
        }
    }

    fn enter(&self, state: NodeState) {
        self.shared.lifecycle.state.send_if_modified(|now| {
            let changes = *now != state;
            if changes {
                *now = state;
            }
            changes
        });
    }
}
