//! Fair queuing under overload: a heavy client waits behind its own requests, and does not delay other clients.
//!
//! An idle node serves requests as they arrive. Once its tasks are scheduled late, it limits the requests in flight and
//! serves clients round-robin, however many connections each has. Clients are distinguished by user, and guests by
//! address.
//!
//! Only CPU time is shared this way. The limit falls with each late tick, and rises with each punctual one, so requests
//! that wait for disks or peers soon have all the room that they need.

use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_core::{env::Env, node::RequestTrace};
use rustc_hash::FxHashMap;
use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Notify, oneshot};

/// The lowest limit on requests in flight. Some of them wait for other nodes.
const LIMIT_MIN: usize = 32;
/// The limit when overload begins, and the lowest while there is only one client. It fits a batch, whose writes then
/// share datagrams and syncs.
const LIMIT_INITIAL: usize = 256;
/// A client counts as the only one this many ticks after the last request of another: at least ten seconds.
const ALONE_AFTER: usize = 2_000;
/// A request counts as in flight for this many ticks. An older one is waiting for a failing disk or node, and would
/// only block others.
const COUNTS_FOR: usize = 4;
/// Requests are counted by the tick in which they began, in a ring of this size. A request that outlasts the ring
/// counts once more, which is harmless.
const LOOKS: usize = 256;
/// The length of a tick: the interval between checks for overload.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// The node is overloaded if a task is scheduled later than this.
const LATE: Duration = Duration::from_millis(2);
/// Overload ends once no request has been queued for this long.
const CALM_AFTER: Duration = Duration::from_secs(1);
/// A client's new requests are refused while its oldest has been queued for this long.
const QUEUED_MAX: Duration = Duration::from_secs(1);
/// The ticks stop after this many without a request, so that an idle node does not wake up.
const IDLE_AFTER: usize = 200;

/// The client that a queue belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Asker {
    User(String),
    Guest(Option<IpAddr>),
}

impl Asker {
    fn of(who: &Principal) -> Self {
        match who.user() {
            Some(user) => Self::User(user.to_owned()),
            None => Self::Guest(who.from.map(|from| from.ip())),
        }
    }
}

/// The fair queue of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Shares(Arc<Inner>);

struct Inner {
    env: Env,
    is_busy: AtomicBool,
    /// The limit on requests in flight under overload.
    limit: AtomicUsize,
    /// The number of ticks so far.
    looks: AtomicUsize,
    under_way: [AtomicUsize; LOOKS],
    /// The tick in which the latest request began.
    last_used: AtomicUsize,
    /// Wakes the ticks if they have stopped.
    used: Arc<Notify>,
    waiting: Mutex<RequestQueues>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.used.notify_one();
    }
}

/// The queued requests of each client, in order.
#[derive(Default)]
struct RequestQueues {
    requests: FxHashMap<Asker, VecDeque<(Instant, oneshot::Sender<Turn>)>>,
    /// The round-robin order. Each client with queued requests appears once.
    turns: VecDeque<Asker>,
    /// The client of the latest request under overload.
    latest: Option<Asker>,
    /// The tick from which `latest` counts as the only client.
    alone_from: usize,
}

/// A request in flight, with the index of its tick's count.
pub(crate) struct Turn(Shares, usize);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.0.under_way[self.1].fetch_sub(1, Ordering::SeqCst);
        if self.0.0.is_busy.load(Ordering::Relaxed) {
            self.0.next();
        }
    }
}

