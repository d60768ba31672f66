//! Draws the plan of a seed.
//!
//! Of every [`PERIOD`] seeds, the first make a *tour* of the table: one for each episode, and then some that share out the faults
//! and commands. The others draw freely, and have no script, since one costs as much as several seeds.

use super::{
    WINDOW,
    actions::{ACTIONS, Action, ActionKind, Cost},
    budget::{JUDGED_REGISTERS, SCRIPT_DATA, SCRIPT_KNOBS, SCRIPT_REGISTERS},
    data::DataKind,
    knobs::{Knob, Knobs},
    known::KNOWN_FAILURES,
    plan::{Step, SwarmPlan},
};
use crate::sim::plan::small;
use anyhow::bail;
use clap::{Args, ValueEnum as _, builder::PossibleValuesParser};
use rondel_core::{
    env::Rng,
    testing::nemesis::{Draw, Fault, FaultKind},
};
use std::time::Duration;

const PERIOD: u64 = 100;
/// The seeds that between them draw every action.
const TOUR: usize = 40;
/// After this many plans that break the budget, no plan can have the selected actions.
const ATTEMPTS_MAX: usize = 5_000;

/// What the command line asks of every plan.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Selection {
    /// Play these actions instead of those that the seed draws
    #[arg(long, alias = "episodes", requires = "combined", value_delimiter = ',', value_parser = Action::named)]
    actions: Vec<&'static Action>,
    /// Give every run these kinds of data too
    #[arg(long, requires = "combined", value_delimiter = ',')]
    data: Vec<DataKind>,
    /// Fail on these known failures
    #[arg(long, requires = "combined", value_delimiter = ',', value_name = "FAILURES")]
    #[arg(value_parser = PossibleValuesParser::new(KNOWN_FAILURES.iter().map(|known| known.name)))]
    pub(crate) fail_on: Vec<String>,
}

impl Selection {
    /// Whether every run has the two scripts in which clocks are wrong.
    pub(crate) fn has_wrong_clocks(&self) -> bool {
        ["cuts", "wrong-clocks"].iter().all(|name| self.actions.iter().any(|action| action.name == *name))
    }

    /// Returns the flags that make this selection.
    pub(crate) fn flags(&self) -> Vec<String> {
        let actions = self.actions.iter().map(|action| format!("--actions={}", action.name));
        let data = self.data.iter().map(|data| format!("--data={data}"));
        actions.chain(data).chain(self.fail_on.iter().map(|name| format!("--fail-on={name}"))).collect()
    }
}

impl SwarmPlan {
    pub(crate) fn draw(seed: u64, selection: &Selection) -> anyhow::Result<Self> {
        let mut rng = Rng::from_seed(seed ^ 0x4E_C0_7E_47);
        let required = if selection.actions.is_empty() { tour(seed) } else { selection.actions.clone() };

        for _ in 0..ATTEMPTS_MAX {
            let mut actions = required.clone();
            if selection.actions.is_empty() {
                add_actions(&mut actions, &mut rng);
            }

            let plan = Self::with_actions(&actions, selection, &mut rng);
            if plan.check_budget().is_ok() {
                return Ok(plan);
            }
        }
        bail!("the fault budget allows no plan with {required:?} and the data {:?}", selection.data)
    }

    fn with_actions(actions: &[&'static Action], selection: &Selection, rng: &mut Rng) -> Self {
        let has_script = actions.iter().any(|action| action.is_script());
        let mut plan =
            Self { knobs: Knobs::draw(rng), fails_on: selection.fail_on.clone(), ..Self::default() };
        plan.data.extend(&selection.data);
        if has_script {
            plan.knobs.0.retain(|knob, _| SCRIPT_KNOBS.contains(knob));
            plan.add_data_of_scripts(actions, rng);
        } else {
            // Only scripts know what such a bucket may lose.
            let mut kinds = DataKind::value_variants().to_vec();
            kinds.retain(|data| *data != DataKind::FewReplicas);
            plan.add_data(&[DataKind::SAVED, &[DataKind::Groups; 2]].concat(), rng);
            (0..1 + rng.below(2)).for_each(|_| plan.add_data(&kinds, rng));
        }
        actions.iter().for_each(|action| plan.add_needed_data(action.needs, rng));

        // The budget allows one lost store and one departure.
        let nodes = plan.knobs.get(Knob::Nodes);
        let [victim, leaver] = [(); 2].map(|()| small(rng, nodes));
        for action in actions {
            let uses = if action.is_script() { 1 } else { 1 + rng.below(3) };
            for _ in 0..uses {
                match action.kind {
                    ActionKind::Fault => plan.faults.0.push(draw_fault(action, nodes, victim, rng)),
                    _ => plan.steps.push(draw_step(action, nodes, leaver, rng)),
                }
            }
        }
        plan.faults.0.sort_by_key(|fault| fault.at);
        plan.steps.sort_by_key(|step| step.at);
        plan
    }

    fn add_data_of_scripts(&mut self, actions: &[&Action], rng: &mut Rng) {
        use DataKind::*;
        let has_registers = rng.chance(0.8);
        self.data.extend(SCRIPT_DATA);
        self.data.extend(if has_registers { &SCRIPT_REGISTERS[..] } else { &[FewReplicas] });
        if has_registers && actions.iter().any(|action| action.name == "cuts") {
            self.data.extend(JUDGED_REGISTERS);
        }

        let mut further = vec![Archive, Transactions, Tables, Entities, Tasks, Hook, Vnodes, Feeds, Backups];
        further.retain(|data| has_registers || !data.needs_registers());
        (0..2).for_each(|_| self.add_data(&further, rng));
    }

    /// Adds one of `choices`, with what it needs.
    fn add_data(&mut self, choices: &[DataKind], rng: &mut Rng) {
        self.data.extend(rng.choose(choices));
        for data in self.data.clone() {
            self.add_needed_data(data.needs(), rng);
        }
    }

    fn add_needed_data(&mut self, needs: &[DataKind], rng: &mut Rng) {
        if !needs.is_empty() && !needs.iter().any(|data| self.data.contains(data)) {
            self.add_data(needs, rng);
        }
    }
}

/// Returns the actions that a seed must have as a part of its tour.
fn tour(seed: u64) -> Vec<&'static Action> {
    let stop = usize::try_from(seed % PERIOD).unwrap_or(TOUR);
    let of_kind = |is_meant: fn(&Action) -> bool| Vec::from_iter(ACTIONS.iter().filter(|it| is_meant(it)));
    let episodes = of_kind(|action| matches!(action.kind, ActionKind::Episode(_)));
    let finales = of_kind(|action| matches!(action.kind, ActionKind::Finale(_)));

