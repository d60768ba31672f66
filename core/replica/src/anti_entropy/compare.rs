//! Row-level anti-entropy: compares two nodes' rows of a partition, slice by slice, in row order.
//!
//! The requester sends the digests of its own rows. The responder returns the rows that are not among them
//! ([`missing_here`]), or reports which of them it lacks itself ([`missing_there`]). An empty store thus receives
//! everything and a stale one only the difference, and neither side has to persist its progress.
//!
//! [`missing_here`] takes the digests from value pointers and row headers, so both sides decode only the rows that differ.
//! The responder to [`missing_there`] verifies every value, because the requester may delete its own replica on that answer.

use crate::{
    caspaxos::Item,
    dispatch::{Outgoing, Shared},
    handoff::{
        pacing::SliceSize,
        refill::slice::{COPY_HEAD_BYTES, Copy, put_copy, put_name, put_place, take_copies, take_place},
    },
    reply::{Failure, FailureCode, Outcome},
    ring::{Occupant, Partition, REPLICAS_MAX},
    store::{
        Gap, RangeQuery, RowKey, ScanSlice, ScannedRow, StoreError, ValueFilter,
        row::{Body, Row, RowError, Share},
    },
    topology::Topology,
    vnode::{
        Digest,
        acceptors::Abstention,
        master::{core_message, fence},
        service::{ErasedService, items_table},
        unverified,
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    Msg, Wire,
    frame::{Head, flags},
    id::{NodeId, Position},
};
use rustc_hash::FxHashSet;
use std::{sync::Arc, time::Duration};

/// Maximum rows and bytes in one slice.
pub(crate) const ROWS_MAX: usize = 4_096;
pub const BYTES_MAX: usize = 1 << 20;
/// Rows processed between yields, so that requests do not wait for a whole slice.
pub(crate) const ROWS_PER_TURN: usize = 32;
/// Timeout for one slice. The first slice also waits for the responder's writes in flight.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// How long a responder pauses for clients at most while it checks one list of digests. Well below [`DEADLINE`].
const PAUSES_WITHIN: Duration = Duration::from_secs(2);

/// A cursor between two rows.
pub type RowPlace = (Position, Bytes);

/// The node to query, and the mask of its slots. The mask is 0 for a node that is queried as a fallback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    pub(crate) node: NodeId,
    pub(crate) slots: u16,
}

impl Source {
    /// Returns the source for an owner of a partition, with all its slots there.
    pub fn owner(topology: &Topology, partition: Partition, owner: Occupant) -> Self {
        Self { node: owner.node, slots: topology.slots(partition).written_slots(owner, REPLICAS_MAX) }
    }
}

/// The scope of a comparison: the items of one service and partition that the requester's slot holds.
#[derive(Debug, Clone, Copy)]
pub struct Part {
    pub service: usize,
    pub partition: Partition,
    pub slot: u8,
}

impl Part {
    /// Whether the slot is on its way to another owner.
    fn is_moving(&self, topology: &Topology) -> bool {
        topology.slots(self.partition).slots.get(usize::from(self.slot)).is_some_and(|it| !it.is_stable())
    }
}

/// The result of comparing one slice.
pub(crate) struct Difference {
    pub(crate) copies: Vec<Copy>,
    /// Positions of rows that are corrupt at the source.
    pub(crate) damaged: Vec<Position>,
    /// The oversized rows, which the source has only named.
    pub(crate) oversized: Vec<RowPlace>,
    /// Where the next slice starts; `None` at the end.
    pub(crate) next: Option<RowPlace>,
}

/// Request kinds: the rows that the requester lacks, or which of its rows the responder lacks. The next two
/// belong to [`pieces`](crate::handoff::pieces).
const ROWS: u8 = 0;
const MISSING: u8 = 1;

/// Fetches the next slice of rows, up to position `last`, that the source has and that are absent or different here.
pub(crate) async fn missing_here(
    shared: &Arc<Shared>,
    topology: &Topology,
    of: Source,
    part: Part,
    (after, last): (Option<&RowPlace>, Position),
) -> Result<Difference, Failure> {
    let size = slice_size(shared, part.is_moving(topology));
    let (mut own, upto) = own_rows(shared, part, after, last, size).await?;
    // A row whose N is too low for this slot is fetched again, which raises it. The hash trees would otherwise differ for ever.
    own.retain(|(at, row)| stored_digest(at, row).is_none_or(|(n_val, _)| n_val > part.slot));
    let digests = digests_of(shared, part, &own).await;

    let body = ask(
        shared,
        topology,
        of,
        part,
        Question { kind: ROWS, after, upto: upto.as_ref(), digests: &digests },
    );
    let mut difference = parse_difference(body.await?)?;
    difference.copies = without_held(shared, part, &own, difference.copies).await?;
    Ok(difference)
}

