//! The totals of a manifest with many key prefixes, as sorted runs of deltas.
//!
//! Updating a B-tree in place would cost a flush a page for each prefix. Instead it appends one run, and runs are merged
//! by size like those of rows. A run is cut into chunks of a page, each stored under `run id (8) | last key`.
//!
//! Invariant: a prefix's total is the sum of its deltas in all runs. So a merge may stop after any key, and each flush
//! does only a bounded part of it.

use crate::{
    runs::encoding::{Decoder, open_frame, put_frame, put_number, put_string},
    totals::Total,
};
use redb::{
    ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition, TableHandle as _, WriteTransaction,
};
use std::{collections::BTreeMap, ops::Range};

const DELTAS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("total deltas");
/// The entry with the list of runs. It precedes all chunks.
const LIST_KEY: &[u8] = &[];
/// The bytes of a chunk and its last key that fit in a page beside redb's header and the checksum.
const CHUNK_BYTES_MAX: usize = 4_000;
/// The fewest runs that are merged, and the size of the newer ones relative to the oldest.
const FAN_IN: usize = 4;
const NEWER_PERCENT: u64 = 250;
/// A flush merges at least this many chunks, because a step also rewrites one chunk of each input.
const STEP_CHUNKS_MIN: usize = 16;
/// A flush merges this many chunks for each that it adds, so a merge ends before the next of its size is due.
const STEP_CHUNKS_PER_ADDED: usize = 4;

/// Deltas by the key of their total.
pub(super) type Deltas = BTreeMap<Vec<u8>, Total>;
type DeltaTable<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// The deltas as of one commit.
pub(super) struct KeptDeltas(ReadOnlyTable<&'static [u8], &'static [u8]>);

