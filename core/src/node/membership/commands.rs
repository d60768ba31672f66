//! Executes an operator's commands on the members, which it knows by name.
//!
//! The admin API and the commands of `rondel-app` both call it. They differ only in how they present its results.

use crate::{
    consensus::{ChangeId, Member, RingChange, Wish},
    node::{ChangeError, Cluster, MemberState, PlanObstacle, PlanView},
};
use rondel_proto::{boxed, id::NodeId};
use std::fmt;

/// How often a command plans before it gives up on a cluster that keeps changing.
const PLANS_MAX: usize = 3;

/// Stages, plans and commits the changes that an operator asks for.
#[derive(Clone, Copy)]
pub struct CommandExecutor<'a>(&'a Cluster);

/// A change of the members or the ring. It names each member by its name or its id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "every front end must present a new kind")]
pub enum StagedChange {
    /// A member hands off its slots and leaves.
    Leave {
        /// The member.
        node: String,
        /// Whether it is permanently lost, and hands off nothing.
        forced: bool,
    },
    /// A member takes over the slots of another.
    Replace {
        /// The member that leaves.
        old: String,
        /// The member that takes its place.
        new: String,
        /// Whether `old` is permanently lost, and hands off nothing.
        forced: bool,
    },
    /// A member's share of the data changes.
    Capacity {
        /// The member.
        node: String,
        /// From 1 to [`CommandExecutor::CAPACITY_MAX`].
        capacity: u32,
    },
    /// A member moves to another zone.
    Zone {
        /// The member.
        node: String,
        /// The new zone.
        zone: String,
    },
    /// The replication factor rises.
    Replicas(u8),
    /// The ring changes as a whole.
    Ring(RingChange),
}

/// The effect of [`CommandExecutor::stage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StageOutcome {
    /// The change awaits a plan.
    Staged,
    /// The change names the present value, so it has only withdrawn an earlier one.
    Withdrawn,
}

/// A plan, with all that an operator should know before committing it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PlanReport {
    /// The data that would move.
    pub view: PlanView,
    /// The staged changes that the plan includes.
    pub changes: Vec<StagedChange>,
    /// What speaks against the plan.
    pub obstacles: Vec<PlanObstacle>,
    /// The partitions whose registers would lose most of their replicas.
    pub register_loss: Vec<u16>,
}

/// The voters that are down.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VotersDown {
    /// Their names, sorted.
    pub names: Vec<String>,
    /// The number of all voters.
    pub voters: usize,
    /// Whether they block consensus, so that only their return or a recovery helps.
    pub is_majority_lost: bool,
}

