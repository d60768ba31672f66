//! Polls of the voters' clocks, which drive the node's [`Timekeeper`].
//!
//! Every change is published to the node's [`Env`], where requests read the time without a lock.

use crate::{
    cluster_time::{ClockSample, OffsetRange, TimeRecord, Timekeeper},
    consensus::VOTERS_MAX,
    env::{Backoff, ClockOffsets, Env},
    node::{
        ChangeError, Node, NodeState, Operator,
        lifecycle::{life::MEETING_STEP, uptime},
    },
    reply::FailureCode,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use rondel_proto::{id::NodeId, message, wire};
use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicI64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::Duration,
};

/// The interval between polls while all is well.
const POLL_INTERVAL_MS: u64 = 10_000;
/// A short confirmation period shortens the interval, so that it has this many polls.
const POLLS_PER_PERIOD_MIN: u64 = 4;
/// How often the node looks for a jump of its wall clock. Also the first pause after an inconclusive poll.
const TICK_MS: u64 = 250;
/// A longer pause between two polls is a suspension of the machine.
const SUSPENSION_MIN_MS: u64 = 60_000;
/// Fewer voters can't outvote a wrong clock, so other members are polled too.
const VOTERS_MIN: usize = 3;
/// An operator's clock must be this close to the cluster's to confirm it.
const WITNESS_ERROR_MAX_MS: u64 = 60_000;

/// Has a member believe its agreed time, if that is close to `unix_ms`. The reply says whether it did.
#[message(id = 131, reply = bool, crate = rondel_proto, released = none)]
pub(crate) struct ConfirmTime {
    unix_ms: u64,
}

/// Asks a member for its clocks.
#[message(id = 130, reply = TimeReport, crate = rondel_proto, released = none)]
pub(crate) struct AskTime {}

/// A member's clocks, in Unix milliseconds.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct TimeReport {
    wall_ms: u64,
    steady_ms: Option<u64>,
    floor_ms: Option<u64>,
}

/// The node's part in cluster time.
pub(crate) struct NodeTime {
    env: Env,
    keeper: Mutex<Timekeeper>,
    poll_interval_ms: u64,
    /// Setting it releases the clock offsets of the poll, which a starting node acquires before it serves.
    has_heard_majority: AtomicBool,
    /// The least lag of steady time since the node started. An outage before that start can explain this much.
    outage_ms: AtomicI64,
}

impl NodeTime {
    /// Resumes from a store's record, and makes `env` show cluster time.
    pub(crate) fn resume(env: &Env, record: TimeRecord, confirmed_after: Duration) -> Self {
        let confirmed_after_ms = u64::try_from(confirmed_after.as_millis()).unwrap_or(u64::MAX);
        let shift = offset_of(record.uptime_ms, env.boot_ms());
        let floor = record.floor.map(|floor| floor.saturating_add(shift));
        let keeper =
            Timekeeper::new(wall_offset(env), record.steady.rebased(shift), floor, confirmed_after_ms);
        env.set_clock_offsets(keeper.offsets());

        Self {
            env: env.clone(),
            keeper: Mutex::new(keeper),
            poll_interval_ms: (confirmed_after_ms / POLLS_PER_PERIOD_MIN).clamp(TICK_MS, POLL_INTERVAL_MS),
            has_heard_majority: AtomicBool::new(false),
            outage_ms: AtomicI64::new(i64::MAX),
        }
    }

    pub(crate) fn to_record(&self, uptime_ms: u64) -> TimeRecord {
        let shift = -offset_of(uptime_ms, self.env.boot_ms());
        let keeper = self.keeper.lock();
        let floor = keeper.floor().map(|floor| floor.saturating_add(shift));
        TimeRecord { uptime_ms, steady: keeper.steady().rebased(shift), floor }
    }

    pub(crate) fn report(&self) -> TimeReport {
        let unix_ms = |offset: i64| u64::try_from(offset.saturating_add(self.env.boot_ms())).unwrap_or(0);
        let keeper = self.keeper.lock();
        TimeReport {
            wall_ms: self.env.wall_ms(),
            steady_ms: keeper.steady().offset().map(unix_ms),
            floor_ms: keeper.floor().map(unix_ms),
        }
    }

