//! Write batching for one lane and one store: the current batch, the replies that wait for durability, and the parked
//! jobs.

use super::{
    context::LaneContext,
    job::Job,
    parked::{Fetched, Parked},
};
use crate::{
    env::{BoxFuture, Env, Pace},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    store::{
        BoundedRow, Counts, Families, Lsn, Peek, Progress, RowKey, RowReader, Store, StoreError, SumChange,
        Total, TotalChange, Write,
        row::{Body, GONE, Notes, Row, Share},
        weigh,
    },
    vnode::{
        delta::tail::TailedItem,
        entries::{Shards, is_due_entry, item_of, row_key, wakes_ms},
        garbage::{
            expiry::{ExpiringChange, ExpiryTallies},
            histories::Histories,
        },
        load::waits::{Wait, WaitKind, Waits},
        marks::{Mark, Marks},
        notify::{audience::WatchRegistry, followers::Followers},
        oversized::OversizedRows,
        service::{ErasedService, entries_table, families, hints_table, items_table},
        state::{Digest, Settled},
        time::{uptime::Uptime, wake::Wake},
    },
};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::FuturesUnordered;
use rondel_proto::id::{Actor, Position};
use rondel_spool::RowCharge;
use rustc_hash::FxHashMap;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::sync::watch;

/// A lane's state for one store.
pub(crate) struct Side {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) shards: Shards,
    pub(crate) progress: watch::Receiver<Progress>,
    /// The current row's contribution to its hash tree leaf.
    share: Share,
    pub(crate) notes: Notes,
    /// The current row's N, and its contribution to the totals of its key prefix.
    weight: Option<(u8, Total)>,
    families: Families,
    /// Whether the current row is among the `oversized` ones.
    is_oversized: bool,
    oversized: Arc<OversizedRows>,
    /// The current row, if it counts towards the totals and may expire.
    expiring_row: Option<Bytes>,
    expiring_changes: Vec<ExpiringChange>,
    expiry: Arc<ExpiryTallies>,
    services: Arc<Vec<ErasedService>>,
    uptime: Arc<Uptime>,
    histories: Arc<Histories>,
    audience: Arc<WatchRegistry>,
    followers: Arc<Followers>,
    marks: Arc<Marks>,
    /// The keys and values of the feed marks that the current batch writes or removes.
    marked: Vec<(Bytes, Option<Mark>)>,
    /// The writes of the current batch.
    pub(crate) batch: Vec<Write>,
    sums: Vec<SumChange>,
    totals: Vec<TotalChange>,
    /// The timers that the current batch sets.
    wakes: Vec<(Arc<Wake>, Position, u64)>,
    pub(crate) staged: Fetched,
    /// The replies of the current batch.
    pub(crate) answers: Vec<(ReplyTo, Outcome)>,
    /// A request is waiting for the current batch to be synced.
    pub(crate) waited: bool,
    pub(crate) waiting: VecDeque<(Lsn, Vec<(ReplyTo, Outcome)>)>,
    waits: Arc<Waits>,
    /// The timers of the batches in `waiting` that have asked for a sync.
    syncs: VecDeque<(Lsn, Wait)>,
    pub(crate) last: Lsn,
    /// Jobs whose rows are being fetched.
    pub(crate) parked: Parked,
    pub(crate) loads: FuturesUnordered<BoxFuture<Loaded>>,
}

/// What parked jobs have waited for.
pub(crate) enum Loaded {
    Rows {
        rows: Vec<RowKey>,
        values: Result<Vec<BoundedRow>, StoreError>,
    },
    /// The memory for the first job on a row; `None` after its deadline.
    Memory {
        at: RowKey,
        charge: Option<RowCharge>,
    },
}

/// Whether a row has a garbage collection entry, but is no tombstone.
fn may_expire(notes: Notes) -> bool {
    notes.since_ms.is_some_and(|since_ms| since_ms & GONE == 0)
}

/// Returns the row key of a hint: the item's position, then the slot, then the item's key.
pub fn hint_key(service: u32, item: &RowKey, slot: u8) -> RowKey {
    let mut key = BytesMut::with_capacity(1 + item.key.len());
    key.put_u8(slot);
    key.put_slice(&item.key);
    RowKey { table: hints_table(service), position: item.position, key: key.freeze() }
}

