//! Tests of the three state machines together.

use super::*;
use crate::ring::{Bits, Partition};
use rondel_ring::missed::discovery::ROUNDS;

fn now() -> Instant {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { crate::env::Env::production().now() })
}

fn arcs(partition: u16) -> Arcs {
    Arcs::of(Partition::at(partition, Bits::DEFAULT).unwrap())
}

const NOTHING: Option<HintReport> =
    Some(HintReport { arcs: Arcs::NONE, shared: Arcs::NONE, is_writing: false, up_for: None });
const WRITING: Option<HintReport> = Some(HintReport { is_writing: true, ..NOTHING.unwrap() });

fn hears(missed: &MissedWrites, answers: [Option<HintReport>; 2]) {
    let round = missed.round().expect("there is something to ask");
    missed.heard(round, &(1..).map(NodeId).zip(answers).collect(), &[], now());
}

#[test]
fn discovery_ends_after_two_complete_rounds() {
    let now = now();
    let missed = MissedWrites::new(now, true);
    let is_unsure = || missed.lacks(arcs(0), now).is_some_and(|lack| lack.is_unsure);
    assert!(!is_unsure() && missed.round().is_none());
    missed.doubt(now);
    for answers in [[NOTHING, None], [NOTHING, NOTHING], [NOTHING, WRITING], [NOTHING, NOTHING]] {
        hears(&missed, answers);
        assert!(is_unsure());
    }
    let asked_before = missed.round().unwrap();
    missed.doubt(now);
    for _ in 0..3 {
        missed.heard(asked_before, &BTreeMap::from([(NodeId(1), NOTHING)]), &[], now);
    }
    assert!(is_unsure(), "they were asked before the last doubt");
    hears(&missed, [NOTHING, NOTHING]);
    hears(&missed, [NOTHING, NOTHING]);
    assert!(!is_unsure() && missed.round().is_none());
}

#[test]
fn a_doubt_about_some_ranges_spares_the_others_until_a_member_reports_an_absence() {
    let now = now();
    let missed = MissedWrites::new(now, true);
    let unsure = || [3, 5].map(|at| missed.lacks(arcs(at), now).is_some_and(|lack| lack.is_unsure));
    let hears = |keeps| {
        let mut round = missed.round().unwrap();
        round.is_partial = true;
        missed.heard(round, &BTreeMap::from([(NodeId(1), keeps)]), &[], now);
    };
    missed.doubt_in(arcs(5), now);
    assert_eq!(unsure(), [false, true]);
    [NOTHING, NOTHING].into_iter().for_each(hears);
    missed.doubt_in(arcs(3), now);
    assert_eq!(unsure(), [true, false]);
    hears(Some(HintReport { up_for: Some(Duration::ZERO), ..NOTHING.unwrap() }));
    assert_eq!((unsure(), missed.round().unwrap().scope), ([true, true], Arcs::ALL));
}

/// Reads are unaffected, since an acknowledged write is on more than one node.
#[test]
fn a_peer_restart_affects_listings_until_the_next_comparison() {
    let now = now();
    let missed = MissedWrites::new(now, true);
    assert!(missed.to_compare().is_none());
    missed.has_ended(arcs(3));
    assert!(missed.lacks(arcs(3), now).is_none() && missed.uncompared().is_empty());
    assert!(unreached(&missed).overlaps(arcs(3)) && !unreached(&missed).overlaps(arcs(5)));
    let before = missed.to_compare().unwrap();
    missed.has_ended(arcs(5));
    missed.compared(before, Arcs::NONE);
    assert!(unreached(&missed).overlaps(arcs(3)), "another one has ended since");
    missed.compared(missed.to_compare().unwrap(), arcs(5));
    assert!(!unreached(&missed).overlaps(arcs(3)) && unreached(&missed).overlaps(arcs(5)));
    missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
    assert!(missed.to_compare().is_none());
}

#[test]
fn hints_count_until_their_holder_reports_none() {
    let now = now();
    let missed = MissedWrites::new(now, false);
    let keeps = |partition| Some(HintReport { arcs: arcs(partition), ..NOTHING.unwrap() });
    hears(&missed, [keeps(3), NOTHING]);
    hears(&missed, [keeps(3), keeps(5)]);
    missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
    let keepers = |partition| missed.lacks(arcs(partition), now).map(|lack| lack.keepers);
    assert_eq!([keepers(3), keepers(5), keepers(4)], [Some(vec![NodeId(1)]), Some(vec![NodeId(2)]), None]);
    hears(&missed, [NOTHING, None]);
    assert_eq!([keepers(3), keepers(5)], [None, Some(vec![NodeId(2)])]);
    missed.set_members(&[NodeId(1)]);
    assert_eq!(keepers(5), None);
}

