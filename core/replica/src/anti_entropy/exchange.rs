//! Anti-entropy exchange between the owners of a partition [Dynamo §4.7].
//!
//! Owners continuously compare a two-level hash tree, and each pulls the rows that it lacks. In identifiers, a sum is a
//! hash in that tree and a cell is a leaf.
//!
//! One message compares the root hashes of all services in all partitions that two nodes share, and a routine round visits at
//! most [`PEERS_PER_ROUND_MAX`] peers. Where the hashes differ, the leaves are compared twice, with a pause that filters out
//! writes in flight. For leaves that differ both times, the node compares rows and fetches those that it lacks. The peer does
//! the same, so both converge, and there is only one direction to get right.
//!
//! A round uses one topology throughout. After a ring split every `ver` is new, so the peers refuse the rest of it.
//!
//! Rows that the first releases wrote have no digests. The node adds them before it compares.

use super::{
    compare::{Part, Source},
    roots, split, vnodes,
};
use crate::{
    dispatch::{Outgoing, Shared},
    handoff::transfer::{Transfer, TransferKind},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{Arcs, Occupant, Partition, PartitionSlots, REPLICAS_MAX},
    store::{CellSums, Gap, RowKey, cell_of, range_of_cell, row::Share},
    table_pages::TablePages,
    topology::Topology,
    vnode::{Storage, master::core_message, service::items_table},
    worker_names,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use rondel_proto::id::{NodeId, Position, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// The most peers in a routine round: two a second at the default interval. Later rounds visit the others in turn.
pub const PEERS_PER_ROUND_MAX: usize = 20;
/// Pause between rounds after this node was unreachable, until it has compared with all other owners.
const AFTER_ABSENCE: Duration = Duration::from_secs(2);
/// Upper bound of the interval; in effect, never.
const EVERY_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
const LONG_INTERVAL: Duration = Duration::from_hours(1);
/// Pause between the two leaf comparisons, in which writes in flight arrive.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// Request timeout.
const DEADLINE: Duration = Duration::from_secs(10);
/// Rows rewritten concurrently. Each such group waits for the disk.
const WRITTEN_AT_ONCE: usize = 256;
/// Rounds in which hashes may differ without a missing row before they are recomputed.
const IDLE_ROUNDS_MAX: u32 = 2;
const SLICE_ROWS_MAX: usize = 1024;
const SLICE_BYTES_MAX: usize = 1 << 20;

/// Request kinds: the hashes of whole partitions, or of one partition's leaves.
const ROOTS: u8 = 0;
const CELLS: u8 = 1;

/// The result of comparing two owners' hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Likeness {
    Same = 0,
    Different = 1,
    /// One owner can't compare now: its slots are moving, its store has a lost range, or rows lack digests.
    Unknown = 2,
}

/// A partition of a service in which both this node and a peer own slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    with: NodeId,
    service: usize,
    partition: Partition,
    /// Both owners hold the items whose n_val is greater than this.
    above: u8,
}

impl Pair {
    fn key(&self) -> (usize, Partition, NodeId) {
        (self.service, self.partition, self.with)
    }
}

/// What a round compares.
#[derive(Debug, Clone, Copy)]
enum Scope {
    /// The peers whose turn it is.
    Routine,
    /// All peers, after an outage or on request.
    All,
    /// The partition with this index, on request.
    Partition(u16),
}

/// Runs anti-entropy rounds for the lifetime of the node.
pub async fn run(shared: Arc<Shared>) {
    let mut exchange =
        Exchange { shared: shared.clone(), idle: BTreeMap::new(), last_peer: NodeId::default() };
    let every = shared.anti_entropy.interval.min(EVERY_MAX);
    let mut first_round = None;
    loop {
        let every = if shared.handoff.missed_writes.to_compare().is_some() {
            every.min(AFTER_ABSENCE)
        } else if every >= LONG_INTERVAL {
            // Counting from the start of the process, a node that restarts daily would never reach a round.
            Duration::from_secs(every.as_secs() - shared.gc.uptime.now_ms() / 1_000 % every.as_secs())
        } else {
            every
        };
        let _ = shared.env.timeout(every, shared.anti_entropy.comparisons.asked.notified()).await;
        if let Some(topology) = shared.topology() {
            let absence = shared.handoff.missed_writes.to_compare();
            let scope = match shared.anti_entropy.comparisons.take_asked() {
                Some(Some(index)) => Scope::Partition(index),
                None if absence.is_none() => Scope::Routine,
                _ => Scope::All,
            };
            let began = shared.env.now();
            let round = exchange.round(&topology, scope);
            let compared = shared.env.worker(worker_names::ANTI_ENTROPY).watch(round).await;
            shared.anti_entropy.comparisons.note_complete(compared.iter().map(Pair::key), began);
            if let Some(absence) = absence {
                // The comparisons of vnodes outlast the round that starts them.
                first_round.take_if(|(known, _)| *known != absence);
                let (_, since) = *first_round.get_or_insert((absence, began));

                let mut ranges = uncompared(&shared, &topology, &compared);
                ranges.add(vnodes::uncompared_since(&shared, &topology, since));
                shared.handoff.missed_writes.compared(absence, ranges);
            }
        }
    }
}

