//! Rebuild: fetches from the other owners the rows that this node's store has lost.
//!
//! For each lost range ([`Gap`]), the node scans every other owner of the affected partitions once, and merges the rows
//! durably. A scan counts only if it began after the loss was known, while no node held hints for that owner there. A
//! write that was acknowledged by more stores than were lost is on one of these owners, so the range is then complete.
//! The rebuild waits for owners that are down. A range with keys that no owner has stays lost, and is reported
//! until an operator accepts the loss ([`evidence`]).
//!
//! Rows that this node held as a fallback are lost, as with a lost disk (docs/internals/replication.md, fault model).
//!
//! Single corrupt rows are repaired in the same way. Whichever replica arrives first, the row counts as complete only after
//! every other owner has been queried, because the first may be a newer write that has never seen the corrupt one.

mod evidence;
pub mod slice;

use crate::{
    anti_entropy::compare::{Part, Source},
    consensus::PropertySet,
    dispatch::Shared,
    handoff::{
        hinted::look_again,
        transfer::{Transfer, TransferKind},
    },
    reindex,
    reply::{Failure, FailureCode, ReplyTo},
    request::missed::{self, HintReports},
    ring::{Occupant, Partition},
    store::{Gap, RowKey, StoreError, row::Row, until_durable},
    topology::Topology,
    vnode::{
        Storage,
        marks::REPORT_LIFETIME,
        service::{ErasedService, items_table},
    },
    worker_names,
};
use evidence::Scans;
use futures_util::{StreamExt, stream};
use rondel_proto::id::{Epoch, NodeId, Position};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

/// Polling interval for lost ranges, and for owners that were down.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The fewest lost ranges that are fetched, and recorded as rebuilt, in one batch.
const GAPS_AT_ONCE: usize = 16;
/// A data file has 128 ranges, so this makes a batch a 64th of the ring: one scan for each partition of a default ring.
const GAPS_AT_ONCE_PER_FILE: usize = 2;
/// Timeout for rewriting one row.
const ABSORB_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum corrupt rows queued while an owner is down. A full queue takes no more from the store.
const DAMAGED_MAX: usize = 4096;
/// Corrupt rows repaired concurrently. Each repair waits for disks.
const REPAIRED_AT_ONCE: usize = 64;

/// The corrupt rows that await repair. The store reports a row once per scrub, so the queue must outlive a panic.
pub type RepairQueue = Arc<Mutex<VecDeque<RowKey>>>;

/// Rebuilds lost ranges and corrupt rows for the lifetime of the node.
pub async fn run(shared: Arc<Shared>, catalog: watch::Receiver<Arc<Vec<PropertySet>>>, queue: RepairQueue) {
    let worker = shared.env.worker(worker_names::REBUILD);
    let mut refill = Refill {
        shared,
        catalog,
        walked: BTreeMap::new(),
        known: BTreeSet::new(),
        lost: BTreeSet::new(),
        since: Epoch(0),
        damaged: queue.lock_owned().await,
    };

    // A panic may have cut this wait short in an earlier run.
    if !refill.damaged.is_empty() {
        refill.outlast_feed_reports().await;
    }

    loop {
        if let Some(topology) = refill.shared.topology() {
            if refill.shared.durable.has_gaps() {
                worker.watch(refill.pass(&topology)).await;
            }
            if worker.watch(refill.repair(&topology)).await {
                continue;
            }
        }
        refill.shared.env.sleep_to_tick(LOOK_EVERY).await;
    }
}

struct Refill {
    shared: Arc<Shared>,
    /// The property sets of all services.
    catalog: watch::Receiver<Arc<Vec<PropertySet>>>,
    /// Completed scans, by the first position of their piece. Bounded by the lost ranges and their owners.
    walked: BTreeMap<(Gap, Position), Scans>,
    /// The ranges whose registers have been marked as lost.
    known: BTreeSet<Gap>,
    /// The ranges with keys that no owner has.
    lost: BTreeSet<Gap>,
    /// The epoch for which `walked` is valid.
    since: Epoch,
    /// Rows that are corrupt on disk.
    damaged: OwnedMutexGuard<VecDeque<RowKey>>,
}

/// The intersection of a lost range with a partition in which this node owns a slot.
struct Piece {
    partition: Partition,
    first: Position,
    last: Position,
    own_slots: u16,
    others: Vec<Occupant>,
}

