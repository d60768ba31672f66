//! Asks all members for their condition. Gossip lags by seconds, which is too old for a decision.

use super::replicas::{MemberFaults, ReplicaFault};
use crate::{
    consensus::DecidedState,
    dispatch::StoreCondition,
    node::{
        Node, NodeState,
        reports::transfers::{AskReport, bytes_to_receive},
    },
    reply::{Failure, FailureCode},
    ring::Placement,
    topology::Topology,
};
use futures_util::future::join_all;
use rondel_proto::{id::NodeId, message, wire};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

#[message(id = 150, reply = MemberCondition, crate = rondel_proto, released = none)]
pub(crate) struct AskCondition {}

/// Asks for the free bytes beyond the disk's reserve. Unlike [`AskCondition`], it waits for the disk.
#[message(id = 151, reply = u64, crate = rondel_proto, released = none)]
pub(crate) struct AskSpace {}

/// A member's report on itself and on its peers.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct MemberCondition {
    /// The member is ready, and has not begun to stop.
    is_ready: bool,
    pub(super) is_out_of_service: bool,
    pub(super) is_unconfirmed: bool,
    pub(super) store: StoreCondition,
    pub(super) down: Vec<NodeId>,
    catching_up: Vec<NodeId>,
    pub(super) keeps_hints_for: Vec<NodeId>,
}

pub(super) struct ConditionSurvey {
    pub(super) conditions: BTreeMap<NodeId, MemberCondition>,
    /// The worst that any ready member knows of each member.
    pub(super) faults: MemberFaults,
}

impl ConditionSurvey {
    fn blame(&mut self, node: NodeId, fault: ReplicaFault) {
        let worst = self.faults.entry(node).or_insert(fault);
        *worst = fault.min(*worst);
    }

    fn add(&mut self, node: NodeId, condition: MemberCondition) {
        if let Some(fault) = ReplicaFault::of_store(condition.store) {
            self.blame(node, fault);
        }

        // A member that has just returned is of no use to a peer that still takes it for down.
        if condition.is_ready {
            condition.down.iter().for_each(|peer| self.blame(*peer, ReplicaFault::Down));
            condition.catching_up.iter().for_each(|peer| self.blame(*peer, ReplicaFault::CatchingUp));
        } else {
            self.blame(node, ReplicaFault::Down);
        }
        self.conditions.insert(node, condition);
    }
}

impl Node {
    pub(in crate::node) fn condition(self: &Arc<Self>) -> MemberCondition {
        let shared = &self.shared;
        let faults = shared.topology().map(|topology| self.member_faults(&topology)).unwrap_or_default();
        let with = |wanted| faults.iter().filter(move |(_, fault)| **fault == wanted).map(|(node, _)| *node);
        let lacks_memory_rows = shared.handoff.lacks_memory_rows.load(Ordering::Relaxed);
        let unsure = (shared.handoff.missed_writes.is_unsure() || lacks_memory_rows).then_some(shared.me);

        MemberCondition {
            is_ready: shared.state() == NodeState::Serving && !self.life.stops(),
            is_out_of_service: shared.has_withdrawn(),
            is_unconfirmed: self.is_unconfirmed(),
            store: self.examine_store(),
            down: with(ReplicaFault::Down).collect(),
            catching_up: with(ReplicaFault::CatchingUp).chain(unsure).collect(),
            keeps_hints_for: self
                .hints()
                .into_iter()
                .filter(|(_, count)| *count > 0)
                .map(|(node, _)| node)
                .collect(),
        }
    }

    /// Returns a member that lacks the room for `factor` times the data that it would receive, or that does not answer.
    pub(in crate::node) async fn receiver_without_room(
        self: &Arc<Self>,
        state: &DecidedState,
        before: &Placement,
        after: &Placement,
        factor: u64,
    ) -> Option<NodeId> {
        let room = self.room_of_receivers(state, before, after, factor).await;
        room.into_iter().find(|(_, has_room)| *has_room != Some(true)).map(|(node, _)| node)
    }

    /// Returns whether each receiving member has room for `factor` times its new data, or `None` if it does not say.
    pub(in crate::node) async fn room_of_receivers(
        self: &Arc<Self>,
        state: &DecidedState,
        before: &Placement,
        after: &Placement,
        factor: u64,
    ) -> Vec<(NodeId, Option<bool>)> {
        let (spare, _) = self.poll_others(&AskSpace {}).await;
        let mut spare = BTreeMap::from_iter(spare);
        spare.insert(self.shared.me, self.spare_bytes().await);

        let receivers = bytes_to_receive(&self.reports(state).await, before, after).into_iter();
        receivers.map(|(node, bytes)| (node, spare.get(&node).map(|spare| spare / factor > bytes))).collect()
    }

    pub(super) async fn survey_conditions(self: &Arc<Self>, topology: &Topology) -> ConditionSurvey {
        let others = topology.members.keys().copied().filter(|node| *node != self.shared.me);
        let replies = join_all(others.map(|node| async move { (node, self.condition_of(node).await) })).await;

        let mut survey =
            ConditionSurvey { conditions: BTreeMap::new(), faults: self.member_faults(topology) };
        survey.add(self.shared.me, self.condition());
        for (node, reply) in replies {
            match reply {
                Ok(Some(condition)) => survey.add(node, condition),
                Ok(None) => {}
                Err(_) => survey.blame(node, ReplicaFault::Down),
            }
        }
        survey
    }

    /// Returns `None` for a running member of an earlier release, of which only its gossip is known.
    async fn condition_of(&self, node: NodeId) -> Result<Option<MemberCondition>, Failure> {
        match self.ask(node, &AskCondition {}).await {
            // This refusal comes from the handshake, and does not show that the member still runs.
            Err(failure) if failure.code == FailureCode::Unsupported => {
                self.ask(node, &AskReport {}).await.map(|_| None)
            }
            reply => reply.map(Some),
        }
    }
}
