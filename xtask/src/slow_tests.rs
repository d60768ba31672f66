//! The tests that only `cargo xtask ci --full` runs, as `xtask/slow-tests.txt` lists them.

const LIST: &str = include_str!("../slow-tests.txt");

/// The full names of the slow tests of a test binary.
pub(crate) fn of(binary: &str) -> impl Iterator<Item = &'static str> {
    let entries = LIST.lines().filter_map(|line| line.split_once(' '));
    entries.filter(move |(listed, _)| *listed == binary).map(|(_, test)| test)
}
