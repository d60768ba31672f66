//! Lost majorities: finds the partitions whose registers can't be rebuilt, and lets an operator accept the loss.
//!
//! Nothing is given up automatically. After an operator has accepted a loss, the affected nodes rebuild from all
//! remaining owners, and remove nothing. The permission is kept in memory, and ends with the rebuild or a ring split,
//! so it can't cover a later loss. Keys whose replication factor still has a majority are rebuilt as usual.

use crate::{
    caspaxos::Quorums,
    consensus::{Change, DecidedState, FORMAT_OF_SCALE, PropertySet, RaiseVersions},
    handoff::lost_writes::{LOSS_VERSIONS_MIN, VERSIONS_SKIPPED},
    node::{ChangeError, Cluster, Node, Operator},
    reply::{Failure, FailureCode},
    ring::{Bits, Placement},
    topology::Topology,
};
use futures_util::future::join_all;
use rondel_proto::{id::NodeId, message, wire};
use std::{collections::BTreeMap, sync::Arc};

/// The service and the name of the property set that holds [`Operator::register_loss_number`].
const LOSS_NUMBER: (&str, &str) = ("rondel-registers", "loss");

/// Asks a member in which partitions it has lost registers.
#[message(id = 54, reply = LossReport, crate = rondel_proto, released = none)]
pub(in crate::node) struct AskLoss {}

/// Replaces [`AskLoss`] from format 7 on. A member whose ring has another size refuses it.
#[message(id = 60, reply = LossReport, crate = rondel_proto, released = none)]
pub(in crate::node) struct AskLossInRing {
    pub(in crate::node) bits: Bits,
}

/// A member's lost registers, by partition index.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(in crate::node) struct LossReport {
    /// The partitions that it must rebuild.
    rebuilding: Vec<u16>,
    /// The partitions with a corrupt row that has too few intact replicas.
    unrepairable: Vec<u16>,
}

/// Permits a member to rebuild these partitions from a minority of their replicas.
#[message(id = 55, reply = (), crate = rondel_proto, released = none)]
pub(in crate::node) struct AcceptLoss {
    pub(in crate::node) partitions: Vec<u16>,
}

/// Replaces [`AcceptLoss`] from format 7 on. A member whose ring has another size refuses it.
#[message(id = 61, reply = (), crate = rondel_proto, released = none)]
pub(in crate::node) struct AcceptLossInRing {
    pub(in crate::node) bits: Bits,
    pub(in crate::node) partitions: Vec<u16>,
}

impl Operator<'_> {
    /// Asks all members for the partitions whose registers have permanently lost half or more of their replicas.
    /// A member that is down does not count as lost until it is removed by force.
    pub async fn lost_registers(self) -> Vec<u16> {
        let state = self.0.consensus.driver.state();
        self.0.lost_majorities(&state, &state).await
    }

    /// Like [`Operator::lost_registers`], but returns the partitions that committing the current plan would add.
    pub async fn planned_register_loss(self) -> Vec<u16> {
        self.0.planned_register_loss().await
    }

    /// Makes the [lost registers](Operator::lost_registers) available again, and returns their partitions.
    ///
    /// Each key continues with the newest value that any remaining replica has. **Acknowledged writes may be lost,**
    /// and deleted values may return. Tokens jump ahead, so that none is issued twice.
    ///
    /// # Errors
    /// [`ChangeError`]. The call may be repeated.
    pub async fn accept_register_loss(self) -> Result<Vec<u16>, ChangeError> {
        let node = self.0;
        let state = node.consensus.driver.state();
        let (bits, partitions) = (state.topology.bits, node.lost_majorities(&state, &state).await);
        if partitions.is_empty() {
            return Ok(partitions);
        }
        // This entry comes first, so that a node which can read an outdated register also knows of the loss.
        self.cluster().record_register_loss().await?;
        self.cluster().expire_register_feeds().await?;
        let raise = RaiseVersions { partitions: partitions.clone(), by: VERSIONS_SKIPPED };
        node.commit_here(Change::raising(raise, bits, state.format)).await?;
        node.until_known(state.epoch).await;
        tracing::warn!(?partitions, "an operator has accepted the loss of registers");
        let unconfirmed = |failure| ChangeError::Undecided(format!("a member did not respond: {failure}"));
        node.on_accept_loss(Some(bits), &partitions).map_err(unconfirmed)?;
        let state = node.consensus.driver.state();
        let told = node.members_up(&state).into_iter().map(|member| {
            let (partitions, has_ring) = (partitions.clone(), state.format >= FORMAT_OF_SCALE);
            async move {
                match has_ring {
                    true => node.ask(member, &AcceptLossInRing { bits, partitions }).await,
                    false => node.ask(member, &AcceptLoss { partitions }).await,
                }
            }
        });
        match join_all(told).await.into_iter().find_map(Result::err) {
            Some(failure) => Err(unconfirmed(failure)),
            None => Ok(partitions),
        }
    }

    /// Returns a number that grows before each accepted loss, and before each [salvage](Operator::salvage) that follows one.
    /// It starts at 0. A service that deletes data because no register refers to it should pause when the number grows.
    #[must_use]
    pub fn register_loss_number(self) -> u64 {
        let (service, name) = LOSS_NUMBER;
        self.cluster().properties_of(service).current().get(name).and_then(PropertySet::number).unwrap_or(0)
    }
}

