//! Node status: this node's view of itself and of the other members, for operators, the admin API and tests.

use crate::{
    cause::Cause,
    dispatch::{NodeState, PeerStatus},
    liveness::Status,
    membership::gossip::Facts,
    membership::planning,
    node::{Node, RegisterStatus},
    store::{Admission, StoreStats},
    transport::PeerStats,
    vnode::service::items_table,
};
use rondel_proto::id::{Epoch, Lineage, NodeId, Position};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

/// The trouble reported for a member whose address is answered by a run other than the latest in gossip.
const OTHER_RUN: &str = "another run of it answers at its address than was seen last: its data directory was \
                           restored from an older copy, or another process runs on a copy of it. Stop both, and start \
                           the one whose data is to stay";

/// Whether the out-of-service reason `trouble` means a disk failure.
#[must_use]
pub fn is_disk_failure(trouble: &str) -> bool {
    matches!(
        Cause::of(trouble),
        Some(Cause::StoreStopped | Cause::DirectoryUnwritable | Cause::ConsensusLogUnwritable)
    )
}

/// The phase of a node's startup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum StartPhase {
    /// The node is opening its data directory.
    #[default]
    Directory,
    /// The node is opening its store and replaying the write-ahead log.
    Store,
    /// The node has asked to join its cluster.
    Joining {
        /// The error of the last attempt, if any.
        last: Option<String>,
    },
}

impl std::fmt::Display for StartPhase {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory => out.write_str("it is opening its data directory"),
            Self::Store => out.write_str("it opens its store, and recovers what its log holds"),
            Self::Joining { last: None } => out.write_str("it asks to be let into its cluster"),
            Self::Joining { last: Some(last) } => write!(out, "it waits to be let into its cluster: {last}"),
        }
    }
}

/// A member's availability, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The member is reachable and serves requests.
    Up,
    /// The member has missed a probe, and has not yet refuted the suspicion.
    Suspect,
    /// The member is unreachable or does not serve.
    Down,
}

/// The status of one member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The node.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// The member's address for requests.
    pub addr: SocketAddr,
    /// The member's zone.
    pub zone: String,
    /// The member's availability.
    pub state: MemberState,
    /// How long this node has seen the member down, if it has.
    pub down_for: Option<Duration>,
    /// Whether the member responds slowly.
    pub slow: bool,
    /// The number of slots that the member owns.
    pub slots: usize,
    /// The number of hints that the member reports holding for other nodes.
    pub hints: u64,
    /// Whether the member is catching up: it may still lack writes that it missed during an outage.
    #[doc(alias = "catching up")]
    pub behind: bool,
    /// The share of the ring that is in the member's lost ranges and not yet rebuilt, in millionths.
    #[doc(alias = "lost range")]
    pub lacking_ppm: u32,
    /// Whether the member avoids coordination, because of frequent restarts or clock skew.
    #[doc(alias = "avoiding coordination")]
    pub reluctant: bool,
    /// Why the member is out of service and needs an operator, if it is.
    #[doc(alias = "out of service")]
    pub trouble: Option<String>,
}

/// The status of this node's store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreState {
    /// Whether the store accepts client writes.
    pub admission: Admission,
    /// The store's statistics.
    pub stats: StoreStats,
    /// Whether the store has stopped after an error.
    pub failed: bool,
    /// Unreadable files that the store has moved aside, next to its own.
    pub set_aside: Vec<PathBuf>,
}

/// A node's status, and its view of the other members.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// This node's id.
    pub node: NodeId,
    /// This node's name.
    pub name: String,
    /// This node's lifecycle state.
    pub state: NodeState,
    /// The cluster's name, or `None` until it is formed.
    pub cluster: Option<String>,
    /// The id of the consensus log that this node follows.
    pub lineage: Option<Lineage>,
    /// The number of committed entries that this node knows.
    pub epoch: Option<Epoch>,
    /// The number of partitions.
    pub partitions: usize,
    /// The number of slots per partition.
    pub replicas: u8,
    /// The number of partitions with fewer distinct owners than slots.
    pub under_replicated: usize,
    /// Every member, this node included.
    pub members: Vec<MemberStatus>,
    /// The number of hints that this node holds for each owner.
    pub hints: Vec<(NodeId, u64)>,
    /// The status of this node's store.
    pub store: StoreState,
    /// The connections to the other members.
    pub connections: Vec<PeerStats>,
}

impl crate::node::Operator<'_> {
    /// Returns the ranges that this node has lost and can't rebuild, because no other owner has all their rows. Reads of
    /// missing keys and listings there fail until an operator accepts the loss on one owner.
    #[must_use]
    pub fn lost_ranges(self) -> Vec<RangeInclusive<Position>> {
        self.0.shared.handoff.lost_ranges.borrow().clone()
    }
}

