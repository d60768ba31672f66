//! The plan of a run of the whole product, and its text. Any part of a plan is a plan too, so a failing one can shrink.
//!
//! ```text
//! data objects links
//! knob nodes 4
//!   1200 +5000   isolate 2
//!   3000 +4000   n_val 1 48211
//! ```
//!
//! Times are in milliseconds. A command has a node, and a number from which it draws its other arguments.

use super::{
    actions::{Action, ActionKind, Cost, Finale},
    data::DataKind,
    knobs::{Knob, Knobs},
};
use crate::sim::{
    combined::Episode,
    operator::{Change, Kind},
};
use anyhow::{Context as _, bail, ensure};
use clap::ValueEnum;
use rondel_core::{
    ring::Bits,
    testing::{Shape, nemesis::Schedule},
};
use std::{collections::BTreeSet, fmt, str::FromStr, time::Duration};

/// The clients work until the last action ends, so this bounds the cost of a schedule.
const END_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SwarmPlan {
    pub(in crate::sim::combined) data: BTreeSet<DataKind>,
    pub(in crate::sim::combined) knobs: Knobs,
    pub(super) faults: Schedule,
    /// The commands, and then the scripts.
    pub(super) steps: Vec<Step>,
    /// The known failures that fail this run.
    pub(crate) fails_on: Vec<String>,
}

/// One use of a command or script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) at: Duration,
    /// How long the command's effect stays before the operator reverses it, if it can be reversed.
    pub(super) lasts: Duration,
    pub(super) action: &'static Action,
    /// The initial member that the command is about, if it is about one.
    pub(super) node: u32,
    /// The seed of its other arguments.
    pub(super) choice: u32,
}

impl SwarmPlan {
    pub(in crate::sim::combined) fn shape(&self) -> Shape {
        let bits = Bits::of_count(self.knobs.get(Knob::Partitions)).unwrap_or(Bits::DEFAULT);
        Shape { nodes: self.knobs.get(Knob::Nodes), bits, replicas: 3 }
    }

    pub(in crate::sim::combined) fn episodes(&self) -> impl Iterator<Item = Episode> {
        self.steps.iter().filter_map(|step| match step.action.kind {
            ActionKind::Episode(episode) => Some(episode),
            _ => None,
        })
    }

    pub(in crate::sim::combined) fn finales(&self) -> impl Iterator<Item = Finale> {
        self.steps.iter().filter_map(|step| match step.action.kind {
            ActionKind::Finale(finale) => Some(finale),
            _ => None,
        })
    }

    pub(in crate::sim::combined) fn changes_n_val(&self) -> bool {
        self.spends(Cost::Replicas)
    }

    pub(super) fn has_action(&self, name: &str) -> bool {
        self.actions().any(|(action, ..)| action.name == name)
    }

    /// Whether a command has this cost.
    pub(super) fn spends(&self, cost: Cost) -> bool {
        self.steps.iter().any(|step| step.action.cost == cost)
    }

    /// Returns the action of each fault and step, with its period.
    pub(super) fn actions(&self) -> impl Iterator<Item = (&'static Action, Duration, Duration)> {
        let faults = self.faults.0.iter();
        let faults = faults.filter_map(|fault| Some((Action::of_fault(&fault.kind)?, fault.at, fault.lasts)));
        faults.chain(self.steps.iter().map(|step| (step.action, step.at, step.lasts)))
    }

    /// Returns the members that may go, for the caretaker.
    pub(super) fn removals(&self) -> Vec<Change> {
        let removal = |step: &Step| match step.action.cost {
            Cost::Member => Some(Change { at: step.at, kind: Kind::Leave { node: step.node } }),
            Cost::MemberAndStore => Some(Change { at: step.at, kind: Kind::Remove { node: step.node } }),
            _ => None,
        };
        self.steps.iter().filter_map(removal).collect()
    }

    /// Returns the plans that lack one part of this one, and stay within the budget.
    pub(crate) fn simpler(&self) -> Vec<Self> {
        let without = |remove: &dyn Fn(&mut Self)| {
            let mut plan = self.clone();
            remove(&mut plan);
            plan
        };

        let mut plans = Vec::new();
        plans.extend((0..self.steps.len()).map(|index| without(&|plan| _ = plan.steps.remove(index))));
        plans.extend((0..self.faults.0.len()).map(|index| without(&|plan| _ = plan.faults.0.remove(index))));
        plans.extend(self.data.iter().map(|data| without(&|plan| _ = plan.data.remove(data))));
        plans.extend(self.knobs.0.keys().map(|knob| without(&|plan| _ = plan.knobs.0.remove(knob))));
        plans.retain(|plan| plan.check_budget().is_ok());
        plans
    }

