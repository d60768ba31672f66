//! A replica's answers to the requests that compare it with another.

use super::{
    lane::StateLane,
    message::{RangeParts, ScanPage, StateEntry, SyncRequest},
    role::SlotId,
    slots::Slot,
    state::PAGE_ENTRIES,
};
use crate::{
    reply::{Failure, Outcome},
    ring::Partition,
};
use bytes::Bytes;
use rondel_proto::{Wire as _, id::Ver};
use std::collections::BTreeSet;

/// The keys that a vnode's last two ticks have named. Anti-entropy does not bring back those that are absent.
///
/// Ticks run on every replica, at different times. Replicas that expire keys would otherwise keep fetching them from each other.
#[derive(Default)]
pub(super) struct TickedKeys([BTreeSet<Bytes>; 2]);

impl TickedKeys {
    pub(super) fn record(&mut self, keys: &[Bytes]) {
        self.0.swap(0, 1);
        self.0[0] = keys.iter().cloned().collect();
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|keys| keys.contains(key))
    }
}

impl StateLane {
    /// Answers for `partition`, which is a part of the slot `id` until that has been split.
    pub(super) fn sync_request(&mut self, id: SlotId, partition: Partition, request: SyncRequest) -> Outcome {
        let slot = self.slots.get_mut(&id).expect("the slot was chosen");
        match request {
            SyncRequest::Sum { range } => Ok(slot.opened()?.sum(&range)?.encode()),
            SyncRequest::Divide { range } => {
                let vnode = slot.opened()?;
                let keys = vnode.tree.cuts(&range);
                if !keys.is_empty() {
                    return Ok(RangeParts::Cuts { keys }.encode());
                }

                // The cause of the difference may be a change that no handler has announced.
                vnode.tree.invalidate(&range.from);
                let page = vnode.scan_range(range, PAGE_ENTRIES)?;
                let mut known = Vec::from_iter(page.entries.iter().map(StateEntry::digest));
                known.sort_unstable();
                Ok(RangeParts::Digests { known }.encode())
            }
            SyncRequest::Missing { range, known } => {
                let mut page = slot.opened()?.scan_range(range, PAGE_ENTRIES)?;
                page.entries.retain(|entry| {
                    partition.contains(entry.position) && known.binary_search(&entry.digest()).is_err()
                });
                Ok(page.encode())
            }
            SyncRequest::Repair { entries } => {
                for entry in entries {
                    let was_removed =
                        slot.ticked.contains(&entry.key) && slot.opened()?.get(&entry.key)?.value.is_none();
                    if !was_removed {
                        slot.merge(entry)?;
                    }
                }
                Ok(Bytes::new())
            }
            SyncRequest::Markers { from } => {
                let mut page = slot.opened()?.scan(&from)?;
                for entry in std::mem::take(&mut page.entries) {
                    if partition.contains(entry.position) && self.host.is_marker(&entry)? {
                        page.entries.push(entry);
                    }
                }
                Ok(page.encode())
            }
            SyncRequest::Holds { markers, removes } => {
                let mut entries = Vec::new();
                for marker in markers {
                    if slot.opened()?.get(&marker.key)?.value == marker.value {
                        entries.push(marker);
                    }
                }
                if removes {
                    slot.collect(&entries)?;
                }
                Ok(ScanPage { entries, next: None, is_whole: true, has_just_lost: false }.encode())
            }
            SyncRequest::IsWhole => Ok((!slot.origin.is_loss()).encode()),
            SyncRequest::Strays => unreachable!("the question needs no serving slot"),
        }
    }

    /// Whether this node has hints for a partition, or the state of a slot that it no longer holds. It can tell only at `ver`.
    pub(super) fn has_strays(&self, partition: Partition, ver: Ver) -> bool {
        let is_current = self.topology.as_ref().is_some_and(|topology| {
            topology.placement().bits == partition.bits() && topology.ver(partition) == ver
        });
        let is_stranded =
            |(id, slot): (&SlotId, &Slot)| slot.is_stranded && id.partition.contains(partition.first());

        !is_current
            || self.slots.iter().any(is_stranded)
            || self.board.hints.in_ring(partition.bits()).keys().any(|id| id.partition == partition)
    }
}

impl Slot {
    fn collect(&mut self, markers: &[StateEntry]) -> Result<(), Failure> {
        let keys = Vec::from_iter(markers.iter().map(|marker| Bytes::copy_from_slice(&marker.key)));
        self.touch(Some(&keys));

        // Another replica may still have a marker, whose totals would cover the next writes of this actor.
        let vnode = self.opened()?;
        vnode.actor = vnode.host.context.dots.renew(vnode.actor);
        keys.iter().try_for_each(|key| vnode.import(key, None))
    }
}