impl Refill {
    /// Tries once to rebuild each lost range, from the owners that are up.
    async fn pass(&mut self, topology: &Arc<Topology>) {
        if self.since != topology.epoch {
            self.walked.clear();
            self.since = topology.epoch;
        }

        // Registers are marked first, so that they do not read as absent if an operator accepts the loss.
        let gaps: BTreeSet<Gap> = self.shared.durable.gaps().into_iter().collect();
        let new: Vec<Gap> = gaps.difference(&self.known).copied().collect();
        if self.mark_registers(topology, &partitions_of(topology, &new)).is_err() {
            return;
        }
        if !new.is_empty() {
            self.outlast_feed_reports().await;
        }
        self.known.clone_from(&gaps);
        self.walked.retain(|(gap, _), _| gaps.contains(gap));
        self.lost.retain(|gap| gaps.contains(gap));

        let Some(n_vals) = self.n_vals(topology) else { return };
        let mut filled = Vec::new();
        // Queried after the loss: any earlier acknowledged write that an owner lacks has a hint by now.
        let kept = match missed::ask_all(&self.shared, topology).await {
            Ok(kept) => kept,
            Err(failure) => {
                let error = format_args!("a member has not reported its hints: {failure}");
                return self.shared.env.worker(worker_names::REBUILD).report_error(&error);
            }
        };
        let batch_len = GAPS_AT_ONCE.max(GAPS_AT_ONCE_PER_FILE * self.shared.durable.files());
        for batch in Vec::from_iter(gaps).chunks(batch_len) {
            self.scan_owners(topology, &kept, batch).await;
            for gap in batch.iter().copied() {
                // Surviving rows that no other owner has sent may have lost their index entries.
                if self.is_scanned(topology, gap)
                    && self.is_complete(topology, &n_vals, gap).await
                    && reindex::restore_entries(&self.shared, gap.first, gap.last).await.is_ok()
                {
                    filled.push(gap);
                }
            }
            if filled.len() >= GAPS_AT_ONCE {
                self.note(topology, &mut filled).await;
            }
        }
        self.note(topology, &mut filled).await;
        self.report_losses();
        if !self.shared.durable.has_gaps() {
            tracing::info!("the rows of a lost data file have been rebuilt from other replicas");
        }
    }

    async fn note(&mut self, topology: &Topology, filled: &mut Vec<Gap>) {
        if filled.is_empty() {
            return;
        }
        let partitions = partitions_of(topology, filled);
        if self.mark_registers(topology, &partitions).is_err() {
            return;
        }
        if filled.iter().any(|gap| self.shared.master.marks().invalidate(gap.first, gap.last).is_err()) {
            return;
        }
        let services = self.shared.master.services.iter();
        let services = services.filter(|of| of.storage == Storage::Durable && !of.is_former());
        let again =
            services.flat_map(|of| partitions.iter().map(|partition| look_again(of.code, *partition)));
        let Ok(noted) = self.shared.durable.apply(again.collect()) else { return };
        if until_durable(&*self.shared.durable, noted).await.is_err() {
            return;
        }
        // This must come first: once the range is rebuilt, this node serves index queries for it.
        filled.iter().for_each(|gap| reindex::doubt(&self.shared, gap.first, gap.last));
        // A stopped store reports its failure elsewhere. A range that it has not recorded is rebuilt again.
        let _ = self.shared.durable.fill(filled.clone()).await;
        self.walked.retain(|(gap, _), _| !filled.contains(gap));
        filled.clear();
        self.shared.peers.gossip_due.notify_one();
    }

    /// Waits until no feed counts a report of the lost rows. A version that such a read delivers is then on the other
    /// owners, where the rebuild finds it.
    async fn outlast_feed_reports(&self) {
        if !self.shared.master.marks().all().is_empty() {
            self.shared.env.sleep(REPORT_LIFETIME).await;
        }
    }

    /// Registers are rebuilt separately, so that their loss of a majority does not hold up other services.
    fn mark_registers(&self, topology: &Topology, partitions: &[Partition]) -> Result<(), StoreError> {
        match self.shared.may_hold_registers(topology) {
            true => self.shared.master.acceptors().mark_gaps(partitions),
            false => Ok(()),
        }
    }

