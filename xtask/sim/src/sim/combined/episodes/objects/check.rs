//! The invariants of a run, as pure functions of the clients' history and the nodes' final state.
//!
//! A write supersedes the values that were read with its context, and transitively what those superseded. If it has no
//! context or is a delete, it also supersedes the tombstones that it finds. So each set of siblings accounts for a
//! known set of writes ([`Story::told_by`]), and every acknowledged write must be accounted for.

use super::Watch;
use crate::sim::{
    history::{Key, Operation, OperationKind, Outcome, SiblingId, WriteId, ids},
    plan::Plan,
    run::Violation,
};
use rondel_core::testing::nemesis::{Fault, FaultKind};
use rondel_kv::Context;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// The role in which a node stores a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeptAs {
    Owned,
    Stray,
    Hint,
    /// The row is corrupt, or only its former existence is known.
    Unreadable,
}

/// A row of a node at the end.
#[derive(Debug, Clone)]
pub(crate) struct FinalRow {
    pub(crate) node: u32,
    pub(crate) key: Key,
    pub(crate) kept: KeptAs,
    pub(crate) siblings: Vec<SiblingId>,
    pub(crate) context: Option<Context>,
}

/// All that is known of a run.
pub(crate) struct Evidence<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) operations: &'a [Operation],
    pub(crate) owners: &'a BTreeMap<Key, BTreeSet<u32>>,
    pub(crate) watch: &'a Watch,
    /// The nodes that remain out of service.
    pub(crate) out: &'a [u32],
    /// The stored rows once the cluster was idle, before any read.
    pub(crate) handed_over: &'a [FinalRow],
    /// The stored rows after every key was read.
    pub(crate) rows: &'a [FinalRow],
}

/// Every check.
pub(crate) fn all(evidence: &Evidence<'_>) -> Vec<Violation> {
    let story = Story::of(evidence.operations);
    let checks: [fn(&Evidence<'_>, &Story<'_>) -> Vec<Violation>; 10] = [
        no_answer_is_wrong,
        nothing_is_invented,
        dots_are_unique,
        quorums_are_honest,
        quorums_overlap,
        hints_come_home,
        owners_are_equal,
        nothing_is_lost,
        siblings_are_maximal,
        nothing_comes_back,
    ];
    checks.iter().flat_map(|check| check(evidence, &story)).collect()
}

/// The writes of a run and what each of them supersedes.
struct Story<'a> {
    writes: BTreeMap<WriteId, Write<'a>>,
}

struct Write<'a> {
    key: Key,
    deletes: bool,
    context: &'a [SiblingId],
    copies: u8,
    owners: u8,
    began: Duration,
    /// When the write was first acknowledged, and when that attempt began.
    acknowledged: Option<Duration>,
    tried: Duration,
    /// Whether the write may have been applied.
    possible: bool,
}

impl Write<'_> {
    /// Whether it replaces this tombstone without having seen it, if its coordinator has it.
    fn may_replace(&self, tombstone: &Self) -> bool {
        let later = self.acknowledged.is_none_or(|at| at > tombstone.began);
        (self.deletes || self.context.is_empty()) && later
    }
}

impl<'a> Story<'a> {
    fn of(operations: &'a [Operation]) -> Self {
        let mut writes: BTreeMap<WriteId, Write<'a>> = BTreeMap::new();
        for operation in operations {
            let OperationKind::Write { id, deletes, context, copies, owners, .. } = &operation.what else {
                continue;
            };
            let write = writes.entry(*id).or_insert(Write {
                key: operation.key,
                deletes: *deletes,
                context,
                copies: *copies,
                owners: *owners,
                began: operation.began,
                acknowledged: None,
                tried: operation.began,
                possible: false,
            });
            write.possible |= !matches!(operation.outcome, Outcome::NotDone(_));
            write.began = write.began.min(operation.began);
            if operation.is_done() && write.acknowledged.is_none() {
                write.acknowledged = Some(operation.ended);
                write.tried = operation.began;
            }
        }
        Self { writes }
    }

