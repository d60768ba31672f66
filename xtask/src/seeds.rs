//! Which seeds the simulator runs, and the fault schedules that are kept from failed seeds.
//!
//! CI runs a window that begins at the checked-in first seed. The soak runs the next window, which becomes CI's if it is
//! clean. So CI is repeatable, and still moves on to seeds that it has not seen.

use anyhow::Context;
use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
};
use xtask::cargo::root;

/// The file with CI's first seed.
pub(crate) const FIRST_SEED: &str = "xtask/sim/first-seed";
/// The folder of kept schedules, each named `KIND-SEED.txt`.
const SCHEDULES: &str = "xtask/sim/schedules";

/// What one seed simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One cluster under a minute of random faults.
    Single,
    /// One cluster under two overlapping faults.
    Pairs,
    /// Several clusters with replication between them.
    Links,
    /// All services together, under faults and operator procedures.
    Combined,
    /// Linearizability of registers under faults and membership changes.
    Strong,
    /// Vnodes that own their state, under faults and membership changes.
    Vnodes,
    /// Discovery, rebalancing and replacement together, under deaths, namesakes and power cuts.
    Automation,
}

impl Kind {
    const ALL: [Self; 7] = [
        Self::Single,
        Self::Pairs,
        Self::Links,
        Self::Combined,
        Self::Strong,
        Self::Vnodes,
        Self::Automation,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Pairs => "pairs",
            Self::Links => "links",
            Self::Combined => "combined",
            Self::Strong => "strong",
            Self::Vnodes => "vnodes",
            Self::Automation => "automation",
        }
    }

    /// The arguments with which `xtask-sim` runs these seeds.
    pub(crate) fn sweep(self, seeds: Range<u64>) -> Vec<String> {
        self.arguments([format!("--from={}", seeds.start), format!("--runs={}", seeds.end - seeds.start)])
    }

    fn arguments(self, rest: [String; 2]) -> Vec<String> {
        let flag = (self != Self::Single).then(|| format!("--{}", self.name()));
        ["sim".to_owned()].into_iter().chain(flag).chain(rest).collect()
    }
}

/// CI's first seed.
pub(crate) fn first() -> anyhow::Result<u64> {
    let text =
        fs::read_to_string(root()?.join(FIRST_SEED)).with_context(|| format!("cannot read {FIRST_SEED}"))?;
    text.trim().parse().with_context(|| format!("{FIRST_SEED} does not hold a number"))
}

/// The name of each kept schedule, with the arguments with which `xtask-sim` replays it.
pub(crate) fn replays() -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let entries = match fs::read_dir(root()?.join(SCHEDULES)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot list {SCHEDULES}"))?,
    };
    let mut files: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files
        .iter()
        .map(|file| replay(file).with_context(|| format!("{} is not KIND-SEED.txt", file.display())))
        .collect()
}

fn replay(file: &Path) -> Option<(String, Vec<String>)> {
    let name = file.file_stem()?.to_str()?;
    let (kind, seed) = name.split_once('-')?;
    let (kind, seed) = (Kind::ALL.into_iter().find(|known| known.name() == kind)?, seed.parse::<u64>().ok()?);
    Some((
        name.to_owned(),
        kind.arguments([format!("--seed={seed}"), format!("--schedule={}", file.display())]),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_schedule_is_replayed_with_the_kind_and_seed_in_its_name() {
        let (name, arguments) = replay(Path::new("kept/pairs-42.txt")).unwrap();
        assert_eq!(name, "pairs-42");
        assert_eq!(arguments, ["sim", "--pairs", "--seed=42", "--schedule=kept/pairs-42.txt"]);
        assert_eq!(replay(Path::new("pair-42.txt")), None);
        assert_eq!(replay(Path::new("pairs-x.txt")), None);
    }

    #[test]
    fn a_sweep_covers_exactly_its_range() {
        assert_eq!(Kind::Single.sweep(20..100), ["sim", "--from=20", "--runs=80"]);
    }
}
