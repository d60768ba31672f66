//! Watch subscriptions: the nodes to notify when rows of this node are written.
//!
//! A subscriber registers each row once under a numeric id, and then polls for changes. Only the latest digest of a row
//! is kept, however often it is written between polls. If the two sides lose sync, the subscriber starts a new session
//! and registers all rows again.

use crate::{
    reply::{Failure, FailureCode},
    store::{RowKey, row::Notes},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use rustc_hash::FxHashMap;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The memory limit of one node's subscription to one service: about 100,000 rows.
pub(crate) const NAMED_BYTES_MAX: usize = 16 << 20;
/// The memory cost of a subscribed row, excluding its key.
pub(crate) const NAMED_COST_BYTES: usize = 128;
/// A subscription expires after this long without a request.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(90);
/// The maximum number of changes in one response. The rest follow in the next.
const NEWS_MAX: usize = 4_096;

/// The digest value for a removed item.
pub(crate) const GONE: u64 = 0;
/// The digest value for an unknown digest.
pub(crate) const UNKNOWN: u64 = u64::MAX;

/// A change notification: the row's id and its new digest.
pub(crate) type Written = (u64, u64);

/// A subscriber: a node and a service index.
pub(crate) type Listener = (NodeId, usize);

/// A change to a subscription.
pub(crate) struct Wishes {
    pub(crate) session: u64,
    /// Starts a new session, which discards the subscriber's previous one.
    pub(crate) begins: bool,
    pub(crate) more: Vec<(u64, RowKey)>,
    pub(crate) less: Vec<u64>,
}

#[derive(Default)]
pub struct WatchRegistry(Mutex<Listeners>);

#[derive(Default)]
struct Listeners {
    all: BTreeMap<Listener, Attention>,
    rows: FxHashMap<RowKey, Vec<(Listener, u64)>>,
}

struct Attention {
    session: u64,
    rows: FxHashMap<u64, RowKey>,
    bytes: usize,
    /// The digests of the rows written since the last poll, by id.
    news: BTreeMap<u64, u64>,
    wakes: Arc<Notify>,
    asked_at: Instant,
}

impl WatchRegistry {
    /// Applies a subscription change, and returns the `Notify` that signals pending notifications.
    pub(crate) fn listen(&self, who: Listener, wishes: Wishes, now: Instant) -> Result<Arc<Notify>, Failure> {
        let mut listeners = self.0.lock();
        if wishes.begins && listeners.all.get(&who).is_none_or(|known| known.session != wishes.session) {
            listeners.forget(who);
            listeners.all.insert(who, Attention::new(wishes.session, now));
        }
        let Listeners { all, rows } = &mut *listeners;
        let known = in_session(all, who, wishes.session)?;
        known.asked_at = now;
        for number in wishes.less {
            if let Some(at) = known.rows.remove(&number) {
                known.bytes -= cost(&at);
                known.news.remove(&number);
                strike_off(rows, &at, who, number);
            }
        }
        for (number, at) in wishes.more {
            if known.rows.contains_key(&number) {
                continue;
            }
            if known.bytes + cost(&at) > NAMED_BYTES_MAX {
                return Err(Failure::because(FailureCode::Overloaded, "the node watches too many keys"));
            }
            known.bytes += cost(&at);
            rows.entry(at.clone()).or_default().push((who, number));
            known.rows.insert(number, at);
        }
        Ok(known.wakes.clone())
    }

    /// Takes a subscriber's pending notifications.
    pub(crate) fn news(&self, who: Listener, session: u64, now: Instant) -> Result<Vec<Written>, Failure> {
        let mut listeners = self.0.lock();
        let known = in_session(&mut listeners.all, who, session)?;
        known.asked_at = now;
        let told = std::iter::from_fn(|| known.news.pop_first());
        Ok(told.take(NEWS_MAX).collect())
    }

    /// Queues notifications for written rows. The writes are already readable, so a notified subscriber sees them.
    pub(crate) fn tell<'a>(&self, written: impl Iterator<Item = (&'a RowKey, &'a Option<Bytes>)>) {
        // Lock even without subscribers, so that a later subscriber is sure to see these writes.
        let mut listeners = self.0.lock();
        let Listeners { all, rows } = &mut *listeners;
        if rows.is_empty() {
            return;
        }
        for (row, listeners) in written.filter_map(|(at, row)| Some((row, rows.get(at)?))) {
            let digest = row.as_ref().map_or(GONE, |row| Notes::of(row).digest.unwrap_or(UNKNOWN));
            for (who, number) in listeners {
                if let Some(listener) = all.get_mut(who) {
                    listener.news.insert(*number, digest);
                    listener.wakes.notify_one();
                }
            }
        }
    }

    /// Expires an idle subscription, and returns whether the session has ended.
    pub(crate) fn is_over(&self, who: Listener, session: u64, now: Instant) -> bool {
        let mut listeners = self.0.lock();
        let Some(known) = listeners.all.get(&who).filter(|known| known.session == session) else {
            return true;
        };
        let is_silent = now.saturating_duration_since(known.asked_at) >= SILENCE_MAX;
        if is_silent {
            listeners.forget(who);
        }
        is_silent
    }

    /// Returns the number of subscribed rows.
    #[cfg(feature = "testing")]
    pub fn rows(&self) -> usize {
        self.0.lock().rows.len()
    }
}

