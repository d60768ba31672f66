//! Splits a large leaf of the hash tree on demand, so that owners exchange digests only for the rows near a difference.
//!
//! Both owners scan the leaf, and sum its digests in [`FANOUT`] equal ranges of positions. A child that differs and is
//! still large is split again. Nothing is stored.
//!
//! A range is left out only if both owners have computed the same hash for it. After any failure, and with a peer of an
//! earlier release, all its rows are compared.

use super::{
    compare::{BYTES_MAX, ROWS_MAX, stored_digest},
    exchange::comparable,
};
use crate::{
    dispatch::{Outgoing, Shared},
    handoff::{transfer::Transfer, turn},
    reply::{Failure, FailureCode, Outcome},
    store::{RangeQuery, cell_of, range_of_cell},
    vnode::{master::core_message, service::items_table},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{frame::Head, id::Position};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A range with more rows is split. Their digests take 2 KiB.
const UNSPLIT_ROWS_MAX: u64 = 256;
/// The number of children of a range, which is part of the wire format. Their hashes take 512 bytes.
pub const FANOUT: usize = 64;
/// Timeout for one owner's scan of a range.
const DEADLINE: Duration = Duration::from_secs(10);

/// Runs a transfer of whole leaves, without the ranges in which both owners agree. Returns the number of rows fetched.
pub async fn fetch(transfer: &Transfer<'_>) -> Result<u64, Failure> {
    let mut rows = 0;
    for leaf in cell_of(transfer.first)..=cell_of(transfer.last) {
        let (first, last) = range_of_cell(leaf);
        let Some(mut pending) = split(transfer, Span { first, last }).await else {
            // The next leaves are probably alike, and one transfer compares many of them per request.
            return Ok(rows + Transfer { first, ..*transfer }.run().await?);
        };

        while let Some(Child { span, is_large }) = pending.pop() {
            if is_large && let Some(children) = split(transfer, span).await {
                pending.extend(children);
            } else {
                rows += Transfer { first: span.first, last: span.last, ..*transfer }.run().await?;
            }
        }
    }
    Ok(rows)
}

/// Serves a request for the hashes of a range's children. The range begins at the header's position, and the body has
/// its last position and the `n_val` above which both owners hold items.
pub async fn serve(shared: &Shared, service: usize, head: &Head, mut body: Bytes) -> Outcome {
    let bad = || Failure::because(FailureCode::BadRequest, "a split must name a range within one leaf");
    let last = Position(body.try_get_u64_le().map_err(|_| bad())?);
    let above = body.try_get_u8().map_err(|_| bad())?;
    let span = Span { first: head.position, last };
    if span.first > last || cell_of(span.first) != cell_of(last) {
        return Err(bad());
    }

    let sums = sum_children(shared, service, span, above, shared.env.now() + DEADLINE).await?;

    // Check after the scan, during which rows may have been lost or handed off.
    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    let partition = comparable(shared, &topology, service, topology.partition(last).index());
    if partition.is_none_or(|partition| topology.ver(partition) != head.ver) {
        return Err(Failure::because(FailureCode::NotReady, "its rows can't be compared now"));
    }
    Ok(sums.iter().flat_map(|sum| sum.hash.to_le_bytes()).collect())
}

/// An inclusive range of positions within one leaf.
#[derive(Debug, Clone, Copy)]
struct Span {
    first: Position,
    last: Position,
}

impl Span {
    fn child_width(self) -> u64 {
        (self.last.0 - self.first.0) / FANOUT as u64 + 1
    }

    fn child_of(self, position: Position) -> Option<usize> {
        usize::try_from(position.0.checked_sub(self.first.0)? / self.child_width()).ok()
    }

    fn children(self) -> impl Iterator<Item = Self> {
        let width = self.child_width();
        (0..=(self.last.0 - self.first.0) / width).map(move |index| {
            let first = self.first.0 + index * width;
            Self { first: Position(first), last: Position(first.saturating_add(width - 1)).min(self.last) }
        })
    }
}

/// The number of rows in a range, and the sum of their digests.
#[derive(Clone, Copy, Default)]
struct RangeSum {
    rows: u64,
    hash: u64,
}

/// A range whose hashes differ.
struct Child {
    span: Span,
    /// Whether another split is worth its scan.
    is_large: bool,
}

/// Returns the children of `span` that differ, or `None` if its rows are to be compared instead.
async fn split(transfer: &Transfer<'_>, span: Span) -> Option<Vec<Child>> {
    let Transfer { shared, topology, from, part, .. } = *transfer;
    let head = Head {
        ver: topology.ver(part.partition),
        position: span.first,
        ..shared.head(part.service, core_message::SPLIT_LEAF)
    };
    shared.bulk.run_that_knows(from.node, (head.service, head.message))?;

    turn::comes(&shared.env, &**shared.store(shared.master.services[part.service].storage)).await;
    let own = sum_children(shared, part.service, span, part.slot, shared.env.now() + DEADLINE).await.ok()?;
    let rows: u64 = own.iter().map(|sum| sum.rows).sum();
    if rows <= UNSPLIT_ROWS_MAX {
        return None;
    }

    let mut body = BytesMut::new();
    body.put_u64_le(span.last.0);
    body.put_u8(part.slot);
    let deadline = shared.env.now() + DEADLINE;
    let request = Outgoing { head, key: Bytes::new(), body: body.freeze(), deadline };
    let mut theirs = shared.ask_bulk(from.node, part.service, request).await.ok()?;

    let mut differing = Vec::new();
    for (span, own) in span.children().zip(own) {
        if theirs.try_get_u64_le().ok()? != own.hash {
            // An application may place many keys at one position, which no split separates.
            differing.push(Child { span, is_large: own.rows > UNSPLIT_ROWS_MAX && own.rows < rows });
        }
    }
    // Each child costs a request.
    (differing.len() <= FANOUT / 2).then_some(differing)
}

/// Sums this node's items whose `n_val` is greater than `above`, like the hash tree, without reading the value log.
async fn sum_children(
    shared: &Shared,
    service: usize,
    span: Span,
    above: u8,
    deadline: Instant,
) -> Result<Vec<RangeSum>, Failure> {
    let service = &shared.master.services[service];
    let mut sums = vec![RangeSum::default(); FANOUT];
    let mut query = RangeQuery {
        table: items_table(service.code),
        first: span.first,
        last: span.last,
        after: None,
        rows_max: ROWS_MAX,
        bytes_max: BYTES_MAX,
    };

    while shared.env.now() < deadline {
        let slice = shared.store(service.storage).scan(query.clone(), Arc::new(|_, _| false)).await;
        let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
        for (at, row) in &slice.rows {
            if let Some((_, digest)) = stored_digest(at, row).filter(|(n_val, _)| *n_val > above)
                && let Some(sum) = span.child_of(at.position).and_then(|child| sums.get_mut(child))
            {
                sum.rows += 1;
                sum.hash = sum.hash.wrapping_add(digest);
            }
        }

        let Some((last, _)) = slice.rows.last().filter(|_| !slice.end) else { return Ok(sums) };
        query.after = Some((last.position, last.key.clone()));
    }
    Err(Failure::new(FailureCode::Expired))
}
