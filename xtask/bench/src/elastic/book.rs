//! The clients' history: acknowledged writes, writes with an unknown outcome, and latencies.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// A key: each client has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) client: u32,
    pub(super) number: u32,
}

impl Key {
    pub(super) fn bytes(self) -> Vec<u8> {
        format!("client {} key {}", self.client, self.number).into_bytes()
    }
}

/// A key's value, or `None` if the key is absent.
type Value = Option<u64>;

/// A key's valid values: the last acknowledged write, and all attempts since.
#[derive(Debug, Clone, Default)]
struct KeyState {
    acknowledged: Value,
    since: Vec<Value>,
    /// Unanswered writes that no read had seen when a later write was acknowledged. A killed node may have them on
    /// disk, and they become siblings when it returns.
    unseen: Vec<u64>,
    /// The values that the last read returned.
    seen: Vec<u64>,
}

/// How long one request took.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestTiming {
    pub(super) at: Instant,
    pub(super) took: Duration,
}

/// A request that failed or has an unknown outcome.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    /// The node that the client had asked.
    pub(super) node: String,
    pub(super) under_way: Range<Instant>,
    pub(super) why: String,
}

/// An invalid response.
#[derive(Debug, Clone)]
pub(super) struct Violation {
    pub(super) what: String,
    /// When a write that reappeared after being replaced was in flight. If a node was lost then, the write may have been
    /// applied twice.
    pub(super) again: Option<Range<Instant>>,
}

#[derive(Default)]
struct Pages {
    known: BTreeMap<Key, KeyState>,
    /// When each write was in flight. An unacknowledged write counts as still in flight.
    under_way: BTreeMap<u64, Range<Instant>>,
    failed: Vec<Failure>,
    timed: Vec<RequestTiming>,
    wrong: Vec<Violation>,
}

/// The history that all clients share.
pub(super) struct Book {
    pub(super) keys: u32,
    over: AtomicBool,
    /// The percentage of writes that are deletes.
    deletes: AtomicU32,
    values: AtomicU64,
    pages: Mutex<Pages>,
}

/// The result of a run.
pub(super) struct Summary {
    pub(super) requests: usize,
    pub(super) failed: Vec<Failure>,
    pub(super) timed: Vec<RequestTiming>,
    pub(super) wrong: Vec<Violation>,
}

impl Book {
    pub(super) fn new(keys: u32) -> Self {
        let (over, deletes) = (AtomicBool::new(false), AtomicU32::new(10));
        Self { keys, over, deletes, values: AtomicU64::new(0), pages: Mutex::default() }
    }

    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Allows clients to run, also after earlier clients were stopped.
    pub(super) fn begin(&self) {
        self.over.store(false, Ordering::Relaxed);
    }

    pub(super) fn deletes(&self) -> u32 {
        self.deletes.load(Ordering::Relaxed)
    }

    pub(super) fn set_deletes(&self, of_a_hundred: u32) {
        self.deletes.store(of_a_hundred, Ordering::Relaxed);
    }

    pub(super) fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Records that a write is sent. It may be applied at any later time.
    pub(super) fn begins(&self, key: Key, value: Value) {
        let (mut pages, now) = (self.pages(), Instant::now());
        pages.under_way.extend(value.map(|value| (value, now..now)));
        pages.known.entry(key).or_default().since.push(value);
    }

    /// Records an acknowledgement. The write supersedes everything that its client had read.
    pub(super) fn ends(&self, key: Key, value: Value) {
        let mut pages = self.pages();
        if let Some(under_way) = value.and_then(|value| pages.under_way.get_mut(&value)) {
            under_way.end = Instant::now();
        }
        let known = pages.known.entry(key).or_default();
        let unanswered = std::mem::take(&mut known.since).into_iter().filter(|tried| *tried != value);
        known.unseen.extend(unanswered.flatten());
        let KeyState { unseen, seen, .. } = known;
        unseen.retain(|tried| !seen.contains(tried));
        known.acknowledged = value;
    }

