//! Bloom filter persistence: stores the filter in its data file, in the same transactions as the rows.

use super::{BLOCK_BYTES, Filter, KeyHash};
use parking_lot::Mutex;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction};
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Acquire, Relaxed},
};
use twox_hash::xxhash3_64;

/// The bit array, in chunks. All-zero chunks are omitted.
const BITS: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("filter");
/// Lists of key hashes added since the bit array was persisted, in flush order.
const ADDED: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("filter added");
/// Fits in one 64 KiB page together with its key. redb's page sizes are powers of two.
const PIECE_BYTES: usize = 60 << 10;
const HASH_BYTES: usize = 8;

/// The persisted Bloom filter of one data file. One transaction at a time updates it; any thread may query.
#[derive(Debug)]
pub(crate) struct KeptFilter {
    filter: Filter,
    /// Hashes that the next durable transaction must persist.
    added: Mutex<Vec<KeyHash>>,
    /// The number of persisted hash lists. `list_bytes` is their total size.
    lists: AtomicU64,
    list_bytes: AtomicU64,
    /// The checksum of all persisted chunks and lists.
    sum: AtomicU64,
    /// Whether the next transaction persists the whole bit array.
    whole: AtomicBool,
}

impl KeptFilter {
    /// The name of the filter's metadata entry. See [`KeptFilter::mark`].
    pub(crate) const MARK: &'static str = "filter";

    /// Loads the filter of a file that holds all batches up to `applied`. `mark` is the filter's metadata entry.
    /// Returns `None` if the file has rows, and no intact filter of this size for them.
    pub(crate) fn open(
        database: &Database,
        bytes: usize,
        applied: u64,
        mark: Option<u128>,
        is_empty: bool,
    ) -> Result<Option<Self>, redb::Error> {
        if let Some(mark) = mark.filter(|mark| mark & u128::from(u64::MAX) == u128::from(applied)) {
            let kept = Self::new(bytes);
            if kept.load(database)? && kept.mark(applied) == mark {
                kept.whole.store(false, Relaxed);
                return Ok(Some(kept));
            }
        }
        Ok(is_empty.then(|| Self::new(bytes)))
    }

    fn new(bytes: usize) -> Self {
        let filter = Filter::new(bytes);
        Self {
            sum: AtomicU64::new(filter.bytes() as u64),
            filter,
            added: Mutex::default(),
            lists: AtomicU64::new(0),
            list_bytes: AtomicU64::new(0),
            whole: AtomicBool::new(true),
        }
    }

    /// Packs the checksum with the last batch that the filter covers, which detects writes by a release without
    /// filters. Builds without a checksum stored the filter's size in its place.
    fn mark(&self, applied: u64) -> u128 {
        u128::from(self.sum.load(Relaxed)) << 64 | u128::from(applied)
    }

    /// Adds a chunk or list to the checksum, which is seeded with the filter's size. A single running checksum also
    /// detects missing entries.
    fn sum_up(&self, number: u64, bytes: &[u8]) {
        let sum = xxhash3_64::Hasher::oneshot_with_seed(self.sum.load(Relaxed), &number.to_le_bytes());
        self.sum.store(xxhash3_64::Hasher::oneshot_with_seed(sum, bytes), Relaxed);
    }

    /// Loads the persisted filter, and returns whether it fits.
    fn load(&self, database: &Database) -> Result<bool, redb::Error> {
        let transaction = database.begin_read()?;
        for piece in transaction.open_table(BITS)?.range(..)? {
            let (number, bits) = piece?;
            self.sum_up(number.value(), bits.value());
            let number = usize::try_from(number.value()).unwrap_or(usize::MAX / PIECE_BYTES);
            if !self.filter.restore(number, PIECE_BYTES, bits.value()) {
                return Ok(false);
            }
        }
        for list in transaction.open_table(ADDED)?.range(..)? {
            let (number, hashes) = list?;
            self.sum_up(number.value(), hashes.value());
            let (hashes, rest) = hashes.value().as_chunks::<HASH_BYTES>();
            if !rest.is_empty() {
                return Ok(false);
            }
            for hash in hashes {
                self.filter.add(KeyHash(u64::from_le_bytes(*hash)));
            }
            self.lists.store(number.value() + 1, Relaxed);
            self.list_bytes.fetch_add(hashes.as_flattened().len() as u64, Relaxed);
        }
        Ok(true)
    }

    /// Returns whether the key is certainly absent.
    pub(crate) fn denies(&self, key: &[u8]) -> bool {
        self.filter.denies(KeyHash::of(key))
    }

    /// Adds the key of a row that is about to be committed.
    pub(crate) fn add(&self, key: &[u8]) {
        let hash = KeyHash::of(key);
        if self.filter.add(hash) && !self.whole.load(Relaxed) {
            self.added.lock().push(hash);
        }
    }

