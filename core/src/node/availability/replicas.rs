//! Counts the durable, complete and reachable replicas of each partition.

use crate::{
    caspaxos::Quorums,
    dispatch::StoreCondition,
    node::{Node, Operator},
    ring::Phase,
    topology::Topology,
};
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, fmt};

/// Why a member's replicas do not count as healthy. A worse fault sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ReplicaFault {
    /// The member is unreachable, not ready or out of service.
    Down,
    /// The member's disk does not finish its syncs.
    DiskHung,
    /// The member's disk has reached its reserve.
    DiskFull,
    /// The member has taken the slots of a lost store, and has not received their data yet.
    Unfilled,
    /// The member has lost a part of its store. None of its replicas counts until it has fetched that part.
    Rebuilding,
    /// The member lacks writes that it has missed.
    CatchingUp,
}

/// A member with unhealthy replicas. Its `Display` is a phrase such as "the disk of node3 hangs".
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct ImpairedMember {
    /// The member's name.
    pub name: String,
    /// The cause.
    pub fault: ReplicaFault,
    /// The number of affected slots.
    pub slots: usize,
}

/// The health of all partitions, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaHealth {
    /// For each number of healthy replicas, the number of partitions that have it. A node counts once per partition.
    pub partitions: BTreeMap<usize, usize>,
    /// The number of partitions with an unhealthy slot.
    pub degraded: usize,
    /// The number of partitions in which no majority can store the write of a register.
    pub without_write_majority: usize,
    /// The causes, sorted by member.
    pub impaired: Vec<ImpairedMember>,
}

/// The worst fault of each member that has one.
pub(super) type MemberFaults = BTreeMap<NodeId, ReplicaFault>;

impl ReplicaFault {
    /// Returns the fault's stable name, such as `disk-hung`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::DiskHung => "disk-hung",
            Self::DiskFull => "disk-full",
            Self::Unfilled => "unfilled",
            Self::Rebuilding => "rebuilding",
            Self::CatchingUp => "catching-up",
        }
    }

    /// Whether the member stores no writes.
    #[must_use]
    pub fn stops_writes(self) -> bool {
        matches!(self, Self::Down | Self::DiskHung | Self::DiskFull)
    }

    pub(super) fn of_store(store: StoreCondition) -> Option<Self> {
        let faults = [
            (store.is_hung, Self::DiskHung),
            (store.is_full, Self::DiskFull),
            (store.is_rebuilding, Self::Rebuilding),
        ];
        faults.into_iter().find_map(|(holds, fault)| holds.then_some(fault))
    }

    pub(in crate::node) fn describe(self, name: &str) -> String {
        match self {
            Self::Down => format!("{name} is down"),
            Self::DiskHung => format!("the disk of {name} hangs"),
            Self::DiskFull => format!("the disk of {name} is full"),
            Self::Unfilled => format!("{name} is still being filled"),
            Self::Rebuilding => format!("{name} is rebuilding its store"),
            Self::CatchingUp => format!("{name} is catching up"),
        }
    }
}

impl fmt::Display for ImpairedMember {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.fault.describe(&self.name))
    }
}

impl ReplicaHealth {
    fn count(topology: &Topology, faults: &MemberFaults) -> Self {
        let mut health = Self::default();
        let mut impaired: BTreeMap<_, usize> =
            faults.iter().map(|(node, fault)| ((*node, *fault), 0)).collect();
        let mut healthy = Vec::new();
        let stores_writes = |node| !faults.get(&node).is_some_and(|fault| fault.stops_writes());

        for partition in &topology.placement().partitions {
            healthy.clear();
            for slot in &partition.slots {
                let node = slot.read_node().unwrap_or_else(|| slot.destined()).node;
                let fault =
                    if slot.phase == Phase::Fill { Some(&ReplicaFault::Unfilled) } else { faults.get(&node) };
                match fault {
                    Some(fault) => *impaired.entry((node, *fault)).or_default() += 1,
                    None => healthy.push(node),
                }
            }
            health.degraded += usize::from(healthy.len() < partition.slots.len());

            healthy.sort_unstable();
            healthy.dedup();
            *health.partitions.entry(healthy.len()).or_default() += 1;

            let has_majority =
                topology.register_n_vals().all(|n| Quorums::new(partition, n).can_accept(stores_writes));
            health.without_write_majority += usize::from(!has_majority);
        }

        let named = |((node, fault), slots)| ImpairedMember { name: topology.name_of(node), fault, slots };
        health.impaired = impaired.into_iter().map(named).collect();
        health.impaired.sort();
        health
    }
}

impl Operator<'_> {
    /// Returns the health of all partitions, from the failure detector and gossip. It sends no request, and lags by seconds.
    #[must_use]
    pub fn replica_health(self) -> ReplicaHealth {
        let topology = self.0.shared.topology();
        topology
            .map(|topology| ReplicaHealth::count(&topology, &self.0.member_faults(&topology)))
            .unwrap_or_default()
    }

    /// Describes the unhealthy members, worst first, as in `node2 is down`. It is cheap enough for each failed request.
    #[must_use]
    pub fn member_faults(self) -> Vec<String> {
        let Some(topology) = self.0.shared.topology() else { return Vec::new() };
        let faults = self.0.member_faults(&topology).into_iter();

        let mut faults: Vec<_> = faults.map(|(node, fault)| (fault, topology.name_of(node))).collect();
        faults.sort();
        faults.iter().map(|(fault, name)| fault.describe(name)).collect()
    }
}

impl Node {
    pub(super) fn member_faults(&self, topology: &Topology) -> MemberFaults {
        let peers = self.shared.peers();
        let fault_of = |node: NodeId| {
            let store = match peers.get(&node) {
                _ if node == self.shared.me && self.answers_members() => self.store_condition(),
                // An earlier release reports only its lost rows.
                Some(peer) if peer.up => {
                    StoreCondition { is_rebuilding: peer.store.is_rebuilding || peer.lacking, ..peer.store }
                }
                _ => return Some(ReplicaFault::Down),
            };
            ReplicaFault::of_store(store)
                .or_else(|| self.is_catching_up(node).then_some(ReplicaFault::CatchingUp))
        };
        topology.members.keys().filter_map(|node| Some((*node, fault_of(*node)?))).collect()
    }
}
