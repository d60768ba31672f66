//! What seeds have reached: which actions the cluster has accepted, what has overlapped, and what the oracles have judged.

use super::{
    actions::{ACTIONS, Action},
    data::DataKind,
    known::KNOWN_FAILURES,
    oracles::Oracle,
    plan::SwarmPlan,
};
use clap::ValueEnum as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    time::Duration,
};

/// The reach of one seed.
#[derive(Debug, Clone, Default)]
pub(crate) struct SeedReach {
    data: BTreeSet<DataKind>,
    /// The actions that have had an effect, or an answer that an oracle has judged.
    performed: Vec<(&'static Action, RangeInclusive<Duration>)>,
    judged: BTreeMap<Oracle, u64>,
    known_failures: BTreeSet<&'static str>,
}

/// The reach of any number of seeds.
#[derive(Debug, Clone, Default)]
pub(crate) struct SweepReach {
    /// The kinds of data that each action has met.
    met_data: BTreeMap<&'static str, BTreeSet<DataKind>>,
    /// The other actions that each action has overlapped.
    met_actions: BTreeMap<&'static str, BTreeSet<&'static str>>,
    judged: BTreeMap<Oracle, u64>,
    /// The seeds that have had each known failure.
    known_failures: BTreeMap<&'static str, BTreeSet<u64>>,
}

impl SeedReach {
    /// Notes the faults and scripts of a plan that begins `now`. No cluster can refuse those.
    pub(super) fn note_plan(&mut self, plan: &SwarmPlan, now: Duration) {
        self.data.clone_from(&plan.data);
        for (action, at, lasts) in plan.actions().filter(|(it, ..)| it.is_fault() || it.is_script()) {
            self.note_action(action, now + at..=now + at + lasts);
        }
    }

    pub(super) fn note_action(&mut self, action: &'static Action, period: RangeInclusive<Duration>) {
        self.performed.push((action, period));
    }

    pub(super) fn note_judgement(&mut self, oracle: Oracle) {
        *self.judged.entry(oracle).or_default() += 1;
    }

    pub(super) fn note_known_failure(&mut self, name: &'static str) {
        self.known_failures.insert(name);
    }
}

impl SweepReach {
    pub(crate) fn add(&mut self, seed: u64, reach: &SeedReach) {
        for (action, period) in &reach.performed {
            self.met_data.entry(action.name).or_default().extend(&reach.data);

            let overlaps = |other: &RangeInclusive<Duration>| {
                other.start() <= period.end() && period.start() <= other.end()
            };
            let others = reach.performed.iter().filter(|(_, other)| overlaps(other));
            self.met_actions.entry(action.name).or_default().extend(others.map(|(other, _)| other.name));
        }

        for (oracle, count) in &reach.judged {
            *self.judged.entry(*oracle).or_default() += count;
        }
        for name in &reach.known_failures {
            self.known_failures.entry(name).or_default().insert(seed);
        }
    }

    /// Describes every pair that has not overlapped, with one line for each action.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = String> {
        ACTIONS.iter().filter_map(|action| {
            let missed = Vec::from_iter(self.missed_data(action).chain(self.missed_actions(action)));
            (!missed.is_empty()).then(|| format!("{} has not met: {}", action.name, missed.join(" ")))
        })
    }

    fn missed_data(&self, action: &Action) -> impl Iterator<Item = String> {
        let met = self.met_data.get(action.name);
        let missed =
            DataKind::value_variants().iter().filter(move |data| met.is_none_or(|met| !met.contains(data)));
        missed.map(ToString::to_string)
    }

    /// A script runs alone, so it misses no action.
    fn missed_actions(&self, action: &'static Action) -> impl Iterator<Item = String> {
        let met = self.met_actions.get(action.name);
        let others =
            ACTIONS.iter().filter(move |other| *other != action && !other.is_script() && !action.is_script());
        others
            .filter(move |other| met.is_none_or(|met| !met.contains(other.name)))
            .map(|other| other.name.to_owned())
    }
}

impl fmt::Display for SweepReach {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data_pairs = ACTIONS.len() * DataKind::value_variants().len();
        let missed_data = ACTIONS.iter().flat_map(|action| self.missed_data(action)).count();
        let overlapping = ACTIONS.iter().filter(|action| !action.is_script()).count();
        let action_pairs = overlapping * (overlapping - 1) / 2;
        let missed_actions = ACTIONS.iter().flat_map(|action| self.missed_actions(action)).count() / 2;
        writeln!(
            out,
            "reach: {} of {} actions; {} of {data_pairs} pairs of action and data; {} of {action_pairs} pairs of actions",
            self.met_data.len(),
            ACTIONS.len(),
            data_pairs - missed_data,
            action_pairs - missed_actions,
        )?;

        // A sweep that is too short for the whole table would list most of it.
        let unreached =
            ACTIONS.iter().map(|action| action.name).filter(|name| !self.met_data.contains_key(name));
        let unreached = Vec::from_iter(unreached);
        if (1..ACTIONS.len() / 10).contains(&unreached.len()) {
            writeln!(out, "never accepted: {}", unreached.join(" "))?;
        }

        write!(out, "judged:")?;
        for oracle in Oracle::ALL {
            write!(out, " {oracle:?} {};", self.judged.get(&oracle).copied().unwrap_or(0))?;
        }

        for known in KNOWN_FAILURES {
            let Some(seeds) = self.known_failures.get(known.name) else { continue };
            let first = Vec::from_iter(seeds.iter().take(3));
            write!(out, "\nknown failure {}: {} seeds, first {first:?}", known.name, seeds.len())?;
        }
        Ok(())
    }
}
