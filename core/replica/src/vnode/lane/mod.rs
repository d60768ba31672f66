//! Lanes. Each owns many vnodes and drains its mailbox in batches, on a thread or as a task ([`LaneHost`]).
//!
//! A batch is written atomically, and its replies are sent once it is durable, while the lane continues with the next.
//! Requests can also get an early acknowledgement once the batch is in memory. A lane never blocks on the disk: a job
//! whose row is not cached is parked until it is loaded, and jobs on other keys overtake it. Jobs on one key keep their
//! order.
//!
//! Invariant: exactly one lane accesses the rows of a partition of a service, so a row that it has read stays current
//! until it writes that row.

pub mod batch;
mod charging;
pub mod context;
pub(super) mod dedup;
pub(super) mod expiring_cache;
pub(super) mod host;
pub mod job;
pub(super) mod key_rows;
pub(super) mod mailbox;
pub(super) mod open_vnodes;
pub(super) mod parked;

use super::{
    ctx::{Call, Content},
    delta::journal::Journals,
    fetch::{self, FetchOptions, FetchedRow},
    garbage::settled::LatelySettled,
    handle::Storage,
    load::waits::{WaitKind, Waits},
    marks::Mark,
    schema::former,
    work::{Handled, Incoming, copies, marks::KeyMarks},
};
use crate::{
    env::BoxFuture,
    reply::{Failure, FailureCode, Outcome},
    store::{StoreError, row::Body},
    topology::Topology,
};
use batch::{Loaded, Side};
use bytes::Bytes;
use context::{LaneContext, NodePhase};
use dedup::DedupCache;
use futures_util::StreamExt;
use host::{LaneHost, YieldPolicy};
use job::{Job, Op};
use key_rows::{KeyRows, Reply, Target, When};
use mailbox::Posted;
use open_vnodes::OpenVnodes;
use parked::LoadedRows;
use rondel_spool::RowBudget;
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The maximum number of jobs in a batch.
const BATCH_JOBS_MAX: usize = 256;
/// How often a lane shrinks its caches.
const TIDY_EVERY: Duration = Duration::from_secs(30);

pub(crate) struct Lane {
    pub(super) context: Arc<LaneContext>,
    /// Dropped before the mailbox, for whose end a stop waits.
    pub(super) vnodes: OpenVnodes,
    jobs: mpsc::Receiver<Posted>,
    waits: Arc<Waits>,
    index: usize,
    phase: NodePhase,
    durable: Side,
    memory: Side,
    pub(super) window: DedupCache,
    pub(super) settled: LatelySettled,
    pub(super) journals: Journals,
    tidy: BoxFuture,
    host: LaneHost,
    yield_policy: YieldPolicy,
    /// The topology when the current jobs were dequeued, or their rows were loaded.
    pub(super) topology: Option<Arc<Topology>>,
}

enum Event {
    Jobs,
    Progress(Storage),
    Loaded(Storage, Loaded),
    Tidy,
    Tick,
    Closed,
}

impl Lane {
    pub(super) fn new(
        context: Arc<LaneContext>,
        jobs: mpsc::Receiver<Posted>,
        waits: Arc<Waits>,
        (host, index): (LaneHost, usize),
    ) -> Self {
        let [durable, memory] =
            [&context.durable, &context.memory].map(|store| Side::new(store, &context, &waits));
        let tidy = context.env.sleep(TIDY_EVERY);
        Self {
            context,
            jobs,
            waits,
            vnodes: OpenVnodes::default(),
            index,
            phase: NodePhase::Starting,
            durable,
            memory,
            window: DedupCache::default(),
            settled: LatelySettled::default(),
            journals: Journals::default(),
            tidy,
            host,
            yield_policy: YieldPolicy::default(),
            topology: None,
        }
    }

