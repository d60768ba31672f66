//! Background maintenance between flushes: persists lost ranges, rebuilds Bloom filters, recounts leaf hashes and
//! compacts data files.

use super::{Log, full_merge::Initiator, merging::Merges};
use crate::{
    StoreError,
    compaction::{
        Compaction, CompactionError,
        policy::{FileSize, Policy},
    },
    files::StoreFiles,
    log::io_error,
    memtable::Folded,
    tables::{Layout, Tables},
};
use bytes::Bytes;
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// Keys added per step of a Bloom filter rebuild.
const FILTER_ROWS: usize = 4096;

/// The progress of background maintenance.
#[derive(Default)]
pub(super) struct Upkeep {
    /// The file whose Bloom filter is being rebuilt, and the last key added.
    filling: Option<(Arc<Tables>, Bytes)>,
    compaction: Option<Compaction>,
    /// The next file to recount.
    counting: Option<usize>,
    /// The compaction policy of each file.
    policies: Vec<Policy>,
    pub(super) merges: Merges,
    pub(super) has_conversion_failed: bool,
    /// The further free space that a conversion, or the compaction of a full merge, waits for.
    pub(super) compaction_lacking_bytes: u64,
    /// Whether a conversion has left small values in the log.
    has_small_values_in_log: bool,
}

impl Upkeep {
    /// Allows compactions again after one has failed.
    pub(super) fn retry_compactions(&mut self) {
        if self.policies.iter().any(Policy::is_disabled) {
            self.policies.clear();
        }
    }

    /// Abandons maintenance of a lost file, and returns the state for the caller to drop. Any partial compaction output
    /// is deleted before the next compaction starts.
    pub(super) fn forget(&mut self, number: usize) -> impl Send + use<> {
        self.policies.clear();
        (self.filling.take(), self.compaction.take_if(|compaction| compaction.number == number))
    }
}

impl Log {
    /// Performs one maintenance step, and returns whether there was work. Errors concern the store's live files.
    pub(super) async fn keep_up(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
    ) -> Result<bool, StoreError> {
        Ok(self.note_lost(files).await?
            || self.note_filled(files).await?
            || self.fill_filter(files, &mut upkeep.filling).await?
            || self.count_sums(files, &mut upkeep.counting).await?
            || self.compact(files, upkeep).await?)
    }

    /// Performs one step of a Bloom filter rebuild. Returns whether there was work.
    async fn fill_filter(
        &self,
        files: &StoreFiles,
        filling: &mut Option<(Arc<Tables>, Bytes)>,
    ) -> Result<bool, StoreError> {
        let wanting =
            || files.all().iter().find(|file| file.filter().is_some_and(|filter| filter.is_wanting()));
        let (file, after) = match filling.take() {
            Some((file, after)) => (file, Some(after)),
            None => match wanting() {
                Some(file) => (Arc::clone(file), None),
                None => return Ok(false),
            },
        };
        let began = self.serving.env.now();
        let step = move || {
            let last = file.add_to_filter(after.as_deref(), FILTER_ROWS)?;
            if last.is_none() {
                file.finish_filter()?;
            }
            Ok(last.map(|last| (file, last)))
        };
        *filling = self.serving.block(step).await?;
        self.pause(self.serving.env.now() - began, self.room()).await;
        Ok(true)
    }

    /// Recounts one file's leaf hashes and totals, after each scrubber pass or if they were never counted. Returns
    /// whether there was work.
    async fn count_sums(
        &self,
        files: &Arc<StoreFiles>,
        counting: &mut Option<usize>,
    ) -> Result<bool, StoreError> {
        let asked = || self.serving.recount.swap(false, Relaxed).then_some(0);
        let uncounted = || files.all().iter().position(|file| file.lacks_totals());
        let Some(number) = counting.take().or_else(asked).or_else(uncounted) else { return Ok(false) };
        let Some(file) = files.all().get(number).cloned() else { return Ok(false) };
        *counting = Some(number + 1);
        let (of, view) = (Arc::clone(files), Arc::clone(&self.serving.view));
        let began = self.serving.env.now();
        let count = move || {
            let recounted = file.recount()?;
            if recounted.are_new {
                view.exchange_tables(of.snapshots()?);
            }
            Ok(recounted.were_wrong)
        };
        if self.serving.block(count).await? {
            tracing::error!(
                number,
                "corrected wrong hashes or totals in a data file; the disk may be failing"
            );
        }
        self.pause(self.serving.env.now() - began, self.room()).await;
        Ok(true)
    }

