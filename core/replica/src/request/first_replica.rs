//! Commands that one owner runs: those for a partition, and those for a vnode that owns its state.
//!
//! A command goes to a further owner only if the last has not run it, if it changes nothing, or if it is idempotent.

use super::{
    Plan, RequestError,
    route::{Candidates, Routed, Router, rejection_of},
};
use crate::{
    dispatch::{Outgoing, Reach, Shared},
    limits::DEADLINE_MAX,
    reply::{Failure, FailureCode, Outcome},
    routing::{Attempt, Rejection, Repetition, RouteRules},
    topology::Topology,
    vnode::{fence::newer_ver, handle::MessageKind, stateful::holder},
};
use bytes::Bytes;
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, Position},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The pause before the owners are asked again, if one is about to be ready.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(20);

/// A command, and the replicas to which it may go.
pub(super) struct Command<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) plan: &'a Plan,
    pub(super) message: u16,
    pub(super) kind: MessageKind,
    pub(super) frees_room: bool,
    pub(super) retry_elsewhere: bool,
    pub(super) body: Bytes,
}

/// A slot and the node that serves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotOwner {
    pub slot: u8,
    pub(crate) node: NodeId,
}

impl Command<'_> {
    /// Runs the command on the first of `slots` that takes it. Returns that owner and its reply.
    pub(super) async fn run(&self, slots: u16) -> Result<(SlotOwner, Bytes), RequestError> {
        let Self { shared, plan, kind, .. } = *self;
        let state = shared.master.services[plan.service].stateful.as_ref();
        let is_replicated = state.is_some_and(|state| state.is_replicated());
        let is_repeatable = !kind.is_write || is_replicated && self.retry_elsewhere;
        let rules = RouteRules {
            me: shared.me,
            deadline: plan.deadline,
            repetition: if is_repeatable { Repetition::AfterSilence } else { Repetition::Never },
            // Without replication, a further owner has none of the first one's state.
            is_exclusive: !is_replicated,
            start_wait: DEADLINE_MAX,
            retry_pause: ASK_AGAIN,
        };

        let mut routed =
            RoutedCommand { command: self, slots, topology: plan.topology.clone(), owners: Vec::new() };
        Router { shared, service: plan.service, bytes: self.body.len() }.route(rules, &mut routed).await
    }

    /// Returns the owners of `slots` that are up, best first.
    pub(super) fn owners(&self, topology: &Topology, slots: u16) -> Result<Vec<SlotOwner>, RequestError> {
        let reach = self.shared.reach(self.shared.master.services[self.plan.service].code);
        let all = owners_of(topology, self.plan.at.position, self.plan.quorum.n);
        let mut up = Vec::from_iter(all.clone().filter(|it| slots >> it.slot & 1 == 1 && reach.up(it.node)));
        if up.is_empty() {
            let down = topology.names_of(&Vec::from_iter(all.map(|owner| owner.node)));
            let why = format!("no owner of the partition is up with the service: {down}");
            return Err(RequestError::NotServing(why));
        }

        // All nodes prefer the same owner, so that in a healthy cluster one vnode runs all commands of a partition.
        up.sort_by_key(|owner| may_lack_writes(&reach, owner.node));
        Ok(up)
    }

    async fn ask(&self, topology: &Topology, owner: SlotOwner) -> Outcome {
        let Self { shared, plan, .. } = *self;
        let mut head = shared.slot_head(topology, (plan.service, self.message), plan.at.position, owner.slot);
        head.request_id = plan.request_id;
        if shared.master.services[plan.service].stateful.is_some() {
            head.flags = if self.frees_room { flags::FREES_STATE } else { 0 };
            head.stand_in = shared.forwarding_bits(owner.node, false);
        } else {
            head.flags = flags::WITH_N;
            head.stand_in = plan.quorum.n.into();
        }

        let command =
            Outgoing { head, key: plan.at.key.clone(), body: self.body.clone(), deadline: plan.deadline };
        shared.ask(owner.node, plan.service, command).await
    }
}

