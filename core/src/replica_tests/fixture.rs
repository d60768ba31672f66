//! Test fixture: a table with one key, and its replica writes, for testing one rule at a time.

use crate::{
    dispatch::Shared,
    proto::Wire,
    reply::{PendingReply, ReplyTo},
    ring::Partition,
    store::RowKey,
    table::{Entry, Keyed},
    testing::{Shape, Sim, TestCluster},
    topology::Topology,
    vnode::{
        Registry, Storage,
        fence::Fence,
        master::{RowRequest, absorb_body, core_message},
    },
};
use bytes::Bytes;
use rondel_proto::{frame::Head, wire};
use std::time::Duration;

/// A max register.
#[wire(crate = rondel_proto)]
#[derive(Default, PartialEq)]
pub(crate) struct Highest(pub(crate) u32);

impl Entry for Highest {
    const NAME: &'static str = "highest";

    fn merge(&mut self, other: Self) {
        self.0 = self.0.max(other.0);
    }

    fn messages(_: &mut Registry<Keyed<Self>>) {}
}

/// The key's replication factor, whatever the cluster's number of slots.
pub(crate) const N: u8 = 3;

pub(crate) fn cluster(sim: &Sim, shape: Shape) -> TestCluster {
    TestCluster::new(sim, shape, |node| node.table::<Highest>(Storage::Durable))
}

/// The row of the key.
pub(crate) fn row_of_key(shared: &Shared) -> RowKey {
    let key = Bytes::from_static(b"key");
    shared.master.row(0, (shared.master.services[0].position)(&key), key)
}

pub(crate) fn partition_of_key(shared: &Shared) -> Partition {
    shared.topology().expect("the cluster is formed").partition(row_of_key(shared).position)
}

/// Sends a replica write of `number`, addressed to the fence's slots as owner and to the `stand_in` slots as fallback.
pub(crate) fn write(
    shared: &Shared,
    topology: &Topology,
    Fence { ver, slots }: Fence,
    stand_in: u16,
    number: u32,
) -> PendingReply {
    let row = row_of_key(shared);
    let head = Head { slots, stand_in, ver, position: row.position, ..shared.head(0, core_message::ABSORB) };
    let (reply, answer) = ReplyTo::channel();
    let request = RowRequest {
        head,
        key: row.key,
        body: absorb_body(N, &Highest(number).encode()),
        deadline: shared.env.now() + Duration::from_secs(10),
        reply,
    };
    shared.master.request(topology, 0, request);
    answer
}

/// As [`write`], addressed to the slots that the node owns.
pub(crate) fn write_to_owner(shared: &Shared) -> PendingReply {
    let topology = shared.topology().expect("the cluster is formed");
    let partition = partition_of_key(shared);
    let as_owner = Fence { ver: topology.ver(partition), slots: topology.my_slots(partition) };
    write(shared, &topology, as_owner, 0, 7)
}