    /// Runs until the mailbox is closed and everything taken from it is durable or has failed.
    pub(crate) async fn run(mut self) {
        let mut batch = Vec::with_capacity(BATCH_JOBS_MAX);
        loop {
            match self.next(&mut batch).await {
                Event::Jobs => {
                    let _wait = batch.first().map(|(_, posted)| self.waits.since(WaitKind::Queue, *posted));
                    self.gather(&mut batch).await;
                    self.follow_topology();
                    self.context.env.stand_still().await;
                    self.context.metrics.batch_jobs.record(batch.len() as f64);
                    for (job, _) in batch.drain(..) {
                        self.take(job, None);
                    }
                    // A lane that always has jobs would never see its timer.
                    self.vnodes.tick(&self.context);
                }
                Event::Progress(storage) => self.side(storage).release(),
                Event::Loaded(storage, loaded) => {
                    self.follow_topology();
                    self.context.env.stand_still().await;
                    self.resume(storage, loaded);
                }
                Event::Tidy => self.tidy_up(),
                Event::Tick => {
                    self.follow_topology();
                    self.vnodes.tick(&self.context);
                }
                Event::Closed => return,
            }
            self.durable.submit();
            self.memory.submit();
        }
    }

    async fn next(&mut self, batch: &mut Vec<Posted>) -> Event {
        let (durable, memory) = (&mut self.durable, &mut self.memory);
        let idle = durable.is_idle() && memory.is_idle();
        let room = !durable.parked.is_full() && !memory.parked.is_full();
        let open = room && (!self.jobs.is_closed() || !self.jobs.is_empty());
        let has_ticks = !self.vnodes.ticks.is_empty();
        tokio::select! { biased;
            changed = durable.progress.changed(), if !durable.waiting.is_empty() => {
                if changed.is_err() { durable.fail(&StoreError::Closed); }
                Event::Progress(Storage::Durable)
            }
            changed = memory.progress.changed(), if !memory.waiting.is_empty() => {
                if changed.is_err() { memory.fail(&StoreError::Closed); }
                Event::Progress(Storage::Memory)
            }
            Some(loaded) = durable.loads.next(), if !durable.loads.is_empty() => {
                Event::Loaded(Storage::Durable, loaded)
            }
            Some(loaded) = memory.loads.next(), if !memory.loads.is_empty() => {
                Event::Loaded(Storage::Memory, loaded)
            }
            count = self.jobs.recv_many(batch, BATCH_JOBS_MAX), if open || idle => {
                if count == 0 { Event::Closed } else { Event::Jobs }
            }
            () = &mut self.tidy => Event::Tidy,
            () = self.vnodes.ticks.wait(&self.context.env), if has_ticks => Event::Tick,
        }
    }

    /// Takes the node's current topology, and opens or closes the vnodes that it affects.
    fn follow_topology(&mut self) {
        let current = self.context.topology.borrow().clone();
        let phase = self.context.phase();
        if phase != self.phase || current.as_ref().map(Arc::as_ptr) != self.topology.as_ref().map(Arc::as_ptr)
        {
            self.topology = current;
            self.phase = phase;
            self.review_vnodes();
        }
    }

    pub(super) fn review_vnodes(&mut self) {
        if let Some(topology) = &self.topology {
            self.vnodes.follow(&self.context, topology, self.index);
        }
    }

    fn tidy_up(&mut self) {
        let now = self.context.env.now();
        self.window.tidy_up(now);
        self.settled.tidy_up(now);
        self.journals.tidy_up(now);
        self.vnodes.close_idle(&self.context);
        self.review_vnodes();
        self.tidy = self.context.env.sleep(TIDY_EVERY);
    }

    /// Yields once so that producers can add jobs to this batch, which saves later wakeups.
    async fn gather(&mut self, batch: &mut Vec<Posted>) {
        let jobs = &self.jobs;
        self.host.give_way(&self.context.env, &mut self.yield_policy, batch.len(), || jobs.len()).await;
        while batch.len() < BATCH_JOBS_MAX
            && let Ok(job) = self.jobs.try_recv()
        {
            batch.push(job);
        }
    }

    pub(super) fn side(&mut self, storage: Storage) -> &mut Side {
        match storage {
            Storage::Durable => &mut self.durable,
            Storage::Memory => &mut self.memory,
        }
    }

