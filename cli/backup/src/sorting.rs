//! Sorts and looks up records of a fixed size in bounded memory. What does not fit goes to an unnamed temporary file.
//!
//! Records describe rows by hashes and positions, so the files contain no key and no value.

use crate::directory::DirectoryError;
use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    vec,
};

/// The memory for one run. A merge of 100 million records then needs 40 MiB. The crate's tests sort everything through files.
pub(crate) const RUN_BYTES: usize = if cfg!(test) { 256 } else { 4 << 20 };
/// The records that a merge reads from a run at once.
const READ_RECORDS: usize = if cfg!(test) { 3 } else { 1_024 };
/// The records that a lookup reads at once. A table keeps one key of each such block in memory.
const BLOCK_RECORDS: usize = if cfg!(test) { 2 } else { 128 };

/// The first two words of a record.
pub(crate) type RecordKey = [u64; 2];

/// Splits a number into words that sort as it does.
pub(crate) fn split(number: u128) -> [u64; 2] {
    let bytes = number.to_be_bytes();
    let (words, _) = bytes.as_chunks::<8>();
    [u64::from_be_bytes(words[0]), u64::from_be_bytes(words[1])]
}

/// Reverses [`split`].
pub(crate) fn join([high, low]: [u64; 2]) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}

pub(crate) fn split_hash(hash: [u8; 16]) -> [u64; 2] {
    split(u128::from_be_bytes(hash))
}

/// An external merge sort of records of `N` words.
#[derive(Default)]
pub(crate) struct Sorter<const N: usize> {
    buffer: Vec<[u64; N]>,
    file: RecordFile<N>,
    runs: Vec<Range<usize>>,
}

impl<const N: usize> Sorter<N> {
    pub(crate) fn push(&mut self, record: [u64; N]) -> Result<(), DirectoryError> {
        self.buffer.push(record);
        if size_of_val(&*self.buffer) >= RUN_BYTES { self.write_run() } else { Ok(()) }
    }

    /// Returns the records in ascending order.
    pub(crate) fn into_sorted(mut self) -> Result<SortedRecords<N>, DirectoryError> {
        self.buffer.sort_unstable();
        let on_disk = self.runs.into_iter().map(|unread| Run { loaded: Vec::new().into_iter(), unread });
        let in_memory = Run { loaded: self.buffer.into_iter(), unread: 0..0 };
        let runs: Vec<_> = on_disk.chain([in_memory]).collect();

        let mut sorted = SortedRecords { file: self.file, runs, heads: BinaryHeap::new() };
        (0..sorted.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }

    /// Returns a table of the records, which stays in memory if it has at most `memory_bytes`.
    pub(crate) fn into_table(mut self, memory_bytes: usize) -> Result<SortedTable<N>, DirectoryError> {
        if self.runs.is_empty() && size_of_val(&*self.buffer) <= memory_bytes {
            self.buffer.sort_unstable();
            return Ok(SortedTable::Memory(self.buffer));
        }

        let mut sorted = self.into_sorted()?;
        let mut file = RecordFile::default();
        let mut first_keys = Vec::new();
        loop {
            let blocks: Vec<_> = sorted.by_ref().take(64 * BLOCK_RECORDS).collect::<Result<_, _>>()?;
            if blocks.is_empty() {
                return Ok(SortedTable::File { file, first_keys });
            }
            first_keys.extend(blocks.iter().step_by(BLOCK_RECORDS).map(key_of));
            file.append(&blocks)?;
        }
    }

    fn write_run(&mut self) -> Result<(), DirectoryError> {
        self.buffer.sort_unstable();
        let start = self.file.records;
        self.file.append(&self.buffer)?;

        self.runs.push(start..self.file.records);
        self.buffer.clear();
        Ok(())
    }
}

/// The merge of a [`Sorter`]'s runs.
pub(crate) struct SortedRecords<const N: usize> {
    file: RecordFile<N>,
    runs: Vec<Run<N>>,
    /// The least remaining record of each run, with the run's index.
    heads: BinaryHeap<Reverse<([u64; N], usize)>>,
}

struct Run<const N: usize> {
    loaded: vec::IntoIter<[u64; N]>,
    unread: Range<usize>,
}

impl<const N: usize> SortedRecords<N> {
    pub(crate) fn peek(&self) -> Option<&[u64; N]> {
        self.heads.peek().map(|Reverse((record, _))| record)
    }

    /// Whether the next record has the key of `record`.
    pub(crate) fn has_more_of(&self, record: &[u64; N]) -> bool {
        self.peek().map(key_of) == Some(key_of(record))
    }

    fn advance(&mut self, index: usize) -> Result<(), DirectoryError> {
        let run = &mut self.runs[index];
        if run.loaded.len() == 0 && !run.unread.is_empty() {
            let end = run.unread.end.min(run.unread.start + READ_RECORDS);
            run.loaded = self.file.read(run.unread.start..end)?.into_iter();
            run.unread.start = end;
        }

        self.heads.extend(run.loaded.next().map(|record| Reverse((record, index))));
        Ok(())
    }
}

impl<const N: usize> Iterator for SortedRecords<N> {
    type Item = Result<[u64; N], DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((record, run)) = self.heads.pop()?;
        Some(self.advance(run).map(|()| record))
    }
}