/// Drops the copies that were sent only because a local row has a wrong stored digest. Anti-entropy recomputes digests
/// once hashes differ although no row is missing.
async fn without_held(
    shared: &Shared,
    part: Part,
    own: &[(RowKey, ScannedRow)],
    mut copies: Vec<Copy>,
) -> Result<Vec<Copy>, Failure> {
    let service = &shared.master.services[part.service];
    let skipped = |copy: &Copy| {
        let index = own.binary_search_by_key(&(copy.position, &copy.key), |(at, _)| (at.position, &at.key));
        let (at, row) = &own[index.ok()?];
        matches!(row, ScannedRow::Skipped { .. }).then(|| at.clone())
    };
    let keys: Vec<RowKey> = copies.iter().filter_map(skipped).collect();
    if keys.is_empty() {
        return Ok(copies);
    }

    let rows = shared.store(service.storage).read(keys.clone()).await.map_err(store_failed)?;
    let held: FxHashSet<Digest> =
        keys.iter().zip(rows).filter_map(|(at, row)| digest_of(service, at, &row?)).collect();
    copies.retain(|copy| !(service.digest)(&copy.key, &copy.item).is_ok_and(|digest| held.contains(&digest)));
    Ok(copies)
}

/// Returns the indexes of the `digests` that the source does not hold durably. The digests are those of this node's
/// rows between `after` and `upto`.
pub async fn missing_there(
    shared: &Arc<Shared>,
    topology: &Topology,
    of: Source,
    part: Part,
    (after, upto): (Option<&RowPlace>, Option<&RowPlace>),
    digests: &[Digest],
) -> Result<Vec<usize>, Failure> {
    let mut body = ask(shared, topology, of, part, Question { kind: MISSING, after, upto, digests }).await?;
    let mut missing = Vec::new();
    while let Ok(place) = body.try_get_u32_le() {
        missing.push(usize::try_from(place).unwrap_or(usize::MAX));
    }
    Ok(missing)
}

struct Question<'a> {
    kind: u8,
    after: Option<&'a RowPlace>,
    /// The last row that the digests cover; `None` if they reach the end of the partition.
    upto: Option<&'a RowPlace>,
    digests: &'a [Digest],
}

async fn ask(
    shared: &Arc<Shared>,
    topology: &Topology,
    of: Source,
    part: Part,
    question: Question<'_>,
) -> Outcome {
    let Question { kind, after, upto, digests } = question;
    let mut body = BytesMut::with_capacity(64 + 8 * digests.len());
    body.put_slice(&[kind, part.slot, u8::from(after.is_some()), u8::from(upto.is_some())]);
    for place in [after, upto] {
        let (position, key) = place.map_or((Position(0), &[][..]), |(position, key)| (*position, key));
        put_place(&mut body, position, key);
    }
    digests.iter().for_each(|digest| body.put_u64_le(digest.0));
    let head = Head {
        flags: flags::HEEDFUL,
        slots: of.slots,
        ver: topology.ver(part.partition),
        position: part.partition.first(),
        ..shared.head(part.service, core_message::COMPARE)
    };
    let deadline = shared.env.now() + DEADLINE;
    let outgoing = Outgoing { head, key: Bytes::new(), body: body.freeze(), deadline };
    shared.ask_bulk(of.node, part.service, outgoing).await
}

/// Ownership handoff adapts its slices to the client load. Anti-entropy does not, since it waits before each slice.
fn slice_size(shared: &Shared, is_moving: bool) -> SliceSize {
    if is_moving { SliceSize::for_load(shared) } else { SliceSize::LARGE }
}

/// Returns this node's next rows, and the cursor at which they end if more follow.
async fn own_rows(
    shared: &Shared,
    part: Part,
    after: Option<&RowPlace>,
    last: Position,
    size: SliceSize,
) -> Result<(Vec<(RowKey, ScannedRow)>, Option<RowPlace>), Failure> {
    let ScanSlice { rows, end } =
        rows_to_compare(shared, part, after.cloned(), last, size, Arc::new(|_, _| false)).await?;
    let behind = || last.0.checked_add(1).map(|next| (Position(next), Bytes::new()));
    let upto = match end {
        true => behind().filter(|_| last != part.partition.last()),
        false => rows.last().map(|(at, _)| (at.position, at.key.clone())),
    };
    Ok((rows, upto))
}