#[test]
fn hints_for_this_node_alone_are_told_from_shared_ones() {
    let now = now();
    let missed = MissedWrites::new(now, true);
    missed.doubt(now);
    let mut both = arcs(3);
    both.add(arcs(5));
    let keeps = HintReport { arcs: both, shared: arcs(5), ..NOTHING.unwrap() };
    hears(&missed, [Some(keeps), NOTHING]);
    hears(&missed, [Some(keeps), NOTHING]);
    let is_alone = |partition| missed.lacks(arcs(partition), now).map(|lack| lack.is_alone);
    assert_eq!([3, 5, 7].map(is_alone), [Some(true), Some(false), None]);
    hears(&missed, [Some(keeps), Some(HintReport { shared: arcs(3), ..keeps })]);
    assert_eq!([3, 5].map(is_alone), [Some(false); 2]);
}

#[test]
fn a_node_that_was_marked_down_needs_a_comparison_after_discovery() {
    let began = now();
    let missed = MissedWrites::new(began, true);
    let is_uncompared = |partition| missed.lacks(arcs(partition), began).is_some_and(|it| it.is_uncompared);
    let hears = |up_for, seconds| {
        let answers = BTreeMap::from([(NodeId(1), Some(HintReport { up_for, ..NOTHING.unwrap() }))]);
        missed.heard(missed.round().unwrap(), &answers, &[], began + Duration::from_secs(seconds));
    };
    missed.doubt(began);
    hears(Some(Duration::from_secs(11)), 10);
    assert!(!is_uncompared(0), "that was before");
    hears(Some(Duration::from_secs(3)), 10);
    assert!(is_uncompared(0));
    let before = missed.to_compare().expect("the doubt is over");
    missed.doubt(began);
    assert!(missed.to_compare().is_none(), "others may still write without it");
    hears(Some(Duration::from_secs(3)), 20);
    missed.compared(before, Arcs::NONE);
    assert!(is_uncompared(0), "it was away again since");
    hears(None, 20);
    missed.compared(missed.to_compare().unwrap(), arcs(3));
    assert_eq!([is_uncompared(0), is_uncompared(3)], [false, true]);
    missed.compared(missed.to_compare().unwrap(), Arcs::NONE);
    assert!(missed.to_compare().is_none() && missed.lacks(arcs(3), began).is_none());
    missed.note_lost_hint_holder();
    assert!(is_uncompared(0) && missed.to_compare().is_some(), "there is no doubt");
}

#[test]
fn two_members_that_are_down_may_hide_a_write_from_an_owner_that_was_away() {
    let now = now();
    let down = |node, may_keep_hints| DownMember { node: NodeId(node), since: Some(now), may_keep_hints };
    let keepers_after = |missed: &MissedWrites, down: &[DownMember]| {
        missed.doubt(now);
        for _ in 0..ROUNDS {
            missed.heard(missed.round().unwrap(), &BTreeMap::from([(NodeId(1), NOTHING)]), down, now);
        }
        missed.to_compare().into_iter().for_each(|absence| missed.compared(absence, Arcs::NONE));
        missed.lacks(arcs(0), now).map(|lack| lack.keepers).unwrap_or_default()
    };
    let restarted = || MissedWrites::new(now, false);
    let both = [down(2, true), down(3, false)];
    assert_eq!(keepers_after(&restarted(), &both), [NodeId(2)]);
    assert_eq!(keepers_after(&restarted(), &[down(2, false), down(3, false)]), []);
    assert_eq!(keepers_after(&MissedWrites::new(now, true), &both), []);
    let settled = restarted();
    assert_eq!(keepers_after(&settled, &both[..1]), []);
    assert_eq!(keepers_after(&settled, &both), [], "it was compared with the second copy in time");
}

#[test]
fn a_stalled_node_is_possibly_stale_before_its_next_tick() {
    let start = now();
    let missed = MissedWrites::new(start, true);
    missed.tick(start);
    assert_eq!(missed.lacks(arcs(0), start + STALL_THRESHOLD / 2), None);
    let later = start + STALL_THRESHOLD;
    assert!(missed.lacks(arcs(0), later).unwrap().is_unsure);
    missed.tick(later);
    assert!(missed.lacks(arcs(0), later).unwrap().is_unsure, "until it has asked");
}

fn unreached(missed: &MissedWrites) -> Arcs {
    missed.known.lock().comparisons.after_peer_restart.ranges
}