/// Sorted records that can be looked up by their key.
#[derive(Debug)]
pub(crate) enum SortedTable<const N: usize> {
    Memory(Vec<[u64; N]>),
    File { file: RecordFile<N>, first_keys: Vec<RecordKey> },
}

impl<const N: usize> SortedTable<N> {
    /// Returns the records of a key in ascending order.
    pub(crate) fn get(&self, key: RecordKey) -> Result<Vec<[u64; N]>, DirectoryError> {
        let select = |records: &[[u64; N]]| {
            let start = records.partition_point(|record| key_of(record) < key);
            records[start..].iter().take_while(|record| key_of(record) == key).copied().collect()
        };
        match self {
            Self::Memory(records) => Ok(select(records)),
            Self::File { file, first_keys } => {
                // The key's first record may be the last one of the block before.
                let start = first_keys.partition_point(|first| *first < key).saturating_sub(1);
                let end = first_keys.partition_point(|first| *first <= key);
                let records = file.read(start * BLOCK_RECORDS..file.records.min(end * BLOCK_RECORDS))?;
                Ok(select(&records))
            }
        }
    }
}

/// A temporary file of records, which is created by the first write.
#[derive(Debug, Default)]
pub(crate) struct RecordFile<const N: usize> {
    file: Option<File>,
    records: usize,
}

impl<const N: usize> RecordFile<N> {
    const RECORD_BYTES: usize = size_of::<[u64; N]>();

    fn append(&mut self, records: &[[u64; N]]) -> Result<(), DirectoryError> {
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(tempfile::tempfile().map_err(DirectoryError::temporary)?),
        };
        for chunk in records.chunks(READ_RECORDS) {
            let bytes: Vec<_> = chunk.as_flattened().iter().map(|word| word.to_le_bytes()).collect();
            file.write_all(bytes.as_flattened()).map_err(DirectoryError::temporary)?;
        }

        self.records += records.len();
        Ok(())
    }

    fn read(&self, range: Range<usize>) -> Result<Vec<[u64; N]>, DirectoryError> {
        let mut records = vec![[[0; 8]; N]; range.len()];
        let offset = range.start as u64 * Self::RECORD_BYTES as u64;
        let read = |file: &File| file.read_exact_at(records.as_flattened_mut().as_flattened_mut(), offset);
        self.file.as_ref().map_or(io::Result::Ok(()), read).map_err(DirectoryError::temporary)?;

        Ok(records.into_iter().map(|words| words.map(u64::from_le_bytes)).collect())
    }
}

fn key_of<const N: usize>(record: &[u64; N]) -> RecordKey {
    [record[0], record[1]]
}

/// A set of positions in a stream of rows, with one bit for each position up to the highest.
#[derive(Default)]
pub(crate) struct PositionSet(Vec<u64>);

impl PositionSet {
    pub(crate) fn insert(&mut self, position: u64) {
        let word = Self::word_of(position);
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (position % 64);
    }

    pub(crate) fn contains(&self, position: u64) -> bool {
        self.0.get(Self::word_of(position)).is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    fn word_of(position: u64) -> usize {
        usize::try_from(position / 64).expect("a backup has fewer than 2^38 rows")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns scattered records whose keys repeat, and the sorter that has them.
    fn scattered(count: u64) -> (Vec<[u64; 3]>, Sorter<3>) {
        let mut records: Vec<_> = (0..count).map(|n| [n * 7 % 23 * 2, n % 2, count - n]).collect();
        let mut sorter = Sorter::default();
        records.iter().for_each(|record| sorter.push(*record).unwrap());

        assert!(size_of_val(&*sorter.buffer) < RUN_BYTES);
        records.sort_unstable();
        (records, sorter)
    }

    #[test]
    fn any_number_of_records_comes_back_in_order() {
        for count in 0..300 {
            let (expected, sorter) = scattered(count);
            let sorted: Result<Vec<_>, _> = sorter.into_sorted().unwrap().collect();
            assert_eq!(sorted.unwrap(), expected);
        }
    }

    #[test]
    fn a_table_returns_all_records_of_a_key_from_memory_and_from_its_file() {
        for count in (0..300).step_by(7) {
            for memory_bytes in [0, RUN_BYTES] {
                let (records, sorter) = scattered(count);
                let table = sorter.into_table(memory_bytes).unwrap();

                for key in (0..48).flat_map(|high| [[high, 0], [high, 1]]) {
                    let expected: Vec<_> = records.iter().copied().filter(|it| key_of(it) == key).collect();
                    assert_eq!(table.get(key).unwrap(), expected, "{count} records, key {key:?}");
                }
            }
        }
    }

    #[test]
    fn words_sort_as_their_number() {
        let numbers = [0, 1, u128::from(u64::MAX), 1 << 64, u128::MAX];
        assert!(numbers.map(split).is_sorted());
        assert_eq!(numbers.map(split).map(join), numbers);
    }
}
