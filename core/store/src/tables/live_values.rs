//! Value log accounting: a data file's live bytes per segment, persisted in the same transactions as its rows.

use parking_lot::Mutex;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of live value records, by segment.
const LIVE_VALUES: TableDefinition<'static, u64, u64> = TableDefinition::new("values");
/// Updates from partial commits since the last full commit, as pairs of segment and live bytes.
const LIVE_VALUES_OF_PARTS: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("values of parts");

/// Bytes of log records that the file's value pointers refer to, by segment.
#[derive(Default)]
pub(super) struct LiveValues {
    bytes: BTreeMap<u64, u64>,
    /// Segments to persist in the next full commit. `changed_in_part` is the subset for the next partial commit.
    changed: BTreeSet<u64>,
    changed_in_part: BTreeSet<u64>,
    /// The number of partial commits with an entry in `LIVE_VALUES_OF_PARTS`.
    parts: u64,
}

impl LiveValues {
    pub(super) fn change(&mut self, segment: u64, growth: i64) {
        let bytes = self.bytes.entry(segment).or_default();
        *bytes = bytes.saturating_add_signed(growth);
        if *bytes == 0 {
            self.bytes.remove(&segment);
        }
        self.changed.insert(segment);
        self.changed_in_part.insert(segment);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u64, &u64)> {
        self.bytes.iter()
    }

    fn set(&mut self, segment: u64, bytes: u64) {
        match bytes {
            0 => drop(self.bytes.remove(&segment)),
            bytes => drop(self.bytes.insert(segment, bytes)),
        }
    }

    fn of(&self, segment: u64) -> u64 {
        self.bytes.get(&segment).copied().unwrap_or(0)
    }

    /// Persists the changes in a full commit. The runtime takes the lock of `live`, so this releases it first.
    pub(super) fn keep(live: &Mutex<Self>, transaction: &redb::WriteTransaction) -> Result<(), redb::Error> {
        let mut live = live.lock();
        live.changed_in_part.clear();
        if live.changed.is_empty() {
            return Ok(());
        }
        let changed = std::mem::take(&mut live.changed);
        let changed = Vec::from_iter(changed.into_iter().map(|segment| (segment, live.of(segment))));
        let parts = std::mem::take(&mut live.parts);
        drop(live);

        let mut kept = transaction.open_table(LIVE_VALUES)?;
        for (segment, bytes) in changed {
            match bytes {
                0 => kept.remove(segment)?,
                bytes => kept.insert(segment, bytes)?,
            };
        }
        if parts > 0 {
            transaction.delete_table(LIVE_VALUES_OF_PARTS)?;
        }
        Ok(())
    }

    /// Persists the changes in a partial commit, as a single entry because partial commits are frequent. This can't be
    /// skipped: closing the file makes partial commits durable.
    pub(super) fn keep_of_part(
        live: &Mutex<Self>,
        transaction: &redb::WriteTransaction,
    ) -> Result<(), redb::Error> {
        let mut live = live.lock();
        let changed = std::mem::take(&mut live.changed_in_part);
        if changed.is_empty() {
            return Ok(());
        }
        let pair = |segment: u64| [segment, live.of(segment)].map(u64::to_le_bytes);
        let pairs = changed.into_iter().map(pair).collect::<Vec<_>>();
        let number = live.parts;
        live.parts += 1;
        drop(live);

        transaction.open_table(LIVE_VALUES_OF_PARTS)?.insert(number, pairs.as_flattened().as_flattened())?;
        Ok(())
    }

    pub(super) fn load(database: &Database) -> Result<Self, redb::Error> {
        let (transaction, mut live) = (database.begin_read()?, Self::default());
        match transaction.open_table(LIVE_VALUES) {
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            kept => {
                for row in kept?.range(..)? {
                    let (segment, bytes) = row?;
                    live.set(segment.value(), bytes.value());
                }
            }
        }
        match transaction.open_table(LIVE_VALUES_OF_PARTS) {
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            kept => {
                for row in kept?.range(..)? {
                    let (number, pairs) = row?;
                    for pair in pairs.value().as_chunks::<8>().0.as_chunks::<2>().0 {
                        let [segment, bytes] = pair.map(u64::from_le_bytes);
                        live.set(segment, bytes);
                        live.changed.insert(segment);
                    }
                    live.parts = number.value() + 1;
                }
            }
        }
        Ok(live)
    }
}