/// Returns whether an item, given with its N, has the index entry `place`.
pub fn has_entry(service: &ErasedService, at: &RowKey, item: Option<(&Bytes, u8)>, place: &Bytes) -> bool {
    let (Some((entries_of, _)), Some((item, n))) = (&service.entries, item) else { return false };
    entries_of(&at.key, item).into_rows(at, n).iter().any(|(other, _)| other == place)
}

/// Shorter waits for a rate limit accumulate, because a timer per small row would be far slower than the limit.
const RATE_LIMIT_WAIT_MIN: Duration = Duration::from_millis(10);

/// Returns, for each index entry, the row key of its item (if the entry decodes) and whether that item has the entry.
pub(crate) async fn items_of(
    service: &ErasedService,
    store: &Arc<dyn Store>,
    entries: &[(RowKey, Bytes)],
    rate_limit: Option<(&Pace, &Env)>,
) -> Result<Vec<(Option<RowKey>, bool)>, StoreError> {
    let item = |(at, value): &(RowKey, Bytes)| {
        let (position, key) = item_of(&at.key, value)?;
        Some(RowKey { table: items_table(service.code), position, key })
    };
    let items: Vec<Option<RowKey>> = entries.iter().map(item).collect();
    let keys: Vec<RowKey> = items.iter().flatten().cloned().collect();

    let mut rows = RowReader::new(&**store, &keys);
    let mut found = Vec::with_capacity(entries.len());
    for (item, (entry, _)) in items.into_iter().zip(entries) {
        let row = if item.is_some() { rows.next_row().await? } else { None };
        if let (Some((pace, env)), Some(row)) = (rate_limit, &row) {
            let wait = pace.charge(env, row.len() as u64);
            if wait >= RATE_LIMIT_WAIT_MIN {
                env.sleep(wait).await;
            }
        }

        // An unreadable entry or item does not prove that the entry is stale.
        let stands = item.as_ref().is_none_or(|at| {
            row.is_some_and(|row| match service.row(at, &row, false) {
                Ok(Row { body: Body::Item(held), n_val, .. }) => {
                    has_entry(service, at, Some((&held, n_val)), &entry.key)
                }
                _ => true,
            })
        });
        found.push((item, stands));
    }
    Ok(found)
}

/// An item to write, with its row metadata.
pub(crate) struct Put {
    pub(crate) item: Bytes,
    pub(crate) n_val: u8,
    pub(crate) mine: Option<Actor>,
    pub(crate) digest: Digest,
}

/// What a change by deltas adds to a [`Put`].
#[derive(Default)]
pub(crate) struct RowForm {
    /// The body to store in place of the item.
    pub(crate) tailed: Option<TailedItem>,
    /// The item is known to have the index entries of the previous one.
    pub(crate) keeps_entries: bool,
}

/// What an item's index entries say about it.
#[derive(Default)]
pub(crate) struct IndexedItem {
    /// It has a garbage collection entry.
    settles: bool,
    is_uncounted: bool,
}

impl Side {
    pub(crate) fn new(store: &Arc<dyn Store>, context: &LaneContext, waits: &Arc<Waits>) -> Self {
        Self {
            store: store.clone(),
            shards: Shards::of(&**store),
            progress: store.progress(),
            share: Share::Nothing,
            notes: Notes::default(),
            weight: None,
            families: families(&context.services),
            is_oversized: false,
            oversized: context.oversized.clone(),
            expiring_row: None,
            expiring_changes: Vec::new(),
            expiry: context.expiry.clone(),
            services: context.services.clone(),
            uptime: context.uptime.clone(),
            histories: context.histories.clone(),
            audience: context.audience.clone(),
            followers: context.followers.clone(),
            marks: context.marks.clone(),
            marked: Vec::new(),
            batch: Vec::new(),
            sums: Vec::new(),
            totals: Vec::new(),
            wakes: Vec::new(),
            staged: FxHashMap::default(),
            answers: Vec::new(),
            waited: false,
            waiting: VecDeque::new(),
            waits: waits.clone(),
            syncs: VecDeque::new(),
            last: Lsn(0),
            parked: Parked::default(),
            loads: FuturesUnordered::new(),
        }
    }

