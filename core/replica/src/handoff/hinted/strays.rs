//! Stray replica cleanup: deletes rows for which this node owns no slot, once all their owners hold them.
//!
//! Every owner must confirm that it durably holds at least this row, at an unchanged partition version. An owner that
//! had it only in memory could lose power, and leave the write with too few replicas. The row must also be unchanged
//! and have no hint when it is deleted, since this node may meanwhile have accepted a write for an owner that is down.
//!
//! Whether a row is a stray depends on its n_val: the owner of a partition's fifth slot does not own items with three
//! replicas. Strays are found in three ways:
//!
//! * A partition in which this node owns no slot holds only strays, and is scanned.
//! * In other partitions a scan in every pass would cost too much. Instead, a mark is written before the row's hint is
//!   removed, and is deleted after the row.
//! * Such a partition is also scanned once after its slots have changed owners, because a lower slot may have been
//!   moving here, however briefly. The `ver` of the last scan is stored beside the marks. The loss of a data file,
//!   which may have held marks and hints, triggers a scan too.
//!
//! A register can't be sent to its owners. It is deleted once they all hold it, or a majority has answered for it. If an
//! accepted loss has dropped its write, it is quarantined. A node that was removed by force keeps all its registers.
//!
//! A scan takes each row's n_val and digest from its value pointer. The lane verifies both when it removes the row.
//!
//! Scans are postponed while this node streams slots out or sheds load: see [`pacing`].

use super::{
    DELIVERIES_MAX, DELIVERY_DEADLINE, HintWalk, LocalReplica, SLICE_BYTES_MAX, SLICE_ROWS_MAX, WALK_PERIOD,
};
use crate::{
    anti_entropy::compare::{self, Part, RowPlace, Source},
    dispatch::{Reach, Shared},
    handoff::{
        lost_writes::DetachedRegister,
        pacing::{self, SliceSize},
    },
    reply::ReplyTo,
    ring::{Occupant, Partition, SlotEntry},
    store::{RowKey, RowReader, ScannedRow, StoreError, Write, row::Row},
    table_pages::TablePages,
    topology::Topology,
    vnode::{
        Digest,
        master::StrayRemoval,
        service::{STRAY_MARK, items_table, strays_table},
    },
    worker_names,
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};
use rondel_proto::id::{Position, Ver};
use rustc_hash::FxHashSet;
use std::{collections::BTreeMap, future::ready, sync::Arc};

/// A replica for which this node owns no slot.
struct Stray {
    at: RowKey,
    n: u8,
    digest: Digest,
}

/// Runs stray cleanup for the lifetime of the node: after each walk of hinted handoff, and periodically while scans are left.
pub async fn run(shared: Arc<Shared>) {
    let worker = shared.env.worker(worker_names::STRAY_CLEANUP);
    let mut is_complete = true;
    loop {
        let due = shared.handoff.strays_due.notified();
        if is_complete {
            due.await;
        } else {
            let _ = shared.env.timeout(WALK_PERIOD, due).await;
        }

        let Some(topology) = shared.topology() else { continue };
        let outcome = worker.watch(remove_all(&shared, &topology)).await;
        // A node that is out of service has already reported the cause.
        if shared.withdrawn().is_none() {
            worker.report(&outcome);
        }
        is_complete = outcome.unwrap_or(false);
    }
}

/// Deletes the strays of all services. Returns `false` if scans were postponed.
async fn remove_all(shared: &Arc<Shared>, topology: &Arc<Topology>) -> Result<bool, StoreError> {
    let mut is_complete = true;
    for service in shared.master.in_use(topology) {
        let walk = HintWalk { shared: shared.clone(), topology: topology.clone(), service };
        is_complete &= walk.strays().await?;
    }
    Ok(is_complete)
}