impl Cluster {
    /// Raises the loss number if a loss has ever been accepted, even by an earlier release.
    pub(in crate::node) async fn renew_register_loss(&self, topology: &Topology) -> Result<(), ChangeError> {
        let has_loss = topology.placement().partitions.iter().any(|slots| slots.ver.0 >= LOSS_VERSIONS_MIN);
        if has_loss && self.uses_registers() { self.record_register_loss().await } else { Ok(()) }
    }

    async fn record_register_loss(&self) -> Result<(), ChangeError> {
        let (service, name) = LOSS_NUMBER;
        let raised = |held: Option<&PropertySet>| {
            let number = held.and_then(PropertySet::number).unwrap_or(0) + 1;
            Ok(Some(PropertySet::new(1, number.to_le_bytes().to_vec())))
        };
        self.properties_of(service).change(name, raised).await
    }
}

impl Node {
    pub(in crate::node) fn on_accept_loss(
        &self,
        bits: Option<Bits>,
        partitions: &[u16],
    ) -> Result<(), Failure> {
        self.topology_of_ring(bits)?;
        self.shared.registers.repairs.accept_loss(partitions);
        Ok(())
    }

    pub(in crate::node) fn loss_report(&self, bits: Option<Bits>) -> Result<LossReport, Failure> {
        let topology = self.topology_of_ring(bits)?;
        let unrepairable = self.shared.registers.repairs.unrepairable();
        Ok(LossReport { rebuilding: self.lost_partitions(&topology), unrepairable })
    }

    /// Returns the topology if a partition index means the same here as to the sender, whose ring has `bits`. A sender
    /// that names no size knows of no split, which is possible from format 7 on.
    fn topology_of_ring(&self, bits: Option<Bits>) -> Result<Arc<Topology>, Failure> {
        let is_same = |topology: &Arc<Topology>| match bits {
            Some(bits) => bits == topology.placement().bits,
            None => topology.format() < FORMAT_OF_SCALE,
        };
        let topology = self.shared.topology().filter(is_same);
        let topology = topology
            .ok_or_else(|| Failure::because(FailureCode::NotReady, "the ring may have been split"))?;
        self.shared.registers.repairs.follow_ring(topology.placement().bits);
        Ok(topology)
    }

    /// Returns the partitions in which this node owns a slot and has lost registers.
    pub(in crate::node) fn lost_partitions(&self, topology: &Topology) -> Vec<u16> {
        let acceptors = self.shared.master.acceptors();
        let owned = topology.placement().written_by(topology.me()).map(|(partition, _)| partition);
        owned.filter(|partition| acceptors.is_lost(*partition)).map(|partition| partition.index()).collect()
    }

    pub(in crate::node) async fn planned_register_loss(self: &Arc<Self>) -> Vec<u16> {
        let state = self.consensus.driver.state();
        let after = state.plan().filter(|_| state.registers().is_some()).and_then(|plan| {
            let commit = [Change::Commit(plan.id).into()];
            state.next_of_any(Default::default(), &commit).ok()
        });
        // A plan that splits the ring removes no member by force.
        let Some((_, after)) = after.filter(|(_, after)| after.topology.bits == state.topology.bits) else {
            return Vec::new();
        };
        let already = self.lost_majorities(&state, &state).await;
        let mut lost = self.lost_majorities(&state, &after).await;
        lost.retain(|partition| !already.contains(partition));
        lost
    }

    /// Asks the members of `state` for their losses, and returns the partitions without an intact majority in `after`.
    pub(super) async fn lost_majorities(&self, state: &DecidedState, after: &DecidedState) -> Vec<u16> {
        let (Some(settings), Some(placement)) = (after.registers(), &after.topology.placement) else {
            return Vec::new();
        };
        let bits = state.topology.bits;
        let asked = self.members_up(state).into_iter().map(|member| async move {
            let report = match state.format >= FORMAT_OF_SCALE {
                true => self.ask(member, &AskLossInRing { bits }).await,
                false => self.ask(member, &AskLoss {}).await,
            };
            Some((member, report.ok()?))
        });
        let mut reports: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        reports.extend(self.loss_report(Some(bits)).map(|report| (self.shared.me, report)));
        without_majority(placement, &settings.n_vals().collect::<Vec<_>>(), &reports)
    }
}

fn without_majority(
    placement: &Placement,
    n_vals: &[u8],
    reports: &BTreeMap<NodeId, LossReport>,
) -> Vec<u16> {
    let lost = placement.iter().filter(|(partition, slots)| {
        let index = partition.index();
        let is_intact = |node: NodeId| reports.get(&node).is_none_or(|it| !it.rebuilding.contains(&index));
        reports.values().any(|report| report.unrepairable.contains(&index))
            || n_vals.iter().any(|n| !Quorums::new(slots, *n).can_promise(is_intact))
    });
    lost.map(|(partition, _)| partition.index()).collect()
}