/// Whether this node has fetched all rows of these services that the other owners of its stable partitions had at `since`.
pub fn has_fetched_all(shared: &Shared, topology: &Topology, services: &[usize], since: Instant) -> bool {
    let comparisons = shared.anti_entropy.comparisons.all();
    let is_complete =
        |pair: &Pair| comparisons.get(&pair.key()).is_some_and(|it| it.complete_at >= Some(since));
    pairs(topology, services).iter().all(is_complete)
}

/// Returns the ranges in which this node may not have fetched all that the live owners had at `since`, and asks for a round
/// if there are any.
pub fn uncompared_since(shared: &Shared, topology: &Topology, since: Instant) -> Arcs {
    let comparisons = shared.anti_entropy.comparisons.all();
    let is_complete =
        |pair: &Pair| comparisons.get(&pair.key()).is_some_and(|it| it.complete_at >= Some(since));
    let pairs = pairs(topology, &shared.master.mergeable(topology));

    let ranges = uncompared(shared, topology, &pairs.into_iter().filter(is_complete).collect());
    if !ranges.is_empty() {
        shared.anti_entropy.comparisons.ask(None);
    }
    ranges
}

/// Returns the ranges in which this node owns slots and has not compared with every other owner that is up.
fn uncompared(shared: &Shared, topology: &Topology, compared: &BTreeSet<Pair>) -> Arcs {
    let is_up = |pair: &Pair| shared.reach(shared.master.services[pair.service].code).up(pair.with);
    let pairs = pairs(topology, &shared.master.mergeable(topology));
    let left = pairs.iter().filter(|pair| !compared.contains(pair) && is_up(pair));
    let left: BTreeSet<Partition> = left.map(|pair| pair.partition).collect();
    let here = topology.placement().iter().filter(|(partition, _)| topology.my_slots(*partition) != 0);
    let here = here.filter(|(partition, slots)| !slots.is_stable() || left.contains(partition));
    here.fold(Arcs::NONE, |mut all, (partition, _)| {
        all.add(Arcs::of(partition));
        all
    })
}

struct Exchange {
    shared: Arc<Shared>,
    /// Consecutive rounds in which a pair's hashes differed although no row was missing here.
    idle: BTreeMap<Pair, u32>,
    /// The last peer of the latest routine round.
    last_peer: NodeId,
}

