//! Merge policy: which runs of a data file to merge next.
//!
//! Size-tiered merging rewrites a row once each time its run grows fourfold, and leaves up to three runs per tier.
//! Flushes measure the rows that they replace or remove, so only those cause merges of all runs. That estimate uses
//! uncompressed sizes, and omits overwritten index entries.
//!
//! The price of tiers over levels is that a scan seeks in every run. All runs are merged once a third of their bytes
//! are garbage, or less on an idle or full store.

use super::set::{Run, RunSet};
use std::{ops::Range, sync::atomic::Ordering::Relaxed};

/// The runs of one size that are merged into one.
const FAN_IN: usize = 4;
/// The newest runs are merged regardless of their sizes if there are more than this.
const RUNS_MAX: usize = 16;
/// Skipping a row costs a scan about this many times less than rewriting it costs a merge.
const SKIPS_PER_REWRITE: u64 = 2;

/// What a store can afford or needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeGoal {
    /// The store receives writes: rewrite little.
    Throughput,
    /// The store is idle: leave few runs and little garbage.
    Tidiness,
    /// The disk is nearly full: leave little garbage.
    Space,
    /// All runs are to be merged, whatever that frees.
    Everything,
}

/// Returns the inputs of the next merge step, if one is due.
pub(crate) fn next_merge(set: &RunSet, goal: MergeGoal) -> Option<Range<usize>> {
    let runs = &set.0;
    // New runs go first, or they would pile up during a long merge.
    if let Some(last) = runs.iter().rposition(Run::is_merging) {
        let first = runs[..last].iter().rposition(|run| !run.is_merging()).map_or(0, |output| output + 1);
        return tier_from(set, last + 1, MergeGoal::Throughput).or(Some(first..last + 1));
    }

    let garbage_percent = match goal {
        MergeGoal::Throughput => 33,
        MergeGoal::Tidiness => 10,
        MergeGoal::Space => 5,
        MergeGoal::Everything => return (!runs.is_empty()).then_some(0..runs.len()),
    };
    if set.garbage_bytes() * 100 > set.bytes() * garbage_percent {
        return Some(0..runs.len());
    }
    tier_from(set, 0, goal)
}

/// Returns the longest sequence of newest runs, from `oldest` at most, that is worth merging.
pub(crate) fn tier_from(RunSet(runs): &RunSet, oldest: usize, goal: MergeGoal) -> Option<Range<usize>> {
    // Three newer runs of a tier may be slightly smaller than its first.
    let (inputs_min, newer_percent) = if goal == MergeGoal::Tidiness { (2, 25) } else { (FAN_IN, 250) };
    let mut first = (runs.len() > oldest + RUNS_MAX).then(|| runs.len() - FAN_IN);
    let mut newer_bytes = 0;
    for (number, run) in runs.iter().enumerate().skip(oldest).rev() {
        let bytes = run.row_bytes();
        let is_outgrown = runs.len() - number >= inputs_min && newer_bytes * 100 >= bytes * newer_percent;
        newer_bytes += bytes;
        // The removed rows of a queue are a small share of a store, but every poll skips them.
        let slows_scans = run.skipped_bytes.load(Relaxed) > newer_bytes * SKIPS_PER_REWRITE;
        if is_outgrown || slows_scans {
            first = Some(number);
        }
    }
    first.map(|first| first..runs.len())
}

/// Narrows a merge to its newest inputs until it fits in `room_bytes`. Returns them, and the space that they need.
pub(crate) fn fit(
    set: &RunSet,
    inputs: Range<usize>,
    file_bytes_max: u64,
    room_bytes: u64,
) -> Option<(Range<usize>, u64)> {
    let continues = set.0[inputs.start].is_merging();
    let narrower = (inputs.start + 1..inputs.end - 1).filter(|_| !continues);
    let choices = [inputs.start].into_iter().chain(narrower).map(|first| first..inputs.end);
    let mut sized = choices.map(|inputs| (inputs.clone(), needed_bytes(set, inputs, file_bytes_max)));
    sized.find(|(_, bytes)| *bytes <= room_bytes)
}

/// Returns the free space that a merge of `inputs` needs.
pub(crate) fn needed_bytes(set: &RunSet, inputs: Range<usize>, file_bytes_max: u64) -> u64 {
    let runs = &set.0[inputs];
    let is_all = runs.len() == set.0.len();
    let output_bytes =
        runs.iter().map(Run::bytes).sum::<u64>() - if is_all { set.garbage_bytes() } else { 0 };

    // Each input keeps a partly merged file.
    let largest = runs.iter().filter_map(|run| run.files.iter().map(|file| file.bytes()).max());
    output_bytes.min(file_bytes_max + if runs[0].is_merging() { 0 } else { largest.sum() })
}