impl Node {
    pub(crate) fn status(&self) -> NodeStatus {
        let topology = self.shared.topology();
        let store = &self.shared.durable;
        let replicas = topology.as_ref().map_or(0, |topology| topology.replicas());
        // Read outside the expression below, whose temporaries hold their locks to its end. `members` reads the state
        // too, so a concurrent state change would deadlock.
        let (state, failed) = (self.shared.state(), store.progress().borrow().failed.is_some());
        let under = |topology: &crate::topology::Topology| {
            // An application may write with more replicas than any property set declares.
            let services = self.shared.master.services.iter();
            let stored =
                services.flat_map(|service| store.n_vals(items_table(service.code)).unwrap_or_default());
            let n = match topology.replicas_in_use() {
                n if n == replicas => n,
                n => stored.fold(n, u8::max).min(replicas),
            };
            planning::under_replicated(topology.placement(), n.into())
        };
        NodeStatus {
            node: self.shared.me,
            name: self.name.clone(),
            state,
            cluster: topology.as_ref().map(|topology| topology.cluster.clone()),
            lineage: topology.as_ref().map(|topology| topology.lineage),
            epoch: topology.as_ref().map(|topology| topology.epoch),
            partitions: topology.as_ref().map_or(0, |topology| topology.placement().partitions.len()),
            replicas,
            under_replicated: topology.as_deref().map_or(0, under),
            members: topology.as_deref().map(|topology| self.members(topology)).unwrap_or_default(),
            hints: self.hints(),
            store: StoreState {
                admission: store.admission(),
                stats: store.stats(),
                failed,
                set_aside: store.set_aside(),
            },
            connections: self.shared.transport.peer_stats(),
        }
    }

    pub(crate) fn hints(&self) -> Vec<(NodeId, u64)> {
        let topology = self.shared.topology();
        topology
            .map(|topology| self.shared.handoff.hints.by_node(&topology).into_iter().collect())
            .unwrap_or_default()
    }

    fn members(&self, topology: &crate::topology::Topology) -> Vec<MemberStatus> {
        let (peers, statuses, facts) = (self.shared.peers(), self.health.statuses(), self.health.facts());
        let (reach, now) = (self.shared.reach(0), self.shared.env.now());
        let stats = self.shared.transport.peer_stats();
        let runs: BTreeMap<_, _> =
            stats.into_iter().filter_map(|peer| Some((peer.node, peer.run?))).collect();
        let down = peers.values().filter(|peer| !peer.up);
        let hinted_on_down: BTreeSet<NodeId> = down.flat_map(PeerStatus::hinted_nodes).collect();
        let of = |member: &crate::topology::Member| {
            let node = member.occupant.node;
            let itself = node == self.shared.me;
            let up =
                if itself { self.answers_members() } else { peers.get(&node).is_some_and(|peer| peer.up) };
            let suspect = statuses.get(&node) == Some(&Status::Suspect);
            let trouble = match facts.get(&node) {
                _ if itself => self.shared.withdrawn(),
                Some(facts) if !facts.withdrawn.is_empty() => Some(facts.withdrawn.clone()),
                Some(facts) if runs.get(&node).is_some_and(|run| is_passed(*run, facts)) => {
                    Some(OTHER_RUN.to_owned())
                }
                _ => None,
            };
            MemberStatus {
                node,
                name: member.name.clone(),
                addr: member.addr,
                zone: member.zone.clone(),
                state: match (up && trouble.is_none(), suspect) {
                    (true, false) => MemberState::Up,
                    (true, true) => MemberState::Suspect,
                    (false, _) => MemberState::Down,
                },
                down_for: peers
                    .get(&node)
                    .and_then(|peer| Some(now.saturating_duration_since(peer.down_since?))),
                slow: !suspect && peers.get(&node).is_some_and(|peer| peer.demoted),
                slots: topology.slots_owned_by(member.occupant),
                hints: if itself {
                    self.shared.handoff.hints.by_node(topology).values().sum()
                } else {
                    facts.get(&node).map_or(0, |facts| facts.hints.iter().map(|(_, count)| count).sum())
                },
                behind: hinted_on_down.contains(&node) || self.is_catching_up(node),
                lacking_ppm: match itself {
                    true => u32::try_from(self.shared.durable.stats().gap_ppm).unwrap_or(u32::MAX),
                    false => facts.get(&node).map_or(0, |facts| facts.lacking_ppm),
                },
                reluctant: reach.reluctant(node),
                trouble,
            }
        };
        topology.members.values().map(of).collect()
    }

    /// Whether a member lacks writes because of its own outage. This node also knows of hint holders that are down.
    pub(in crate::node) fn is_catching_up(&self, node: NodeId) -> bool {
        let (peers, now, missed) =
            (self.shared.peers(), self.shared.env.now(), &self.shared.handoff.missed_writes);
        if node != self.shared.me {
            return peers.get(&node).is_some_and(|peer| peer.is_catching_up(now));
        }
        let is_down = |keeper| !peers.get(&keeper).is_some_and(|peer| peer.up);
        missed.is_catching_up(now) || missed.lacks_of(is_down).is_some_and(|owed| !owed.is_empty())
    }

