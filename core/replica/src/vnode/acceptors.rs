//! A node's register acceptors: their state by partition, and whether the node may vote there.
//!
//! A node does not vote in a partition where it has lost rows, until it has rebuilt them. After a restart it also waits
//! until enough other owners have vouched that its store was not rolled back. That check is not consensus: it misses a
//! rollback if none of those owners had heard of the lost writes, and the `redb` backend detects none.
//!
//! A marker on disk records each lost partition. It covers a range, so that after a split each child counts as a new
//! loss. Otherwise the node could rebuild the first child, remove the marker, and vote in the others without their
//! rows. A corrupt block counts only for its own keys, until the node restarts.

use super::service::{ErasedService, acceptors_table, items_table};
use crate::{
    caspaxos::{Acceptor, Bounds, Quorums},
    ring::{Bits, Partition},
    store::{RangeQuery, RowKey, Store, StoreError, TableId, Write, until_durable},
    topology::Topology,
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rondel_proto::id::{NodeId, Position};
use rustc_hash::FxHashMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
};
use twox_hash::xxhash3_64;

/// The table of the markers for partitions that must be rebuilt. They apply to all register services.
pub const LOSS_TABLE: TableId = acceptors_table(0);
/// The number of top bits of a position that select its counter of unsynced rows.
const UNSYNCED_BITS: u32 = 10;

pub struct Acceptors {
    store: Arc<dyn Store>,
    /// The tables on which votes depend: the registers, their bounds and the markers.
    tables: Vec<TableId>,
    /// By service code and the partition's first position.
    partitions: RwLock<FxHashMap<(u32, Position), Arc<PartitionAcceptor>>>,
    /// The number of rows that may be visible but are not yet durable, by position. Unlike a partition's count, these
    /// include the writes from before a ring split.
    unsynced_rows: Arc<[AtomicU32]>,
    losses: Mutex<Losses>,
    has_losses: AtomicBool,
    /// The members that have answered the rollback check.
    vouchers: Mutex<BTreeSet<NodeId>>,
    needs_vouchers: AtomicBool,
}

/// The acceptor of one service in one partition. Only the partition's lane changes it.
#[derive(Default)]
pub(crate) struct PartitionAcceptor {
    state: Mutex<Acceptor>,
    /// The number of writes that may be visible but are not yet durable.
    pub(super) unsynced: AtomicU32,
}

#[derive(Default)]
struct Losses {
    /// By the first position of each marked range.
    marked: BTreeMap<Position, Marker>,
    count: u64,
}

/// A range with lost registers: a partition of this ring or an earlier one, or a single position that stands for its
/// partition.
struct Marker {
    last: Position,
    /// The number of the range's latest loss.
    loss: u64,
    /// The lost registers, if the bounds and all other registers are known to be intact. Not persisted.
    keys: Option<Vec<Range<RowKey>>>,
}

impl Losses {
    /// Marks a range, and returns its last position, which is that of a larger marker that it replaces.
    fn mark(&mut self, first: Position, last: Position) -> Position {
        let last = self.marked.get(&first).map_or(last, |known| known.last.max(last));
        self.marked.insert(first, Marker { last, loss: self.count, keys: None });
        last
    }

    fn overlaps(&self, partition: Partition) -> bool {
        let rings = std::iter::successors(Some(Bits::SMALLEST), |bits| bits.split());
        let mut ancestors = rings
            .take_while(|bits| *bits < partition.bits())
            .map(|bits| Partition::of(partition.first(), bits));
        self.marked.range(partition.positions()).next().is_some()
            || ancestors.any(|it| self.marked.get(&it.first()).is_some_and(|it| it.last >= partition.first()))
    }
}

/// Counts a write of a register's row until it is durable.
pub(super) struct UnsyncedRow {
    counters: Arc<[AtomicU32]>,
    index: usize,
}

impl UnsyncedRow {
    pub(super) fn synced(self) {
        self.counters[self.index].fetch_sub(1, SeqCst);
    }
}

/// Why a node does not vote in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Abstention {
    Lost,
    /// Too few owners have answered the rollback check.
    Unverified,
}

impl PartitionAcceptor {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Acceptor> {
        self.state.lock()
    }
}