    /// Returns the durable services with the replication factors of their items, once the store knows them.
    fn n_vals(&self, topology: &Topology) -> Option<BTreeMap<usize, Vec<u8>>> {
        let mut n_vals = BTreeMap::new();
        for service in self.shared.master.mergeable(topology) {
            let of = &self.shared.master.services[service];
            if of.storage == Storage::Durable {
                let is_declaration = |set: &&PropertySet| {
                    let namespace = set.name.split_once('/').map(|(namespace, _)| namespace);
                    !set.is_removed() && of.n_vals_declared_by.is_some_and(|by| namespace == Some(by))
                };
                let mut factors = BTreeSet::from_iter(self.shared.durable.n_vals(items_table(of.code))?);
                factors.extend(self.catalog.borrow().iter().filter(is_declaration).map(|set| set.n_val));
                n_vals.insert(service, factors.into_iter().collect());
            }
        }
        Some(n_vals)
    }

    /// Returns whether the scanned owners had all keys that this node has lost in a range.
    async fn is_complete(
        &mut self,
        topology: &Topology,
        n_vals: &BTreeMap<usize, Vec<u8>>,
        gap: Gap,
    ) -> bool {
        for piece in pieces(topology, gap) {
            let scans = self.walked.entry((gap, piece.first)).or_default();
            // A source that has lost the same keys proves nothing. Trusting it would turn lost keys into absent ones.
            let loss = n_vals.iter().find_map(|(service, n_vals)| {
                let table = items_table(self.shared.master.services[*service].code);
                Some((
                    *service,
                    evidence::first_loss(&*self.shared.durable, topology, &piece, (table, n_vals), scans)?,
                ))
            });
            let Some((service, keys)) = loss else {
                continue;
            };

            // An owner may have repaired the key, or accepted its loss, since it was scanned.
            let has_lost = |lost: &[Range<RowKey>]| lost.iter().any(|it| it.contains(&keys.start));
            let probe =
                Piece { first: keys.start.position, last: keys.start.position, others: Vec::new(), ..piece };
            for of in &piece.others {
                let mut lost = Vec::new();
                if scans.get(of).is_some_and(|lost| has_lost(lost))
                    && probe.fetch(&self.shared, topology, *of, service, &mut lost).await.is_ok()
                    && !has_lost(&lost)
                {
                    scans.remove(of);
                }
            }
            if scans.len() == piece.others.len() {
                self.lost.insert(gap);
            }
            return false;
        }
        self.lost.remove(&gap);
        true
    }

    /// Publishes the ranges that no owner has, with adjacent ones joined.
    fn report_losses(&self) {
        let lost: Vec<&Gap> = self.lost.iter().collect();
        let runs = lost.chunk_by(|a, b| a.last.0.checked_add(1) == Some(b.first.0));
        let ranges: Vec<_> = runs.map(|run| run[0].first..=run[run.len() - 1].last).collect();

        self.shared.metrics.lost_ranges.set(ranges.len() as f64);
        let before = self.shared.handoff.lost_ranges.send_replace(ranges.clone());
        if before.is_empty() && !ranges.is_empty() {
            tracing::error!(
                ?ranges,
                "data is lost: no owner has all rows of these ranges; run `rondel doctor`"
            );
        }
    }

    /// Fetches lost ranges from those of their other owners that have not been scanned yet.
    ///
    /// Adjacent pieces of a partition share a scan. A store has thousands of ranges, and even an empty scan costs a round
    /// trip for each service.
    async fn scan_owners(&mut self, topology: &Topology, kept: &HintReports, gaps: &[Gap]) {
        let with_pieces = |gap: &Gap| std::iter::repeat(*gap).zip(pieces(topology, *gap));
        let all: Vec<(Gap, Piece)> = gaps.iter().flat_map(with_pieces).collect();
        let owners: BTreeSet<Occupant> = all.iter().flat_map(|(_, piece)| &piece.others).copied().collect();

        for owner in owners {
            let is_due = |(gap, piece): &&(Gap, Piece)| {
                piece.others.contains(&owner) && !self.has_scan(*gap, piece, owner)
            };
            let due: Vec<&(Gap, Piece)> = all.iter().filter(is_due).collect();
            let runs: Vec<_> = due.chunk_by(|(_, piece), (_, next)| piece.is_followed_by(next)).collect();

            for run in runs {
                let joined = Piece { last: run[run.len() - 1].1.last, others: Vec::new(), ..run[0].1 };
                let scanned = match kept.is_owed(owner.node, joined.partition, &[self.shared.me]) {
                    true => Err(Failure::because(
                        FailureCode::NotReady,
                        "hints for it wait elsewhere, or it is down",
                    )),
                    false => self.walk_all(topology, &joined, owner).await,
                };

                let scanned = scanned
                    .map_err(|failure| format!("cannot scan {}: {failure}", topology.name_of(owner.node)));
                self.shared.env.worker(worker_names::REBUILD).report(&scanned);
                let Ok(lost) = scanned else { continue };
                for (gap, piece) in run {
                    self.walked.entry((*gap, piece.first)).or_default().insert(owner, lost.clone());
                }
            }
        }
    }

