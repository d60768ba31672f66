//! Usage accounting on one node: accumulates clients' traffic, and periodically flushes it to the billing table.

use crate::usage::Usage;
use futures_util::{StreamExt as _, future::ready, stream};
use parking_lot::Mutex;
use rondel_access::{Bills, Month, Target, Traffic};
use rondel_core::{
    Cluster,
    env::Env,
    node::MemberState,
    request::{RequestError, Total},
};
use rustc_hash::{FxHashMap, FxHashSet};
use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{Arc, OnceLock},
    time::Duration,
};

const WORKER: &str = "usage-accounting";
/// The flush interval. A node that is killed loses the traffic since its last flush.
const WRITE_EVERY: Duration = Duration::from_secs(60);
/// Stored data is sampled once in this many flushes.
const LOOK_EVERY: u32 = 60;
/// The size of one month's lines on a node. Beyond it, traffic is counted by user only, so that requests for made-up
/// buckets can't fill memory and disk.
const LINES_BYTES_MAX: usize = 16 << 20;
/// The overhead of a line, besides its names.
const LINE_BYTES: usize = 256;
/// How long a query of the usage waits for a fresh sample of stored data.
const LOOK_MAX: Duration = Duration::from_secs(3);
/// The number of lines that are written concurrently.
const WRITTEN_AT_ONCE: usize = 16;

/// The user name under which guests are counted.
pub(crate) const GUEST: &str = "guest";

/// A user (`None` for guests) and a target.
type Of = (Option<Arc<str>>, Target);

/// The traffic since the last flush.
#[derive(Default)]
struct Lines {
    month: Option<Month>,
    /// The lines that have had traffic since the flush before the last.
    asked: FxHashMap<Of, Traffic>,
    /// The hashes of all lines of the month, and the size of those lines.
    known: FxHashSet<u64>,
    bytes: usize,
    /// The new lines of buckets in which no request has met any data.
    only_missed: FxHashSet<Of>,
}

/// The ledger of a node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<Inner>);

#[derive(Default)]
struct Inner {
    lines: Mutex<Lines>,
    book: OnceLock<Book>,
    /// Held during a flush, so that a concurrent flush waits for it to complete.
    writing: tokio::sync::Mutex<()>,
}

/// The destination of flushes.
struct Book {
    env: Env,
    cluster: Cluster,
    bills: Bills,
    usage: Usage,
}

impl Ledger {
    /// Starts the task that flushes periodically.
    pub(crate) fn keep(&self, cluster: &Cluster, bills: Bills, usage: Usage) {
        let env = cluster.env().clone();
        let book = Book { env: env.clone(), cluster: cluster.clone(), bills, usage };
        if self.0.book.set(book).is_err() {
            return;
        }
        env.worker(WORKER).spawn((Arc::downgrade(&self.0), env), |(kept, env)| async move {
            let mut round = 0;
            loop {
                env.sleep(WRITE_EVERY).await;
                // The task ends when the last listener drops its reference.
                let Some(ledger) = kept.upgrade().map(Self) else { return };
                env.worker(WORKER).watch(ledger.write()).await;
                round += 1;
                if round % LOOK_EVERY == 1 && ledger.0.book.get().is_some_and(Book::is_mine) {
                    env.worker(WORKER).watch(ledger.look()).await;
                }
            }
        });
    }

    /// Adds traffic to a line. A miss is a request that has neither found nor stored anything.
    pub(crate) fn add(&self, of: Of, asked: Traffic, is_miss: bool) {
        if self.0.book.get().is_none() {
            return;
        }
        self.0.lines.lock().add(of, asked, is_miss);
    }