impl Acceptors {
    /// Loads the bounds and loss markers. `is_restart` says whether the store could have been rolled back.
    pub async fn open(
        store: &Arc<dyn Store>,
        services: &[ErasedService],
        is_restart: bool,
    ) -> Result<Self, StoreError> {
        let (mut partitions, mut losses) = (FxHashMap::default(), Losses::default());
        let services: Vec<_> = services.iter().filter(|service| service.registers.is_some()).collect();
        for service in &services {
            for (at, value) in read_table(&**store, acceptors_table(service.code)).await? {
                let Some(bounds) = decode_bounds(&at, &value) else {
                    losses.mark(at.position, at.position);
                    continue;
                };
                // The stored ceiling stands in for the promises of earlier runs, which an acceptor must never break.
                let acceptor =
                    PartitionAcceptor { state: Acceptor::resume(bounds).into(), unsynced: 0.into() };
                partitions.insert((service.code, at.position), Arc::new(acceptor));
            }
        }
        if !services.is_empty() {
            for (at, value) in read_table(&**store, LOSS_TABLE).await? {
                losses.mark(at.position, decode_marker(at.position, &value));
            }
        }
        Ok(Self {
            store: store.clone(),
            tables: services
                .iter()
                .flat_map(|it| [items_table(it.code), acceptors_table(it.code)])
                .chain([LOSS_TABLE])
                .collect(),
            partitions: partitions.into(),
            unsynced_rows: (0..1 << UNSYNCED_BITS).map(|_| AtomicU32::new(0)).collect(),
            has_losses: (!losses.marked.is_empty()).into(),
            losses: losses.into(),
            vouchers: Mutex::default(),
            needs_vouchers: is_restart.into(),
        })
    }

    pub(crate) fn of(&self, service: &ErasedService, partition: Partition) -> Arc<PartitionAcceptor> {
        let key = (service.code, partition.first());
        let known = self.partitions.read().get(&key).cloned();
        known.unwrap_or_else(|| self.partitions.write().entry(key).or_default().clone())
    }

    pub(super) fn begin_write(&self, at: &RowKey) -> UnsyncedRow {
        let index = unsynced_index(at);
        self.unsynced_rows[index].fetch_add(1, SeqCst);
        UnsyncedRow { counters: self.unsynced_rows.clone(), index }
    }

    /// Whether the row, and the bounds of its partition's `acceptor`, are certainly durable.
    pub(super) fn is_synced(&self, acceptor: &PartitionAcceptor, at: &RowKey) -> bool {
        // The partition's count alone would miss a row that was written before a ring split.
        acceptor.unsynced.load(SeqCst) == 0 && self.unsynced_rows[unsynced_index(at)].load(SeqCst) == 0
    }

    /// Checks that this node may vote on a key with the replication factor `n`, or on all keys if `n` is 0.
    pub(crate) fn may_vote(
        &self,
        topology: &Topology,
        partition: Partition,
        n: u8,
    ) -> Result<(), Abstention> {
        // The vouchers come first: a rollback marks the store as lost before they are published.
        let is_verified = self.is_verified(topology, partition, n);
        if self.is_lost(partition) {
            return Err(Abstention::Lost);
        }
        if is_verified { Ok(()) } else { Err(Abstention::Unverified) }
    }

    /// Whether enough owners have answered the rollback check.
    fn is_verified(&self, topology: &Topology, partition: Partition, n: u8) -> bool {
        if !self.needs_vouchers.load(SeqCst) {
            return true;
        }
        let vouchers = self.vouchers.lock();
        let is_vouched = |n| {
            Quorums::new(topology.slots(partition), n)
                .can_promise(|node| node == topology.me().node || vouchers.contains(&node))
        };
        if n == 0 { topology.register_n_vals().all(is_vouched) } else { is_vouched(n) }
    }

    /// Returns the keys of a register table for which this node may have forgotten a vote.
    pub(crate) fn unreliable_keys(
        &self,
        topology: &Topology,
        partition: Partition,
        table: TableId,
    ) -> Vec<Range<RowKey>> {
        let all = vec![RowKey::span(table, partition.first(), partition.last())];
        if !self.is_verified(topology, partition, 0) {
            return all;
        }
        let lost = self.lost_registers(&self.losses.lock(), partition);
        match lost {
            Some(keys) => RowKey::intersection(&keys, &all),
            None => all,
        }
    }

    /// Returns the key ranges of a partition's lost registers, if nothing else is lost there.
    pub(crate) fn lost_blocks(&self, partition: Partition) -> Option<Vec<Range<RowKey>>> {
        self.lost_registers(&self.losses.lock(), partition).filter(|keys| !keys.is_empty())
    }