impl Exchange {
    /// Runs one round. Returns the pairs for which this node now has everything that the peer had.
    async fn round(&mut self, topology: &Arc<Topology>, scope: Scope) -> BTreeSet<Pair> {
        let services = match topology.registers() {
            Some(_) => self.shared.master.in_use(topology),
            None => self.shared.master.mergeable(topology),
        };
        let mut pairs = pairs(topology, &services);
        let mut known: BTreeSet<_> = pairs.iter().map(Pair::key).collect();
        known.extend(vnodes::start_rounds(&self.shared, topology));
        self.shared.anti_entropy.comparisons.expect(&known);
        pairs.retain(|pair| self.shared.reach(self.shared.master.services[pair.service].code).up(pair.with));
        match scope {
            Scope::Routine => {
                let peers = take_turns(pairs.iter().map(|pair| pair.with).collect(), &mut self.last_peer);
                pairs.retain(|pair| peers.contains(&pair.with));
            }
            Scope::All => {}
            Scope::Partition(index) => pairs.retain(|pair| pair.partition.index() == index),
        }
        self.idle.retain(|pair, _| known.contains(&pair.key()));
        let (mut suspects, mut compared) = (Vec::new(), BTreeSet::new());
        for of_peer in pairs.chunk_by(|a, b| a.with == b.with) {
            for (pair, likeness) in self.compare_roots(topology, of_peer).await {
                match likeness {
                    Likeness::Same => drop(compared.insert(pair)),
                    Likeness::Different => suspects.push(pair),
                    Likeness::Unknown => {}
                }
            }
        }
        let mut differing = Vec::new();
        for pair in suspects {
            if let Ok(cells) = self.compare_cells(topology, &pair).await {
                differing.push((pair, cells));
            }
        }
        if differing.iter().any(|(_, cells)| !cells.is_empty()) {
            self.shared.env.sleep(LOOK_AGAIN_AFTER).await;
        }
        let hinted = self.shared.exchanging_hints(topology);
        let mut outcome = Ok(());
        for (pair, before) in differing {
            let mut cells = Vec::new();
            if !before.is_empty() {
                let Ok(now) = self.compare_cells(topology, &pair).await else { continue };
                cells.extend(now.into_iter().filter(|cell| before.contains(cell)));
            }
            self.shared.anti_entropy.comparisons.note(pair.key(), self.shared.env.now(), cells.len());
            if cells.is_empty() {
                self.idle.remove(&pair);
                compared.insert(pair);
            } else if !hinted.contains(&pair.with) {
                match self.fetch(topology, &pair, &cells).await {
                    Ok(()) => drop(compared.insert(pair)),
                    Err(failure) => {
                        let partition = pair.partition.index();
                        outcome = Err(format!(
                            "cannot fetch partition {partition} from {}: {failure}",
                            topology.name_of(pair.with)
                        ));
                    }
                }
            }
        }

        self.shared.env.worker(worker_names::ANTI_ENTROPY).report(&outcome);
        compared
    }

    /// Compares the root hashes of all services with one peer. Pairs without a result are omitted.
    async fn compare_roots(&self, topology: &Arc<Topology>, pairs: &[Pair]) -> Vec<(Pair, Likeness)> {
        let (peer, mut asked, mut requests) = (pairs[0].with, Vec::new(), Vec::new());
        for of_service in pairs.chunk_by(|a, b| a.service == b.service) {
            let service = of_service[0].service;
            // The peer may have gone down since the round began, and a request would wait for the connect timeout.
            if !self.shared.reach(self.shared.master.services[service].code).up(peer) {
                continue;
            }
            self.digest(topology, service, of_service).await;
            let (pairs, body) = self.roots_request(topology, of_service);
            if !pairs.is_empty() {
                asked.push(pairs);
                requests.push((service, body));
            }
        }
        if requests.is_empty() {
            return Vec::new();
        }
        let deadline = self.shared.env.now() + DEADLINE;
        let answers = roots::ask(&self.shared, peer, &requests, deadline).await.unwrap_or_default();
        let mut results = Vec::new();
        for ((pairs, (service, body)), answer) in asked.into_iter().zip(requests).zip(answers) {
            let answer = match answer {
                Some(answer) => Ok(answer),
                None => self.ask(peer, service, body).await,
            };
            match answer {
                Ok(answer) => results.extend(self.read_roots(pairs, answer)),
                // The peer's release has no anti-entropy and relies on hints alone.
                Err(failure) if failure.code == FailureCode::Unsupported => {
                    results.extend(pairs.into_iter().map(|pair| (pair, Likeness::Same)));
                }
                Err(_) => {}
            }
        }
        results
    }

    /// Returns the pairs of one service that this node can compare now, and the request for their root hashes.
    fn roots_request(&self, topology: &Topology, pairs: &[Pair]) -> (Vec<Pair>, Bytes) {
        let (mut asked, mut body) = (Vec::new(), BytesMut::new());
        body.put_u8(ROOTS);
        for pair in pairs {
            let root = own_root(&self.shared, topology, pair.service, pair.partition.index(), pair.above);
            if let Some((partition, root)) = root {
                put_what(&mut body, partition, topology.ver(partition), pair.above);
                body.put_u64_le(root);
                asked.push(*pair);
            }
        }
        (asked, body.freeze())
    }

    /// Decodes the answer to [`Exchange::roots_request`], and records the pairs that are equal.
    fn read_roots(&self, asked: Vec<Pair>, answer: Bytes) -> Vec<(Pair, Likeness)> {
        self.shared.metrics.compared_partitions.increment(answer.len() as u64);
        let now = self.shared.env.now();
        let result = |(pair, likeness): (Pair, u8)| {
            if likeness == Likeness::Same as u8 {
                self.shared.anti_entropy.comparisons.note(pair.key(), now, 0);
                return Some((pair, Likeness::Same));
            }
            (likeness == Likeness::Different as u8).then_some((pair, Likeness::Different))
        };
        asked.into_iter().zip(answer).filter_map(result).collect()
    }

