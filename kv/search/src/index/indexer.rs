//! The indexer of one part: indexes changed rows, verifies cells, merges segments and saves the manifest.

use super::{
    Context, Fault, cell_of,
    files::{Files, Manifest},
    loading::Snapshot,
    merging::Merge,
    segments::{Entry, Location, Segments},
    state::LocalIndex,
    verify,
};
use crate::{
    source::{self, Searchable},
    spec::PartSpec,
};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rondel_core::{
    env::{BoxFuture, give_way},
    local::{Follower as _, LocalRow, LocalRows},
};
use rondel_fulltext::{Row, Schema};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// A new segment ends after this many rows, or once they and their documents fill the memory of a batch.
const SEGMENT_ROWS_MAX: usize = 8_192;
/// How often the segments in memory are written, and the manifest is saved.
const SAVE_PERIOD: Duration = Duration::from_secs(30);
/// How often the sums are checked, which finds rows that were lost or dropped without a report.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// The pause before a merge that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A merge that has ended, with the number and the result of its output.
type Merged = (Arc<Merge>, u64, Result<Option<Entry>, Fault>);

struct Indexer<V: Searchable> {
    context: Arc<Context>,
    rows: LocalRows<V>,
    index: Arc<LocalIndex>,
    stop: oneshot::Receiver<()>,
    files: Files,
    segments: Segments,
    next_number: u64,
    merges: FuturesUnordered<BoxFuture<Merged>>,
    /// The output numbers of the running merge of segments in memory, and of that of files.
    merging: [Option<u64>; 2],
    merge_after: Instant,
    /// The cells whose sums did not add up at the last check, and those whose difference has lasted for two checks.
    mismatches: BTreeMap<u16, u64>,
    suspects: BTreeSet<u16>,
    /// Whether the segments differ from what the manifest lists.
    is_unsaved: bool,
    wants_flush: bool,
}

/// Closes an index to searches when its indexer ends in any way, since it would miss later writes.
struct Closing(Arc<LocalIndex>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.publish(|state| (state.is_open, state.segments) = (false, Arc::new([])));
    }
}