    /// Flushes all traffic so far.
    pub(crate) async fn write(&self) {
        let Some(book) = self.0.book.get() else { return };
        let _writing = self.0.writing.lock().await;

        let missed: Vec<Of> = self.0.lines.lock().only_missed.iter().cloned().collect();
        let targets: Vec<Target> = missed.iter().map(|(_, target)| target.clone()).collect();
        let totals = book.totals(&targets).await;
        let (month, lines) = {
            let mut lines = self.0.lines.lock();
            for (index, of) in missed.into_iter().enumerate() {
                lines.settle_misses(of, totals.get(index) == Some(&Total::default()));
            }
            lines.take(Month::at(book.env.unix_ms()).0)
        };

        let written = stream::iter(lines).map(async |(of, asked)| {
            let user = of.0.as_deref().unwrap_or(GUEST);
            match book.bills.add(month, user, &of.1, asked).await {
                Err(error) if error.nothing_was_done() => {
                    self.add(of, asked, false);
                    None
                }
                // Never retry a write that may have succeeded: it could be billed twice.
                written => written.err(),
            }
        });
        let errors: Vec<_> = written.buffer_unordered(WRITTEN_AT_ONCE).filter_map(ready).collect().await;
        tell_of(&errors, "some requests of the last minute may be missing in the usage of this month");
    }

    /// Samples the stored data, and records it.
    pub(crate) async fn look(&self) {
        let Some(book) = self.0.book.get() else { return };
        let today = Month::at(book.env.unix_ms());
        let buckets = match book.usage.of_all_buckets().await {
            Ok(buckets) => buckets,
            Err(error) => {
                return tracing::warn!(%error, "this month's usage lacks the current storage totals");
            }
        };
        let all = buckets.iter().fold(Total::default(), |all, (_, total)| all.plus(*total));
        let buckets = buckets.into_iter().map(|(bucket, total)| (Target::Bucket(bucket), total));
        let held = stream::iter(buckets.chain([(Target::Any, all)]));
        let written = held.map(async |(on, total)| book.bills.hold(today, &on, total).await.err());
        let errors: Vec<_> = written.buffer_unordered(WRITTEN_AT_ONCE).filter_map(ready).collect().await;
        tell_of(&errors, "this month's usage may lack some storage totals");
    }

    /// Returns a month's lines, including this node's traffic up to now.
    pub(crate) async fn lines_of(&self, month: Month) -> Result<Vec<rondel_access::Line>, RequestError> {
        let Some(book) = self.0.book.get() else {
            return Err(RequestError::NotServing("the node is starting".to_owned()));
        };
        self.write().await;
        if month == Month::at(book.env.unix_ms()).0 {
            // Sampling a large cluster may take longer than the caller should wait.
            let _ = book.env.timeout(LOOK_MAX, self.look()).await;
        }
        book.bills.lines(month).await
    }
}

impl Lines {
    fn add(&mut self, of: Of, asked: Traffic, is_miss: bool) {
        if let Some(line) = self.asked.get_mut(&of) {
            *line = line.plus(asked);
            if !is_miss && !self.only_missed.is_empty() {
                self.only_missed.remove(&of);
            }
            return;
        }

        // A slice would pin the whole request in memory.
        let of = (of.0, of.1.detached());
        let hash = hash_of(&of);
        if !self.known.contains(&hash) {
            let bytes = self.bytes + bytes_of(&of);
            if bytes > LINES_BYTES_MAX && of.1 != Target::Any {
                return self.add((of.0, Target::Any), asked, is_miss);
            }
            self.known.insert(hash);
            self.bytes = bytes;
            if is_miss && matches!(of.1, Target::Bucket(_)) {
                self.only_missed.insert(of.clone());
            }
        }
        self.asked.insert(of, asked);
    }

    /// Counts the misses in an empty bucket for their user alone. Otherwise each made-up name would leave a row for over a year.
    fn settle_misses(&mut self, of: Of, is_bucket_empty: bool) {
        if self.only_missed.remove(&of)
            && is_bucket_empty
            && let Some(asked) = self.asked.remove(&of)
        {
            self.known.remove(&hash_of(&of));
            self.bytes -= bytes_of(&of);
            self.add((of.0, Target::Any), asked, false);
        }
    }

