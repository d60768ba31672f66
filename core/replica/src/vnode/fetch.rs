//! Replica reads: serving the item of a key, or its digest.
//!
//! A fetch changes nothing and runs no handler, so a cached row is served on the thread that received the request. Only
//! rows that must wait for the disk or for memory go through their lane.

use super::{
    Digest, StalenessReport,
    ctx::Content,
    lane::context::LaneContext,
    row_memory::{JobMemory, too_large},
    service::ErasedService,
};
use crate::{
    reply::{Failure, FailureCode, Outcome},
    store::{
        BoundedRow, Peek, RowKey, Store,
        row::{Body, Notes, Row},
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    frame::{Head, flags},
    id::NodeId,
};
use rondel_spool::{RowBudget, RowRole};

/// The first byte of an answer.
pub(crate) const ABSENT: u8 = 0;
pub(crate) const ITEM: u8 = 1;
pub(crate) const DIGEST: u8 = 2;
/// The variants for a lost range, where the replica may hold less than it has acknowledged.
pub(crate) const ITEM_IN_GAP: u8 = 3;
pub(crate) const DIGEST_IN_GAP: u8 = 4;

pub(crate) const ABSENT_IN_GAP: u8 = 5;
/// A staleness report precedes the response. See [`with_lack`].
pub(crate) const LACKING: u8 = 6;
pub(crate) const OUTLINE: u8 = 7;
pub(crate) const OUTLINE_IN_GAP: u8 = 8;

/// The options of a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchOptions {
    /// Return only the digest.
    pub(crate) digest: bool,
    /// Return the outline in place of the item.
    pub(crate) outline: bool,
    /// The node is addressed as an owner. Otherwise it returns whatever it holds.
    pub(crate) as_owner: bool,
    /// The requester understands staleness reports and lost ranges. Earlier releases get a failure for a key that is
    /// absent in a lost range.
    pub(crate) heedful: bool,
}

impl FetchOptions {
    pub(crate) fn of(head: &Head) -> Self {
        let has = |flag: u8| head.flags & flag != 0;
        Self {
            digest: has(flags::DIGEST),
            outline: has(flags::OUTLINE),
            as_owner: head.slots != 0,
            heedful: has(flags::HEEDFUL),
        }
    }
}

/// The status byte of a staleness report.
const KNOWS: u8 = 0;
const IS_UNSURE: u8 = 1;
/// Earlier releases read this and the following values as `IS_UNSURE`.
const IS_UNCOMPARED: u8 = 2;
/// The hints are for this owner only.
const IS_ALONE: u8 = 3;
const IS_ALONE_AND_UNCOMPARED: u8 = 4;
/// The hints of the first holder are for this owner only.
const IS_ALONE_ON_FIRST: u8 = 5;
const IS_ALONE_ON_FIRST_AND_UNCOMPARED: u8 = 6;

/// Prepends a staleness report to a response: the status, the number of hint holders, and their ids.
pub(crate) fn with_lack(lack: &StalenessReport, answer: &[u8]) -> Bytes {
    let keepers = &lack.keepers[..lack.keepers.len().min(usize::from(u8::MAX))];
    let mut out = BytesMut::with_capacity(3 + 16 * keepers.len() + answer.len());
    out.put_u8(LACKING);
    // If the list is truncated, the requester does not know all holders, so report the owner as possibly stale.
    out.put_u8(match lack {
        StalenessReport { is_unsure: true, .. } => IS_UNSURE,
        _ if keepers.len() < lack.keepers.len() => IS_UNSURE,
        StalenessReport { is_uncompared: true, is_alone: true, .. } => IS_ALONE_AND_UNCOMPARED,
        StalenessReport { is_uncompared: true, is_alone_on_first: true, .. } => {
            IS_ALONE_ON_FIRST_AND_UNCOMPARED
        }
        StalenessReport { is_alone_on_first: true, .. } => IS_ALONE_ON_FIRST,
        StalenessReport { is_uncompared: true, .. } => IS_UNCOMPARED,
        StalenessReport { is_alone: true, .. } => IS_ALONE,
        _ => KNOWS,
    });
    out.put_u8(u8::try_from(keepers.len()).unwrap_or(u8::MAX));
    keepers.iter().for_each(|keeper| out.put_u128_le(keeper.0));
    out.put_slice(answer);
    out.freeze()
}