/// Returns the next slice of a partition's rows, with at least the values that `needs_value` accepts.
pub(crate) async fn rows(
    shared: &Shared,
    part: Part,
    after: Option<RowPlace>,
    last: Position,
    SliceSize { rows_max, bytes_max }: SliceSize,
    needs_value: ValueFilter,
) -> Result<ScanSlice, StoreError> {
    let service = &shared.master.services[part.service];
    let query = RangeQuery {
        table: items_table(service.code),
        first: part.partition.first(),
        last,
        after,
        rows_max,
        bytes_max,
    };

    let needs_value: ValueFilter =
        if trusts_stored_digests(shared, part) { needs_value } else { Arc::new(|_, _| true) };
    shared.store(service.storage).scan(query, needs_value).await
}

/// Like [`rows`], but also skips the unneeded values that the store had at hand, so that nobody decodes and hashes them.
async fn rows_to_compare(
    shared: &Shared,
    part: Part,
    after: Option<RowPlace>,
    last: Position,
    size: SliceSize,
    needs_value: ValueFilter,
) -> Result<ScanSlice, Failure> {
    let mut slice = rows(shared, part, after, last, size, needs_value.clone()).await.map_err(store_failed)?;
    if trusts_stored_digests(shared, part) {
        for (at, row) in &mut slice.rows {
            if let Some((n_val, digest)) = stored_digest(at, row)
                && !needs_value(n_val, digest)
            {
                *row = ScannedRow::Skipped { n_val, digest };
            }
        }
    }
    Ok(slice)
}

/// A corrupt register must not vote, and a row's digest changes when it is converted from an earlier schema version.
fn trusts_stored_digests(shared: &Shared, part: Part) -> bool {
    let services = &shared.master.services;
    !services[part.service].holds_registers() && shared.maintenance.migrated.is_whole(services, part.service)
}

/// Returns the `n_val` and digest with which a row was written, unless it has none or is visibly corrupt.
pub(super) fn stored_digest(at: &RowKey, row: &ScannedRow) -> Option<(u8, u64)> {
    match row {
        ScannedRow::Skipped { n_val, digest } => Some((*n_val, *digest)),
        ScannedRow::Value(bytes) => match Share::of(bytes) {
            Share::Digest { n, digest } if Row::is_sound(at, bytes) => Some((n, digest)),
            _ => None,
        },
    }
}

/// Returns the position of a service's first row from `first` through `last`, without reading its value.
pub(crate) async fn first_position(
    shared: &Shared,
    service: usize,
    first: Position,
    last: Position,
) -> Result<Option<Position>, StoreError> {
    let service = &shared.master.services[service];
    let table = items_table(service.code);
    let query = RangeQuery { table, first, last, after: None, rows_max: 1, bytes_max: BYTES_MAX };
    let slice = shared.store(service.storage).scan(query, Arc::new(|_, _| false)).await?;
    Ok(slice.rows.first().map(|(at, _)| at.position))
}

fn store_failed(error: StoreError) -> Failure {
    Failure::because(FailureCode::StoreFailed, error)
}

async fn digests_of(shared: &Shared, part: Part, rows: &[(RowKey, ScannedRow)]) -> Vec<Digest> {
    let service = &shared.master.services[part.service];
    let mut digests = Vec::with_capacity(rows.len());
    for some in rows.chunks(ROWS_PER_TURN) {
        digests.extend(some.iter().filter_map(|(at, row)| match row {
            ScannedRow::Value(bytes) => digest_of(service, at, bytes),
            ScannedRow::Skipped { digest, .. } => Some(Digest(*digest)),
        }));
        tokio::task::yield_now().await;
    }
    digests
}

pub fn digest_of(service: &ErasedService, at: &RowKey, bytes: &Bytes) -> Option<Digest> {
    match service.row(at, bytes, false) {
        Ok(Row { body: Body::Item(item), .. }) => (service.digest)(&at.key, &item).ok(),
        _ => None,
    }
}

