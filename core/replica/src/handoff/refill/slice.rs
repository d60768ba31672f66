//! Range transfer for rebuilds: one owner sends another a slice of its stored items, with their n_val.
//!
//! A request carries a range of positions within a partition, a cursor, and the requester's lowest slot. Only items
//! whose n_val is greater than that slot are returned.
//!
//! With the tag [`WITH_LOSSES`], the reply also names the keys that the source has lost, can't read or can't send.
//! With [`flags::HEEDFUL`], it only names the oversized rows, as a comparison does.
//!
//! A rebuild can't use the message of [`compare`](crate::anti_entropy::compare): a node that has lost rows has no
//! trustworthy digests, a source that has lost rows itself must still respond, and earlier releases send this message.

use crate::{
    anti_entropy::compare::{RowPlace, Source},
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode, Outcome},
    ring::Partition,
    store::{
        RangeQuery, RowKey, TableId,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{
        master::{core_message, fence},
        service::items_table,
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    frame::{Head, flags},
    id::Position,
};
use std::{ops::Range, sync::Arc, time::Duration};

/// Maximum rows and bytes in one slice.
const ROWS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// Timeout for one slice.
const DEADLINE: Duration = Duration::from_secs(10);
/// Size of a request: cursor flag, cursor position, range, lowest slot.
const HEAD_BYTES: usize = 1 + 8 + 8 + 8 + 1;
/// Follows a request, where earlier releases ignore it. Starts the reply, followed by a count and as many key ranges.
const WITH_LOSSES: u8 = 2;

/// The range of a partition that a requester needs.
#[derive(Debug, Clone, Copy)]
pub struct SliceRange {
    pub service: usize,
    pub partition: Partition,
    pub first: Position,
    pub last: Position,
    /// The requester's lowest slot.
    pub slot: u8,
}

/// An item in transfer, with its position, key and n_val.
pub struct Copy {
    pub position: Position,
    pub key: Bytes,
    pub n: u8,
    pub item: Bytes,
}

pub struct Slice {
    pub copies: Vec<Copy>,
    /// The oversized rows, if the source was asked only to name them.
    pub(crate) oversized: Vec<RowPlace>,
    /// Where the next slice starts; `None` at the end.
    pub next: Option<(Position, Bytes)>,
    /// The keys that the source has lost in the whole range, and its corrupt rows in this slice. `None` if the source
    /// runs a release that does not report them.
    pub lost: Option<Vec<Range<RowKey>>>,
}

/// Requests a slice from an owner.
pub async fn ask(
    shared: &Arc<Shared>,
    topology: &Topology,
    of: Source,
    wanted: SliceRange,
    after: Option<&(Position, Bytes)>,
) -> Result<Slice, Failure> {
    ask_with_flags(shared, topology, of, wanted, after, 0).await
}

pub(in crate::handoff) async fn ask_with_flags(
    shared: &Arc<Shared>,
    topology: &Topology,
    of: Source,
    wanted: SliceRange,
    after: Option<&RowPlace>,
    flags: u8,
) -> Result<Slice, Failure> {
    let mut body = BytesMut::with_capacity(HEAD_BYTES + 1);
    body.put_u8(u8::from(after.is_some()));
    body.put_u64_le(after.map_or(0, |(position, _)| position.0));
    body.put_u64_le(wanted.first.0);
    body.put_u64_le(wanted.last.0);
    body.put_u8(wanted.slot);
    body.put_u8(WITH_LOSSES);
    let head = Head {
        flags,
        slots: of.slots,
        ver: topology.ver(wanted.partition),
        position: wanted.partition.first(),
        ..shared.head(wanted.service, core_message::RANGE)
    };
    let key = after.map_or_else(Bytes::new, |(_, key)| key.clone());
    let deadline = shared.env.now() + DEADLINE;
    let outgoing = Outgoing { head, key, body: body.freeze(), deadline };
    parse(shared.ask_bulk(of.node, wanted.service, outgoing).await?)
}

/// Serves a slice from this node's rows.
pub async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    head: &Head,
    key: Bytes,
    mut body: Bytes,
) -> Outcome {
    if body.len() < HEAD_BYTES {
        return Err(Failure::new(FailureCode::BadRequest));
    }
    let (has_after, position) = (body.get_u8() != 0, Position(body.get_u64_le()));
    let (first, last, slot) = (Position(body.get_u64_le()), Position(body.get_u64_le()), body.get_u8());
    let (of, partition) = (&shared.master.services[service], topology.partition(head.position));
    fence(topology, partition, head)?;
    if first < partition.first() || last > partition.last() {
        return Err(Failure::new(FailureCode::BadRequest));
    }
    let query = RangeQuery {
        table: items_table(of.code),
        first,
        last,
        after: has_after.then_some((position, key)),
        rows_max: ROWS_MAX,
        bytes_max: BYTES_MAX,
    };
    let lost_keys = || match of.holds_registers() {
        true => shared.master.acceptors().unreliable_keys(topology, partition, items_table(of.code)),
        false => shared.store(of.storage).lost_keys(items_table(of.code), first, last),
    };

    // The store may lose or rebuild rows during the read.
    let lost_before = lost_keys();
    let slice = shared.store(of.storage).range(query).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    let mut lost = lost_keys();
    if lost != lost_before {
        lost.extend(lost_before);
    }

    let may_name = head.flags & flags::HEEDFUL != 0;
    let mut items = Vec::new();
    let mut oversized = Vec::new();
    for (at, bytes) in &slice.rows {
        let mut is_intact = false;
        if let Ok(Row { tag, n_val, body: Body::Item(item), .. }) = of.row(at, bytes, false)
            && (shared.master.check_size(service, partition, at, item.len()) || may_name)
        {
            is_intact = !tag.is_partial();
            if may_name && shared.master.oversized().is_oversized(item.len()) {
                oversized.extend((n_val > slot).then_some(at));
            } else {
                items.extend((n_val > slot).then_some((at, n_val, item)));
            }
        }
        if !is_intact {
            lost.push(at.clone()..at.successor());
        }
    }

    let mut out = BytesMut::with_capacity(4_096);
    if body.first() == Some(&WITH_LOSSES) {
        put_losses(&mut out, &lost);
    }
    out.put_u8(u8::from(slice.end));
    let (position, key) = slice.rows.last().map_or((last, &[][..]), |(at, _)| (at.position, &at.key));
    put_place(&mut out, position, key);
    for (at, n_val, item) in items {
        put_copy(&mut out, at, n_val, &item);
    }
    oversized.into_iter().for_each(|at| put_name(&mut out, at));
    Ok(out.freeze())
}

