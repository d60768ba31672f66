//! Coordinates the commands of vnodes that own their state.
//!
//! One vnode runs a command. With replicas, a [write](replicate) then sends the values that it has touched to the others.
//! A read or a strict write first [brings that vnode up to date](reconcile).
//!
//! Since values are replicated, a command need not be deterministic. Running it on every replica would leave one that
//! was silent different for ever, since core can neither repeat nor skip it. For the same reason, the coordinator
//! repeats a write only where it was refused. After silence, its outcome is unknown.

pub(crate) mod pull;
mod reconcile;
mod replicate;

pub use replicate::merge_into;

use super::{
    Options, Plan, Request, RequestError,
    first_replica::{ASK_AGAIN, Command, SlotOwner, may_lack_writes, owners_of},
};
use crate::{
    dispatch::{Outgoing, Shared},
    quorum::Quorum,
    reply::{Failure, FailureCode, Outcome},
    ring::Partition,
    topology::Topology,
    vnode::{
        Vnode,
        handle::MessageKind,
        master::core_message,
        stateful::message::{ScanPage, StateRequest, decode},
    },
};
use bytes::Bytes;
use rondel_proto::{Wire as _, id::Position};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

/// How long a command waits for the cluster to list a new service.
const LISTED_WITHIN: Duration = Duration::from_secs(5);
const ALL_SLOTS: u16 = u16::MAX;

impl<V: Vnode, K> Request<V, K> {
    pub(super) fn kind_of(&self, message: u16) -> MessageKind {
        let service = &self.service.shared.master.services[self.service.index];
        service.messages.get(&message).copied().unwrap_or_default()
    }

    pub(super) fn is_stateful(&self) -> bool {
        self.service.shared.master.services[self.service.index].stateful.is_some()
    }

    /// Runs a command on one owner.
    pub(super) async fn command(
        &self,
        plan: &Plan,
        message: u16,
        body: Bytes,
    ) -> Result<Bytes, RequestError> {
        let shared = &self.service.shared;
        let kind = self.kind_of(message);
        let Options { frees_room, retry_elsewhere, .. } = self.options;
        let must_reconcile = self.must_reconcile(plan, kind);
        self.warn_of_idle_options(plan);
        run(Command { shared, plan, message, kind, frees_room, retry_elsewhere, body }, must_reconcile).await
    }

    /// Logs once for each service that an option has no effect. Released programs set such options, so they are not refused.
    fn warn_of_idle_options(&self, plan: &Plan) {
        let Some(service) = self.service.shared.master.stateful_service(plan.service) else { return };
        let options = &self.options;
        let option = match options {
            Options { n: Some(n), .. } if *n != service.kind.n => "`n`: the service declares its replicas",
            Options { durable: Some(_), .. } => "`durable`: a replica always flushes before it replies",
            Options { basic_quorum: true, .. } | Options { notfound_ok: false, .. } => {
                "`basic_quorum` or `notfound_ok`: the command decides what is absent"
            }
            Options { retry_elsewhere: true, .. } if !service.kind.is_replicated() => {
                "`retry_elsewhere`: no other node has the state"
            }
            _ => return,
        };
        if !service.board.has_warned_of_options.swap(true, Relaxed) {
            tracing::warn!(service = V::NAME, option, "a command has an option without effect");
        }
    }

    /// Whether the vnode that runs a command needs what a quorum of the replicas has.
    fn must_reconcile(&self, plan: &Plan, kind: MessageKind) -> bool {
        let Quorum { n, need, strict, .. } = plan.quorum;
        let is_wanted = match kind {
            MessageKind { is_write: true, .. } => strict || self.by_first_owner,
            MessageKind { is_for_partition: true, .. } => strict || need == n,
            _ => true,
        };
        (is_wanted || kind.reads.is_some()) && need > 1
    }
}

#[rondel_proto::boxed]
async fn run(command: Command<'_>, must_reconcile: bool) -> Result<Bytes, RequestError> {
    let Command { shared, plan, kind, .. } = command;
    let Some(state) = &shared.master.services[plan.service].stateful else {
        return Ok(command.run(ALL_SLOTS).await?.1);
    };
    until_listed(shared, plan).await?;

    let tally =
        (state.is_replicated() && kind.is_write).then(|| replicate::tally(shared, plan)).transpose()?;
    let slots = if must_reconcile { reconcile::reconcile(&command).await? } else { ALL_SLOTS };
    let (runner, reply) = command.run(slots).await?;
    match tally {
        Some(tally) => replicate::replicate(shared, plan, tally, (runner, reply)).await,
        None => Ok(reply),
    }
}

async fn until_listed(shared: &Shared, plan: &Plan) -> Result<(), RequestError> {
    let name = shared.master.services[plan.service].name;
    let until = plan.deadline.min(plan.started + LISTED_WITHIN);
    let mut topology = plan.topology.clone();
    while !topology.lists_stateful(name) {
        if shared.env.now() >= until {
            return Err(RequestError::NotServing(format!(
                "`{name}` starts once all members are up and have it"
            )));
        }
        shared.env.sleep(ASK_AGAIN).await;
        topology = shared.topology().unwrap_or(topology);
    }
    Ok(())
}

impl Shared {
    /// Builds a request about a slot's state.
    pub(crate) fn state_request(
        &self,
        topology: &Topology,
        (service, position, slot): (usize, Position, u8),
        request: &StateRequest,
        deadline: Instant,
    ) -> Outgoing {
        let head = self.slot_head(topology, (service, core_message::STATE), position, slot);
        Outgoing { head, key: Bytes::new(), body: request.encode(), deadline }
    }

    /// Returns a page of one replica's state.
    pub async fn scan_slot(
        self: &Arc<Self>,
        topology: &Topology,
        (service, partition, owner): (usize, Partition, SlotOwner),
        from: Vec<u8>,
        deadline: Instant,
    ) -> Result<ScanPage, Failure> {
        let slot = (service, partition.first(), owner.slot);
        let request = self.state_request(topology, slot, &StateRequest::Scan { from }, deadline);
        let reply: Outcome = self.ask_bulk(owner.node, service, request).await;
        decode(reply?)
    }

    /// Returns the owners whose pages together have every write that a majority of a partition's replicas has.
    ///
    /// The slots in the mask `failed` count as down.
    pub fn owners_to_scan(
        &self,
        topology: &Topology,
        service: usize,
        partition: Partition,
        failed: u16,
    ) -> Result<Vec<SlotOwner>, Failure> {
        let of = &self.master.services[service];
        let reach = self.reach(of.code);
        let n = of.stateful.as_ref().map_or(1, |state| state.n).min(topology.replicas());
        let (mut up, down): (Vec<_>, Vec<_>) = owners_of(topology, partition.first(), n)
            .partition(|owner| reach.up(owner.node) && failed >> owner.slot & 1 == 0);

        if up.len() <= usize::from(n / 2) {
            let down = topology.names_of(&Vec::from_iter(down.iter().map(|owner| owner.node)));
            return Err(Failure::because(FailureCode::Unreachable, down));
        }
        // A write that a fallback has counted for may be on one owner only.
        if !up.iter().any(|owner| may_lack_writes(&reach, owner.node)) {
            up.truncate(usize::from(n / 2 + 1));
        }
        Ok(up)
    }
}
