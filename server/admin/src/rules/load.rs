//! Diagnostic rules for load imbalance and hot keys. Findings name no key, since they need only `rondel.view`.

use super::{Finding, Severity::Warning};
use crate::api::{
    status::{NodeStatus, Status},
    vitals::{LoadShares, ReplicaLoad},
};
use indicatif::HumanCount;

/// A node is overloaded above this multiple of its share.
const SHARE_MAX: f64 = 2.0;
/// Below this many operations a second, imbalance does no harm.
const BUSY_PER_S: f64 = 1_000.0;
/// A key or partition with this share of a node's operations explains its load.
const HOT_SHARE: f64 = 0.25;

const WRITE_HOT: &str = "find the key with `rondel top --keys`, and shard it: spread its writes over several keys, and \
    merge them when reading";
const READ_HOT: &str = "find the key with `rondel top --keys`; raise `n_val` of its bucket and read with `r=1`, \
    or cache it in the application";
const HOT_PARTITION: &str = "find it with `rondel top --partitions`, and split the ring with `rondel cluster \
    partitions`; no split divides a group of a bucket type with `placement=bucket` or `placement=prefix`";
const NO_HOT_SPOT: &str = "spread the clients over all nodes, since a node prefers its own replicas for reads; `rondel \
    top` shows the requests that each node coordinates";

pub(super) fn findings(status: &Status, speaking: &[&NodeStatus]) -> Vec<Finding> {
    let loads: Vec<(&NodeStatus, ReplicaLoad, f64)> = speaking
        .iter()
        .filter_map(|node| {
            let load = node.vitals.as_ref()?.lately.replica_load?;
            // Slots are assigned in proportion to capacity.
            let slots = status.members.iter().find(|member| member.id == node.id)?.slots;
            (slots > 0).then_some((*node, load, slots as f64))
        })
        .collect();
    let total_per_s: f64 = loads.iter().map(|(_, load, _)| load.mean_per_s).sum();
    let total_slots: f64 = loads.iter().map(|(.., slots)| slots).sum();
    let imbalanced = loads.iter().filter_map(|(node, load, slots)| {
        let share_per_s = total_per_s * slots / total_slots;
        let is_overloaded = load.lowest_per_s > (SHARE_MAX * share_per_s).max(BUSY_PER_S);
        is_overloaded.then(|| imbalance(node, load.mean_per_s / share_per_s))
    });
    imbalanced
        .chain(
            speaking
                .iter()
                .flat_map(|node| [refusals(node), shedding(node), memory_shortage(node)])
                .flatten(),
        )
        .collect()
}

fn shedding(node: &NodeStatus) -> Option<Finding> {
    let refused = Some(node.vitals.as_ref()?.lately.shed_requests).filter(|refused| *refused > 0)?;
    let finding = Finding::new(
        (Warning, "overloaded"),
        format!(
            "{} refused {} requests as overloaded in the last five minutes",
            node.name,
            HumanCount(refused)
        ),
        "Its requests have piled up. Refusing the excess keeps the others fast.",
        "send fewer requests at once, raise the CPU limit of its container, or add nodes; `rondel log slow` shows what the requests wait for",
    );
    Some(finding.about(&node.name))
}

pub(super) const MEMORY_REMEDY: &str =
    "send fewer requests for large values at once, allow them a longer timeout, or give the node more memory";

fn memory_shortage(node: &NodeStatus) -> Option<Finding> {
    let refused = Some(node.vitals.as_ref()?.lately.memory_refusals).filter(|refused| *refused > 0)?;
    let finding = Finding::new(
        (Warning, "memory-short"),
        format!("{} had no memory for {} requests in the last five minutes", node.name, HumanCount(refused)),
        "Requests for values of over 128 KiB take turns, so that the node stays within its memory. These waited too long.",
        MEMORY_REMEDY,
    );
    Some(finding.about(&node.name))
}

fn imbalance(node: &NodeStatus, times: f64) -> Finding {
    let (why, remedy) = cause(node);
    let what = format!("{} has carried {times:.1} times its share of the load for five minutes", node.name);
    Finding::new((Warning, "load-imbalance"), what, why, remedy).about(&node.name)
}

fn cause(node: &NodeStatus) -> (String, &'static str) {
    let LoadShares { key_reads, key_writes, partition } = shares(node);
    let gets = |what: &str, share: f64| format!("{what} gets {:.0} % of its operations.", share * 100.0);
    match key_reads + key_writes {
        key if key >= HOT_SHARE && key_writes > key_reads => (gets("One write-hot key", key), WRITE_HOT),
        key if key >= HOT_SHARE => (gets("One read-hot key", key), READ_HOT),
        _ if partition >= HOT_SHARE => (gets("One partition", partition), HOT_PARTITION),
        _ => ("No single key or partition explains it.".into(), NO_HOT_SPOT),
    }
}

