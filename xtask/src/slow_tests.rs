//! The tests that `cargo xtask test` leaves out, as `xtask/slow-tests.txt` lists them.

const LIST: &str = include_str!("../slow-tests.txt");

/// The checks that run a slow test.
#[derive(Clone, Copy)]
pub(crate) enum SlowTier {
    Ci,
    Full,
}

/// The full names of the slow tests of a test binary.
pub(crate) fn of(tier: SlowTier, binary: &str) -> Vec<&'static str> {
    let tier = match tier {
        SlowTier::Ci => "ci",
        SlowTier::Full => "full",
    };
    entries().filter(|entry| entry.starts_with(&[tier, binary])).map(|entry| entry[2]).collect()
}

/// The arguments with which any test binary leaves out its slow tests.
pub(crate) fn skip_arguments() -> impl Iterator<Item = &'static str> {
    ["--exact"].into_iter().chain(entries().flat_map(|entry| ["--skip", entry[2]]))
}

fn entries() -> impl Iterator<Item = Vec<&'static str>> {
    let lines = LIST.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::{PROCESS_TESTS, SIMULATED_TESTS};

    #[test]
    fn a_step_runs_each_listed_test() {
        let mut run = of(SlowTier::Full, PROCESS_TESTS);
        for binary in &SIMULATED_TESTS {
            run.extend(of(SlowTier::Ci, binary.name));
            run.extend(of(SlowTier::Full, binary.name));
        }

        let forgotten =
            Vec::from_iter(entries().filter(|entry| entry.len() != 3 || !run.contains(&entry[2])));
        assert!(forgotten.is_empty(), "{forgotten:?}");
    }
}
