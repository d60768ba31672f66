//! Work on a copy as it is: whether it stays, and what is noted of it.

use crate::{
    store::{
        RowKey,
        row::{Body, Row},
    },
    vnode::{
        ctx::Content,
        key_rows::{After, KeyRows, Reply, Target, When},
        service::aside_table,
        side::Put,
        state::Digest,
    },
};
use bytes::Bytes;

/// Removes a copy that no slot of this node is for, if it is still this one and no hint names its key. Answers whether it
/// did.
pub(in crate::vnode) fn remove_stray(family: &mut KeyRows, target: &Target<'_>, digest: Digest) -> Reply {
    let goes = family.digest(target) == Some(digest) && !family.is_hinted;
    if goes {
        family.after = After::Gone;
    }
    Reply::yes_or_no(goes)
}

/// Removes an item; keeps it beside the others, if that is wanted.
pub(in crate::vnode) fn set_aside(family: &mut KeyRows, target: &Target<'_>, keep: bool) -> Reply {
    if let Some((item, n)) = family.held.item() {
        let aside = RowKey { table: aside_table(target.service.code), ..target.at.clone() };
        family.beside.push((aside, keep.then(|| target.service.layouts.aside(n, item))));
        family.after = After::Gone;
    }
    Reply::written(Bytes::new(), false)
}

/// Notes that only so many slots hold an item, if it has this digest. If this node has none of them, its copy is a
/// stray one. Answers whether it has the item.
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

/// Writes a row that memory holds anew: what the disk has of it is damaged. A partial one is left, unless all other owners
/// have been asked: then it is whole. Answers whether it was written.
pub(in crate::vnode) fn rewrite(family: &mut KeyRows, asked_all: bool) -> Reply {
    let is_there = matches!(&family.held, Content::Row(Row { body: Body::Item(_), .. }));
    let is_whole = is_there && (asked_all || !family.held.is_partial());
    if is_whole {
        family.after = After::Whole;
    }
    Reply { when: When::Lazy, ..Reply::yes_or_no(is_whole) }
}

/// Writes a row anew with its digest, its entries, and whatever else is noted of it.
pub(in crate::vnode) fn sum(family: &mut KeyRows, target: &Target<'_>) -> Reply {
    if let Content::Row(Row { n_val, mine, body: Body::Item(item), .. }) = &family.held
        && let Some(digest) = family.digest(target)
    {
        family.after = After::Item(Put { item: item.clone(), n_val: *n_val, mine: *mine, digest });
        // Whatever entries there are.
        family.in_gap = true;
    }
    Reply::written(Bytes::new(), false)
}

/// Writes the entries of an item anew, and removes the one that stands at this place, unless it is among them.
pub(in crate::vnode) fn index(family: &mut KeyRows, stray: Option<Bytes>) -> Reply {
    family.after = After::Indexed(stray);
    Reply::written(Bytes::new(), true)
}
