//! The costs per object, in one form for Rondel and RocksDB.

use crate::bench::{process::Usage, spread::three_digits};
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// A scan ends after this many rows, since the cost of a row is known by then.
pub(super) const SCANNED_MAX: u64 = 2_000_000;

/// Prints the figures of one store at one size.
pub(super) struct CostReport {
    pub(super) store: &'static str,
    pub(super) objects: u64,
}

impl CostReport {
    pub(super) fn line(&self, text: &str) {
        println!("{}, {} objects: {text}", self.store, three_digits(self.objects as f64));
    }

    /// Prints the usage between two readings for each of `count` operations.
    pub(super) fn per_operation(&self, name: &str, count: u64, [before, after]: [Usage; 2]) {
        let each = |total: f64| total / count as f64;
        let cpu = three_digits(each(after.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e6));
        let reads = each((after.read_calls - before.read_calls) as f64);
        let written = three_digits(each((after.written_bytes - before.written_bytes) as f64));

        self.line(&format!(
            "{name:<11} {cpu:>6} µs of CPU, {reads:.3} read calls, {written:>6} bytes written ({count} times)"
        ));
    }

    pub(super) fn disk(&self, when: &str, dir: &Path) {
        let bytes = three_digits(disk_bytes(dir) as f64 / self.objects as f64);
        self.line(&format!("{bytes} disk bytes per object {when}"));
    }
}

pub(super) fn disk_bytes(dir: &Path) -> u64 {
    files(dir).iter().filter_map(|path| path.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

/// Lists the files below `dir`. Errors are skipped, because a running store removes files.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_file() { vec![path] } else { files(&path) }).collect()
}