    /// The writes that these siblings account for: themselves, what they had seen, and the tombstones that any of those
    /// may have found. A replaced tombstone includes everything that it had deleted.
    fn told_by(&self, siblings: &[SiblingId]) -> BTreeSet<WriteId> {
        let mut told = self.seen_by(ids(siblings));
        let Some(key) = siblings.first().and_then(|seen| self.writes.get(&seen.write)).map(|write| write.key)
        else {
            return told;
        };
        let is_there = |seen: &SiblingId| siblings.iter().any(|sibling| sibling.dot == seen.dot);
        let tombstones = self.writes.iter().filter(|(_, write)| {
            write.key == key && write.deletes && write.possible && !write.context.iter().any(is_there)
        });
        let mut tombstones: Vec<_> = tombstones.collect();
        loop {
            let before = told.len();
            tombstones.retain(|(id, tombstone)| {
                let replaced = !told.contains(id)
                    && told
                        .iter()
                        .filter_map(|id| self.writes.get(id))
                        .any(|write| write.may_replace(tombstone));
                if replaced {
                    told.extend(self.seen_by([**id]));
                }
                !replaced
            });
            if told.len() == before {
                return told;
            }
        }
    }

    /// The key's possible tombstones and all that they superseded. Garbage collection may have removed these.
    fn gone_from(&self, key: Key) -> BTreeSet<WriteId> {
        let tombstones =
            self.writes.iter().filter(|(_, write)| write.key == key && write.deletes && write.possible);
        self.seen_by(tombstones.map(|(id, _)| *id))
    }

    /// The given writes, plus all writes that their causal contexts supersede.
    fn seen_by(&self, writes: impl IntoIterator<Item = WriteId>) -> BTreeSet<WriteId> {
        let mut told = BTreeSet::new();
        let mut open: Vec<WriteId> = writes.into_iter().collect();
        while let Some(id) = open.pop() {
            if told.insert(id) {
                let context = self.writes.get(&id).map_or(&[][..], |write| write.context);
                open.extend(context.iter().map(|seen| seen.write));
            }
        }
        told
    }

    /// Every dot that these writes have superseded.
    fn superseded_by(&self, writes: impl IntoIterator<Item = WriteId>) -> BTreeSet<&'a str> {
        let told = self.seen_by(writes);
        let contexts = told.iter().filter_map(|id| self.writes.get(id)).flat_map(|write| write.context);
        contexts.map(|seen| seen.dot.as_str()).collect()
    }
}

fn no_answer_is_wrong(evidence: &Evidence<'_>, _: &Story<'_>) -> Vec<Violation> {
    let wrong = evidence.operations.iter().filter(|operation| matches!(operation.outcome, Outcome::Wrong(_)));
    wrong.map(|operation| Violation(format!("nobody may be answered this: {operation}"))).collect()
}

/// Every value read was written earlier, under that key, by a request that may have been applied.
fn nothing_is_invented(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut see = |key: Key, seen: &[SiblingId], by: Duration, whence: &dyn fmt::Display| {
        for SiblingId { write: id, .. } in seen {
            let problem = match story.writes.get(id) {
                None => Some("nobody wrote it"),
                Some(write) if write.key != key => Some("it was written to another key"),
                Some(write) if write.began > by => Some("it was written only later"),
                Some(write) if !write.possible => Some("its writer was told that nothing was done"),
                Some(_) => None,
            };
            if let Some(problem) = problem {
                violations.push(Violation(format!("write {id} is found, but {problem}: {whence}")));
            }
        }
    };
    for operation in evidence.operations {
        see(operation.key, operation.seen().unwrap_or_default(), operation.ended, operation);
    }
    for row in evidence.rows {
        let whence = format!("key {} at node {} at the end", row.key, row.node);
        see(row.key, &row.siblings, Duration::MAX, &whence);
    }
    violations
}

