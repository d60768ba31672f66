//! Health per capability, derived from the ring, the health of its replicas and the features in use.
//!
//! It sends no request, and so predicts what requests with the default quorums would meet. Objects and CRDTs use sloppy
//! quorums. Listings, searches and jobs are coverage queries, which need enough owners of every partition to intersect
//! each write quorum. Consistent keys, tables and S3 metadata need a majority of their partition's owners.

use super::{node::NodeAdmin, warnings};
use crate::api::capabilities::{
    Capability,
    CapabilityState::{self, Available, Degraded, Unavailable},
    MEMBERSHIP,
};
use rondel_core::{
    Cluster,
    node::{MemberState, ReplicaFault},
    ring::Phase,
};
use rondel_proto::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The names of all capabilities.
pub(super) const NAMES: [&str; 8] =
    ["objects", "data-types", "consistent-keys", "search", "mapreduce", "s3", "dynamodb", MEMBERSHIP];

/// Returns the health of each capability that is in use.
pub(super) fn of(node: &NodeAdmin, cluster: &Cluster) -> Vec<Capability> {
    let mut types = node.client().map(|client| client.types()).unwrap_or_default();
    types.retain(|kind| kind.active);
    let search = node.search();
    let n_vals = || {
        let own = node.client().map(|client| client.buckets().with_own_props()).unwrap_or_default();
        let own = own.iter().map(|(_, props)| &**props);
        let props = own.chain(types.iter().map(|kind| &kind.props));
        props.filter(|props| !props.is_consistent()).map(|props| props.n_val).collect()
    };
    let observed = Observed::of(cluster, n_vals);

    let capabilities = [
        ("objects", true, observed.sloppy_quorums()),
        ("data-types", types.iter().any(|kind| kind.props.datatype.is_some()), observed.sloppy_quorums()),
        ("consistent-keys", types.iter().any(|kind| kind.props.is_consistent()), observed.majorities()),
        (
            "search",
            search.is_some_and(|search| !search.definitions().indexes().is_empty()),
            observed.coverage(),
        ),
        ("mapreduce", node.services().is_some_and(|node| node.map_reduce.is_some()), observed.coverage()),
        ("s3", node.s3().is_some(), observed.majorities()),
        ("dynamodb", node.tables().is_some(), observed.majorities()),
        (MEMBERSHIP, true, observed.consensus()),
    ];

    let not_ready =
        cluster.state().borrow().reason().map(|why| (Unavailable, format!("this node is not ready: {why}")));
    let in_use = capabilities.into_iter().filter(|(_, is_used, _)| *is_used);
    let described = in_use.map(|(name, _, impairment)| {
        let impairment = impairment.map(|(state, effect)| (state, observed.with_causes(effect)));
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
    /// For each `n_val` in use, the partitions with too few of its owners up for a coverage query, if there are any.
    uncovered_by_n_val: BTreeMap<u8, usize>,
    /// Partitions in which consistent keys have no majority.
    without_majority: usize,
    /// Partitions in which no majority can store a write of a consistent key.
    without_write_majority: usize,
    /// Whether hung or full disks leave too few nodes for a write quorum.
    has_too_few_disks: bool,
    /// A phrase for each member with unhealthy replicas.
    causes: Vec<String>,
    /// Whether this node has ranges that no owner can rebuild.
    has_lost_data: bool,
    is_forked: bool,
    has_lost_voters: bool,
}

impl Observed {
    fn of(cluster: &Cluster, n_vals: impl FnOnce() -> BTreeSet<u8>) -> Self {
        let status = cluster.status();
        let registers = cluster.operator().register_status();
        let health = cluster.operator().replica_health();
        let count = |is_counted: fn(ReplicaFault) -> bool| {
            health.impaired.iter().filter(|member| is_counted(member.fault)).count()
        };
        let up = status.members.len().saturating_sub(count(|fault| fault == ReplicaFault::Down));
        let writable = status.members.len().saturating_sub(count(ReplicaFault::stops_writes));

        let mut observed = Self {
            without_write_majority: health.without_write_majority,
            has_too_few_disks: writable < up.min(N_VAL_DEFAULT.min(status.replicas.into()) / 2 + 1),
            causes: health.impaired.iter().map(ToString::to_string).collect(),
            partitions: status.partitions,
            without_majority: BTreeSet::from_iter(registers.unavailable.iter().chain(&registers.lost)).len(),
            has_lost_data: !cluster.operator().lost_ranges().is_empty(),
            is_forked: cluster.operator().fork().is_some(),
            has_lost_voters: warnings::majority_lost(cluster).is_some(),
            ..Self::default()
        };

        let down = status.members.iter().filter(|member| member.state == MemberState::Down);
        let down: BTreeSet<NodeId> = down.map(|member| member.node).collect();
        // A copy of a large ring is too costly for every status of a healthy cluster.
        if !down.is_empty() || health.degraded > 0 {
            let n_vals = n_vals();
            for slots in cluster.ring().map(|ring| ring.partitions).unwrap_or_default() {
                let are_up = Vec::from_iter(
                    slots.iter().map(|slot| slot.phase != Phase::Fill && !down.contains(&slot.owner)),
                );
                observed.count_partition(&are_up, &n_vals);
            }
        }
        observed
    }

    /// Counts a partition, given whether the owner of each of its slots is up.
    fn count_partition(&mut self, are_up: &[bool], n_vals: &BTreeSet<u8>) {
        let up = |n_val: usize| are_up.iter().take(n_val).filter(|is_up| **is_up).count();
        let is_uncovered = |n_val: usize| up(n_val) < n_val.min(are_up.len()).div_ceil(2);

        self.uncovered += usize::from(is_uncovered(N_VAL_DEFAULT));
        self.ownerless += usize::from(up(N_VAL_DEFAULT) == 0);
        for n_val in n_vals.iter().filter(|n_val| is_uncovered(usize::from(**n_val))) {
            *self.uncovered_by_n_val.entry(*n_val).or_default() += 1;
        }
    }

    fn sloppy_quorums(&self) -> Impairment {
        if self.has_too_few_disks {
            return Some((Degraded, "writes fail, because too few nodes can store them".to_owned()));
        }

        let (state, cause) = self.coverage()?;
        if state == Degraded {
            return Some((state, cause));
        }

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
            0 => self.uncovered_by_n_val.first_key_value().map(|(n_val, uncovered)| {
                let cause =
                    format!("{} too few owners up for buckets with n_val={n_val}", self.have(*uncovered));
                (Degraded, format!("{cause}, so their listings, searches and jobs fail, and some reads"))
            }),
            uncovered => Some((Unavailable, format!("{} too few owners up", self.have(uncovered)))),
        }
    }

    fn majorities(&self) -> Impairment {
        if self.without_majority == 0 && self.without_write_majority > 0 {
            return Some((
                Degraded,
                format!("{} no majority for writes", self.have(self.without_write_majority)),
            ));
        }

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

    fn with_causes(&self, effect: String) -> String {
        match self.causes.len() {
            0 => effect,
            1..=CAUSES_MAX => format!("{effect}: {}", self.causes.join(", ")),
            count => {
                format!("{effect}: {}, and {} more", self.causes[..CAUSES_MAX].join(", "), count - CAUSES_MAX)
            }
        }
    }

    /// Returns the start of a sentence about some of the partitions.
    fn have(&self, count: usize) -> String {
        format!("{count} of {} partitions {}", self.partitions, if count == 1 { "has" } else { "have" })
    }
}

/// The most members that a reason names.
const CAUSES_MAX: usize = 4;
/// The `n_val` of a bucket that sets none, if the cluster has that many replicas.
const N_VAL_DEFAULT: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ring in which `+` is a slot whose owner is up, and `-` one whose owner is down.
    fn ring(partitions: &[&str]) -> Observed {
        let mut observed = Observed { partitions: partitions.len(), ..Observed::default() };
        for slots in partitions {
            let are_up = Vec::from_iter(slots.bytes().map(|slot| slot == b'+'));
            observed.count_partition(&are_up, &BTreeSet::from([3]));
        }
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
    fn one_owner_down_degrades_buckets_with_one_replica() {
        let mut observed = Observed { partitions: 2, ..Observed::default() };
        for are_up in [[false, true, true], [true, false, true]] {
            observed.count_partition(&are_up, &BTreeSet::from([1, 2, 3]));
        }

        let (state, reason) = observed.sloppy_quorums().unwrap();
        assert_eq!(state, Degraded);
        assert!(
            reason.starts_with("1 of 2 partitions has too few owners up for buckets with n_val=1"),
            "{reason}"
        );
        assert_eq!(observed.coverage(), Some((Degraded, reason)));
    }

    #[test]
    fn consistent_keys_are_unavailable_only_if_no_partition_has_a_majority() {
        let of = |without_majority| {
            state(Observed { partitions: 8, without_majority, ..Observed::default() }.majorities())
        };
        assert_eq!([0, 7, 8].map(of), [Available, Degraded, Unavailable]);
    }
}
