//! The runs of one data file at one instant: their persisted list, and point lookups.

use super::{
    block::Block,
    encoding::{Decoder, open_frame, put_frame, put_number, put_string},
    file::{RunFile, RunFileLayout},
    folder::RunShelf,
    index::{Section, fingerprints},
    packing::PackedRow,
};
use crate::{StoreError, reading::ReadMode};
use bytes::Bytes;
use std::{
    ops::Range,
    sync::{Arc, atomic::AtomicU64},
};

/// A sorted run.
#[derive(Clone, Default)]
pub(crate) struct Run {
    /// In key order, without overlaps.
    pub(super) files: Arc<[Arc<RunFile>]>,
    /// The keys below this one have moved to the output of an unfinished merge. Empty outside a merge.
    pub(super) floor: Bytes,
    /// The uncompressed size of the run's removal markers, and of the rows that it hides in older runs.
    pub(super) garbage_bytes: u64,
    /// The uncompressed size of the removed rows that scans have skipped in this run since the store was opened.
    pub(super) skipped_bytes: Arc<AtomicU64>,
}

/// The only block of a run that may have a key.
type CandidateBlock<'a> = (&'a RunFile, &'a Section, Range<u64>);

impl Run {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes()).sum()
    }

    pub(super) fn row_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.row_bytes).sum()
    }

    pub(super) fn is_merging(&self) -> bool {
        !self.floor.is_empty()
    }

    /// Returns the number of the first file that ends at or after `key`.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.files.partition_point(|file| file.last() < key)
    }

    pub(super) fn append(&mut self, files: &[Arc<RunFile>]) {
        self.files = self.files.iter().chain(files).cloned().collect();
    }

    fn section_of(&self, key: &[u8]) -> Option<(&RunFile, &Section)> {
        let file = self.files.get(self.seek(key)).filter(|_| *self.floor <= *key)?;
        let section = &file.sections[file.seek(key)];
        (*section.first <= *key).then_some((file, section))
    }

    fn candidate<E: ReadMode>(&self, key: &[u8], fingerprint: u16) -> Result<Option<CandidateBlock<'_>>, E> {
        let Some((file, section)) = self.section_of(key) else { return Ok(None) };
        let index = file.index::<E>(section)?;
        let block = index.block_of(key);
        Ok(index.filter(block).contains(&fingerprint).then(|| (file, section, index.extent(section, block))))
    }

    fn get<E: ReadMode>(&self, key: &[u8], fingerprint: u16) -> Result<Option<PackedRow>, E> {
        let Some((file, section, extent)) = self.candidate::<E>(key, fingerprint)? else { return Ok(None) };
        Ok(file.block(section, extent.start, || file.read::<_, E>(extent, Block::decode))?.get(key))
    }
}

/// A run as the data file lists it.
pub(crate) struct ListedRun {
    pub(super) files: Vec<RunFileLayout>,
    pub(super) floor: Bytes,
    garbage_bytes: u64,
}

impl ListedRun {
    /// Decodes the result of [`RunSet::encode`], or returns `None` if it is corrupt.
    pub(crate) fn decode_all(frame: &[u8]) -> Option<Vec<Self>> {
        let mut input = Decoder(open_frame(0, 0, frame)?);
        let mut runs = Vec::new();
        while !input.0.is_empty() {
            let floor = Bytes::copy_from_slice(input.string()?);
            let garbage_bytes = input.number()?;
            let files = (0..input.number::<u32>()?).map(|_| RunFileLayout::decode(&mut input));
            runs.push(Self { files: files.collect::<Option<_>>()?, floor, garbage_bytes });
        }
        Some(runs)
    }

    pub(super) fn with_files(&self, files: Arc<[Arc<RunFile>]>) -> Run {
        Run { files, floor: self.floor.clone(), garbage_bytes: self.garbage_bytes, ..Run::default() }
    }
}

/// The runs of a data file, oldest first. Holding them keeps their files readable.
#[derive(Clone, Default)]
pub(crate) struct RunSet(pub(super) Vec<Run>);