/// A command on its way to an owner.
struct RoutedCommand<'a> {
    command: &'a Command<'a>,
    slots: u16,
    topology: Arc<Topology>,
    /// The latest candidates, with their slots.
    owners: Vec<SlotOwner>,
}

impl Routed for RoutedCommand<'_> {
    type Reply = (SlotOwner, Bytes);
    type Error = RequestError;

    fn candidates(&mut self) -> Result<Candidates, RequestError> {
        let Command { plan, kind, .. } = self.command;
        if kind.is_for_partition && self.topology.placement().bits != plan.topology.placement().bits {
            return Err(RequestError::NotServing("the ring was split: ask the new partitions".into()));
        }

        self.owners = self.command.owners(&self.topology, self.slots)?;
        Ok(self.owners.iter().map(|owner| owner.node).collect())
    }

    async fn attempt(
        &mut self,
        Attempt { node, .. }: Attempt,
    ) -> Result<Self::Reply, (Rejection, RequestError)> {
        let Command { shared, plan, kind, .. } = *self.command;
        // A stalled owner may have lost its slot before it gets the command again.
        let Some(&owner) = self.owners.iter().find(|owner| owner.node == node) else {
            return Err((Rejection::Unsent, RequestError::of(Failure::new(FailureCode::Unreachable))));
        };

        let failure = match self.command.ask(&self.topology, owner).await {
            Ok(reply) => return Ok((owner, reply)),
            Err(failure) => failure,
        };
        if let Some(newer) =
            shared.follow(&self.topology, plan.at.position, node, &failure, plan.deadline).await
        {
            self.topology = newer;
            return Err((Rejection::Moved, RequestError::of(failure)));
        }

        let rejection = rejection_of(shared, node, &failure);
        let error = match failure.code {
            code if kind.is_write && code.leaves_unknown() => RequestError::Unknown,
            FailureCode::NotServing if !failure.detail.is_empty() => {
                let why = String::from_utf8_lossy(&failure.detail);
                RequestError::NotServing(format!("on {}, {why}", self.topology.name_of(node)))
            }
            _ => RequestError::of(failure),
        };
        Err((rejection, error))
    }

    fn check_may_wait(&mut self) -> Result<(), RequestError> {
        if let Some(current) = self.command.shared.topology() {
            self.topology = current;
        }
        Ok(())
    }

    fn failure(&mut self, last: Option<RequestError>, may_have_run: bool) -> RequestError {
        match may_have_run && self.command.kind.is_write {
            true => RequestError::Unknown,
            false => last.unwrap_or_else(|| RequestError::of(Failure::new(FailureCode::Unreachable))),
        }
    }
}

impl Shared {
    /// Returns the header of a message to one slot of the partition that contains `position`.
    pub(crate) fn slot_head(
        &self,
        topology: &Topology,
        (service, message): (usize, u16),
        position: Position,
        slot: u8,
    ) -> Head {
        let ver = topology.ver(topology.partition(position));
        Head { slots: 1 << slot, ver, position, ..self.head(service, message) }
    }

    /// Returns the newer topology that `node` has named in a refusal, if it has and that arrives in time.
    pub(crate) async fn follow(
        &self,
        known: &Topology,
        position: Position,
        node: NodeId,
        failure: &Failure,
        until: Instant,
    ) -> Option<Arc<Topology>> {
        let partition = known.partition(position);
        let ver = newer_ver(failure).filter(|ver| *ver > known.ver(partition))?;
        self.newer(partition, ver, node, until).await
    }
}

/// Returns the owners of the first `n` slots of a position.
pub(crate) fn owners_of(
    topology: &Topology,
    position: Position,
    n: u8,
) -> impl Iterator<Item = SlotOwner> + Clone {
    let entries = &topology.slots(topology.partition(position)).slots;
    (0..n).zip(entries).map(|(slot, entry)| SlotOwner { slot, node: holder(entry).node })
}

pub(super) fn may_lack_writes(reach: &Reach, node: NodeId) -> bool {
    reach.behind(node) || reach.lacking(node)
}