/// A command has failed. Unless the variant says otherwise, nothing has changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// No member has this name or id.
    #[error("there is no member `{name}`; there are {}", members.join(", "))]
    UnknownMember {
        /// What the operator has given.
        name: String,
        /// The names of all members.
        members: Vec<String>,
    },
    /// Several members have this name.
    #[error("more than one member is called `{name}`; give one of these ids: {}", ids.join(", "))]
    AmbiguousMember {
        /// What the operator has given.
        name: String,
        /// The ids of these members.
        ids: Vec<String>,
    },
    /// No removed member has this name or id.
    #[error("the cluster is not waiting for a removed node `{0}`")]
    NotRemoved(String),
    /// The capacity is out of range.
    #[error("a capacity is a number from 1 to {max}, not {0}", max = CommandExecutor::CAPACITY_MAX)]
    Capacity(u32),
    /// The plan would lose registers, and the operator has not accepted that.
    #[error("{refusal}")]
    LosesRegisters {
        /// The partitions of these registers.
        partitions: Vec<u16>,
        /// The text of the refusal.
        refusal: ChangeError,
    },
    /// The plan is committed or void, and only [`Operator::accept_register_loss`](crate::node::Operator) remains to do.
    #[error("the plan is no longer pending, but the loss may not be accepted yet: {0}")]
    LossPending(ChangeError),
    /// The cluster has refused the change, or may still commit it.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl<'a> CommandExecutor<'a> {
    /// The greatest capacity that a member may have.
    pub const CAPACITY_MAX: u32 = 1_000_000;

    /// Returns an executor that acts through this node.
    #[must_use]
    pub fn new(cluster: &'a Cluster) -> Self {
        Self(cluster)
    }

    /// Stages a change. It has no effect until it is planned and committed.
    ///
    /// # Errors
    /// The change names no member, has no effect, or could not be committed.
    #[boxed]
    pub async fn stage(self, change: StagedChange) -> Result<StageOutcome, CommandError> {
        let operator = self.0.operator();
        let names = MemberNames::of_members(self.0);
        let wish = match change {
            StagedChange::Leave { node, forced } => Wish::Leave { node: names.node(&node)?, forced },
            StagedChange::Replace { old, new, forced } => {
                Wish::Replace { old: names.node(&old)?, new: names.node(&new)?, forced }
            }
            StagedChange::Capacity { capacity, .. } if !(1..=Self::CAPACITY_MAX).contains(&capacity) => {
                return Err(CommandError::Capacity(capacity));
            }
            StagedChange::Capacity { node, capacity } => {
                Wish::SetCapacity { node: names.node(&node)?, capacity }
            }
            StagedChange::Zone { node, zone } => Wish::SetZone { node: names.node(&node)?, zone },
            StagedChange::Replicas(replicas) => Wish::SetReplicas { replicas },
            StagedChange::Ring(change) => {
                operator.stage_ring_change(change).await?;
                let is_staged = operator.staged_ring_changes().await.contains(&change);
                return Ok(if is_staged { StageOutcome::Staged } else { StageOutcome::Withdrawn });
            }
        };
        Ok(operator.stage_wish(wish).await?)
    }

    /// Returns the staged changes.
    #[boxed]
    pub async fn staged(self) -> Vec<StagedChange> {
        let wishes = self.0.operator().staged().await;
        let ring_changes = self.0.operator().staged_ring_changes().await;

        let names = MemberNames::of_members(self.0);
        let of_members = wishes.into_iter().map(|wish| names.change(wish));
        of_members.chain(ring_changes.into_iter().map(StagedChange::Ring)).collect()
    }

    /// Computes and stores a plan, and asks all members what speaks against it.
    ///
    /// # Errors
    /// As [`Operator::plan`](crate::node::Operator::plan).
    #[boxed]
    pub async fn plan(self) -> Result<PlanReport, CommandError> {
        let operator = self.0.operator();
        for _ in 0..PLANS_MAX {
            let view = operator.plan().await?;
            let changes = self.changes_of(&view).await;
            let register_loss = operator.planned_register_loss().await;
            let obstacles = operator.planned_obstacles().await;

            // A plan that was outdated meanwhile has no obstacles, and would look harmless.
            if operator.planned().await.is_some_and(|current| current.id == view.id) {
                return Ok(PlanReport { view, changes, obstacles, register_loss });
            }
        }
        Err(ChangeError::Undecided("the cluster keeps changing while the plan is checked".into()).into())
    }

    /// Returns the changes of a plan that has not been committed yet.
    pub async fn changes_of(self, plan: &PlanView) -> Vec<StagedChange> {
        let ring_changes = self.0.operator().staged_ring_changes().await;

        let names = MemberNames::of_members(self.0);
        let of_members = plan.wishes.iter().map(|wish| names.change(wish.clone()));
        of_members.chain(ring_changes.into_iter().map(StagedChange::Ring)).collect()
    }

    /// Commits this plan, or else the latest one.
    ///
    /// # Errors
    /// [`CommandError::LosesRegisters`], or as [`Operator::commit`](crate::node::Operator::commit).
    #[boxed]
    pub async fn commit(self, plan: Option<ChangeId>) -> Result<(), CommandError> {
        let Err(refusal) = self.0.operator().commit(plan).await else { return Ok(()) };
        let partitions = self.0.operator().planned_register_loss().await;

        Err(match refusal {
            ChangeError::Refused(_) if !partitions.is_empty() => {
                CommandError::LosesRegisters { partitions, refusal }
            }
            _ => refusal.into(),
        })
    }

    /// Commits a plan even if it loses registers, and returns the partitions of those.
    ///
    /// # Errors
    /// [`CommandError::LossPending`], or as [`Operator::commit`](crate::node::Operator::commit).
    #[boxed]
    pub async fn commit_accepting_loss(self, plan: Option<ChangeId>) -> Result<Vec<u16>, CommandError> {
        let operator = self.0.operator();
        let was_pending = operator.planned().await.is_some();
        let error = match operator.commit_accepting_loss(plan).await {
            Ok(partitions) => return Ok(partitions),
            Err(error) => error,
        };

        // If only the second step has failed, a repeated commit would report a missing plan.
        let is_gone = was_pending && operator.planned().await.is_none();
        Err(match error {
            ChangeError::Undecided(_) if is_gone => CommandError::LossPending(error),
            _ => error.into(),
        })
    }

    /// Stops waiting for the data of the removed members with this name or id.
    ///
    /// # Errors
    /// [`CommandError::NotRemoved`], or the change could not be committed.
    #[boxed]
    pub async fn forget(self, name: String) -> Result<(), CommandError> {
        let mut removed = self.0.operator().forgettable().await;
        removed.retain(|member| is_called(member, &name));
        if removed.is_empty() {
            return Err(CommandError::NotRemoved(name));
        }

        // A name stands for several nodes once its disk has been replaced twice.
        for member in removed {
            self.0.operator().forget_removed(member.node).await?;
        }
        Ok(())
    }

    /// Returns the voters that this node sees as down.
    #[must_use]
    pub fn voters_down(self) -> VotersDown {
        let voters = self.0.members().borrow().voters.clone();
        let members = self.0.status().members.into_iter();
        let down =
            members.filter(|member| member.state == MemberState::Down && voters.contains(&member.node));
        let mut names: Vec<String> = down.map(|member| member.name).collect();
        names.sort();

        // The missing voters may run on another branch. A recovery would only add a third.
        let operator = self.0.operator();
        let is_forked = operator.fork().is_some() || !operator.on_other_lineage().is_empty();
        let is_majority_lost = !is_forked && !names.is_empty() && 2 * names.len() >= voters.len();
        VotersDown { names, voters: voters.len(), is_majority_lost }
    }
}