/// Serves both kinds of comparison request from this node's rows.
pub async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    head: &Head,
    mut body: Bytes,
) -> Outcome {
    let bad = || Failure::because(FailureCode::BadRequest, "a comparison that does not decode");
    let partition = topology.partition(head.position);
    fence(topology, partition, head)?;
    // A request to a hint holder is not fenced. If it predates a split, the first child is only a part of its range.
    if head.slots == 0 && topology.placement().partitions.iter().all(|slots| slots.ver > head.ver) {
        return Err(Failure::new(FailureCode::Stale));
    }
    if body.len() < 4 {
        return Err(bad());
    }
    let (kind, slot) = (body.get_u8(), body.get_u8());
    let (has_after, has_upto) = (body.get_u8() != 0, body.get_u8() != 0);
    let after = take_place(&mut body).ok_or_else(bad)?;
    let upto = take_place(&mut body).ok_or_else(bad)?;
    let (after, upto) = (has_after.then_some(after), has_upto.then_some(upto));
    let mut digests = Vec::with_capacity(body.len() / 8);
    while let Ok(digest) = body.try_get_u64_le() {
        digests.push(Digest(digest));
    }
    let part = Part { service, partition, slot };
    let votes = shared.master.services[service].holds_registers() && head.slots != 0;
    if votes {
        may_vote(shared, partition, head)?;
    }
    let answer = match kind {
        ROWS => {
            let is_moving = part.is_moving(topology);
            let size = slice_size(shared, is_moving);
            let rows = rows_beyond(shared, part, head, (after, upto), digests, size).await?;
            if is_moving {
                shared.handoff.pacing.note_sent(rows.len(), shared.env.now());
            }
            rows
        }
        MISSING => missing(shared, part, (after, upto), &digests).await?,
        _ => return Err(bad()),
    };
    if votes {
        may_vote(shared, partition, head)?;
    }
    Ok(answer)
}

/// Checks that this node still owns the slots, and has lost none of their registers.
fn may_vote(shared: &Shared, partition: Partition, head: &Head) -> Result<(), Failure> {
    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    fence(&topology, partition, head)?;
    shared.master.acceptors().may_vote(&topology, partition, 0).map_err(|abstention| match abstention {
        Abstention::Lost => Failure::because(FailureCode::NotReady, "it is rebuilding lost registers"),
        Abstention::Unverified => unverified(),
    })
}

/// Converts a stored item for another node.
fn exported(shared: &Shared, service: &ErasedService, item: Bytes) -> Bytes {
    match service.holds_registers().then(|| Msg::<Item>::from_bytes(item.clone())) {
        Some(Ok(register)) => register.to_owned().exported(shared.gc.uptime.now_ms()).encode(),
        _ => item,
    }
}

/// Returns the rows of a slice that are not among the digests.
async fn rows_beyond(
    shared: &Arc<Shared>,
    part: Part,
    head: &Head,
    (after, upto): (Option<RowPlace>, Option<RowPlace>),
    digests: Vec<Digest>,
    size: SliceSize,
) -> Outcome {
    let service = &shared.master.services[part.service];
    let as_owner = head.slots != 0;
    let may_name = head.flags & flags::HEEDFUL != 0 && !service.holds_registers();
    if after.is_none() {
        // Flush the writes that this node admitted before it knew the request's `ver`, or the comparison would miss them.
        shared.master.pass(part.partition, shared.env.now() + DEADLINE).await?;
    }
    let overlaps = |gap: &Gap| gap.first <= part.partition.last() && part.partition.first() <= gap.last;
    let lacks = || as_owner && shared.store(service.storage).gaps().iter().any(overlaps);
    let last = upto.as_ref().map_or(part.partition.last(), |(position, _)| *position);
    let known: Arc<FxHashSet<u64>> = Arc::new(digests.into_iter().map(|digest| digest.0).collect());
    let is_wanted = Arc::new({
        let known = Arc::clone(&known);
        move |n_val, digest| n_val > part.slot && !known.contains(&digest)
    });
    let ScanSlice { rows, mut end } = rows_to_compare(shared, part, after, last, size, is_wanted).await?;
    if lacks() {
        return Err(Failure::because(FailureCode::NotReady, "its store is rebuilding lost rows"));
    }

    let mut reached = rows.last().map(|(at, _)| (at.position, at.key.clone()));
    if end && let Some(upto) = &upto {
        // Rows after `upto` were not read.
        (reached, end) = (Some(upto.clone()), false);
    }
    let (mut copies, mut damaged) = (Vec::new(), Vec::new());
    let mut oversized = Vec::new();
    for (number, (at, row)) in rows.into_iter().enumerate() {
        if number % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
            tokio::task::yield_now().await;
        }
        if upto.as_ref().is_some_and(|(position, key)| (at.position, &at.key) > (*position, key)) {
            // The requester's digests end here.
            (reached, end) = (upto, false);
            break;
        }
        let ScannedRow::Value(bytes) = row else { continue };
        match service.row(&at, &bytes, false) {
            Ok(Row { n_val, body: Body::Item(item), .. }) if n_val > part.slot => {
                let is_known = !known.is_empty()
                    && (service.digest)(&at.key, &item).is_ok_and(|digest| known.contains(&digest.0));
                if is_known {
                    continue;
                }
                shared.master.check_size(part.service, part.partition, &at, item.len());
                if may_name && shared.master.oversized().is_oversized(item.len()) {
                    oversized.push(at);
                } else {
                    copies.push((at, n_val, exported(shared, service, item)));
                }
            }
            Ok(Row { body: Body::Item(_), .. }) => {}
            // The row is intact, and the other owners can't convert theirs either. A handoff without it would lose it.
            Err(RowError::UnknownTag(_)) if service.layouts.earlier_shapes().next().is_some() => {
                return Err(Failure::because(
                    FailureCode::NotReady,
                    "its program can't convert one of its rows",
                ));
            }
            Ok(_) | Err(_) => {
                damaged.push(at.position);
                if service.holds_registers() {
                    shared.durable.note_damaged(at);
                }
            }
        }
    }
    if service.holds_registers() && !copies.is_empty() {
        // A register's row testifies that this node has accepted it, so it must be durable before it is sent.
        shared.master.pass(part.partition, shared.env.now() + DEADLINE).await?;
    }
    let mut out = BytesMut::new();
    out.put_u8(u8::from(end));
    let (position, key) = reached.unwrap_or((part.partition.last(), Bytes::new()));
    put_place(&mut out, position, &key);
    out.put_u32_le(u32::try_from(damaged.len()).expect("a slice has few rows"));
    damaged.iter().for_each(|position| out.put_u64_le(position.0));
    out.reserve(copies.iter().map(|(at, _, item)| COPY_HEAD_BYTES + at.key.len() + item.len()).sum());
    copies.iter().for_each(|(at, n_val, item)| put_copy(&mut out, at, *n_val, item));
    oversized.iter().for_each(|at| put_name(&mut out, at));
    Ok(out.freeze())
}

