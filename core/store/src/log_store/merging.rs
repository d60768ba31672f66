//! Schedules the merges of sorted runs, and delays writers when merges fall behind.
//!
//! Each merge step is a task that reads immutable files and writes a new one. The flush task starts the steps and
//! commits their results between flushes, so it remains the only writer of the data files.
//!
//! Merges may use the disk's reserve, since only they free the space of removed rows.

use super::{Log, Taking, idle::Load};
use crate::{
    RunStats, StoreError,
    files::StoreFiles,
    runs::{
        MergeOutput, MergeStep, RunSet,
        policy::{self, MergeGoal},
    },
    space::{WorkRoom, slow_at},
    tables::{Layout, Tables},
};
use parking_lot::MutexGuard;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Beyond this many runs in a data file, merges wait neither for the background rate limit nor for requests.
const URGENT_RUNS: u64 = 20;
const STEPS_AT_ONCE: usize = 2;
const URGENT_STEPS_AT_ONCE: usize = 16;
/// How soon a step that waits for the rate limit notices urgency or a shutdown.
const RECHECK_EVERY: Duration = Duration::from_millis(50);
/// The delay of a client write just before writes are refused.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(250);
/// The files for which a merge of two runs needs free space.
const FILES_PER_MERGE: u64 = 3;

/// The merge steps in progress, by data file.
#[derive(Default)]
pub(super) struct Merges {
    running: BTreeMap<usize, RunningStep>,
    /// No step starts before this time, after one has lacked disk space or file descriptors.
    paused_until: Option<Instant>,
    pub(super) is_blocked: bool,
    /// The further free space with which a blocked merge would start.
    pub(super) lacking_bytes: u64,
}

struct RunningStep {
    file: Arc<Tables>,
    needed_bytes: u64,
    outcome: oneshot::Receiver<Result<MergeOutput, StoreError>>,
}

impl Merges {
    /// Waits for the steps of a closing store, which must not write to the directory of the next one.
    pub(super) async fn join(&mut self) {
        for step in self.running.values_mut() {
            // The next start deletes any output.
            let _ = (&mut step.outcome).await;
        }
    }
}

