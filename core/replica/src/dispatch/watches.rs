//! Watch registry: the keys that applications on this node watch, and their subscriptions at the replicas.
//!
//! Watchers with the same key and options share one follower, which reads the key for all of them. A follower
//! subscribes at the key's replicas (tellers). One task per replica node manages all subscriptions there. See
//! `request::watch`.

use crate::vnode::{
    Digest,
    notify::audience::{GONE, NAMED_BYTES_MAX, NAMED_COST_BYTES, UNKNOWN, Written},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use rustc_hash::FxHashMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::{Notify, Semaphore, watch};

/// Maximum concurrent reads for watches, so that they do not crowd out other requests.
const READS_MAX: usize = 16;
/// Maximum bytes of keys in one subscription message.
const TOLD_BYTES_MAX: usize = 256 << 10;

/// A watched key and its read options.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct What {
    pub(crate) service: usize,
    pub(crate) key: Bytes,
    /// The read options, as text.
    pub(crate) how: String,
}

/// A node that sends change notifications, and the service that they are for.
pub(crate) type Teller = (NodeId, usize);

pub struct Watches {
    state: Mutex<Watched>,
    /// Permits for concurrent reads.
    pub(crate) turns: Semaphore,
}

#[derive(Default)]
struct Watched {
    followers: FxHashMap<What, Arc<Followed>>,
    tellers: BTreeMap<Teller, Subscriptions>,
    last_number: u64,
    bytes: usize,
}

/// The state of one follower.
pub(crate) struct Followed {
    /// The key's id in subscriptions and notifications.
    number: u64,
    key: Bytes,
    /// The value that the watchers see.
    pub(crate) shown: watch::Sender<WatchedValue>,
    heard: Mutex<FollowerState>,
    /// Wakes the follower when the key may have to be read again.
    pub(crate) news: Notify,
}

/// What a follower knows of its key's replicas.
struct FollowerState {
    /// Number of reads begun.
    reads: u64,
    /// The digest that the last read found; `None` while a read is in flight.
    found: Option<u64>,
    /// Digests that replicas have reported since the last read began, except the one that it found. At most two are
    /// kept.
    unseen: BTreeSet<u64>,
}

/// What a key's watchers see.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchedValue {
    /// The number of the read that found the item.
    pub(crate) read: u64,
    pub(crate) item: Option<Bytes>,
}

/// The subscriptions at one node.
#[derive(Default)]
struct Subscriptions {
    followers: BTreeMap<u64, Arc<Followed>>,
    /// Subscriptions to add at the node; `less` has those to cancel.
    more: BTreeSet<u64>,
    less: Vec<u64>,
    wakes: Arc<Notify>,
}

/// The next action of the task that manages a node's subscriptions.
pub(crate) enum Due {
    /// Subscribe to the keys in `more`, and cancel the subscriptions in `less`.
    Tell { more: Vec<(u64, Vec<u8>)>, less: Vec<u64> },
    /// The subscriptions are up to date. Wait for this signal.
    Wait(Arc<Notify>),
    /// No subscriptions are left.
    End,
}

impl Default for Watches {
    fn default() -> Self {
        Self { state: Mutex::default(), turns: Semaphore::new(READS_MAX) }
    }
}

impl Followed {
    /// Starts a read and returns its number. The read covers all earlier notifications.
    pub(crate) fn begin_read(&self) -> u64 {
        let mut heard = self.heard.lock();
        heard.reads += 1;
        heard.found = None;
        heard.unseen.clear();
        heard.reads
    }

    /// Records the digest that the last read found; `None` if the key is absent.
    pub(crate) fn end_read(&self, digest: Option<Digest>) {
        let (mut heard, digest) = (self.heard.lock(), digest.map_or(GONE, |digest| digest.0));
        heard.found = Some(digest);
        heard.unseen.remove(&digest);
    }

    /// Records that the last read failed. The follower is not woken, because an immediate retry may fail too.
    pub(crate) fn fail_read(&self) {
        self.heard.lock().unseen.insert(UNKNOWN);
    }

    /// The number of the last read that has begun.
    pub(crate) fn last_read(&self) -> u64 {
        self.heard.lock().reads
    }

    /// Whether a replica may have something that no read has found.
    pub(crate) fn is_due(&self) -> bool {
        !self.heard.lock().unseen.is_empty()
    }

    /// Forces another read, regardless of notifications.
    pub(crate) fn must_be_read(&self) {
        self.hear(UNKNOWN);
    }

    /// Handles a notification that a replica now has this digest.
    fn hear(&self, digest: u64) {
        let mut heard = self.heard.lock();
        if heard.found == Some(digest) {
            return;
        }
        // Two digests suffice to force another read, because a read finds at most one.
        if heard.unseen.len() < 2 {
            heard.unseen.insert(digest);
        }
        drop(heard);
        self.news.notify_one();
    }
}

