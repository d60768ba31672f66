//! Login backoff: exponential delays after wrong passwords.
//!
//! Delays are tracked per network and user name, so a client can't lock out a user on another network. Names are hashed
//! into a few slots whether or not the user exists, so response times do not reveal which users exist.

use parking_lot::Mutex;
use rondel_core::env::Env;
use rustc_hash::FxHashMap;
use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

/// The delay after the first wrong password. It doubles with each further one.
const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The backoff resets after this long without a wrong password.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// The number of slots that the user names of one network are hashed into.
const NAMES: u64 = 64;
/// The most entries. Beyond that, only those with a pending delay are kept; if those are still too many, all are
/// dropped.
const NOTES_MAX: usize = 10_000;

/// The key of a backoff entry: a network, and the slot of a user name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct AttemptKey {
    network: IpAddr,
    name: u64,
}

#[derive(Debug, Clone, Copy)]
struct Note {
    wait: Duration,
    /// The earliest time of the next attempt.
    next: Instant,
}

/// The backoff state of all clients.
pub(crate) struct LoginBackoff {
    env: Env,
    key: u64,
    notes: Mutex<FxHashMap<AttemptKey, Note>>,
}

impl LoginBackoff {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), key: env.random_u64(), notes: Mutex::default() }
    }

    pub(crate) fn who(&self, name: &str, from: IpAddr) -> AttemptKey {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.key.to_le_bytes()).update(name.as_bytes());
        let hash = hasher.finalize();
        AttemptKey { network: network(from), name: u64::from(hash.as_bytes()[0]) % NAMES }
    }

    /// Returns the delay for an attempt, or `None` if too many attempts are queued already. Each queued attempt delays
    /// the next one further.
    pub(crate) fn wait(&self, who: AttemptKey) -> Option<Duration> {
        let now = self.env.now();
        let mut notes = self.notes.lock();
        let Some(note) = notes.get_mut(&who) else { return Some(Duration::ZERO) };
        let left = note.next.saturating_duration_since(now);
        if left > WAIT_MAX {
            return None;
        }
        note.next = note.next.max(now) + note.wait;
        Some(left)
    }

    /// Whether an attempt would be delayed now. The call does not extend the delay.
    pub(crate) fn has_to_wait(&self, who: AttemptKey) -> bool {
        let now = self.env.now();
        self.notes.lock().get(&who).is_some_and(|note| note.next > now)
    }

    pub(crate) fn was_wrong(&self, who: AttemptKey) {
        let now = self.env.now();
        let mut notes = self.notes.lock();
        if notes.len() >= NOTES_MAX && !notes.contains_key(&who) {
            notes.retain(|_, note| note.next > now);
            if notes.len() >= NOTES_MAX {
                notes.clear();
            }
        }
        let known = notes.get(&who).filter(|note| now.saturating_duration_since(note.next) < FORGOTTEN_AFTER);
        let wait = known.map_or(WAIT_FIRST, |note| (2 * note.wait).min(WAIT_MAX));
        let next = known.map_or(now, |note| note.next).max(now + wait);
        notes.insert(who, Note { wait, next });
    }

    pub(crate) fn was_right(&self, who: AttemptKey) {
        self.notes.lock().remove(&who);
    }
}

/// Returns the network that shares a backoff. An IPv6 client controls its whole prefix. For IPv4 it is a single
/// address, so a program that retries a wrong password for ever delays no other machine.
fn network(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        ip @ IpAddr::V4(_) => ip,
        IpAddr::V6(ip) => IpAddr::V6((u128::from(ip) & !u128::from(u64::MAX)).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::Sim;

    #[test]
    fn wrong_passwords_hold_up_their_network_alone_and_longer_each_time() {
        let sim = Sim::new(1);
        let patience = LoginBackoff::new(&sim.node_env(0));
        let near: IpAddr = "10.0.0.1".parse().unwrap();
        let (ann, ann_elsewhere) =
            (patience.who("ann", near), patience.who("ann", "10.0.0.2".parse().unwrap()));
        assert_eq!(patience.wait(ann), Some(Duration::ZERO));
        patience.was_wrong(ann);
        patience.was_wrong(ann);
        assert_eq!(patience.wait(ann), Some(Duration::from_secs(2)));
        assert_eq!(patience.wait(ann), Some(Duration::from_secs(4)), "one at a time");
        assert_eq!(patience.wait(ann_elsewhere), Some(Duration::ZERO));
        assert_eq!(patience.who("ann", "::ffff:10.0.0.1".parse().unwrap()), ann, "the same address");
        for _ in 0..40 {
            patience.wait(ann);
        }
        assert_eq!(patience.wait(ann), None, "so many wait already");
        patience.was_right(ann);
        assert_eq!(patience.wait(ann), Some(Duration::ZERO));
    }

    #[test]
    fn notes_are_bounded() {
        let sim = Sim::new(1);
        let patience = LoginBackoff::new(&sim.node_env(0));
        for number in 0..20_000u32 {
            patience.was_wrong(patience.who("ann", IpAddr::V4((number << 8).into())));
            assert!(patience.notes.lock().len() <= NOTES_MAX);
        }
    }
}
