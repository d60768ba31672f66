//! Distributed rate limiting of each user's requests and bytes per second.
//!
//! Each node admits a share of the user's limit: what the other nodes leave unused or, under overload, a share
//! proportional to its demand. Nodes exchange their demand every second. So a user may exceed the limit for a second,
//! and a user of a single node soon gets the whole limit there.

use parking_lot::Mutex;
use rondel_access::{Demand, Demands};
use rondel_core::env::Env;
use rustc_hash::FxHashMap;
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// A burst may use this much time's worth of the limit.
const BURST: Duration = Duration::from_secs(1);
/// The interval between exchanges of demand.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// The divisor by which past demand decays each second.
const FADES_BY: u64 = 2;
/// The longest time for which a user is blocked after a large response.
const DEBT_MAX: Duration = Duration::from_secs(60);
/// After this many failed exchanges, a node assumes that there is no demand elsewhere.
const DEAF_MAX: u32 = 5;

/// A user's limits per second.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) requests: Option<u64>,
    pub(crate) bytes: Option<u64>,
}

/// The limit that a request exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beyond {
    Requests(u64),
    Bytes(u64),
}

/// The rate limiter of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Rates(Arc<Inner>);

struct Inner {
    env: Env,
    users: Mutex<FxHashMap<String, Pace>>,
    demands: OnceLock<Demands>,
    is_new: Notify,
}

/// The limiter's state for one user.
#[derive(Debug, Clone, Copy)]
struct Pace {
    requests: Flow,
    bytes: Flow,
    /// The requests that the user has sent since the last exchange, and how many of them were served.
    sent: u64,
    served: u64,
    bytes_served: u64,
}

/// The state of one limit.
#[derive(Debug, Clone, Copy)]
struct Flow {
    /// The theoretical arrival time: when everything admitted so far would have passed at the allowed rate.
    over: Instant,
    /// The demand per second on this node, and on all others.
    here: u64,
    elsewhere: u64,
}

impl Flow {
    fn new(now: Instant) -> Self {
        Self { over: now, here: 0, elsewhere: 0 }
    }

    /// Returns this node's share of a cluster-wide limit.
    fn part_of(&self, limit: u64) -> f64 {
        let (limit, here, elsewhere) = (limit as f64, self.here as f64, self.elsewhere as f64);
        // The demand of a new user is not known yet.
        if self.here == 0 { limit } else { (limit - elsewhere).max(limit * here / (here + elsewhere)) }
    }

    /// Returns the time that `amount` takes at this node's share of the limit.
    fn takes(&self, amount: u64, limit: u64) -> Duration {
        Duration::try_from_secs_f64(amount as f64 / self.part_of(limit)).unwrap_or(DEBT_MAX).min(DEBT_MAX)
    }

    /// Whether `amount` can be admitted now.
    fn has_room(&self, now: Instant, amount: u64, limit: u64) -> bool {
        let takes = self.takes(amount, limit);
        limit > 0 && self.over.max(now) + takes <= now + BURST.max(takes)
    }

    fn take(&mut self, now: Instant, amount: u64, limit: u64) {
        self.over = (self.over.max(now) + self.takes(amount, limit)).min(now + DEBT_MAX);
    }

    fn tell(&mut self, came: u64) -> u64 {
        self.here = came.max(self.here / FADES_BY);
        self.here
    }
}

impl Rates {
    pub(crate) fn new(env: &Env) -> Self {
        let (users, demands, is_new) = (Mutex::default(), OnceLock::new(), Notify::new());
        Self(Arc::new(Inner { env: env.clone(), users, demands, is_new }))
    }

    /// Starts the task that exchanges demand with the other nodes.
    pub(crate) fn share(&self, demands: Demands) {
        if self.0.demands.set(demands.clone()).is_err() {
            return;
        }
        let context = (Arc::downgrade(&self.0), self.0.env.clone(), demands);
        self.0.env.worker("rate-limits").spawn(context, |(shared, env, demands)| async move {
            let mut deaf = 0;
            while let Some(rates) = shared.upgrade().map(Self) {
                let users = rates.tell();
                if users.is_empty() {
                    // The task ends when the last listener drops its reference.
                    let _ = env.timeout(DEBT_MAX, rates.0.is_new.notified()).await;
                    continue;
                }
                let names: Vec<String> = users.iter().map(|(user, _)| user.clone()).collect();
                match demands.exchange(users).await {
                    Ok(elsewhere) => {
                        deaf = 0;
                        rates.hear(names.into_iter().zip(elsewhere));
                    }
                    Err(_) => {
                        deaf += 1;
                        if deaf == DEAF_MAX {
                            rates.hear(names.into_iter().map(|user| (user, Demand::default())));
                        }
                    }
                }
                drop(rates);
                env.sleep_to_tick(TELL_EVERY).await;
            }
        });
    }