    /// Starts a job on `row`.
    pub(crate) fn begin(&mut self, at: &RowKey, row: Option<&Bytes>) {
        self.weight = row.and_then(|row| weigh(at.key.len(), row));
        self.share = row.map_or(Share::Nothing, |row| Share::of(row));
        self.notes = row.map(|row| Notes::of(row)).unwrap_or_default();
        self.expiring_row = row.filter(|_| may_expire(self.notes)).cloned();
        self.is_oversized = false;
        self.note_size(at, row);
    }

    fn note_size(&mut self, at: &RowKey, row: Option<&Bytes>) {
        let bytes = row.map_or(0, Bytes::len);
        let was_oversized = std::mem::replace(&mut self.is_oversized, self.oversized.is_oversized(bytes));
        if was_oversized || self.is_oversized {
            self.oversized.record(at, bytes);
        }
    }

    /// Returns how long the current row has had `digest`, if that is recorded.
    pub(crate) fn age_of(&self, digest: Digest) -> Option<Duration> {
        let since = self.since(digest.0)?;
        Some(Duration::from_millis(self.uptime.now_ms().saturating_sub(since)))
    }

    /// Returns the uptime since which the current row has had `digest`, unless it is missing or implausible.
    fn since(&self, digest: u64) -> Option<u64> {
        let since = self.notes.held_since_ms().filter(|_| self.notes.digest == Some(digest));
        since.filter(|since| self.uptime.has_seen(*since))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.parked.is_empty() && self.loads.is_empty()
    }

    pub(crate) fn peek(&self, at: &RowKey) -> Peek {
        match self.staged.get(at) {
            Some(value) => Peek::Known(value.clone()),
            None => self.store.peek(at),
        }
    }

    /// Returns a job's row and any of its hints or marks, and whether the first came from memory. `None` if a load is
    /// needed.
    pub(crate) fn rows_of(&self, job: &Job, fetched: Option<&Fetched>) -> Option<([Option<Bytes>; 2], bool)> {
        let mut rows = [None, None];
        let mut trusted = true;
        for at in job.rows() {
            let value = match self.peek(at) {
                Peek::Known(value) => value,
                Peek::Unknown => {
                    trusted &= *at != job.at;
                    match fetched.and_then(|fetched| fetched.get(at)) {
                        Some(loaded) => loaded.clone(),
                        None => Some(self.store.read_now(at)?),
                    }
                }
            };
            let place = &mut rows[usize::from(*at != job.at)];
            *place = place.take().or(value);
        }
        Some((rows, trusted))
    }

    pub(crate) fn park(&mut self, job: Job) {
        self.parked.park(job, &self.staged);
    }

    /// Writes an item and the changes to its index entries. `before` is the previous item, whose entries are replaced.
    pub(crate) fn write(
        &mut self,
        service: &ErasedService,
        at: RowKey,
        before: Option<(&Bytes, u8)>,
        Put { item, n_val, mine, digest }: Put,
        form: RowForm,
        entries_may_be_lost: bool,
    ) {
        let IndexedItem { settles, is_uncounted } = match form.keeps_entries {
            true => IndexedItem::default(),
            false => self.write_entries(service, &at, before, Some((&item, n_val)), entries_may_be_lost),
        };
        if settles {
            self.histories.note(service, &at, &item);
        }
        let digest = Some(digest.0);
        let since = digest.and_then(|digest| self.since(digest));
        let since_ms = (settles || is_uncounted).then(|| {
            // Evaluate at time 0, so that an expiring item does not count as deleted.
            let is_gone = is_uncounted || matches!((service.settled)(&item, 0), Settled::Nothing);
            since.unwrap_or_else(|| self.uptime.now_ms()) | if is_gone { GONE } else { 0 }
        });
        let row = Row { tag: service.layouts.tag(), n_val, mine, body: Body::Item(item) };
        let notes = Notes { digest, since_ms };
        let value = match form.tailed {
            Some(TailedItem { base, tail }) => {
                Row { body: Body::Item(base), ..row }.encode_with_tail(&at, notes, &tail)
            }
            None => row.into_encoded(&at, notes),
        };
        self.stage(at, Some(value));
    }