    /// Returns the leaves of a partition whose hashes differ from the peer's.
    async fn compare_cells(&self, topology: &Topology, pair: &Pair) -> Result<Vec<usize>, Failure> {
        let unknown = || Failure::because(FailureCode::NotReady, "its rows can't be compared now");
        let sums = own_sums(&self.shared, topology, pair.service, pair.partition.index(), pair.above);
        let (partition, sums) = sums.ok_or_else(unknown)?;
        let mut body = BytesMut::with_capacity(16 + 8 * sums.len());
        body.put_u8(CELLS);
        put_what(&mut body, partition, topology.ver(partition), pair.above);
        sums.iter().for_each(|sum| body.put_u64_le(*sum));
        let mut answer = self.ask(pair.with, pair.service, body.freeze()).await?;
        if answer.try_get_u8() != Ok(Likeness::Different as u8) {
            return Err(unknown());
        }
        let first = cell_of(partition.first());
        let mut cells = Vec::new();
        while let Ok(cell) = answer.try_get_u16_le() {
            cells.push(first + usize::from(cell));
        }
        Ok(cells)
    }

    async fn ask(&self, to: NodeId, service: usize, body: Bytes) -> Outcome {
        let head = self.shared.head(service, core_message::EXCHANGE);
        let deadline = self.shared.env.now() + DEADLINE;
        self.shared.ask_bulk(to, service, Outgoing { head, key: Bytes::new(), body, deadline }).await
    }

    /// Fetches the rows in these leaves that the peer has and this node lacks.
    async fn fetch(&mut self, topology: &Arc<Topology>, pair: &Pair, cells: &[usize]) -> Result<(), Failure> {
        let (partition, mut rows) = (pair.partition, 0);
        for range in ranges(cells) {
            rows += self.fetch_range(topology, pair, partition, range).await?;
        }
        self.shared.metrics.exchanged_rows.increment(rows);
        if rows > 0 {
            self.idle.remove(pair);
            return Ok(());
        }
        let idle = self.idle.entry(*pair).or_default();
        *idle += 1;
        if *idle >= IDLE_ROUNDS_MAX {
            // The peer has had time to fetch what it lacked, so the hashes must be wrong on one side.
            *idle = 0;
            for range in ranges(cells) {
                self.digest_range(topology, pair.service, partition, range, false).await;
            }
            self.store(pair.service).settle_sums();
        }
        Ok(())
    }

    async fn fetch_range(
        &self,
        topology: &Arc<Topology>,
        pair: &Pair,
        partition: Partition,
        (first, last): (Position, Position),
    ) -> Result<u64, Failure> {
        let (slots, me) = (topology.slots(partition), topology.me());
        let other = slots.owners(REPLICAS_MAX).find(|owner| owner.node == pair.with);
        let other = other.ok_or_else(|| Failure::new(FailureCode::NotOwner))?;
        let transfer = Transfer {
            shared: &self.shared,
            topology,
            from: Source::owner(topology, partition, other),
            part: Part { service: pair.service, partition, slot: pair.above },
            first,
            last,
            own_slots: slots.written_slots(me, REPLICAS_MAX),
            why: TransferKind::Exchange,
        };
        split::fetch(&transfer).await
    }

    /// Adds digests to the rows of these partitions that have none.
    async fn digest(&self, topology: &Arc<Topology>, service: usize, pairs: &[Pair]) {
        for partition in pairs.iter().map(|pair| pair.partition) {
            let of = &self.shared.master.services[service];
            let range = (partition.first(), partition.last());
            match self.store(service).sum(items_table(of.code), range, 0) {
                // Rows replayed from an earlier release's log have no digests. They are counted when they are flushed
                // to the data files.
                None => return self.store(service).settle_sums(),
                Some((_, 0)) => continue,
                Some(_) => {}
            }
            let Some(CellSums { undigested, .. }) = sums_of(&self.shared, service, partition, 0) else {
                continue;
            };
            let first = cell_of(partition.first());
            let lacking = undigested.iter().enumerate().filter(|(_, rows)| **rows > 0);
            let lacking: Vec<usize> = lacking.map(|(cell, _)| first + cell).collect();
            for range in ranges(&lacking) {
                self.digest_range(topology, service, partition, range, true).await;
            }
        }
    }

