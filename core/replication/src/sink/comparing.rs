//! A round of cross-cluster replication: compares hash trees with the remote owners, and measures the lag.
//!
//! The lag advances only if the remote owner vouches that it has all writes. It first asks the other members for the
//! hints that they hold for it, and reports where it may have missed writes. Otherwise an owner that has just returned
//! would show no difference, and the lag would look small although a write has not crossed. Rows are copied in any
//! case.

use super::{LinkSink, fetching::LATE_AFTER};
use crate::{
    client::{DEADLINE_OF_PROBE, unexpected_reply},
    differences::{Differing, Sums},
    dispatch::Shared,
    message::{CellRange, LinkAnswer, LinkAskMissed, LinkEndpoint, LinkMap, LinkQuestion, hash_of},
    reply::{Failure, FailureCode},
    ring::{Arcs, Bits},
    source::{first_up, layout_of, sums},
    store::range_of_cell,
    topology::Topology,
};
use futures_util::{StreamExt, future::join_all, stream};
use std::collections::BTreeMap;

/// Partitions fetched concurrently from one remote node.
const PIECES_AT_ONCE: usize = 4;
/// Maximum ranges per request. A request from a non-member is limited to 64 KiB.
const RANGES_MAX: usize = 4_096;
/// Differing leaves at most this far apart are scanned as one range: the extra digests cost less than another request.
const GAP_CELLS: u16 = 64;
/// The ring is compared in at least 2⁴ pieces, so that the leaves of one piece fit into a request.
const PIECE_BITS_MIN: u8 = 4;
const CELL_BITS: u8 = 16;

const LEFT_OUT: &str = "rows were left out for now: their bucket type is not here yet, all their owners are down, they are \
                        being repaired there, or this node is busy";
const MISSED_WRITES: &str = "a node of the other cluster may have missed writes, and is catching up";

impl LinkSink {
    /// Compares the ranges of which this node is first owner, and fetches missing rows. Returns whether all were equal.
    pub async fn round(&self, topology: &Topology, map: &LinkMap) -> bool {
        let shared = self.other.shared.clone();
        let began = shared.env.now();
        let before = {
            let mut memory = self.memory.lock();
            memory.differences.begin_round(began);
            memory.doors = map.doors.clone();
            memory.has_differed = false;
            memory.before.take()
        };
        let rows_before = self.tally.lock().compared_rows;
        let (pieces, error) = pieces(&shared, topology, map);
        let of_doors = pieces.iter().filter_map(|(door, pieces)| {
            Some(self.compare_all(topology, map.doors.get(usize::from(*door))?, pieces))
        });
        let failures = join_all(of_doors).await.into_iter().filter_map(Result::err);
        let error = failures.map(|failure| failure.to_string()).next().or(error);
        let mut tally = self.tally.lock();
        let mut memory = self.memory.lock();
        tally.is_copying = tally.compared_rows > rows_before || memory.differences.is_transferring();
        if error.is_none() {
            tally.whole_at = memory.differences.complete_round(before);
            memory.before = Some(began);
            if !memory.differences.has_large_leaves() {
                tally.transfer_error = None;
            }
        }
        tally.error = error.filter(|_| self.is_open());
        memory.before.is_some() && !memory.has_differed
    }

    /// Compares these pieces with one remote node. A failure does not stop the remaining comparisons.
    async fn compare_all(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        pieces: &[CellRange],
    ) -> Result<(), Failure> {
        // The order matters: a node that is complete by the end of the comparison may not have been so at its start.
        let mut outcome = match self.is_complete(door, pieces).await? {
            true => Ok(()),
            false => Err(Failure::because(FailureCode::NotReady, MISSED_WRITES)),
        };

        let services = &self.other.shared.master.services;
        let is_carried =
            |of: &usize| services[*of].is_durable() && self.scope.program().carries(services[*of].name);
        for service in self.other.shared.master.mergeable(topology).into_iter().filter(is_carried) {
            for pieces in pieces.chunks(RANGES_MAX) {
                outcome = outcome.and(self.compare(topology, door, service, pieces).await);
            }
        }
        outcome
    }

    /// Whether a remote node has all acknowledged writes in these pieces. Otherwise its hashes say nothing of the lag.
    async fn is_complete(&self, door: &LinkEndpoint, pieces: &[CellRange]) -> Result<bool, Failure> {
        let missed = match self.other.ask_for(door, DEADLINE_OF_PROBE, |proof| LinkAskMissed { proof }).await
        {
            Err(failure) if failure.code == FailureCode::Unsupported => Arcs::NONE,
            missed => missed?,
        };
        let is_missed = |piece: &CellRange| {
            let (first, last) = piece.positions();
            missed.overlaps(Arcs::between(first, last))
        };
        Ok(!pieces.iter().any(is_missed))
    }

    async fn compare(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        pieces: &[CellRange],
    ) -> Result<(), Failure> {
        let (differing, unknown) = self.differing(topology, door, service, pieces).await?;
        let brought = differing.into_iter().map(|piece| self.bring_piece(topology, door, service, piece));
        let brought: Vec<_> = stream::iter(brought).buffer_unordered(PIECES_AT_ONCE).collect().await;
        let unknown = match unknown {
            true => Err(Failure::because(FailureCode::NotReady, "a part of the ring can't be compared now")),
            false => Ok(()),
        };
        brought.into_iter().fold(unknown, Result::and)
    }