    /// Runs a job, or parks it until its rows are here. `loaded` is what a load has just brought.
    fn take(&mut self, mut job: Job, loaded: Option<&LoadedRows>) {
        let context = self.context.clone();
        let now = context.env.now();
        if job.deadline <= now {
            job.fail(Failure::new(FailureCode::Expired));
            return;
        }
        if let Op::Coordinate { run, .. } = &job.op
            && let Err(abandoned) = run.sender.check(&context.env, now)
        {
            return job.fail(Failure::because(FailureCode::NotServing, abandoned));
        }

        if matches!(job.op, Op::Wake) {
            return job.reply.send(Ok(Bytes::new()));
        }

        let storage = context.services[job.service].storage;
        let side = self.side(storage);
        if matches!(job.op, Op::Pass) {
            side.answer(job.reply, Ok(Bytes::new()), false);
            return;
        }
        if side.parked.holds(&job.at) {
            side.park(job);
            return;
        }

        let rows = side.rows_of(&job, loaded.map(|loaded| &loaded.values));
        let row_bytes = match &rows {
            Some(([row, _], _)) => row.as_ref().map_or(0, Bytes::len),
            None => loaded.map_or(0, |loaded| loaded.skipped_bytes(&job)),
        };
        let bytes = job.op.bytes() + row_bytes;
        if bytes > RowBudget::SMALL_BYTES {
            let Some(charged) = self.charge(job, row_bytes) else { return };
            job = charged;
        }

        match rows {
            Some((rows, trusted)) => self.host.run(bytes, || self.run_job(job, rows, trusted)),
            None => self.side(storage).park(job),
        }
    }

