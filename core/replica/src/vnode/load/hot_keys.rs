//! Hot key detection: samples the operations that clients cause on this node's replicas, and estimates the rates of the
//! busiest keys and of each partition.
//!
//! Keys are counted by a Space-Saving sketch \[Space-Saving\]. Partitions are counted in the cells of the largest ring,
//! so the counts stay valid when the ring is split. All counts are halved regularly, and nothing is persisted.

use crate::{
    env::Env,
    reply::{Outcome, ReplyTo},
    ring::{Bits, Partition},
};
use parking_lot::Mutex;
use rondel_proto::{id::Position, wire};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// One operation in this many is sampled.
const SAMPLE_EVERY: u64 = 64;
/// The size of the sketch. It holds every key with more than one 256th of the samples.
const KEYS_MAX: usize = 256;
/// How much of a key is kept for display.
const KEY_BYTES_MAX: usize = 1_024;
/// How often the counts are halved. After this time, a new hot key shows at least half of its rate.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// Fewer samples of a key may be chance.
const KEY_SAMPLES_MIN: f64 = 3.0;
/// Counts that have decayed below this are forgotten.
const SAMPLES_MIN: f64 = 0.1;
/// The low bits of a position that no ring uses to select a partition.
const WITHIN_CELL: u64 = u64::MAX >> 15;

/// Rates of operations on replicas. A write counts once for each replica, and a read once for each replica asked.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// Reads and uncoordinated messages per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// Bytes of requests and replies per second.
    pub bytes_per_s: f64,
}

impl Traffic {
    /// Returns the reads and writes per second.
    #[must_use]
    pub fn per_s(&self) -> f64 {
        self.reads_per_s + self.writes_per_s
    }

    #[doc(hidden)]
    pub fn add(&mut self, other: Self) {
        self.reads_per_s += other.reads_per_s;
        self.writes_per_s += other.writes_per_s;
        self.bytes_per_s += other.bytes_per_s;
    }
}

/// An operation on a replica.
pub(crate) struct Access<'a> {
    /// The service's name.
    pub(crate) service: &'static str,
    pub(crate) position: Position,
    pub(crate) key: &'a [u8],
    pub(crate) is_write: bool,
    pub(crate) bytes: usize,
}

/// The identity of a counted key. The position tells long keys apart.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct CountedKey {
    pub position: Position,
    pub service: String,
    /// The first [`KEY_BYTES_MAX`] bytes of the key.
    pub start: Vec<u8>,
    pub is_truncated: bool,
}

/// A node's recent traffic, with its busiest keys and partitions first.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Default)]
pub struct TrafficReport {
    pub total: Traffic,
    pub keys: Vec<(CountedKey, Traffic)>,
    pub partitions: Vec<(Partition, Traffic)>,
}

/// The traffic counts of a node.
#[derive(Default)]
pub struct TrafficCounter {
    operations: AtomicU64,
    sketch: Arc<Mutex<Sketch>>,
}

impl TrafficCounter {
    /// Counts an operation, and returns the responder to use for it. A sampled operation is recorded with its reply.
    pub(crate) fn count(&self, env: &Env, access: &Access<'_>, mut reply: ReplyTo) -> ReplyTo {
        if !one_in(SAMPLE_EVERY, self.operations.fetch_add(1, Relaxed)) {
            return reply;
        }
        let Access { service, position, key, is_write, bytes } = *access;
        let start = key[..key.len().min(KEY_BYTES_MAX)].to_vec();
        let key =
            CountedKey { position, service: service.into(), is_truncated: start.len() < key.len(), start };
        let (sketch, now, accepted) = (self.sketch.clone(), env.now(), reply.take_accepted());
        let counted = ReplyTo::new(move |outcome: Outcome| {
            let bytes = bytes + outcome.as_ref().map_or(0, |body| body.len());
            sketch.lock().record(now, key, Counts::one(is_write, bytes));
            reply.send(outcome);
        });
        counted.or_accepted(accepted)
    }

