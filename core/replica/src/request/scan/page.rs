//! One page of a scan: how an owner computes it, and its encoding.

use super::{PAGE_BYTES_MAX, PAGE_ROWS_MAX, Page, ScannedRow, stored};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    ring::Partition,
    store::{
        Gap, RangeQuery, Store,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::service::items_table,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    frame::{Head, flags},
    id::Position,
};
use std::sync::Arc;

/// Answers one page from this node's rows.
pub async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    head: &Head,
    key: Bytes,
    mut body: Bytes,
) -> Outcome {
    if body.len() < 11 {
        return Err(Failure::new(FailureCode::BadRequest));
    }
    let has_after = body.get_u8() != 0;
    let position = Position(body.get_u64_le());
    let message = body.get_u16_le();
    let of = &shared.master.services[service];
    let stored_query = match message {
        stored::MESSAGE => Some(stored::StoredQuery::decode(body.clone())?),
        _ if of.scans.contains_key(&message) => None,
        _ => return Err(Failure::new(FailureCode::Unsupported)),
    };
    let partition = topology.partition(head.position);
    crate::vnode::master::fence(topology, partition, head)?;
    // A listing must not treat keys in a lost range as absent.
    let tolerant = head.flags & flags::PARTIAL != 0;
    let lacks = || !tolerant && lacks_any(&**shared.store(of.storage), partition);
    if lacks() {
        return Err(lacking());
    }
    stored_query.iter().try_for_each(|query| query.admit(shared, topology, service, partition))?;
    let query = RangeQuery {
        table: items_table(of.code),
        first: partition.first(),
        last: partition.last(),
        after: has_after.then_some((position, key)),
        rows_max: PAGE_ROWS_MAX,
        bytes_max: PAGE_BYTES_MAX,
    };
    let slice = shared.store(of.storage).range(query).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    if lacks() {
        return Err(lacking());
    }
    // The node may have handed the slots off and deleted their rows since `topology`, which for a local page dates from
    // the start of its partition's scan.
    let now = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    crate::vnode::master::fence(&now, now.partition(head.position), head)?;
    stored_query.iter().try_for_each(|query| query.admit(shared, &now, service, partition))?;
    let mut out = BytesMut::with_capacity(4_096);
    out.put_u8(u8::from(slice.end));
    match slice.rows.last() {
        Some((at, _)) => put_row(&mut out, at.position, &at.key, None),
        None if slice.end => put_row(&mut out, partition.last(), &[], None),
        None => return Err(Failure::because(FailureCode::StoreFailed, "a slice has no row to resume after")),
    }
    let now_ms = shared.env.unix_ms();
    for (at, bytes) in &slice.rows {
        let Ok(Row { body: Body::Item(item), n_val, .. }) = of.row(at, bytes, false) else {
            shared.metrics.lane.unreadable_rows.increment(1);
            // A row with a corrupt key can't be attributed. Its real key is missing at another position, and is
            // repaired there.
            if (of.position)(&at.key) == at.position {
                put_row(&mut out, at.position, &at.key, None);
            }
            continue;
        };
        let is_sendable = shared.master.check_size(service, partition, at, item.len());
        let reply = match &stored_query {
            Some(query) => query.reply(of, n_val, item),
            None => of.shown(item, now_ms).map_or(Ok(None), |item| of.scan(message, &body, at, &item))?,
        };
        if let Some(reply) = reply {
            // A listing needs only the key of a row that is too large to send.
            let fits = is_sendable || reply.len() <= PAGE_BYTES_MAX;
            put_row(&mut out, at.position, &at.key, fits.then_some(&reply));
        }
    }
    Ok(out.freeze())
}

/// The reply length that marks an unreadable row.
const UNREADABLE: u32 = u32::MAX;

fn lacks_any(store: &dyn Store, partition: Partition) -> bool {
    let overlaps = |gap: &Gap| gap.first <= partition.last() && partition.first() <= gap.last;
    store.gaps().iter().any(overlaps)
}

fn lacking() -> Failure {
    Failure::because(FailureCode::NotReady, "its store is rebuilding lost rows: see `rondel doctor`")
}

fn put_row(out: &mut BytesMut, position: Position, key: &[u8], reply: Option<&[u8]>) {
    out.put_u64_le(position.0);
    out.put_u16_le(u16::try_from(key.len()).expect("keys are bounded where they enter"));
    out.put_slice(key);
    let Some(reply) = reply else { return out.put_u32_le(UNREADABLE) };
    out.put_u32_le(u32::try_from(reply.len()).expect("replies are bounded by their frame"));
    out.put_slice(reply);
}

pub(super) fn parse(mut body: Bytes) -> Result<Page, Failure> {
    let bad = || Failure::because(FailureCode::BadRequest, "a page of a scan that does not decode");
    let end = body.try_get_u8().map_err(|_| bad())? != 0;
    let ScannedRow { at: reached, .. } = take_row(&mut body).ok_or_else(bad)?;
    let mut rows = Vec::new();
    while !body.is_empty() {
        rows.push(take_row(&mut body).ok_or_else(bad)?);
    }
    Ok(Page { rows, reached, end })
}

fn take_row(body: &mut Bytes) -> Option<ScannedRow> {
    let position = Position(body.try_get_u64_le().ok()?);
    let key_len = usize::from(body.try_get_u16_le().ok()?);
    let key = (body.len() >= key_len).then(|| body.split_to(key_len))?;
    let at = (position, key);
    let reply_len = body.try_get_u32_le().ok()?;
    if reply_len == UNREADABLE {
        return Some(ScannedRow { at, reply: None });
    }
    let reply_len = usize::try_from(reply_len).ok()?;
    let reply = (body.len() >= reply_len).then(|| body.split_to(reply_len))?;
    Some(ScannedRow { at, reply: Some(reply) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_read_as_it_was_written() {
        let mut out = BytesMut::from(&[0_u8][..]);
        put_row(&mut out, Position(9), b"last", None);
        put_row(&mut out, Position(7), b"k", Some(b"reply"));
        put_row(&mut out, Position(8), b"damaged", None);
        let page = parse(out.clone().freeze()).unwrap();
        assert_eq!((page.reached, page.end), ((Position(9), Bytes::from_static(b"last")), false));
        let replies: Vec<_> = page.rows.into_iter().map(|row| row.reply).collect();
        assert_eq!(replies, [Some(Bytes::from_static(b"reply")), None]);
        out.truncate(out.len() - 1);
        assert!(parse(out.freeze()).is_err());
    }
}