    /// Persists the added keys in the transaction that commits their rows and `applied`. Returns the metadata entry to
    /// set.
    pub(crate) fn keep(&self, transaction: &WriteTransaction, applied: u64) -> Result<u128, redb::Error> {
        let added = std::mem::take(&mut *self.added.lock());
        let list_bytes = self.list_bytes.load(Relaxed) + (added.len() * HASH_BYTES) as u64;
        // Rewriting the bits at half the filter's size keeps both lists and bits from dominating a flush's writes.
        if self.whole.load(Acquire) || list_bytes > self.filter.bytes() as u64 / 2 {
            self.keep_bits(transaction)?;
            self.lists.store(0, Relaxed);
            self.list_bytes.store(0, Relaxed);
            self.whole.store(false, Relaxed);
        } else if !added.is_empty() {
            let mut lists = transaction.open_table(ADDED)?;
            for part in added.chunks(PIECE_BYTES / HASH_BYTES) {
                let hashes: Vec<u8> = part.iter().flat_map(|hash| hash.0.to_le_bytes()).collect();
                let number = self.lists.fetch_add(1, Relaxed);
                self.sum_up(number, &hashes);
                lists.insert(number, hashes.as_slice())?;
            }
            self.list_bytes.store(list_bytes, Relaxed);
        }
        Ok(self.mark(applied))
    }

    fn keep_bits(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        transaction.delete_table(BITS)?;
        transaction.delete_table(ADDED)?;
        transaction.open_table(ADDED)?;
        let mut pieces = transaction.open_table(BITS)?;
        self.sum.store(self.filter.bytes() as u64, Relaxed);
        for number in 0.. {
            let Some(piece) = self.filter.piece(number, PIECE_BYTES) else { break };
            if !piece.is_empty() {
                self.sum_up(number as u64, &piece);
                pieces.insert(number as u64, piece.as_slice())?;
            }
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.filter.bytes() as u64
    }
}

const _: () = assert!(PIECE_BYTES.is_multiple_of(BLOCK_BYTES), "a piece is whole blocks");

#[cfg(test)]
mod tests {
    use super::*;
    use redb::backends::InMemoryBackend;

    const BYTES: usize = 2 * PIECE_BYTES;

    fn key(number: u64) -> [u8; 8] {
        number.to_be_bytes()
    }

    /// Adds and persists these keys in one transaction.
    fn keep(database: &Database, filter: &KeptFilter, keys: std::ops::Range<u64>, applied: u64) -> u128 {
        keys.for_each(|number| filter.add(&key(number)));
        let transaction = database.begin_write().unwrap();
        let mark = filter.keep(&transaction, applied).unwrap();
        transaction.commit().unwrap();
        mark
    }

    /// Corrupts an entry. Returns its new number, or `None` to drop it.
    type Rot = fn(u64, &mut Vec<u8>) -> Option<u64>;

    /// Corrupts the persisted filter, which redb does not verify on reads.
    fn rot(database: &Database, of: TableDefinition<'static, u64, &[u8]>, how: Rot) {
        let transaction = database.begin_write().unwrap();
        let mut table = transaction.open_table(of).unwrap();
        let kept = table.extract_if(.., |_, _| true).unwrap().map(Result::unwrap);
        let kept: Vec<_> = kept.map(|(number, bytes)| (number.value(), bytes.value().to_vec())).collect();
        for (number, mut bytes) in kept {
            if let Some(number) = how(number, &mut bytes) {
                table.insert(number, bytes.as_slice()).unwrap();
            }
        }
        drop(table);
        transaction.commit().unwrap();
    }

    #[test]
    fn no_key_is_denied_whatever_has_rotted_of_what_is_kept() {
        let unset_bit: Rot = |number, bytes| {
            let byte = bytes.iter_mut().find(|byte| **byte != 0)?;
            *byte &= *byte - 1;
            Some(number)
        };
        let hows: [(&str, Rot); 4] = [
            ("sound", |number, _| Some(number)),
            ("a bit", unset_bit),
            ("lost", |number, _| (number != 1).then_some(number)),
            ("elsewhere", |number, _| Some(number + 1)),
        ];
        for (of, (name, how)) in [BITS, ADDED].into_iter().flat_map(|of| hows.map(|how| (of, how))) {
            let database = redb::Builder::new().create_with_backend(InMemoryBackend::new()).unwrap();
            let filter = KeptFilter::open(&database, BYTES, 0, None, true).unwrap().unwrap();
            keep(&database, &filter, 0..1000, 1);
            keep(&database, &filter, 1000..1100, 2);
            let mark = keep(&database, &filter, 1100..1200, 3);
            rot(&database, of, how);
            let filter = KeptFilter::open(&database, BYTES, 3, Some(mark), false).unwrap();
            let denied =
                (0..1200).filter(|number| filter.as_ref().is_some_and(|it| it.denies(&key(*number)))).count();
            assert_eq!(denied, 0, "{name} of {of}");
            assert_eq!(filter.is_none(), name != "sound", "{name} of {of}");
        }
    }

    #[test]
    fn what_was_kept_without_a_checksum_is_not_used() {
        let database = redb::Builder::new().create_with_backend(InMemoryBackend::new()).unwrap();
        let filter = KeptFilter::open(&database, BYTES, 0, None, true).unwrap().unwrap();
        keep(&database, &filter, 0..1000, 1);
        let of_first_builds = (BYTES as u128) << 64 | 1;
        let filter = KeptFilter::open(&database, BYTES, 1, Some(of_first_builds), false).unwrap();
        assert!(filter.is_none());
    }
}
