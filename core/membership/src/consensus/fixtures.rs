//! Members and cluster states for tests.

use super::{ChangeId, DecidedState, Member, MemberStatus, Topology};
use crate::ring::Bits;
use rondel_proto::id::{Lineage, NodeId, StoreId};

/// Returns a joining member whose fields derive from `number`.
pub fn member(number: u8) -> Member {
    Member {
        node: NodeId(u128::from(number)),
        store: StoreId(1000 + u128::from(number)),
        name: format!("n{number}"),
        addr: format!("10.0.0.{number}:7400"),
        bulk_addr: format!("10.0.0.{number}:7401"),
        fingerprint: [number; 32],
        capacity: 100,
        zone: "z".to_owned(),
        status: MemberStatus::Joining,
    }
}

/// Returns the first state of a cluster with 8 partitions, whose only member is number 1.
pub fn genesis(founders: u16) -> DecidedState {
    let topology = Topology {
        name: "test".to_owned(),
        founders,
        bits: Bits::SMALLEST,
        replicas: 3,
        join_secret: None,
        members: vec![member(1)],
        placement: None,
    };
    DecidedState::genesis(Lineage(7), ChangeId(1), 1, topology)
}
