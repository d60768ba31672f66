//! An in-memory store, for tests and for tables that need no disk. Writes are reported durable immediately, and lost
//! when the process exits.

use super::{
    Admission, Gap, Lsn, Peek, Progress, RangeQuery, RowKey, Slice, Store, StoreError, StoreStats, TableId,
    Write,
    descending::RewindBudget,
    hash_tree::{CellSums, SumChange, Sums},
    key,
    row::Share,
};
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use rondel_env::BoxFuture;
use rondel_proto::id::Position;
use std::{
    collections::BTreeMap,
    future::ready,
    ops::Bound,
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::sync::watch;

/// A store backed by an in-memory ordered map.
#[derive(Debug)]
pub struct MemoryStore {
    bytes_max: u64,
    state: RwLock<MemoryState>,
    progress: watch::Sender<Progress>,
    /// The whole ring is a lost range.
    is_lost: AtomicBool,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for MemoryStore {}

#[derive(Debug, Default)]
struct MemoryState {
    rows: BTreeMap<Bytes, Bytes>,
    sums: Sums,
    bytes: u64,
    batches: u64,
    written_bytes: u64,
    closed: bool,
}

impl MemoryStore {
    /// Creates an empty store that refuses client writes once its rows total `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            state: RwLock::default(),
            progress: watch::Sender::default(),
            is_lost: AtomicBool::new(false),
        }
    }

    fn read_state(&self) -> Result<RwLockReadGuard<'_, MemoryState>, StoreError> {
        let state = self.state.read();
        if state.closed { Err(StoreError::Closed) } else { Ok(state) }
    }

    fn slice(&self, query: &RangeQuery) -> Result<Slice, StoreError> {
        let state = self.read_state()?;
        let mut slice = Slice { rows: Vec::new(), end: true };
        let Some((lower, upper)) = key::bounds(query) else { return Ok(slice) };
        let upper = upper.map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        for (key, value) in state.rows.range::<Bytes, _>((lower, upper)) {
            if slice.rows.len() >= query.rows_max.max(1) || bytes >= query.bytes_max.max(1) {
                slice.end = false;
                break;
            }
            let at = key::decode(key).expect("every key in the map was encoded here");
            bytes += key.len() + value.len();
            slice.rows.push((at, value.clone()));
        }
        Ok(slice)
    }
}

impl MemoryState {
    fn put(&mut self, write: Write) {
        let key = key::encode(&write.at);
        let key_bytes = key.len() as u64;
        let share = |row: Option<&Bytes>| match row.filter(|_| write.at.table.holds_rows()) {
            Some(row) => Share::of(row),
            None => Share::Nothing,
        };
        let (before, after) = (share(self.rows.get(&key)), share(write.value.as_ref()));
        SumChange::of(&write.at, before, after).for_each(|change| {
            self.sums.change(change);
        });
        let before = match write.value {
            Some(value) => {
                let bytes = key_bytes + value.len() as u64;
                self.bytes += bytes;
                self.written_bytes += bytes;
                self.rows.insert(key, value)
            }
            None => self.rows.remove(&key),
        };
        self.bytes -= before.map_or(0, |before| key_bytes + before.len() as u64);
    }
}

impl Store for MemoryStore {
    fn apply(&self, batch: Vec<Write>) -> Result<Lsn, StoreError> {
        let mut state = self.state.write();
        if state.closed {
            return Err(StoreError::Closed);
        }
        if batch.is_empty() {
            return Ok(Lsn(state.batches));
        }
        state.batches += 1;
        batch.into_iter().for_each(|write| state.put(write));
        let lsn = Lsn(state.batches);
        // Publish under the lock, to keep LSNs in order.
        self.progress.send_modify(|progress| progress.durable = lsn);
        Ok(lsn)
    }

    fn sums(&self, table: TableId, range: (Position, Position), above: u8) -> Option<CellSums> {
        let state = self.read_state().ok()?;
        Some(Sums::of_cells([&state.sums].into_iter(), table, range, above))
    }

    fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    fn peek(&self, at: &RowKey) -> Peek {
        match self.read_state() {
            Ok(state) => Peek::Known(key::with_encoded(at, |key| state.rows.get(key).cloned())),
            Err(_) => Peek::Unknown,
        }
    }

    fn read(&self, rows: Vec<RowKey>) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        let read = self.read_state().map(|state| {
            rows.iter().map(|at| key::with_encoded(at, |key| state.rows.get(key).cloned())).collect()
        });
        Box::pin(ready(read))
    }

    fn range(&self, query: RangeQuery) -> BoxFuture<Result<Slice, StoreError>> {
        Box::pin(ready(self.slice(&query)))
    }

    fn last_entries(&self, query: RangeQuery, before: Bytes, _: u64) -> BoxFuture<Result<Slice, StoreError>> {
        let mut budget = RewindBudget::of(&query);
        let slice = self.read_state().map(|state| {
            let mut rows = Vec::new();
            for (key, value) in state.rows.range(key::entry_range(&query, &before)).rev() {
                rows.push((key::decode(key).expect("every key in the map was encoded here"), value.clone()));
                if budget.spend(1, key.len()) {
                    return Slice { rows, end: false };
                }
            }
            Slice { rows, end: true }
        });
        Box::pin(ready(slice))
    }

    fn admission(&self) -> Admission {
        // No background task frees space, so throttling would not help.
        let is_full = self.read_state().is_ok_and(|state| state.bytes >= self.bytes_max);
        if is_full { Admission::Full } else { Admission::Open }
    }

    fn lacks(&self, _: Position) -> bool {
        self.has_gaps()
    }

    fn has_gaps(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    fn gaps(&self) -> Vec<Gap> {
        self.has_gaps().then_some(Gap::ALL).into_iter().collect()
    }

    fn fill(&self, gaps: Vec<Gap>) -> BoxFuture<Result<(), StoreError>> {
        self.is_lost.fetch_and(gaps.is_empty(), Ordering::AcqRel);
        Box::pin(ready(Ok(())))
    }

    fn lose_all(&self) -> BoxFuture<Result<(), StoreError>> {
        self.is_lost.store(true, Ordering::Release);
        Box::pin(ready(Ok(())))
    }

    fn stats(&self) -> StoreStats {
        let state = self.state.read();
        StoreStats {
            cache_bytes: state.bytes,
            commits: state.batches,
            batches: state.batches,
            written_bytes: state.written_bytes,
            ..StoreStats::default()
        }
    }

    fn close(&self) -> BoxFuture<Result<(), StoreError>> {
        let mut state = self.state.write();
        *state = MemoryState { closed: true, ..MemoryState::default() };
        Box::pin(ready(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{self, Script};
    use proptest::prelude::*;
    use rondel_env::Env;
    use std::sync::Arc;

    fn open() -> BoxFuture<Arc<dyn Store>> {
        Box::pin(ready(Arc::new(MemoryStore::new(1 << 20)) as Arc<dyn Store>))
    }

    proptest! {
        #[test]
        fn answers_as_the_model_does(seed: u64, steps in 0..200_usize) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(Script::random(seed, steps).run(&open, false));
        }
    }

    #[test]
    fn a_store_that_is_full_says_so_until_something_is_removed() {
        let store = MemoryStore::new(1000);
        let write = |number, value: Option<&'static [u8]>| {
            let at = RowKey { table: TableId(0), position: Position(number), key: Bytes::new() };
            store.apply(vec![Write { at, value: value.map(Bytes::from_static) }]).unwrap();
        };
        write(1, Some(&[0; 900]));
        assert_eq!(store.admission(), Admission::Open);
        write(2, Some(&[0; 900]));
        assert_eq!(store.admission(), Admission::Full);
        write(1, None);
        assert_eq!(store.admission(), Admission::Open);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn writers_and_walkers_at_once_see_whole_batches() {
        conformance::race(&Env::production(), &open, 1, 4, 200).await;
    }
}
