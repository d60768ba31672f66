//! The expected contents of a cluster, and what a restore does to them.

use rondel_kv::{Bucket, Sibling};
use std::{collections::BTreeMap, fmt, ops::RangeInclusive, time::Duration};

/// Keys in each bucket. Few, so that overwrites, deletes and restores meet on the same key.
pub(super) const KEYS: u32 = 8;
pub(super) const COUNTERS: u32 = 4;

/// A bucket of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BucketSpec {
    pub(super) name: &'static str,
    pub(super) n_val: u8,
    pub(super) last_write_wins: bool,
}

/// Has no properties of its own at first.
pub(super) const PLAIN: BucketSpec = BucketSpec { name: "plain", n_val: 3, last_write_wins: false };
/// Has a TTL at first.
pub(super) const EXPIRING: BucketSpec = BucketSpec { name: "expiring", ..PLAIN };
pub(super) const BUCKETS: [BucketSpec; 5] = [
    PLAIN,
    EXPIRING,
    BucketSpec { name: "lww", last_write_wins: true, ..PLAIN },
    BucketSpec { name: "two", n_val: 2, ..PLAIN },
    BucketSpec { name: "one", n_val: 1, ..PLAIN },
];

impl BucketSpec {
    pub(super) fn bucket(self) -> Bucket {
        Bucket::new(self.name).expect("the name is not empty")
    }
}

/// The bucket and key of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectKey {
    pub(super) bucket: BucketSpec,
    pub(super) number: u32,
}

impl ObjectKey {
    /// Every key that the workload may write.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        BUCKETS.into_iter().flat_map(|bucket| (0..KEYS).map(move |number| Self { bucket, number }))
    }

    pub(super) fn bytes(self) -> Vec<u8> {
        self.number.to_string().into_bytes()
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.bucket.name, self.number)
    }
}

/// An acknowledged value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    /// Unique within a run.
    pub(super) text: String,
    /// The bounds of its expiry time, which the node chooses during the put.
    pub(super) expires_at_ms: Option<RangeInclusive<u64>>,
}

/// The result of all acknowledged operations.
#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) objects: BTreeMap<ObjectKey, Value>,
    pub(super) counters: BTreeMap<u32, i128>,
    pub(super) ttls: BTreeMap<BucketSpec, Duration>,
}

impl Model {
    /// Applies a restore of `backup`: it fills the keys that have no value, and with `replace` overwrites the others.
    pub(super) fn restore(&mut self, backup: &Self, replace: bool) {
        restore(&mut self.objects, &backup.objects, replace);
        restore(&mut self.counters, &backup.counters, replace);
    }

    pub(super) fn set_ttl(&mut self, bucket: BucketSpec, ttl: Option<Duration>) {
        match ttl {
            Some(ttl) => self.ttls.insert(bucket, ttl),
            None => self.ttls.remove(&bucket),
        };
    }

    /// Checks that `siblings` hold exactly the expected value of `key`, or none if it has none.
    pub(super) fn check_object(&self, key: ObjectKey, siblings: &[Sibling]) -> Result<(), String> {
        let values = siblings.iter().filter(|sibling| !sibling.is_deleted()).map(|sibling| &sibling.content);
        let found: Vec<(String, Option<u64>)> =
            values.map(|it| (String::from_utf8_lossy(&it.value).into_owned(), it.expires_at_ms)).collect();
        let expected = self.objects.get(&key);
        let matches = match (expected, &found[..]) {
            (None, []) => true,
            (Some(Value { text, expires_at_ms: None }), [(found, None)]) => text == found,
            (Some(Value { text, expires_at_ms: Some(bounds) }), [(found, Some(at_ms))]) => {
                text == found && bounds.contains(at_ms)
            }
            _ => false,
        };
        if matches { Ok(()) } else { Err(format!("{key} is {found:?}, expected {expected:?}")) }
    }

    pub(super) fn check_counter(&self, number: u32, found: i128) -> Result<(), String> {
        match self.counters.get(&number).copied().unwrap_or(0) {
            expected if expected == found => Ok(()),
            expected => Err(format!("counter {number} is {found}, expected {expected}")),
        }
    }
}

fn restore<K: Ord + Copy, V: Clone>(held: &mut BTreeMap<K, V>, backup: &BTreeMap<K, V>, replace: bool) {
    for (key, value) in backup {
        if replace || !held.contains_key(key) {
            held.insert(*key, value.clone());
        }
    }
}
