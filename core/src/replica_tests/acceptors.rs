//! The acceptors of registers.

use super::fixture::cluster;
use crate::{
    ring::{Bits, Partition},
    testing::{Shape, Sim},
    vnode::acceptors::{Acceptors, LOSS_TABLE, decode_marker, encode_marker, read_table},
};

#[test]
fn each_child_of_a_lost_partition_is_lost_until_it_is_rebuilt() {
    let sim = Sim::new(1);
    let cluster = cluster(&sim, Shape::of(1));
    sim.run_until(async {
        cluster.form().await;
        let store = cluster.node(0).await.shared().durable.clone();
        let acceptors = Acceptors::open(&store, &[], false).await.unwrap();
        let [parent, next] = [3, 4].map(|index| Partition::at(index, Bits::SMALLEST).unwrap());
        let [low, high] = parent.split().unwrap();
        let lost = || [low, high, next].map(|partition| acceptors.is_lost(partition));
        let clear = async |child: Partition| {
            acceptors.clear(child, acceptors.marked()[&child.first()]).await.unwrap();
        };
        acceptors.mark_lost(&[parent]).unwrap();
        clear(low).await;
        assert_eq!(lost(), [true, true, false], "the marker covers more than the child");
        acceptors.align(low.bits()).unwrap();
        clear(low).await;
        assert_eq!(lost(), [false, true, false]);
        let stored = read_table(&*store, LOSS_TABLE).await.unwrap();
        let ranges = stored.iter().map(|(at, value)| at.position..=decode_marker(at.position, value));
        assert!(ranges.eq([high.positions()]));
    });
}

#[test]
fn a_corrupt_marker_covers_every_partition_that_can_begin_at_its_position() {
    for (index, count) in [(0, 8), (5, 8), (5, 64), (6, 64), (32_767, 32_768)] {
        let partition = Partition::at(index, Bits::of_count(count).unwrap()).unwrap();
        let mut marker = encode_marker(partition.last()).to_vec();
        assert_eq!(decode_marker(partition.first(), &marker), partition.last());
        marker[7] ^= 0x80;
        assert!(decode_marker(partition.first(), &marker) >= partition.last());
    }
}
