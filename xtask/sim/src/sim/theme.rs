//! Themes: combinations of faults that are harmless alone and rarely drawn together, with a workload that exposes them.
//! Half of all seeds have a theme.

use super::plan::{Mix, Plan, small};
use rondel_core::{
    env::Rng,
    store::EarlierFormat,
    testing::{
        CrashMode, Spoil,
        nemesis::{Fault, FaultKind},
    },
};
use std::time::Duration;

/// Adds a theme to what a seed has drawn, or none.
pub(super) fn add(plan: &mut Plan, rng: &mut Rng) {
    let (theme, happens): (_, fn(&mut Plan, &mut Rng)) = match rng.below(13) {
        0 | 1 => ("a node stands alone again and again", secluded),
        2 => ("the power goes while disks are slow", slow_and_dark),
        3 | 4 => ("one slow node does not hear another", deaf),
        5 => ("items rot", items_rotting),
        6 => ("files of the store are lost", files_lost),
        _ => return,
    };
    plan.theme = theme;
    happens(plan, rng);
    plan.schedule.0.sort_by_key(|fault| fault.at);
}

/// A node with many dedicated clients is isolated repeatedly, and hands off its hints in between. It owns few of those
/// keys, since the cluster is larger than N. No other fault hinders the handoff.
fn secluded(plan: &mut Plan, rng: &mut Rng) {
    plan.schedule.0.clear();
    plan.shape.nodes = plan.shape.nodes.max(5);
    plan.n_val = plan.n_val.min(3);
    plan.clients = plan.clients.max(4);
    (plan.loyalty, plan.plain) = (0.9, 0.9);
    (plan.journals, plan.journal_share) = (24, 0.7);
    plan.pause_max = plan.pause_max.min(Duration::from_millis(150));
    let node = small(rng, 2);
    let mut at = rng.below(3_000);
    while at < 46_000 {
        // Marking all peers as down takes some seconds, and hinted handoff some more.
        let alone = 10_000 + rng.below(3_000);
        plan.schedule.0.push(fault(at, alone, FaultKind::Isolate { node }));
        at += alone + 7_000 + rng.below(2_000);
    }
}

/// All disks are slow, and all nodes lose power during syncs, which discards unsynced writes.
fn slow_and_dark(plan: &mut Plan, rng: &mut Rng) {
    plan.few_durable = 0.7;
    plan.mix.blind = plan.mix.blind.max(0.4);
    plan.pause_max = plan.pause_max.min(Duration::from_millis(100));
    for time in 0..4 {
        let at = time * 14_000 + rng.below(3_000);
        slow_disks(plan, at, 9_000, 150 + small(rng, 300));
        let mode = CrashMode::ALL[rng.index(CrashMode::ALL.len())];
        plan.schedule.0.push(fault(at + 2_000 + rng.below(6_000), 500, FaultKind::Blackout { mode }));
    }
}

/// One of three nodes has a slow disk and receives nothing from the first. The first node's writes reach it through the
/// third, which lags while more are written. Nothing else repairs an omission, since no key is read or stays hot for
/// long.
fn deaf(plan: &mut Plan, rng: &mut Rng) {
    alone(plan);
    plan.heat_lasts = Duration::from_secs(2);
    (plan.heat, plan.plain, plan.journals) = (0.9, 0.9, 0);
    (plan.loyalty, plan.homes) = (0.8, 1);
    plan.mix = Mix { modify: 0.05, blind: 0.9, delete: 0.0 };
    plan.pause_max = plan.pause_max.min(Duration::from_millis(100));
    for time in 0..3 {
        let (at, lasts) = (time * 19_000 + 500, 14_000 + rng.below(4_000));
        let to = 1 + small(rng, 2);
        plan.schedule.0.push(fault(at, lasts, FaultKind::OneWay { from: 0, to }));
        let slow = FaultKind::Slow { node: to, factor: 500 + small(rng, 1_000) };
        plan.schedule.0.push(fault(at, lasts, slow));
    }
}

/// Three nodes read from their disks, and items become corrupt on one. Every node owns every key, so any single replica
/// has all writes that all owners acknowledged, whatever is corrupt elsewhere.
fn items_rotting(plan: &mut Plan, rng: &mut Rng) {
    alone(plan);
    (plan.cache_bytes, plan.page_cache_bytes, plan.backlog_bytes) = (0, 0, 256 << 10);
    // Only an uncompressed file has single corrupt rows. The runs with `--combined` and `--strong` corrupt compressed blocks.
    plan.store_options.earlier_format = Some(EarlierFormat::Plain);
    // Keep values in the data files, where the corruption is injected.
    plan.value_bytes_min = usize::MAX;
    plan.one_for_all = 0.6;
    let node = small(rng, 3);
    let rot = |at| fault(at, 100, FaultKind::RotItems { node, items: 8 });
    plan.schedule.0.extend((1..12).map(|time| rot(time * 4_500 + rng.below(3_000))));
    // Restart, so that rows exist on disk but not in memory.
    plan.schedule.0.extend((1..6).map(|time| fault(time * 10_000, 300, FaultKind::Kill { node })));
}

/// One of three nodes that own all keys repeatedly loses data files or its log. It is then cut off from the nodes that
/// could rebuild it, while its clients send requests. Sometimes another node is down too.
fn files_lost(plan: &mut Plan, rng: &mut Rng) {
    alone(plan);
    (plan.backlog_bytes, plan.segment_bytes) = (256 << 10, 256 << 10);
    (plan.loyalty, plan.homes, plan.one_for_all) = (0.9, 3, 0.6);
    let node = small(rng, 3);
    for time in 0..4 {
        let at = 2_000 + time * 14_000 + rng.below(1_000);
        // Restart first: rows that are still in the log would be recovered at once.
        plan.schedule.0.push(fault(at, 300, FaultKind::Kill { node }));
        let how = Spoil::ALL[rng.index(Spoil::ALL.len())];
        let lost = match small(rng, 3) {
            2 => FaultKind::LoseLog { node },
            file => FaultKind::LoseFile { node, file, how },
        };
        plan.schedule.0.push(fault(at + 1_000, 300, lost));
        // A starting node waits some seconds for its peers before it serves without them.
        plan.schedule.0.push(fault(at + 1_200, 10_000, FaultKind::Isolate { node }));
        if rng.chance(0.3) {
            let other = (node + 1 + small(rng, 2)) % 3;
            plan.schedule.0.push(fault(at + rng.below(12_000), 2_000, FaultKind::Kill { node: other }));
        }
    }
}

/// Makes the cluster small, so that every node owns every key, and removes all faults but the theme's.
fn alone(plan: &mut Plan) {
    (plan.shape.nodes, plan.n_val) = (3, 3);
    plan.shape.replicas = plan.shape.replicas.max(3);
    plan.schedule.0.clear();
}

fn slow_disks(plan: &mut Plan, at_ms: u64, lasts_ms: u64, factor: u32) {
    let slow = |node| fault(at_ms, lasts_ms, FaultKind::Slow { node, factor });
    plan.schedule.0.extend((0..plan.shape.nodes).map(slow));
}

fn fault(at_ms: u64, lasts_ms: u64, kind: FaultKind) -> Fault {
    Fault { at: Duration::from_millis(at_ms), lasts: Duration::from_millis(lasts_ms), kind }
}
