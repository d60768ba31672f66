//! One feed on one node: which shards are ready, and the listing of its marks.
//!
//! A shard is *ready* once every unacknowledged row in it has a mark. The store records that in a row of the marks table
//! whose key is only the feed's id.

use super::{BacklogSummary, Mark, Place, backlog::Backlog, feed_of, mark_key};
use crate::{
    consensus::FeedRecord,
    store::{RangeQuery, RowKey, Store, StoreError, Write},
    topology::Topology,
    vnode::{
        entries::Shards,
        service::{items_table, marks_table},
    },
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::{NodeId, Position};
use std::{ops::RangeInclusive, sync::Arc, time::Duration};
use tokio::sync::watch;

const PAGE_MARKS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 1 << 20;

pub struct LocalFeed {
    store: Arc<dyn Store>,
    pub shards: Shards,
    /// The feed's definition. Its phase may be out of date.
    pub record: Arc<FeedRecord>,
    /// Grows whenever a listing may return more than before.
    pub sequence: watch::Sender<u64>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ready: Vec<bool>,
    /// Counts invalidations, so that a scan which began before one does not make its shard ready.
    generation: u64,
    backlog: Backlog,
    /// The result of the last survey of the store.
    surveyed: BacklogSummary,
    /// The number of marks that were removed since that survey.
    removed: u64,
    /// The uptime since which changes have been pending without any acknowledgement. A key that is rewritten often
    /// always has a young mark.
    stalled_since_ms: Option<u64>,
    last_error: Option<String>,
}

/// Marks in ring order.
pub struct MarkPage {
    pub marks: Vec<(Place, Mark)>,
    /// The place after which the listing continues, or `None` at the end of the ring.
    pub next: Option<Place>,
}

impl LocalFeed {
    pub(super) fn new(store: Arc<dyn Store>, record: &Arc<FeedRecord>) -> Self {
        let shards = Shards::of(&*store);
        let state = State { ready: vec![false; shards.count()], ..State::default() };
        Self { store, shards, record: record.clone(), sequence: watch::Sender::new(0), state: state.into() }
    }

    pub fn covers(&self, item: &RowKey) -> bool {
        item.table == items_table(self.record.code) && item.key.starts_with(&self.record.prefix)
    }

    pub fn key(&self, place: &Place) -> RowKey {
        mark_key(self.record.code, self.shards, self.record.id, place)
    }

    /// Whether the absence of a mark at this position proves an acknowledgement.
    pub fn is_ready_at(&self, position: Position) -> bool {
        // The lost ranges come first: a shard is invalidated before they are cleared.
        !self.store.lacks(position)
            && !self.store.lacks(self.shards.first_of(position))
            && self.is_ready(self.shards.index_of(position))
    }

    pub fn is_ready(&self, shard: usize) -> bool {
        self.state.lock().ready[shard]
    }

    pub fn is_ready_everywhere(&self) -> bool {
        !self.store.has_gaps() && self.state.lock().ready.iter().all(|is_ready| *is_ready)
    }

    pub fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Adopts the store's records of ready shards.
    pub async fn load_ready(&self) -> Result<(), StoreError> {
        let generation = self.generation();
        let rows =
            self.store.read((0..self.shards.count()).map(|shard| self.ready_key(shard)).collect()).await?;

        let mut state = self.state.lock();
        if state.generation == generation {
            state.ready.iter_mut().zip(rows).for_each(|(is_ready, row)| *is_ready |= row.is_some());
        }
        self.announce();
        Ok(())
    }

    /// Records a shard as ready, unless marks were lost since `generation`.
    pub fn set_ready(&self, shard: usize, generation: u64) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        if state.generation == generation {
            self.store
                .apply(vec![Write { at: self.ready_key(shard), value: Some(Bytes::from_static(&[1])) }])?;
            state.ready[shard] = true;
            self.announce();
        }
        Ok(())
    }

    pub(super) fn invalidate(&self, shards: RangeInclusive<usize>) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.generation += 1;
        state.ready[shards.clone()].fill(false);
        state.backlog = Backlog::default();

        self.store
            .apply(shards.map(|shard| Write { at: self.ready_key(shard), value: None }).collect())
            .map(drop)
    }

    pub(super) fn applied(&self, writes: &[(Bytes, Option<Mark>)]) {
        let mut state = self.state.lock();
        for (key, mark) in writes {
            state.removed += u64::from(mark.is_none_or(|mark| mark.expiry_ms().is_some()));
            if let Some(place) = Place::of_mark(key) {
                state.backlog.set(place, *mark);
            }
        }
        drop(state);

        if writes.iter().any(|(_, mark)| mark.is_some()) {
            self.announce();
        }
    }

    /// Returns the next marks after a place, from memory if possible.
    pub async fn page(&self, after: &Place) -> Result<MarkPage, StoreError> {
        if let Some(marks) = self.state.lock().backlog.after(after) {
            let marks: Vec<_> =
                marks.take(PAGE_MARKS_MAX).map(|(place, mark)| (place.clone(), mark)).collect();
            let next = marks.get(PAGE_MARKS_MAX - 1).map(|(place, _)| place.clone());
            return Ok(MarkPage { marks, next });
        }

        let RowKey { table, position, key } = self.key(after);
        let query = RangeQuery {
            table,
            first: position,
            last: position,
            after: Some((position, key)),
            rows_max: PAGE_MARKS_MAX,
            bytes_max: PAGE_BYTES_MAX,
        };
        let slice = self.store.range(query).await?;

        let is_own = |(at, _): &&(RowKey, Bytes)| feed_of(&at.key) == Some(self.record.id);
        let rows = slice.rows.iter().take_while(is_own);
        let marks = rows.filter_map(|(at, value)| Some((Place::of_mark(&at.key)?, Mark::decode(value))));
        // A corrupt position must not send the listing to another shard.
        let marks: Vec<_> =
            marks.filter(|(place, _)| self.shards.first_of(place.position()) == position).collect();

        let has_more = !slice.end && slice.rows.last().as_ref().is_some_and(is_own);
        let next = match marks.last() {
            Some((last, _)) if has_more => Some(last.clone()),
            _ => self.next_shard(position),
        };
        Ok(MarkPage { marks, next })
    }

    /// Returns the start of the shard that follows a position's.
    pub fn next_shard(&self, position: Position) -> Option<Place> {
        let (_, last) = self.shards.range(self.shards.index_of(position));
        Some(Place::before(Position(last.0.checked_add(1)?)))
    }

    /// Whether the store has marks that are not in memory, and its last survey, `age` ago, is out of date. The pauses grow
    /// with the backlog, so that an abandoned feed costs a fixed small share of the CPU.
    pub fn needs_survey(&self, age: Duration, now_ms: u64) -> bool {
        let state = self.state.lock();
        let pause = Duration::from_micros(200 * state.surveyed.marks);
        state.backlog.is_incomplete(now_ms) && (age >= pause || 2 * state.removed >= state.surveyed.marks)
    }

    /// Reads all marks from the store, and keeps them in memory if they are few.
    pub async fn survey(
        &self,
        topology: &Topology,
        is_up: &(dyn Fn(NodeId) -> bool + Sync),
        now_ms: u64,
    ) -> Result<(), StoreError> {
        self.state.lock().backlog.begin_loading();
        self.state.lock().removed = 0;

        let mut summary = BacklogSummary::default();
        let mut next = Some(Place::START);
        while let Some(after) = next {
            let page = self.page(&after).await?;
            for (place, mark) in &page.marks {
                if mark.expiry_ms().is_some() && !mark.is_due(now_ms) {
                    summary.marks += 1;
                    self.state.lock().backlog.leave_out(mark.expiry_ms());
                } else {
                    summary.add(topology, is_up, place, *mark);
                    self.state.lock().backlog.load(place, *mark);
                }
            }
            next = page.next;
        }

        let mut state = self.state.lock();
        state.backlog.finish_loading();
        state.surveyed = summary;
        Ok(())
    }

    /// Returns the current summary of a small backlog or the last survey of a large one, and the consumer's lag.
    pub fn summary(
        &self,
        topology: &Topology,
        is_up: &dyn Fn(NodeId) -> bool,
        uptime_ms: u64,
    ) -> (BacklogSummary, Duration) {
        let mut state = self.state.lock();
        let mut summary = BacklogSummary::default();
        match state.backlog.after(&Place::START) {
            Some(marks) => marks.for_each(|(place, mark)| summary.add(topology, is_up, place, mark)),
            None => summary.clone_from(&state.surveyed),
        }

        let stalled_since_ms = state.stalled_since_ms.unwrap_or(uptime_ms);
        state.stalled_since_ms = summary.oldest.as_ref().map(|(since_ms, _)| stalled_since_ms.min(*since_ms));
        let lag_ms = uptime_ms.saturating_sub(state.stalled_since_ms.unwrap_or(uptime_ms));
        (summary, Duration::from_millis(lag_ms))
    }

    pub fn note_acknowledgement(&self) {
        self.state.lock().stalled_since_ms = None;
    }

    pub fn last_error(&self) -> Option<String> {
        self.state.lock().last_error.clone()
    }

    pub fn set_last_error(&self, error: Option<String>) {
        self.state.lock().last_error = error;
    }

    fn announce(&self) {
        self.sequence.send_modify(|sequence| *sequence += 1);
    }

    fn ready_key(&self, shard: usize) -> RowKey {
        let key = Bytes::copy_from_slice(&self.record.id.to_be_bytes());
        RowKey { table: marks_table(self.record.code), position: self.shards.range(shard).0, key }
    }
}
