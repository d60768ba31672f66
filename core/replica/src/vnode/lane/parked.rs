//! Asynchronous row loads, and the jobs that are parked until their rows arrive from disk.
//!
//! Jobs queue in order under their key's row, and one load fetches all rows that a job needs. The lane keeps running
//! during a load, and may write those rows. Such a write is newer than the load's result, so the job sees the write.

use super::job::Job;
use crate::store::{BoundedRow, RowKey};
use bytes::Bytes;
use rondel_spool::RowBudget;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// The maximum rows per load. A single job that needs more still gets one load.
const LOAD_ROWS_MAX: usize = 256;

/// At this many parked jobs a lane stops taking new ones, so that its mailbox fills and applies back-pressure.
const PARKED_JOBS_MAX: usize = 4_096;

/// The current values of loaded rows.
pub(crate) type Fetched = FxHashMap<RowKey, Option<Bytes>>;

/// The result of a load.
#[derive(Default)]
pub(crate) struct LoadedRows {
    pub(crate) values: Fetched,
    /// The sizes of the rows that were too large for their jobs' memory.
    skipped: FxHashMap<RowKey, usize>,
}

impl LoadedRows {
    /// Returns the size of the largest row of a job that the load has skipped, or 0.
    pub(crate) fn skipped_bytes(&self, job: &Job) -> usize {
        job.rows().filter_map(|row| self.skipped.get(row).copied()).max().unwrap_or(0)
    }
}

#[derive(Default)]
pub(crate) struct Parked {
    /// The parked jobs of each row, in arrival order.
    jobs: FxHashMap<RowKey, Vec<Job>>,
    /// The rows to load, grouped by job, and the size up to which they are loaded.
    wanted: VecDeque<(Vec<RowKey>, usize)>,
    loading: FxHashMap<RowKey, Loading>,
    jobs_count: usize,
}

/// A row that is being loaded.
struct Loading {
    loads: usize,
    /// The latest write to the row since the load was requested.
    written: Option<Option<Bytes>>,
}

impl Parked {
    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Returns whether any job is parked on this row.
    pub(crate) fn holds(&self, at: &RowKey) -> bool {
        self.jobs.contains_key(at)
    }

    /// Parks a job. `staged` holds the writes of the current batch.
    pub(crate) fn park(&mut self, job: Job, staged: &Fetched) {
        if !self.holds(&job.at) {
            let rows: Vec<RowKey> = job.rows().cloned().collect();
            for row in &rows {
                let new = || Loading { loads: 0, written: staged.get(row).cloned() };
                self.loading.entry(row.clone()).or_insert_with(new).loads += 1;
            }
            self.wanted.push_back((rows, job.row_bytes_max()));
        }
        self.hold(job);
    }

    /// Parks a job without loading its rows.
    pub(crate) fn hold(&mut self, job: Job) {
        self.jobs.entry(job.at.clone()).or_default().push(job);
        self.jobs_count += 1;
    }

    /// Returns whether the lane should stop taking jobs until some loads complete.
    pub(crate) fn is_full(&self) -> bool {
        self.jobs_count >= PARKED_JOBS_MAX
    }

    /// Notes that a row is written.
    pub(crate) fn written(&mut self, at: &RowKey, value: &Option<Bytes>) {
        if let Some(loading) = self.loading.get_mut(at) {
            loading.written = Some(value.clone());
        }
    }

    /// The rows of the next load and their size limit, if any are wanted. A large row has a load of its own.
    pub(crate) fn next_load(&mut self) -> Option<(Vec<RowKey>, usize)> {
        let (mut rows, bytes_max) = self.wanted.pop_front()?;
        while let Some((more, more_bytes_max)) = self.wanted.front_mut()
            && bytes_max.max(*more_bytes_max) <= RowBudget::SMALL_BYTES
            && rows.len() + more.len() <= LOAD_ROWS_MAX
        {
            rows.append(more);
            self.wanted.pop_front();
        }
        Some((rows, bytes_max))
    }

    /// Completes a load, and returns the rows' current values and the jobs that waited for them.
    pub(crate) fn arrived(&mut self, rows: &[RowKey], values: Vec<BoundedRow>) -> (LoadedRows, Vec<Job>) {
        let mut loaded = LoadedRows::default();
        loaded.values.reserve(rows.len());
        for (row, value) in rows.iter().zip(values) {
            match self.landed(row).map_or(value, BoundedRow::Loaded) {
                BoundedRow::Loaded(value) => drop(loaded.values.insert(row.clone(), value)),
                BoundedRow::TooLarge(bytes) => drop(loaded.skipped.insert(row.clone(), bytes)),
            }
        }
        (loaded, self.released(rows))
    }

