//! The stale replica check: detects a data directory that predates a tombstone garbage collection. See
//! [`gc::stale_replica`](crate::gc::stale_replica).

use super::rollback::AskPast;
use crate::{
    cause::Cause,
    dispatch::Counts,
    gc::{
        stale_replica::{self, QuarantineAction},
        tombstones,
    },
    handoff::stateful::hints,
    node::{Cluster, Node, Operator},
    overload::fan_out,
    register::SalvageOutcome,
    reply::{Failure, FailureCode, Outcome},
    topology::Topology,
};
use futures_util::future::{Either, select};
use rondel_proto::{Wire, id::NodeId, message, wire};
use std::{collections::BTreeMap, convert::Infallible, pin::pin, sync::Arc, time::Duration};

/// How long a starting node waits for any member's collection counts.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// The timeout of one request. Members that are up answer at once.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How often a stale node asks which other members are stale too.
const LOOK_ROUND_EVERY: Duration = Duration::from_secs(1);
/// The timeout for a member to count, restore or discard its quarantined items.
const ASIDE_ANSWERED_WITHIN: Duration = Duration::from_secs(600);

/// Asks a member for its collection counts: how many garbage collections each store has taken part in.
#[message(id = 40, reply = Reaped, crate = rondel_proto, released = none)]
pub(crate) struct AskReaped {}

/// The bytes of [`Counts`].
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Reaped {
    counts: Vec<u8>,
}

/// Asks a member to count, restore or discard its quarantined items.
#[message(id = 41, reply = SetAside, crate = rondel_proto, released = none)]
pub(crate) struct AskAside {
    restore: bool,
    discard: bool,
}

/// The number of items that are, or were, in quarantine.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct SetAside {
    items: u64,
}

impl Operator<'_> {
    /// Returns the number of quarantined items on each member that answers.
    ///
    /// A member quarantines an item if its data directory predates a garbage collection and no other member has the
    /// item. It also quarantines a stray register whose write an accepted loss has dropped.
    pub async fn quarantined(self) -> BTreeMap<NodeId, u64> {
        self.0.set_aside(&AskAside { restore: false, discard: false }).await
    }

    /// Restores all quarantined items as ordinary data. Returns their number on each member that answers.
    #[doc(alias = "quarantine")]
    pub async fn restore_quarantined(self) -> BTreeMap<NodeId, u64> {
        self.0.set_aside(&AskAside { restore: true, discard: false }).await
    }

    /// Discards all quarantined items. Returns their number on each member that answers.
    #[doc(alias = "quarantine")]
    pub async fn discard_quarantined(self) -> BTreeMap<NodeId, u64> {
        self.0.set_aside(&AskAside { restore: false, discard: true }).await
    }
}

impl Node {
    /// Runs the stale replica check before the node serves, and compares its rows if they predate a garbage collection.
    pub(crate) async fn pass_gate(self: &Arc<Self>, topology: &Topology) {
        if topology.members.len() <= 1 {
            return;
        }
        let Some(heard) = self.removals_heard(topology).await else {
            self.shared.gc.progress.set_in_doubt(true);
            self.shared.gc.progress.pass();
            return;
        };
        // An old data directory may hold items whose tombstones are collected. Serving them would undo the deletes.
        if self.is_older_than(topology, &heard) {
            self.quarantine_stale_rows(topology).await;
        }
        // Only after the comparison, so that a crash repeats it. This node may also be the last to know the peers'
        // counts.
        self.learn_removals(topology, &heard);
        self.shared.gc.progress.pass();
    }

    /// Whether the peers have a higher collection count for this store than the store itself. A store that lost its
    /// counts with a file is not stale, and is rebuilt instead.
    fn is_older_than(&self, topology: &Topology, heard: &Counts) -> bool {
        let (reaping, me) = (&self.shared.gc.progress, topology.me().store);
        let is_older = reaping.counts().of(me) < heard.of(me);
        is_older && !reaping.is_lost()
    }

    /// Retries the check while the node serves alone. Until a member answers, the node exchanges no data requests with
    /// members.
    pub(crate) async fn ask_in_doubt(&self) {
        let Some(topology) = self.shared.topology() else { return };
        if topology.members.keys().all(|node| *node == self.shared.me) {
            // No member is left to ask, and the removed ones must be able to hand over their data.
            return self.shared.gc.progress.set_in_doubt(false);
        }
        let Some(heard) = self.ask_of_removals(&topology).await else { return };
        if self.is_older_than(&topology, &heard) {
            self.become_unconfirmed().await;
            self.shared.gc.progress.note_old_copy();
        } else {
            self.learn_removals(&topology, &heard);
            self.shared.gc.progress.set_in_doubt(false);
        }
    }

    fn learn_removals(&self, topology: &Topology, heard: &Counts) {
        let is_member = |store| topology.members.values().any(|member| member.occupant.store == store);
        if let Err(error) =
            tombstones::count(&self.shared, topology.me().store, |counts| counts.learn(heard, is_member))
        {
            self.fail(&format!("{}: {error}", Cause::StoreStopped));
        }
    }

