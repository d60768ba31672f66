//! Sorted runs: the rows of a data file as a log-structured merge tree with size-tiered compaction. [LSM]
//!
//! A flush writes a new run, and merges replace adjacent runs by one. The newest run that has a key decides its row.
//! A run consists of immutable files with disjoint key ranges, and the data file's redb database lists them.
//!
//! Invariant: a run file is durable before a list names it, and is deleted only after a list without it is durable.
//!
//! Run files are not redb databases. redb has no read that fails instead of waiting for the disk, reads one page per
//! call, and refuses a whole file after one bad sector. An immutable file needs none of its transactions.

mod block;
mod columns;
mod cursor;
pub(crate) mod encoding;
mod file;
mod folder;
mod handle;
mod index;
mod merge;
mod packing;
pub(crate) mod policy;
mod repair;
mod rewind;
mod set;
mod writer;

pub(crate) use cursor::{MergedRows, ScanMode, successor};
pub(crate) use file::RunFile;
#[cfg(feature = "testing")]
pub(crate) use file::locate_block;
pub(crate) use folder::{RunFolder, RunShelf, id_of};
pub(crate) use merge::{MergeOutput, MergeStep};
pub(crate) use packing::PackedRow;
pub(crate) use repair::{RepairedRuns, ReplacedRuns, repair, verify};
pub(crate) use set::{ListedRun, RunSet};
pub(crate) use writer::RunWriter;

#[cfg(test)]
mod tests;