    /// Updates an item's index entries from `before` to `after`, rewriting all of them if some `may_be_lost`.
    pub(crate) fn write_entries(
        &mut self,
        service: &ErasedService,
        at: &RowKey,
        before: Option<(&Bytes, u8)>,
        after: Option<(&Bytes, u8)>,
        may_be_lost: bool,
    ) -> IndexedItem {
        let Some((entries_of, _)) = &service.entries else { return IndexedItem::default() };
        // This shortcut never skips a garbage collection entry, which changes with every write.
        if let (Some((held, n)), Some((new, new_n)), false) = (before, after, may_be_lost)
            && n == new_n
            && (service.has_same_entries)(held, new)
        {
            return IndexedItem::default();
        }

        let index = |of: Option<(&Bytes, u8)>| of.map(|(item, n)| (entries_of(&at.key, item), n));
        let after = index(after);
        let is_uncounted = after.as_ref().is_some_and(|(index, _)| index.is_uncounted);
        let [before, after] =
            [index(before), after].map(|of| of.map(|(index, n)| index.into_rows(at, n)).unwrap_or_default());
        let settles = after.iter().any(|(place, _)| is_due_entry(place));

        let stays = |place: &Bytes| after.binary_search_by(|(other, _)| other.cmp(place)).is_ok();
        let gone: Vec<_> = before
            .iter()
            .filter(|(place, _)| !stays(place))
            .map(|(place, _)| (place.clone(), None))
            .collect();
        let new = after.into_iter().filter(|row| may_be_lost || before.binary_search(row).is_err());
        for (place, value) in gone.into_iter().chain(new.map(|(place, value)| (place, Some(value)))) {
            if let Some((wake, ms)) = service.wake.as_ref().zip(wakes_ms(&place)).filter(|_| value.is_some())
            {
                self.wakes.push((wake.clone(), at.position, ms));
            }
            let at = row_key(entries_table(service.code), self.shards, at.position, place);
            self.batch.push(Write { at, value });
        }
        IndexedItem { settles, is_uncounted }
    }

    /// Removes the index entry `place` unless the item has it.
    pub(crate) fn remove_stray_entry(
        &mut self,
        service: &ErasedService,
        at: &RowKey,
        place: Bytes,
        item: Option<(&Bytes, u8)>,
    ) {
        if !has_entry(service, at, item, &place) {
            let at = row_key(entries_table(service.code), self.shards, at.position, place);
            self.batch.push(Write { at, value: None });
        }
    }

    /// Marks the replacement of a corrupt row as partial, and reports it for repair. It may lack earlier writes until
    /// all other owners have been asked.
    pub(crate) fn keep_partial(&mut self, at: RowKey, was_partial: bool) {
        let written = self.staged.get(&at).cloned().flatten();
        let written = written.and_then(|row| Some((Row::decode_sound(&row).ok()?, Notes::of(&row))));
        if let Some((row, notes)) = written.filter(|_| was_partial || self.store.note_damaged(at.clone())) {
            let partial = Row { tag: row.tag.with_partial(true), ..row };
            self.stage(at.clone(), Some(partial.encode_with(&at, notes)));
        }
    }

    /// Writes a hint with a unique value, so that a delivery does not remove the hint of a later write.
    pub(crate) fn write_hint(&mut self, at: RowKey, digest: Digest) {
        let mut value = BytesMut::with_capacity(24);
        value.put_u64_le(digest.0);
        value.put_u64_le(self.last.0);
        value.put_u64_le(self.batch.len() as u64);
        self.stage(at, Some(value.freeze()));
    }

    /// Writes or removes a feed mark.
    pub(crate) fn stage_mark(&mut self, at: RowKey, mark: Option<Mark>) {
        self.marked.push((at.key.clone(), mark));
        self.stage(at, mark.map(|mark| mark.encode("")));
    }

    /// As `stage_mark`, with the cause of the mark's deferral.
    pub(crate) fn stage_failed_mark(&mut self, at: RowKey, mark: Mark, error: &str) {
        self.marked.push((at.key.clone(), Some(mark)));
        self.stage(at, Some(mark.encode(error)));
    }

