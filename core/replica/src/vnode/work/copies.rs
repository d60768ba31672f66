//! Replica maintenance: removing, quarantining and rewriting a row without changing its item.

use crate::{
    store::{
        RowKey,
        row::{Body, Row},
    },
    vnode::{
        ctx::Content,
        lane::{
            batch::Put,
            key_rows::{After, KeyRows, Reply, Target, When},
        },
        service::quarantine_table,
        state::Digest,
    },
};
use bytes::Bytes;

/// Removes a stray replica if it still has `digest` and its N, and the key has no hint. Replies whether it did.
pub(in crate::vnode) fn remove_stray(family: &mut KeyRows, target: &Target<'_>, digest: Digest) -> Reply {
    // The walk chose the owners to ask by the N in the row's value pointer, which the row's checksum does not cover.
    let has_same_n = family.held.item().is_some_and(|(_, n)| n == target.n);
    let goes = has_same_n && family.digest(target) == Some(digest) && !family.is_retained;
    if goes {
        family.after = After::Gone;
    }
    Reply::yes_or_no(goes)
}

/// Removes an item, and quarantines it if `keep` is set.
pub(in crate::vnode) fn set_aside(family: &mut KeyRows, target: &Target<'_>, keep: bool) -> Reply {
    if let Some((item, n)) = family.held.item() {
        let aside = RowKey { table: quarantine_table(target.service.code), ..target.at.clone() };
        family.beside.extend(keep.then(|| (aside, Some(target.service.layouts.aside(n, item)))));
        family.after = After::Gone;
    }
    Reply::written(Bytes::new(), false)
}

/// Lowers the item's N if it has `digest`, and replies whether it has. The row becomes a stray replica if this node
/// owns none of the remaining slots.
pub(in crate::vnode) fn lower(family: &mut KeyRows, target: &Target<'_>, digest: Digest) -> Reply {
    let is_held = !family.held.is_partial() && family.digest(target) == Some(digest);
    if let Some((item, held_n)) = family.held.item().filter(|_| is_held)
        && held_n > target.n
    {
        let put = Put { item: item.clone(), n_val: target.n, mine: family.mine, digest };
        family.after = After::Item(put);
        if target.topology.is_some_and(|topology| !topology.is_mine(target.partition, target.n)) {
            family.beside.extend(target.stray_mark());
        }
    }
    Reply::yes_or_no(is_held)
}

/// Rewrites a row from memory because it is corrupt on disk, and replies whether it did. A partial row is skipped
/// unless all other owners have been asked, which completes it.
pub(in crate::vnode) fn rewrite(family: &mut KeyRows, asked_all: bool) -> Reply {
    let is_there = matches!(&family.held, Content::Row(Row { body: Body::Item(_), .. }));
    let is_whole = is_there && (asked_all || !family.held.is_partial());
    if is_whole {
        family.after = After::Whole;
    }
    Reply { when: When::Lazy, ..Reply::yes_or_no(is_whole) }
}

/// Rewrites a row with its digest, index entries and other metadata, and with at least the target's N.
pub(in crate::vnode) fn sum(family: &mut KeyRows, target: &Target<'_>) -> Reply {
    if let Content::Row(Row { n_val, mine, body: Body::Item(item), .. }) = &family.held
        && let Some(digest) = family.digest(target)
    {
        let n_val = target.n.max(*n_val);
        family.after = After::Item(Put { item: item.clone(), n_val, mine: *mine, digest });
        // Forces all index entries to be rewritten.
        family.in_gap = true;
    }
    Reply::written(Bytes::new(), false)
}

/// Rewrites an item's index entries, and removes the entry `stray` unless the item has it.
pub(in crate::vnode) fn index(family: &mut KeyRows, stray: Option<Bytes>) -> Reply {
    family.after = After::Indexed(stray);
    Reply::written(Bytes::new(), true)
}