/// A dot identifies the same write on every node and at all times.
fn dots_are_unique(evidence: &Evidence<'_>, _: &Story<'_>) -> Vec<Violation> {
    let mut writes: BTreeMap<(Key, &str), WriteId> = BTreeMap::new();
    let answers =
        evidence.operations.iter().map(|operation| (operation.key, operation.seen().unwrap_or_default()));
    let kept = evidence.rows.iter().map(|row| (row.key, row.siblings.as_slice()));
    let mut violations = Vec::new();
    for (key, seen) in answers.chain(kept) {
        for SiblingId { write, dot } in seen {
            let first = *writes.entry((key, dot)).or_insert(*write);
            if first != *write {
                let text = format!("dot {dot} was issued twice on key {key}: for writes {first} and {write}");
                violations.push(Violation(text));
            }
        }
    }
    violations.dedup();
    violations
}

/// A request that required a number of owners succeeded only if that many were ready and reachable while it ran.
fn quorums_are_honest(evidence: &Evidence<'_>, _: &Story<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    if !evidence.plan.changes.is_empty() {
        // Only the final placement is known.
        return violations;
    }
    let destroyed = evidence.plan.schedule.destroys();
    for operation in evidence.operations.iter().filter(|operation| operation.is_done()) {
        let claimed = match operation.what {
            OperationKind::Write { owners, .. } | OperationKind::Read { owners } => usize::from(owners),
        };
        let Some(owners) = evidence.owners.get(&operation.key) else { continue };
        let served = served_within(evidence.watch, operation.began, operation.ended);
        // A clone of a node has another address.
        let heard = |owner: &&u32| operation.reached.contains(owner) || destroyed.contains(owner);
        let possible = served.intersection(owners).filter(heard).count();
        if claimed > possible && !evidence.watch.is_empty() {
            let text = format!(
                "{claimed} owners are claimed to have answered while at most {possible} of {owners:?} could: \
                 {operation}"
            );
            violations.push(Violation(text));
        }
    }
    violations
}

/// Readiness is sampled, so a change may be recorded this late.
const MARGIN: Duration = Duration::from_millis(20);

/// The nodes that were ready at some point of an interval, extended by the margin.
fn served_within(watch: &Watch, from: Duration, to: Duration) -> BTreeSet<u32> {
    let (from, to) = (from.saturating_sub(MARGIN), to + MARGIN);
    let ends = watch.iter().skip(1).map(|(at, _)| *at).chain([Duration::MAX]);
    let spans = watch.iter().zip(ends).filter(|((began, _), ended)| *began <= to && *ended >= from);
    spans.flat_map(|((_, serving), _)| serving.iter().copied()).collect()
}

/// Whether a node was ready throughout an interval, extended by the margin.
fn served_throughout(watch: &Watch, node: u32, from: Duration, to: Duration) -> bool {
    let ends = watch.iter().skip(1).map(|(at, _)| *at).chain([Duration::MAX]);
    let within = |began, ended| began <= to + MARGIN && ended >= from.saturating_sub(MARGIN);
    let mut spans = watch.iter().zip(ends).filter(|((began, _), ended)| within(*began, *ended));
    spans.all(|((_, serving), _)| serving.contains(&node))
}

/// Quorum intersection: a read reflects an acknowledged write if the two together involved more than N owners.
fn quorums_overlap(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let Some(destroyed) = overlooked(evidence.plan) else { return Vec::new() };
    let mut violations = Vec::new();
    for read in evidence.operations {
        let (OperationKind::Read { owners }, Some(seen)) = (&read.what, read.seen()) else { continue };
        let enough = (evidence.plan.n_val + 1).saturating_sub(*owners).max(destroyed);
        let mut told = None;
        let before = story.writes.iter().filter(|(_, write)| {
            write.key == read.key
                && *owners > 0
                && write.owners >= enough
                && write.acknowledged.is_some_and(|at| at < read.began)
        });
        for (id, write) in before {
            let may_be_gone = || evidence.plan.reaps() && story.gone_from(read.key).contains(id);
            if !told.get_or_insert_with(|| story.told_by(seen)).contains(id) && !may_be_gone() {
                violations.push(Violation(format!(
                    "write {id} was acknowledged by {} owners, but {owners} of them miss it: {read}",
                    write.owners
                )));
            }
        }
    }
    violations
}

