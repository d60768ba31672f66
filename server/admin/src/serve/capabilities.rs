//! Health per capability, derived from the ring, the failure detector and the features in use.
//!
//! It sends no request, and so predicts what requests with the default quorums would meet. Objects and CRDTs use sloppy
//! quorums. Listings, searches and jobs are coverage queries, which need enough owners of every partition to intersect
//! each write quorum. Consistent keys and S3 metadata need a majority of their partition's owners.

use super::{node::NodeAdmin, warnings};
use crate::api::capabilities::{
    Capability,
    CapabilityState::{self, Available, Degraded, Unavailable},
    MEMBERSHIP,
};
use rondel_core::{Cluster, node::MemberState};
use rondel_proto::id::NodeId;
use std::collections::BTreeSet;

/// Returns the health of each capability that is in use.
pub(super) fn of(node: &NodeAdmin, cluster: &Cluster) -> Vec<Capability> {
    let mut types = node.client().map(|client| client.types()).unwrap_or_default();
    types.retain(|kind| kind.active);
    let search = node.guard().and_then(|guard| guard.search());
    let observed = Observed::of(cluster);

    let capabilities = [
        ("objects", true, observed.sloppy_quorums()),
        ("data-types", types.iter().any(|kind| kind.props.datatype.is_some()), observed.sloppy_quorums()),
        ("consistent-keys", types.iter().any(|kind| kind.props.is_consistent()), observed.majorities()),
        (
            "search",
            search.is_some_and(|search| !search.definitions().indexes().is_empty()),
            observed.coverage(),
        ),
        ("mapreduce", node.guard().is_some_and(|guard| guard.map_reduce().is_some()), observed.coverage()),
        ("s3", node.s3().is_some(), observed.majorities()),
        (MEMBERSHIP, true, observed.consensus()),
    ];

    let not_ready =
        cluster.state().borrow().reason().map(|why| (Unavailable, format!("this node is not ready: {why}")));
    let in_use = capabilities.into_iter().filter(|(_, is_used, _)| *is_used);
    let described = in_use.map(|(name, _, impairment)| {
        let (state, reason) = not_ready.clone().or(impairment).unzip();
        Capability { name: name.to_owned(), state: state.unwrap_or(Available), reason }
    });
    described.collect()
}

/// The state of a capability that is not fully available, and the reason.
type Impairment = Option<(CapabilityState, String)>;

/// What a node knows of the faults in its cluster.
#[derive(Debug, Default)]
struct Observed {
    partitions: usize,
    /// Partitions with too few owners up for a coverage query.
    uncovered: usize,
    /// Partitions with no owner up.
    ownerless: usize,
    /// Partitions in which consistent keys have no majority.
    without_majority: usize,
    /// Whether this node has ranges that no owner can rebuild.
    has_lost_data: bool,
    is_forked: bool,
    has_lost_voters: bool,
}

impl Observed {
    fn of(cluster: &Cluster) -> Self {
        let status = cluster.status();
        let registers = cluster.register_status();
        let mut observed = Self {
            partitions: status.partitions,
            without_majority: BTreeSet::from_iter(registers.unavailable.iter().chain(&registers.lost)).len(),
            has_lost_data: !cluster.lost_ranges().is_empty(),
            is_forked: cluster.fork().is_some(),
            has_lost_voters: warnings::majority_lost(cluster).is_some(),
            ..Self::default()
        };

        let down = status.members.iter().filter(|member| member.state == MemberState::Down);
        let down: BTreeSet<NodeId> = down.map(|member| member.node).collect();
        // A copy of a large ring is too costly for every status of a healthy cluster.
        if !down.is_empty() {
            for slots in cluster.ring().map(|ring| ring.partitions).unwrap_or_default() {
                observed.count_partition(slots.iter().map(|slot| !down.contains(&slot.owner)));
            }
        }
        observed
    }

    /// Counts a partition, given whether the owner of each of its slots is up.
    fn count_partition(&mut self, are_up: impl ExactSizeIterator<Item = bool>) {
        let n_val = are_up.len().min(N_VAL_DEFAULT);
        let up = are_up.take(n_val).filter(|is_up| *is_up).count();

        self.uncovered += usize::from(up < n_val.div_ceil(2));
        self.ownerless += usize::from(up == 0);
    }

    fn sloppy_quorums(&self) -> Impairment {
        let (_, cause) = self.coverage()?;
        let reason = match self.ownerless {
            0 => format!("{cause}, so listings and index queries fail, and reads of absent keys may fail"),
            ownerless => {
                format!("{} no owner up, so their reads and all listings fail", self.have(ownerless))
            }
        };
        Some((Degraded, reason))
    }

    fn coverage(&self) -> Impairment {
        match self.uncovered {
            0 if self.has_lost_data => {
                Some((Unavailable, "some keys are lost on all their owners".to_owned()))
            }
            0 => None,
            uncovered => Some((Unavailable, format!("{} too few owners up", self.have(uncovered)))),
        }
    }

    fn majorities(&self) -> Impairment {
        let state = if self.without_majority < self.partitions { Degraded } else { Unavailable };
        (self.without_majority > 0)
            .then(|| (state, format!("{} no majority", self.have(self.without_majority))))
    }

    fn consensus(&self) -> Impairment {
        match (self.is_forked, self.has_lost_voters) {
            (true, _) => Some((Unavailable, "the cluster state has forked".to_owned())),
            (false, true) => Some((Unavailable, "the voters have no majority".to_owned())),
            (false, false) => None,
        }
    }

    /// Returns the start of a sentence about some of the partitions.
    fn have(&self, count: usize) -> String {
        format!("{count} of {} partitions {}", self.partitions, if count == 1 { "has" } else { "have" })
    }
}

/// The `n_val` of a bucket that sets none, if the cluster has that many replicas.
const N_VAL_DEFAULT: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ring in which `+` is a slot whose owner is up, and `-` one whose owner is down.
    fn ring(partitions: &[&str]) -> Observed {
        let mut observed = Observed { partitions: partitions.len(), ..Observed::default() };
        partitions.iter().for_each(|slots| observed.count_partition(slots.bytes().map(|slot| slot == b'+')));
        observed
    }

    fn state(impairment: Impairment) -> CapabilityState {
        impairment.map_or(Available, |(state, _)| state)
    }

    #[test]
    fn one_owner_down_of_two_or_three_impairs_nothing() {
        for slots in ["++-", "-+", "+++--"] {
            assert_eq!((ring(&[slots]).coverage(), ring(&[slots]).sloppy_quorums()), (None, None), "{slots}");
        }
    }

    #[test]
    fn one_uncovered_partition_stops_coverage_queries_and_degrades_objects() {
        let observed = ring(&["+++", "+--"]);

        assert_eq!(
            observed.coverage(),
            Some((Unavailable, "1 of 2 partitions has too few owners up".into()))
        );
        assert_eq!(state(observed.sloppy_quorums()), Degraded);
        assert!(ring(&["---"]).sloppy_quorums().unwrap().1.contains("no owner up"));
    }

    #[test]
    fn consistent_keys_are_unavailable_only_if_no_partition_has_a_majority() {
        let of = |without_majority| {
            state(Observed { partitions: 8, without_majority, ..Observed::default() }.majorities())
        };
        assert_eq!([0, 7, 8].map(of), [Available, Degraded, Unavailable]);
    }
}