    /// Fetches the missing rows of a piece whose hashes differ.
    async fn bring_piece(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        (piece, sums): (CellRange, Sums),
    ) -> Result<(), Failure> {
        if self.memory.lock().differences.is_waiting(service, (piece, sums)) {
            return Ok(());
        }

        let cells = (piece.first..=piece.last).map(|cell| CellRange { first: cell, last: cell });
        let cells: Vec<CellRange> = cells.collect();
        let (mut cells, _) = self.differing(topology, door, service, &cells).await?;
        self.memory.lock().differences.note_piece(service, (piece, sums), &cells);

        let left_out = || Err(Failure::because(FailureCode::NotReady, LEFT_OUT));
        let are_left_out = self.memory.lock().differences.keep_suspects(service, &mut cells);
        let mut outcome = if are_left_out { left_out() } else { Ok(()) };
        for range in joined(&cells) {
            let began = self.other.shared.env.now();
            let here = &cells[cells.partition_point(|(cell, _)| cell.last < range.first)..];
            let here = &here[..here.partition_point(|(cell, _)| cell.first <= range.last)];
            let brought = match self.fetch_leaves(topology, door, service, range, here).await {
                Ok(brought) => brought,
                // Other ranges may be small enough to arrive in time.
                Err(failure)
                    if self.is_open()
                        && (failure.code == FailureCode::Expired
                            || self.other.shared.env.now() >= began + LATE_AFTER) =>
                {
                    self.tally.lock().transfer_error = Some(failure.to_string());
                    outcome = Err(failure);
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if !brought.is_whole {
                outcome = outcome.and(left_out());
                if brought.rows > 0 || brought.is_outdated {
                    continue;
                }
            }
            let looked = [began, self.other.shared.env.now()];
            self.memory.lock().differences.looked_through(service, here.iter(), brought, looked);
        }
        outcome
    }

    /// Returns the ranges whose hashes differ, and whether any range can't be compared now.
    async fn differing(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        of: &[CellRange],
    ) -> Result<(Differing, bool), Failure> {
        let shared = self.other.shared.clone();
        let code = shared.master.services[service].code;
        let layout = layout_of(&shared, service);
        let ours = sums(&shared, topology, service, of);
        let known = hash_of(&ours);
        let question = LinkQuestion::Sums { service: code, layout, of: of.to_vec(), known };
        let theirs = match self.while_open(self.other.ask(door, question)).await? {
            LinkAnswer::Sums(theirs) if theirs.len() == of.len() => theirs,
            LinkAnswer::Done => return Ok((Vec::new(), ours.contains(&None))),
            _ => return Err(unexpected_reply()),
        };
        self.memory.lock().has_differed = true;
        let mut differing = Vec::new();
        let mut unknown = false;
        for ((range, theirs), ours) in of.iter().zip(theirs).zip(ours) {
            match (ours, theirs) {
                (Some(ours), Some(theirs)) if ours == theirs => {}
                (Some(ours), Some(theirs)) => differing.push((*range, (ours, theirs))),
                _ => unknown = true,
            }
        }
        Ok((differing, unknown))
    }
}

/// Returns the ranges that this node compares, grouped by remote node, and the reason if some had to be left out.
fn pieces(
    shared: &Shared,
    topology: &Topology,
    map: &LinkMap,
) -> (BTreeMap<u16, Vec<CellRange>>, Option<String>) {
    let here = topology.placement().bits.get();
    let bits = here.max(map.bits).clamp(PIECE_BITS_MIN, CELL_BITS - 1);
    let mut pieces = BTreeMap::<u16, Vec<CellRange>>::new();
    let mut error = None;
    for piece in 0..1u16 << bits {
        let first = piece << (CELL_BITS - bits);
        let last = first | u16::MAX >> bits;
        let partition = topology.partition(range_of_cell(first.into()).0);
        let answers = first_up(shared, topology, partition);
        let owner = || topology.slots(partition).slots.first().map(|slot| slot.owner.node);
        if answers.is_none() && owner() == Some(shared.me) {
            error =
                Some("a part of the ring moves to another node here, and is compared after that".to_owned());
        }
        if answers != Some(shared.me) {
            continue;
        }
        // The remote map is untrusted input.
        let there =
            usize::from(first.checked_shr(u32::from(CELL_BITS.saturating_sub(map.bits))).unwrap_or(0));
        match map.owners.get(there).copied().flatten() {
            Some(door) => pieces.entry(door).or_default().push(CellRange { first, last }),
            None => {
                error = Some("a part of the ring of the other cluster has no owner at the moment".to_owned())
            }
        }
    }
    (pieces, error)
}

/// Joins nearby leaves into ranges, including the leaves between them.
fn joined(cells: &[(CellRange, (u64, u64))]) -> Vec<CellRange> {
    let mut joined: Vec<CellRange> = Vec::new();
    for (cell, _) in cells {
        match joined.last_mut() {
            Some(range) if cell.first - range.last <= GAP_CELLS => range.last = cell.last,
            _ => joined.push(*cell),
        }
    }
    joined
}

/// Whether a map has a valid partition count and one entry per partition.
pub fn is_ring(map: &LinkMap) -> bool {
    Bits::of_count(1u32.checked_shl(map.bits.into()).unwrap_or(0))
        .is_ok_and(|bits| bits.count() == map.owners.len())
}