    /// Whether a user has at least half of each burst left.
    pub(crate) fn has_spare(&self, user: &str) -> bool {
        let until = self.0.env.now() + BURST / 2;
        self.0.users.lock().get(user).is_none_or(|pace| pace.requests.over.max(pace.bytes.over) <= until)
    }

    /// Admits a request, or returns the limit that it exceeds.
    pub(crate) fn admit(&self, user: &str, limits: Limits) -> Result<(), Beyond> {
        let now = self.0.env.now();
        let mut users = self.0.users.lock();
        let pace = self.pace_of(&mut users, user, now);
        pace.sent += 1;
        pace.check(now, limits)?;
        limits.requests.inspect(|limit| pace.requests.take(now, 1, *limit));
        pace.served += 1;
        Ok(())
    }

    /// As [`Self::admit`], but takes nothing from the limits.
    pub(crate) fn check(&self, user: &str, limits: Limits) -> Result<(), Beyond> {
        let now = self.0.env.now();
        let mut users = self.0.users.lock();
        let pace = self.pace_of(&mut users, user, now);
        pace.check(now, limits).inspect_err(|_| pace.sent += 1)
    }

    /// Counts the bytes of a request and its response.
    pub(crate) fn count(&self, user: &str, limit: u64, bytes: u64) {
        let now = self.0.env.now();
        let mut users = self.0.users.lock();
        let pace = self.pace_of(&mut users, user, now);
        pace.bytes_served = pace.bytes_served.saturating_add(bytes);
        pace.bytes.take(now, bytes, limit);
    }

    /// Counts requests that are served whatever the limit.
    pub(crate) fn count_requests(&self, user: &str, limit: u64, requests: u64) {
        let now = self.0.env.now();
        let mut users = self.0.users.lock();
        let pace = self.pace_of(&mut users, user, now);

        pace.sent += requests;
        pace.served += requests;
        pace.requests.take(now, requests, limit);
    }

    /// Returns how long a stream must pause to keep its user within the bandwidth limit. Half of the burst is left to
    /// new requests.
    pub(crate) fn delay(&self, user: &str) -> Duration {
        let allowed = self.0.env.now() + BURST / 2;
        self.0
            .users
            .lock()
            .get(user)
            .map_or(Duration::ZERO, |it| it.bytes.over.saturating_duration_since(allowed))
    }