impl Log {
    /// Commits the merge steps that have finished.
    pub(super) async fn commit_steps(
        &self,
        files: &Arc<StoreFiles>,
        merges: &mut Merges,
    ) -> Result<(), StoreError> {
        for number in 0..files.all().len() {
            let outcome = match merges.running.get_mut(&number).map(|step| step.outcome.try_recv()) {
                None | Some(Err(TryRecvError::Empty)) => continue,
                Some(outcome) => outcome.unwrap_or(Err(StoreError::Stopped)),
            };

            // Salvage may have replaced the data file, and with it the step's inputs.
            let step = merges.running.remove(&number);
            let is_current = step.as_ref().is_some_and(|step| Arc::ptr_eq(&step.file, &files.all()[number]));
            match outcome {
                _ if !is_current => {
                    let files = Arc::clone(files);
                    let discard = move || {
                        // The step may hold the last handle of the replaced file, and closing it blocks.
                        drop(step);
                        Ok(files.remove_unlisted_runs(number)?)
                    };
                    self.serving.block(discard).await?;
                }
                Ok(output) => self.commit_step(files, number, output).await?,
                Err(StoreError::Closed) => {}
                Err(error) if error.is_shortage() => {
                    if !std::mem::replace(&mut merges.is_blocked, true) {
                        tracing::warn!(%error, "cannot merge sorted runs; retrying");
                    }
                    merges.paused_until = Some(self.serving.env.now() + self.serving.config.disk_check_every);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn commit_step(
        &self,
        files: &Arc<StoreFiles>,
        number: usize,
        output: MergeOutput,
    ) -> Result<(), StoreError> {
        let is_last = output.is_last();
        let has_oldest = output.has_oldest;
        let written_bytes: u64 = output.files.iter().map(|file| file.bytes()).sum();
        let before = files.run_bytes();

        let view = Arc::clone(&self.serving.view);
        let committed = Arc::clone(files);
        let commit = move || {
            committed.all()[number].commit_merge(&output)?;
            view.exchange_tables(committed.snapshots()?);
            drop(output);
            committed.run_folder().remove_unread();
            Ok(committed.bytes())
        };
        let file_bytes = self.serving.block(commit).await?;

        let counts = &self.serving.counts;
        counts.file_bytes.store(file_bytes, Relaxed);
        counts.compactions.fetch_add(is_last.into(), Relaxed);
        counts.compacted_bytes.fetch_add(before.saturating_sub(files.run_bytes()), Relaxed);
        self.run_stats().merges += u64::from(is_last);
        self.run_stats().merged_bytes += written_bytes;
        self.count_data(files);
        if is_last && has_oldest {
            self.full_merges.note_rewrite_done(number);
        }
        if self.serving.space.is_full() {
            self.serving.space.refresh().await;
        }
        Ok(())
    }

    /// Starts the merge steps that are due.
    pub(super) async fn start_steps(
        self: &Arc<Self>,
        files: &Arc<StoreFiles>,
        merges: &mut Merges,
    ) -> Result<(), StoreError> {
        if merges.paused_until.is_some_and(|until| until > self.serving.env.now()) {
            return Ok(());
        }

        // Steps start only between flushes, so a store that flushes without a break needs many at once.
        let is_pressed = self.are_merges_urgent() || self.is_flush_due();
        let steps_max = if is_pressed { URGENT_STEPS_AT_ONCE } else { STEPS_AT_ONCE };
        if merges.running.len() >= steps_max {
            return Ok(());
        }

        let goal = self.merge_goal();
        let focus = self.file_to_merge_whole(files);
        let idle_files =
            files.all().iter().enumerate().filter(|(number, _)| !merges.running.contains_key(number));
        let mut due: Vec<_> = idle_files
            .filter_map(|(number, file)| {
                let runs = file.runs()?;
                let goal = if focus == Some(number) { MergeGoal::Everything } else { goal };
                Some((number, policy::next_merge(&runs, goal)?, runs))
            })
            .collect();
        due.sort_by_key(|(number, _, runs)| Reverse((focus == Some(*number), runs.count())));
        merges.is_blocked = false;
        merges.lacking_bytes = 0;
        if due.is_empty() {
            return Ok(());
        }

        let room = self.room_for_merges(files).await?;
        let mut lacking_bytes = u64::MAX;
        for (number, inputs, runs) in due {
            let taken_bytes = merges.running.values().map(|step| step.needed_bytes).sum();
            let file_bytes_max = files.run_folder().file_bytes_max(runs.bytes());
            let wanted_bytes = policy::needed_bytes(&runs, inputs.clone(), file_bytes_max);
            lacking_bytes = lacking_bytes.min(room.lacking_bytes(wanted_bytes));

            if merges.running.len() < steps_max
                && let Some((inputs, needed_bytes)) =
                    policy::fit(&runs, inputs, file_bytes_max, room.bytes().saturating_sub(taken_bytes))
            {
                if inputs.start == 0 {
                    self.full_merges.note_rewrite_begun(number);
                }
                let file = Arc::clone(&files.all()[number]);
                let outcome = self.spawn_step(Arc::clone(&file), runs, inputs);
                merges.running.insert(number, RunningStep { file, needed_bytes, outcome });
            }
        }
        if merges.running.is_empty() {
            merges.is_blocked = true;
            merges.lacking_bytes = lacking_bytes;
        }
        Ok(())
    }

    /// Returns the data file whose runs a full disk or a full merge needs merged, whatever their share of garbage.
    ///
    /// It is one at a time, because each unfinished merge takes space.
    fn file_to_merge_whole(&self, files: &StoreFiles) -> Option<usize> {
        let garbage_bytes = self.run_stats().garbage_bytes;
        let needs_space = self.serving.space.needs_garbage_freed(garbage_bytes);
        if !needs_space && self.full_merges.log_goal().is_none() {
            return None;
        }

        let sets =
            || files.all().iter().enumerate().filter_map(|(number, file)| Some((number, file.runs()?)));
        let chosen = if let Some(unfinished) = sets().find(|(_, runs)| runs.is_merging_oldest()) {
            Some(unfinished)
        } else if needs_space {
            sets().max_by_key(|(_, runs)| runs.garbage_bytes())
        } else {
            let awaited = sets().filter(|(number, _)| self.full_merges.awaits(*number));
            awaited.min_by_key(|(_, runs)| runs.oldest_file_id())
        };
        chosen.map(|(number, _)| number)
    }

    fn merge_goal(&self) -> MergeGoal {
        let garbage_bytes = self.run_stats().garbage_bytes;
        match self.load() {
            _ if self.serving.space.headroom_bytes() <= garbage_bytes => MergeGoal::Space,
            Load::Idle => MergeGoal::Tidiness,
            Load::Busy => MergeGoal::Throughput,
        }
    }

    async fn room_for_merges(&self, files: &Arc<StoreFiles>) -> Result<WorkRoom, StoreError> {
        let disk = self.serving.env.disk();
        let files = Arc::clone(files);
        // If the free space is unknown, a step finds out by writing.
        let free_bytes = self.serving.block(move || Ok(files.free_bytes(&*disk).unwrap_or(u64::MAX))).await?;

        let mut room = self.serving.space.work_room();
        room.free_bytes = free_bytes;
        Ok(room)
    }

    fn spawn_step(
        self: &Arc<Self>,
        file: Arc<Tables>,
        runs: Arc<RunSet>,
        inputs: Range<usize>,
    ) -> oneshot::Receiver<Result<MergeOutput, StoreError>> {
        let (sender, outcome) = oneshot::channel();
        let log = Arc::clone(self);
        // A panic drops the sender, which stops the store.
        self.serving.env.spawn("run-merge", async move {
            let outcome = file.noted(log.run_step(&file, runs, inputs).await);
            // A closing store must hold the last handle of the data file.
            drop(file);
            let _ = sender.send(outcome);
            log.flush.notify_one();
        });
        outcome
    }

    async fn run_step(
        &self,
        file: &Tables,
        runs: Arc<RunSet>,
        inputs: Range<usize>,
    ) -> Result<MergeOutput, StoreError> {
        let shelf = file.shelf().clone();
        let mut step = self.serving.block(move || MergeStep::begin(&shelf, &runs, inputs)).await?;
        let slice_bytes = self.serving.config.log.flush_slice_bytes;
        while !step.is_complete() {
            let yields = !self.are_merges_urgent();
            let is_open = self.serving.view.taking() == Taking::Yes;
            // Dropping the step deletes its file, which blocks.
            let advance = move || match is_open {
                true => step.advance(slice_bytes, yields).map(|bytes| (step, bytes)),
                false => Err(StoreError::Closed),
            };
            let read_bytes;
            (step, read_bytes) = self.serving.block(advance).await?;
            self.pace_merge(read_bytes).await;
        }
        self.serving.block(move || step.finish()).await
    }

    /// Waits for the background rate limit. Urgent merges are not charged, or their debt would stop handoff for long.
    async fn pace_merge(&self, bytes: u64) {
        let may_wait = || {
            !self.are_merges_urgent()
                && !self.serving.space.is_full()
                && self.serving.view.taking() == Taking::Yes
        };
        let env = &self.serving.env;
        let mut paid = std::pin::pin!(self.serving.config.background.take(env, bytes));
        while may_wait() && env.timeout(RECHECK_EVERY, &mut paid).await.is_err() {}
    }

    fn are_merges_urgent(&self) -> bool {
        self.runs_max.load(Relaxed) > URGENT_RUNS
    }

    /// Updates what depends on the current runs.
    pub(super) fn count_runs(&self, files: &StoreFiles) {
        let sets: Vec<_> = files.all().iter().filter_map(|file| file.runs()).collect();
        let run_files = || sets.iter().flat_map(|runs| runs.files());
        let mut stats = self.run_stats();
        stats.runs_max = sets.iter().map(|runs| runs.count()).max().unwrap_or(0);
        stats.run_files = run_files().count() as u64;
        stats.garbage_bytes = sets.iter().map(|runs| runs.garbage_bytes()).sum();
        stats.index_bytes = run_files().map(|file| file.index_memory_bytes()).sum();
        stats.btree_files = (files.all().len() - sets.len()) as u64;
        stats.is_converting = stats.btree_files > 0 && files.layout() == Layout::Runs;
        self.runs_max.store(stats.runs_max, Relaxed);
        drop(stats);
        *self.layouts.lock() = files.all().iter().map(|file| file.layout()).collect();

        // The configured reserve covers the merges of files of the smallest size.
        let folder = files.run_folder();
        let largest_bytes = sets.iter().map(|runs| runs.bytes()).max().unwrap_or(0);
        let growth_bytes = folder.file_bytes_max(largest_bytes) - folder.file_bytes_max(0);
        self.serving.space.reserve_for_merges(FILES_PER_MERGE * growth_bytes);
    }

    pub(super) fn run_stats(&self) -> MutexGuard<'_, RunStats> {
        self.run_stats.lock()
    }

    /// Returns the delay that lets writers settle at the rate which flushes and merges sustain.
    pub(super) fn write_delay(&self) -> Duration {
        let backlog_bytes_max = self.serving.config.backlog_bytes_max;
        let of_runs = delay(self.runs_max.load(Relaxed), RunStats::SLOW_RUNS..RunStats::FULL_RUNS);
        let of_memory =
            delay(self.serving.view.memtable_bytes(), slow_at(backlog_bytes_max)..backlog_bytes_max);
        of_runs.max(of_memory)
    }
}

/// Returns a delay that grows quadratically as `level` passes through `throttled`.
fn delay(level: u64, throttled: Range<u64>) -> Duration {
    let share =
        level.saturating_sub(throttled.start) as f64 / (throttled.end - throttled.start).max(1) as f64;
    WRITE_DELAY_MAX.mul_f64(share.min(1.0).powi(2))
}
