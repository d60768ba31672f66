//! Coverage planning: choosing the owners that answer for each partition in a coverage query.
//!
//! One owner may answer alone only if it has every acknowledged write. It may have been outside a write's quorum, and would
//! then list a key whose delete reaches it a millisecond later. So each plan begins by asking the members which owners their
//! writes and hints have not reached (`replica_lag`).
//!
//! Otherwise all live owners answer, and enough of them must be complete to intersect every write quorum. An owner that has
//! lost rows does not count, since it may have lost a delete that another owner has missed. The plan also fails if a member
//! that is down held hints for two owners, for all owners that can respond, or for one owner while another is down.
//!
//! A query treats one silent member as down, if each partition has an owner that has missed nothing. Without that owner, the
//! silent member could have acknowledged a write alone. Scans and backups wait until the member answers or is marked down.

mod majority;
mod ring;

pub(super) use majority::MajorityCovers;
pub(super) use ring::RingChecks;

use super::{
    holders::Holders,
    missed::{self, HintReports},
    replica_lag::{self, Lacking},
};
use crate::{
    dispatch::{Reach, Shared},
    env::Backoff,
    reply::{Failure, FailureCode},
    ring::{Partition, Use},
    topology::Topology,
};
use rondel_proto::id::NodeId;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long to retry during a transient condition: until a disconnected node is marked down, or hints are delivered.
pub(super) const PASSING_MAX: Duration = Duration::from_secs(5);
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// The pauses between a query's plans. The first is short, since planning has expedited the hints that the query waits for.
pub(super) const REPLAN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), LOOK_AGAIN);
/// The timeout for a page while other nodes could serve it. It doubles after each expiry.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// Counts the slots of these owners.
fn slots_of(owners: &[(NodeId, u16)]) -> usize {
    owners.iter().fold(0, |slots, (_, owned)| slots | owned).count_ones() as usize
}

/// Pairs of node and partition for which a request failed or timed out.
pub(super) type Unfit = BTreeSet<(NodeId, u16)>;

/// The owners that answer for a partition, best first.
pub(super) struct Cover {
    pub(super) owners: Vec<(NodeId, u16)>,
    /// The first owner has every acknowledged write. Otherwise all are needed.
    pub(super) one_is_enough: bool,
}

/// The state of the members, collected for a coverage query.
pub(super) struct Covers<'a> {
    reach: Reach,
    /// The owners that lack writes, if all possible holders of the partitions are up and have reported.
    lacking: Option<Lacking>,
    /// The members' hints. Requested only if some partition has no owner that can answer alone.
    kept: Option<Result<HintReports, Failure>>,
    /// The member that has not reported, and that the plan treats as down.
    silent: Option<SilentMember>,
    unfit: &'a Unfit,
    topology: &'a Topology,
    n: usize,
    is_durable: bool,
}

/// A member that does not answer, and is not marked down yet.
struct SilentMember {
    node: NodeId,
    /// The owners for which it may hold hints.
    hinted: Vec<NodeId>,
}

impl SilentMember {
    fn new(shared: &Shared, topology: &Topology, node: NodeId) -> Self {
        let now = shared.env.now();
        let peers = shared.peers();
        let may_keep_for = |owner: &NodeId| {
            peers.get(&node).is_none_or(|peer| peer.has_untried_gossip(now) || peer.may_keep_for(*owner, now))
        };
        Self { node, hinted: topology.members.keys().copied().filter(may_keep_for).collect() }
    }
}

impl<'a> Covers<'a> {
    /// Collects the current state from the members, for items with replication factor `n`.
    pub(super) async fn look(
        shared: &Arc<Shared>,
        topology: &'a Topology,
        of: (usize, u8),
        partitions: &[Partition],
        unfit: &'a Unfit,
    ) -> Self {
        let mut covers = Self::with_lag(shared, topology, of, partitions, unfit).await;
        if covers.needs_reports(partitions) {
            covers.kept = Some(missed::ask_about(shared, topology, partitions).await);
        }
        covers
    }

    /// As [`Self::look`], but does not wait until one silent member is marked down.
    pub(super) async fn look_past_silence(
        shared: &Arc<Shared>,
        topology: &'a Topology,
        of: (usize, u8),
        partitions: &[Partition],
        unfit: &'a Unfit,
    ) -> Self {
        let mut covers = Self::with_lag(shared, topology, of, partitions, unfit).await;
        if covers.needs_reports(partitions) {
            let reports = missed::ask_all_but_one(shared, topology, partitions).await;
            let silent = reports.as_ref().ok().and_then(|(_, silent)| *silent);
            covers.silent = silent.map(|node| SilentMember::new(shared, topology, node));
            covers.kept = Some(reports.map(|(reports, _)| reports));
        }
        covers
    }

