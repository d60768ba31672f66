//! The tiered merge policy, and the merges that write segments from memory to files.

use super::{
    Fault,
    files::Files,
    segments::{Entry, Storage},
};
use rondel_fulltext::{Deleted, LiveSegment};
use std::collections::BTreeMap;

/// Segments of similar size are merged once there are this many.
const FAN_IN: usize = 8;
/// The segments in memory are written to a file once they have this size.
const FLUSH_BYTES: u64 = 8 << 20;
/// Files below this size count as similar.
const FILE_FLOOR_BYTES: u64 = 256 << 10;

/// A merge. At most one of segments in memory, and one of files, runs at a time.
pub(super) struct Merge {
    pub(super) inputs: Vec<Entry>,
    pub(super) writes_file: bool,
}

impl Merge {
    /// Chooses a merge of the segments in memory. With `flush`, it writes all of them to a file.
    pub(super) fn of_memory(entries: &[Entry], flush: bool) -> Option<Self> {
        let young: Vec<&Entry> = entries.iter().filter(|entry| entry.storage == Storage::Memory).collect();
        let bytes: u64 = young.iter().map(|entry| entry.live.segment.bytes()).sum();
        if !young.is_empty() && (flush || bytes >= FLUSH_BYTES) {
            return Some(Self { inputs: young.into_iter().cloned().collect(), writes_file: true });
        }
        Some(Self { inputs: full_tier(young, Entry::live_docs, u64::MAX)?, writes_file: false })
    }

    /// Chooses a merge of files: a full tier, or else one that is borrowed or has a third of its documents deleted.
    pub(super) fn of_files(entries: &[Entry], bytes_max: u64) -> Option<Self> {
        let files = || entries.iter().filter(|entry| entry.storage != Storage::Memory);
        let small = files().filter(|entry| live_bytes(entry) < bytes_max / 2).collect();
        let inputs =
            full_tier(small, |entry| live_bytes(entry) / FILE_FLOOR_BYTES * FAN_IN as u64, bytes_max)
                .or_else(|| {
                    let single = files().find(|entry| {
                        entry.storage == Storage::Borrowed
                            || entry.live_docs() * 3 <= u64::from(entry.live.segment.docs()) * 2
                    })?;
                    Some(vec![single.clone()])
                });
        Some(Self { inputs: inputs?, writes_file: true })
    }

    /// Runs the merge, which blocks. Returns `None` if the inputs have no live rows.
    pub(super) fn run(&self, files: &Files, number: u64) -> Result<Option<Entry>, Fault> {
        let inputs = self.inputs.iter().filter(|entry| entry.live_docs() > 0);
        let inputs: Vec<LiveSegment> = inputs.map(|entry| entry.live.clone()).collect();
        if inputs.is_empty() {
            return Ok(None);
        }
        let bytes = rondel_fulltext::merge(&inputs)?;
        Ok(Some(match self.writes_file {
            true => Entry::in_file(number, files.write_segment(number, &bytes)?, Deleted::default())?,
            false => Entry::in_memory(number, bytes)?,
        }))
    }
}

/// Estimates the size of a segment without its deleted documents.
fn live_bytes(entry: &Entry) -> u64 {
    entry.live.segment.bytes() * entry.live_docs() / u64::from(entry.live.segment.docs()).max(1)
}

/// Returns segments of the lowest tier that has enough of them. Sizes within a tier differ by at most the fan-in.
fn full_tier(entries: Vec<&Entry>, size: impl Fn(&Entry) -> u64, bytes_max: u64) -> Option<Vec<Entry>> {
    let mut tiers = BTreeMap::<u32, Vec<&Entry>>::new();
    for entry in entries {
        tiers.entry(size(entry).max(1).ilog(FAN_IN as u64)).or_default().push(entry);
    }
    let mut tier = tiers.into_values().find(|tier| tier.len() >= FAN_IN)?;
    tier.sort_by_key(|entry| live_bytes(entry));
    let mut bytes = 0;
    let fitting = tier.into_iter().take_while(|entry| {
        bytes += live_bytes(entry);
        bytes <= bytes_max
    });
    Some(fitting.cloned().collect::<Vec<_>>()).filter(|inputs| inputs.len() > 1)
}