fn put_losses(out: &mut BytesMut, lost: &[Range<RowKey>]) {
    out.put_u8(WITH_LOSSES);
    out.put_u64_le(lost.len() as u64);
    for bound in lost.iter().flat_map(|keys| [&keys.start, &keys.end]) {
        out.put_u32_le(bound.table.0);
        out.put_u64_le(bound.position.0);
        // A bound may be longer than the longest key, which is all that `put_place` allows.
        out.put_u64_le(bound.key.len() as u64);
        out.put_slice(&bound.key);
    }
}

fn take_losses(body: &mut Bytes) -> Option<Vec<Range<RowKey>>> {
    body.advance(1);
    let count = body.try_get_u64_le().ok()?;
    let mut bound = || {
        let table = TableId(body.try_get_u32_le().ok()?);
        let position = Position(body.try_get_u64_le().ok()?);
        let len = usize::try_from(body.try_get_u64_le().ok()?).ok()?;
        let key = Bytes::copy_from_slice(body.get(..len)?);
        body.advance(len);
        Some(RowKey { table, position, key })
    };
    (0..count).map(|_| Some(bound()?..bound()?)).collect()
}

/// The bytes that [`put_copy`] writes besides the key and the item.
pub(crate) const COPY_HEAD_BYTES: usize = 15;