    async fn with_lag(
        shared: &Arc<Shared>,
        topology: &'a Topology,
        (service, n): (usize, u8),
        partitions: &[Partition],
        unfit: &'a Unfit,
    ) -> Self {
        let look = || shared.reach(shared.master.services[service].code);
        let reach = look();
        let holders = Holders::of(topology, partitions);
        let lacking = match holders.nodes.iter().all(|node| reach.up(*node)) {
            true => replica_lag::ask_all(shared, topology, service, &holders).await,
            false => None,
        };
        let is_durable = shared.master.services[service].is_durable();
        Self {
            reach: look(),
            lacking,
            kept: None,
            silent: None,
            unfit,
            topology,
            n: usize::from(n),
            is_durable,
        }
    }

    fn needs_reports(&self, partitions: &[Partition]) -> bool {
        !partitions.iter().all(|partition| self.one_is_enough(&self.owners(*partition), *partition))
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.silent.as_ref().is_some_and(|silent| silent.node == node)
    }

    /// Returns the owners that answer for a partition, best first.
    ///
    /// One owner is enough if it has every acknowledged write. Otherwise all available owners are asked. Enough of them
    /// to intersect every write quorum must be complete, apart from writes that the other asked owners hold.
    ///
    /// # Errors
    /// `NotServing` if too few owners can answer; `NotReady` if a retry may soon succeed.
    pub(super) fn of(&self, partition: Partition) -> Result<Cover, Failure> {
        if let Some(loss) = self.loss_of_sole_replicas(partition) {
            return Err(Failure::because(FailureCode::NotServing, loss));
        }
        let owners = self.owners(partition);
        if self.one_is_enough(&owners, partition) {
            return Ok(Cover { owners, one_is_enough: true });
        }
        let n = self.n - self.slots_without_the_service(partition);
        let needed = self.needed(partition);
        let unfit = self.unfit_owners(partition);
        if slots_of(&owners) < needed {
            let mut why = Self::too_few(slots_of(&owners), needed);
            if unfit.iter().any(|owner| self.reach.lacking(*owner)) {
                why.push_str(
                    "; its owners are rebuilding or have lost data in this range: see `rondel doctor`",
                );
            }
            // An owner that timed out, or is still building its index, may answer next time.
            let code = if unfit.is_empty() && self.silent.is_none() {
                FailureCode::NotServing
            } else {
                FailureCode::NotReady
            };
            return Err(Failure::because(code, why));
        }
        let not_ready = |why: &dyn std::fmt::Display| Failure::because(FailureCode::NotReady, why);
        let kept = match &self.kept {
            Some(Ok(kept)) => kept,
            Some(Err(failure)) => return Err(not_ready(failure)),
            None => return Err(not_ready(&"its owners are changing")),
        };
        let asked: Vec<NodeId> = owners.iter().map(|(node, _)| *node).collect();
        // Only all other owners together are certain to have what an owner missed during an absence. A rebuilding owner
        // counts as down, because it refuses comparisons and its rows prove nothing.
        let all_are_asked = unfit.iter().all(|owner| self.reach.lacking(*owner));
        let is_compared = |node: NodeId| all_are_asked || !kept.is_uncompared(node, partition);
        let compared: Vec<_> = owners.iter().copied().filter(|(node, _)| is_compared(*node)).collect();
        if slots_of(&compared) < needed {
            return Err(not_ready(&"anti-entropy has not compared its owners since they were last down"));
        }

        let whole = compared.into_iter().filter(|(node, _)| !kept.is_owed_here(*node, partition, &asked));
        if slots_of(&whole.collect::<Vec<_>>()) < needed {
            return Err(not_ready(&"hinted handoff to its owners is still in progress"));
        }
        // A write hinted for only one owner is also on another owner, so one of the two may be down.
        let is_shared = asked.iter().any(|node| kept.others_lack(*node, partition));
        let is_all_there = slots_of(&owners) == n;
        let is_lost = !is_all_there && (is_shared || self.are_two_away(kept, &asked, partition));
        if is_lost || asked.iter().all(|node| kept.lacks(*node, partition)) {
            return Err(not_ready(
                &"its available owners may lack writes, and the node with their hints is down",
            ));
        }

        // Nobody knows the hints on a silent member. An owner that has missed nothing shows that it took no write alone.
        if let Some(silent) = &self.silent {
            let is_current = |node: &NodeId| {
                !silent.hinted.contains(node)
                    && !kept.lacks(*node, partition)
                    && !kept.is_uncompared(*node, partition)
            };
            if !asked.iter().any(is_current) {
                return Err(not_ready(&"a member that may hold writes for its owners does not answer"));
            }
        }
        Ok(Cover { owners, one_is_enough: false })
    }

