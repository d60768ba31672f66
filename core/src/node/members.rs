//! Changing the members of a cluster, for operators and for applications: wishes, plans, and what is on its way.

use super::{
    ChangeError, Cluster, Node,
    report::{AskReport, Report},
};
use crate::{
    membership::{
        JoinSecret, JoinToken, planning,
        token::{DOORS_MAX, Door},
    },
    ring::{Occupant, Placement},
    sequence::{Change, ChangeId, DecidedState, Delta, Judged, Member, MemberStatus, Plan, Stage, Wish},
};
use futures_util::future::join_all;
use rondel_proto::id::{Epoch, NodeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The members of a cluster, as decided.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// Which entry of the decided sequence it was.
    pub epoch: Epoch,
    /// The members, in the order of their ids, this node included.
    pub members: Vec<Member>,
    /// Those whose majority decides changes of the cluster.
    pub voters: Vec<NodeId>,
}

/// What comes of a plan for one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMember {
    /// The member.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// Its zone, once the plan is committed.
    pub zone: String,
    /// The member's current status.
    pub status: MemberStatus,
    /// Whether it goes.
    pub leaves: bool,
    /// How many slots it has, or will have when everything committed before has moved.
    pub slots_before: usize,
    /// How many it will have then.
    pub slots_after: usize,
}

/// What would change if a plan were committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanView {
    /// Names the plan: committing it does exactly this, or nothing.
    pub id: ChangeId,
    /// What it was made of; members that have joined are in it too.
    pub wishes: Vec<Wish>,
    /// All members of the cluster, with what the plan changes for each.
    pub members: Vec<PlannedMember>,
    /// How many slots change hands.
    pub moves: usize,
    /// About how many bytes that is.
    pub bytes: u64,
    /// About how long it takes, in seconds.
    pub seconds: u64,
    /// How many replicas there will be.
    pub replicas: u8,
    /// Partitions with fewer distinct nodes than replicas, once it has moved.
    pub under_replicated: usize,
    /// Partitions with two replicas in one zone though there are enough zones, once it has moved.
    pub sharing_zones: usize,
}

/// A slot on its way to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The partition of the slot that is moving.
    pub partition: u16,
    /// The slot's number within its partition.
    pub slot: u8,
    /// Who gives it; none if its store is gone, and the other replicas fill the slot.
    pub from: Option<NodeId>,
    /// Who gets it.
    pub to: NodeId,
    /// Rows that have come.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How much of the partition has been compared, in thousandths.
    pub done: u16,
    /// For how long it has been under way.
    pub running: Duration,
}

/// All that is on its way in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transfers {
    /// What is being fetched now.
    pub running: Vec<Transfer>,
    /// By member: the slots that it is to get and does not have yet, those being fetched included.
    pub arriving: BTreeMap<NodeId, usize>,
    /// By member: the slots that it is to give away and still has.
    pub leaving: BTreeMap<NodeId, usize>,
    /// Members that did not say what they fetch.
    pub silent: Vec<NodeId>,
}

