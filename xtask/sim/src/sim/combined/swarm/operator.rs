//! The operator of a swarm, who performs its commands and keeps what they share.

use super::{
    actions::ActionKind,
    commands::{backups::Shelf, links::Peer, properties},
    data::DataKind,
    oracles::Oracle,
    plan::{Step, SwarmPlan},
};
use crate::sim::combined::{
    admin::AdminReply,
    site::{CheckResult, Site},
    workloads::Workload,
};
use rondel_core::{env::Rng, testing::Control};
use serde_json::{Map, Value};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(super) struct Operator<'a> {
    pub(super) site: &'a Arc<Site>,
    pub(super) control: &'a Control,
    pub(super) plan: &'a SwarmPlan,
    /// The nodes that a command has told to leave.
    pub(super) leavers: RefCell<BTreeSet<u32>>,
    /// The properties of each workload's bucket before the first command.
    pub(super) initial_props: BTreeMap<&'static str, Map<String, Value>>,
    pub(super) shelf: Shelf,
    /// The linked cluster, if the run has one.
    pub(super) peer: Option<Peer>,
    next_node: Cell<u32>,
    /// Chooses the nodes that get requests.
    rng: RefCell<Rng>,
}

impl<'a> Operator<'a> {
    /// Sets up what the plan's commands need in a healthy cluster.
    pub(super) async fn prepare(site: &'a Arc<Site>, next_node: u32) -> CheckResult<Self> {
        let plan = &site.run.scenario.swarm;
        let has_link = plan.data.contains(&DataKind::Links);
        let operator = Self {
            site,
            control: &site.run.control,
            plan,
            leavers: RefCell::default(),
            initial_props: properties::of_workloads(site).await?,
            shelf: Shelf::new()?,
            peer: if has_link { Some(Peer::form(site).await) } else { None },
            next_node: Cell::new(next_node),
            rng: RefCell::new(site.run.control.rng("operator")),
        };

        if has_link {
            operator.link().await?;
        }
        if plan.steps.iter().any(|step| step.action.needs == DataKind::SAVED) {
            operator.take_first_backup().await?;
        }
        Ok(operator)
    }

    /// Performs a command at its time, and waits until it has finished.
    pub(super) async fn perform(&'a self, step: &'a Step) -> CheckResult {
        if step.action.is_script() {
            return Ok(());
        }
        self.control.sleep(step.at).await;

        let began = self.now();
        self.control.note(&format!("begins: {step:?}"));
        let outcome = match step.action.kind {
            ActionKind::Command(command) => command(self, step).await,
            ActionKind::Property(values) => properties::change(self, step, values).await,
            ActionKind::Fault | ActionKind::Episode(_) | ActionKind::Finale(_) => Ok(false),
        };
        self.control.note(&format!("ends: {step:?}: {outcome:?}"));

        if outcome.map_err(|violation| format!("in `{}` at {began:.3?}, {violation}", step.action.name))? {
            self.site.run.reach.lock().note_action(step.action, began..=self.now());
            self.judged(Oracle::Progress);
        }
        Ok(())
    }

    /// Posts a command until the cluster accepts or refuses it.
    pub(super) async fn post(&self, path: &str, body: Value) -> CheckResult<AdminReply> {
        self.site.command(&mut self.rng(), path, body).await
    }

    /// As [`Operator::post`], and returns whether the cluster has accepted it.
    pub(super) async fn is_accepted(&self, path: &str, body: Value) -> CheckResult<bool> {
        Ok(self.post(path, body).await?.done().is_some())
    }

    /// Fetches a status from a random node.
    pub(super) async fn get(&self, path: &str) -> CheckResult<Value> {
        match self.site.ask_any(&mut self.rng(), path, None).await {
            AdminReply::Done(status) => Ok(status),
            AdminReply::Refused(why) | AdminReply::Unknown(why) => Err(format!("{path} fails: {why}")),
        }
    }

    /// Returns one of the workloads that a step's action needs.
    pub(super) fn workload_for(&self, step: &Step, rng: &mut Rng) -> CheckResult<&'a Arc<dyn Workload>> {
        let workloads = self.site.run.workloads.iter();
        let suitable = Vec::from_iter(workloads.filter(|it| step.action.needs.contains(&it.profile().data)));
        rng.choose(&suitable).copied().ok_or_else(|| "the run lacks its data".into())
    }

    pub(super) fn judged(&self, oracle: Oracle) {
        self.site.run.reach.lock().note_judgement(oracle);
    }

    /// Returns the number of a node that has never been a member.
    pub(super) fn new_node(&self) -> u32 {
        self.next_node.replace(self.next_node() + 1)
    }

    pub(super) fn next_node(&self) -> u32 {
        self.next_node.get()
    }

    pub(super) fn rng(&self) -> Rng {
        self.rng.borrow_mut().fork()
    }

    pub(super) fn now(&self) -> Duration {
        self.control.elapsed()
    }
}

impl Step {
    /// Returns the source of the step's arguments, which stay the same while its plan shrinks.
    pub(super) fn rng(&self) -> Rng {
        Rng::from_seed(self.choice.into())
    }
}

/// Returns the elements of a JSON array, or none for another value.
pub(super) fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