    /// Performs one step of a compaction.
    async fn compact(&self, files: &mut Arc<StoreFiles>, upkeep: &mut Upkeep) -> Result<bool, StoreError> {
        upkeep
            .policies
            .resize(files.all().len(), Policy::new(self.serving.config.log.compact_file_bytes_min));
        let Some(mut compaction) = upkeep.compaction.take() else { return self.begin(files, upkeep).await };
        let number = compaction.number;
        let rows_max = files.part_rows();
        let serving = Arc::clone(&self.serving);
        let began = self.serving.env.now();
        let step = move || {
            let more = compaction.copy(rows_max, &serving);
            Ok(more.map(|more| (compaction, more)))
        };
        match self.serving.block(step).await? {
            Ok((compaction, true)) => upkeep.compaction = Some(compaction),
            Ok((compaction, false)) => self.exchange(files, upkeep, compaction).await?,
            Err(error @ StoreError::Damaged(_)) if files.all()[number].is_damaged() => return Err(error),
            Err(error) => self.give_up(files, upkeep, number, &error.into()).await?,
        }
        self.pause(self.serving.env.now() - began, self.room()).await;
        Ok(true)
    }

    /// Starts compacting the first eligible file. Returns whether a compaction started.
    async fn begin(&self, files: &Arc<StoreFiles>, upkeep: &mut Upkeep) -> Result<bool, StoreError> {
        upkeep.compaction_lacking_bytes = 0;
        let load = self.load();
        let is_due = |(number, (policy, file)): (usize, (&mut Policy, &Arc<Tables>))| {
            let size = |live_bytes| FileSize { file_bytes: file.file_bytes(), live_bytes };
            let is_needed = file.layout() != files.layout() || self.full_merges.awaits(number);
            file.layout() != Layout::Runs
                && (is_needed && !policy.is_disabled()
                    || file.live_bytes().is_some_and(|live_bytes| policy.is_due(size(live_bytes), load)))
        };
        let Some(number) = upkeep.policies.iter_mut().zip(files.all()).enumerate().position(is_due) else {
            return Ok(false);
        };

        let disk = self.serving.env.disk();
        let of = Arc::clone(files);
        let reserve = self.serving.config.disk_reserve_bytes;
        let memtable_bytes = self.serving.view.memtable_bytes();
        let begin = move || Ok(Compaction::begin(&*disk, &of, number, reserve, memtable_bytes));
        match self.serving.block(begin).await? {
            Ok(compaction) => {
                upkeep.compaction = Some(compaction);
                upkeep.has_conversion_failed = false;
                self.full_merges.note_rewrite_begun(number);
            }
            Err(CompactionError::NoRoom { lacking_bytes }) => {
                if files.layout() == Layout::Runs || self.full_merges.awaits(number) {
                    upkeep.compaction_lacking_bytes = lacking_bytes;
                }
            }
            Err(error) => self.give_up(files, upkeep, number, &error).await?,
        }
        Ok(upkeep.compaction.is_some())
    }

