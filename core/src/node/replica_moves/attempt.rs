//! The records of an attempt at the pending moves: one property set that announces it, and one with each member's stage.

use crate::{
    consensus::PropertySet,
    node::{ChangeError, Cluster, Node, Properties},
    topology::Topology,
};
use rondel_proto::{Msg, Wire as _, id::NodeId, wire};
use std::{collections::BTreeMap, sync::Arc};

const SERVICE: &str = "rondel-replica-moves";
/// The name of the announcement. The other sets are named by their members' ids.
const ATTEMPT: &str = "attempt";

/// The announcement of an attempt. It covers the moves that were committed before it.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) id: u64,
    /// The hash of the members and owners. A row that moved between two members could escape both of their scans.
    pub(super) placement: [u8; 32],
    /// If false, the members only confirm that they know the moves.
    pub(super) copies_rows: bool,
}

/// How far a member has got in an attempt.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MemberStage {
    Unaware,
    /// Its new requests follow the moves.
    Knows,
    /// All earlier requests have ended, and its rows record their new N.
    Raised,
    /// It has every row that the other owners had when all were raised.
    Fetched,
}

#[wire(crate = rondel_proto, released = none)]
struct MemberRecord {
    attempt: u64,
    stage: MemberStage,
}

/// The records as this node knows them.
pub(super) struct AttemptRecords {
    pub(super) placement: [u8; 32],
    /// The announced attempt, unless the placement has changed since.
    pub(super) attempt: Option<Attempt>,
    stages: BTreeMap<NodeId, MemberStage>,
}

impl AttemptRecords {
    /// Returns `None` while slots are moving.
    pub(super) fn read(node: &Arc<Node>, topology: &Topology) -> Option<Self> {
        let placement = hash_of_stable(topology)?;
        let sets = properties(node).current();
        let attempt = decode::<Attempt>(sets.get(ATTEMPT)).filter(|attempt| attempt.placement == placement);

        let stage_of = |member: &NodeId| {
            let record = decode::<MemberRecord>(sets.get(&member.to_string()));
            let current = record.filter(|record| attempt.is_some_and(|attempt| attempt.id == record.attempt));
            (*member, current.map_or(MemberStage::Unaware, |record| record.stage))
        };
        Some(Self { placement, attempt, stages: topology.members.keys().map(stage_of).collect() })
    }

    pub(super) fn stage_of(&self, member: NodeId) -> MemberStage {
        self.stages.get(&member).copied().unwrap_or(MemberStage::Unaware)
    }

    pub(super) fn lowest_stage(&self) -> MemberStage {
        self.stages.values().copied().min().unwrap_or(MemberStage::Unaware)
    }

    pub(super) fn members_at(&self, stage: MemberStage) -> Vec<NodeId> {
        self.stages.iter().filter(|(_, own)| **own == stage).map(|(member, _)| *member).collect()
    }
}

pub(super) fn properties(node: &Arc<Node>) -> Properties {
    Cluster(node.clone()).properties_of(SERVICE)
}

pub(super) async fn announce(node: &Arc<Node>, attempt: Attempt) -> Result<(), ChangeError> {
    commit(node, ATTEMPT, Some(&attempt.encode())).await
}

pub(super) async fn record_stage(
    node: &Arc<Node>,
    attempt: u64,
    stage: MemberStage,
) -> Result<(), ChangeError> {
    commit(node, &node.shared.me.to_string(), Some(&MemberRecord { attempt, stage }.encode())).await
}

pub(super) async fn remove_records(node: &Arc<Node>) -> Result<(), ChangeError> {
    for (name, _) in properties(node).current().iter().collect::<Vec<_>>() {
        commit(node, name, None).await?;
    }
    Ok(())
}

async fn commit(node: &Arc<Node>, name: &str, record: Option<&[u8]>) -> Result<(), ChangeError> {
    properties(node).change(name, |_| Ok(record.map(|bytes| PropertySet::new(1, bytes.to_vec())))).await
}

fn decode<T: rondel_proto::Wire>(set: Option<&PropertySet>) -> Option<T> {
    Some(Msg::<T>::from_bytes(set?.properties.clone().into()).ok()?.to_owned())
}

fn hash_of_stable(topology: &Topology) -> Option<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    for member in topology.members.values() {
        hasher.update(&member.occupant.encode());
    }
    for (partition, slots) in topology.placement().iter() {
        if !slots.is_stable() {
            return None;
        }
        hasher.update(&topology.ver(partition).0.to_le_bytes());
    }
    Some(hasher.finalize().into())
}