fn refusals(node: &NodeStatus) -> Option<Finding> {
    let refused = Some(node.vitals.as_ref()?.lately.hot_key_refusals).filter(|refused| *refused > 0)?;
    let LoadShares { key_reads, key_writes, .. } = shares(node);
    let finding = Finding::new(
        (Warning, "hot-key"),
        format!(
            "{} refused {} requests for hot keys in the last five minutes",
            node.name,
            HumanCount(refused)
        ),
        "Requests for one key filled over a quarter of a worker's queue. Refusing them protects the other keys.",
        if key_reads > key_writes { READ_HOT } else { WRITE_HOT },
    );
    Some(finding.about(&node.name))
}

fn shares(node: &NodeStatus) -> LoadShares {
    node.vitals.as_ref().and_then(|vitals| vitals.hottest).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{status::tests::sample, vitals::Vitals};

    /// Evaluates the rules for four nodes, of which three have 10 slots and 1,000 operations a second.
    fn found(slots: u64, (mean_per_s, lowest_per_s): (f64, f64), mut busy: Vitals) -> Vec<Finding> {
        let (mut status, mut usual) = (sample(), Vitals::default());
        usual.lately.replica_load = Some(ReplicaLoad { mean_per_s: 1_000.0, lowest_per_s: 1_000.0 });
        busy.lately.replica_load = Some(ReplicaLoad { mean_per_s, lowest_per_s });
        let template = std::mem::take(&mut status.members).remove(0);
        let mut nodes = Vec::new();
        for (name, slots, vitals) in
            [("a", slots, &busy), ("b", 10, &usual), ("c", 10, &usual), ("d", 10, &usual)]
        {
            let (mut member, mut node) = (template.clone(), status.node.clone());
            (member.id, member.slots) = (name.into(), slots);
            (node.id, node.name, node.vitals) = (name.into(), name.into(), Some(vitals.clone()));
            status.members.push(member);
            nodes.push(node);
        }
        findings(&status, &nodes.iter().collect::<Vec<_>>())
    }

    #[test]
    fn only_a_lasting_excess_over_the_capacity_weighted_share_is_reported() {
        let [finding] = &found(10, (9_000.0, 7_000.0), Vitals::default())[..] else { panic!() };
        assert_eq!(finding.what, "a has carried 3.0 times its share of the load for five minutes");
        assert_eq!(found(10, (9_000.0, 5_000.0), Vitals::default()), [], "the load has dropped in between");
        assert_eq!(found(90, (9_000.0, 9_000.0), Vitals::default()), [], "the node has the capacity");
        assert_eq!(found(1, (900.0, 900.0), Vitals::default()), [], "the node is not busy");
    }

    #[test]
    fn the_remedy_depends_on_what_is_hot() {
        for (key_reads, key_writes, partition, remedy) in [
            (0.1, 0.5, 0.7, WRITE_HOT),
            (0.5, 0.1, 0.7, READ_HOT),
            (0.01, 0.0, 0.7, HOT_PARTITION),
            (0.01, 0.0, 0.1, NO_HOT_SPOT),
        ] {
            let vitals = Vitals {
                hottest: Some(LoadShares { key_reads, key_writes, partition }),
                ..Vitals::default()
            };
            assert_eq!(found(10, (9_000.0, 7_000.0), vitals)[0].remedy, remedy);
        }
    }

    #[test]
    fn a_node_that_sheds_load_is_reported() {
        let mut vitals = Vitals::default();
        vitals.lately.shed_requests = 1_200;
        let [finding] = &found(10, (1_000.0, 1_000.0), vitals)[..] else { panic!() };
        assert_eq!(finding.what, "a refused 1,200 requests as overloaded in the last five minutes");
    }

    #[test]
    fn a_node_that_lacks_the_memory_for_large_values_is_reported() {
        let mut vitals = Vitals::default();
        vitals.lately.memory_refusals = 12;
        let [finding] = &found(10, (1_000.0, 1_000.0), vitals)[..] else { panic!() };
        assert_eq!(finding.what, "a had no memory for 12 requests in the last five minutes");
    }

    #[test]
    fn refusals_for_a_hot_key_are_reported_even_under_even_load() {
        let mut vitals = Vitals::default();
        vitals.lately.hot_key_refusals = 1_200;
        let [finding] = &found(10, (1_000.0, 1_000.0), vitals)[..] else { panic!() };
        assert_eq!((&*finding.rule, finding.node.as_deref()), ("hot-key", Some("a")));
    }
}