impl Shares {
    pub(crate) fn new(env: &Env) -> Self {
        let shares = Self(Arc::new(Inner {
            env: env.clone(),
            is_busy: AtomicBool::new(false),
            limit: AtomicUsize::new(LIMIT_INITIAL),
            looks: AtomicUsize::new(0),
            under_way: std::array::from_fn(|_| AtomicUsize::new(0)),
            last_used: AtomicUsize::new(0),
            used: Arc::default(),
            waiting: Mutex::default(),
        }));
        let context = (Arc::downgrade(&shares.0), env.clone());
        env.worker("fair-shares").spawn(context, |(watched, env_of_task)| async move {
            let mut calm_since: Option<Instant> = None;
            loop {
                let due = env_of_task.now() + LOOK_EVERY;
                env_of_task.sleep_until(due).await;
                let Some(shares) = watched.upgrade().map(Self) else { return };
                let now = env_of_task.now();
                let is_late = now.saturating_duration_since(due) > LATE;
                if shares.tick(is_late) || is_late {
                    calm_since = None;
                }
                let calm_since = *calm_since.get_or_insert(now);
                let is_calm = now.saturating_duration_since(calm_since) >= CALM_AFTER;
                if is_late || is_calm {
                    shares.0.is_busy.store(is_late, Ordering::Relaxed);
                }
                if is_calm {
                    shares.0.limit.store(LIMIT_INITIAL, Ordering::Relaxed);
                }

                if is_calm && shares.is_idle() {
                    let used = shares.0.used.clone();
                    drop(shares);
                    used.notified().await;
                }
            }
        });
        shares
    }

    /// Waits until a client's request may start.
    pub(crate) async fn turn(&self, who: &Principal) -> Turn {
        if !self.0.is_busy.load(Ordering::Relaxed) {
            return self.begin();
        }
        let turn = {
            let (asker, mut waiting) = (Asker::of(who), self.0.waiting.lock());
            if waiting.latest.as_ref() != Some(&asker) && waiting.latest.replace(asker.clone()).is_some() {
                waiting.alone_from = self.0.looks.load(Ordering::Relaxed).saturating_add(ALONE_AFTER);
            }
            if waiting.turns.is_empty() && self.has_room(&waiting) {
                return self.begin();
            }
            waiting.push(asker, self.0.env.now())
        };
        // The sender of a queued request is never dropped.
        RequestTrace::queued(&self.0.env, turn).await.unwrap_or_else(|_| self.begin())
    }

    /// Whether the client's oldest queued request has waited too long.
    pub(crate) fn has_standing_queue(&self, who: &Principal) -> bool {
        if !self.0.is_busy.load(Ordering::Relaxed) {
            return false;
        }
        let oldest = self
            .0
            .waiting
            .lock()
            .requests
            .get(&Asker::of(who))
            .and_then(|requests| Some(requests.front()?.0));
        oldest.is_some_and(|since| self.0.env.now() >= since + QUEUED_MAX)
    }

    fn is_idle(&self) -> bool {
        self.0.looks.load(Ordering::Relaxed).wrapping_sub(self.0.last_used.load(Ordering::Relaxed))
            > IDLE_AFTER
    }

    /// Adapts the limit, and starts the requests that then fit. Returns whether any were queued.
    fn tick(&self, is_late: bool) -> bool {
        let limit = self.0.limit.load(Ordering::Relaxed);
        // The two steps cancel out, so the limit falls only while most ticks are late. A burst or a pause is not enough.
        let adapted = if is_late {
            (limit - limit / 5).max(LIMIT_MIN)
        } else if limit < LIMIT_INITIAL || !self.0.waiting.lock().turns.is_empty() {
            limit + limit / 4
        } else {
            limit
        };

        self.0.limit.store(adapted, Ordering::Relaxed);
        self.0.looks.fetch_add(1, Ordering::Relaxed);
        self.next()
    }

    fn has_room(&self, waiting: &RequestQueues) -> bool {
        let is_alone = self.0.looks.load(Ordering::Relaxed) >= waiting.alone_from;
        let limit = self.0.limit.load(Ordering::Relaxed);
        self.under_way() < if is_alone { limit.max(LIMIT_INITIAL) } else { limit }
    }

    fn under_way(&self) -> usize {
        let looks = self.0.looks.load(Ordering::Relaxed);
        let counted = (0..COUNTS_FOR).map(|before| looks.wrapping_sub(before) % LOOKS);
        counted.map(|place| self.0.under_way[place].load(Ordering::SeqCst)).sum()
    }

