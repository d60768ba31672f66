//! Timers: sends a key an update when its timer is due. See [`Entry::wakes_ms`](crate::table::Entry::wakes_ms).
//!
//! The due time is part of the item, so every owner has it in its index. The first owner that is up coordinates the
//! update, which changes the due time and replicates like any write. If that does not happen, the other owners try in
//! turn, because it is possible that no node considers itself the first owner.
//!
//! An owner that missed the update fires the timer again. That update has no effect, and a read repairs the owner.
//!
//! A node with clock skew fires no timers while another owner is up. If its clock were a day behind, it would ignore
//! the update as early, and the next owner would assume that the timer had fired.

use crate::{
    dispatch::Shared,
    env::{Backoff, BoxFuture},
    quorum::{Achieved, Quorum, ReadRule},
    request::{
        RequestError,
        read::{self, ReadSpec},
        routing,
        write::WriteSpec,
    },
    store::{Peek, RowKey, StoreError},
    topology::Topology,
    vnode::{
        entries::{DueRow, behind, wakes_ms, wakes_until},
        time::wake::{PARTS, Wake},
    },
    worker_names,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rustc_hash::FxHashMap;
use std::{sync::Arc, time::Duration};

/// Maximum polling interval. A timer that is set to now fires within this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Minimum polling interval, and thus the precision of a timer that is known in advance.
const LOOK_EVERY_MIN: Duration = Duration::from_millis(10);
/// How long each owner waits for the previous one to fire a timer.
const TURN_MS: u64 = 30_000;
/// Initial retry backoff. It doubles with each attempt.
const AGAIN_MS: u64 = 1_000;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(AGAIN_MS), Duration::from_mins(10));
/// With this many timers in flight, the next part of the ring waits.
const AT_ONCE: usize = 64;
/// Timers that one part may fire in its turn, divided evenly among its shards. The share does not depend on how many
/// are in flight: under a backlog, that would cut the same shards short in every round.
const PER_PART: usize = 32;
/// Timeout for one update.
const DEADLINE: Duration = Duration::from_secs(10);
/// Maximum timers whose backoff is tracked. The others are retried with the initial backoff.
const TRIED_MAX: usize = 1 << 16;
/// Index entries per read.
const ENTRIES_AT_ONCE: usize = 256;

/// Fires timers for the lifetime of the node.
pub(crate) async fn run(shared: Arc<Shared>) {
    let services = shared.master.services.iter().enumerate();
    let services: Vec<(usize, Arc<Wake>)> = services
        .filter(|(_, of)| !of.is_former() && !of.holds_registers())
        .filter_map(|(service, of)| Some((service, of.wake.clone()?)))
        .collect();
    if services.is_empty() {
        return;
    }

    services.iter().for_each(|(_, wake)| wake.schedule_all_checks());

    let began_ms = shared.env.unix_ms();
    let (tried, under_way) = (FxHashMap::default(), FuturesUnordered::new());
    let mut waking = Waking { shared, services, next: 0, began_ms, looked_ms: 0, tried, under_way };
    let mut schedule_check = waking.shared.env.now();
    loop {
        let pause = waking.shared.env.sleep_until(schedule_check);
        tokio::select! { biased;
            Some(timer) = waking.under_way.next() => waking.is_over(&timer),
            () = pause => schedule_check = waking.shared.env.now() + waking.look().await,
        }
    }
}

/// A timer, identified by its index entry.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Timer {
    service: usize,
    part: usize,
    at: RowKey,
}

/// The retry state of a timer whose updates have had no effect.
#[derive(Clone, Copy, Default)]
struct Tried {
    times: u32,
    /// When to retry; `u64::MAX` while an update is in flight.
    again_ms: u64,
}

struct Waking {
    shared: Arc<Shared>,
    services: Vec<(usize, Arc<Wake>)>,
    /// The part of the ring at which the next poll starts, in round-robin order.
    next: usize,
    /// When this node began to fire timers, in milliseconds since 1970.
    began_ms: u64,
    /// The time of the last poll.
    looked_ms: u64,
    tried: FxHashMap<Timer, Tried>,
    under_way: FuturesUnordered<BoxFuture<Timer>>,
}