    /// Runs a job on its row. `other` is any of the hints and marks that the job loads. A `trusted` row came from
    /// memory, which holds only verified rows.
    fn run_job(&mut self, mut job: Job, [row, other]: [Option<Bytes>; 2], trusted: bool) {
        let (context, topology) = (self.context.clone(), self.topology.clone());
        let service = &context.services[job.service];
        if let Some(topology) = &topology {
            // The ring may have been split since the job was admitted.
            job.partition = topology.partition(job.at.position);
        }
        if let Err(failure) = self.fence(&job) {
            return job.fail(failure);
        }
        // Reads and garbage collection ask only the listed nodes, and would overlook a row or hint stored elsewhere.
        if let Some(topology) = topology.as_deref().filter(|topology| !topology.is_listed(job.partition))
            && job.op.may_add_rows(row.is_some())
        {
            let refusal = job.fence.unlisted(topology, job.partition);
            return job.fail(refusal);
        }
        if service.holds_registers() && !job.op.suits_registers() {
            return job
                .fail(Failure::because(FailureCode::Unsupported, "registers change only through Paxos"));
        }
        if let Op::RemoveHint { expected } = &job.op {
            // A hint that has changed since its delivery stands for a newer write, which the owner still lacks.
            let removed = row.is_some_and(|row| row == *expected);
            if removed {
                self.side(service.storage).stage(job.at.clone(), None);
            }
            // Don't wait for a sync: a hint that reappears after a crash is just delivered again.
            return job.reply.send(Ok(Reply::yes_or_no(removed).body));
        }
        if let Op::ClearMark { version, .. } = job.op {
            // A receipt clears only its own version, or a later write would never be delivered.
            if row.is_some_and(|mark| Mark::decode(&mark).version == version) {
                self.durable.stage_mark(job.at, None);
            }
            // Don't wait for a sync: a mark that reappears after a crash at worst repeats a delivery.
            return job.reply.send(Ok(Bytes::new()));
        }
        if let Op::DeferMark { version, deferral, error, .. } = &job.op {
            let held = row.map(|mark| Mark::decode(&mark)).filter(|mark| mark.version == *version);
            let deferred =
                |mark: Mark| mark.deferred(*deferral, context.env.unix_ms(), context.uptime.now_ms());
            if let Some(mark) = held.and_then(deferred) {
                self.durable.stage_failed_mark(job.at, mark, error);
            }
            // Don't wait for a sync: without its deferral, a change only comes early.
            return job.reply.send(Ok(Bytes::new()));
        }
        let Some(mut family) = self.family(&job, row, trusted) else {
            return job.fail(Failure::because(
                FailureCode::Corrupt,
                "a newer release wrote the row, or its conversion panics",
            ));
        };
        family.is_retained = other.is_some() || (job.op.collects() && !context.marks.are_complete(&job.at));
        let Job { service: index, partition, at, op, fence, request_id, n, deadline, mut reply, mut memory } =
            job;
        let target = Target { service, index, partition, at: &at, n, topology: topology.as_deref() };
        let call = || Call {
            key: &at.key,
            position: at.position,
            partition,
            node: context.node,
            request_id,
            time: context.env.read_clock(),
            n,
            write: false,
            all_upgraded: true,
            stamping: None,
        };
        let mut postponed = None;
        let done = match op {
            Op::Fetch(wanted) => return reply.send(self.fetch(&family, &target, wanted)),
            Op::Register { op, .. } => self.register(&mut family, &target, *op, &mut reply),
            Op::Message { message, body } => {
                match self.message(&mut family, &target, call(), (message, body)) {
                    Handled::Now(done) => done,
                    Handled::Later(work) => {
                        return context.defer((index, Some(message)), work, deadline, reply);
                    }
                }
            }
            Op::Coordinate { run, early, lazy } => {
                let stand_in = run.stand_in;
                let executed = self.coordinate(&mut family, &target, call(), run);
                if fence.slots == 0 && stand_in == 0 && executed.is_ok() {
                    family.beside.extend(target.stray_mark());
                }
                let failed = executed.as_ref().err().cloned();
                // The write may meet its quorum without this node's disk, so it takes the charge along.
                let charge = memory.charge.take();
                postponed = charging::send_unless_large(early, executed, charge, &family);
                failed.map_or_else(|| Ok(Reply::written(Bytes::new(), lazy)), Err)
            }
            Op::Absorb { item, stand_in, lazy, is_repair } => {
                let incoming = Incoming { item, stand_in, lazy, is_repair };
                self.absorb(&mut family, &target, incoming)
            }
            Op::Deltas { interval, stand_in, lazy } => {
                self.absorb_deltas(&mut family, &target, &interval, stand_in, lazy)
            }
            Op::Settle { digest, age, .. } => self.settle(&mut family, &target, digest, age),
            Op::Forget { history } => self.forget(&mut family, &target, history),
            Op::RemoveStray { digest, .. } => Ok(copies::remove_stray(&mut family, &target, digest)),
            Op::SetAside { keep } => Ok(copies::set_aside(&mut family, &target, keep)),
            Op::Lower { digest } => Ok(copies::lower(&mut family, &target, digest)),
            Op::Rewrite { asked_all } => Ok(copies::rewrite(&mut family, asked_all)),
            Op::Sum => Ok(copies::sum(&mut family, &target)),
            Op::Index { stray } => Ok(copies::index(&mut family, stray)),
            Op::Mark { mark, deferral } => Ok(self.marks(&family, &target).mark(mark, deferral)),
            Op::ReportMark { mark, with_item } => {
                self.marks(&family, &target).report(mark, other.as_deref().map(Mark::decode), with_item)
            }
            Op::RemoveHint { .. } | Op::ClearMark { .. } | Op::DeferMark { .. } | Op::Wake | Op::Pass => {
                unreachable!("answered before the row is decoded")
            }
        };
        match done {
            Ok(Reply { body, when }) => {
                let side = self.side(service.storage);
                family.commit(&target, side, &context);
                if let Some(postponed) = postponed {
                    postponed.send(side.staged.get(&at).and_then(Option::as_ref));
                }
                match (when, memory.charge) {
                    (When::Now, _) => reply.send(Ok(body)),
                    (_, None) => side.answer(reply, Ok(body), when == When::Lazy),
                    // Other jobs may be waiting for the memory, so even a lazy write asks for a sync.
                    (_, Some(charge)) => {
                        side.answer(charging::keep_until_reply(charge, reply), Ok(body), false)
                    }
                }
            }
            Err(failure) => reply.send(Err(failure)),
        }
    }