impl Listeners {
    fn forget(&mut self, who: Listener) {
        let Some(known) = self.all.remove(&who) else { return };
        for (number, at) in known.rows {
            strike_off(&mut self.rows, &at, who, number);
        }
        // Wake a pending poll so that it sees the end of the session.
        known.wakes.notify_one();
    }
}

impl Attention {
    fn new(session: u64, now: Instant) -> Self {
        let (rows, news, wakes) = (FxHashMap::default(), BTreeMap::new(), Arc::default());
        Self { session, rows, bytes: 0, news, wakes, asked_at: now }
    }
}

fn in_session(
    all: &mut BTreeMap<Listener, Attention>,
    who: Listener,
    session: u64,
) -> Result<&mut Attention, Failure> {
    let known = all.get_mut(&who).filter(|known| known.session == session);
    known.ok_or_else(|| Failure::because(FailureCode::NotReady, "the node does not know this session"))
}

fn cost(at: &RowKey) -> usize {
    at.key.len() + NAMED_COST_BYTES
}

fn strike_off(rows: &mut FxHashMap<RowKey, Vec<(Listener, u64)>>, at: &RowKey, who: Listener, number: u64) {
    if let Some(listeners) = rows.get_mut(at) {
        listeners.retain(|listener| *listener != (who, number));
        if listeners.is_empty() {
            rows.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::TableId;
    use bytes::Bytes;
    use rondel_proto::id::Position;

    const ANN: Listener = (NodeId(1), 0);
    const BOB: Listener = (NodeId(2), 0);

    fn row(key: &str) -> RowKey {
        RowKey { table: TableId(16), position: Position(0), key: Bytes::copy_from_slice(key.as_bytes()) }
    }

    fn now() -> Instant {
        crate::testing::Sim::new(1).node_env(0).now()
    }

    fn wishes(session: u64, begins: bool, more: &[(u64, &str)], less: &[u64]) -> Wishes {
        let more = more.iter().map(|(number, key)| (*number, row(key))).collect();
        Wishes { session, begins, more, less: less.to_vec() }
    }

    #[test]
    fn each_listener_hears_once_of_what_it_has_named_however_often_it_was_written() {
        let (audience, now) = (WatchRegistry::default(), now());
        let write = |keys: &[&str]| {
            let gone = keys.iter().map(|key| (row(key), None)).collect::<Vec<_>>();
            audience.tell(gone.iter().map(|(at, row)| (at, row)));
        };
        write(&["a"]);
        audience.listen(ANN, wishes(7, true, &[(1, "a"), (2, "b")], &[]), now).unwrap();
        audience.listen(BOB, wishes(8, true, &[(1, "b")], &[]), now).unwrap();
        assert_eq!(audience.news(ANN, 7, now).unwrap(), [], "what was before that, can be read");
        for _ in 0..3 {
            write(&["a", "b", "c"]);
        }
        assert_eq!(audience.news(ANN, 7, now).unwrap(), [(1, GONE), (2, GONE)]);
        assert_eq!(audience.news(ANN, 7, now).unwrap(), []);
        assert_eq!(audience.news(BOB, 8, now).unwrap(), [(1, GONE)]);
        audience.listen(ANN, wishes(7, false, &[], &[2]), now).unwrap();
        write(&["a", "b"]);
        assert_eq!(audience.news(ANN, 7, now).unwrap(), [(1, GONE)]);
    }

    #[test]
    fn a_new_session_and_a_long_silence_free_what_was_named() {
        let (audience, now) = (WatchRegistry::default(), now());
        audience.listen(ANN, wishes(7, true, &[(1, "a"), (2, "b")], &[]), now).unwrap();
        // A duplicate request changes nothing.
        audience.listen(ANN, wishes(7, true, &[(1, "a"), (2, "b")], &[]), now).unwrap();
        assert_eq!(audience.rows(), 2);
        audience.listen(ANN, wishes(9, true, &[(3, "c")], &[]), now).unwrap();
        assert_eq!(audience.rows(), 1);
        assert_eq!(audience.news(ANN, 7, now).unwrap_err().code, FailureCode::NotReady);
        assert!(audience.is_over(ANN, 7, now) && !audience.is_over(ANN, 9, now));
        assert!(audience.is_over(ANN, 9, now + SILENCE_MAX));
        assert_eq!(audience.rows(), 0);
    }

    #[test]
    fn nobody_names_more_than_there_is_room_for() {
        let (audience, now) = (WatchRegistry::default(), now());
        let long = "k".repeat(NAMED_BYTES_MAX / 2 - NAMED_COST_BYTES);
        let more = [(1, long.as_str()), (2, long.as_str()), (3, "one more")];
        let refused = audience.listen(ANN, wishes(7, true, &more, &[]), now).unwrap_err();
        assert_eq!(refused.code, FailureCode::Overloaded);
        audience.listen(ANN, wishes(7, false, &[(3, "in its place")], &[1]), now).unwrap();
    }
}