impl Waking {
    /// Polls the parts of the ring that are due. Returns the pause until the next poll.
    async fn look(&mut self) -> Duration {
        let Ok(topology) = self.shared.topology_for_requests() else { return LOOK_EVERY };
        if topology.awaits_restore() {
            return LOOK_EVERY;
        }

        let now_ms = self.shared.env.unix_ms();
        if now_ms < std::mem::replace(&mut self.looked_ms, now_ms) {
            self.calendar_went_back();
        }
        for _ in 0..self.services.len() * PARTS {
            if self.under_way.len() >= AT_ONCE {
                return LOOK_EVERY_MIN;
            }
            let (at, part) = (self.next / PARTS, self.next % PARTS);
            self.next = (self.next + 1) % (self.services.len() * PARTS);
            let (service, wake) = self.services[at].clone();
            if !wake.take(part, now_ms) {
                continue;
            }
            let worker = self.shared.env.worker(worker_names::TIMERS);
            let again_ms = worker.run_pass(self.schedule_check(&topology, service, part, now_ms)).await;
            wake.schedule_check(part, again_ms.unwrap_or(now_ms + AGAIN_MS));
        }
        if self.tried.len() >= TRIED_MAX {
            // Most of these timers have been rescheduled by now.
            self.tried.retain(|_, tried| tried.again_ms > now_ms);
        }
        let next_ms = self.services.iter().map(|(_, wake)| wake.next_ms()).min().unwrap_or(u64::MAX);
        Duration::from_millis(next_ms.saturating_sub(now_ms)).clamp(LOOK_EVERY_MIN, LOOK_EVERY)
    }

    /// Resets all backoffs and schedules after the wall clock has jumped back: postponed or ended timers may be due
    /// again.
    fn calendar_went_back(&mut self) {
        self.began_ms = self.began_ms.min(self.looked_ms);
        self.tried
            .values_mut()
            .filter(|tried| tried.again_ms != u64::MAX)
            .for_each(|tried| tried.again_ms = 0);
        for (_, wake) in &self.services {
            (0..PARTS).for_each(|part| wake.schedule_check(part, 0));
        }
    }