/// Returns the indexes of the digests that match no row between the two cursors, once the rows there are durable.
async fn missing(
    shared: &Arc<Shared>,
    part: Part,
    (mut after, upto): (Option<RowPlace>, Option<RowPlace>),
    digests: &[Digest],
) -> Outcome {
    let mut held: FxHashSet<u64> = FxHashSet::default();
    let pauses_until = shared.env.now() + PAUSES_WITHIN;
    loop {
        let begun = shared.env.now();
        let last = upto.as_ref().map_or(part.partition.last(), |(position, _)| *position);
        let slice =
            rows(shared, part, after.take(), last, SliceSize::for_load(shared), Arc::new(|_, _| true));
        let ScanSlice { rows, end } = slice.await.map_err(store_failed)?;
        let reaches_upto = |at: &RowKey| {
            upto.as_ref().is_some_and(|(position, key)| (at.position, &at.key) >= (*position, key))
        };
        let past = rows.last().is_some_and(|(at, _)| reaches_upto(at));
        held.extend(digests_of(shared, part, &rows).await.into_iter().map(|digest| digest.0));
        after = rows.last().map(|(at, _)| (at.position, at.key.clone()));
        if end || past {
            break;
        }
        // A requester that has given up all its slots sees no client load, and sends large lists without a pause.
        if shared.env.now() < pauses_until {
            shared.yield_to_clients(begun).await;
        }
    }
    shared.master.pass(part.partition, shared.env.now() + DEADLINE).await?;
    let mut out = BytesMut::new();
    for (place, _) in (0u32..).zip(digests).filter(|(_, digest)| !held.contains(&digest.0)) {
        out.put_u32_le(place);
    }
    Ok(out.freeze())
}

fn parse_difference(mut body: Bytes) -> Result<Difference, Failure> {
    let bad = || Failure::because(FailureCode::BadRequest, "an answer to a comparison that does not decode");
    let end = body.try_get_u8().map_err(|_| bad())? != 0;
    let reached = take_place(&mut body).ok_or_else(bad)?;
    let count = body.try_get_u32_le().map_err(|_| bad())?;
    let mut damaged = Vec::new();
    for _ in 0..count {
        damaged.push(Position(body.try_get_u64_le().map_err(|_| bad())?));
    }
    let (copies, oversized) = take_copies(body).ok_or_else(bad)?;
    Ok(Difference { copies, damaged, oversized, next: (!end).then_some(reached) })
}
