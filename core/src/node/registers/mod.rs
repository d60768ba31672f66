//! Cluster-wide administration of [registers](crate::register): enabling them, their token floor, and their status.

mod generations;
mod loss;
mod optional_types;
mod rebuild;
mod transactions;

pub(super) use loss::{AcceptLoss, AcceptLossInRing, AskLoss, AskLossInRing};

use super::{ChangeError, Cluster, Node, Operator};
use crate::{
    caspaxos::Quorums,
    consensus::{
        AnyDelta, Change, ChangeId, FORMAT_OF_REGISTERS, RegisterSettings, TOKEN_FLOOR_MAX, UseRegisters,
    },
    topology::Topology,
};
use rondel_proto::{boxed, id::NodeId};
use std::sync::Arc;

/// The state of a cluster's registers, as one node sees it. Partitions are given by their indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegisterStatus {
    /// Whether the cluster has enabled registers.
    pub is_enabled: bool,
    /// The partitions in which half or more of the replicas are down.
    pub unavailable: Vec<u16>,
    /// The members that are down and own slots of the unavailable partitions.
    pub missing: Vec<NodeId>,
    /// The partitions in which this node has lost registers, and does not vote until it has rebuilt them.
    pub rebuilding: Vec<u16>,
    /// The partitions that have lost half or more of their replicas permanently. Only nodes that are waiting to
    /// rebuild report them. See [`Operator::accept_register_loss`].
    pub lost: Vec<u16>,
}

impl Cluster {
    /// Whether registers have been enabled in this cluster.
    #[must_use]
    pub fn uses_registers(&self) -> bool {
        self.0.shared.topology().is_some_and(|topology| topology.registers().is_some())
    }

    /// Enables registers with the replication factor `n`. The first write does this by itself.
    ///
    /// The first call in a cluster needs all members to be up, and can't be undone. It excludes earlier releases, and
    /// from then on a restarted member must be [confirmed](Operator::confirm_voters) before it votes.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or run an earlier release.
    #[boxed]
    pub async fn enable_registers(&self, n: u8) -> Result<(), ChangeError> {
        if self.0.has_enabled(Some(n)) {
            return Ok(());
        }
        // Boxed, because every write polls this future and almost none gets here.
        Box::pin(self.0.enable_registers(Some(n))).await?;

        // After a failure, a worker moves the transaction records to the new factor.
        _ = self.start_generation().await;
        Ok(())
    }

    /// As [`Cluster::enable_registers`], while the replication factor may still change. A factor is recorded permanently, and
    /// every partition then needs a majority for it.
    ///
    /// # Errors
    /// As [`Cluster::enable_registers`].
    pub async fn prepare_registers(&self) -> Result<(), ChangeError> {
        self.0.enable_registers(None).await
    }
}

impl Operator<'_> {
    /// Returns a number above the tokens that this cluster has issued to keys that no longer have a row. A backup
    /// records it, for [`Operator::raise_register_tokens`].
    #[must_use]
    pub fn register_token_bound(self) -> u64 {
        let Some(topology) = self.0.shared.topology() else { return 0 };
        let Some(settings) = topology.registers() else { return 0 };
        let bounds = topology.placement().partitions.iter().map(|slots| settings.token_limit(slots.ver));
        bounds.max().unwrap_or(0)
    }

    /// Makes all tokens that are issued from now on greater than `floor`. Call it before values of another cluster
    /// are restored, so that fencing tokens do not go back.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` also if registers are not enabled, or `floor` exceeds 2⁶².
    pub async fn raise_register_tokens(self, floor: u64) -> Result<(), ChangeError> {
        let Some(settings) = self.0.consensus.driver.state().registers() else {
            return Err(ChangeError::Refused("the cluster has not enabled registers".into()));
        };
        if floor > TOKEN_FLOOR_MAX {
            return Err(ChangeError::Refused(format!("a token floor is at most {TOKEN_FLOOR_MAX}")));
        }
        if floor <= settings.token_floor {
            return Ok(());
        }

        let since = self.0.consensus.driver.state().epoch;
        let settings = RegisterSettings { n_vals: 0, token_floor: floor };
        self.0.commit_here(Change::UseRegisters(UseRegisters { settings, services: Vec::new() })).await?;

        // A coordinator and a majority that have not learnt the floor would go on issuing lower tokens.
        self.0.until_known(since).await;
        Ok(())
    }

    /// Returns the state of the registers as this node sees it, without asking other members.
    #[must_use]
    pub fn register_status(self) -> RegisterStatus {
        self.0.register_status()
    }
}

