//! Which of an object's stored siblings are live. Every reader decides that here: gets, indexes, scans, search, feeds,
//! restores and garbage collection.
//!
//! A merge goes by dots alone, so a row can hold siblings that have lost. A sibling is hidden if
//! * it is an attempt that came after the [fence](crate::fence) of its call;
//! * a newer one has its request id, since both are attempts of one write;
//! * it is touched and not the newest, since a touch must not outlive a concurrent put or delete;
//! * the newest is a touched copy of it;
//! * it is not the newest, and its bucket keeps no siblings.
//!
//! These rules do not depend on the time. An expired value stays visible as a tombstone, and uncovers no other.

use crate::{
    content::Content,
    fence,
    object::{ArchivedObject, ArchivedSibling, Object, Sibling},
    touch,
};
use rondel_core::{
    causal::{Actor, Dot, Hlc},
    proto::{Msg, Wire as _, id::RequestId},
};
use std::cmp::Reverse;

/// Returns the siblings that a reader sees at `now_ms` in a bucket that keeps siblings, newest first. Expired values
/// become tombstones. The result is the same on every node.
#[must_use]
pub fn view(object: &Msg<Object>, now_ms: u64) -> Vec<Sibling> {
    ObjectView::of(object).siblings(now_ms, true)
}

/// A stored object as its readers see it. Only [`ObjectView::siblings`] and [`ObjectView::heads`] allocate.
#[derive(Clone, Copy, Default)]
pub(crate) struct ObjectView<'a> {
    stored: &'a [ArchivedSibling],
    /// The object, if a fence may hide one of its siblings.
    fenced: Option<&'a ArchivedObject>,
    newest: Option<&'a ArchivedSibling>,
    latest_touch: Option<&'a ArchivedSibling>,
}

impl<'a> ObjectView<'a> {
    pub(crate) fn of(object: &'a Msg<Object>) -> Self {
        let object: &ArchivedObject = object;
        let stored = object.siblings.as_slice();
        let fenced = (stored.len() > 1 && fence::count(&object.vector) > 0).then_some(object);
        let view = Self { stored, fenced, newest: None, latest_touch: None };

        let in_time = stored.iter().filter(|sibling| !view.is_late(sibling));
        let touches = stored.iter().filter(|sibling| sibling.is_touched() && !sibling.content.tombstone);
        Self {
            newest: in_time.max_by_key(|sibling| sibling.recency()),
            latest_touch: touches.max_by_key(|sibling| (sibling.hlc(), sibling.recency())),
            ..view
        }
    }

