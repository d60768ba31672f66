//! Membership changes: the API to stage, plan and commit them, and to follow the resulting ownership handoff.

use super::commands::StageOutcome;
use crate::{
    cause::Cause,
    consensus::{
        Change, ChangeId, DecidedState, Delta, Member, MemberStatus, Plan, Stage, Wish, WishVerdict,
    },
    membership::{
        JoinSecret, JoinToken, planning,
        token::{DOORS_MAX, SeedMember},
    },
    node::{
        ChangeError, Cluster, Node, Operator, PlanObstacle,
        availability::survey::RoomSurvey,
        planner::MemberChange,
        reports::transfers::{AskReport, Report},
    },
    ring::{Occupant, Placement},
};
use futures_util::future::join_all;
use rondel_proto::{
    boxed,
    id::{Epoch, NodeId},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// A plan for more members times partitions than this is computed on a blocking thread, so that it delays no requests.
const PLANNED_INLINE_MAX: usize = 4_096;
/// How long a plan waits for the members to agree that a member which answers is up.
const START_KNOWN_WITHIN: Duration = Duration::from_secs(5);
const SURVEY_PAUSE: Duration = Duration::from_millis(200);

/// The committed membership of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// The epoch of the cluster state that this was taken from.
    pub epoch: Epoch,
    /// All members including this node, sorted by id.
    pub members: Vec<Member>,
    /// The voters. A majority of them commits each change of the cluster state.
    pub voters: Vec<NodeId>,
}

/// The effect of a plan on one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMember {
    /// The member.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// The member's zone once the plan is committed.
    pub zone: String,
    /// The member's current status.
    pub status: MemberStatus,
    /// Whether the plan removes the member.
    pub leaves: bool,
    /// The number of slots that the member owns once all earlier plans have been carried out, and after this plan's
    /// split, if it has one.
    pub slots_before: usize,
    /// The number of slots that the member owns after this plan.
    pub slots_after: usize,
}

/// A preview of what committing a plan would change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanView {
    /// The plan's id. A commit with this id applies exactly this plan, or fails.
    pub id: ChangeId,
    /// The staged changes in the plan. The plan also includes all members that are joining, and the
    /// [staged ring changes](Operator::staged_ring_changes).
    pub wishes: Vec<Wish>,
    /// All members of the cluster, with what the plan changes for each.
    pub members: Vec<PlannedMember>,
    /// The number of slots that change owners.
    pub moves: usize,
    /// The estimated number of bytes to transfer.
    pub bytes: u64,
    /// The estimated duration of the transfers, in seconds.
    pub seconds: u64,
    /// The number of slots per partition after the plan.
    pub replicas: u8,
    /// The number of partitions that will have fewer distinct owners than slots.
    pub under_replicated: usize,
    /// The number of partitions that will have two replicas in one zone although there are enough zones.
    pub sharing_zones: usize,
}

/// The ownership handoff of one slot.
#[doc(alias = "ownership handoff")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The partition of the slot that is moving.
    pub partition: u16,
    /// The slot's number within its partition.
    pub slot: u8,
    /// The current owner, or `None` if its store is lost and the slot is rebuilt from the other replicas.
    pub from: Option<NodeId>,
    /// The new owner.
    pub to: NodeId,
    /// The number of rows received so far.
    pub rows: u64,
    /// The size of the received rows, in bytes.
    pub bytes: u64,
    /// The share of the partition that has been compared, in thousandths.
    pub done: u16,
    /// The time since the transfer began.
    pub running: Duration,
}

/// The progress of ownership handoff in the whole cluster.
#[doc(alias = "ownership handoff")]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transfers {
    /// The transfers in progress.
    pub running: Vec<Transfer>,
    /// The number of slots that each member has yet to receive, including those in progress.
    pub arriving: BTreeMap<NodeId, usize>,
    /// The number of slots that each member has yet to hand off.
    pub leaving: BTreeMap<NodeId, usize>,
    /// The members that did not report their progress.
    pub silent: Vec<NodeId>,
}

impl Cluster {
    /// Subscribes to the committed membership.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<Members> {
        self.0.members.subscribe()
    }

    /// Waits until this node has been decommissioned and has handed off all its data. The application should then drain
    /// its clients, since the node soon stops by itself ([`NodeState::Stopped`](crate::node::NodeState::Stopped)).
    #[doc(alias = "decommission")]
    pub async fn left(&self) {
        // The node lives as long as its handle.
        let _ = self.0.shared.lifecycle.left.subscribe().wait_for(|left| *left).await;
    }
}

