//! Asks all members for their condition. Gossip lags by seconds, which is too old for a decision: B might agree to stop
//! C before it has heard that A was stopped.
//!
//! A decision takes the worst that any member says of each, since a member that is back is of no use to a peer that
//! still takes it for down. Before a stop, each remaining member also syncs its disk, which may have begun to hang too
//! recently for its monitor to notice.

use super::{
    disk::TEST_SYNC_MAX,
    replicas::{MemberFaults, ReplicaFault},
};
use crate::{
    consensus::DecidedState,
    dispatch::StoreCondition,
    node::{
        MovePhase, Node, NodeState, Operator, UnsafeStopError,
        planner::{ClusterDescription, MemberDescription},
        reports::transfers::AskReport,
    },
    reply::{Failure, FailureCode},
    request::missed,
    ring::Arcs,
    topology::Topology,
    transport::Route,
};
use futures_util::future::{join, join_all};
use rondel_proto::{boxed, id::NodeId, message, wire};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

#[message(id = 150, reply = MemberCondition, crate = rondel_proto, released = none)]
pub(crate) struct AskCondition {}

/// Asks for the free bytes beyond the disk's reserve. Unlike [`AskCondition`], it waits for the disk.
#[message(id = 151, reply = u64, crate = rondel_proto, released = none)]
pub(crate) struct AskSpace {}

#[message(id = 152, reply = Surroundings, crate = rondel_proto, released = none)]
pub(crate) struct AskSurroundings {}

/// Asks a member to sync its disk. The reply says whether that has ended in time.
#[message(id = 153, reply = bool, crate = rondel_proto, released = none)]
pub(crate) struct TestSync {}

/// What a member knows of its peers, beyond its [`MemberCondition`].
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Surroundings {
    /// The peers that it reaches only through a relay.
    relayed: Vec<NodeId>,
    /// The last that it has heard of whether each member has items with an `n_val` of 1.
    sole_replicas: BTreeMap<NodeId, bool>,
}

/// The sizes that members have reported.
#[derive(Default)]
pub(in crate::node) struct RoomSurvey {
    stored_bytes: BTreeMap<NodeId, u64>,
    spare_bytes: BTreeMap<NodeId, u64>,
}

/// A member's report on itself and on its peers.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct MemberCondition {
    /// The member is ready, and has not begun to stop.
    is_ready: bool,
    is_out_of_service: bool,
    is_unconfirmed: bool,
    store: StoreCondition,
    down: Vec<NodeId>,
    catching_up: Vec<NodeId>,
    keeps_hints_for: Vec<NodeId>,
}

