//! Holds back the failures of `--verify --replace` until the end of the file, because a later record of the same key
//! supersedes an earlier one.

use bytes::Bytes;
use std::collections::BTreeMap;

/// The memory that held-back failures may take: enough for about a million short keys.
const BYTES_MAX: usize = 256 << 20;
/// The approximate size of an entry without its texts.
const ENTRY_BYTES: usize = 192;

/// The bucket and key of a record.
pub(super) type RecordKey = (Bytes, Bytes);

/// A record that differs from the stored value.
pub(super) struct Mismatch {
    /// How many records precede it in the file.
    pub(super) number: u64,
    pub(super) line: u64,
    pub(super) why: String,
}

/// The keys whose latest record differs from the stored value.
#[derive(Default)]
pub(super) struct Mismatches {
    by_key: BTreeMap<RecordKey, Mismatch>,
    bytes: usize,
}

impl Mismatches {
    /// Forgets the mismatch of a key that occurs again, and returns whether there was one.
    pub(super) fn supersede(&mut self, key: &RecordKey) -> bool {
        let Some(earlier) = self.by_key.remove(key) else { return false };
        self.bytes -= size(key, &earlier);
        true
    }

    /// Holds back the mismatch of a key that has none.
    pub(super) fn insert(&mut self, key: RecordKey, mismatch: Mismatch) {
        self.bytes += size(&key, &mismatch);
        self.by_key.insert(key, mismatch);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Returns the mismatches in the order of the file.
    pub(super) fn into_sorted(self) -> Vec<Mismatch> {
        let mut all: Vec<_> = self.by_key.into_values().collect();
        all.sort_by_key(|mismatch| mismatch.number);
        all
    }
}

fn size((bucket, key): &RecordKey, mismatch: &Mismatch) -> usize {
    ENTRY_BYTES + bucket.len() + key.len() + mismatch.why.len()
}