impl Operator<'_> {
    /// Generates a new join token, and revokes the previous one.
    ///
    /// # Errors
    /// [`ChangeError`] if the change could not be committed.
    pub async fn new_join_token(self) -> Result<String, ChangeError> {
        let node = self.0;
        let secret = JoinSecret::draw(&node.shared.env);
        let change = vec![Delta::SetJoinSecret(Some(secret.hash_once_formed())).into()];
        node.propose(ChangeId(node.shared.env.random_u128()), change).await?;
        let state = node.consensus.driver.state();
        let token = JoinToken::new(state.lineage, secret, node.doors(&state));
        token.map(|token| token.to_text()).map_err(|error| ChangeError::Refused(error.to_string()))
    }

    /// Like [`Operator::new_join_token`], for a node that asks by itself and is called `name`. If a member has that name, the
    /// node would take its place, which only an operator may allow where it could give up data.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` names what the old member may have.
    #[boxed]
    pub async fn new_join_token_for(self, name: &str) -> Result<String, ChangeError> {
        let state = self.0.consensus.driver.state();
        let namesake = state.topology.members.iter().find(|member| member.name == name && state.is_formed());

        if let Some(old) = namesake.map(|member| member.node) {
            let description = self.0.describe(state, RoomSurvey::default()).await;
            if let Some(obstacle) = description.obstacle_to_namesake(old) {
                return Err(ChangeError::Refused(format!(
                    "an empty node does not take the place of {name} by itself, because {obstacle}. Start {name} with its data, \
                     or give that up with `rondel cluster leave {name} --force`"
                )));
            }
        }
        self.new_join_token().await
    }

    /// Stages a membership change. It has no effect until it is planned and committed. To unstage a change, stage the
    /// current value.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` also if the change would have no effect.
    pub async fn stage(self, wish: Wish) -> Result<(), ChangeError> {
        self.stage_wish(wish).await.map(drop)
    }

    pub(super) async fn stage_wish(self, wish: Wish) -> Result<StageOutcome, ChangeError> {
        let id = ChangeId(self.0.shared.env.random_u128());
        let state = self.0.consensus.driver.state();
        let judged = state.judge(&wish).map_err(|why| ChangeError::Refused(why.to_string()))?;
        let (change, outcome) = match judged {
            WishVerdict::Stage => (Change::Stage(Stage { id, wish }), StageOutcome::Staged),
            WishVerdict::Unstage(earlier) => (Change::Unstage(Some(earlier)), StageOutcome::Withdrawn),
        };
        self.0.propose(id, vec![change.into()]).await?;
        Ok(outcome)
    }

    /// Discards all staged changes.
    ///
    /// # Errors
    /// [`ChangeError`] if the change could not be committed.
    pub async fn clear_staged(self) -> Result<(), ChangeError> {
        let id = ChangeId(self.0.shared.env.random_u128());
        self.0.propose(id, vec![Change::Unstage(None).into()]).await
    }

    /// Returns the staged membership changes. See also [`Operator::staged_ring_changes`].
    pub async fn staged(self) -> Vec<Wish> {
        self.0.consensus.driver.state().wishes().into_iter().map(|stage| stage.wish).collect()
    }

    /// Computes and stores a plan for the staged changes and the joining members, and returns its preview.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if there is nothing to plan, or no valid plan exists.
    pub async fn plan(self) -> Result<PlanView, ChangeError> {
        let node = self.0;
        let id = ChangeId(node.shared.env.random_u128());
        let mut state = node.consensus.driver.state();
        let mut plan = self.compute_plan(&state, id).await?;
        // Another member may just have staged a change.
        if matches!(plan, Err(planning::PlanError::Nothing)) {
            node.confirm_state().await?;
            state = node.consensus.driver.state();
            plan = self.compute_plan(&state, id).await?;
        }

        let plan = match plan {
            // A script that plans and commits after a join must not fail if the cluster was quicker.
            Err(planning::PlanError::Nothing) if node.rebalances => {
                Plan { id, basis: state.basis(), moves: Vec::new() }
            }
            plan => plan.map_err(|error| ChangeError::Refused(error.to_string()))?,
        };
        node.propose(id, vec![Change::PutPlan(plan.clone()).into()]).await?;
        Ok(node.view_of(&state, &plan).await)
    }

    async fn compute_plan(
        self,
        state: &Arc<DecidedState>,
        id: ChangeId,
    ) -> Result<Result<Plan, planning::PlanError>, ChangeError> {
        let size = state.topology.members.len() * state.topology.bits.count();
        if size <= PLANNED_INLINE_MAX && state.ring_changes().is_empty() {
            return Ok(planning::plan(state, id));
        }

        let state = state.clone();
        let planned = self.0.shared.env.block(move || planning::plan(&state, id)).await;
        planned.map_err(|_| ChangeError::Undecided("the node stopped while it planned".into()))
    }

    /// Returns the plan that is waiting to be committed, unless it is out of date.
    pub async fn planned(self) -> Option<PlanView> {
        let state = self.0.consensus.driver.state();
        let plan = state.plan().filter(|plan| plan.basis == state.basis())?;
        Some(self.0.view_of(&state, &plan).await)
    }

    /// Asks all members what speaks against the current plan. None of it prevents a commit.
    #[boxed]
    pub async fn planned_obstacles(self) -> Vec<PlanObstacle> {
        let state = self.0.consensus.driver.state();
        let Some(plan) = state.plan().filter(|plan| plan.basis == state.basis()) else { return Vec::new() };
        let basis = state.clone();
        let change = self.0.shared.env.block(move || MemberChange::of_plan(&basis, plan)).await;
        let Ok(Ok(change)) = change else { return Vec::new() };

        // A member that has just started answers before gossip has told all others that it serves.
        let env = &self.0.shared.env;
        let give_up_at = env.now() + START_KNOWN_WITHIN;
        loop {
            let room = self.0.survey_room().await;
            let description = self.0.describe(state.clone(), room).await;
            if !description.may_be_outdated() || env.now() >= give_up_at {
                return description.obstacles(&change);
            }
            env.sleep(SURVEY_PAUSE).await;
        }
    }

    /// Returns a member that reports too little room for the data that the current plan would give it.
    pub async fn planned_lack_of_room(self) -> Option<NodeId> {
        let obstacles = self.planned_obstacles().await;
        let members = self.0.members.borrow();
        let lacks_room = |member: &&Member| obstacles.contains(&PlanObstacle::NoRoom(member.name.clone()));
        members.members.iter().find(lacks_room).map(|member| member.node)
    }

    /// Commits the plan with this id, or the latest plan if `plan` is `None`. The plan applies in full or not at all.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if the cluster has changed since the plan was made, or if the plan would
    /// [lose registers](Operator::planned_register_loss).
    pub async fn commit(self, plan: Option<ChangeId>) -> Result<(), ChangeError> {
        let plan = self.learn_plan(plan).await?;
        match self.planned_register_loss().await.len() {
            0 => self.commit_plan(plan).await,
            partitions => Err(ChangeError::Refused(format!(
                "the consistent keys of {partitions} partitions would lose most of their replicas: bring a removed \
                 member back, or {}",
                Cause::PlanLosesRegisters
            ))),
        }
    }

    /// Commits a plan even if it loses registers, and then [accepts the loss](Operator::accept_register_loss). Returns
    /// the affected partitions.
    ///
    /// # Errors
    /// As [`Operator::commit`] and [`Operator::accept_register_loss`].
    pub async fn commit_accepting_loss(self, plan: Option<ChangeId>) -> Result<Vec<u16>, ChangeError> {
        let plan = self.learn_plan(plan).await?;
        self.commit_plan(plan).await?;
        self.accept_register_loss().await.map_err(|error| {
            ChangeError::Undecided(format!(
                "the plan is committed, but the loss is not accepted yet: {error}. Run `rondel cluster accept-loss`"
            ))
        })
    }

    /// Returns the id of the `wanted` plan, or else of the latest one, which another member may just have made.
    async fn learn_plan(self, wanted: Option<ChangeId>) -> Result<ChangeId, ChangeError> {
        let latest = || self.0.consensus.driver.state().plan().map(|plan| plan.id);
        // A node that lacks the plan can't tell whether it loses registers.
        if wanted.is_none() || wanted != latest() {
            self.0.confirm_state().await?;
        }

        let missing = || ChangeError::Refused("there is no plan: make one, and see what it moves".into());
        wanted.or_else(latest).ok_or_else(missing)
    }

    async fn commit_plan(self, plan: ChangeId) -> Result<(), ChangeError> {
        let id = ChangeId(self.0.shared.env.random_u128());
        self.0.propose(id, vec![Change::Commit(plan).into()]).await
    }

    /// Returns the progress of ownership handoff in the whole cluster.
    #[doc(alias = "ownership handoff")]
    pub async fn transfers(self) -> Transfers {
        self.0.transfers().await
    }

    /// Sets this node's rate limit for background work, such as handoff, repair and compaction, in bytes per second.
    #[doc(alias = "rate limit")]
    pub fn limit_transfers(self, bytes_per_s: u64) {
        self.0.shared.handoff.transfer_limit.set(bytes_per_s);
    }
}