pub(super) struct ConditionSurvey {
    conditions: BTreeMap<NodeId, MemberCondition>,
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

impl Operator<'_> {
    /// Asks all members whether every partition, and the voters, would keep a healthy majority without `node`, and whether the
    /// others would still reach each other.
    ///
    /// The answer reserves nothing, so stop one node at a time. Keys with an `n_val` below 3 are not considered.
    ///
    /// # Errors
    /// [`UnsafeStopError`] names the members and the causes.
    #[boxed]
    pub async fn may_stop(self, node: NodeId) -> Result<(), UnsafeStopError> {
        let (is_current, hung) = join(self.cluster().catch_up(), self.0.find_hung_disks(node)).await;
        let state = self.0.consensus.driver.state();
        if !state.is_formed() {
            return Err(UnsafeStopError::NotYet(vec!["the cluster has not formed yet".to_owned()]));
        }

        let shared = &self.0.shared;
        let reports = async { missed::ask_all(shared, &*shared.topology()?).await.ok() };
        let (reports, mut cluster) = join(reports, self.0.describe(state, RoomSurvey::default())).await;

        // A member that does not report has a fault in the description.
        for (member, description) in &mut cluster.members {
            description.uncompared =
                reports.as_ref().map_or(Arcs::NONE, |reports| reports.uncompared(*member));
            if hung.contains(member) && description.fault != Some(ReplicaFault::Down) {
                description.fault = Some(ReplicaFault::DiskHung);
            }
        }
        cluster.may_stop(node, is_current)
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

    pub(in crate::node) fn surroundings(&self) -> Surroundings {
        let mut paths = self.shared.transport.paths();
        paths.retain(|path| matches!(path.route, Some(Route::Relayed(_))));
        Surroundings {
            relayed: paths.into_iter().map(|path| path.node).collect(),
            sole_replicas: self.known_sole_replicas(),
        }
    }

    /// Returns the members, other than `except`, whose disks do not sync now. It omits those that do not answer, and those of an
    /// earlier release.
    async fn find_hung_disks(self: &Arc<Self>, except: NodeId) -> Vec<NodeId> {
        let state = self.consensus.driver.state();
        let members = self.members_up(&state).into_iter().chain([self.shared.me]);
        let tests = members.filter(|member| *member != except).map(async |member| {
            let is_hung = match member == self.shared.me {
                true => !self.syncs_promptly().await,
                false => {
                    self.ask_within(member, &TestSync {}, TEST_SYNC_MAX + TEST_SYNC_MAX / 3).await
                        == Ok(false)
                }
            };
            is_hung.then_some(member)
        });
        join_all(tests).await.into_iter().flatten().collect()
    }

    /// Asks the members for their sizes. This waits for their disks, so it precedes a description, which must be fresh.
    #[boxed]
    pub(in crate::node) async fn survey_room(self: &Arc<Self>) -> RoomSurvey {
        let me = self.shared.me;
        let (spare, _) = self.poll_others(&AskSpace {}).await;
        let own_spare = self.spare_bytes().await;
        let (reports, _) = self.poll_others(&AskReport {}).await;

        let reports = reports.into_iter().chain([(me, self.report())]);
        RoomSurvey {
            stored_bytes: reports.map(|(node, report)| (node, report.stored_bytes)).collect(),
            spare_bytes: spare.into_iter().chain([(me, own_spare)]).collect(),
        }
    }

    /// Asks all members, and describes the cluster for the planner.
    #[boxed]
    pub(in crate::node) async fn describe(
        self: &Arc<Self>,
        state: Arc<DecidedState>,
        room: RoomSurvey,
    ) -> ClusterDescription {
        let topology = self.shared.topology();
        let conditions = async { Some(self.survey_conditions(topology.as_deref()?).await) };
        let (survey, (others, _)) = join(conditions, self.poll_others(&AskSurroundings {})).await;
        let mut surroundings = BTreeMap::from_iter(others);
        surroundings.insert(self.shared.me, self.surroundings());

        let describe = |node: NodeId| {
            let condition = survey.as_ref().and_then(|survey| survey.conditions.get(&node));
            let heard = surroundings.values().filter_map(|it| it.sole_replicas.get(&node).copied());
            MemberDescription {
                fault: survey.as_ref().and_then(|survey| survey.faults.get(&node).copied()),
                is_out_of_service: condition.is_some_and(|it| it.is_out_of_service),
                is_unconfirmed: condition.is_some_and(|it| it.is_unconfirmed),
                sees_down: condition.map(|it| it.down.clone()),
                keeps_hints_for: condition.map(|it| it.keeps_hints_for.clone()).unwrap_or_default(),
                relayed: surroundings.get(&node).map(|it| it.relayed.clone()).unwrap_or_default(),
                has_sole_replicas: condition.and_then(|it| it.store.sole_replicas()).or_else(|| heard.max()),
                uncompared: Arcs::NONE,
                stored_bytes: room.stored_bytes.get(&node).copied(),
                spare_bytes: room.spare_bytes.get(&node).copied(),
            }
        };
        let members =
            state.topology.members.iter().map(|member| (member.node, describe(member.node))).collect();
        let moves = self.pending_replica_moves().into_iter().filter(|it| it.phase != MovePhase::Repair);
        ClusterDescription { state, members, replica_moves: moves.map(|it| it.subject).collect() }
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