    fn begin(&self) -> Turn {
        let looks = self.0.looks.load(Ordering::Relaxed);
        if self.0.last_used.load(Ordering::Relaxed) != looks {
            self.0.last_used.store(looks, Ordering::Relaxed);
            self.0.used.notify_one();
        }

        let place = looks % LOOKS;
        self.0.under_way[place].fetch_add(1, Ordering::SeqCst);
        Turn(self.clone(), place)
    }

    /// Starts as many queued requests as there is room for. Returns whether any were queued.
    fn next(&self) -> bool {
        let mut waiting = self.0.waiting.lock();
        let has_waited = !waiting.turns.is_empty();
        let mut given_up = Vec::new();
        while self.has_room(&waiting)
            && let Some(request) = waiting.pop()
        {
            if !request.is_closed() {
                // A client that has just disconnected does not take its turn. Dropping that turn needs the lock, so
                // defer it.
                given_up.extend(request.send(self.begin()).err());
            }
        }
        drop(waiting);
        drop(given_up);
        has_waited
    }
}

impl RequestQueues {
    fn push(&mut self, asker: Asker, now: Instant) -> oneshot::Receiver<Turn> {
        let (request, turn) = oneshot::channel();
        let requests = self.requests.entry(asker.clone()).or_default();
        if requests.is_empty() {
            self.turns.push_back(asker);
        }
        requests.push_back((now, request));
        turn
    }