impl Watches {
    /// Returns the key's follower, a receiver for its values, and whether it is new, in which case the caller must
    /// start its task. Returns `None` if too many keys are watched.
    pub(crate) fn follow(&self, what: &What) -> Option<(Arc<Followed>, watch::Receiver<WatchedValue>, bool)> {
        let mut watched = self.state.lock();
        if let Some(followed) = watched.followers.get(what) {
            return Some((followed.clone(), followed.shown.subscribe(), false));
        }
        if watched.bytes + cost(&what.key) > NAMED_BYTES_MAX {
            return None;
        }
        watched.bytes += cost(&what.key);
        watched.last_number += 1;
        let (shown, watcher) = watch::channel(WatchedValue::default());
        let followed = Arc::new(Followed {
            number: watched.last_number,
            key: what.key.clone(),
            shown,
            heard: Mutex::new(FollowerState { reads: 0, found: None, unseen: BTreeSet::from([UNKNOWN]) }),
            news: Notify::new(),
        });
        watched.followers.insert(what.clone(), followed.clone());
        Some((followed, watcher, true))
    }

    /// Ends a follower; with `if_unwatched`, only if it has no watchers. Returns whether it has ended.
    pub(crate) fn end(&self, what: &What, followed: &Arc<Followed>, if_unwatched: bool) -> bool {
        let mut watched = self.state.lock();
        if if_unwatched && followed.shown.receiver_count() > 0 {
            return false;
        }
        if watched.followers.get(what).is_some_and(|known| Arc::ptr_eq(known, followed)) {
            watched.followers.remove(what);
            watched.bytes -= cost(&what.key);
        }
        true
    }

    /// Subscribes a follower at a node. Returns whether the node is new, in which case the caller must start its task.
    pub(crate) fn enter(&self, teller: Teller, followed: &Arc<Followed>) -> bool {
        let mut watched = self.state.lock();
        let is_new = !watched.tellers.contains_key(&teller);
        let told = watched.tellers.entry(teller).or_default();
        told.followers.insert(followed.number, followed.clone());
        told.more.insert(followed.number);
        told.wakes.notify_one();
        is_new
    }

    /// Cancels a follower's subscription at a node.
    pub(crate) fn leave(&self, teller: Teller, followed: &Followed) {
        if let Some(told) = self.state.lock().tellers.get_mut(&teller)
            && told.followers.remove(&followed.number).is_some()
        {
            told.more.remove(&followed.number);
            // Cancel even a pending subscription, which may be in flight.
            told.less.push(followed.number);
            told.wakes.notify_one();
        }
    }

    /// Whether all these nodes have confirmed the follower's subscription.
    pub(crate) fn is_told_by(&self, tellers: impl Iterator<Item = Teller>, followed: &Followed) -> bool {
        let watched = self.state.lock();
        let number = followed.number;
        let mut tellers = tellers.map(|teller| watched.tellers.get(&teller));
        tellers.all(|told| {
            told.is_some_and(|told| told.followers.contains_key(&number) && !told.more.contains(&number))
        })
    }

    /// Returns the next action for a node's task. A node without subscriptions is removed.
    pub(crate) fn due(&self, teller: Teller) -> Due {
        let mut watched = self.state.lock();
        let Some(told) = watched.tellers.get_mut(&teller) else { return Due::End };
        if !told.more.is_empty() || !told.less.is_empty() {
            let mut bytes = 0;
            let keys =
                told.more.iter().filter_map(|number| Some((*number, &told.followers.get(number)?.key)));
            let some = keys.take_while(|(_, key)| {
                let fits = bytes == 0 || bytes + key.len() <= TOLD_BYTES_MAX;
                bytes += key.len() + size_of::<u64>();
                fits
            });
            let more = some.map(|(number, key)| (number, key.to_vec())).collect();
            return Due::Tell { more, less: std::mem::take(&mut told.less) };
        }
        if told.followers.is_empty() {
            watched.tellers.remove(&teller);
            return Due::End;
        }
        Due::Wait(told.wakes.clone())
    }

    /// Records that a node has confirmed these subscriptions. The keys are read again, because earlier writes are not
    /// notified.
    pub(crate) fn knows(&self, teller: Teller, numbers: &[u64]) {
        if let Some(told) = self.state.lock().tellers.get_mut(&teller) {
            numbers.iter().for_each(|number| _ = told.more.remove(number));
            let followers = numbers.iter().filter_map(|number| told.followers.get(number));
            followers.for_each(|followed| followed.must_be_read());
        }
    }