    /// Rewrites rows whose digests are missing or, unless `only_missing` is set, wrong.
    async fn digest_range(
        &self,
        topology: &Arc<Topology>,
        service: usize,
        partition: Partition,
        (first, last): (Position, Position),
        only_missing: bool,
    ) {
        let of = &self.shared.master.services[service];
        let range = (first.max(partition.first()), last.min(partition.last()));
        let mut pages =
            TablePages::new(items_table(of.code), range).with_page_size(SLICE_ROWS_MAX, SLICE_BYTES_MAX);

        // A stopped store reports its failure elsewhere.
        while let Ok(Some(rows)) = pages.next_unpaced(&**self.store(service)).await {
            let bytes: usize = rows.iter().map(|(_, row)| row.len()).sum();
            self.shared.handoff.transfer_limit.take(&self.shared.env, bytes as u64).await;
            let wanted =
                rows.into_iter().filter(|(_, row)| !only_missing || Share::of(row) == Share::Undigested);
            stream::iter(wanted)
                .for_each_concurrent(WRITTEN_AT_ONCE, |(at, _)| self.digest_row(topology, service, at))
                .await;
        }
    }

    async fn digest_row(&self, topology: &Arc<Topology>, service: usize, at: RowKey) {
        let (reply, answer) = ReplyTo::channel();
        let (partition, deadline) = (topology.partition(at.position), self.shared.env.now() + DEADLINE);
        self.shared.master.sum(service, partition, at, deadline, reply);
        // A later round retries failed rows.
        let _ = answer.await;
    }

    fn store(&self, service: usize) -> &Arc<dyn crate::store::Store> {
        self.shared.store(self.shared.master.services[service].storage)
    }
}

/// Returns the partitions that this node compares with other owners.
pub fn partitions(topology: &Topology) -> BTreeSet<u16> {
    pairs(topology, &[0]).into_iter().map(|pair| pair.partition.index()).collect()
}

/// Returns the peers of a routine round, which continues after `last`, and advances `last`.
fn take_turns(peers: BTreeSet<NodeId>, last: &mut NodeId) -> Vec<NodeId> {
    let (visited, due): (Vec<NodeId>, Vec<NodeId>) = peers.iter().partition(|peer| **peer <= *last);
    let turns: Vec<NodeId> = due.into_iter().chain(visited).take(PEERS_PER_ROUND_MAX).collect();
    *last = turns.last().copied().unwrap_or(*last);
    turns
}

/// Returns the pairs that this node must compare, sorted by peer and service.
fn pairs(topology: &Topology, services: &[usize]) -> Vec<Pair> {
    let me = topology.me();
    let mut pairs = Vec::new();
    for (partition, slots) in topology.placement().iter().filter(|(_, slots)| slots.is_stable()) {
        let Some(own) = lowest_slot(slots, me) else { continue };
        let mut others: Vec<Occupant> = slots.owners(REPLICAS_MAX).filter(|owner| *owner != me).collect();
        others.sort_unstable();
        others.dedup();
        for other in others {
            let above = own.max(lowest_slot(slots, other).unwrap_or(0));
            let pair = |service| Pair { with: other.node, service, partition, above };
            pairs.extend(services.iter().copied().map(pair));
        }
    }
    pairs.sort_unstable();
    pairs
}

fn lowest_slot(slots: &PartitionSlots, of: Occupant) -> Option<u8> {
    let slots = slots.written_slots(of, REPLICAS_MAX);
    (slots != 0).then(|| u8::try_from(slots.trailing_zeros()).unwrap_or(u8::MAX))
}

/// Joins consecutive leaves into ranges of positions.
fn ranges(cells: &[usize]) -> Vec<(Position, Position)> {
    let follow = cells.chunk_by(|cell, next| cell + 1 == *next);
    follow.map(|cells| (range_of_cell(cells[0]).0, range_of_cell(cells[cells.len() - 1]).1)).collect()
}

fn sums_of(shared: &Shared, service: usize, partition: Partition, above: u8) -> Option<CellSums> {
    let of = &shared.master.services[service];
    shared.store(of.storage).sums(items_table(of.code), (partition.first(), partition.last()), above)
}