impl Node {
    /// Whether the cluster state lists the replication factor and all register types of this node.
    fn has_enabled(&self, n: Option<u8>) -> bool {
        self.shared.topology().is_some_and(|topology| {
            topology.registers().is_some_and(|settings| n.is_none_or(|n| settings.has_n(n)))
                && self.register_codes().all(|code| topology.register_services().contains(&code))
        })
    }

    /// Returns the codes of this node's register types, except for those that their first use adds.
    fn register_codes(&self) -> impl Iterator<Item = u32> {
        let services =
            self.shared.master.register_services().map(|service| &self.shared.master.services[service]);
        services.filter(|service| !service.is_listed_on_first_use()).map(|service| service.code)
    }

    /// Commits two entries. The first makes restarted voters confirm themselves, and the second permits writes. Every
    /// member must have the first on disk before the second, or a lagging and a rolled-back voter could fork the log.
    async fn enable_registers(self: &Arc<Self>, n: Option<u8>) -> Result<(), ChangeError> {
        let _one_at_a_time = self.enabling_registers.lock().await;
        let state = self.consensus.driver.state();
        if let Some(n) = n.filter(|n| *n == 0 || *n > state.topology.replicas) {
            let replicas = state.topology.replicas;
            return Err(ChangeError::Refused(format!("n is {n}, and the cluster has {replicas} replicas")));
        }
        if self.has_enabled(n) {
            return Ok(());
        }
        if state.registers().is_none_or(|settings| settings.n_vals == 0)
            && state.register_services().is_empty()
        {
            let occasion = "when strong consistency is first enabled";
            self.all_have_persisted(state.epoch, occasion).await?;
            self.raise_format(FORMAT_OF_REGISTERS).await?;
            self.commit_here(Change::UseRegisters(UseRegisters::default())).await?;
            self.all_have_persisted(self.consensus.driver.state().epoch, occasion).await?;
        }
        let since = self.consensus.driver.state().epoch;
        let settings = n.map(RegisterSettings::of_n).unwrap_or_default();
        let services = self.register_codes().collect();
        self.commit_here(Change::UseRegisters(UseRegisters { settings, services })).await?;
        self.until_known(since).await;
        Ok(())
    }

    /// Commits a change, and fails unless this node has also learnt it.
    async fn commit_here(self: &Arc<Self>, change: Change) -> Result<(), ChangeError> {
        let id = ChangeId(self.shared.env.random_u128());
        self.propose(id, vec![AnyDelta::Change(change)]).await?;
        match self.consensus.driver.state().has_change(id) {
            true => Ok(()),
            false => {
                Err(ChangeError::Undecided("the change is committed, but has not reached this node".into()))
            }
        }
    }

    pub(super) fn register_status(&self) -> RegisterStatus {
        let topology = self.shared.topology().filter(|topology| topology.registers().is_some());
        let Some(topology) = topology else { return RegisterStatus::default() };
        let (unavailable, missing) = self.unavailable_partitions(&topology);
        let rebuilding = self.lost_partitions(&topology);
        let lost = self.shared.registers.repairs.lost_majorities();
        RegisterStatus { is_enabled: true, unavailable, missing, rebuilding, lost }
    }

    /// Returns the partitions without a majority of replicas that are up, and the members that they wait for.
    fn unavailable_partitions(&self, topology: &Topology) -> (Vec<u16>, Vec<NodeId>) {
        let peers = self.shared.peers();
        let is_up = |node: NodeId| node == self.shared.me || peers.get(&node).is_some_and(|peer| peer.up);
        let (mut partitions, mut missing) = (Vec::new(), Vec::new());
        for (partition, slots) in topology.placement().iter() {
            let mut quorums = topology.register_n_vals().map(|n| Quorums::new(slots, n));
            if let Some(short) = quorums.find(|quorums| !quorums.can_accept(is_up)) {
                partitions.push(partition.index());
                missing
                    .extend(short.acceptors().into_iter().map(|(node, _)| node).filter(|node| !is_up(*node)));
            }
        }
        missing.sort_unstable();
        missing.dedup();
        (partitions, missing)
    }
}
