//! Stray copies: items that this node has kept for others, and owns no slot for. Each is deleted once all of its owners
//! hold it, under the one condition of docs/protocols.md §4.
//!
//! Whether a copy is one depends on how many slots hold the item: an owner of the fifth slot of a partition has no
//! part in items that three hold. So in partitions of which this node owns nothing all rows are strays, and are
//! looked through. In others strays lie among a node's own rows, too many to look through each time: there a mark is
//! written before the hint that brought the copy is removed, and goes after the copy. And a partition is looked
//! through once after its slots have changed hands, since a lower slot than those here may have been on its way to
//! this node, be it for a moment. The `ver` of the partition when that was last done stands beside the marks. The
//! same is done after a file of rows was lost: marks and hints may have gone with it.

use super::{Copy, DELIVERIES_MAX, DELIVERY_DEADLINE, HintWalk};
use crate::{
    anti_entropy::compare::{self, Part, RowPlace, Source},
    dispatch::Reach,
    mutant::Mutant,
    reply::ReplyTo,
    ring::{Occupant, Partition, SlotEntry},
    store::{RowKey, StoreError, Write, row::Row},
    vnode::{
        Digest,
        master::StrayRemoval,
        service::{STRAY_MARK, items_table, strays_table},
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};
use rondel_proto::id::{Position, Ver};
use rustc_hash::FxHashSet;
use std::{collections::BTreeMap, future::ready};

impl HintWalk {
    /// Looks for items that others own, and deletes those that all of their owners hold.
    pub(super) async fn strays(&self) -> Result<(), StoreError> {
        let partitions: Vec<Partition> = self.topology.placement().iter().map(|(at, _)| at).collect();
        for &partition in partitions.iter().filter(|at| self.topology.my_slots(**at) == 0) {
            self.strays_alone(partition).await?;
        }
        let mut seen = BTreeMap::new();
        let mut marks = self.rows_of(strays_table(self.code()), Position(0), Position(u64::MAX));
        while let Some(slice) = marks.next().await? {
            let (notes, marks): (Vec<_>, Vec<_>) =
                slice.into_iter().partition(|(_, value)| value.first() == Some(&SEEN));
            seen.extend(notes.into_iter().map(|(at, value)| (at.position, value)));
            stream::iter(marks)
                .map(Ok)
                .try_for_each_concurrent(DELIVERIES_MAX, |(mark, _)| self.retire_marked(mark))
                .await?;
        }
        for partition in partitions {
            self.strays_among_own(partition, seen.get(&partition.first())).await?;
        }
        Ok(())
    }

    /// Looks through a partition of which this node owns nothing. When a slot has changed hands that is much, and its
    /// owners have most of it: they are asked about many rows at once.
    async fn strays_alone(&self, partition: Partition) -> Result<(), StoreError> {
        let mut rows = self.rows_of(items_table(self.code()), partition.first(), partition.last());
        rows.by(compare::ROWS_MAX, compare::BYTES_MAX);
        let (mut after, mut begun) = (None, self.shared.env.now());
        while let Some(slice) = rows.next().await? {
            let upto = slice.last().map(|(at, _)| (at.position, at.key.clone()));
            let (mut copies, mut unreadable) = (Vec::with_capacity(slice.len()), Vec::new());
            for (number, (at, bytes)) in slice.into_iter().enumerate() {
                if number % compare::ROWS_PER_TURN == 0 {
                    tokio::task::yield_now().await;
                }
                match self.decode(&at, &bytes) {
                    Some(copy) => copies.push((at, copy)),
                    None => unreadable.push((at, bytes)),
                }
            }
            let reach = self.reach();
            copies.retain(|(_, copy)| self.may_go(&reach, partition, copy));
            let held = &self.held_by_owners(partition, (after.as_ref(), upto.as_ref()), &copies).await;
            let is_held = |(_, copy): &(RowKey, Copy)| {
                self.owners_of(partition, copy).iter().all(|owner| holds(held, owner, copy))
            };
            let (there, lacking): (Vec<_>, Vec<_>) = copies.into_iter().partition(is_held);
            for (copies, at_once) in [(there, REMOVED_AT_ONCE), (lacking, DELIVERIES_MAX)] {
                let retired =
                    stream::iter(copies).map(|(at, copy)| self.retire_copy(partition, at, copy, held));
                retired.buffer_unordered(at_once).for_each(|_| ready(())).await;
            }
            stream::iter(unreadable)
                .for_each_concurrent(DELIVERIES_MAX, async |(at, bytes)| {
                    self.fill(partition, &at, &bytes).await
                })
                .await;
            after = upto;
            self.shared.leave_room(begun).await;
            begun = self.shared.env.now();
        }
        Ok(())
    }

    /// Looks through a partition if its slots have changed hands since it was last `seen`, and all of them are at rest.
    async fn strays_among_own(&self, partition: Partition, seen: Option<&Bytes>) -> Result<(), StoreError> {
        let (mine, ver) = (self.topology.my_slots(partition), self.topology.ver(partition));
        let has_lost_marks = seen.is_some_and(|seen| seen[..] == [SEEN]);
        // Whoever has the first slot has a part in everything.
        if mine == 0 || mine & 1 == 1 || (ver == Ver::default() && !has_lost_marks) {
            return Ok(());
        }
        let now = Bytes::from([&[SEEN][..], &ver.0.to_le_bytes()].concat());
        let is_at_rest = self.topology.slots(partition).slots.iter().all(SlotEntry::is_stable);
        if seen == Some(&now) || !is_at_rest {
            return Ok(());
        }
        let mut rows = self.rows_of(items_table(self.code()), partition.first(), partition.last());
        let mut begun = self.shared.env.now();
        while let Some(slice) = rows.next().await? {
            let of_others = slice.into_iter().filter(|(at, bytes)| {
                !Row::decode(at, bytes).is_ok_and(|row| self.topology.is_mine(partition, row.n_val))
            });
            let gone = stream::iter(of_others)
                .map(|(at, bytes)| self.retire(partition, at, bytes))
                .buffer_unordered(DELIVERIES_MAX)
                .all(ready);
            if !gone.await {
                return Ok(());
            }
            self.shared.leave_room(begun).await;
            begun = self.shared.env.now();
        }
        let at = RowKey { table: strays_table(self.code()), position: partition.first(), key: Bytes::new() };
        self.store().apply(vec![Write { at, value: Some(now) }])?;
        Ok(())
    }

    /// Which of these copies each owner holds durably as they are here. The copies are those between two places.
    async fn held_by_owners(
        &self,
        partition: Partition,
        places: (Option<&RowPlace>, Option<&RowPlace>),
        copies: &[(RowKey, Copy)],
    ) -> Held {
        if copies.is_empty() {
            return Held::new();
        }
        let digests: &Vec<Digest> = &copies.iter().map(|(_, copy)| copy.digest).collect();
        let (reach, slots) = (self.reach(), self.topology.slots(partition));
        let mut owners: Vec<Occupant> = slots.slots.iter().flat_map(|entry| entry.write_set()).collect();
        owners.sort_unstable();
        owners.dedup();
        let asked = owners.into_iter().filter(|owner| reach.up(owner.node)).map(async |owner| {
            let source = Source { node: owner.node, slots: slots.written_slots(owner, slots.slots.len()) };
            let part = Part { service: self.service, partition, slot: 0 };
            let missing = compare::missing_there(&self.shared, &self.topology, source, part, places, digests);
            let mut held: FxHashSet<Digest> = digests.iter().copied().collect();
            for place in missing.await.ok()? {
                held.remove(digests.get(place)?);
            }
            Some((owner, held))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Notes that an item will be nobody's here once its hint is gone. Only walks change marks, one after the other, and
    /// the hint is removed later: so no crash takes the mark and leaves the copy.
    pub(super) fn mark_stray(
        &self,
        partition: Partition,
        item: &RowKey,
        copy: &Copy,
    ) -> Result<(), StoreError> {
        let among_own = self.topology.my_slots(partition) != 0 && !self.topology.is_mine(partition, copy.n);
        if among_own {
            let at = RowKey { table: strays_table(self.code()), ..item.clone() };
            self.store().apply(vec![Write { at, value: Some(Bytes::from_static(&[STRAY_MARK])) }])?;
        }
        Ok(())
    }

    async fn retire_marked(&self, mark: RowKey) -> Result<(), StoreError> {
        let at = RowKey { table: items_table(self.code()), ..mark.clone() };
        let gone = match self.row(&at).await? {
            Some(bytes) => self.retire(self.topology.partition(at.position), at, bytes).await,
            None => true,
        };
        if gone {
            self.store().apply(vec![Write { at: mark, value: None }])?;
        }
        Ok(())
    }

    /// Deletes a copy if it is nobody's here and its owners have it. Says whether there is no stray copy any more.
    async fn retire(&self, partition: Partition, at: RowKey, bytes: Bytes) -> bool {
        match self.decode(&at, &bytes) {
            Some(copy) if self.topology.is_mine(partition, copy.n) => true,
            Some(copy) => {
                self.may_go(&self.reach(), partition, &copy)
                    && self.retire_copy(partition, at, copy, &Held::new()).await
            }
            None => {
                self.fill(partition, &at, &bytes).await;
                false
            }
        }
    }

    /// Fills a row that can't be read, as any other: the next walk retires it.
    async fn fill(&self, partition: Partition, at: &RowKey, unreadable: &Bytes) {
        if let Some(copy) = self.copy_of_others(at, unreadable).await {
            self.push(partition, self.topology.me(), at, &copy).await;
        }
    }

    /// Whether all owners of a copy are there to say that they have it.
    fn may_go(&self, reach: &Reach, partition: Partition, copy: &Copy) -> bool {
        !self.is_licensed() || self.owners_of(partition, copy).iter().all(|owner| reach.up(owner.node))
    }

    fn owners_of(&self, partition: Partition, copy: &Copy) -> Vec<Occupant> {
        let slots = self.topology.slots(partition).slots.iter().take(usize::from(copy.n));
        let mut owners: Vec<Occupant> = slots.flat_map(|entry| entry.write_set()).collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    fn is_licensed(&self) -> bool {
        !self.shared.mutants.has(Mutant::DropStrayUnlicensed)
    }

    /// Sends a copy to those of its owners that lack it, and deletes it here.
    async fn retire_copy(&self, partition: Partition, at: RowKey, copy: Copy, held: &Held) -> bool {
        let licensed = self.is_licensed();
        let owners = if licensed { self.owners_of(partition, &copy) } else { Vec::new() };
        for owner in owners.into_iter().filter(|owner| !holds(held, owner, &copy)) {
            if self.push(partition, owner, &at, &copy).await.is_none() {
                return false;
            }
        }
        let (reply, answer) = ReplyTo::channel();
        self.shared.master.remove_stray(StrayRemoval {
            service: self.service,
            partition,
            at,
            digest: copy.digest,
            n: copy.n,
            ver: self.topology.ver(partition),
            // Without a replica there is no slot to keep a hint for.
            replicas: if licensed { self.topology.replicas() } else { 0 },
            deadline: self.shared.env.now() + DELIVERY_DEADLINE,
            reply,
        });
        let removed = answer.was_done().await;
        if removed {
            self.shared.metrics.strays_removed.increment(1);
        }
        removed
    }
}

/// Has a partition looked through once more, whatever its `ver`.
pub(in crate::handoff) fn look_again(service: u32, partition: Partition) -> Write {
    let at = RowKey { table: strays_table(service), position: partition.first(), key: Bytes::new() };
    Write { at, value: Some(Bytes::from_static(&[SEEN])) }
}

/// The rows that owners hold as they are here, by their digests.
type Held = BTreeMap<Occupant, FxHashSet<Digest>>;

fn holds(held: &Held, owner: &Occupant, copy: &Copy) -> bool {
    held.get(owner).is_some_and(|held| held.contains(&copy.digest))
}

/// Copies that are being deleted at once, where nothing has to be sent.
const REMOVED_AT_ONCE: usize = 512;

/// What a note at the beginning of a partition begins with; the `ver` at which it was looked through follows. (2 began
/// notes of another kind.)
const SEEN: u8 = 3;