    async fn quarantine_stale_rows(self: &Arc<Self>, topology: &Topology) {
        tracing::warn!(
            node = %self.shared.me,
            "this node's data predates a tombstone garbage collection: it is compared with the other replicas before \
             the node serves"
        );
        hints::discard_stale(&self.shared).await;
        self.become_unconfirmed().await;
        self.take_for_a_gap(topology).await;
        self.shared.gc.progress.set_in_stale_check(true);
        let Either::Left((aside, _)) = select(
            pin!(stale_replica::quarantine_stale_rows(&self.shared)),
            pin!(self.look_who_else_is_at_the_gate()),
        )
        .await;
        self.shared.gc.progress.set_in_stale_check(false);
        if aside > 0 {
            tracing::error!(
                aside,
                "some of this node's items are on no other member: they were deleted, or written here \
                 alone. They are quarantined: see `rondel repair set-aside`"
            );
        }
    }

    /// Tracks which other members are stale. They can't tell what was deleted, and are waiting for this node in turn.
    async fn look_who_else_is_at_the_gate(&self) -> Infallible {
        loop {
            let members = self.shared.topology().map(|topology| topology.members.keys().copied().collect());
            let members: Vec<NodeId> = members.unwrap_or_default();
            let others = members.into_iter().filter(|node| *node != self.shared.me);
            let asking = others.map(|node| async move {
                let said = self.ask_within(node, &AskPast {}, ANSWERED_WITHIN).await;
                said.is_ok_and(|said| said.is_at_gate).then_some(node)
            });
            let at_gate = fan_out(asking).await.into_iter().flatten().collect();
            self.shared.gc.progress.set_others_in_stale_check(at_gate);
            self.shared.env.sleep(LOOK_ROUND_EVERY).await;
        }
    }

    /// Returns the reason to go out of service if the node's data proved stale after it had begun to serve.
    pub(crate) fn has_old_copy(&self) -> Option<String> {
        let why = "this node's data predates a tombstone garbage collection, which no member could report when it \
                   started. Start it again: it is compared with the other replicas first";
        self.shared.gc.progress.is_old_copy().then(|| why.into())
    }

    /// Returns the peers' collection counts, or `None` if no peer answers in time.
    async fn removals_heard(&self, topology: &Topology) -> Option<Counts> {
        let until = self.shared.env.now() + KNOWN_WITHIN;
        loop {
            let heard = self.ask_of_removals(topology).await;
            if heard.is_some() || self.shared.env.now() >= until {
                return heard;
            }
            self.shared.env.sleep(ASK_AGAIN).await;
        }
    }

    async fn ask_of_removals(&self, topology: &Topology) -> Option<Counts> {
        let others = topology.members.keys().filter(|node| **node != self.shared.me);
        let answers =
            fan_out(others.map(|node| self.ask_within(*node, &AskReaped {}, ANSWERED_WITHIN))).await;
        let said = |answer: Result<Reaped, Failure>| match answer {
            Ok(reaped) => Some(Counts::from_bytes(&reaped.counts)),
            // The previous release collects no tombstones.
            Err(failure) => (failure.code == FailureCode::Unsupported).then(Counts::default),
        };
        answers.into_iter().filter_map(said).reduce(|mut all, more| {
            all.learn(&more, |_| true);
            all
        })
    }

    pub(crate) fn reaped(&self) -> Reaped {
        let mut counts = self.shared.gc.progress.counts_to_report(self.occupant().store);
        if let Some(topology) = self.shared.topology() {
            topology.released().iter().for_each(|(store, count)| counts.raise(*store, *count));
        }
        Reaped { counts: counts.to_bytes().to_vec() }
    }

    async fn set_aside(self: &Arc<Self>, ask: &AskAside) -> BTreeMap<NodeId, u64> {
        let state = self.consensus.driver.state();
        let peers = self.shared.peers();
        let mut items = BTreeMap::new();
        for member in &state.topology.members {
            let answer = match member.node {
                me if me == self.shared.me => self.process_quarantine(ask).await.ok(),
                other if !peers.get(&other).is_some_and(|peer| peer.up) => None,
                other => self.ask_within(other, ask, ASIDE_ANSWERED_WITHIN).await.ok(),
            };
            items.extend(answer.map(|answer| (member.node, answer.items)));
        }
        items
    }

    async fn process_quarantine(self: &Arc<Self>, ask: &AskAside) -> Result<SetAside, Failure> {
        let what = match (ask.restore, ask.discard) {
            (true, _) => QuarantineAction::Restore,
            (false, true) => QuarantineAction::Discard,
            (false, false) => QuarantineAction::Keep,
        };
        let cluster = &Cluster(self.clone());
        let restore_register = |service, copy| async move {
            Ok(cluster.salvage_register(service, &copy).await? != Some(SalvageOutcome::Unreadable))
        };
        Ok(SetAside { items: stale_replica::process_quarantine(&self.shared, what, restore_register).await? })
    }

    pub(crate) async fn on_aside(self: &Arc<Self>, ask: AskAside) -> Outcome {
        self.process_quarantine(&ask).await.map(|answer| answer.encode())
    }
}