    /// Checks a read: it must return the last acknowledged write, or a later attempt that replaced it.
    pub(super) fn read(&self, key: Key, found: Vec<u64>) {
        let mut pages = self.pages();
        let known = pages.known.entry(key).or_default();
        known.seen.clone_from(&found);
        let KeyState { acknowledged, since, unseen, .. } = known.clone();
        let tried = |value: &u64| since.contains(&Some(*value));
        let is_due = |value: &u64| Some(*value) == acknowledged || tried(value) || unseen.contains(value);
        let strange = found.iter().find(|value| !is_due(value));
        let replaced = found.iter().any(tried) || since.contains(&None);
        let lost = acknowledged.filter(|value| !found.contains(value) && !replaced);
        if let Some(value) = strange {
            let what = format!("{key:?}: write {value} came back; acknowledged is {acknowledged:?}");
            let again = pages.under_way.get(value).cloned();
            pages.wrong.push(Violation { what, again });
        }
        if let Some(value) = lost {
            let what = format!("{key:?}: write {value} was acknowledged and is lost; there is {found:?}");
            pages.wrong.push(Violation { what, again: None });
        }
    }

    pub(super) fn keys_known(&self) -> Vec<Key> {
        self.pages().known.keys().copied().collect()
    }

    /// Records a request that has just failed, with its start time and node.
    pub(super) fn failed(&self, node: &str, began: Instant, why: String) {
        let (node, under_way) = (node.to_owned(), began..Instant::now());
        self.pages().failed.push(Failure { node, under_way, why });
    }

    /// Runs a request and records its latency.
    pub(super) fn time<T>(&self, request: impl FnOnce() -> T) -> T {
        let at = Instant::now();
        let answer = request();
        let took = at.elapsed();
        self.pages().timed.push(RequestTiming { at, took });
        answer
    }

    pub(super) fn summary(&self) -> Summary {
        let Pages { failed, timed, wrong, .. } = std::mem::take(&mut *self.pages());
        Summary { requests: timed.len(), failed, timed, wrong }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = Key { client: 1, number: 2 };

    fn wrong(book: &Book, found: &[u64]) -> usize {
        book.read(KEY, found.to_vec());
        std::mem::take(&mut book.pages().wrong).len()
    }

    #[test]
    fn what_was_acknowledged_must_be_there_and_nothing_older() {
        let book = Book::new(1);
        for value in [Some(1), Some(2)] {
            book.begins(KEY, value);
            book.ends(KEY, value);
        }
        assert_eq!([wrong(&book, &[2]), wrong(&book, &[]), wrong(&book, &[1, 2])], [0, 1, 1]);
        assert_eq!(wrong(&book, &[1]), 2, "the old one is back and the new one is lost");
    }

    #[test]
    fn a_write_without_an_answer_may_come_late_but_not_twice() {
        let book = Book::new(1);
        book.begins(KEY, Some(1));
        assert_eq!(wrong(&book, &[]), 0);
        book.begins(KEY, Some(2));
        book.ends(KEY, Some(2));
        assert_eq!([wrong(&book, &[1]), wrong(&book, &[1, 2])], [1, 0], "it comes beside the other one");
        book.begins(KEY, Some(3));
        book.ends(KEY, Some(3));
        assert_eq!([wrong(&book, &[3]), wrong(&book, &[1, 3])], [0, 1], "who wrote last had seen it");
    }

    #[test]
    fn what_was_tried_may_be_there_or_not() {
        let book = Book::new(1);
        book.begins(KEY, Some(1));
        book.ends(KEY, Some(1));
        book.begins(KEY, Some(2));
        assert_eq!(
            [wrong(&book, &[1]), wrong(&book, &[2]), wrong(&book, &[1, 2]), wrong(&book, &[])],
            [0, 0, 0, 1]
        );
        book.begins(KEY, None);
        assert_eq!(wrong(&book, &[]), 0, "the deletion may have been done");
    }
}