/// Returns the partition if this node can compare it now: it is owned, stable, fully migrated and has no lost range.
pub fn comparable(shared: &Shared, topology: &Topology, service: usize, partition: u16) -> Option<Partition> {
    let partition = Partition::at(partition, topology.placement().bits)?;
    let overlaps = |gap: &Gap| gap.first <= partition.last() && partition.first() <= gap.last;
    let is_durable = shared.master.services[service].storage == Storage::Durable;
    let lacks = || is_durable && shared.durable.has_gaps() && shared.durable.gaps().iter().any(overlaps);
    let is_owned = topology.my_slots(partition) != 0 && topology.slots(partition).is_stable();
    let is_renewed = shared.maintenance.migrated.is_whole(&shared.master.services, service);
    let is_lost =
        shared.master.services[service].holds_registers() && shared.master.acceptors().is_lost(partition);
    (is_owned && is_renewed && !is_lost && !lacks()).then_some(partition)
}

/// Returns the leaf hashes of a partition.
fn own_sums(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    partition: u16,
    above: u8,
) -> Option<(Partition, Vec<u64>)> {
    let partition = comparable(shared, topology, service, partition)?;
    let CellSums { sums, undigested } = sums_of(shared, service, partition, above)?;
    undigested.iter().all(|rows| *rows == 0).then_some((partition, sums))
}

/// Returns the root hash of a partition.
fn own_root(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    partition: u16,
    above: u8,
) -> Option<(Partition, u64)> {
    let partition = comparable(shared, topology, service, partition)?;
    let of = &shared.master.services[service];
    let range = (partition.first(), partition.last());
    let (sum, undigested) = shared.store(of.storage).sum(items_table(of.code), range, above)?;
    (undigested == 0).then_some((partition, sum))
}

fn put_what(out: &mut BytesMut, partition: Partition, ver: Ver, above: u8) {
    out.put_u16_le(partition.index());
    out.put_u32_le(ver.0);
    out.put_u8(above);
}

/// Decodes the subject of a request: the partition, its `ver`, and the n_val above which both owners hold items.
fn take_what(body: &mut Bytes) -> Option<(u16, Ver, u8)> {
    Some((body.try_get_u16_le().ok()?, Ver(body.try_get_u32_le().ok()?), body.try_get_u8().ok()?))
}

/// Serves an exchange request: reports which of the peer's hashes differ from this node's.
pub fn serve(shared: &Shared, topology: &Topology, service: usize, mut body: Bytes) -> Outcome {
    let bad = || Failure::because(FailureCode::BadRequest, "an exchange that does not decode");
    let kind = body.try_get_u8().map_err(|_| bad())?;
    let mut out = BytesMut::new();
    match kind {
        ROOTS => {
            while !body.is_empty() {
                let (partition, ver, above) = take_what(&mut body).ok_or_else(bad)?;
                let theirs = body.try_get_u64_le().map_err(|_| bad())?;
                let own = own_root(shared, topology, service, partition, above);
                let likeness = match own.filter(|(partition, _)| topology.ver(*partition) == ver) {
                    None => Likeness::Unknown,
                    Some((_, root)) if root == theirs => Likeness::Same,
                    Some(_) => Likeness::Different,
                };
                out.put_u8(likeness as u8);
            }
        }
        CELLS => {
            let (partition, ver, above) = take_what(&mut body).ok_or_else(bad)?;
            let own = own_sums(shared, topology, service, partition, above);
            match own.filter(|(partition, _)| topology.ver(*partition) == ver) {
                None => out.put_u8(Likeness::Unknown as u8),
                Some((_, sums)) => {
                    out.put_u8(Likeness::Different as u8);
                    for (cell, sum) in (0u16..).zip(sums) {
                        if body.try_get_u64_le().map_err(|_| bad())? != sum {
                            out.put_u16_le(cell);
                        }
                    }
                }
            }
        }
        _ => return Err(bad()),
    }
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_rounds_visit_all_peers_in_turn() {
        let (peers, mut last): (BTreeSet<NodeId>, _) = ((1..=50).map(NodeId).collect(), NodeId::default());
        let rounds: Vec<Vec<NodeId>> = (0..3).map(|_| take_turns(peers.clone(), &mut last)).collect();
        assert!(rounds.iter().all(|round| round.len() == PEERS_PER_ROUND_MAX));
        assert_eq!(rounds.concat().into_iter().collect::<BTreeSet<_>>(), peers);
    }

    #[test]
    fn cells_that_follow_each_other_are_one_range() {
        let of = |first: usize, last: usize| (range_of_cell(first).0, range_of_cell(last).1);
        assert_eq!(ranges(&[]), []);
        assert_eq!(ranges(&[3, 4, 5, 9, 65_535]), [of(3, 5), of(9, 9), of(65_535, 65_535)]);
    }
}