    /// Returns a user's state, creating it if necessary.
    fn pace_of<'a>(&self, users: &'a mut FxHashMap<String, Pace>, user: &str, now: Instant) -> &'a mut Pace {
        if !users.contains_key(user) {
            users.insert(user.to_owned(), Pace::new(now));
            self.0.is_new.notify_one();
        }
        users.get_mut(user).expect("it is there or was made")
    }

    /// Returns each user's demand, and forgets idle users.
    fn tell(&self) -> Vec<(String, Demand)> {
        let now = self.0.env.now();
        let mut users = self.0.users.lock();
        let demands = users.iter_mut().map(|(user, pace)| (user.clone(), pace.tell()));
        let demands = demands.collect();
        users.retain(|_, pace| {
            pace.requests.here + pace.bytes.here > 0 || pace.requests.over.max(pace.bytes.over) > now
        });
        demands
    }

    fn hear(&self, elsewhere: impl Iterator<Item = (String, Demand)>) {
        let mut users = self.0.users.lock();
        for (user, demand) in elsewhere {
            if let Some(pace) = users.get_mut(&user) {
                (pace.requests.elsewhere, pace.bytes.elsewhere) = (demand.requests, demand.bytes);
            }
        }
    }
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self { requests: Flow::new(now), bytes: Flow::new(now), sent: 0, served: 0, bytes_served: 0 }
    }

    fn check(&self, now: Instant, limits: Limits) -> Result<(), Beyond> {
        if let Some(limit) = limits.requests
            && !self.requests.has_room(now, 1, limit)
        {
            return Err(Beyond::Requests(limit));
        }
        // The size is known only afterwards.
        if let Some(limit) = limits.bytes
            && !self.bytes.has_room(now, 0, limit)
        {
            return Err(Beyond::Bytes(limit));
        }
        Ok(())
    }

    fn tell(&mut self) -> Demand {
        // Assume that refused requests were as large as served ones. The bytes may belong to a listing that began long
        // ago.
        let (sent, served) = if self.served == 0 { (1, 1) } else { (self.sent, self.served) };
        let bytes = u128::from(self.bytes_served) * u128::from(sent) / u128::from(served);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let demand = Demand { requests: self.requests.tell(self.sent), bytes: self.bytes.tell(bytes) };
        (self.sent, self.served, self.bytes_served) = (0, 0, 0);
        demand
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::Sim;

    const USER: &str = "ann";

    fn requests(limit: u64) -> Limits {
        Limits { requests: Some(limit), bytes: None }
    }

    /// Exchanges demand between the nodes without delay.
    fn tell_each_other(nodes: &[Rates]) {
        let told: Vec<Demand> = nodes
            .iter()
            .map(|node| node.tell().first().map_or(Demand::default(), |(_, demand)| *demand))
            .collect();
        for (at, node) in nodes.iter().enumerate() {
            let others = told.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, demand)| demand);
            let elsewhere = others.fold(Demand::default(), |all, other| Demand {
                requests: all.requests + other.requests,
                bytes: all.bytes + other.bytes,
            });
            node.hear([(USER.to_owned(), elsewhere)].into_iter());
        }
    }

    #[test]
    fn whoever_asks_too_often_is_refused_until_the_second_is_over() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let rates = Rates::new(&env);
        sim.run_until(async {
            let served = |limit| (0..100).filter(|_| rates.admit(USER, requests(limit)).is_ok()).count();
            assert_eq!(served(10), 10);
            env.sleep(Duration::from_millis(500)).await;
            assert_eq!(served(10), 5);
            env.sleep(Duration::from_secs(60)).await;
            assert_eq!(served(10), 10);
            env.sleep(Duration::from_secs(60)).await;
            assert_eq!(served(1), 1);
            assert_eq!(rates.admit(USER, requests(1)), Err(Beyond::Requests(1)));
        });
    }

    #[test]
    fn a_limit_holds_for_all_nodes_together_wherever_the_requests_come() {
        let sim = Sim::new(2);
        let env = sim.node_env(0);
        let nodes = [(); 3].map(|()| Rates::new(&env));
        sim.run_until(async {
            // Offers this load to each node for some seconds, and returns how many requests were served in the last
            // one.
            let served = async |came: [usize; 3]| {
                let mut served = [0; 3];
                for _ in 0..12 {
                    served = [0; 3];
                    for _ in 0..100 {
                        for ((node, came), served) in nodes.iter().zip(came).zip(&mut served) {
                            *served +=
                                (0..came / 100).filter(|_| node.admit(USER, requests(600)).is_ok()).count();
                        }
                        env.sleep(Duration::from_millis(10)).await;
                    }
                    tell_each_other(&nodes);
                }
                served
            };
            let near = |served: usize, wanted: usize| served.abs_diff(wanted) <= wanted / 20 + 2;
            let even = served([1_000, 1_000, 1_000]).await;
            assert!(even.iter().all(|served| near(*served, 200)), "{even:?}");
            let alone = served([0, 1_000, 0]).await;
            assert!(near(alone[1], 600), "{alone:?}");
            let within = served([300, 200, 0]).await;
            assert_eq!(within, [300, 200, 0], "nobody is refused who asks for less than he may");
            let uneven = served([2_000, 1_000, 0]).await;
            assert!(near(uneven[0], 400) && near(uneven[1], 200), "{uneven:?}");
        });
    }

    #[test]
    fn who_was_sent_more_than_he_may_have_waits_until_it_is_over() {
        let sim = Sim::new(3);
        let env = sim.node_env(0);
        let rates = Rates::new(&env);
        let limits = Limits { requests: None, bytes: Some(1_000) };
        sim.run_until(async {
            assert_eq!(rates.admit(USER, limits), Ok(()));
            rates.count(USER, 1_000, 5_000);
            assert_eq!(rates.admit(USER, limits), Err(Beyond::Bytes(1_000)));
            env.sleep(Duration::from_millis(3_900)).await;
            assert_eq!(rates.admit(USER, limits), Err(Beyond::Bytes(1_000)));
            env.sleep(Duration::from_millis(200)).await;
            assert_eq!(rates.admit(USER, limits), Ok(()));
        });
    }

    #[test]
    fn who_was_forgotten_while_a_long_answer_was_on_its_way_pays_for_it_all_the_same() {
        let sim = Sim::new(4);
        let rates = Rates::new(&sim.node_env(0));
        let limits = Limits { requests: None, bytes: Some(1_000) };
        assert_eq!(rates.admit(USER, limits), Ok(()));
        while !rates.0.users.lock().is_empty() {
            rates.tell();
        }
        rates.count(USER, 1_000, 5_000);
        assert_eq!(rates.tell()[0].1.bytes, 5_000, "the other nodes hear of it");
        assert_eq!(rates.admit(USER, limits), Err(Beyond::Bytes(1_000)));
    }
}
