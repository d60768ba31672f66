//! The fault budget: the only place that says which actions, data and knobs may meet, and what clients may then expect.

use super::{
    actions::{Action, Cost, Finale},
    data::DataKind,
    knobs::Knob,
    plan::SwarmPlan,
};
use crate::sim::combined::{Episode, client::Contract, ledger::Freshness};
use rondel_core::testing::nemesis::FaultKind;
use std::collections::BTreeSet;

/// The workloads that every script uses.
pub(super) const SCRIPT_DATA: [DataKind; 4] =
    [DataKind::Objects, DataKind::Lww, DataKind::Maps, DataKind::Search];
/// The workloads that scripts use in a run with registers.
pub(super) const SCRIPT_REGISTERS: [DataKind; 2] = [DataKind::Consistent, DataKind::S3];
/// The further data whose requests the oracle of availability judges in a run with registers.
pub(super) const JUDGED_REGISTERS: [DataKind; 3] =
    [DataKind::Transactions, DataKind::Tables, DataKind::Entities];
/// The knobs that scripts can take. They expect the default limits and timers.
pub(super) const SCRIPT_KNOBS: [Knob; 4] = [Knob::Nodes, Knob::Partitions, Knob::ShortGrace, Knob::Btrees];

/// A plan is outside the fault model, or lacks what its actions need.
#[derive(Debug, thiserror::Error)]
pub(super) enum BudgetError {
    #[error("`{name}` needs one of the data:{}", needs.iter().fold(String::new(), |text, it| format!("{text} {it}")))]
    LacksData { name: String, needs: &'static [DataKind] },
    #[error("node {node} is no initial member: they have the numbers from 0 to {last}")]
    UnknownNode { node: u32, last: u32 },
    #[error("the plan breaks a rule: {0}")]
    Rule(&'static str),
}

impl Cost {
    pub(super) fn suits_scripts(self) -> bool {
        matches!(self, Self::Nothing | Self::Requests)
    }
}

impl SwarmPlan {
    pub(super) fn check_budget(&self) -> Result<(), BudgetError> {
        self.check_data()?;
        self.check_nodes()?;

        let mut rules = self.rules();
        if self.steps.iter().any(|step| step.action.is_script()) {
            rules.extend(self.rules_of_scripts());
        }
        rules.into_iter().try_for_each(|(is_kept, rule)| is_kept.then_some(()).ok_or(BudgetError::Rule(rule)))
    }

    fn check_data(&self) -> Result<(), BudgetError> {
        let of_steps = self.steps.iter().map(|step| (step.action.name.to_owned(), step.action.needs));
        let of_data = self.data.iter().map(|data| (data.to_string(), data.needs()));
        let is_met = |needs: &[DataKind]| needs.is_empty() || needs.iter().any(|it| self.data.contains(it));

        let unmet = of_steps.chain(of_data).find(|(_, needs)| !is_met(needs));
        unmet.map_or(Ok(()), |(name, needs)| Err(BudgetError::LacksData { name, needs }))
    }

    fn check_nodes(&self) -> Result<(), BudgetError> {
        let last = self.knobs.get(Knob::Nodes) - 1;
        let of_faults = self.faults.0.iter().flat_map(|fault| nodes_of(&fault.kind));

        let unknown = of_faults.chain(self.steps.iter().map(|step| step.node)).find(|node| *node > last);
        unknown.map_or(Ok(()), |node| Err(BudgetError::UnknownNode { node, last }))
    }

    /// Returns what the clients ask for while the faults and commands overlap, and what they may expect.
    pub(in crate::sim::combined) fn contract(&self) -> Contract {
        let has_fault =
            !self.faults.0.is_empty() || self.spends(Cost::Requests) || self.spends(Cost::MemberAndStore);
        let has_other_quorums = self.spends(Cost::Quorums);

        // Two nodes can't confirm a write with one replica.
        let is_sloppy = self.knobs.is_on(Knob::Sloppy) && !self.spends(Cost::Replicas);
        let contract = match (is_sloppy, has_fault || has_other_quorums) {
            (true, true) => Contract::SLOPPY,
            (true, false) => Contract::DEFAULT,
            (false, _) => Contract::OWNERS,
        };
        Contract {
            is_faultless: !has_fault,
            uses_conditions: contract.freshness == Freshness::Current && !has_other_quorums,
            ..contract
        }
    }

    /// Whether single rows exceed the backlog limit of a store, which then refuses writes until it has flushed.
    pub(in crate::sim::combined) fn may_fill_stores(&self) -> bool {
        let has_large_rows = self.knobs.is_on(Knob::LargeValues) || self.data.contains(&DataKind::Entities);
        self.knobs.is_on(Knob::SmallStore) && has_large_rows
    }

    fn rules(&self) -> Vec<(bool, &'static str)> {
        let leavers = self.nodes_with(Cost::Member);
        let dead = self.nodes_with(Cost::MemberAndStore);
        let damaged = self.nodes_with(Cost::Store);
        let loses_store = !dead.is_empty() || !damaged.is_empty();
        let has_few_replicas = self.spends(Cost::Replicas) || self.data.contains(&DataKind::FewReplicas);
        let has_short_grace = self.knobs.is_on(Knob::ShortGrace);

        let first_death =
            self.steps.iter().filter(|step| step.action.cost == Cost::MemberAndStore).map(|it| it.at).min();
        let revives = self.faults.0.iter().any(|fault| {
            let is_of_dead = fault.kind.node().is_some_and(|node| dead.contains(&node));
            is_of_dead && first_death.is_some_and(|death| fault.at + fault.lasts >= death)
        });

        vec![
            (!self.data.is_empty(), "a `data` line names at least one kind"),
            (self.faults.0.iter().all(|it| Action::of_fault(&it.kind).is_some()), "each fault is an action"),
            // Registers need a majority of their three replicas.
            (dead.len() + damaged.len() <= 1, "at most one store is lost"),
            (!(loses_store && has_few_replicas), "a store is lost only if all keys have three replicas"),
            // The command lets a node join first if only three are left.
            ((&leavers | &dead).len() <= 1, "at most one initial member goes"),
            // It would return as a new member.
            (leavers.is_disjoint(&damaged), "a member that leaves keeps its store"),
            (!revives, "the end of a fault does not restart a node that is to stay dead"),
            // With its losses, that path can need longer than a deadline for one large value.
            (
                !self.knobs.is_on(Knob::LargeValues) || !self.knobs.is_on(Knob::DistanceMs),
                "large values do not go to a distant node",
            ),
            // A merge would convert them, which the knob forbids.
            (
                !self.knobs.is_on(Knob::Btrees) || !self.has_action("merge"),
                "a store with B-trees is not merged",
            ),
            // The cluster waits for the data of a removed node or link only for the grace period.
            (!has_short_grace || dead.is_empty(), "with a short grace period, no node is removed by force"),
            (
                !has_short_grace || !self.data.contains(&DataKind::Links),
                "with a short grace period, no link ends",
            ),
        ]
    }

    fn rules_of_scripts(&self) -> Vec<(bool, &'static str)> {
        use DataKind::*;
        let has = |data: &DataKind| self.data.contains(data);
        let has_registers = self.data.iter().any(|data| data.needs_registers());
        let has_workloads = SCRIPT_DATA.iter().all(has)
            && if has_registers { SCRIPT_REGISTERS.iter().all(has) } else { has(&FewReplicas) };
        let has_unknown_data =
            [Typed, Sets, Groups, Links].iter().any(has) || has_registers && has(&FewReplicas);

        let allows_finale = |finale| match finale {
            Finale::Cuts => !has_registers || JUDGED_REGISTERS.iter().all(has),
            Finale::Failover => !has(&Archive),
            _ => true,
        };
        let episodes = Vec::from_iter(self.episodes());
        let ends_run = |it: &Episode| {
            matches!(it, Episode::RestoreAndLink | Episode::ReplaceMember | Episode::UpgradeApplication)
        };

        vec![
            (has_workloads && !has_unknown_data, "scripts have exactly their workloads"),
            (self.knobs.0.keys().all(|knob| SCRIPT_KNOBS.contains(knob)), "scripts have the default limits"),
            (
                self.steps.iter().all(|step| step.action.cost.suits_scripts()),
                "scripts find the cluster as it was formed",
            ),
            (
                episodes.iter().all(|it| self.allows(*it, has_registers)),
                "episodes stay inside the fault model",
            ),
            (
                !episodes.iter().rev().skip(1).any(ends_run),
                "an episode that changes the cluster permanently is the last",
            ),
            (self.finales().all(allows_finale), "each finale has the data that it needs"),
            (
                self.finales().skip_while(|it| *it != Finale::LoseSoleReplicas).count() <= 1,
                "a finale that removes a node is the last",
            ),
        ]
    }

    fn allows(&self, episode: Episode, has_registers: bool) -> bool {
        use Episode::*;
        let has_short_grace = self.knobs.is_on(Knob::ShortGrace);
        match episode {
            Swarm | ChangeAddresses | Recover => true,
            Backup | RestoreInPlace | RestoreIntoNew | RefreshStaging | RestoreAndLink => true,
            // Each rack needs a replica of every key, and two nodes.
            RacksFailInTurn => {
                self.knobs.get(Knob::Nodes) >= 4
                    && !self.episodes().any(|it| matches!(it, JoinWithNodeDown | LoseMajority))
            }
            // A disk from before a collection has keys set aside for the operator.
            WitnessedRollback => !has_short_grace,
            OldDisk => has_short_grace && has_registers,
            // With registers, restarted voters can't fork the state unless an operator wrongly confirms them.
            UnwitnessedRollback => !has_short_grace && !has_registers,
            // Runs without registers have a bucket with one replica, which these would destroy or make unavailable.
            Rebuild | JoinWithNodeDown | CorruptBlocks | LoseChunk | HangDisk | UpgradeApplication => {
                has_registers
            }
            // These remove a node by force or accept a loss, and the cluster waits for such data only for a grace period.
            LoseRange | LoseMajority | ReplaceMember => has_registers && !has_short_grace,
        }
    }

    /// Returns the nodes of the faults and commands with this cost.
    fn nodes_with(&self, cost: Cost) -> BTreeSet<u32> {
        let faults = self.faults.0.iter().map(|fault| &fault.kind);
        let faults = faults.filter(|kind| Action::of_fault(kind).is_some_and(|action| action.cost == cost));
        let steps = self.steps.iter().filter(|step| step.action.cost == cost);
        faults.filter_map(FaultKind::node).chain(steps.map(|step| step.node)).collect()
    }
}

fn nodes_of(kind: &FaultKind) -> Vec<u32> {
    match kind {
        FaultKind::Halves { left } => left.clone(),
        FaultKind::Bridge { node, left } => [&[*node], &left[..]].concat(),
        FaultKind::OneWay { from, to } | FaultKind::Flap { from, to, .. } => vec![*from, *to],
        kind => kind.node().into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_that_could_lose_a_key_is_refused() {
        let refusal = |lines: &str| {
            format!("data objects\n{lines}").parse::<SwarmPlan>().err().map(|it| it.to_string())
        };
        assert_eq!(refusal("0 +1 wipe 1\n5 +1 lose-log 1"), None);

        for (lines, rule) in [
            ("0 +1 wipe 1\n5 +1 lose-log 2", "at most one store"),
            ("0 +1 wipe 1\n5 +1 force-out 2 0", "at most one store"),
            ("0 +1 wipe 1\n5 +1 n_val 0 0", "three replicas"),
            ("0 +9 kill 1\n5 +1 force-out 1 0", "stay dead"),
            ("0 +1 rebuild 0 0", "exactly their workloads"),
        ] {
            assert!(refusal(lines).unwrap().contains(rule), "{lines}");
        }
    }
}