    /// Whether a poll has succeeded since the node started.
    pub(crate) fn has_heard_majority(&self) -> bool {
        self.has_heard_majority.load(Acquire)
    }

    /// Returns how far agreed time is ahead of steady time, or 0 while the node does not know.
    pub(crate) fn unconfirmed_ms(&self) -> i64 {
        let keeper = self.keeper.lock();
        let steady = keeper.steady().offset().filter(|_| self.has_heard_majority());
        steady.map_or(0, |steady| keeper.agreed().saturating_sub(steady))
    }

    /// Returns the part of [`Self::unconfirmed_ms`] that no outage explains.
    pub(crate) fn jump_ms(&self) -> i64 {
        let unconfirmed_ms = self.unconfirmed_ms();
        unconfirmed_ms - unconfirmed_ms.clamp(0, self.outage_ms.load(Relaxed))
    }

    fn note_successful_poll(&self) {
        self.has_heard_majority.store(true, Release);

        // Clocks that have jumped back hide the lag.
        let lag_ms = self.unconfirmed_ms();
        if lag_ms > 0 || is_close(lag_ms, 0) {
            self.outage_ms.fetch_min(lag_ms.max(0), Relaxed);
        }
    }

    fn steady_offset(&self) -> Option<i64> {
        self.keeper.lock().steady().offset()
    }

    fn is_wall_clock_agreed(&self) -> bool {
        is_close(self.keeper.lock().agreed(), wall_offset(&self.env))
    }

    fn update<T>(&self, step: impl FnOnce(&mut Timekeeper) -> T) -> T {
        let mut keeper = self.keeper.lock();
        let result = step(&mut keeper);
        self.env.set_clock_offsets(keeper.offsets());
        result
    }
}

impl Operator<'_> {
    /// Declares that the time is `unix_ms`, so that the cluster believes its clocks at once after an outage or a jump ahead. It
    /// then deletes all data that has expired by them.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] if the cluster's time differs by over a minute; `Undecided` if most voters do not confirm it.
    pub async fn confirm_time(self, unix_ms: u64) -> Result<(), ChangeError> {
        let node = self.0;
        let request = ConfirmTime { unix_ms };
        if !node.confirm_time(&request) {
            let why = "the members' clocks disagree with each other, or by over a minute with yours: correct them first";
            return Err(ChangeError::Refused(why.into()));
        }

        // The other members catch up with a majority of these.
        let sources = node.time_sources();
        let (answers, _) = node.poll_others(&request).await;
        let has_confirmed =
            |source: &&NodeId| **source == node.shared.me || answers.contains(&(**source, true));
        match sources.iter().filter(has_confirmed).count() * 2 > sources.len() {
            true => Ok(()),
            false => Err(ChangeError::Undecided("most voters are down, or run an earlier release".into())),
        }
    }
}

impl Node {
    pub(in crate::node) fn confirm_time(&self, request: &ConfirmTime) -> bool {
        let told = offset_of(request.unix_ms, self.shared.env.boot_ms());
        let is_confirmed = self
            .time
            .update(|keeper| keeper.agreed().abs_diff(told) <= WITNESS_ERROR_MAX_MS && keeper.confirm());

        if is_confirmed && self.life.works() {
            uptime::keep(self);
        }
        is_confirmed
    }