impl HintWalk {
    /// Finds stray replicas, and deletes those that all their owners hold. Returns `false` if scans were postponed.
    async fn strays(&self) -> Result<bool, StoreError> {
        let is_member = self.topology.members.values().any(|member| member.occupant == self.topology.me());
        // A removed node keeps its registers: they may be the last replicas of writes that the cluster has lost.
        if self.holds_registers() && !is_member {
            return Ok(true);
        }

        let mut is_complete = true;
        let partitions: Vec<Partition> = self.topology.placement().iter().map(|(at, _)| at).collect();
        let is_foreign = |partition: &Partition| self.topology.my_slots(*partition) == 0;
        for run in
            partitions.chunk_by(|a, b| is_foreign(a) == is_foreign(b)).filter(|run| is_foreign(&run[0]))
        {
            is_complete &= self.strays_in(run[0].first(), run[run.len() - 1].last()).await?;
        }
        let mut seen = BTreeMap::new();
        let mut pages =
            TablePages::all(strays_table(self.code())).with_page_size(SLICE_ROWS_MAX, SLICE_BYTES_MAX);
        while let Some(slice) = pages.next_unpaced(&**self.store()).await? {
            if pacing::cleanup_yields_to_clients(&self.shared) {
                return Ok(false);
            }

            let (notes, marks): (Vec<_>, Vec<_>) =
                slice.into_iter().partition(|(_, value)| value.first() == Some(&SEEN));
            seen.extend(notes.into_iter().map(|(at, value)| (at.position, value)));

            let table = items_table(self.code());
            let keys: Vec<RowKey> = marks.into_iter().map(|(mark, _)| RowKey { table, ..mark }).collect();
            let mut items = RowReader::new(&**self.store(), &keys);
            let mut unread = keys.iter();
            while let Some(rows) = items.next_slice().await? {
                let marked: Vec<_> = rows.into_iter().zip(unread.by_ref().cloned()).collect();
                stream::iter(marked)
                    .map(Ok)
                    .try_for_each_concurrent(DELIVERIES_MAX, |(row, at)| self.retire_marked(at, row))
                    .await?;
            }
        }
        for partition in partitions {
            if pacing::cleanup_waits(&self.shared) {
                return Ok(false);
            }
            self.strays_among_own(partition, seen.get(&partition.first())).await?;
        }
        Ok(is_complete)
    }

    /// Scans the partitions with rows in a range in which this node owns no slot. An empty range costs one read.
    /// Returns `false` if a scan was postponed.
    async fn strays_in(&self, first: Position, last: Position) -> Result<bool, StoreError> {
        let mut next = Some(first);
        while let Some(first) = next.filter(|first| *first <= last) {
            if pacing::cleanup_waits(&self.shared) {
                return Ok(false);
            }
            let Some(position) = compare::first_position(&self.shared, self.service, first, last).await?
            else {
                break;
            };
            let found = self.topology.partition(position);
            self.scan_partition(found).await?;
            next = found.end();
        }
        Ok(true)
    }

    /// Deletes the strays of a partition, and returns whether none remains.
    async fn scan_partition(&self, partition: Partition) -> Result<bool, StoreError> {
        let part = Part { service: self.service, partition, slot: 0 };
        let has_own_rows = self.topology.my_slots(partition) != 0;
        let mut after = None;
        let mut all_gone = true;
        loop {
            let begun = self.shared.env.now();
            let size = SliceSize::for_load(&self.shared);
            let slice = compare::rows(
                &self.shared,
                part,
                after.clone(),
                partition.last(),
                size,
                Arc::new(|_, _| false),
            )
            .await?;
            let upto = slice.rows.last().map(|(at, _)| (at.position, at.key.clone()));

            all_gone &= self.retire_slice(partition, after, slice.rows).await;
            self.shared.yield_to_clients(begun).await;
            // Every pass repeats a failed scan, and should not pass over all of this node's own rows.
            if slice.end || (has_own_rows && !all_gone) {
                return Ok(all_gone);
            }
            after = upto;
        }
    }

    /// Deletes the strays among the rows that follow the cursor `after`, and returns whether none remains.
    async fn retire_slice(
        &self,
        partition: Partition,
        mut after: Option<RowPlace>,
        rows: Vec<(RowKey, ScannedRow)>,
    ) -> bool {
        let is_mine = |n| self.topology.is_mine(partition, n);
        let mut strays = Vec::new();
        let mut unreadable = Vec::new();
        for (number, (at, row)) in rows.into_iter().enumerate() {
            if number % compare::ROWS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
            match row {
                ScannedRow::Skipped { n_val, digest } if !is_mine(n_val) => {
                    strays.push(Stray { at, n: n_val, digest: Digest(digest) })
                }
                ScannedRow::Value(bytes) if !Row::decode(&at, &bytes).is_ok_and(|row| is_mine(row.n_val)) => {
                    match self.decode(&at, &bytes) {
                        Some(LocalReplica { n, digest, .. }) => strays.push(Stray { at, n, digest }),
                        None => unreadable.push((at, bytes)),
                    }
                }
                // The owners need not read the rows before the first stray.
                _ if strays.is_empty() => after = Some((at.position, at.key)),
                _ => {}
            }
        }

        let all_gone = self.retire_batch(partition, after.as_ref(), strays).await && unreadable.is_empty();
        stream::iter(unreadable)
            .for_each_concurrent(DELIVERIES_MAX, async |(at, bytes)| self.fill(partition, &at, &bytes).await)
            .await;
        all_gone
    }