/// Maps between the members' names, which operators use, and their ids.
#[derive(Debug, Clone)]
pub struct MemberNames(Vec<Member>);

impl MemberNames {
    /// Returns the names of the present members.
    #[must_use]
    pub fn of_members(cluster: &Cluster) -> Self {
        Self(cluster.members().borrow().members.clone())
    }

    /// Returns a member's name, or the id of any other node.
    #[must_use]
    pub fn of(&self, node: NodeId) -> String {
        let member = self.0.iter().find(|member| member.node == node);
        member.map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    /// Returns the names of `nodes`, sorted.
    #[must_use]
    pub fn sorted(&self, nodes: &[NodeId]) -> Vec<String> {
        let mut names: Vec<String> = nodes.iter().map(|node| self.of(*node)).collect();
        names.sort();
        names
    }

    /// Finds a member by its name or id.
    ///
    /// # Errors
    /// [`CommandError::UnknownMember`] or [`CommandError::AmbiguousMember`].
    pub fn node(&self, name: &str) -> Result<NodeId, CommandError> {
        let found: Vec<&Member> = self.0.iter().filter(|member| is_called(member, name)).collect();
        let name = name.to_owned();
        match found[..] {
            [member] => Ok(member.node),
            [] => Err(CommandError::UnknownMember {
                name,
                members: self.0.iter().map(|it| it.name.clone()).collect(),
            }),
            _ => Err(CommandError::AmbiguousMember {
                name,
                ids: found.iter().map(|it| it.node.to_string()).collect(),
            }),
        }
    }

    fn change(&self, wish: Wish) -> StagedChange {
        match wish {
            Wish::Leave { node, forced } => StagedChange::Leave { node: self.of(node), forced },
            Wish::Replace { old, new, forced } => {
                StagedChange::Replace { old: self.of(old), new: self.of(new), forced }
            }
            Wish::SetCapacity { node, capacity } => StagedChange::Capacity { node: self.of(node), capacity },
            Wish::SetZone { node, zone } => StagedChange::Zone { node: self.of(node), zone },
            Wish::SetReplicas { replicas } => StagedChange::Replicas(replicas),
        }
    }
}

impl fmt::Display for StagedChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = |forced: &bool| if *forced { ", by force" } else { "" };
        match self {
            Self::Leave { node, forced } => write!(out, "{node} leaves{}", how(forced)),
            Self::Replace { old, new, forced } => write!(out, "{new} replaces {old}{}", how(forced)),
            Self::Capacity { node, capacity } => write!(out, "{node} has capacity {capacity}"),
            Self::Zone { node, zone } => write!(out, "{node} moves to zone {zone}"),
            Self::Replicas(replicas) => write!(out, "the cluster keeps {replicas} replicas"),
            Self::Ring(change) => change.fmt(out),
        }
    }
}

fn is_called(member: &Member, name: &str) -> bool {
    member.name == name || member.node.to_string() == name
}