    if let Some(episode) = episodes.get(stop) {
        // Each tour attaches the finales to other episodes. Some need registers, which one episode can't have.
        let shift = usize::try_from(seed / PERIOD % 10).unwrap_or_default();
        let hosts = Vec::from_iter(episodes.iter().filter(|it| it.name != "unwitnessed-rollback"));
        let place = hosts.iter().position(|host| *host == episode);
        let finale = place.and_then(|place| finales.get((place + 7 * shift) % hosts.len()));
        return [episode].into_iter().chain(finale).copied().collect();
    }

    let others = of_kind(|action| !action.is_script());
    let share = others.into_iter().skip(stop - episodes.len()).step_by(TOUR - episodes.len());
    share.filter(|_| stop < TOUR).collect()
}

/// Fills a list up to a few kinds of faults and commands.
fn add_actions(actions: &mut Vec<&'static Action>, rng: &mut Rng) {
    let has_script = actions.iter().any(|action| action.is_script());
    let fault_count = [0, 1, 1, 1, 2, 3][rng.index(6)];
    let command_count = [1, 2, 2, 3][rng.index(4)];

    for (is_fault, count) in [(true, fault_count), (false, command_count)] {
        let is_alike = |action: &Action| action.is_fault() == is_fault && !action.is_script();
        let is_allowed = |action: &Action| is_fault || !has_script || action.cost.suits_scripts();
        let candidates = ACTIONS.iter().filter(|action| is_alike(action) && is_allowed(action));
        let lots = Vec::from_iter(candidates.flat_map(|action| (0..action.weight).map(move |_| action)));

        for _ in actions.iter().filter(|action| is_alike(action)).count()..count {
            actions.extend(rng.choose(&lots));
        }
    }
}

fn draw_step(action: &'static Action, nodes: u32, leaver: u32, rng: &mut Rng) -> Step {
    let is_removal = matches!(action.cost, Cost::Member | Cost::MemberAndStore);
    let node = if is_removal { leaver } else { small(rng, nodes) };
    let choice = small(rng, 100_000);
    if action.is_script() {
        return Step { at: WINDOW, lasts: Duration::ZERO, action, node, choice };
    }

    // Half of the commands are reversed before they can have finished.
    let window_ms = WINDOW.as_secs() * 1_000;
    let lasts_ms_max = if rng.chance(0.5) { window_ms / 10 } else { window_ms * 3 / 4 };
    let [at, lasts] = [window_ms * 3 / 4, lasts_ms_max].map(|max| Duration::from_millis(rng.below(max)));
    Step { at, lasts, action, node, choice }
}

/// Takes a fault of the action's kind from core's random schedules.
fn draw_fault(action: &Action, nodes: u32, victim: u32, rng: &mut Rng) -> Fault {
    loop {
        for mut fault in (Draw { nodes, window: WINDOW, destroyed_max: 1 }).schedule(rng).0 {
            // Core draws neither of these. Most random bits are unused, so the first aims at items.
            match (action.name, &fault.kind) {
                ("rot-items", &FaultKind::Rot { node, bits }) => {
                    fault.kind = FaultKind::RotItems { node, items: bits }
                }
                ("lose-log", &FaultKind::Wipe { node }) => fault.kind = FaultKind::LoseLog { node },
                _ => {}
            }

            let spares_others = action.cost != Cost::Store || fault.kind.node() == Some(victim);
            if spares_others && Action::of_fault(&fault.kind) == Some(action) {
                return fault;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_ci_draw_every_action_and_kind_of_data() {
        let first: u64 = include_str!("../../../../first-seed").trim().parse().unwrap();
        let draw = |seed| SwarmPlan::draw(seed, &Selection::default()).unwrap();
        let plans = Vec::from_iter((first..).take(TOUR).map(draw));

        for action in ACTIONS {
            assert!(
                plans.iter().flat_map(SwarmPlan::actions).any(|(drawn, ..)| drawn == action),
                "{action:?}"
            );
        }
        for data in DataKind::value_variants() {
            assert!(plans.iter().any(|plan| plan.data.contains(data)), "{data}");
        }
    }

    #[test]
    fn every_tour_is_within_the_budget() {
        for seed in (0..10 * PERIOD).filter(|seed| !tour(*seed).is_empty()) {
            SwarmPlan::draw(seed, &Selection::default()).unwrap();
        }
    }
}