    /// Replaces the old file with the compacted one.
    async fn exchange(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        compaction: Compaction,
    ) -> Result<(), StoreError> {
        let number = compaction.number;
        upkeep.has_small_values_in_log |= compaction.leaves_small_values();
        let (disk, of) = (self.serving.env.disk(), Arc::clone(files));
        let finished = self.serving.block(move || Ok(compaction.finish(&*disk, &of))).await?;
        let new = match finished {
            Ok(new) => new,
            Err(error) => return self.give_up(files, upkeep, number, &error).await,
        };
        let converts = files.all()[number].layout() != new.layout();
        let (before, after) = (files.all()[number].file_bytes(), new.file_bytes());
        let (disk, of, view) = (self.serving.env.disk(), Arc::clone(files), Arc::clone(&self.serving.view));
        // Between the rename and the directory sync, recovery could find either file.
        let exchange = move || {
            let files = of.succeed(&*disk, number, new).map_err(io_error)?;
            view.exchange_tables(files.snapshots()?);
            Ok(files)
        };
        *files = Arc::new(self.serving.block(exchange).await?);
        let live_bytes = files.all()[number].live_bytes().unwrap_or(0);
        upkeep.policies[number].note_compacted(FileSize { file_bytes: after, live_bytes });
        let counts = &self.serving.counts;
        counts.compactions.fetch_add(1, Relaxed);
        counts.compacted_bytes.fetch_add(before.saturating_sub(after), Relaxed);
        counts.file_bytes.store(files.bytes(), Relaxed);
        self.full_merges.note_rewrite_done(number);
        tracing::info!(number, before, after, "compacted a data file");
        if converts && files.all().iter().all(|file| file.layout() == Layout::Blocks) {
            tracing::info!("all data files are compressed");
        }
        if files.layout() == Layout::Runs {
            // Small values have left the log, and without writes no flush would free their segments.
            let live = files.live_values();
            self.collector.converted(live.clone());
            self.trim(0, live).await?;
            self.count_data(files);
            if self.run_stats().btree_files == 0 {
                tracing::info!("all data files have sorted runs");
                // Collection now moves small values into the runs, and frees each segment as it goes.
                if upkeep.has_small_values_in_log {
                    self.request_full_merge(Initiator::Store);
                }
            }
        }
        Ok(())
    }

    /// Applies a flushed memtable to the running compaction's output, which would otherwise bring old rows back.
    pub(super) async fn follow(
        &self,
        files: &Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        moved: &Arc<Folded>,
    ) -> Result<(), StoreError> {
        let Some(mut compaction) = upkeep.compaction.take() else { return Ok(()) };
        let (number, of, moved) = (compaction.number, Arc::clone(files), Arc::clone(moved));
        let follow = move || Ok(compaction.follow(&of, &moved).map(|()| compaction));
        match self.serving.block(follow).await? {
            Ok(compaction) => upkeep.compaction = Some(compaction),
            Err(error) => self.give_up(files, upkeep, number, &error.into()).await?,
        }
        Ok(())
    }

    /// Abandons a compaction. Nothing depends on its output, so the only cost is disk space.
    async fn give_up(
        &self,
        files: &Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        number: usize,
        error: &CompactionError,
    ) -> Result<(), StoreError> {
        tracing::warn!(number, %error, "cannot compact a data file; the next start tries again");
        upkeep.has_conversion_failed = files.layout() == Layout::Runs;
        self.full_merges.note_rewrite_failed(number);
        // The policies are reset when another file is lost, which can happen during a compaction.
        if let Some(policy) = upkeep.policies.get_mut(number) {
            policy.disable();
        }
        self.remove_unfinished(files, number, || ()).await
    }

    /// Cancels any running compaction when the store closes.
    pub(super) async fn put_down(&self, files: &Arc<StoreFiles>, upkeep: Upkeep) -> Result<(), StoreError> {
        let Some(compaction) = upkeep.compaction else { return Ok(()) };
        // Closing the new file writes to it.
        self.remove_unfinished(files, compaction.number, || drop(compaction)).await
    }

    /// Closes and deletes a partial compaction output.
    async fn remove_unfinished(
        &self,
        files: &Arc<StoreFiles>,
        number: usize,
        close: impl FnOnce() + Send + 'static,
    ) -> Result<(), StoreError> {
        let (disk, of) = (self.serving.env.disk(), Arc::clone(files));
        let remove = move || {
            close();
            Ok(of.remove_unfinished(&*disk, number).and_then(|()| of.remove_unlisted_runs(number)))
        };
        if let Err(error) = self.serving.block(remove).await? {
            tracing::warn!(%error, "cannot remove the partial new file; the next start tries again");
        }
        Ok(())
    }
}