    /// Decodes the state of a job's key. Returns `None` if only a newer release can read the row.
    fn family(&mut self, job: &Job, row: Option<Bytes>, trusted: bool) -> Option<KeyRows> {
        let context = self.context.clone();
        let service = &context.services[job.service];
        self.side(service.storage).begin(&job.at, row.as_ref());
        let mut held = match (&job.op, &row) {
            (Op::Deltas { .. }, Some(row)) => Content::decoded(service.unfolded_row(&job.at, row, trusted)),
            _ => Content::of(service, &job.at, row.as_ref(), trusted),
        };
        if matches!(held, Content::Newer) {
            return None;
        }
        // An incomplete slot matters only to requests for that slot. A hint holder has the items of its hints.
        let as_owner = job.fence.slots != 0 || !matches!(job.op, Op::Fetch(_));
        let arriving =
            as_owner && self.topology.as_ref().is_some_and(|topology| topology.is_arriving(job.partition));
        let in_gap = context.is_gap(service, &job.at) || arriving;
        let is_told = matches!(job.op, Op::Fetch(FetchOptions { heedful: true, .. }) | Op::ReportMark { .. });
        if in_gap && !is_told && !service.holds_registers() {
            held = held.where_rows_are_lacking();
        }
        if matches!(held, Content::Unreadable) {
            context.metrics.unreadable_rows.increment(1);
            tracing::warn!(service = service.name, row = ?job.at, "a row can't be read; a replica will repair it");
        }
        if held.is_partial() && matches!(job.op, Op::Fetch(_)) {
            context.store(service.storage).note_damaged(job.at.clone());
        }
        let mine = match &held {
            Content::Row(row) if row.body != Body::Hole => row.mine,
            // An actor ends with its row. If it continued, its next dot would cover writes that this replica has lost.
            _ => None,
        };
        Some(KeyRows { stored: row, ..KeyRows::found(held, mine, in_gap) })
    }

    fn marks<'a>(&'a mut self, rows: &'a KeyRows, target: &'a Target<'a>) -> KeyMarks<'a> {
        KeyMarks { context: &self.context, side: &mut self.durable, target, rows }
    }

    /// A replica's answer to a read. An unreadable row is not reported as absent, which would count towards a quorum.
    fn fetch(&self, family: &KeyRows, target: &Target<'_>, wanted: FetchOptions) -> Outcome {
        let row = FetchedRow { stored: family.stored.as_ref(), content: &family.held, in_gap: family.in_gap };
        fetch::answer(target.service, target.at, &row, wanted, self.context.lack(wanted, target.at).as_ref())
    }

    /// Repeats the ownership check, since slots may have moved while the job was queued.
    fn fence(&self, job: &Job) -> Result<(), Failure> {
        if let Some(topology) = &self.topology {
            former::fence(&self.context.services, topology, job.service, job.partition)?;
        }
        match &self.topology {
            // The removal requires an unchanged partition version, so that no request starts to rely on the replica
            // meanwhile.
            Some(topology) if matches!(job.op, Op::RemoveStray { .. }) => {
                let stands =
                    topology.ver(job.partition) == job.fence.ver && !topology.is_mine(job.partition, job.n);
                if stands { Ok(()) } else { Err(Failure::new(FailureCode::Stale)) }
            }
            Some(topology) => job.fence.check(topology, job.partition),
            None => Ok(()),
        }
    }

    /// Resumes the jobs that waited for rows or for memory.
    fn resume(&mut self, storage: Storage, loaded: Loaded) {
        let parked = &mut self.side(storage).parked;
        match loaded {
            Loaded::Rows { rows, values: Ok(values) } => {
                let (loaded, jobs) = parked.arrived(&rows, values);
                jobs.into_iter().for_each(|job| self.take(job, Some(&loaded)));
            }
            Loaded::Rows { rows, values: Err(error) } => {
                let jobs = parked.failed(&rows);
                jobs.into_iter().for_each(|job| job.fail(Failure::because(FailureCode::StoreFailed, &error)));
            }
            Loaded::Memory { at, charge } => {
                let mut jobs = parked.released(&[at]);
                if let Some(first) = jobs.first_mut() {
                    first.memory.charge = charge;
                }
                jobs.into_iter().for_each(|job| self.take(job, None));
            }
        }
    }
}