    /// Fires the due timers in one part of the ring. Returns when to poll that part again.
    async fn schedule_check(
        &mut self,
        topology: &Arc<Topology>,
        service: usize,
        part: usize,
        now_ms: u64,
    ) -> Result<u64, StoreError> {
        let (shared, (from, upto)) = (self.shared.clone(), wakes_until(now_ms));
        let (of, shards) = (&shared.master.services[service], shared.maintenance.indexed.shards(service));
        let in_part = shards.count() / PARTS;
        let mut again_ms = u64::MAX;
        'shards: for shard in part * in_part..(part + 1) * in_part {
            let in_flight_max = self.under_way.len() + PER_PART.div_ceil(in_part);
            let first = shards.range(shard).0;
            let mut after = Some((first, from.clone()));
            while let Some(place) = after.take() {
                let query = behind(of.code, place, ENTRIES_AT_ONCE);
                let slice = shared.store(of.storage).range(query).await?;
                let next = slice.rows.iter().find(|(at, _)| at.key >= upto);
                again_ms = again_ms.min(next.and_then(|(at, _)| wakes_ms(&at.key)).unwrap_or(u64::MAX));
                if next.is_none() && !slice.end {
                    after = slice.rows.last().map(|(at, _)| (first, at.key.clone()));
                }
                for (at, value) in slice.rows.into_iter().take_while(|(at, _)| at.key < upto) {
                    let Some(due) = DueRow::read(&at.key, &value).filter(|due| due.until > now_ms) else {
                        continue;
                    };
                    if self.under_way.len() >= in_flight_max {
                        again_ms = now_ms;
                        continue 'shards;
                    }
                    again_ms = again_ms.min(self.take(topology, Timer { service, part, at }, due, now_ms));
                }
            }
        }
        Ok(again_ms)
    }

    /// Fires a timer if it is this node's turn. Returns when to check the timer again.
    fn take(&mut self, topology: &Arc<Topology>, timer: Timer, due: DueRow, now_ms: u64) -> u64 {
        let tried = self.tried.get(&timer).copied().unwrap_or_default();
        if tried.again_ms > now_ms {
            return tried.again_ms;
        }
        let (shared, n) = (&self.shared, due.n.clamp(1, topology.replicas()));
        let spec = WriteSpec {
            service: shared.in_use(timer.service),
            at: shared.master.row(timer.service, due.position, due.key),
            quorum: Quorum::of(n / 2 + 1, n),
            deadline: shared.env.now() + DEADLINE,
            request_id: shared.new_request_id(),
            retry: false,
            frees_room: false,
            by_first_owner: true,
            bulk: false,
            sender: crate::origin::Sender::Local,
            arrival: None,
            received: None,
        };
        // A node with clock skew would fire too early or too late. It avoids coordination, so it comes last.
        let reach = shared.reach(shared.master.services[spec.service].code);
        let mut order = routing::coordinators(shared, topology, &spec);
        let first = order.first().copied();
        order.sort_by_key(|node| reach.reluctant(*node));
        if reach.reluctant(shared.me) && order.first().is_some_and(|node| !reach.reluctant(*node)) {
            return now_ms + TURN_MS;
        }
        let takes_over = order.first() == Some(&shared.me) && first != Some(shared.me);
        let spec = WriteSpec { by_first_owner: !takes_over, ..spec };
        let turn = order.iter().position(|node| *node == shared.me).and_then(|turn| u64::try_from(turn).ok());
        let from_ms = match turn {
            Some(0) => now_ms,
            Some(turn) => due.after_ms.max(self.began_ms).saturating_add(turn * TURN_MS),
            // This node is no coordinator of the key. Its replica is being handed off to the owners.
            None => u64::MAX,
        };
        if from_ms > now_ms {
            // Usually another owner has just fired it. If not, earlier owners may go down meanwhile.
            let look_ms = (now_ms.saturating_sub(due.after_ms) / 2).clamp(AGAIN_MS, TURN_MS);
            return from_ms.min(now_ms + look_ms);
        }
        self.tried.insert(timer.clone(), Tried { again_ms: u64::MAX, ..tried });
        let (shared, topology) = (shared.clone(), topology.clone());
        self.under_way.push(Box::pin(async move {
            wake(&shared, &topology, timer.service, spec).await;
            timer
        }));
        u64::MAX
    }

    /// Handles the end of an update. If the timer's due time is unchanged, schedules a retry.
    fn is_over(&mut self, timer: &Timer) {
        let Some(Tried { times, .. }) = self.tried.remove(timer) else { return };
        let of = &self.shared.master.services[timer.service];
        if matches!(self.shared.store(of.storage).peek(&timer.at), Peek::Known(None)) {
            return;
        }
        let pause_ms = BACKOFF.pause_after(times.saturating_add(1)).as_secs() * 1_000;
        let again_ms = self.shared.env.unix_ms() + pause_ms;
        if self.tried.len() < TRIED_MAX {
            self.tried.insert(timer.clone(), Tried { times: times + 1, again_ms });
        }
        if let Some(wake) = &of.wake {
            wake.schedule_check(timer.part, again_ms);
        }
    }
}

/// Sends a key its timer update.
async fn wake(shared: &Arc<Shared>, topology: &Arc<Topology>, service: usize, spec: WriteSpec) {
    let of = &shared.master.services[service];
    let Some(wake) = &of.wake else { return };
    let everybody = ReadSpec {
        service: spec.service,
        at: spec.at.clone(),
        quorum: Quorum::of(spec.quorum.n, spec.quorum.n),
        rule: ReadRule { notfound_ok: true, basic_quorum: false },
        deadline: spec.deadline,
    };
    if !spec.by_first_owner {
        // The first owner may just have changed the key.
        let _ = read::read(shared, topology, everybody.clone()).await;
    }
    match routing::update(
        shared,
        topology,
        spec,
        wake.message,
        wake.body.clone(),
        routing::Repetition::AskOutcome,
    )
    .await
    {
        Ok(written) if written.achieved != Achieved::default() => shared.metrics.woken_keys.increment(1),
        // The timer had already fired, and this node missed that write.
        Ok(_) => drop(read::read(shared, topology, everybody).await),
        Err(RequestError::Refused(why)) => {
            let table = of.name;
            tracing::warn!(table, why, "a key rejected its timer message; retrying with backoff");
        }
        Err(error) => tracing::debug!(%error, "cannot deliver a timer message; retrying"),
    }
}