impl Cluster {
    /// The members, and every change of them.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<Members> {
        self.0.members.subscribe()
    }

    /// Ready once this node has left its cluster: it has given everything away. Clients are to go elsewhere; soon after, it
    /// ends by itself ([`NodeState::Stopped`](super::NodeState::Stopped)).
    pub async fn left(&self) {
        // The node lives as long as its handle.
        let _ = self.0.shared.lifecycle.left.subscribe().wait_for(|left| *left).await;
    }

    /// Draws a new join token. The one before it lets nobody in any more.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn new_join_token(&self) -> Result<String, ChangeError> {
        let node = &self.0;
        let secret = JoinSecret::draw(&node.shared.env);
        let change = vec![Delta::SetJoinSecret(Some(secret.hash_once_formed())).into()];
        node.propose(ChangeId(node.shared.env.random_u128()), change).await?;
        let state = node.sequence.state().await;
        let token = JoinToken::new(state.lineage, secret, node.doors(&state));
        token.map(|token| token.to_text()).map_err(|error| ChangeError::Refused(error.to_string()))
    }

    /// Says what an operator wants. Nothing changes before a plan is made of it and committed. To want what is so
    /// already takes back what was staged about it.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` also if it would change nothing.
    pub async fn stage(&self, wish: Wish) -> Result<(), ChangeError> {
        let id = ChangeId(self.0.shared.env.random_u128());
        let judged = self.0.sequence.state().await.judge(&wish).map_err(ChangeError::Refused)?;
        let change = match judged {
            Judged::Stage => Change::Stage(Stage { id, wish }),
            Judged::Unstage(earlier) => Change::Unstage(Some(earlier)),
        };
        self.0.propose(id, vec![change.into()]).await
    }

    /// Withdraws everything that is staged.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn clear_staged(&self) -> Result<(), ChangeError> {
        let id = ChangeId(self.0.shared.env.random_u128());
        self.0.propose(id, vec![Change::Unstage(None).into()]).await
    }

    /// What is staged.
    pub async fn staged(&self) -> Vec<Wish> {
        self.0.sequence.state().await.wishes().into_iter().map(|stage| stage.wish).collect()
    }

    /// Makes a plan of what is staged and of the nodes that have joined.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if there is nothing to plan, or it can't be.
    pub async fn plan(&self) -> Result<PlanView, ChangeError> {
        let node = &self.0;
        let id = ChangeId(node.shared.env.random_u128());
        let state = node.sequence.state().await;
        let plan = planning::plan(&state, id).map_err(|error| ChangeError::Refused(error.to_string()))?;
        node.propose(id, vec![Change::PutPlan(plan.clone()).into()]).await?;
        Ok(node.view_of(&state, &plan).await)
    }

    /// The plan that waits to be committed.
    pub async fn planned(&self) -> Option<PlanView> {
        let state = self.0.sequence.state().await;
        let plan = state.plan().filter(|plan| plan.basis == state.basis())?;
        Some(self.0.view_of(&state, &plan).await)
    }

    /// Makes a plan take place: exactly this one, or the last one without a name; or nothing.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if the cluster has changed since the plan was made.
    pub async fn commit(&self, plan: Option<ChangeId>) -> Result<(), ChangeError> {
        let last = self.0.sequence.state().await.plan().map(|plan| plan.id);
        let Some(plan) = plan.or(last) else {
            return Err(ChangeError::Refused("there is no plan: make one, and see what it moves".into()));
        };
        let id = ChangeId(self.0.shared.env.random_u128());
        self.0.propose(id, vec![Change::Commit(plan).into()]).await
    }

    /// Nodes that were taken out by force and may still bring what only they have. Deleted keys are not removed for good
    /// until each has, or was forgotten.
    pub async fn removed(&self) -> Vec<Member> {
        self.0.sequence.state().await.formers().collect()
    }

    /// Nobody waits any more for what a node has that was taken out by force: it is gone for good.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if nobody waits for it.
    pub async fn forget_removed(&self, node: NodeId) -> Result<(), ChangeError> {
        if !self.removed().await.iter().any(|removed| removed.node == node) {
            return Err(ChangeError::Refused("nobody waits for what this node has".into()));
        }
        let id = ChangeId(self.0.shared.env.random_u128());
        self.0.propose(id, vec![Change::StrikeOff(node).into()]).await
    }

    /// What is on its way, in the whole cluster.
    pub async fn transfers(&self) -> Transfers {
        self.0.transfers().await
    }

    /// Limits how many bytes this node takes of others in a second, from now on.
    pub fn limit_transfers(&self, bytes_per_s: u64) {
        self.0.shared.handoff.transfer_limit.set(bytes_per_s);
    }
}

impl Node {
    /// Where a node that wants to join may knock: here, and at other members that are up.
    fn doors(&self, state: &DecidedState) -> Vec<Door> {
        let peers = self.shared.peers();
        let itself = |member: &&Member| member.node == self.shared.me;
        let up = |member: &&Member| peers.get(&member.node).is_some_and(|peer| peer.up);
        let members = &state.topology.members;
        let doors = members.iter().filter(itself).chain(members.iter().filter(up)).take(DOORS_MAX);
        doors.map(|member| Door { addr: member.addr.clone(), fingerprint: member.fingerprint }).collect()
    }

    /// What each member says of its data; none of those that do not answer.
    async fn reports(self: &Arc<Self>, state: &DecidedState) -> BTreeMap<NodeId, Option<Report>> {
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
        let before = state.destined().unwrap_or_else(|| empty(state));
        let after = planning::after(state, &before, plan);
        let reports = self.reports(state).await;
        let reports: Vec<&Report> = reports.values().flatten().collect();
        let slots = before.partitions.len() * before.replicas();
        let stored: u64 = reports.iter().map(|report| report.stored_bytes).sum();
        let bytes_of_slot = stored / slots.max(1) as u64;
        let mut arriving: BTreeMap<NodeId, u64> = BTreeMap::new();
        plan.moves.iter().for_each(|planned| *arriving.entry(planned.node).or_default() += 1);
        let most = arriving.values().max().copied().unwrap_or(0);
        let rate = reports.iter().map(|report| report.bytes_per_s).min().unwrap_or(1).max(1);
        let zones = planning::zones_after(state, &wishes);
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
            bytes: bytes_of_slot * plan.moves.len() as u64,
            // The node that gets most is the last to be done.
            seconds: (bytes_of_slot * most).div_ceil(rate),
            replicas: u8::try_from(after.replicas()).unwrap_or(u8::MAX),
            under_replicated: planning::under_replicated(&after),
            sharing_zones: planning::sharing_zones(&after, &zones),
            wishes,
        }
    }

    async fn transfers(self: &Arc<Self>) -> Transfers {
        let state = self.sequence.state().await;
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