    /// Handles a node's change notifications.
    pub(crate) fn tell(&self, teller: Teller, written: &[Written]) {
        let watched = self.state.lock();
        let Some(told) = watched.tellers.get(&teller) else { return };
        for (number, digest) in written {
            if let Some(followed) = told.followers.get(number) {
                followed.hear(*digest);
            }
        }
    }

    /// Resubscribes and rereads all keys at a node that may have lost subscriptions or notifications.
    pub(crate) fn lose(&self, teller: Teller) {
        let mut watched = self.state.lock();
        let Some(told) = watched.tellers.get_mut(&teller) else { return };
        told.less.clear();
        for (number, followed) in &told.followers {
            if told.more.insert(*number) {
                followed.must_be_read();
            }
        }
    }

    /// How many keys are followed.
    pub fn count(&self) -> usize {
        self.state.lock().followers.len()
    }
}

fn cost(key: &Bytes) -> usize {
    key.len() + NAMED_COST_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const TELLER: Teller = (NodeId(1), 0);

    fn what(key: &str) -> What {
        What { service: 0, key: Bytes::copy_from_slice(key.as_bytes()), how: String::new() }
    }

    #[test]
    fn a_key_is_read_again_until_it_is_known_what_every_replica_has() {
        let watches = Watches::default();
        let (followed, ..) = watches.follow(&what("a")).unwrap();
        watches.enter(TELLER, &followed);
        assert!(followed.is_due(), "nobody has read it");
        let finds = |digest: u64, told: &[u64]| {
            followed.begin_read();
            told.iter().for_each(|told| watches.tell(TELLER, &[(1, *told)]));
            followed.end_read(Some(Digest(digest)));
            followed.is_due()
        };
        assert!(!finds(7, &[]) && !finds(7, &[7]));
        watches.tell(TELLER, &[(1, 7)]);
        assert!(!followed.is_due(), "the others have it by now, too");
        assert!(finds(7, &[8]) && finds(8, &[7, 8]), "a replica has something else");
        assert!(finds(8, &[7, 9, 8]), "also where there is no room for all that was told");
        followed.begin_read();
        followed.end_read(None);
        watches.tell(TELLER, &[(1, GONE)]);
        assert!(!followed.is_due());
        watches.lose(TELLER);
        assert!(!followed.is_due(), "it has never been told of the key");
        watches.knows(TELLER, &[1]);
        assert!(followed.is_due());
    }

    #[test]
    fn a_node_is_told_of_keys_in_parts_and_again_after_it_was_lost() {
        let watches = Watches::default();
        let long = "k".repeat(TOLD_BYTES_MAX);
        let followers = ["a", long.as_str(), "b"].map(|key| watches.follow(&what(key)).unwrap().0);
        assert!(watches.enter(TELLER, &followers[0]), "somebody has to tell it");
        assert!(followers[1..].iter().all(|followed| !watches.enter(TELLER, followed)));
        let told = || match watches.due(TELLER) {
            Due::Tell { more, less } => {
                let numbers: Vec<u64> = more.iter().map(|(number, _)| *number).collect();
                watches.knows(TELLER, &numbers);
                (numbers, less)
            }
            _ => Default::default(),
        };
        assert_eq!([told(), told(), told()].map(|(more, _)| more), [vec![1], vec![2], vec![3]]);
        assert!(watches.is_told_by([TELLER].into_iter(), &followers[2]));
        watches.leave(TELLER, &followers[1]);
        assert_eq!(told(), (vec![], vec![2]));
        watches.lose(TELLER);
        assert!(!watches.is_told_by([TELLER].into_iter(), &followers[2]));
        assert_eq!(told(), (vec![1, 3], vec![]));
        [&followers[0], &followers[2]].into_iter().for_each(|followed| watches.leave(TELLER, followed));
        assert_eq!(told(), (vec![], vec![1, 3]));
        assert!(matches!(watches.due(TELLER), Due::End));
    }

    #[test]
    fn a_follower_ends_with_its_last_watcher_and_makes_room() {
        let (watches, long) = (Watches::default(), "k".repeat(NAMED_BYTES_MAX - NAMED_COST_BYTES));
        let (followed, watcher, is_new) = watches.follow(&what(&long)).unwrap();
        let (same, other_watcher, is_newer) = watches.follow(&what(&long)).unwrap();
        assert!(is_new && !is_newer && Arc::ptr_eq(&followed, &same));
        assert!(watches.follow(&what("b")).is_none(), "there is no room");
        drop(watcher);
        assert!(!watches.end(&what(&long), &followed, true));
        drop(other_watcher);
        assert!(watches.end(&what(&long), &followed, true));
        assert!(watches.follow(&what("b")).is_some());
    }
}