/// How many owners must have acknowledged a write so that the plan's disk faults cannot hide it. `None` if no number
/// suffices.
///
/// An item that is corrupt or lost on one node exists on another, and is never reported as not found. If every node
/// owns every key, each replica has all writes that all owners acknowledged, so a rebuilt replica has them too.
fn overlooked(plan: &Plan) -> Option<u8> {
    let destroying = || plan.schedule.0.iter().filter(|fault| fault.kind.destroys().is_some());
    let is_of_items =
        |fault: &Fault| matches!(fault.kind, FaultKind::RotItems { .. } | FaultKind::LoseFile { .. });
    let only_items = destroying().all(is_of_items);
    match destroying().next() {
        None => Some(0),
        Some(_) if only_items && all_own_all(plan) => Some(plan.n_val),
        Some(_) => None,
    }
}

fn all_own_all(plan: &Plan) -> bool {
    plan.shape.nodes == u32::from(plan.n_val) && plan.changes.is_empty()
}

/// This long after its acknowledgement, a hint exists for every owner that lacks a write.
const REST: Duration = Duration::from_secs(10);

/// Once the cluster is idle, every owner has every acknowledged write without read repair, directly or by hinted
/// handoff. Writes whose coordinator may have been stopped midway are exempt.
fn hints_come_home(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    if !evidence.plan.schedule.destroys().is_empty() || evidence.handed_over.is_empty() {
        return violations;
    }
    // A paused coordinator resumes later.
    let pauses =
        evidence.plan.schedule.0.iter().filter(|fault| matches!(fault.kind, FaultKind::Pause { .. }));
    let rest = REST + pauses.map(|fault| fault.lasts).sum::<Duration>();
    let mut held: BTreeMap<(Key, u32), BTreeSet<WriteId>> = BTreeMap::new();
    for row in evidence.handed_over.iter().filter(|row| row.kept == KeptAs::Owned) {
        held.insert((row.key, row.node), story.told_by(&row.siblings));
    }
    for (id, write) in &story.writes {
        let Some(at) = write.acknowledged else { continue };
        // The contacted node may have forwarded the write to another coordinator.
        let through = |node| served_throughout(evidence.watch, node, write.tried, at + rest);
        if !(0..evidence.plan.shape.nodes).all(through) {
            continue;
        }
        for owner in evidence.owners.get(&write.key).into_iter().flatten() {
            let is_held = held.get(&(write.key, *owner)).is_some_and(|held| held.contains(id));
            let may_be_gone = || evidence.plan.reaps() && story.gone_from(write.key).contains(id);
            if !is_held && !may_be_gone() {
                let key = write.key;
                violations.push(Violation(format!(
                    "write {id} of key {key} was acknowledged, and has not come to node {owner}, though all is at rest"
                )));
            }
        }
    }
    violations
}

/// The owners that differ, or can't read their rows, or lack them.
pub(crate) fn unequal(
    rows: &[FinalRow],
    owners: &BTreeMap<Key, BTreeSet<u32>>,
    out: &[u32],
) -> BTreeMap<Key, String> {
    let mut unequal = BTreeMap::new();
    let mut by_key: BTreeMap<Key, Vec<&FinalRow>> = BTreeMap::new();
    for row in rows {
        match row.kept {
            KeptAs::Owned => by_key.entry(row.key).or_default().push(row),
            KeptAs::Unreadable => {
                unequal.insert(row.key, format!("node {} can't read its row", row.node));
            }
            KeptAs::Stray | KeptAs::Hint => (),
        }
    }
    for (key, rows) in by_key {
        let expected = owners.get(&key).into_iter().flatten().filter(|owner| !out.contains(owner)).count();
        let meaning = |row: &FinalRow| (row.siblings.clone(), row.context.clone());
        let differs = rows.iter().any(|row| {
            let ((siblings, context), (others, other)) = (meaning(row), meaning(rows[0]));
            siblings != others || !same(context.as_ref(), other.as_ref())
        });
        if differs || rows.len() != expected {
            let held = rows.iter().map(|row| format!("node {}: {:?}", row.node, ids(&row.siblings)));
            unequal.insert(key, format!("{expected} owners: {}", held.collect::<Vec<_>>().join(", ")));
        }
    }
    unequal
}

