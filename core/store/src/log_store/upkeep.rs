//! Background maintenance between flushes: persists lost ranges, recounts leaf hashes, and converts B-trees.

use super::{Log, full_merge::Initiator, merging::Merges};
use crate::{
    StoreError,
    conversion::{Conversion, ConversionError},
    files::StoreFiles,
    log::io_error,
    memtable::Folded,
    tables::Layout,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

/// The progress of background maintenance.
#[derive(Default)]
pub(super) struct Upkeep {
    conversion: Option<Conversion>,
    /// The next file to recount.
    counting: Option<usize>,
    /// The files whose conversion has failed. The next start or full merge tries again.
    failed_files: BTreeSet<usize>,
    pub(super) merges: Merges,
    pub(super) has_conversion_failed: bool,
    /// The further free space that a conversion waits for.
    pub(super) conversion_lacking_bytes: u64,
    /// Whether a conversion has left small values in the log.
    has_small_values_in_log: bool,
}

impl Upkeep {
    /// Allows conversions again after one has failed.
    pub(super) fn retry_conversions(&mut self) {
        self.failed_files.clear();
    }

    /// Abandons maintenance of a lost file, and returns the state for the caller to drop. Any partial conversion output
    /// is deleted before the next conversion starts.
    pub(super) fn forget(&mut self, number: usize) -> impl Send + use<> {
        self.failed_files.clear();
        self.conversion.take_if(|conversion| conversion.number == number)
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
            || self.count_sums(files, &mut upkeep.counting).await?
            || self.convert(files, upkeep).await?)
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

    /// Performs one step of a conversion.
    async fn convert(&self, files: &mut Arc<StoreFiles>, upkeep: &mut Upkeep) -> Result<bool, StoreError> {
        let Some(mut conversion) = upkeep.conversion.take() else { return self.begin(files, upkeep).await };
        let number = conversion.number;
        let rows_max = files.part_rows();
        let serving = Arc::clone(&self.serving);
        let began = self.serving.env.now();
        let step = move || {
            let more = conversion.copy(rows_max, &serving);
            Ok(more.map(|more| (conversion, more)))
        };
        match self.serving.block(step).await? {
            Ok((conversion, true)) => upkeep.conversion = Some(conversion),
            Ok((conversion, false)) => self.exchange(files, upkeep, conversion).await?,
            Err(error @ StoreError::Damaged(_)) if files.all()[number].is_damaged() => return Err(error),
            Err(error) => self.give_up(files, upkeep, number, &error.into()).await?,
        }
        self.pause(self.serving.env.now() - began, self.room()).await;
        Ok(true)
    }

    /// Starts to convert the first B-tree. Returns whether a conversion has started.
    async fn begin(&self, files: &Arc<StoreFiles>, upkeep: &mut Upkeep) -> Result<bool, StoreError> {
        upkeep.conversion_lacking_bytes = 0;
        let is_due = |number: &usize| {
            files.layout() == Layout::Runs
                && files.all()[*number].layout() != Layout::Runs
                && !upkeep.failed_files.contains(number)
        };
        let Some(number) = (0..files.all().len()).find(is_due) else { return Ok(false) };

        let disk = self.serving.env.disk();
        let of = Arc::clone(files);
        let reserve = self.serving.config.disk_reserve_bytes;
        let memtable_bytes = self.serving.view.memtable_bytes();
        let begin = move || Ok(Conversion::begin(&*disk, &of, number, reserve, memtable_bytes));
        match self.serving.block(begin).await? {
            Ok(conversion) => {
                upkeep.conversion = Some(conversion);
                upkeep.has_conversion_failed = false;
                self.full_merges.note_rewrite_begun(number);
            }
            Err(ConversionError::NoRoom { lacking_bytes }) => upkeep.conversion_lacking_bytes = lacking_bytes,
            Err(error) => self.give_up(files, upkeep, number, &error).await?,
        }
        Ok(upkeep.conversion.is_some())
    }

    /// Replaces the old file with the manifest of its runs.
    async fn exchange(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        conversion: Conversion,
    ) -> Result<(), StoreError> {
        let number = conversion.number;
        upkeep.has_small_values_in_log |= conversion.leaves_small_values();
        let (disk, of) = (self.serving.env.disk(), Arc::clone(files));
        let finished = self.serving.block(move || Ok(conversion.finish(&*disk, &of))).await?;
        let new = match finished {
            Ok(new) => new,
            Err(error) => return self.give_up(files, upkeep, number, &error).await,
        };
        let (before, after) = (files.all()[number].file_bytes(), new.file_bytes());
        let (disk, of, view) = (self.serving.env.disk(), Arc::clone(files), Arc::clone(&self.serving.view));
        // Between the rename and the directory sync, recovery could find either file.
        let exchange = move || {
            let files = of.succeed(&*disk, number, new).map_err(io_error)?;
            view.exchange_tables(files.snapshots()?);
            Ok(files)
        };
        let new = Arc::new(self.serving.block(exchange).await?);

        // Closing a file blocks on the disk.
        let old = std::mem::replace(files, new);
        let close = move || {
            drop(old);
            Ok(())
        };
        self.serving.block(close).await?;

        let counts = &self.serving.counts;
        counts.compactions.fetch_add(1, Relaxed);
        counts.compacted_bytes.fetch_add(before.saturating_sub(after), Relaxed);
        counts.file_bytes.store(files.bytes(), Relaxed);
        self.full_merges.note_rewrite_done(number);
        tracing::info!(number, before, after, "converted a data file to sorted runs");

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
        Ok(())
    }

    /// Applies a flushed memtable to the running conversion's output, which would otherwise bring old rows back.
    pub(super) async fn follow(
        &self,
        files: &Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        moved: &Arc<Folded>,
    ) -> Result<(), StoreError> {
        let Some(mut conversion) = upkeep.conversion.take() else { return Ok(()) };
        let (number, of, moved) = (conversion.number, Arc::clone(files), Arc::clone(moved));
        let follow = move || Ok(conversion.follow(&of, &moved).map(|()| conversion));
        match self.serving.block(follow).await? {
            Ok(conversion) => upkeep.conversion = Some(conversion),
            Err(error) => self.give_up(files, upkeep, number, &error.into()).await?,
        }
        Ok(())
    }

    /// Abandons a conversion. Nothing depends on its output, so the only cost is disk space.
    async fn give_up(
        &self,
        files: &Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        number: usize,
        error: &ConversionError,
    ) -> Result<(), StoreError> {
        tracing::warn!(number, %error, "cannot convert a data file; the next start tries again");
        upkeep.has_conversion_failed = true;
        upkeep.failed_files.insert(number);
        self.full_merges.note_rewrite_failed(number);
        self.remove_unfinished(files, number, || ()).await
    }

    /// Cancels any running conversion when the store closes.
    pub(super) async fn put_down(&self, files: &Arc<StoreFiles>, upkeep: Upkeep) -> Result<(), StoreError> {
        let Some(conversion) = upkeep.conversion else { return Ok(()) };
        // Closing the new file writes to it.
        self.remove_unfinished(files, conversion.number, || drop(conversion)).await
    }

    /// Closes and deletes a partial conversion output.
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
