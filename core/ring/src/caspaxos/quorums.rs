//! Quorums of a register. They count slots, not nodes, and a moving slot counts differently in each phase.
//!
//! A moving slot promises through the owner that serves its reads, and accepts through both sides. Otherwise A and B
//! could accept x after the next owner E has copied A's rows, and after the switch E and C would report nothing.
//!
//! A value is proven only if a majority of the stable slots holds exactly its ballot on disk, and the ballot is known
//! to be chosen. Holding a copy is no acceptance. Suppose that only A has accepted x, and B has promised a higher
//! ballot, under which C has accepted y. If B copied x and a read of A and B returned it, the next round would find y,
//! which has not seen x. "Not found" needs a majority without a row, which is not the same as a tombstone.

use super::{Ballot, Report};
use crate::ring::{Occupant, PartitionSlots, Phase, SlotEntry};
use rondel_proto::id::NodeId;

/// The first `n` slots of a partition. The methods take the set of nodes that have responded, as a predicate.
#[derive(Debug, Clone, Copy)]
pub struct Quorums<'a> {
    slots: &'a [SlotEntry],
    n: u8,
}

impl<'a> Quorums<'a> {
    pub fn new(partition: &'a PartitionSlots, n: u8) -> Self {
        Self { slots: &partition.slots[..partition.slots.len().min(n.into())], n }
    }

    /// Returns the nodes that promise, each with its slots, in slot order.
    pub fn promisers(self) -> Vec<(NodeId, u16)> {
        self.nodes(SlotEntry::read_node)
    }

    /// Returns the nodes that accept: both sides of a moving slot.
    pub fn acceptors(self) -> Vec<(NodeId, u16)> {
        self.nodes(SlotEntry::write_set)
    }

    /// Returns the nodes that count for a read in one round trip. A moving slot has none, because the other side may
    /// have taken the slot over without this one's knowledge.
    pub fn witnesses(self) -> Vec<(NodeId, u16)> {
        self.nodes(|slot| slot.is_stable().then_some(slot.owner))
    }

    pub fn can_promise(self, has: impl Fn(NodeId) -> bool) -> bool {
        self.is_majority(self.mask(|slot| slot.read_node().is_some_and(|owner| has(owner.node))))
    }

    /// A moving slot has accepted once both sides have. A slot that is being rebuilt does not count.
    pub fn can_accept(self, has: impl Fn(NodeId) -> bool) -> bool {
        self.is_majority(
            self.mask(|slot| slot.phase != Phase::Fill && slot.write_set().all(|it| has(it.node))),
        )
    }

    pub fn can_witness(self, has: impl Fn(NodeId) -> bool) -> bool {
        self.is_majority(self.mask(|slot| slot.is_stable() && has(slot.owner.node)))
    }

    /// Whether the reports prove that `ballot` is the latest chosen one. `None` stands for a key without a row.
    pub fn prove(self, reports: &[(NodeId, Report)], ballot: Option<Ballot>) -> bool {
        let agreeing = || reports.iter().filter(|(_, report)| report.ballot() == ballot);
        let evidence =
            agreeing().filter_map(|(_, report)| report.header).fold(0, |all, row| all | row.evidence);
        let is_chosen = ballot.is_none() || self.is_majority(evidence);
        is_chosen && self.can_witness(|node| agreeing().any(|(other, _)| *other == node))
    }

    /// Returns the slots for which an acceptance by `owner` is [evidence](super::Item::evidence).
    pub fn evidence_of(self, owner: Occupant) -> u16 {
        self.mask(|slot| slot.is_stable() && slot.owner == owner)
    }

    /// Returns the slots for which `owner` must hold every accepted value. The old owner of a switched slot is among
    /// them, since it gets the slot back if the new one is lost.
    pub fn held_by(self, owner: Occupant) -> u16 {
        self.mask(|slot| slot.reads_from(owner) || slot.phase == Phase::Switch && slot.owner == owner)
    }

    fn is_majority(self, slots: u16) -> bool {
        slots.count_ones() * 2 > self.n.into()
    }

    fn mask(self, counts: impl Fn(&SlotEntry) -> bool) -> u16 {
        let counted = self.slots.iter().enumerate().filter(|(_, slot)| counts(slot));
        counted.fold(0, |mask, (index, _)| mask | 1 << index)
    }

    fn nodes<I: IntoIterator<Item = Occupant>>(self, of: impl Fn(&SlotEntry) -> I) -> Vec<(NodeId, u16)> {
        let mut nodes: Vec<(NodeId, u16)> = Vec::with_capacity(self.slots.len() + 1);
        for (index, slot) in self.slots.iter().enumerate() {
            for owner in of(slot) {
                match nodes.iter_mut().find(|(node, _)| *node == owner.node) {
                    Some((_, slots)) => *slots |= 1 << index,
                    None => nodes.push((owner.node, 1 << index)),
                }
            }
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caspaxos::RowHeader;
    use rondel_proto::id::{StoreId, Ver};

    fn owner(number: u128) -> Occupant {
        Occupant { node: NodeId(number), store: StoreId(number) }
    }

    /// Nodes 0, 1 and 2 own the slots, and the first slot is in `phase`, on its way to node 3.
    fn partition(phase: Phase) -> PartitionSlots {
        let mut slots: Vec<_> = (0..3).map(|number| SlotEntry::stable(owner(number))).collect();
        slots[0] = SlotEntry { phase, next: (phase != Phase::Stable).then(|| owner(3)), ..slots[0] };
        PartitionSlots { ver: Ver(0), slots }
    }

    fn among(nodes: &[u128]) -> impl Fn(NodeId) -> bool {
        |node| nodes.contains(&node.0)
    }

    #[test]
    fn a_moving_slot_promises_through_one_side_and_accepts_through_both() {
        for (phase, reader, other) in [(Phase::Dual, 0, 3), (Phase::Switch, 3, 0)] {
            let slots = partition(phase);
            let quorums = Quorums::new(&slots, 3);
            assert!(quorums.can_promise(among(&[reader, 1])) && !quorums.can_promise(among(&[other, 1])));
            assert!(quorums.can_accept(among(&[0, 3, 1])) && !quorums.can_accept(among(&[reader, 1])));
            assert!(quorums.can_witness(among(&[1, 2])) && !quorums.can_witness(among(&[0, 3, 1])));
        }
    }

    #[test]
    fn a_slot_that_is_being_rebuilt_counts_for_nothing() {
        let slots = partition(Phase::Fill);
        let (quorums, nodes) = (Quorums::new(&slots, 3), [0, 3, 1]);
        assert!(!quorums.can_promise(among(&nodes)) && !quorums.can_accept(among(&nodes)));
        assert_eq!(quorums.held_by(owner(3)) | quorums.held_by(owner(0)), 0);
    }

    #[test]
    fn a_copied_row_does_not_prove_that_its_value_was_chosen() {
        let (slots, ballot) = (partition(Phase::Stable), Ballot { round: 1, ..Ballot::default() });
        let report = |node, evidence| {
            (NodeId(node), Report { header: Some(RowHeader { ballot, evidence, n: 3 }), ..Report::default() })
        };
        let quorums = Quorums::new(&slots, 3);
        assert!(!quorums.prove(&[report(0, 0b001), report(1, 0b001)], Some(ballot)));
        assert!(quorums.prove(&[report(0, 0b001), report(1, 0b100)], Some(ballot)));
        let with_absent = [report(0, 0b011), (NodeId(1), Report::default())];
        assert!(!quorums.prove(&with_absent, Some(ballot)) && !quorums.prove(&with_absent, None));
    }
}