fn same(one: Option<&Context>, other: Option<&Context>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.has_seen_the_same(other),
        (one, other) => one.is_none() && other.is_none(),
    }
}

fn owners_are_equal(evidence: &Evidence<'_>, _: &Story<'_>) -> Vec<Violation> {
    let unequal = unequal(evidence.rows, evidence.owners, evidence.out);
    let violation = |(key, how)| Violation(format!("the owners of key {key} differ after healing: {how}"));
    unequal.into_iter().map(violation).collect()
}

/// The siblings of each key at the end, wherever they are kept.
fn finally(evidence: &Evidence<'_>) -> BTreeMap<Key, Vec<SiblingId>> {
    let mut siblings: BTreeMap<Key, BTreeSet<SiblingId>> = BTreeMap::new();
    for row in evidence.rows {
        siblings.entry(row.key).or_default().extend(row.siblings.iter().cloned());
    }
    siblings.into_iter().map(|(key, seen)| (key, seen.into_iter().collect())).collect()
}

/// Every acknowledged write survives or is superseded, unless more stores were destroyed than it had required replicas.
fn nothing_is_lost(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let destroyed = evidence.plan.schedule.destroys().len();
    let finally = finally(evidence);
    let mut told: BTreeMap<Key, BTreeSet<WriteId>> = BTreeMap::new();
    let mut violations = Vec::new();
    for (id, write) in story.writes.iter().filter(|(_, write)| write.acknowledged.is_some()) {
        if usize::from(write.copies) <= destroyed {
            continue;
        }
        let siblings = finally.get(&write.key).map_or(&[][..], Vec::as_slice);
        // Check each row separately: a stale replica does not show what the others have replaced since.
        let told = told.entry(write.key).or_insert_with(|| {
            let rows = evidence.rows.iter().filter(|row| row.key == write.key);
            let mut told: BTreeSet<_> = rows.flat_map(|row| story.told_by(&row.siblings)).collect();
            if evidence.plan.reaps() {
                told.extend(story.gone_from(write.key));
            }
            told
        });
        if !told.contains(id) {
            violations.push(Violation(format!(
                "write {id} of key {} was acknowledged and is lost: what is left there is {:?}",
                write.key,
                ids(siblings)
            )));
        }
    }
    violations
}

/// No value that an acknowledged delete had seen is resurrected, even after its tombstone is collected. Deletes with
/// fewer required replicas than destroyed stores are exempt.
fn nothing_comes_back(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let destroyed = evidence.plan.schedule.destroys().len();
    let is_sure = |write: &&Write<'_>| {
        write.deletes && write.acknowledged.is_some() && usize::from(write.copies) > destroyed
    };
    let seen = story.writes.values().filter(is_sure).flat_map(|write| write.context);
    let deleted: BTreeSet<&str> = seen.map(|seen| seen.dot.as_str()).collect();
    let mut violations = Vec::new();
    for row in evidence.rows.iter().filter(|row| row.kept == KeptAs::Owned) {
        for sibling in row.siblings.iter().filter(|sibling| deleted.contains(sibling.dot.as_str())) {
            violations.push(Violation(format!(
                "write {} of key {} was deleted, and is back at node {}",
                sibling.write, row.key, row.node
            )));
        }
    }
    violations
}

/// No remaining sibling is superseded by another.
fn siblings_are_maximal(evidence: &Evidence<'_>, story: &Story<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for row in evidence.rows.iter().filter(|row| row.kept == KeptAs::Owned) {
        let superseded = story.superseded_by(ids(&row.siblings));
        for sibling in row.siblings.iter().filter(|sibling| superseded.contains(sibling.dot.as_str())) {
            violations.push(Violation(format!(
                "write {} of key {} is still there at node {} beside what superseded it: {:?}",
                sibling.write,
                row.key,
                row.node,
                ids(&row.siblings)
            )));
        }
    }
    violations
}