    pub(crate) fn publish_metrics(&self) {
        let metrics = &self.shared.metrics;
        let stats = self.shared.durable.stats();
        let peers = self.shared.peers();
        let connected = self.shared.transport.peer_stats().iter().filter(|peer| peer.connected).count();
        metrics.peers_up.set(peers.values().filter(|peer| peer.up).count() as f64);
        let future_lead_ms = self.clock.future_lead_ms(self.shared.env.unix_ms());
        metrics.time.future_timestamp_seconds.set(future_lead_ms as f64 / 1000.0);
        metrics.time.jump_seconds.set(self.time.jump_ms() as f64 / 1000.0);
        metrics.time.unconfirmed_seconds.set(self.time.unconfirmed_ms() as f64 / 1000.0);
        metrics.clock_behind_seconds.set(self.reluctance.clock_behind_ms() as f64 / 1000.0);
        metrics.peers_connected.set(connected as f64);
        metrics.link_lag_seconds.set(self.link_lag().as_secs_f64());
        metrics.replica_moves.set(self.pending_replica_moves().len() as f64);
        metrics.link_kept_deletes.set(self.shared.gc.progress.kept().values().sum::<u64>() as f64);
        metrics.state_forked.set(f64::from(u8::from(self.fork().is_some())));
        metrics.voter_unconfirmed.set(f64::from(u8::from(self.is_unconfirmed())));
        let RegisterStatus { unavailable, lost, rebuilding, .. } = self.register_status();
        let only_lost = lost.iter().filter(|partition| !unavailable.contains(partition)).count();
        metrics.registers.unavailable_partitions.set((unavailable.len() + only_lost) as f64);
        metrics.registers.rebuilding_partitions.set(rebuilding.len() as f64);
        metrics.watched_keys.set(self.shared.requests.watches.count() as f64);
        metrics.mailbox_jobs.set(self.shared.master.queued() as f64);
        metrics.lane.replica_operations.absolute(self.shared.master.traffic.operations());
        if let Some(topology) = self.shared.topology() {
            metrics.members.set(topology.members.len() as f64);
            metrics.epoch.set(topology.epoch.0 as f64);
            metrics.hints_kept.set(self.shared.handoff.hints.by_node(&topology).values().sum::<u64>() as f64);
        }
        metrics.relay.publish([&self.shared.transport, &self.shared.bulk]);
        self.publish_overload_metrics();
        self.publish_vnode_metrics();
        metrics.workers.publish(&self.shared.env);
        let value_log = self.shared.durable.value_log_stats();
        let cache_bytes = stats.cache_bytes + stats.filter_bytes + value_log.pointer_cache_bytes;
        metrics.memory.publish(self.shared.master.row_budget(), cache_bytes, stats.backlog_bytes);
        metrics.value_log.publish(value_log);
        metrics.runs.publish(self.shared.durable.run_stats(), self.shared.durable.write_delay());
        metrics.runs.publish_full_merges(self.shared.durable.full_merge_stats().unwrap_or_default());
        metrics.store_backlog_bytes.set(stats.backlog_bytes as f64);
        metrics.store_frozen_bytes.set(stats.frozen_bytes as f64);
        metrics.store_log_bytes.set(stats.log_bytes as f64);
        metrics.store_kept_log_bytes.set(stats.kept_bytes as f64);
        metrics.store_live_value_bytes.set(stats.value_bytes as f64);
        metrics.store_collected_segments.absolute(stats.collected_segments);
        metrics.store_opening_seconds.set(stats.opening.as_secs_f64());
        metrics.store_recovered_batches.set(stats.recovered_batches as f64);
        metrics.store_cache_bytes.set(stats.cache_bytes as f64);
        metrics.store_file_bytes.set(stats.file_bytes as f64);
        metrics.store_commits.absolute(stats.commits);
        metrics.store_batches.absolute(stats.batches);
        metrics.store_applied_bytes.absolute(stats.applied_bytes);
        metrics.store_written_bytes.absolute(stats.written_bytes);
        metrics.store_table_written_bytes.absolute(stats.table_written_bytes);
        metrics.store_hits.absolute(stats.hits);
        metrics.store_cache_hits.absolute(stats.cache_hits);
        metrics.store_misses.absolute(stats.misses);
        metrics.store_filter_bytes.set(stats.filter_bytes as f64);
        metrics.store_gap_ratio.set(stats.gap_ppm as f64 / 1e6);
        metrics.store_denied.absolute(stats.denied);
        metrics.store_vain_reads.absolute(stats.vain_reads);
        metrics.store_compactions.absolute(stats.compactions);
        metrics.store_scrub_rounds.absolute(stats.scrub_rounds);
        metrics.store_scrubbed_rows.absolute(stats.scrubbed_rows);
        metrics.store_scrubbed_bytes.absolute(stats.scrubbed_bytes);
        metrics.store_damaged_rows.set(stats.damaged_rows as f64);
        metrics.store_compacted_bytes.absolute(stats.compacted_bytes);
        let failed = self.shared.durable.progress().borrow().failed.is_some();
        metrics.store_failed.set(f64::from(u8::from(failed)));
    }
}

/// Whether gossip shows that a run is superseded, or that another run has the same boot number.
pub(crate) fn is_passed((boot, nonce): (u64, u64), facts: &Facts) -> bool {
    boot <= facts.boot && (boot, nonce) != (facts.boot, facts.nonce)
}