/// Keeps a part equal to the node's rows until `stop` resolves.
pub(crate) async fn maintain<V: Searchable>(
    context: Arc<Context>,
    rows: LocalRows<V>,
    part: Arc<PartSpec>,
    stop: oneshot::Receiver<()>,
) -> Result<(), Fault> {
    let donor = context.registry.donor(&part);
    let borrowed = donor.as_deref().map(Snapshot::borrow);
    // Borrowed files report their corruption to the donor's flag.
    let is_corrupt = donor.map(|donor| donor.is_corrupt.clone()).unwrap_or_default();

    let index = Arc::new(LocalIndex::new(&context.env, part, is_corrupt));
    context.registry.insert(index.clone());
    let _following = rows.follow(index.clone());
    // Declared later, so it is dropped before the index stops following.
    let closing = Closing(index.clone());
    let mut indexer = Indexer {
        files: Files::new(&context, index.part.file_stem(), index.is_corrupt.clone()),
        merge_after: context.env.now(),
        context,
        rows,
        index,
        stop,
        segments: Segments::new(),
        next_number: 0,
        merges: FuturesUnordered::new(),
        merging: [None; 2],
        mismatches: BTreeMap::new(),
        suspects: BTreeSet::new(),
        is_unsaved: false,
        wants_flush: false,
    };
    indexer.open(borrowed).await?;
    let ended = AssertUnwindSafe(indexer.run()).catch_unwind().await;
    let outcome = ended.map(|Err(fault)| match fault {
        Fault::Stopped => Ok(()),
        fault => {
            indexer.index.lock().error = Some(fault.to_string());
            Err(fault)
        }
    });
    drop(closing);
    // A merge can't be cancelled, and must not write a file once the next indexer has begun, even after a panic.
    while indexer.merges.next().await.is_some() {}
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

impl<V: Searchable> Indexer<V> {
    /// Loads what is intact and still valid of the saved index, and finds the cells in which it differs from the rows.
    async fn open(&mut self, borrowed: Option<Snapshot>) -> Result<(), Fault> {
        let (files, part) = (self.files.clone(), self.index.part.clone());
        let saved = self.context.env.block(move || Snapshot::load(&files, &part, borrowed)).await;
        let saved = saved.map_err(io::Error::other)??;
        self.context.metrics.corrupt_segments.increment(saved.corrupt_segments);
        self.next_number = saved.last_number;
        self.is_unsaved = true;
        saved.entries.into_iter().for_each(|entry| self.segments.add(entry));
        let sums = self.rows.sums();
        self.publish();
        self.index.publish(|state| {
            for (cell, saved) in saved.residues {
                let residue = &mut state.residues[usize::from(cell)];
                *residue = residue.wrapping_add(saved);
            }
            match &sums {
                Some(sums) => {
                    state
                        .unverified
                        .extend(verify::mismatches(sums, &state.residues, &self.segments).into_keys());
                    let undigested = (0..=u16::MAX).zip(&sums.undigested).filter(|(_, rows)| **rows != 0);
                    state.unverified.extend(undigested.map(|(cell, _)| cell));
                }
                None => state.unverified.extend(0..=u16::MAX),
            }
            state.corrupt_segments += saved.corrupt_segments;
            state.is_open = true;
        });
        Ok(())
    }

    async fn run(&mut self) -> Result<Infallible, Fault> {
        let (env, index) = (self.context.env.clone(), self.index.clone());
        let (mut check_at, mut save_at) = (env.now() + CHECK_PERIOD, env.now() + SAVE_PERIOD);
        loop {
            if index.is_corrupt.load(Relaxed) {
                return Err(Fault::Corrupt);
            }
            if env.now() >= check_at {
                self.check().await?;
                check_at = env.now() + CHECK_PERIOD;
            }
            if env.now() >= save_at {
                self.wants_flush = self.segments.memory_bytes() > 0;
                if !self.wants_flush && (self.is_unsaved || index.lock().have_residues_changed) {
                    self.save().await;
                }
                save_at = env.now() + SAVE_PERIOD;
            }
            let has_room = self.segments.memory_bytes() < self.context.limits.unwritten_bytes;
            let mut is_busy = false;
            if has_room {
                if index.due().is_some_and(|due| due <= env.now()) {
                    let batch = index.take();
                    self.reindex(&batch.keys).await?;
                    index.finish(&batch);
                }
                is_busy = self.verify().await?;
            }
            self.start_merges();
            let wake_at = index.due().filter(|_| has_room).map_or(check_at, |due| due.min(check_at));
            tokio::select! {
                biased;
                _ = &mut self.stop => return Err(Fault::Stopped),
                Some(merged) = self.merges.next() => self.finish_merge(merged).await?,
                () = tokio::task::yield_now(), if is_busy => {}
                () = index.wake.notified() => {}
                () = env.sleep_until(wake_at) => {}
            }
        }
    }

    /// Makes the index equal to the current rows of these keys.
    async fn reindex(&mut self, keys: &BTreeSet<Bytes>) -> Result<(), Fault> {
        let (mut added, mut replaced, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut repaired = Vec::new();
        for (count, key) in keys.iter().enumerate() {
            if count % 8 == 7 {
                give_way();
            }
            if count % 64 == 63 {
                // A build must not hold up the generation that searches use, which shares this thread.
                tokio::task::yield_now().await;
            }
            let row = if self.index.follows(key) { self.rows.read(key).await? } else { LocalRow::Absent };
            let indexed = self.segments.find(key)?;
            match row {
                LocalRow::Unreadable => {
                    self.index.lock().unreadable.insert(key.clone(), cell_of(V::position(key).0));
                    continue;
                }
                LocalRow::Item { digest, .. } if indexed.as_ref().is_some_and(|row| row.digest == digest) => {
                }
                LocalRow::Item { item, digest } => {
                    bytes += key.len() + item.as_ref().map_or(0, |item| item.bytes().len());
                    let row = source::row::<V>(&self.index.part, key.clone(), item.as_ref(), digest);
                    bytes += row.documents.iter().map(|(document, _)| document.memory_bytes()).sum::<usize>();
                    added.push(row);
                    replaced.extend(indexed);
                }
                LocalRow::Absent => replaced.extend(indexed),
            }
            repaired.push(key);
            if added.len() >= SEGMENT_ROWS_MAX || bytes >= self.context.limits.batch_bytes {
                self.add(&mut std::mem::take(&mut added), std::mem::take(&mut replaced))?;
                bytes = 0;
                self.wait_for_room().await?;
                // The indexers of all indexes share this thread.
                tokio::task::yield_now().await;
            }
        }
        self.context.env.stand_still().await;
        self.add(&mut added, replaced)?;
        self.index.publish(|state| {
            if !state.unreadable.is_empty() {
                for key in repaired {
                    state.unreadable.remove(key);
                }
            }
        });
        Ok(())
    }

    /// Adds rows in place of others. Searches see both changes at once.
    fn add(&mut self, rows: &mut [Row], replaced: Vec<Location>) -> Result<(), Fault> {
        if rows.is_empty() && replaced.is_empty() {
            return Ok(());
        }
        let mut built = Vec::new();
        build(&self.index.part.schema, rows, &mut built)?;
        replaced.into_iter().for_each(|row| self.segments.delete(row));
        for bytes in built {
            let entry = Entry::in_memory(self.new_number(), bytes)?;
            self.segments.add(entry);
        }
        self.is_unsaved = true;
        self.publish();
        Ok(())
    }

    /// Lets merges run, and waits while the segments in memory are too large.
    async fn wait_for_room(&mut self) -> Result<(), Fault> {
        loop {
            self.start_merges();
            let is_full = self.segments.memory_bytes() >= self.context.limits.unwritten_bytes;
            let merged = match self.merges.next().now_or_never() {
                Some(Some(merged)) => merged,
                _ if !is_full => return Ok(()),
                _ => match self.merges.next().await {
                    Some(merged) => merged,
                    None => tokio::select! {
                        biased;
                        _ = &mut self.stop => return Err(Fault::Stopped),
                        () = self.context.env.sleep_until(self.merge_after) => continue,
                    },
                },
            };
            self.finish_merge(merged).await?;
        }
    }

    /// Compares some unverified or suspect cells with the rows. Returns whether there were any.
    async fn verify(&mut self) -> Result<bool, Fault> {
        let mut cells = {
            let mut state = self.index.lock();
            // A cell that overflows again during the comparison returns to `unverified`.
            state.verifying = std::mem::take(&mut state.unverified);
            state.verifying.clone()
        };
        let is_building = !cells.is_empty();
        if !is_building {
            cells.clone_from(&self.suspects);
        }
        if cells.is_empty() {
            return Ok(false);
        }
        let comparison = verify::compare(&self.rows, &self.index, &self.segments, &cells).await?;
        self.reindex(&comparison.keys).await?;
        self.index.publish(|state| {
            for (cell, residue) in &comparison.residues {
                state.residues[usize::from(*cell)] = *residue;
                state.verifying.remove(cell);
                self.suspects.remove(cell);
            }
            state.have_residues_changed = true;
            state.unverified.append(&mut state.verifying);
            // Saving a finished build spares the next start from repeating it.
            self.wants_flush |= is_building && state.unverified.is_empty();
        });
        Ok(true)
    }

    /// Looks for lasting differences between the sums, and reads the unreadable rows again.
    async fn check(&mut self) -> Result<(), Fault> {
        let (is_verifying, unreadable) = {
            let state = self.index.lock();
            (!state.unverified.is_empty(), state.unreadable.keys().cloned().collect())
        };
        if let Some(sums) = self.rows.sums().filter(|_| !is_verifying) {
            // A write on its way causes a difference too, but not the same one twice.
            let residues = self.index.lock().residues.clone();
            let now = verify::mismatches(&sums, &residues, &self.segments);
            let lasting =
                now.iter().filter(|(cell, difference)| self.mismatches.get(cell) == Some(difference));
            self.suspects.extend(lasting.map(|(cell, _)| *cell));
            self.mismatches = now;
        }
        self.reindex(&unreadable).await
    }

    fn start_merges(&mut self) {
        if self.context.env.now() < self.merge_after {
            return;
        }
        for slot in 0..self.merging.len() {
            let merge = match slot {
                _ if self.merging[slot].is_some() => None,
                0 => Merge::of_memory(self.segments.entries(), std::mem::take(&mut self.wants_flush)),
                _ => Merge::of_files(self.segments.entries(), self.context.limits.merge_bytes),
            };
            let Some(merge) = merge.map(Arc::new) else { continue };
            let (env, files, number) = (self.context.env.clone(), self.files.clone(), self.new_number());
            self.merging[slot] = Some(number);
            self.merges.push(Box::pin(async move {
                let work = merge.clone();
                let output = env.block(move || work.run(&files, number)).await;
                (merge, number, output.unwrap_or_else(|lost| Err(io::Error::other(lost).into())))
            }));
        }
    }

    async fn finish_merge(&mut self, (merge, number, output): Merged) -> Result<(), Fault> {
        self.merging = self.merging.map(|running| running.filter(|running| *running != number));
        match output {
            Ok(output) => {
                self.segments.replace(&merge.inputs, output)?;
                self.publish();
                if merge.writes_file {
                    self.save().await;
                }
            }
            Err(_) if self.index.is_corrupt.load(Relaxed) => return Err(Fault::Corrupt),
            Err(fault) => {
                self.merge_after = self.context.env.now() + RETRY_PAUSE;
                self.wants_flush |= merge.writes_file;
                self.report(Some(&fault));
            }
        }
        Ok(())
    }

    /// Saves the manifest, and removes the files that it no longer lists.
    async fn save(&mut self) {
        let residues = {
            let mut state = self.index.lock();
            state.have_residues_changed = false;
            state.residues.clone()
        };
        let residues = (0..=u16::MAX).zip(residues).filter(|(_, residue)| *residue != 0).collect();
        let (part, files) = (&self.index.part, self.files.clone());
        let manifest = Manifest {
            content: part.content,
            modes: part.selection.modes().0.into_iter().collect(),
            segments: self.segments.listed(),
            residues,
        };
        let kept = manifest.segments.iter().map(|listed| listed.number);
        let kept: BTreeSet<u64> = kept.chain(self.merging.into_iter().flatten()).collect();
        let saved = self
            .context
            .env
            .block(move || files.write_manifest(&manifest).inspect(|()| files.remove_segments_except(&kept)));
        let fault = saved.await.unwrap_or_else(|lost| Err(io::Error::other(lost).into())).err();
        self.is_unsaved = fault.is_some();
        self.report(fault.as_ref());
    }

    /// Shows a fault in the status, or that there is none any more.
    fn report(&self, fault: Option<&Fault>) {
        let error = fault.map(ToString::to_string);
        let previous = std::mem::replace(&mut self.index.lock().error, error.clone());
        if let Some(error) = error.filter(|error| previous.as_ref() != Some(error)) {
            tracing::warn!(index = self.index.part.index, error, "a search index can't be saved");
        }
    }

    fn publish(&self) {
        let current = (self.segments.snapshot(), self.segments.documents());
        self.index.publish(|state| (state.segments, state.documents) = current);
    }

    fn new_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }
}

/// Builds segments for rows: one, unless some row can't be indexed. Bisection finds that row.
fn build(schema: &Schema, rows: &mut [Row], built: &mut Vec<Bytes>) -> Result<(), Fault> {
    if rows.is_empty() {
        return Ok(());
    }
    match (rondel_fulltext::build(schema, rows), rows) {
        (Ok(bytes), _) => built.push(bytes),
        (Err(error), [row]) => {
            tracing::warn!(%error, "a value can't be indexed; `_yz_err:1` finds it");
            source::mark_unreadable(schema, row);
            built.push(rondel_fulltext::build(schema, std::slice::from_ref(row))?);
        }
        (Err(_), rows) => {
            let (first, second) = rows.split_at_mut(rows.len() / 2);
            build(schema, first, built)?;
            build(schema, second, built)?;
        }
    }
    Ok(())
}