    pub(crate) fn stage(&mut self, at: RowKey, value: Option<Bytes>) {
        if at.table.holds_rows() {
            self.note_size(&at, value.as_ref());
            let share = value.as_deref().map_or(Share::Nothing, Share::of);
            let before = std::mem::replace(&mut self.share, share);
            self.sums.extend(SumChange::of(&at, before, share));
            if let Some(name_bytes) = self.families.name_bytes(at.table, &at.key) {
                let after = value.as_deref().and_then(|row| weigh(at.key.len(), row));
                let before = std::mem::replace(&mut self.weight, after);
                let family = at.key.slice(..name_bytes);
                self.totals.extend(TotalChange::of(at.table, &family, before, after));

                let after = value.as_ref().filter(|row| may_expire(Notes::of(row))).cloned();
                let before = std::mem::replace(&mut self.expiring_row, after.clone());
                if before.is_some() || after.is_some() {
                    self.expiring_changes.push(ExpiringChange { at: at.clone(), before, after });
                }
            }
        }
        self.parked.written(&at, &value);
        self.staged.insert(at.clone(), value.clone());
        self.batch.push(Write { at, value });
    }

    /// Queues a reply until the current batch is durable.
    pub(crate) fn answer(&mut self, reply: ReplyTo, outcome: Outcome, lazy: bool) {
        self.waited |= !lazy;
        self.answers.push((reply, outcome));
    }

    /// Submits the batch to the store, and starts the loads for parked jobs.
    pub(crate) fn submit(&mut self) {
        if !self.batch.is_empty() || !self.answers.is_empty() {
            let mut answers = std::mem::take(&mut self.answers);
            let batch = std::mem::take(&mut self.batch);
            let counts = Counts { sums: &self.sums, totals: &self.totals };
            let sync = self.waited.then(|| self.waits.begin(WaitKind::DiskSync));
            let expiry = (!self.expiring_changes.is_empty()).then(|| Arc::clone(&self.expiry));
            let tallies = expiry.as_deref().map(ExpiryTallies::lock);
            let applied = self.store.apply_counted(batch, counts, !std::mem::take(&mut self.waited));
            if let Some(mut tallies) = tallies {
                // No lane has reported the rows that a data file has lost.
                if !tallies.is_empty() && !self.store.gaps().is_empty() {
                    tallies.values_mut().for_each(|tally| tally.is_suspect = true);
                }
                self.expiring_changes
                    .drain(..)
                    .for_each(|change| change.report(&mut tallies, &self.services, self.shards));
            }
            self.totals.clear();
            // Announce timers only after their entries are readable. If the batch failed, the lookup finds nothing.
            self.wakes.drain(..).for_each(|(wake, position, ms)| wake.note(position, ms));
            match applied {
                Ok(lsn) => {
                    self.last = lsn;
                    self.syncs.extend(sync.map(|sync| (lsn, sync)));
                    self.audience.tell(self.staged.iter());
                    self.followers.tell(self.staged.keys(), &self.sums);
                    self.marks.applied(&mut self.marked);
                    answers
                        .iter_mut()
                        .filter(|(_, outcome)| outcome.is_ok())
                        .for_each(|(reply, _)| reply.accept());
                    // Replies wait until the batch is durable, or a power failure could undo an acknowledged write.
                    self.waiting.push_back((lsn, answers));
                    self.release();
                }
                Err(error) => {
                    for (reply, _) in answers {
                        reply.send(Err(Failure::because(FailureCode::StoreFailed, &error)));
                    }
                }
            }
            self.sums.clear();
            self.marked.clear();
            self.staged.clear();
        }
        // An idle lane must not keep its last row.
        self.expiring_row = None;
        while let Some((rows, bytes_max)) = self.parked.next_load() {
            let read = self.store.read_bounded(rows.clone(), bytes_max);
            let wait = self.waits.begin(WaitKind::DiskRead);
            self.loads.push(Box::pin(async move {
                let _wait = wait;
                Loaded::Rows { rows, values: read.await }
            }));
        }
    }

    /// Sends the replies whose batches are durable.
    pub(crate) fn release(&mut self) {
        let progress = self.progress.borrow_and_update().clone();
        self.syncs.drain(..self.syncs.partition_point(|(lsn, _)| *lsn <= progress.durable));
        while self.waiting.front().is_some_and(|(lsn, _)| *lsn <= progress.durable) {
            for (reply, outcome) in self.waiting.pop_front().into_iter().flat_map(|(_, answers)| answers) {
                reply.send(outcome);
            }
        }
        if let Some(error) = progress.failed {
            self.fail(&error);
        }
    }

    pub(crate) fn fail(&mut self, error: &StoreError) {
        self.syncs.clear();
        for (reply, _) in self.waiting.drain(..).flat_map(|(_, answers)| answers) {
            reply.send(Err(Failure::because(FailureCode::StoreFailed, error)));
        }
    }
}