    /// Polls the voters' clocks until the node stops.
    pub(crate) async fn run_time_polls(self: Arc<Self>) {
        // Until the cluster is formed, its founder's clock would be a majority.
        if self.shared.topologies().wait_for(Option::is_some).await.is_err() {
            return;
        }

        let env = &self.shared.env;
        let interval_ms = self.time.poll_interval_ms;
        let mut polled_at = env.boot_ms();
        let interval = Duration::from_millis(interval_ms);
        let mut backoff = Backoff::new(Duration::from_millis(TICK_MS), interval);
        loop {
            let wall = wall_offset(env);
            let previous = std::mem::replace(&mut polled_at, env.boot_ms());
            // Otherwise a crash would take the whole suspension off steady time.
            if polled_at.abs_diff(previous) > SUSPENSION_MIN_MS && self.shared.topology_for_requests().is_ok()
            {
                uptime::keep(&self);
            }

            // A stall or a suspension confirms nothing.
            let range = self.poll_clocks(polled_at.abs_diff(previous).min(interval_ms)).await;
            self.clock.check_horizon(env.unix_ms());

            if range.is_none() && matches!(self.shared.state(), NodeState::Meeting { .. }) {
                env.sleep(MEETING_STEP).await;
                continue;
            }

            // If this node's clock has jumped, the others may be about to.
            let is_conclusive = range.is_some_and(OffsetRange::is_narrow) && self.time.is_wall_clock_agreed();
            let pause = if is_conclusive { interval } else { backoff.next_pause() };
            let has_jumped = || !is_close(wall, wall_offset(env));
            while Duration::from_millis(env.boot_ms().abs_diff(polled_at)) < pause && !has_jumped() {
                env.sleep_to_tick(Duration::from_millis(TICK_MS)).await;
            }
            if is_conclusive || has_jumped() {
                backoff.reset();
            }
        }
    }

    /// Runs one poll. See [`Timekeeper::finish_poll`].
    async fn poll_clocks(&self, interval_ms: u64) -> Option<OffsetRange> {
        let sources = self.time_sources();
        let had_steady_time = self.time.steady_offset().is_some();

        let mut replies: FuturesUnordered<_> =
            sources.iter().map(|source| self.sample_clock(*source)).collect();
        let mut samples = Vec::new();
        while let Some(reply) = replies.next().await {
            samples.extend(reply);
            // A voter that is down must not delay what the others agree on.
            let range = self.time.update(|keeper| keeper.observe(&samples, sources.len()));
            self.time.has_heard_majority.fetch_or(range.is_some_and(OffsetRange::is_narrow), Release);
        }

        let range = self.time.update(|keeper| keeper.finish_poll(&samples, sources.len(), interval_ms))?;
        self.time.note_successful_poll();

        // A new store saves its steady time at once. After a restart, a write this early could mask a rollback.
        if !had_steady_time && self.data.boot_number() == 1 {
            uptime::keep(self);
        }
        Some(range)
    }

    fn time_sources(&self) -> Vec<NodeId> {
        let members = self.members.borrow();
        let mut sources = members.voters.clone();
        if sources.len() < VOTERS_MIN {
            let all = members.members.iter().map(|member| member.node);
            sources.extend(all.filter(|node| !members.voters.contains(node)));
            sources.truncate(VOTERS_MAX);
        }
        sources
    }

    async fn sample_clock(&self, source: NodeId) -> Option<ClockSample> {
        let sent = self.shared.env.boot_ms();
        let report = self.ask_time(source).await?;
        // Rounded up, so that nodes can't raise each other's steady time by rounding errors.
        let received = self.shared.env.boot_ms() + 1;

        Some(ClockSample {
            wall: OffsetRange {
                low: offset_of(report.wall_ms, received),
                high: offset_of(report.wall_ms, sent),
            },
            steady: report.steady_ms.map(|steady_ms| offset_of(steady_ms, received)),
            floor: report.floor_ms.map(|floor_ms| offset_of(floor_ms, received)),
        })
    }

    async fn ask_time(&self, source: NodeId) -> Option<TimeReport> {
        if source == self.shared.me {
            return Some(self.time.report());
        }

        match self.ask(source, &AskTime {}).await {
            // Earlier releases show their wall clock only in gossip.
            Err(failure) if failure.code == FailureCode::Unsupported => {
                let answer = self.ask(source, &self.health.digest()).await.ok()?;
                Some(TimeReport { wall_ms: answer.clock_ms, steady_ms: None, floor_ms: None })
            }
            reply => reply.ok(),
        }
    }
}

fn offset_of(time_ms: u64, boot_ms: i64) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX).saturating_sub(boot_ms)
}

fn wall_offset(env: &Env) -> i64 {
    offset_of(env.wall_ms(), env.boot_ms())
}

fn is_close(offset: i64, other: i64) -> bool {
    offset.abs_diff(other) <= ClockOffsets::TOLERANCE_MS
}