    /// Returns an owner that has every acknowledged write of a partition, with its slots.
    pub(super) fn sole_owner(&self, partition: Partition) -> Option<(NodeId, u16)> {
        let owners = self.owners(partition);
        // Even right after a restart, the only member has nobody to miss writes from.
        let is_only_member = self.topology.members.len() == 1;
        let is_enough = is_only_member || self.one_is_enough(&owners, partition);
        owners.first().copied().filter(|_| is_enough && self.loss_of_sole_replicas(partition).is_none())
    }

    fn loss_of_sole_replicas(&self, partition: Partition) -> Option<String> {
        let removed = self.topology.lost_sole_owner(self.n, partition.first());
        removed.filter(|_| self.is_durable).map(|removed| removed.loss())
    }

    /// Returns the number of slots that intersects every majority write quorum.
    fn needed(&self, partition: Partition) -> usize {
        (self.n - self.slots_without_the_service(partition)).saturating_sub(self.n / 2).max(1)
    }

    fn too_few(available: usize, needed: usize) -> String {
        format!("{available} of the {needed} required owners can answer")
    }

    /// Returns whether two nodes are unavailable among those that may hold writes that the asked owners lack: the other
    /// owners and the hint holders.
    fn are_two_away(&self, kept: &HintReports, asked: &[NodeId], partition: Partition) -> bool {
        let all = self.topology.preference_list(partition).strict(self.n, Use::Read, |_| true);
        let mut away: BTreeSet<NodeId> = all.entries().iter().map(|entry| entry.node).collect();
        away.retain(|owner| !asked.contains(owner) && !self.reach.lacks_service(*owner));
        let lacking: Vec<NodeId> =
            asked.iter().copied().filter(|node| kept.lacks(*node, partition)).collect();
        for node in &lacking {
            let Some(keepers) = kept.keepers_away(*node, partition) else { return true };
            away.extend(keepers);
        }
        !lacking.is_empty() && away.len() > 1
    }

    /// Counts the slots whose owners run an earlier release without the service, and so never received its writes.
    fn slots_without_the_service(&self, partition: Partition) -> usize {
        let all = self.topology.preference_list(partition).strict(self.n, Use::Read, |_| true);
        let without = all.entries().iter().filter(|entry| self.reach.lacks_service(entry.node));
        slots_of(&without.map(|entry| (entry.node, entry.owned)).collect::<Vec<_>>())
    }

    /// Returns the available owners, up-to-date ones first, then those that keep their slots, and otherwise in slot order.
    fn owners(&self, partition: Partition) -> Vec<(NodeId, u16)> {
        let Self { reach, unfit, topology, n, .. } = self;
        let list = topology.preference_list(partition).strict(*n, Use::Read, |node| reach.up(node));
        let owners = list.entries().iter().map(|entry| (entry.node, entry.owned));
        let mut owners: Vec<_> = owners
            .filter(|(node, _)| !unfit.contains(&(*node, partition.index())) && !self.is_silent(*node))
            .collect();
        let behind = |node: NodeId| reach.behind(node) || reach.lacking(node);
        let slots = &topology.slots(partition).slots;
        let is_leaving = |node: NodeId| !slots.iter().any(|slot| slot.destined().node == node);
        owners.sort_by_key(|&(node, _)| {
            (self.lacks(node, partition), behind(node), reach.demoted(node), is_leaving(node))
        });
        owners
    }

    /// Returns the owners that are up, but have failed to answer for a partition.
    fn unfit_owners(&self, partition: Partition) -> Vec<NodeId> {
        let readers = self.topology.slots(partition).slots.iter().filter_map(|slot| slot.read_node());
        let up =
            readers.map(|owner| owner.node).filter(|node| self.reach.up(*node) && !self.is_silent(*node));
        up.filter(|node| self.unfit.contains(&(*node, partition.index()))).collect()
    }

    fn one_is_enough(&self, owners: &[(NodeId, u16)], partition: Partition) -> bool {
        owners.first().is_some_and(|(node, _)| !self.lacks(*node, partition) && !self.reach.lacking(*node))
    }

    /// Whether an owner may lack an acknowledged write, as far as is known.
    fn lacks(&self, owner: NodeId, partition: Partition) -> bool {
        self.lacking.as_ref().is_none_or(|lacking| lacking.has(owner, partition))
    }
}