impl RunSet {
    /// Opens the listed files. Blocks.
    pub(crate) fn open(shelf: &RunShelf, listed: &[ListedRun]) -> Result<Self, StoreError> {
        let open = |run: &ListedRun| {
            let files = run.files.iter().map(|layout| RunFile::open(shelf, *layout, 0).map(Arc::new));
            Ok(run.with_files(files.collect::<Result<_, StoreError>>()?))
        };
        listed.iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut list = Vec::new();
        for run in &self.0 {
            put_string(&mut list, &run.floor);
            put_number(&mut list, run.garbage_bytes);
            put_number(&mut list, run.files.len() as u64);
            run.files.iter().for_each(|file| file.layout.encode(&mut list));
        }

        let mut frame = Vec::new();
        put_frame(&mut frame, 0, 0, &list);
        frame
    }

    /// Adds a newest run, unless it is empty.
    pub(crate) fn push(&mut self, files: Vec<Arc<RunFile>>, garbage_bytes: u64) {
        if !files.is_empty() {
            self.0.push(Run { files: files.into(), garbage_bytes, ..Run::default() });
        }
    }

    /// Extends the oldest run by files whose keys are above those of all runs.
    pub(crate) fn extend_oldest(&mut self, files: Vec<Arc<RunFile>>) {
        match self.0.first_mut() {
            Some(oldest) => oldest.append(&files),
            None => self.push(files, 0),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns whether an unfinished merge includes the oldest run.
    pub(crate) fn is_merging_oldest(&self) -> bool {
        self.0.get(1).is_some_and(Run::is_merging)
    }

    /// Returns the lowest id of a file. Ids ascend with time.
    pub(crate) fn oldest_file_id(&self) -> Option<u64> {
        self.files().map(|file| file.layout.id).min()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &Arc<RunFile>> {
        self.0.iter().flat_map(|run| run.files.iter())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(Run::bytes).sum()
    }

    /// Estimates the disk space that a merge of all runs would free.
    pub(crate) fn garbage_bytes(&self) -> u64 {
        let row_bytes: u64 = self.0.iter().map(Run::row_bytes).sum();
        let garbage_bytes = self.0.iter().map(|run| run.garbage_bytes).sum::<u64>().min(row_bytes);
        let scaled = u128::from(self.bytes()) * u128::from(garbage_bytes) / u128::from(row_bytes.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }

    /// Returns the value of `key`, as encoded for a data file.
    pub(crate) fn get<E: ReadMode>(&self, key: &[u8]) -> Result<Option<Bytes>, E> {
        Ok(self.find::<E>(key)?.and_then(|row| row.unpack()))
    }

    /// Returns the newest version of a row, which may be a removal marker.
    pub(crate) fn find<E: ReadMode>(&self, key: &[u8]) -> Result<Option<PackedRow>, E> {
        find_in(self.0.iter().rev(), key)
    }

    /// Returns whether the filters in memory rule out `key`. Never reads.
    pub(crate) fn denies(&self, key: &[u8]) -> bool {
        let [fingerprint, _] = fingerprints(key);
        // The oldest run has most keys, so it usually ends the search.
        self.0.iter().filter_map(|run| run.section_of(key)).all(|(file, section)| {
            let index = file.cached_index(section);
            index.is_some_and(|index| !index.filter(index.block_of(key)).contains(&fingerprint))
        })
    }

    /// Returns whether any filter admits `key`. Blocks.
    pub(super) fn may_have(&self, key: &[u8]) -> Result<bool, StoreError> {
        let [fingerprint, _] = fingerprints(key);
        for run in &self.0 {
            if run.candidate::<StoreError>(key, fingerprint)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the row from the first of `runs` that has its key.
pub(super) fn find_in<'a, E: ReadMode>(
    runs: impl Iterator<Item = &'a Run>,
    key: &[u8],
) -> Result<Option<PackedRow>, E> {
    let [fingerprint, _] = fingerprints(key);
    for run in runs {
        if let Some(row) = run.get::<E>(key, fingerprint)? {
            return Ok(Some(row));
        }
    }
    Ok(None)
}