    /// Deletes strays that follow the cursor `after`, and returns whether none remains. After ownership handoff the
    /// owners have most of them, so they are compared first.
    async fn retire_batch(
        &self,
        partition: Partition,
        after: Option<&RowPlace>,
        mut strays: Vec<Stray>,
    ) -> bool {
        let found = strays.len();
        let reach = self.reach();
        strays.retain(|stray| self.may_go(&reach, partition, stray.n));
        let held = &self.held_by_owners(partition, after, &strays).await;
        if self.holds_registers() {
            // An owner that has not answered may be rebuilding, and a read of each register would stall the pass.
            strays.retain(|stray| {
                self.owners_of(partition, stray.n).iter().all(|owner| held.contains_key(owner))
            });
        }
        let none_waits = strays.len() == found;

        let remove_if_held = |stray: Stray| async move {
            let is_held =
                self.owners_of(partition, stray.n).iter().all(|owner| holds(held, owner, stray.digest));
            let is_removed = is_held && self.remove(partition, &stray).await;
            (!is_removed).then_some(stray.at)
        };
        let left: Vec<RowKey> = stream::iter(strays)
            .map(remove_if_held)
            .buffer_unordered(REMOVED_AT_ONCE)
            .filter_map(ready)
            .collect()
            .await;

        // An owner lacks each remaining row, or the row has changed or is corrupt.
        let retired = stream::iter(left).map(|at| async move {
            match self.row(&at).await {
                Ok(Some(bytes)) => self.retire(partition, at, bytes, held).await,
                Ok(None) => true,
                Err(_) => false,
            }
        });
        retired.buffer_unordered(DELIVERIES_MAX).fold(none_waits, |all, gone| ready(all && gone)).await
    }

    /// Scans a partition for strays if its slots have changed since it was last `seen`, and none of them is moving.
    async fn strays_among_own(&self, partition: Partition, seen: Option<&Bytes>) -> Result<(), StoreError> {
        let (mine, ver) = (self.topology.my_slots(partition), self.topology.ver(partition));
        let has_lost_marks = seen.is_some_and(|seen| seen[..] == [SEEN]);
        // The owner of the first slot owns every item.
        if mine == 0 || mine & 1 == 1 || (ver == Ver::default() && !has_lost_marks) {
            return Ok(());
        }
        let now = Bytes::from([&[SEEN][..], &ver.0.to_le_bytes()].concat());
        let is_at_rest = self.topology.slots(partition).slots.iter().all(SlotEntry::is_stable);
        if seen == Some(&now) || !is_at_rest || !self.scan_partition(partition).await? {
            return Ok(());
        }

        let at = RowKey { table: strays_table(self.code()), position: partition.first(), key: Bytes::new() };
        self.store().apply(vec![Write { at, value: Some(now) }])?;
        Ok(())
    }