    /// Whether the key at `position` has had a quarter of the recent operations, and at least several hundred.
    pub fn is_hot(&self, now: Instant, position: Position) -> bool {
        let mut sketch = self.sketch.lock();
        sketch.decay(now);

        let total: f64 = sketch.keys.iter().map(Entry::estimate).sum();
        let samples_min = (total / 4.0).max(2.0 * KEY_SAMPLES_MIN);
        sketch
            .keys
            .iter()
            .any(|entry| entry.key.position == position && entry.counts.samples() >= samples_min)
    }

    /// Returns the exact number of operations since the node started.
    pub fn operations(&self) -> u64 {
        self.operations.load(Relaxed)
    }

    /// Returns the traffic with up to `limit` keys, and as many partitions of a ring of this size.
    pub fn report(&self, now: Instant, bits: Bits, limit: usize) -> TrafficReport {
        self.sketch.lock().report(now, bits, limit)
    }
}

/// Returns true for one in `every` values of a counter, in a pattern that no periodic workload matches. The hash is the
/// finalizer of SplitMix64.
pub(crate) fn one_in(every: u64, counter: u64) -> bool {
    let mut hash = counter.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (hash ^ hash >> 31).is_multiple_of(every)
}

/// Keeps the `limit` entries with the most operations, in descending order.
pub fn keep_busiest<T>(entries: &mut Vec<T>, limit: usize, traffic: fn(&T) -> Traffic) {
    entries.sort_by(|a, b| traffic(b).per_s().total_cmp(&traffic(a).per_s()));
    entries.truncate(limit);
}

/// Decaying counts of samples.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    reads: f64,
    writes: f64,
    bytes: f64,
}

impl Counts {
    fn one(is_write: bool, bytes: usize) -> Self {
        Self { reads: f64::from(!is_write), writes: f64::from(is_write), bytes: bytes as f64 }
    }

    fn samples(self) -> f64 {
        self.reads + self.writes
    }

    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
    }

    fn times(self, factor: f64) -> Self {
        Self { reads: self.reads * factor, writes: self.writes * factor, bytes: self.bytes * factor }
    }
}

struct Entry {
    key: CountedKey,
    /// The samples since the key entered the sketch, which are certainly its own.
    counts: Counts,
    /// The count of the entry that it replaced. It protects the key from eviction, and is never reported.
    inherited: f64,
}

impl Entry {
    fn estimate(&self) -> f64 {
        self.counts.samples() + self.inherited
    }
}

#[derive(Default)]
struct Sketch {
    keys: Vec<Entry>,
    /// Counts by the first position of their cell.
    cells: BTreeMap<Position, Counts>,
    /// The time of the last halving, or of the first sample after an idle period.
    halved_at: Option<Instant>,
    /// The seconds before `halved_at` that the counts cover, halved with them.
    covered_s: f64,
}

impl Sketch {
    fn record(&mut self, now: Instant, key: CountedKey, counts: Counts) {
        self.decay(now);
        if self.cells.is_empty() {
            (self.halved_at, self.covered_s) = (Some(now), 0.0);
        }
        self.cells.entry(Position(key.position.0 & !WITHIN_CELL)).or_default().add(counts);
        if let Some(entry) = self.keys.iter_mut().find(|entry| entry.key == key) {
            entry.counts.add(counts);
        } else if self.keys.len() < KEYS_MAX {
            self.keys.push(Entry { key, counts, inherited: 0.0 });
        } else if let Some(least) = self.keys.iter_mut().min_by(|a, b| a.estimate().total_cmp(&b.estimate()))
        {
            *least = Entry { key, counts, inherited: least.estimate() };
        }
    }

