//! An exhaustive model of incremental backups for one key.
//!
//! Two stores take writes, deletes and each other's versions in any order. They go down, collect tombstones, and are rolled
//! back. Backups take cursors, list and read in separate steps. After each backup, its chain must have what the stores that
//! were up throughout had at its start. Each rule is needed: without it, the search finds a chain that lacks a change.
//!
//! It omits fallbacks and moving slots, which the combined simulation has.

use rustc_hash::FxHashSet;
use std::collections::VecDeque;

const STORES: usize = 2;
const BACKUPS_MAX: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    CursorBeforeListing,
    AnyStoreLists,
    AbsenceIsRecorded,
    CollectionRefusesCursor,
    RollbackRefusesCursor,
    ReturnRepeatsListing,
    ReturnRepeatsScan,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct ModelStore {
    /// 0 for no row. A later version supersedes an earlier one.
    version: u8,
    stamp: u8,
    number: u8,
    /// The highest stamp of a collected tombstone.
    collected: u8,
    incarnation: u8,
    is_down: bool,
}

type Cursor = Option<(u8, u8)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RunningBackup {
    cursors: [Cursor; STORES],
    was_absent: [bool; STORES],
    versions_at_start: [u8; STORES],
    since: [Cursor; STORES],
    /// The results of the listing.
    has_scanned: bool,
    must_read: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    stores: [ModelStore; STORES],
    writes: u8,
    writes_max: u8,
    /// Whether stores may forget: by collection, and by one rollback.
    may_forget: bool,
    /// A bit for each version that is a delete.
    tombstones: u8,
    /// The version that all stores have collected, and that an absent row stands for.
    forgotten: u8,
    has_rolled_back: bool,
    backups: u8,
    cursors: [Cursor; STORES],
    /// The stores that were absent from the last backup, and the cursors of the last backup without any.
    absent: [bool; STORES],
    before_absence: [Cursor; STORES],
    saved: u8,
    running: Option<RunningBackup>,
    is_wrong: bool,
}

impl ModelStore {
    fn store(&mut self, version: u8) {
        if !self.is_down && version > self.version {
            self.version = version;
            self.stamp = self.number;
        }
    }

    fn take_cursor(&mut self) -> Cursor {
        self.number += u8::from(!self.is_down);
        (!self.is_down).then_some((self.incarnation, self.number))
    }
}

impl World {
    fn successors(&self, holds: &dyn Fn(Rule) -> bool) -> Vec<Self> {
        let mut next = Vec::new();
        let mut step = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };

        for (index, store) in self.stores.iter().enumerate() {
            let other = self.stores[1 - index];
            let may_write = self.writes < self.writes_max && !store.is_down;
            for is_delete in
                [false, true].into_iter().filter(|is_delete| may_write && (self.may_forget || !is_delete))
            {
                step(&|world| {
                    world.writes += 1;
                    world.tombstones |= u8::from(is_delete) << world.writes;
                    world.stores[index].store(world.writes);
                });
            }
            if !other.is_down {
                step(&|world| world.stores[index].store(other.version));
                step(&|world| {
                    world.stores[index].is_down ^= true;
                    world.running.iter_mut().for_each(|running| running.was_absent[index] = true);
                });
            }
            if self.may_forget && !self.has_rolled_back && self.running.is_none() {
                step(&|world| {
                    world.stores[index] =
                        ModelStore { incarnation: 1, is_down: store.is_down, ..ModelStore::default() };
                    world.has_rolled_back = true;
                });
            }
        }