    /// Takes the first request of the next client.
    fn pop(&mut self) -> Option<oneshot::Sender<Turn>> {
        let asker = self.turns.pop_front()?;
        let requests = self.requests.get_mut(&asker)?;
        let request = requests.pop_front().map(|(_, request)| request);
        if requests.is_empty() {
            self.requests.remove(&asker);
        } else {
            self.turns.push_back(asker);
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt as _, future::BoxFuture};
    use rondel_core::testing::Sim;

    fn guest(last: u8) -> Principal {
        Principal { from: Some(([10, 0, 0, last], 1).into()), ..Principal::default() }
    }

    /// Returns the queue of a node whose ticks have all been late.
    fn saturated(sim: &Sim) -> Shares {
        let shares = Shares::new(&sim.node_env(0));
        shares.0.is_busy.store(true, Ordering::Relaxed);
        for _ in 0..20 {
            shares.tick(true);
        }
        shares
    }

    /// Models a client with 1,000 requests beside a light one. `is_late` gets the tick and the requests in flight.
    /// Returns the fewest and the most in flight once the limit has settled.
    fn settled(shares: &Shares, is_late: impl Fn(usize, usize) -> bool) -> (usize, usize) {
        let heavy = guest(1);
        let mut admitted = Vec::new();
        for tick in 0..100 {
            drop(shares.turn(&guest(2)).now_or_never());
            let turns: Vec<Turn> = (0..1000).map_while(|_| shares.turn(&heavy).now_or_never()).collect();
            shares.tick(is_late(tick, turns.len()));
            admitted.push(turns.len());
        }

        let settled = &admitted[70..];
        (*settled.iter().min().unwrap(), *settled.iter().max().unwrap())
    }

    #[test]
    fn the_limit_rises_while_requests_wait_for_disks_and_falls_when_they_need_the_cpu() {
        let sim = Sim::new(1);
        let shares = saturated(&sim);

        assert_eq!(settled(&shares, |_, _| false), (1000, 1000));
        let (fewest, _) = settled(&shares, |tick, _| tick % 3 == 0);
        assert!(fewest >= 800, "{fewest} despite idle CPUs between bursts");

        let (fewest, most) = settled(&shares, |_, in_flight| in_flight > 60);
        assert!(fewest >= 48 && most <= 75, "{fewest} to {most}");
        assert_eq!(settled(&shares, |_, _| true), (LIMIT_MIN, LIMIT_MIN));
    }

    #[test]
    fn whoever_asks_for_one_thing_waits_for_one_of_somebody_who_asks_for_a_thousand() {
        let sim = Sim::new(1);
        let shares = saturated(&sim);
        let (greedy, modest) = (guest(1), guest(2));
        drop(shares.turn(&modest).now_or_never());
        let mut waiting: Vec<BoxFuture<'_, Turn>> = Vec::new();
        let mut under_way = Vec::new();
        for _ in 0..1000 {
            let mut turn = shares.turn(&greedy).boxed();
            match (&mut turn).now_or_never() {
                Some(turn) => under_way.push(turn),
                None => waiting.push(turn),
            }
        }
        assert_eq!(under_way.len(), LIMIT_MIN);
        let mut turn = shares.turn(&modest).boxed();
        assert!((&mut turn).now_or_never().is_none());
        under_way.pop();
        assert!((&mut turn).now_or_never().is_none(), "the greedy one was first");
        under_way.pop();
        assert!((&mut turn).now_or_never().is_some());
        // Disconnected clients do not block others.
        drop((waiting, under_way));
        assert!(shares.turn(&modest).now_or_never().is_some());
        assert_eq!(shares.under_way(), 0);
    }

    #[test]
    fn only_the_client_whose_requests_have_waited_too_long_is_refused() {
        let sim = Sim::new(1);
        let shares = saturated(&sim);
        // No tick runs, so no queued request starts.
        sim.pause(0);
        let heavy = guest(1);
        let turns: Vec<Turn> = (0..1000).map_while(|_| shares.turn(&heavy).now_or_never()).collect();
        assert!(!turns.is_empty() && !shares.has_standing_queue(&heavy));

        sim.run_for(QUEUED_MAX);
        assert!(shares.has_standing_queue(&heavy) && !shares.has_standing_queue(&guest(2)));
    }

    #[test]
    fn the_ticks_stop_while_no_request_arrives() {
        let sim = Sim::new(1);
        let shares = Shares::new(&sim.node_env(0));
        let ticks_in_a_minute = || {
            let before = shares.0.looks.load(Ordering::Relaxed);
            sim.run_for(Duration::from_secs(60));
            shares.0.looks.load(Ordering::Relaxed) - before
        };

        ticks_in_a_minute();
        assert_eq!(ticks_in_a_minute(), 0);
        drop(shares.turn(&guest(1)).now_or_never());
        assert!((IDLE_AFTER..2 * IDLE_AFTER).contains(&ticks_in_a_minute()));
    }

    #[test]
    fn a_client_gets_the_higher_limit_only_while_no_other_is_active() {
        let sim = Sim::new(1);
        let shares = saturated(&sim);
        let admitted = |who: Principal| {
            let turns: Vec<Turn> = (0..1000).map_while(|_| shares.turn(&who).now_or_never()).collect();
            turns.len()
        };
        assert_eq!(admitted(guest(1)), LIMIT_INITIAL);
        assert_eq!((admitted(guest(2)), admitted(guest(1))), (LIMIT_MIN, LIMIT_MIN));
        shares.0.looks.fetch_add(ALONE_AFTER, Ordering::Relaxed);
        assert_eq!(admitted(guest(1)), LIMIT_INITIAL);
    }

    #[test]
    fn requests_that_wait_for_a_node_that_fails_hold_up_nobody_for_long() {
        let sim = Sim::new(1);
        let shares = saturated(&sim);
        let (slow, quick) = (guest(1), guest(2));
        let held: Vec<Turn> = (0..LIMIT_MIN).filter_map(|_| shares.turn(&slow).now_or_never()).collect();
        assert_eq!(held.len(), LIMIT_MIN);
        let mut turn = shares.turn(&quick).boxed();
        assert!((&mut turn).now_or_never().is_none());
        shares.0.looks.fetch_add(COUNTS_FOR, Ordering::Relaxed);
        shares.next();
        assert!((&mut turn).now_or_never().is_some());
        drop(held);
        assert!(shares.0.under_way.iter().all(|count| count.load(Ordering::SeqCst) == 0));
    }
}