    /// Whether all other owners of a lost range have been scanned.
    fn is_scanned(&self, topology: &Topology, gap: Gap) -> bool {
        let has_all_scans =
            |piece: &Piece| piece.others.iter().all(|owner| self.has_scan(gap, piece, *owner));
        pieces(topology, gap).iter().all(has_all_scans)
    }

    fn has_scan(&self, gap: Gap, piece: &Piece, owner: Occupant) -> bool {
        self.walked.get(&(gap, piece.first)).is_some_and(|scans| scans.contains_key(&owner))
    }

    /// Repairs a batch of corrupt rows from the other owners. Returns whether any was repaired.
    async fn repair(&mut self, topology: &Arc<Topology>) -> bool {
        if self.damaged.len() < DAMAGED_MAX {
            let found = self.shared.durable.found_damaged();
            if !found.is_empty() {
                self.damaged.extend(found);
                self.outlast_feed_reports().await;
            }
        }

        // The batch waits at the back of the queue. After a panic its rows are still there, and others go first.
        let some: Vec<RowKey> = self.damaged.iter().take(REPAIRED_AT_ONCE).cloned().collect();
        let waiting = self.damaged.len() - some.len();
        self.damaged.rotate_left(some.len());

        let this = &*self;
        let repairs = some.into_iter().map(|at| async move { (this.repair_row(topology, &at).await, at) });
        let repaired: Vec<_> = stream::iter(repairs).buffer_unordered(REPAIRED_AT_ONCE).collect().await;

        self.damaged.truncate(waiting);
        let mut any = false;
        for (outcome, at) in repaired {
            match outcome {
                Ok(is_whole) => any |= is_whole,
                Err(_) => self.damaged.push_back(at),
            }
        }
        any
    }

    /// Returns whether the corrupt row is now repaired. Fails if an owner could not be queried.
    async fn repair_row(&self, topology: &Arc<Topology>, at: &RowKey) -> Result<bool, Failure> {
        let repaired_entry = reindex::repair_entry(&self.shared, at).await;
        let mut is_whole = repaired_entry
            .map_err(|error| Failure::because(FailureCode::StoreFailed, error))?
            || self.rewrite(topology, at, false).await;
        let is_register =
            self.service_of(at).is_some_and(|it| self.shared.master.services[it].holds_registers());
        if !is_whole && is_register {
            self.shared.registers.repairs.note_corrupt(at.clone());
        } else if !is_whole {
            self.bring_row(topology, at).await?;
            is_whole = self.rewrite(topology, at, true).await;
        }
        if is_whole {
            self.shared.durable.note_repaired();
            reindex::doubt(&self.shared, at.position, at.position);
        }
        Ok(is_whole)
    }

    /// Rewrites a row from an intact version in memory, which hides the corruption from reads. With `asked_all`, a
    /// partial row becomes complete.
    async fn rewrite(&self, topology: &Arc<Topology>, at: &RowKey, asked_all: bool) -> bool {
        let Some(service) = self.service_of(at) else { return self.is_sound(at).await };
        let (reply, answer) = ReplyTo::channel();
        let deadline = self.shared.env.now() + ABSORB_DEADLINE;
        self.shared.master.rewrite(
            service,
            topology.partition(at.position),
            at.clone(),
            asked_all,
            deadline,
            reply,
        );
        answer.was_done().await
    }

    /// Returns the service whose item table holds the row. Rows held as a fallback are repaired during hinted handoff.
    fn service_of(&self, at: &RowKey) -> Option<usize> {
        let of = |service: &ErasedService| {
            service.storage == Storage::Durable && items_table(service.code) == at.table
        };
        self.shared.master.services.iter().position(of).map(|service| self.shared.in_use(service))
    }

