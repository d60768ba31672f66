//! The owner's side of an index query: merges the entries of its shards into one page.

use super::{Answer, Ask, Direction, Entry, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, Part, refusals, with_chance};
use crate::{
    dispatch::Shared,
    ring::Partition,
    store::{RangeQuery, RowKey, StoreError, TableId},
    topology::Topology,
    vnode::{entries::EntryRow, lane::batch::items_of, service::entries_table},
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    mem,
    sync::Arc,
};

pub(super) struct Serving<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) service: usize,
    pub(super) ask: &'a Ask,
    pub(super) parts: BTreeMap<u16, Part>,
    pub(super) direction: Direction,
    pub(super) skips_shadowed: bool,
}

/// A cursor over the index entries of one shard.
struct Stream {
    table: TableId,
    position: Position,
    rows: VecDeque<(Bytes, EntryRow)>,
    /// The continuation, or `None` at the end.
    after: Option<Bytes>,
    refills: usize,
}

/// An index key in a max-heap whose top is the next key of the scan.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HeapKey {
    Ascending(Reverse<Bytes>),
    Descending(Bytes),
}

impl Stream {
    /// Returns the heap entry of the next row: its index key and the stream's number.
    fn head(&mut self, index: usize, direction: Direction) -> Option<(HeapKey, usize)> {
        let at = mem::take(&mut self.rows.front_mut()?.0);
        Some(match direction {
            Direction::Ascending => (HeapKey::Ascending(Reverse(at)), index),
            Direction::Descending => (HeapKey::Descending(at), index),
        })
    }
}

impl<'a> Serving<'a> {
    pub(super) fn new(shared: &'a Arc<Shared>, service: usize, ask: &'a Ask, direction: Direction) -> Self {
        let parts = ask.partitions.iter().map(|part| (part.partition, *part)).collect();
        Self { shared, service, ask, parts, direction, skips_shadowed: false }
    }

    /// Returns a refusal unless this node can answer for all requested partitions.
    fn check(&self, topology: &Topology) -> Option<Answer> {
        refusals(self.shared, topology, self.service, self.ask.n, &self.ask.partitions).next()
    }

    fn store(&self) -> &Arc<dyn crate::store::Store> {
        self.shared.store(self.shared.master.services[self.service].storage)
    }

    pub(super) async fn page(&self) -> Result<Answer, StoreError> {
        let Some(topology) = self.shared.topology() else { return Ok(Answer::Lacking { partition: 0 }) };
        if let Some(refusal) = self.check(&topology) {
            return Ok(refusal);
        }
        let limit = usize::try_from(self.ask.limit).unwrap_or(PAGE_ENTRIES_MAX).clamp(1, PAGE_ENTRIES_MAX);
        let mut streams = self.streams(&topology);
        let at_once = with_chance(limit / streams.len().max(1)).min(1_024);
        let bits = topology.placement().bits;
        let mut heads = BinaryHeap::new();
        for (index, stream) in streams.iter_mut().enumerate() {
            self.fill(stream, at_once).await?;
            heads.extend(stream.head(index, self.direction));
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while entries.len() < limit && bytes < PAGE_BYTES_MAX {
            let Some((_, index)) = heads.pop() else { break };
            let stream = &mut streams[index];
            let Some((_, row)) = stream.rows.pop_front() else { continue };
            if stream.rows.is_empty() {
                // A stream that runs dry again and again yields mostly entries that are discarded.
                stream.refills += 1;
                self.fill(stream, (at_once / 4 + 16 * stream.refills).min(1_024)).await?;
            }
            heads.extend(stream.head(index, self.direction));
            let partition = Partition::of(row.position, bits);
            let wanted = self.parts.contains_key(&partition.index()) && topology.is_mine(partition, row.n);
            let until = if self.skips_shadowed { row.shadowed_from } else { row.until };
            if wanted && until > self.ask.now_ms {
                bytes += row.term.len() + row.key.len();
                let (term, key) = (row.term.into(), row.key.to_vec());
                entries.push(Entry { term, key, partition: partition.index() });
            }
        }
        // Check again: rows may have been lost or handed off during the read.
        let now = self.shared.topology().unwrap_or(topology);
        Ok(self.check(&now).unwrap_or(Answer::Page { entries, end: heads.is_empty() }))
    }

    fn streams(&self, topology: &Topology) -> Vec<Stream> {
        let shards = self.shared.maintenance.indexed.shards(self.service);
        let partitions =
            self.parts.keys().filter_map(|index| Partition::at(*index, topology.placement().bits));
        let of = |at: Partition| shards.index_of(at.first())..=shards.index_of(at.last());
        let wanted: BTreeSet<usize> = partitions.flat_map(of).collect();
        let table = entries_table(self.shared.master.services[self.service].code);
        let start = if self.direction == Direction::Ascending { &self.ask.after } else { &self.ask.before };
        let stream = |shard| Stream {
            table,
            position: shards.range(shard).0,
            rows: VecDeque::new(),
            refills: 0,
            after: Some(start.clone().into()),
        };
        wanted.into_iter().map(stream).collect()
    }

    /// Drops stale entries by checking them against their items, if the shard's index is suspect.
    async fn standing(
        &self,
        shard: Position,
        entries: Vec<(RowKey, Bytes)>,
    ) -> Result<Vec<(RowKey, Bytes)>, StoreError> {
        let indexed = &self.shared.maintenance.indexed;
        if !indexed.is_in_doubt(self.service, indexed.shards(self.service).index_of(shard)) {
            return Ok(entries);
        }
        let items =
            items_of(&self.shared.master.services[self.service], self.store(), &entries, None).await?;
        let stands = |(entry, (_, stands)): ((RowKey, Bytes), (_, bool))| stands.then_some(entry);
        Ok(entries.into_iter().zip(items).filter_map(stands).collect())
    }

    /// Gets the next rows of a shard, if there are any.
    async fn fill(&self, stream: &mut Stream, rows_max: usize) -> Result<(), StoreError> {
        while stream.rows.is_empty()
            && let Some(after) = stream.after.take()
        {
            let (table, at) = (stream.table, stream.position);
            let query = |lower| RangeQuery {
                table,
                first: at,
                last: at,
                after: Some((at, lower)),
                rows_max,
                bytes_max: 1 << 20,
            };
            let Ask { after: lower, before: upper, now_ms, .. } = self.ask;
            let slice = match self.direction {
                Direction::Ascending => {
                    self.store().live_entries(query(after), upper.clone().into(), *now_ms).await?
                }
                Direction::Descending => {
                    self.store().last_entries(query(lower.clone().into()), after, *now_ms).await?
                }
            };
            let last = slice.rows.last().map(|(at, _)| at.key.clone());
            let count = slice.rows.len();
            let within = slice.rows.into_iter().take_while(|(at, _)| at.key[..] < self.ask.before[..]);
            let within: Vec<_> = within.collect();
            let (taken, mut damaged) = (within.len(), 0);
            for (at, value) in self.standing(at, within).await? {
                match EntryRow::read(&at.key, &value) {
                    Some(row) => stream.rows.push_back((at.key, row)),
                    None => {
                        damaged += 1;
                        self.store().note_damaged(at);
                    }
                }
            }
            if damaged > 0 {
                return Err(StoreError::Damaged(format!("{damaged} entries of an index can't be read")));
            }
            if !slice.end && taken == count {
                stream.after = last;
            }
        }
        Ok(())
    }
}