    /// Takes the unflushed traffic with its month. Later traffic counts for the month `now`.
    fn take(&mut self, now: Month) -> (Month, Vec<(Of, Traffic)>) {
        // Otherwise every bucket that a client has ever named would take memory until the month ends.
        self.asked.retain(|_, asked| *asked != Traffic::default());
        let month = self.month.replace(now).unwrap_or(now);

        // The misses since the buckets were measured wait for the next flush.
        let due = self.asked.iter_mut().filter(|(of, _)| month != now || !self.only_missed.contains(of));
        let lines = due.map(|(of, asked)| (of.clone(), std::mem::take(asked))).collect();
        if month != now {
            *self = Self { month: Some(now), ..Self::default() };
        }
        (month, lines)
    }
}

fn hash_of(of: &Of) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(of)
}

fn bytes_of((_, target): &Of) -> usize {
    match target {
        Target::Any => LINE_BYTES,
        Target::Type(kind) => LINE_BYTES + kind.len(),
        Target::Bucket(bucket) => LINE_BYTES + bucket.kind().len() + bucket.name().len(),
    }
}

fn tell_of(errors: &[RequestError], what_for: &str) {
    if let Some(error) = errors.first() {
        tracing::warn!(%error, times = errors.len(), "{what_for}");
    }
}

impl Book {
    /// Returns the stored data of each target, or nothing if the cluster can't tell in time.
    async fn totals(&self, targets: &[Target]) -> Vec<Total> {
        if targets.is_empty() {
            return Vec::new();
        }
        self.env.timeout(LOOK_MAX, self.usage.of(targets)).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Whether this node samples for the cluster: the first member that is up does. Duplicate samples are harmless.
    fn is_mine(&self) -> bool {
        let members = self.cluster.status().members;
        let first = members.iter().filter(|it| it.state != MemberState::Down).map(|it| it.node).min();
        first.is_none_or(|first| first == self.cluster.node())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_kv::Bucket;

    fn bucket(name: impl Into<Vec<u8>>) -> Target {
        Target::Bucket(Bucket::new(name.into()).unwrap())
    }

    #[test]
    fn lines_are_added_up_until_they_are_written_and_belong_to_their_month() {
        let [december, january] = ["2026-12", "2027-01"].map(|month| month.parse::<Month>().unwrap());
        let (mut lines, one) = (Lines::default(), Traffic { requests: 1, bytes_in: 2, bytes_out: 3 });
        lines.take(december);
        let of = || (Some(Arc::from("ann")), bucket("carts"));
        lines.add(of(), one, false);
        lines.add(of(), one, false);
        assert_eq!(lines.take(december), (december, vec![(of(), one.plus(one))]));
        assert_eq!(lines.take(december), (december, Vec::new()));
        lines.add(of(), one, false);
        assert_eq!(lines.take(january), (december, vec![(of(), one)]));
        assert_eq!((lines.take(january), lines.bytes), ((january, Vec::new()), 0));
    }

    #[test]
    fn an_idle_line_is_dropped_and_counts_only_once_against_the_limit() {
        let month: Month = "2026-12".parse().unwrap();
        let one = Traffic { requests: 1, ..Traffic::default() };
        let mut lines = Lines::default();
        for _ in 0..3 {
            lines.add((None, bucket("carts")), one, false);
            assert_eq!(lines.take(month).1, [((None, bucket("carts")), one)]);

            lines.take(month);
            assert!(lines.asked.is_empty());
        }
        assert_eq!(lines.bytes, LINE_BYTES + "default".len() + "carts".len());
    }

    #[test]
    fn whoever_asks_for_ever_new_buckets_fills_nothing() {
        let (mut lines, one) = (Lines::default(), Traffic { requests: 1, ..Traffic::default() });
        let asked = 1_000;
        for number in 0..asked {
            let name = [format!("{number} ").into_bytes(), vec![b'x'; 50_000]].concat();
            lines.add((None, bucket(name)), one, false);
        }
        assert!(lines.bytes <= LINES_BYTES_MAX + LINE_BYTES, "{}", lines.bytes);
        assert_eq!(lines.asked.values().map(|line| line.requests).sum::<u64>(), asked);
        assert!(lines.asked[&(None, Target::Any)].requests > asked / 2);
    }
}