/// Removes the staleness report from the front of a response, and returns it.
pub(crate) fn take_lack(answer: &mut Bytes) -> Result<StalenessReport, Failure> {
    if answer.first() != Some(&LACKING) {
        return Ok(StalenessReport::default());
    }
    let bad = |_| Failure::because(FailureCode::BadRequest, "an answer to a fetch that is cut off");
    answer.advance(1);
    let (knows, count) = (answer.try_get_u8().map_err(bad)?, answer.try_get_u8().map_err(bad)?);
    let keepers = (0..count).map(|_| answer.try_get_u128_le().map(NodeId));
    let keepers = keepers.collect::<Result<_, _>>().map_err(bad)?;
    let is_uncompared =
        matches!(knows, IS_UNCOMPARED | IS_ALONE_AND_UNCOMPARED | IS_ALONE_ON_FIRST_AND_UNCOMPARED);
    let is_alone = matches!(knows, IS_ALONE | IS_ALONE_AND_UNCOMPARED);
    let is_alone_on_first = matches!(knows, IS_ALONE_ON_FIRST | IS_ALONE_ON_FIRST_AND_UNCOMPARED);
    let is_unsure = !(knows == KNOWS || is_uncompared || is_alone || is_alone_on_first);
    Ok(StalenessReport { is_unsure, is_uncompared, keepers, is_alone, is_alone_on_first })
}

/// The row that a fetch has found.
pub(crate) struct FetchedRow<'a> {
    /// The row as the store has it.
    pub(crate) stored: Option<&'a Bytes>,
    pub(crate) content: &'a Content,
    pub(crate) in_gap: bool,
}

impl FetchedRow<'_> {
    /// Returns the digest in the row's header, unless the item has been converted from another schema version.
    fn stored_digest(&self, service: &ErasedService) -> Option<Digest> {
        let stored = self.stored?;
        let layout = Row::tag_of(stored)?.layout();
        Notes::of(stored).digest.filter(|_| layout == service.layouts.tag().layout()).map(Digest)
    }
}

/// The response to a fetch that has not waited for a lane.
pub(crate) enum ImmediateAnswer {
    Encoded(Outcome),
    /// A small item with its stored digest, and with nothing else to report. [`item_answer`] encodes it.
    Item(Bytes, Digest),
}

/// Encodes the response for an item without a staleness report, and outside lost ranges.
pub(crate) fn item_answer(item: &[u8]) -> Bytes {
    [&[ITEM], item].concat().into()
}

/// Answers a fetch on the calling thread. Returns `None` if it is left to the lane.
pub(crate) fn answer_at_once(
    context: &LaneContext,
    (service, at): (&ErasedService, &RowKey),
    wanted: FetchOptions,
    is_arriving: bool,
    memory: &JobMemory,
) -> Option<ImmediateAnswer> {
    let store = &**context.store(service.storage);
    let lacked = store.lacks(at.position) || is_arriving;

    let mut found = look_up(store, at, RowBudget::SMALL_BYTES)?;
    let mut charge = None;
    if let Err(row_bytes) = found {
        if !memory.limit.allows(row_bytes) {
            return Some(ImmediateAnswer::Encoded(Err(too_large(row_bytes))));
        }
        // Hashing a large value would hold up the requests of this thread.
        if wanted.outline {
            return None;
        }
        charge = Some(context.row_budget.try_charge(RowRole::Replica, memory.client, row_bytes)?);
        found = look_up(store, at, row_bytes)?;
    }

    let (stored, is_trusted) = found.ok()?;
    let mut content = Content::of(service, at, stored.as_ref(), is_trusted);
    if !is_trusted && matches!(content, Content::Unreadable | Content::Newer) {
        return None;
    }
    if content.is_partial() {
        store.note_damaged(at.clone());
    }

    // Check both before and after the lookup: the lane may be rebuilding the range, or the store losing the file.
    // A missing row in a lost range is unknown. Reporting it as absent could hide an acknowledged write.
    let in_gap = lacked || store.lacks(at.position);
    if in_gap && !wanted.heedful {
        content = content.where_rows_are_lacking();
    }
    let row = FetchedRow { stored: stored.as_ref(), content: &content, in_gap };
    let lack = context.lack(wanted, at);

    let is_plain = !(wanted.digest || wanted.outline || in_gap || content.is_partial());
    if is_plain
        && lack.is_none()
        && charge.is_none()
        && let Some(((item, _), digest)) = content.item().zip(row.stored_digest(service))
    {
        return Some(ImmediateAnswer::Item(item.clone(), digest));
    }
    Some(ImmediateAnswer::Encoded(answer(service, at, &row, wanted, lack.as_ref())))
}