impl Node {
    /// Returns the addresses for a join token: this node's first, then those of other members that are up.
    fn doors(&self, state: &DecidedState) -> Vec<SeedMember> {
        let peers = self.shared.peers();
        let itself = |member: &&Member| member.node == self.shared.me;
        let up = |member: &&Member| peers.get(&member.node).is_some_and(|peer| peer.up);
        let members = &state.topology.members;
        let doors = members.iter().filter(itself).chain(members.iter().filter(up)).take(DOORS_MAX);
        doors
            .map(|member| SeedMember { addr: member.addr.clone(), fingerprint: member.fingerprint })
            .collect()
    }

    /// Returns each member's report, or `None` for a member that does not answer.
    pub(in crate::node) async fn reports(
        self: &Arc<Self>,
        state: &DecidedState,
    ) -> BTreeMap<NodeId, Option<Report>> {
        let ask = |member: &Member| {
            let (node, to) = (self.clone(), member.node);
            async move {
                let report = match to == node.shared.me {
                    true => Some(node.report()),
                    false if !node.shared.peers().get(&to).is_some_and(|peer| peer.up) => None,
                    false => node.ask(to, &AskReport {}).await.ok(),
                };
                (to, report)
            }
        };
        join_all(state.topology.members.iter().map(ask)).await.into_iter().collect()
    }

