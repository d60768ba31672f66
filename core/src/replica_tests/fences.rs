//! The fences of replica writes.

use super::fixture::{cluster, partition_of_key, write};
use crate::{
    reply::FailureCode,
    testing::{Shape, Sim},
    topology::Topology,
    vnode::fence::Fence,
};
use std::sync::Arc;

/// When a write with an old partition version reaches its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Late {
    /// It is admitted, and is queued during the ownership change.
    OnItsLane,
    /// It arrives after the ownership change.
    AtTheDoor,
}

fn answer_to_a_late_write(late: Late) -> Result<(), FailureCode> {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(1));
    sim.run_until(async {
        cluster.form().await;
        let shared = cluster.node(0).await.shared().clone();
        let (topology, partition) = (shared.topology().unwrap(), partition_of_key(&shared));
        let earlier = Fence { ver: topology.ver(partition), slots: topology.my_slots(partition) };
        let mut placement = topology.placement().clone();
        placement.partitions[usize::from(partition.index())].ver.0 += 1;
        let (decided, members) =
            ((topology.lineage, topology.epoch, topology.root), topology.members.clone());
        let newer = Topology::new(decided, topology.cluster.clone(), members, placement, topology.me());
        let newer = Arc::new(newer);
        let known = if late == Late::OnItsLane { &topology } else { &newer };
        let answer = write(&shared, known, earlier, 0, 7);
        shared.set_topology(newer.clone());
        answer.await.map(drop).map_err(|failure| failure.code)
    })
}

#[test]
fn what_is_asked_of_earlier_slots_is_refused() {
    assert_eq!(answer_to_a_late_write(Late::OnItsLane), Err(FailureCode::Stale));
    assert_eq!(answer_to_a_late_write(Late::AtTheDoor), Err(FailureCode::Stale));
}