        let version = self.stores[0].version;
        if self.tombstones >> version & 1 == 1
            && self.stores.iter().all(|it| it.version == version && !it.is_down)
        {
            step(&|world| {
                world.forgotten = version;
                for store in &mut world.stores {
                    *store = ModelStore {
                        version: 0,
                        stamp: 0,
                        collected: store.collected.max(store.stamp),
                        ..*store
                    };
                }
            });
        }
        if self.backups < BACKUPS_MAX {
            step(&|world| world.advance_backup(holds));
        }
        next
    }

    fn advance_backup(&mut self, holds: &dyn Fn(Rule) -> bool) {
        let Some(mut running) = self.running.take() else {
            let versions_at_start = self.stores.map(|store| store.version.max(self.forgotten));
            let was_absent = self.stores.map(|store| store.is_down);
            let cursors = self.stores.each_mut().map(ModelStore::take_cursor);
            let has_returned = (0..STORES).any(|index| self.absent[index] && !was_absent[index]);
            let since = if has_returned && holds(Rule::ReturnRepeatsListing) {
                self.before_absence
            } else {
                self.cursors
            };
            self.running = Some(RunningBackup {
                cursors,
                was_absent,
                versions_at_start,
                since,
                has_scanned: false,
                must_read: None,
            });
            return;
        };

        let up = || self.stores.iter().zip(running.since).filter(|(store, _)| !store.is_down);
        let Some(must_read) = running.must_read else {
            let asked = up().take(if holds(Rule::AnyStoreLists) { STORES } else { 1 });
            let refuses = |(store, cursor): (&ModelStore, Cursor)| {
                cursor.is_none_or(|(incarnation, number)| {
                    holds(Rule::CollectionRefusesCursor) && store.collected >= number
                        || holds(Rule::RollbackRefusesCursor) && store.incarnation != incarnation
                })
            };
            let lists = |(store, cursor): (&ModelStore, Cursor)| {
                cursor.is_some_and(|(_, number)| store.stamp >= number)
            };
            running.has_scanned = asked.clone().any(refuses);
            running.must_read = Some(running.has_scanned || asked.clone().any(lists));
            self.running = Some(running);
            return;
        };

        if must_read {
            self.saved = up().map(|(store, _)| store.version).fold(self.forgotten, u8::max);
        }
        if !holds(Rule::CursorBeforeListing) {
            running.cursors = self.stores.each_mut().map(ModelStore::take_cursor);
        }
        for index in 0..STORES {
            self.absent[index] = running.was_absent[index] && holds(Rule::AbsenceIsRecorded);
            if !self.absent[index] {
                self.cursors[index] = running.cursors[index].or(self.cursors[index]);
            }
        }
        if !self.absent.contains(&true) {
            self.before_absence = self.cursors;
        } else if running.has_scanned && holds(Rule::ReturnRepeatsScan) {
            self.before_absence = [None; STORES];
        }

        let present = (0..STORES).filter(|index| !running.was_absent[*index]);
        self.is_wrong =
            present.map(|index| running.versions_at_start[index]).any(|version| version > self.saved);
        self.backups += 1;
    }
}

fn finds_a_wrong_chain(starts: &[World], holds: &dyn Fn(Rule) -> bool) -> Option<World> {
    let mut seen = FxHashSet::default();
    let mut queue = VecDeque::from(starts.to_vec());
    while let Some(world) = queue.pop_front() {
        if world.is_wrong {
            return Some(world);
        }
        queue.extend(world.successors(holds).into_iter().filter(|next| seen.insert(next.clone())));
    }
    None
}

#[test]
fn a_chain_lacks_no_change_and_needs_every_rule() {
    let starts = [
        World { writes_max: 2, ..World::default() },
        World { writes_max: 1, may_forget: true, ..World::default() },
    ];
    assert_eq!(finds_a_wrong_chain(&starts, &|_| true), None);
    for rule in [
        Rule::CursorBeforeListing,
        Rule::AnyStoreLists,
        Rule::AbsenceIsRecorded,
        Rule::CollectionRefusesCursor,
        Rule::RollbackRefusesCursor,
        Rule::ReturnRepeatsListing,
        Rule::ReturnRepeatsScan,
    ] {
        assert!(finds_a_wrong_chain(&starts, &|other| other != rule).is_some(), "{rule:?}");
    }
}

#[test]
#[ignore = "takes a minute"]
fn a_chain_lacks_no_change_of_two_writes_and_forgetful_stores() {
    assert_eq!(
        finds_a_wrong_chain(&[World { writes_max: 2, may_forget: true, ..World::default() }], &|_| true),
        None
    );
}