    /// Returns the lost registers of a partition, or `None` if they are unknown or the bounds are lost too.
    fn lost_registers(&self, losses: &Losses, partition: Partition) -> Option<Vec<Range<RowKey>>> {
        let mut keys: Vec<_> = self.lost_keys(partition).collect();
        if losses.overlaps(partition) {
            let mut markers = losses.marked.range(partition.positions());
            let (_, only) = markers.next().filter(|_| markers.next().is_none())?;
            let marked = only.keys.as_ref()?;
            keys.retain(|it| !marked.contains(it));
            keys.extend_from_slice(marked);
        }
        keys.iter().all(|it| it.start.table.holds_rows()).then_some(keys)
    }

    fn lost_keys(&self, partition: Partition) -> impl Iterator<Item = Range<RowKey>> {
        self.tables.iter().flat_map(move |table| {
            // Bounds and markers are stored at the first position of their partition.
            let last = if table.holds_rows() { partition.last() } else { partition.first() };
            self.store.lost_keys(*table, partition.first(), last)
        })
    }

    /// Records the members that know of no rollback, or whose knowledge of one has been acted on.
    pub fn vouch(&self, members: &BTreeSet<NodeId>, topology: &Topology) {
        if !self.needs_vouchers.load(SeqCst) {
            return;
        }
        self.vouchers.lock().clone_from(members);
        if topology.members.keys().all(|node| *node == topology.me().node || members.contains(node)) {
            self.needs_vouchers.store(false, SeqCst);
        }
    }

    /// Whether this node has lost registers of a partition and has not rebuilt them.
    pub fn is_lost(&self, partition: Partition) -> bool {
        // The lost ranges come first: a partition is marked before they are cleared.
        let is_marked = || self.has_losses.load(SeqCst) && self.losses.lock().overlaps(partition);
        self.has_gap(partition) || is_marked()
    }

    /// Whether a lost range of the store affects the partition's registers.
    pub fn has_gap(&self, partition: Partition) -> bool {
        self.store.has_gaps() && self.lost_keys(partition).next().is_some()
    }

    /// Like [`Acceptors::mark_lost`], for those of the partitions whose registers a lost range affects.
    pub(crate) fn mark_gaps(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        let mut losses = self.losses.lock();
        let mut markers = Vec::new();
        for partition in partitions.iter().copied().filter(|partition| self.has_gap(*partition)) {
            let keys = self.lost_registers(&losses, partition);
            markers.extend(self.mark(&mut losses, std::iter::once(partition)));
            losses.marked.entry(partition.first()).and_modify(|marker| marker.keys = keys);
        }
        self.store.apply(markers).map(drop)
    }

    /// Marks partitions as lost. The markers are durable with the next batch that the caller waits for.
    pub fn mark_lost(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        let mut losses = self.losses.lock();
        let markers = self.mark(&mut losses, partitions.iter().copied());
        self.store.apply(markers).map(drop)
    }

    /// Marks partitions with a new loss, and returns the writes of their markers.
    fn mark(&self, losses: &mut Losses, partitions: impl Iterator<Item = Partition>) -> Vec<Write> {
        losses.count += 1;
        let marker = |partition: Partition| {
            let last = losses.mark(partition.first(), partition.last());
            Write { at: row(LOSS_TABLE, partition.first()), value: Some(encode_marker(last)) }
        };
        let markers = partitions.map(marker).collect();
        self.has_losses.store(!losses.marked.is_empty(), SeqCst);
        markers
    }

    /// Replaces each marker that is no partition of the ring `bits` by those that it overlaps, as new losses.
    pub fn align(&self, bits: Bits) -> Result<(), StoreError> {
        let mut losses = self.losses.lock();
        let is_misaligned = |first: &Position, marker: &mut Marker| {
            Partition::of(*first, bits).positions() != (*first..=marker.last)
        };
        let misaligned: Vec<_> = losses.marked.extract_if(.., is_misaligned).collect();
        if misaligned.is_empty() {
            return Ok(());
        }
        let children = misaligned.iter().flat_map(|(first, marker)| {
            let next = move |it: &Partition| {
                it.end().filter(|end| *end <= marker.last).map(|end| Partition::of(end, bits))
            };
            std::iter::successors(Some(Partition::of(*first, bits)), next)
        });
        let mut writes = self.mark(&mut losses, children);
        let gone = misaligned.iter().filter(|(first, _)| !losses.marked.contains_key(first));
        writes.extend(gone.map(|(first, _)| Write { at: row(LOSS_TABLE, *first), value: None }));
        self.store.apply(writes).map(drop)
    }