impl KeptDeltas {
    /// Returns `None` if the data file has no deltas.
    pub(super) fn open(transaction: &ReadTransaction) -> Result<Option<Self>, redb::Error> {
        match transaction.open_table(DELTAS) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            table => Ok(Some(Self(table?))),
        }
    }

    /// Visits the deltas whose keys start with `beginning`. Blocks.
    pub(super) fn visit(
        &self,
        beginning: &[u8],
        mut visit: impl FnMut(&[u8], Total),
    ) -> Result<(), redb::Error> {
        for run in read_list(&self.0)? {
            let first = chunk_key(run.id, beginning);
            let end = chunk_key(run.id + 1, &[]);
            for chunk in self.0.range(first.as_slice()..end.as_slice())? {
                let (key, frame) = chunk?;
                decode_chunk(run.id, frame.value(), |key, delta| {
                    if key.starts_with(beginning) {
                        visit(key, delta);
                    }
                })?;
                if !key.value().starts_with(&first) {
                    break;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn exist(transaction: &WriteTransaction) -> Result<bool, redb::Error> {
    Ok(transaction.list_tables()?.any(|table| table.name() == DELTAS.name()))
}

pub(super) fn clear(transaction: &WriteTransaction) -> Result<(), redb::Error> {
    transaction.delete_table(DELTAS)?;
    Ok(())
}

/// Adds a run, and advances the merges.
pub(super) fn add(transaction: &WriteTransaction, deltas: &Deltas) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(DELTAS)?;
    let mut runs = read_list(&table)?;

    let mut added = DeltaRun::after(&runs);
    let added_chunks = append(&mut table, &mut added, deltas)?;
    if added.entries > 0 {
        runs.push(added);
    }

    begin_merge(&mut runs);
    let chunks_max = STEP_CHUNKS_MIN.max(added_chunks * STEP_CHUNKS_PER_ADDED);
    let mut end = runs.len();
    while let Some(inputs) = last_inputs(&runs[..end]) {
        let output = inputs.start - 1;
        end = output;
        let (merged, is_last) = take_lowest(&mut table, &runs[inputs.clone()], chunks_max)?;
        append(&mut table, &mut runs[output], &merged)?;
        if is_last {
            let first_obsolete = if runs[output].entries == 0 { output } else { inputs.start };
            runs.drain(first_obsolete..inputs.end);
        }
    }

    if runs.is_empty() {
        drop(table);
        return clear(transaction);
    }
    table.insert(LIST_KEY, encode_list(&runs).as_slice())?;
    Ok(())
}

/// A run in the list, which is ordered from the oldest. The output of an unfinished merge precedes its inputs.
struct DeltaRun {
    id: u64,
    /// The number of deltas written to it.
    entries: u64,
    is_input: bool,
}

impl DeltaRun {
    fn after(runs: &[Self]) -> Self {
        let id = runs.iter().map(|run| run.id + 1).max().unwrap_or(1);
        Self { id, entries: 0, is_input: false }
    }
}

/// Starts a merge of the newest runs, if one is due.
fn begin_merge(runs: &mut Vec<DeltaRun>) {
    let mut first = None;
    let mut newer_entries = 0;
    for (number, run) in runs.iter().enumerate().rev().take_while(|(_, run)| !run.is_input) {
        if runs.len() - number >= FAN_IN && newer_entries * 100 >= run.entries * NEWER_PERCENT {
            first = Some(number);
        }
        newer_entries += run.entries;
    }

    let Some(first) = first else { return };
    runs[first..].iter_mut().for_each(|run| run.is_input = true);
    let output = DeltaRun::after(runs);
    runs.insert(first, output);
}

/// Returns the inputs of the newest unfinished merge.
fn last_inputs(runs: &[DeltaRun]) -> Option<Range<usize>> {
    let last = runs.iter().rposition(|run| run.is_input)?;
    let output = runs[..last].iter().rposition(|run| !run.is_input)?;
    Some(output + 1..last + 1)
}

/// Removes the deltas of the lowest keys from `inputs`. Returns their sums, and whether the inputs are now empty.
fn take_lowest(
    table: &mut DeltaTable<'_>,
    inputs: &[DeltaRun],
    chunks_max: usize,
) -> Result<(Deltas, bool), redb::Error> {
    let chunks = inputs.iter().map(|run| last_keys(table, run.id, chunks_max + 1));
    let chunks = chunks.collect::<Result<Vec<_>, _>>()?;
    let mut ends: Vec<_> = chunks.iter().flatten().collect();
    ends.sort_unstable();
    let bound = (ends.len() > chunks_max).then(|| ends[chunks_max - 1]);

    let mut sums = Deltas::new();
    for (run, last_keys) in inputs.iter().zip(&chunks) {
        for last in last_keys {
            let mut rest = Deltas::new();
            let removed = table.remove(chunk_key(run.id, last).as_slice())?.ok_or_else(corrupt)?;
            decode_chunk(run.id, removed.value(), |key, delta| {
                let is_taken = bound.is_none_or(|bound| key <= bound.as_slice());
                let sum = if is_taken { &mut sums } else { &mut rest }.entry(key.to_vec()).or_default();
                *sum = sum.plus(delta);
            })?;
            drop(removed);

            if !rest.is_empty() {
                write_chunks(table, run.id, &rest)?;
                break;
            }
        }
    }
    Ok((sums, bound.is_none()))
}

/// Returns the last keys of a run's first `count` chunks.
fn last_keys(table: &DeltaTable<'_>, id: u64, count: usize) -> Result<Vec<Vec<u8>>, redb::Error> {
    let first = chunk_key(id, &[]);
    let end = chunk_key(id + 1, &[]);
    let chunks = table.range(first.as_slice()..end.as_slice())?.take(count);
    chunks
        .map(|chunk| Ok(chunk?.0.value().strip_prefix(first.as_slice()).ok_or_else(corrupt)?.to_vec()))
        .collect()
}

/// Extends a run by deltas whose keys are above its own. Returns the number of new chunks.
fn append(table: &mut DeltaTable<'_>, run: &mut DeltaRun, deltas: &Deltas) -> Result<usize, redb::Error> {
    run.entries += deltas.values().filter(|delta| !delta.is_nothing()).count() as u64;
    write_chunks(table, run.id, deltas)
}

/// Writes entries of `shared key bytes | rest of the key | items | bytes`, and returns the number of chunks.
fn write_chunks(table: &mut DeltaTable<'_>, id: u64, deltas: &Deltas) -> Result<usize, redb::Error> {
    let mut chunks = 0;
    let mut chunk = Vec::new();
    let mut previous: &[u8] = &[];
    let mut deltas = deltas.iter().filter(|(_, delta)| !delta.is_nothing()).peekable();
    while let Some((key, delta)) = deltas.next() {
        let shared = previous.iter().zip(key).take_while(|(one, other)| one == other).count();
        put_number(&mut chunk, shared as u64);
        put_string(&mut chunk, &key[shared..]);
        put_number(&mut chunk, zigzag(delta.items));
        put_number(&mut chunk, zigzag(delta.bytes));
        previous = key;

        if deltas.peek().is_none_or(|(next, _)| chunk.len() + 2 * next.len() > CHUNK_BYTES_MAX) {
            let mut frame = Vec::new();
            put_frame(&mut frame, id, 0, &chunk);
            table.insert(chunk_key(id, key).as_slice(), frame.as_slice())?;
            chunks += 1;
            chunk.clear();
            previous = &[];
        }
    }
    Ok(chunks)
}

fn decode_chunk(id: u64, frame: &[u8], mut visit: impl FnMut(&[u8], Total)) -> Result<(), redb::Error> {
    let mut decode = || {
        let mut input = Decoder(open_frame(id, 0, frame)?);
        let mut key = Vec::new();
        while !input.0.is_empty() {
            key.truncate(input.number()?);
            key.extend_from_slice(input.string()?);
            let items = unzigzag(input.number()?);
            let bytes = unzigzag(input.number()?);
            visit(&key, Total { items, bytes });
        }
        Some(())
    };
    decode().ok_or_else(corrupt)
}

fn chunk_key(id: u64, last: &[u8]) -> Vec<u8> {
    [&id.to_be_bytes(), last].concat()
}

fn read_list(table: &impl ReadableTable<&'static [u8], &'static [u8]>) -> Result<Vec<DeltaRun>, redb::Error> {
    let Some(frame) = table.get(LIST_KEY)? else {
        return if table.is_empty()? { Ok(Vec::new()) } else { Err(corrupt()) };
    };
    let decode = || {
        let mut input = Decoder(open_frame(0, 0, frame.value())?);
        let mut runs = Vec::new();
        while !input.0.is_empty() {
            let id = input.number()?;
            let entries = input.number()?;
            let is_input = input.number::<u8>()? == 1;
            runs.push(DeltaRun { id, entries, is_input });
        }
        Some(runs)
    };
    decode().ok_or_else(corrupt)
}

fn encode_list(runs: &[DeltaRun]) -> Vec<u8> {
    let mut list = Vec::new();
    for run in runs {
        put_number(&mut list, run.id);
        put_number(&mut list, run.entries);
        put_number(&mut list, run.is_input.into());
    }

    let mut frame = Vec::new();
    put_frame(&mut frame, 0, 0, &list);
    frame
}

/// Maps a wrapping delta near zero to a small number.
fn zigzag(delta: u64) -> u64 {
    (delta << 1) ^ (delta >> 63).wrapping_neg()
}

fn unzigzag(number: u64) -> u64 {
    (number >> 1) ^ (number & 1).wrapping_neg()
}

fn corrupt() -> redb::Error {
    redb::Error::Corrupted("its totals are corrupt".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use redb::{Database, ReadableDatabase as _, backends::InMemoryBackend};
    use rondel_env::Rng;

    #[test]
    fn deltas_keep_their_sums_and_few_runs_while_merges_are_unfinished() {
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let mut rng = Rng::from_seed(1);
        let mut model = Deltas::new();
        let mut unfinished = 0;
        for _ in 0..200 {
            let mut deltas = Deltas::new();
            for _ in 0..rng.below(100) {
                let key = format!("{:x}", rng.below(5_000)).repeat(60).into_bytes();
                let undone = model.get(&key).filter(|_| rng.below(2) == 0).map(|total| total.negated());
                deltas.insert(key, undone.unwrap_or(Total { items: 1, bytes: rng.u64() }));
            }
            for (key, delta) in &deltas {
                let total = model.entry(key.clone()).or_default();
                *total = total.plus(*delta);
            }
            model.retain(|_, total| !total.is_nothing());

            let transaction = database.begin_write().unwrap();
            add(&transaction, &deltas).unwrap();
            transaction.commit().unwrap();

            let kept = KeptDeltas::open(&database.begin_read().unwrap()).unwrap().unwrap();
            let runs = read_list(&kept.0).unwrap();
            assert!(runs.len() < 24, "{} runs", runs.len());
            unfinished += usize::from(last_inputs(&runs).is_some());

            let beginning = format!("{:x}", rng.below(20)).into_bytes();
            let mut found = Deltas::new();
            let sum = |key: &[u8], delta| {
                let total = found.entry(key.to_vec()).or_default();
                *total = total.plus(delta);
            };
            kept.visit(&beginning, sum).unwrap();
            found.retain(|_, total| !total.is_nothing());
            assert!(found.iter().eq(model.iter().filter(|(key, _)| key.starts_with(&beginning))));
        }
        assert!(unfinished > 20, "{unfinished}");
    }
}