    async fn view_of(self: &Arc<Self>, state: &DecidedState, plan: &Plan) -> PlanView {
        let wishes: Vec<Wish> = state.wishes().into_iter().map(|stage| stage.wish).collect();
        let mut split = state.clone();
        let before =
            split.split_as_staged().ok().and_then(|()| split.destined()).unwrap_or_else(|| empty(state));
        let after = planning::after(state, &before, plan);
        let reports = self.reports(state).await;
        let stored = reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?.stored_bytes)));
        let arriving = planning::bytes_to_receive(&stored.collect(), &before, &after);
        let most = arriving.values().max().copied().unwrap_or(0);
        let rate = reports.values().flatten().map(|report| report.bytes_per_s).min().unwrap_or(1).max(1);
        let zones = planning::zones_after(state, &wishes);
        let raises_replicas = after.replicas() > usize::from(state.topology.replicas);
        let replicas_needed = if raises_replicas { after.replicas() } else { state.replicas_in_use().into() };
        let member = |member: &Member| PlannedMember {
            node: member.node,
            name: member.name.clone(),
            zone: zones.get(&member.node).cloned().unwrap_or_default(),
            status: member.status,
            leaves: wishes.iter().any(|wish| wish.leaver().is_some_and(|(node, _)| node == member.node)),
            slots_before: owned(&before, member.node),
            slots_after: owned(&after, member.node),
        };
        PlanView {
            id: plan.id,
            members: state.topology.members.iter().map(member).collect(),
            moves: plan.moves.len(),
            bytes: arriving.values().sum(),
            // The node that receives the most finishes last.
            seconds: most.div_ceil(rate),
            replicas: u8::try_from(after.replicas()).unwrap_or(u8::MAX),
            under_replicated: planning::under_replicated(&after, replicas_needed),
            sharing_zones: planning::sharing_zones(&after, &zones),
            wishes,
        }
    }

    async fn transfers(self: &Arc<Self>) -> Transfers {
        let state = self.consensus.driver.state();
        let mut transfers = Transfers::default();
        for (to, report) in self.reports(&state).await {
            let Some(report) = report else {
                transfers.silent.push(to);
                continue;
            };
            transfers.running.extend(report.arriving.into_iter().map(|arriving| Transfer {
                partition: arriving.partition,
                slot: arriving.slot,
                from: arriving.from,
                to,
                rows: arriving.rows,
                bytes: arriving.bytes,
                done: arriving.done,
                running: Duration::from_millis(arriving.running_ms),
            }));
        }
        let Some(placement) = &state.topology.placement else { return transfers };
        let entries = placement.partitions.iter().flat_map(|partition| &partition.slots);
        let mut on_their_way: Vec<(Option<Occupant>, NodeId)> =
            entries.filter_map(|entry| Some((Some(entry.owner), entry.next?.node))).collect();
        on_their_way.extend(state.target().iter().map(|planned| {
            let partition = placement.partitions.get(usize::from(planned.partition));
            let entry = partition.and_then(|partition| partition.slots.get(usize::from(planned.slot)));
            (entry.map(|entry| entry.owner), planned.node)
        }));
        for (from, to) in on_their_way {
            *transfers.arriving.entry(to).or_default() += 1;
            if let Some(from) = from.filter(|from| state.member(from.node).is_some()) {
                *transfers.leaving.entry(from.node).or_default() += 1;
            }
        }
        transfers
    }
}

fn empty(state: &DecidedState) -> Placement {
    Placement { bits: state.topology.bits, partitions: Vec::new() }
}

fn owned(placement: &Placement, node: NodeId) -> usize {
    let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
    slots.filter(|slot| slot.owner.node == node).count()
}