    /// Returns the first positions of the marked ranges, each with the number of its latest loss.
    pub fn marked(&self) -> BTreeMap<Position, u64> {
        self.losses.lock().marked.iter().map(|(first, marker)| (*first, marker.loss)).collect()
    }

    /// Removes a partition's marker, unless it covers more than the partition, or there has been a loss after the one
    /// with this number. Rebuilt rows must be durable.
    pub async fn clear(&self, partition: Partition, loss: u64) -> Result<(), StoreError> {
        let first = partition.first();
        let removed = {
            let mut losses = self.losses.lock();
            if !losses.marked.get(&first).is_some_and(|it| it.loss == loss && it.last <= partition.last()) {
                return Ok(());
            }
            let removed = self.store.apply(vec![Write { at: row(LOSS_TABLE, first), value: None }])?;
            // If a crash brings the marker back, the node only rebuilds the partition again.
            losses.marked.remove(&first);
            self.has_losses.store(!losses.marked.is_empty(), SeqCst);
            removed
        };
        until_durable(&*self.store, removed).await
    }
}

/// Returns the row that stores an acceptor's bounds.
pub(super) fn bounds_row(service: &ErasedService, partition: Partition, bounds: Bounds) -> (RowKey, Bytes) {
    let at = row(acceptors_table(service.code), partition.first());
    let numbers = [bounds.ceiling.to_le_bytes(), bounds.token_floor.to_le_bytes()].concat();
    let checksum = xxhash3_64::Hasher::oneshot_with_seed(at.position.0, &numbers);
    (at, [&numbers[..], &checksum.to_le_bytes()].concat().into())
}

fn decode_bounds(at: &RowKey, value: &[u8]) -> Option<Bounds> {
    let (&[ceiling, token_floor, checksum], []) = value.as_chunks::<8>() else { return None };
    let is_intact =
        xxhash3_64::Hasher::oneshot_with_seed(at.position.0, &value[..16]).to_le_bytes() == checksum;
    is_intact.then(|| Bounds {
        ceiling: u64::from_le_bytes(ceiling),
        token_floor: u64::from_le_bytes(token_floor),
    })
}

/// Encodes a marker's last position, followed by its complement as a check.
pub fn encode_marker(last: Position) -> Bytes {
    [last.0.to_le_bytes(), (!last.0).to_le_bytes()].concat().into()
}

/// Returns the last position of a marker. A corrupt one covers the largest partition that can begin at `first`.
pub fn decode_marker(first: Position, value: &[u8]) -> Position {
    match value.as_chunks::<8>() {
        // The marker was written before rings could be split.
        ([], [1]) => first,
        (&[last, check], []) if u64::from_le_bytes(last) == !u64::from_le_bytes(check) => {
            Position(u64::from_le_bytes(last))
        }
        _ => {
            let aligned = first.0 | (first.0 & first.0.wrapping_neg()).wrapping_sub(1);
            Position(aligned).min(Partition::of(first, Bits::SMALLEST).last())
        }
    }
}

/// Returns a row's counter in [`Acceptors::unsynced_rows`]. Services use different counters at the same position.
fn unsynced_index(at: &RowKey) -> usize {
    let counter = (at.position.0 >> (u64::BITS - UNSYNCED_BITS)).wrapping_add(at.table.0.into());
    usize::try_from(counter % (1 << UNSYNCED_BITS)).unwrap_or_default()
}

fn row(table: TableId, position: Position) -> RowKey {
    RowKey { table, position, key: Bytes::new() }
}

/// Reads a table that has at most one small row per partition.
pub async fn read_table(store: &dyn Store, table: TableId) -> Result<Vec<(RowKey, Bytes)>, StoreError> {
    let (mut rows, first, last) = (Vec::<(RowKey, Bytes)>::new(), Position(0), Position(u64::MAX));
    loop {
        let after = rows.last().map(|(at, _)| (at.position, at.key.clone()));
        let slice = store
            .range(RangeQuery { table, first, last, after, rows_max: 4_096, bytes_max: 1 << 20 })
            .await?;
        rows.extend(slice.rows);
        if slice.end {
            return Ok(rows);
        }
    }
}