/// Returns a row and whether it came from memory, or else its size if that exceeds `bytes_max`. `None` if the lookup would
/// wait for the disk.
pub(crate) fn look_up(
    store: &dyn Store,
    at: &RowKey,
    bytes_max: usize,
) -> Option<Result<(Option<Bytes>, bool), usize>> {
    let (row, is_trusted) = match store.peek(at) {
        Peek::Known(row) => (row, true),
        Peek::Unknown => match store.look_bounded(at, bytes_max)? {
            BoundedRow::Loaded(row) => (row, false),
            BoundedRow::TooLarge(bytes) => return Some(Err(bytes)),
        },
    };
    let bytes = row.as_ref().map_or(0, Bytes::len);
    Some(if bytes > bytes_max { Err(bytes) } else { Ok((row, is_trusted)) })
}

/// Encodes a response: [`ABSENT`], [`ITEM`] and the item, [`OUTLINE`] and its outline, or [`DIGEST`] and the digest, or their variants for a lost
/// range. A staleness report precedes it.
pub(crate) fn answer(
    service: &ErasedService,
    at: &RowKey,
    row: &FetchedRow<'_>,
    wanted: FetchOptions,
    lack: Option<&StalenessReport>,
) -> Outcome {
    let in_gap = row.in_gap || row.content.is_partial();
    let answer = match row.content {
        Content::Absent => Ok(Bytes::from_static(if in_gap { &[ABSENT_IN_GAP] } else { &[ABSENT] })),
        Content::Row(Row { body: Body::Item(item), .. }) if wanted.digest => {
            let digest = row.stored_digest(service).map_or_else(|| (service.digest)(&at.key, item), Ok);
            let digest = digest.map_err(|bad| Failure::because(FailureCode::Corrupt, bad))?;
            let mut out = BytesMut::with_capacity(9);
            out.put_u8(if in_gap { DIGEST_IN_GAP } else { DIGEST });
            out.put_u64_le(digest.0);
            Ok(out.freeze())
        }
        Content::Row(Row { body: Body::Item(item), .. }) if wanted.outline => {
            let outline = service.outline.and_then(|outline| outline(item));
            let small = outline.filter(|outline| outline.len() <= RowBudget::SMALL_BYTES);
            let outline = small.ok_or_else(|| too_large(row.stored.map_or(item.len(), Bytes::len)))?;
            Ok([&[if in_gap { OUTLINE_IN_GAP } else { OUTLINE }], &outline[..]].concat().into())
        }
        Content::Row(Row { body: Body::Item(item), .. }) => {
            // Prepending the report afterwards would take a third copy of a large value.
            let report = lack.map(|lack| with_lack(lack, &[])).unwrap_or_default();
            let mut out = BytesMut::with_capacity(report.len() + 1 + item.len());
            out.put_slice(&report);
            out.put_u8(if in_gap { ITEM_IN_GAP } else { ITEM });
            out.put_slice(item);
            return Ok(out.freeze());
        }
        Content::Row(Row { body: Body::Hole, .. }) | Content::Unreadable | Content::Newer => {
            Err(Failure::new(FailureCode::Corrupt))
        }
    };
    match lack {
        Some(lack) => answer.map(|answer| with_lack(lack, &answer)),
        None => answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_replica_lacks_is_read_as_it_was_written_and_nonsense_is_refused() {
        let kept_by = |keepers: Vec<NodeId>| StalenessReport { keepers, ..StalenessReport::default() };
        let all_that_fit = kept_by((0..255).map(NodeId).collect());
        for (lack, read) in [
            (StalenessReport { is_unsure: true, ..kept_by(vec![NodeId(7), NodeId(u128::MAX)]) }, None),
            (StalenessReport { is_uncompared: true, ..kept_by(vec![NodeId(7)]) }, None),
            (StalenessReport { is_alone: true, ..kept_by(vec![NodeId(7)]) }, None),
            (StalenessReport { is_alone: true, is_uncompared: true, ..kept_by(vec![NodeId(7)]) }, None),
            (StalenessReport { is_alone_on_first: true, ..kept_by(vec![NodeId(7), NodeId(2)]) }, None),
            (
                StalenessReport { is_alone_on_first: true, is_uncompared: true, ..kept_by(vec![NodeId(7)]) },
                None,
            ),
            (StalenessReport::default(), None),
            (
                kept_by((0..300).map(NodeId).collect()),
                Some(StalenessReport { is_unsure: true, ..all_that_fit }),
            ),
        ] {
            let mut answer = with_lack(&lack, &[ABSENT]);
            let cut_off = answer.slice(..answer.len() - 2);
            assert_eq!(take_lack(&mut answer).unwrap(), read.unwrap_or(lack));
            assert_eq!(answer[..], [ABSENT]);
            assert!(take_lack(&mut cut_off.clone()).is_err() || cut_off.len() == 2);
        }
        let mut plain = Bytes::from_static(&[ITEM, 3]);
        assert_eq!(take_lack(&mut plain).unwrap(), StalenessReport::default());
        assert_eq!(plain[..], [ITEM, 3]);
    }
}