pub(crate) fn put_copy(out: &mut BytesMut, at: &RowKey, n_val: u8, item: &[u8]) {
    put_place(out, at.position, &at.key);
    out.put_u8(n_val);
    out.put_u32_le(u32::try_from(item.len()).expect("items are bounded where they enter"));
    out.put_slice(item);
}

/// Names an oversized row, as a copy with an `n_val` of 0 and no item.
pub(crate) fn put_name(out: &mut BytesMut, at: &RowKey) {
    put_copy(out, at, 0, &[]);
}

pub(crate) fn put_place(out: &mut BytesMut, position: Position, key: &[u8]) {
    out.put_u64_le(position.0);
    out.put_u16_le(u16::try_from(key.len()).expect("keys are bounded where they enter"));
    out.put_slice(key);
}

fn parse(mut body: Bytes) -> Result<Slice, Failure> {
    let bad = || Failure::because(FailureCode::BadRequest, "a slice of rows that does not decode");
    let lost = match body.first() {
        Some(&WITH_LOSSES) => Some(take_losses(&mut body).ok_or_else(bad)?),
        _ => None,
    };
    let end = body.try_get_u8().map_err(|_| bad())? != 0;
    let reached = take_place(&mut body).ok_or_else(bad)?;
    let (copies, oversized) = take_copies(body).ok_or_else(bad)?;
    Ok(Slice { copies, oversized, next: (!end).then_some(reached), lost })
}

pub(crate) fn take_place(body: &mut Bytes) -> Option<(Position, Bytes)> {
    let position = Position(body.try_get_u64_le().ok()?);
    let key_len = usize::from(body.try_get_u16_le().ok()?);
    let key = (body.len() >= key_len).then(|| body.split_to(key_len))?;
    // Copy the key, so that it does not keep the large slice alive.
    Some((position, Bytes::copy_from_slice(&key)))
}

/// Decodes the rest of a slice: its copies, and the rows that it only [names](put_name).
pub(crate) fn take_copies(mut body: Bytes) -> Option<(Vec<Copy>, Vec<RowPlace>)> {
    let mut copies = Vec::new();
    let mut named = Vec::new();
    while !body.is_empty() {
        match take_copy(&mut body)? {
            Copy { position, key, n: 0, .. } => named.push((position, key)),
            copy => copies.push(copy),
        }
    }
    Some((copies, named))
}

fn take_copy(body: &mut Bytes) -> Option<Copy> {
    let (position, key) = take_place(body)?;
    let n = body.try_get_u8().ok()?;
    let item_len = usize::try_from(body.try_get_u32_le().ok()?).ok()?;
    let item = (body.len() >= item_len).then(|| body.split_to(item_len))?;
    Some(Copy { position, key, n, item })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_that_was_cut_short_is_refused_and_never_taken_for_a_shorter_one() {
        let mut whole = BytesMut::new();
        whole.put_u8(0);
        put_place(&mut whole, Position(9), b"last");
        for (key, item) in [(&b"a"[..], &b"one"[..]), (b"last", b"two")] {
            put_place(&mut whole, Position(9), key);
            whole.put_u8(3);
            whole.put_u32_le(u32::try_from(item.len()).unwrap());
            whole.put_slice(item);
        }
        let whole = whole.freeze();
        let slice = parse(whole.clone()).unwrap();
        assert_eq!(slice.next, Some((Position(9), Bytes::from_static(b"last"))));
        let copies: Vec<_> =
            slice.copies.iter().map(|copy| (&copy.key[..], copy.n, &copy.item[..])).collect();
        assert_eq!(copies, [(&b"a"[..], 3, &b"one"[..]), (b"last", 3, b"two")]);
        let first = 1 + 10 + 4 + 10 + 1 + 5 + 3;
        let cuts = (0..whole.len()).filter(|len| parse(whole.slice(..*len)).is_ok());
        assert_eq!(cuts.collect::<Vec<_>>(), [1 + 10 + 4, first], "between copies nothing tells");
    }
}