    /// Fetches the rows at a row's position from every other owner that is up. Fails if any owner fails.
    async fn bring_row(&self, topology: &Arc<Topology>, at: &RowKey) -> Result<(), Failure> {
        let Some(service) = self.service_of(at) else { return Ok(()) };
        let Some(piece) = piece(topology, at.position, at.position) else { return Ok(()) };
        let mut outcome = Ok(());
        for of in &piece.others {
            outcome = outcome.and(piece.fetch(&self.shared, topology, *of, service, &mut Vec::new()).await);
        }
        outcome
    }

    async fn is_sound(&self, at: &RowKey) -> bool {
        let read = self.shared.durable.read(vec![at.clone()]).await;
        let row = read.ok().and_then(|mut rows| rows.pop().flatten());
        row.is_some_and(|row| Row::is_sound(at, &row))
    }

    /// Fetches an owner's rows of a piece, for all durable services. Returns the keys that it could not supply.
    async fn walk_all(
        &self,
        topology: &Topology,
        piece: &Piece,
        of: Occupant,
    ) -> Result<Vec<Range<RowKey>>, Failure> {
        let mut lost = Vec::new();
        for service in self.shared.master.mergeable(topology) {
            if self.shared.master.services[service].storage == Storage::Durable {
                piece.fetch(&self.shared, topology, of, service, &mut lost).await?;
            }
        }
        Ok(lost)
    }
}

impl Piece {
    /// Fetches an owner's rows of one service, and adds the keys that it could not supply to `lost`.
    async fn fetch(
        &self,
        shared: &Arc<Shared>,
        topology: &Topology,
        of: Occupant,
        service: usize,
        lost: &mut Vec<Range<RowKey>>,
    ) -> Result<(), Failure> {
        if !shared.reach(shared.master.services[service].code).up(of.node) {
            return Err(Failure::because(FailureCode::NotReady, "it is down"));
        }
        self.transfer(shared, topology, of, service).run_noting_losses(lost).await.map(drop)
    }

    fn is_followed_by(&self, next: &Self) -> bool {
        self.partition == next.partition && self.last.0.checked_add(1) == Some(next.first.0)
    }

    fn lowest_slot(&self) -> u8 {
        u8::try_from(self.own_slots.trailing_zeros()).unwrap_or(u8::MAX)
    }

    fn transfer<'a>(
        &self,
        shared: &'a Arc<Shared>,
        topology: &'a Topology,
        of: Occupant,
        service: usize,
    ) -> Transfer<'a> {
        let Self { partition, first, last, own_slots, .. } = *self;
        let slot = self.lowest_slot();
        let (from, part) = (Source::owner(topology, partition, of), Part { service, partition, slot });
        Transfer { shared, topology, from, part, first, last, own_slots, why: TransferKind::Refill }
    }
}

/// Fetches the rows at one position from the other owners except `but`, whose row there is corrupt.
pub(super) async fn bring(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    position: Position,
    but: NodeId,
) -> Result<(), Failure> {
    let Some(piece) = piece(topology, position, position) else { return Ok(()) };
    for of in piece.others.iter().filter(|of| of.node != but) {
        piece.transfer(shared, topology, *of, service).run().await?;
    }
    Ok(())
}

fn partitions_of(topology: &Topology, gaps: &[Gap]) -> Vec<Partition> {
    let overlaps = |partition: &Partition| {
        gaps.iter().any(|gap| gap.first <= partition.last() && partition.first() <= gap.last)
    };
    topology.placement().iter().map(|(partition, _)| partition).filter(overlaps).collect()
}

/// Splits a lost range by partition, and keeps the pieces in which this node owns a slot.
fn pieces(topology: &Topology, gap: Gap) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut next = Some(gap.first);
    while let Some(first) = next.filter(|first| *first <= gap.last) {
        let last = topology.partition(first).last().min(gap.last);
        next = last.0.checked_add(1).map(Position);
        pieces.extend(piece(topology, first, last));
    }
    pieces
}

/// Returns the piece for a range within one partition, if this node owns a slot there.
fn piece(topology: &Topology, first: Position, last: Position) -> Option<Piece> {
    let (partition, me) = (topology.partition(first), topology.me());
    let slots = topology.slots(partition);
    let own_slots = slots.written_slots(me, usize::from(topology.replicas()));
    let mut others: Vec<Occupant> =
        slots.slots.iter().flat_map(|entry| entry.write_set()).filter(|of| *of != me).collect();
    others.sort_unstable();
    others.dedup();
    (own_slots != 0).then_some(Piece { partition, first, last, own_slots, others })
}