    /// Returns the siblings that have not lost, in the order of their dots. Some may be deleted or expired.
    pub(crate) fn visible(self, keeps_siblings: bool) -> impl Iterator<Item = &'a ArchivedSibling> {
        self.stored.iter().filter(move |sibling| self.is_visible(sibling, keeps_siblings))
    }

    /// Decodes the visible siblings, newest first. Those that have expired by `now_ms` become tombstones.
    pub(crate) fn siblings(self, now_ms: u64, keeps_siblings: bool) -> Vec<Sibling> {
        self.decoded(now_ms, keeps_siblings, Sibling::decode)
    }

    /// As [`ObjectView::siblings`], with empty values.
    pub(crate) fn heads(self, now_ms: u64, keeps_siblings: bool) -> Vec<Sibling> {
        self.decoded(now_ms, keeps_siblings, ArchivedSibling::decode_head)
    }

    fn decoded(
        self,
        now_ms: u64,
        keeps_siblings: bool,
        decode: fn(&ArchivedSibling) -> Sibling,
    ) -> Vec<Sibling> {
        let mut siblings = Vec::with_capacity(self.stored.len());
        for stored in self.visible(keeps_siblings) {
            let mut sibling = decode(stored);
            sibling.content.expires_at_ms = self.expires_at_ms(stored);
            if self.is_deleted(stored, now_ms) {
                sibling.content = Content::tombstone();
            }
            siblings.push(sibling);
        }

        siblings.sort_by_key(|it| Reverse(recency(it.dot, it.request, it.content_hash, it.hlc)));
        siblings
    }

    /// Whether a reader sees nothing but tombstones at `now_ms`.
    pub(crate) fn reads_as_deleted(self, now_ms: u64, keeps_siblings: bool) -> bool {
        self.visible(keeps_siblings).all(|sibling| self.is_deleted(sibling, now_ms))
    }

    /// Returns the siblings that a row must keep to read as it does: the visible ones, and a touch that applies to one.
    pub(crate) fn needed(self, keeps_siblings: bool) -> impl Iterator<Item = &'a ArchivedSibling> {
        let touch = self.visible(keeps_siblings).find_map(|sibling| self.touch_of(sibling));
        self.stored.iter().filter(move |sibling| {
            self.is_visible(sibling, keeps_siblings)
                || touch.is_some_and(|touch| touch.dot() == sibling.dot())
        })
    }

    pub(crate) fn is_newest(self, sibling: &ArchivedSibling) -> bool {
        self.newest.is_some_and(|newest| newest.dot() == sibling.dot())
    }

    /// Whether a sibling is a late attempt of a finished call. The call's own write or a later one must be present, so that
    /// the rule never hides all siblings.
    pub(crate) fn is_late(self, sibling: &ArchivedSibling) -> bool {
        let Some(object) = self.fenced else { return false };
        let exceeded_fence = |sibling: &ArchivedSibling| {
            fence::finished_at(&object.vector, sibling.request()).filter(|at| sibling.hlc() > *at)
        };

        exceeded_fence(sibling).is_some_and(|at| {
            self.stored.iter().any(|other| other.modified() >= at && exceeded_fence(other).is_none())
        })
    }

    /// Whether a sibling is a tombstone, or has expired by `now_ms`.
    pub(crate) fn is_deleted(self, sibling: &ArchivedSibling, now_ms: u64) -> bool {
        sibling.content.tombstone || self.expires_at_ms(sibling).is_some_and(|at| at <= now_ms)
    }

    /// Returns when a sibling expires, which a concurrent touch may have changed.
    pub(crate) fn expires_at_ms(self, sibling: &ArchivedSibling) -> Option<u64> {
        let source = self.touch_of(sibling).unwrap_or(sibling);
        source.content.expires_at_ms.as_ref().map(|at| at.to_native())
    }

    fn touch_of(self, sibling: &ArchivedSibling) -> Option<&'a ArchivedSibling> {
        // The touch may have read one attempt of a put, and missed a later one.
        let follows_equal_value =
            |touch: &ArchivedSibling| touch.hlc() > sibling.hlc() && touch.has_value_of(sibling);

        self.latest_touch.filter(|touch| {
            !sibling.is_touched()
                && (touch::applies_to(touch, sibling.request()) || follows_equal_value(touch))
        })
    }

    fn is_visible(self, sibling: &ArchivedSibling, keeps_siblings: bool) -> bool {
        let is_later_attempt = |other: &ArchivedSibling| {
            other.request() == sibling.request()
                && other.recency() > sibling.recency()
                && !self.is_late(other)
        };
        let is_touched_copy = |newest: &ArchivedSibling| {
            newest.original_timestamp() == Some(sibling.hlc()) && newest.has_value_of(sibling)
        };

        self.is_newest(sibling)
            || (keeps_siblings
                && !sibling.is_touched()
                && !self.is_late(sibling)
                && !self.newest.is_some_and(is_touched_copy)
                && !self.stored.iter().any(is_later_attempt))
    }
}

impl ArchivedSibling {
    pub(crate) fn hlc(&self) -> Hlc {
        (&self.hlc).into()
    }

    /// Returns the timestamp of the put or delete, which a touch keeps.
    pub(crate) fn modified(&self) -> Hlc {
        self.original_timestamp().unwrap_or(self.hlc())
    }

    pub(crate) fn is_touched(&self) -> bool {
        self.original_timestamp().is_some()
    }

    fn has_value_of(&self, other: &Self) -> bool {
        !other.content.tombstone && self.content.value[..] == other.content.value[..]
    }

    pub(crate) fn request(&self) -> RequestId {
        (&self.request).into()
    }

    fn original_timestamp(&self) -> Option<Hlc> {
        touch::original_timestamp(self.request(), self.content_hash, self.hlc())
    }

    fn recency(&self) -> Recency {
        recency(self.dot(), self.request(), self.content_hash, self.hlc())
    }
}

/// A total order of siblings: by the time of the put or delete, and then by that of the touch.
type Recency = (Hlc, Hlc, Actor, [u8; 16], u64);

fn recency(dot: Dot, request: RequestId, content_hash: [u8; 16], hlc: Hlc) -> Recency {
    let modified = touch::original_timestamp(request, content_hash, hlc).unwrap_or(hlc);
    (modified, hlc, dot.actor, content_hash, dot.counter)
}