    /// Abandons a load, and returns the jobs that waited for it.
    pub(crate) fn failed(&mut self, rows: &[RowKey]) -> Vec<Job> {
        for row in rows {
            self.landed(row);
        }
        self.released(rows)
    }

    /// Ends one load of a row, and returns any write that happened during it.
    fn landed(&mut self, row: &RowKey) -> Option<Option<Bytes>> {
        let loading = self.loading.get_mut(row)?;
        loading.loads -= 1;
        let written = loading.written.clone();
        if loading.loads == 0 {
            self.loading.remove(row);
        }
        written
    }

    /// Returns the jobs that are parked on these rows.
    pub(crate) fn released(&mut self, rows: &[RowKey]) -> Vec<Job> {
        let released: Vec<Job> = rows.iter().filter_map(|row| self.jobs.remove(row)).flatten().collect();
        self.jobs_count -= released.len();
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vnode::fetch::FetchOptions;
    use crate::{
        env::Env,
        reply::ReplyTo,
        ring::{Bits, Partition},
        store::TableId,
        vnode::{fence::Fence, lane::job::Op},
    };
    use rondel_proto::id::{Position, RequestId};

    fn row(key: &'static str) -> RowKey {
        RowKey { table: TableId(1), position: Position(0), key: Bytes::from_static(key.as_bytes()) }
    }

    fn job(env: &Env, at: &'static str, op: Op) -> Job {
        Job {
            service: 0,
            partition: Partition::of(Position(0), Bits::DEFAULT),
            at: row(at),
            op,
            fence: Fence::default(),
            request_id: RequestId::default(),
            n: 3,
            deadline: env.now(),
            reply: ReplyTo::new(drop),
            memory: Default::default(),
        }
    }

    fn value(value: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(value.as_bytes()))
    }

    fn fetch(digest: bool) -> Op {
        Op::Fetch(FetchOptions { digest, outline: false, as_owner: true, heedful: true })
    }

    #[tokio::test]
    async fn what_is_written_while_a_load_is_on_its_way_is_what_the_job_is_given() {
        let (env, mut parked) = (Env::production(), Parked::default());
        parked.park(job(&env, "a", fetch(false)), &Fetched::default());
        let (rows, _) = parked.next_load().unwrap();
        parked.written(&row("a"), &value("newer"));
        parked.written(&row("b"), &value("nobody waits for it"));
        let (fetched, jobs) = parked.arrived(&rows, vec![BoundedRow::Loaded(value("older"))]);
        assert_eq!((fetched.values.len(), jobs.len()), (1, 1));
        assert_eq!(fetched.values[&row("a")], value("newer"));
        assert!(parked.is_empty() && parked.loading.is_empty());
    }

    #[tokio::test]
    async fn what_is_about_to_be_written_when_a_load_is_asked_for_is_newer_too() {
        let (env, mut parked) = (Env::production(), Parked::default());
        let staged = Fetched::from_iter([(row("hint"), value("staged"))]);
        let op = Op::RemoveStray { digest: crate::vnode::Digest(0), hints: vec![row("hint")] };
        parked.park(job(&env, "a", op), &staged);
        let (rows, _) = parked.next_load().unwrap();
        assert_eq!(rows, [row("a"), row("hint")], "all rows of a job come with one load");
        let (fetched, _) = parked.arrived(&rows, [value("a"), None].map(BoundedRow::Loaded).into());
        assert_eq!(fetched.values[&row("hint")], value("staged"));
    }

    #[tokio::test]
    async fn jobs_on_a_row_keep_their_order_and_load_it_once() {
        let (env, mut parked) = (Env::production(), Parked::default());
        for digest in [true, false, true] {
            parked.park(job(&env, "a", fetch(digest)), &Fetched::default());
        }
        parked.park(job(&env, "b", fetch(false)), &Fetched::default());
        let (rows, _) = parked.next_load().unwrap();
        assert_eq!(rows, [row("a"), row("b")]);
        assert_eq!(parked.next_load(), None);
        let digests = |jobs: Vec<Job>| -> Vec<_> {
            jobs.iter().map(|job| matches!(job.op, Op::Fetch(FetchOptions { digest: true, .. }))).collect()
        };
        assert_eq!(digests(parked.failed(&rows)), [true, false, true, false]);
        assert!(parked.loading.is_empty());
    }
}
