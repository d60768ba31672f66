//! The registers and partitions that wait for repair, or for an operator to accept their loss.

use crate::{
    ring::{Bits, Partition},
    store::RowKey,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The most corrupt rows that wait for repair. The scrubber finds the others again.
const CORRUPT_MAX: usize = 4_096;

#[derive(Default)]
pub struct RegisterRepairs(Mutex<Repairs>);

#[derive(Default)]
struct Repairs {
    /// The size of the ring that the indexes below refer to.
    bits: Option<Bits>,
    corrupt: BTreeSet<RowKey>,
    /// The partitions with a corrupt row that has too few intact replicas.
    unrepairable: Vec<u16>,
    lost_majorities: Vec<u16>,
    /// The partitions that an operator permits to be rebuilt from a minority.
    accepted_losses: BTreeSet<u16>,
}

impl RegisterRepairs {
    pub(crate) fn note_corrupt(&self, at: RowKey) {
        let corrupt = &mut self.0.lock().corrupt;
        if corrupt.len() < CORRUPT_MAX {
            corrupt.insert(at);
        }
    }

    pub fn note_repaired(&self, at: &RowKey) {
        self.0.lock().corrupt.remove(at);
    }

    pub fn corrupt(&self) -> BTreeSet<RowKey> {
        self.0.lock().corrupt.clone()
    }

    pub fn unrepairable(&self) -> Vec<u16> {
        self.0.lock().unrepairable.clone()
    }

    pub fn set_unrepairable(&self, partitions: Vec<u16>) {
        self.0.lock().unrepairable = partitions;
    }

    pub fn lost_majorities(&self) -> Vec<u16> {
        self.0.lock().lost_majorities.clone()
    }

    pub fn set_lost_majorities(&self, partitions: Vec<u16>) {
        self.0.lock().lost_majorities = partitions;
    }

    pub fn accept_loss(&self, partitions: &[u16]) {
        self.0.lock().accepted_losses.extend(partitions);
    }

    pub fn is_loss_accepted(&self, partition: Partition) -> bool {
        let repairs = self.0.lock();
        repairs.bits == Some(partition.bits()) && repairs.accepted_losses.contains(&partition.index())
    }

    /// Forgets all partition indexes if the ring's size has changed. An operator must then accept a loss again.
    pub fn follow_ring(&self, bits: Bits) {
        let mut repairs = self.0.lock();
        if repairs.bits.replace(bits).is_some_and(|known| known != bits) {
            *repairs = Repairs {
                bits: Some(bits),
                corrupt: std::mem::take(&mut repairs.corrupt),
                ..Repairs::default()
            };
        }
    }

    /// Ends the permission for partitions that need no rebuild, so that it does not cover a later loss.
    pub fn retain_accepted_losses(&self, needs_rebuild: &BTreeSet<u16>) {
        self.0.lock().accepted_losses.retain(|partition| needs_rebuild.contains(partition));
    }
}