    /// Returns, for each owner, which of these replicas it holds durably and identically. They follow the cursor
    /// `after`, in order.
    async fn held_by_owners(
        &self,
        partition: Partition,
        after: Option<&RowPlace>,
        strays: &[Stray],
    ) -> OwnerDigests {
        let Some(n_max) = strays.iter().map(|stray| stray.n).max() else { return OwnerDigests::new() };
        let upto = strays.last().map(|stray| (stray.at.position, stray.at.key.clone()));
        let places = (after, upto.as_ref());
        let digests: &Vec<Digest> = &strays.iter().map(|stray| stray.digest).collect();

        let reach = self.reach();
        let slots = self.topology.slots(partition);
        let owners = self.owners_of(partition, n_max);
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

    /// Marks an item that becomes a stray once its hint is removed. The hint is removed afterwards, so a crash
    /// can't leave the replica without its mark.
    pub(super) fn mark_stray(
        &self,
        partition: Partition,
        item: &RowKey,
        copy: &LocalReplica,
    ) -> Result<(), StoreError> {
        let among_own = self.topology.my_slots(partition) != 0 && !self.topology.is_mine(partition, copy.n);
        if among_own {
            self.write_mark(item, Some(Bytes::from_static(&[STRAY_MARK])))?;
        }
        Ok(())
    }

    fn write_mark(&self, item: &RowKey, value: Option<Bytes>) -> Result<(), StoreError> {
        let at = RowKey { table: strays_table(self.code()), ..item.clone() };
        self.store().apply(vec![Write { at, value }]).map(drop)
    }

    async fn retire_marked(&self, at: RowKey, row: Option<Bytes>) -> Result<(), StoreError> {
        let partition = self.topology.partition(at.position);
        let gone = match row {
            Some(bytes) => self.retire(partition, at.clone(), bytes, &OwnerDigests::new()).await,
            None => true,
        };
        if !gone {
            return Ok(());
        }
        self.write_mark(&at, None)?;

        // A later write may have stored and marked the row again, just before its mark was deleted.
        let row = self.row(&at).await?;
        match row.and_then(|bytes| self.decode(&at, &bytes)) {
            Some(copy) => self.mark_stray(partition, &at, &copy),
            None => Ok(()),
        }
    }

    /// Deletes a replica if it is a stray and its owners hold it. Returns whether no stray remains.
    async fn retire(&self, partition: Partition, at: RowKey, bytes: Bytes, held: &OwnerDigests) -> bool {
        match self.decode(&at, &bytes) {
            Some(copy) if self.topology.is_mine(partition, copy.n) => true,
            Some(copy) => {
                self.may_go(&self.reach(), partition, copy.n)
                    && self.retire_copy(partition, at, copy, held).await
            }
            None => {
                self.fill(partition, &at, &bytes).await;
                false
            }
        }
    }

    /// Repairs a corrupt row from the other replicas, so that the next pass can remove it.
    async fn fill(&self, partition: Partition, at: &RowKey, unreadable: &Bytes) {
        if self.holds_registers() {
            self.store().note_damaged(at.clone());
        } else if let Some(copy) = self.copy_of_others(at, unreadable).await {
            self.push(partition, self.topology.me(), at, &copy).await;
        }
    }

    /// Whether all owners of a replica are up and can confirm that they hold it.
    fn may_go(&self, reach: &Reach, partition: Partition, n: u8) -> bool {
        self.owners_of(partition, n).iter().all(|owner| reach.up(owner.node))
    }

    fn holds_registers(&self) -> bool {
        self.shared.master.services[self.service].holds_registers()
    }

    /// Quarantines a stray register if the cluster has lost its write. Returns `None` if the row must stay.
    async fn preserve_if_lost(&self, at: &RowKey, copy: &LocalReplica) -> Option<()> {
        let row = DetachedRegister::decode(self.service, at.clone(), copy.n, copy.item.clone())?;
        let current = row.read_current(&self.shared).await.ok()?;
        if row.is_lost(&self.shared, current.as_ref()) {
            row.quarantine(&self.shared).ok()?;
        }
        Some(())
    }

    /// Returns the nodes that must hold a replica before it is deleted here.
    fn owners_of(&self, partition: Partition, n: u8) -> Vec<Occupant> {
        let slots = self.topology.slots(partition).slots.iter().take(usize::from(n));
        let mut owners: Vec<Occupant> = slots.flat_map(|entry| entry.write_set()).collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    /// Sends a replica to the owners that lack it, and deletes it locally.
    async fn retire_copy(
        &self,
        partition: Partition,
        at: RowKey,
        copy: LocalReplica,
        held: &OwnerDigests,
    ) -> bool {
        // The stray may be the only replica of an acknowledged write, so every owner must have it first.
        let mut lacking = self.owners_of(partition, copy.n);
        lacking.retain(|owner| !holds(held, owner, copy.digest));
        if !self.holds_registers() {
            for owner in lacking {
                if !self.push(partition, owner, &at, &copy).await {
                    return false;
                }
            }
        } else if !lacking.is_empty() && self.preserve_if_lost(&at, &copy).await.is_none() {
            return false;
        }

        self.remove(partition, &Stray { at, n: copy.n, digest: copy.digest }).await
    }

    /// Deletes a stray that all its owners hold, unless it has changed or has a hint. Returns whether it did.
    async fn remove(&self, partition: Partition, stray: &Stray) -> bool {
        let (reply, answer) = ReplyTo::channel();
        self.shared.master.remove_stray(StrayRemoval {
            service: self.service,
            partition,
            at: stray.at.clone(),
            digest: stray.digest,
            n: stray.n,
            ver: self.topology.ver(partition),
            replicas: self.topology.replicas(),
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

/// Returns the write that forces another scan of a partition, whatever its `ver`.
pub(in crate::handoff) fn look_again(service: u32, partition: Partition) -> Write {
    let at = RowKey { table: strays_table(service), position: partition.first(), key: Bytes::new() };
    Write { at, value: Some(Bytes::from_static(&[SEEN])) }
}

/// For each owner, the digests of the local rows that it holds too.
type OwnerDigests = BTreeMap<Occupant, FxHashSet<Digest>>;

fn holds(held: &OwnerDigests, owner: &Occupant, digest: Digest) -> bool {
    held.get(owner).is_some_and(|held| held.contains(&digest))
}

/// Concurrent removals of strays that all owners already hold.
const REMOVED_AT_ONCE: usize = 512;

/// First byte of the scan record at the start of a partition; the `ver` of the scan follows. The value 2 marked an
/// earlier kind of record.
const SEEN: u8 = 3;