    fn add_line(&mut self, line: &str) -> anyhow::Result<()> {
        let millis = |text: &str| text.parse().map(Duration::from_millis);
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["data", ref kinds @ ..] => {
                for kind in kinds {
                    self.data.insert(parse_name(kind)?);
                }
            }
            ["knob", knob, value] => {
                let knob: Knob = parse_name(knob)?;
                self.knobs.set(knob, knob.parse_value(value)?);
            }
            [at, lasts, name, ref arguments @ ..] => match (Action::named(name)?, arguments) {
                (Action { kind: ActionKind::Fault, .. }, _) => self.faults.0.push(line.parse()?),
                (action, [node, choice]) => self.steps.push(Step {
                    at: millis(at)?,
                    lasts: millis(lasts)?,
                    action,
                    node: node.parse()?,
                    choice: choice.parse()?,
                }),
                _ => bail!("a command takes a node and a number"),
            },
            _ => bail!("expected `data`, `knob`, or `<at ms> +<lasts ms> <action> <numbers>`"),
        }

        let ends_in_time = self.actions().all(|(_, at, lasts)| at.saturating_add(lasts) <= END_MAX);
        ensure!(ends_in_time, "an action must end within {} ms", END_MAX.as_millis());
        Ok(())
    }
}

fn parse_name<T: ValueEnum + fmt::Display>(name: &str) -> anyhow::Result<T> {
    T::from_str(name, true).ok().with_context(|| {
        let names = Vec::from_iter(T::value_variants().iter().map(T::to_string));
        format!("`{name}` is not one of: {}", names.join(" "))
    })
}

impl fmt::Display for SwarmPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "data")?;
        self.data.iter().try_for_each(|data| write!(out, " {data}"))?;
        writeln!(out)?;
        self.knobs.0.iter().try_for_each(|(knob, value)| writeln!(out, "knob {knob} {value}"))?;

        write!(out, "{}", self.faults)?;
        self.steps.iter().try_for_each(|Step { at, lasts, action, node, choice }| {
            writeln!(out, "{:>6} +{:<6} {} {node} {choice}", at.as_millis(), lasts.as_millis(), action.name)
        })
    }
}

impl FromStr for SwarmPlan {
    type Err = anyhow::Error;

    /// Ignores empty lines, and the rest of a line from `#` on.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut plan = Self::default();
        let lines = text.lines().map(|line| line.split_once('#').map_or(line, |(before, _)| before).trim());
        for line in lines.filter(|line| !line.is_empty()) {
            plan.add_line(line).with_context(|| format!("can't read the line `{line}`"))?;
        }
        plan.check_budget()?;
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Selection, *};

    #[test]
    fn a_plan_reads_back_from_its_text() {
        for seed in 0..200 {
            let plan = SwarmPlan::draw(seed, &Selection::default()).unwrap();
            assert_eq!(plan.to_string().parse::<SwarmPlan>().unwrap(), plan, "seed {seed}");
        }
    }

    #[test]
    fn a_refused_schedule_says_what_to_change() {
        let parse = |lines: &str| format!("data objects # a comment\n{lines}").parse::<SwarmPlan>();
        assert!(parse("0 +1 kill 2 # another").is_ok());

        for (lines, advice) in [
            ("knob nodes 0", "takes one of {3, 4, 5}"),
            ("knob node 4", "not one of: nodes partitions"),
            ("0 +99999999999 kill 1", "must end within"),
            ("0 +1 kill 3", "from 0 to 2"),
            ("0 +1 link-pause 0 0", "`link-pause` needs one of the data: links"),
        ] {
            let refusal = format!("{:#}", parse(lines).unwrap_err());
            assert!(refusal.contains(advice), "{refusal}");
        }
    }

    #[test]
    fn a_plan_shrinks_only_to_plans_that_can_run() {
        let plan: SwarmPlan = "data objects sets\nknob nodes 4\n0 +1 kill 3\n0 +1 ttl 0 0".parse().unwrap();
        let simpler = Vec::from_iter(plan.simpler().iter().map(|plan| plan.to_string().replace(' ', "")));
        let expected = [
            "dataobjectssets\nknobnodes4\n0+1kill3\n",
            "dataobjectssets\nknobnodes4\n0+1ttl00\n",
            "dataobjects\nknobnodes4\n0+1kill3\n0+1ttl00\n",
        ];
        assert_eq!(simpler, expected);
    }
}