    fn decay(&mut self, now: Instant) {
        let Some(halved_at) = self.halved_at else { return };
        let halvings = now.saturating_duration_since(halved_at).as_secs() / HALF_LIFE.as_secs();
        if halvings == 0 {
            return;
        }
        let (factor, half_life_s) = (0.5_f64.powf(halvings as f64), HALF_LIFE.as_secs_f64());
        self.halved_at = Some(halved_at + Duration::from_secs(halvings * HALF_LIFE.as_secs()));
        self.covered_s = half_life_s + (self.covered_s - half_life_s) * factor;
        self.cells.retain(|_, counts| {
            *counts = counts.times(factor);
            counts.samples() >= SAMPLES_MIN
        });
        self.keys.retain_mut(|entry| {
            (entry.counts, entry.inherited) = (entry.counts.times(factor), entry.inherited * factor);
            entry.estimate() >= SAMPLES_MIN
        });
    }

    fn report(&mut self, now: Instant, bits: Bits, limit: usize) -> TrafficReport {
        self.decay(now);
        let since = self.halved_at.map(|at| now.saturating_duration_since(at)).unwrap_or_default();
        let seconds = (self.covered_s + since.as_secs_f64()).max(1.0);
        let traffic = |counts: Counts| {
            let Counts { reads, writes, bytes } = counts.times(SAMPLE_EVERY as f64 / seconds);
            Traffic { reads_per_s: reads, writes_per_s: writes, bytes_per_s: bytes }
        };
        let mut report = TrafficReport::default();
        for (position, counts) in &self.cells {
            let (partition, traffic) = (Partition::of(*position, bits), traffic(*counts));
            report.total.add(traffic);
            match report.partitions.last_mut() {
                Some((last, sum)) if *last == partition => sum.add(traffic),
                _ => report.partitions.push((partition, traffic)),
            }
        }
        let keys = self.keys.iter().filter(|entry| entry.counts.samples() >= KEY_SAMPLES_MIN);
        report.keys = keys.map(|entry| (entry.key.clone(), traffic(entry.counts))).collect();
        keep_busiest(&mut report.keys, limit, |entry| entry.1);
        keep_busiest(&mut report.partitions, limit, |entry| entry.1);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;

    const HOT: Position = Position(0x1234_5678_9abc_def0);

    /// Runs 20,000 operations a second on distinct keys. If `is_hot`, every hundredth goes to [`HOT`] instead.
    fn load(sim: &Sim, env: &Env, counter: &TrafficCounter, seconds: u64, is_hot: bool) {
        for _ in 0..seconds {
            for turn in 0..20_000 {
                let cold = Position(counter.operations().wrapping_mul(0x2545_f491_4f6c_dd1d));
                let position = if is_hot && turn % 100 == 0 { HOT } else { cold };
                let access = Access { service: "s", position, key: &[7; 2_000], is_write: true, bytes: 10 };
                counter.count(env, &access, ReplyTo::new(drop)).send(Ok("reply".into()));
            }
            sim.run_for(Duration::from_secs(1));
        }
    }

    #[test]
    fn a_key_with_one_percent_of_the_traffic_leads_within_ten_seconds_and_fades() {
        let (sim, counter) = (Sim::new(1), TrafficCounter::default());
        let env = sim.node_env(0);
        let report = |partitions| counter.report(env.now(), Bits::of_count(partitions).unwrap(), 8);
        load(&sim, &env, &counter, 35, false);
        assert_eq!(report(64).keys, []);
        load(&sim, &env, &counter, 10, true);
        let TrafficReport { total, keys, .. } = report(64);
        assert!((19_000.0..21_000.0).contains(&total.writes_per_s), "{total:?}");
        assert!((total.bytes_per_s / total.per_s() - 15.0).abs() < 1e-6, "{total:?}");
        let [(key, traffic)] = &keys[..] else { panic!("{keys:?}") };
        assert_eq!((key.position, key.start.len(), key.is_truncated), (HOT, KEY_BYTES_MAX, true));
        assert!((50.0..250.0).contains(&traffic.writes_per_s), "{traffic:?}");
        for partitions in [1_024, 32_768] {
            let (busiest, _) = report(partitions).partitions[0];
            assert!(busiest.contains(HOT) && busiest.bits().count() == partitions as usize, "{busiest}");
        }
        sim.run_for(Duration::from_secs(120));
        assert_eq!(report(64), TrafficReport::default());
    }
}
