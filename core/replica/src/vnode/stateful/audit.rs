//! In simulated clusters, checks that a handler has named every key that it has changed.
//!
//! It compares the first page of the state before and after the handler, which covers all of a small state.

use super::{message::ScanPage, vnode::SlotVnode};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Audit(ScanPage);

impl Audit {
    pub(super) fn begin(vnode: &SlotVnode) -> Option<Self> {
        vnode.scan(&[]).ok().map(Self)
    }

    /// Describes a change that a copy or another replica would miss.
    pub(super) fn finding(self, vnode: &SlotVnode, named: &[Bytes], may_remove: bool) -> Option<String> {
        let pages = [self.0, vnode.scan(&[]).ok()?];
        let end = pages.iter().filter_map(|page| page.next.clone()).min();
        let [before, after] =
            pages.map(|page| BTreeMap::from_iter(page.entries.into_iter().map(|it| (it.key, it.value))));

        let keys = BTreeSet::from_iter(before.keys().chain(after.keys()));
        let compared = keys.into_iter().filter(|key| end.as_ref().is_none_or(|end| *key < end));
        compared.filter(|key| before.get(*key) != after.get(*key)).find_map(|key| {
            let shown = key.escape_ascii();
            if !named.iter().any(|named| named == key) {
                return Some(format!("has changed the key `{shown}` unannounced: name it with `ctx.touch`"));
            }
            let remedy = "the other replicas will bring it back: store a value that marks it as deleted";
            (!may_remove && !after.contains_key(key))
                .then(|| format!("has removed the key `{shown}`, and {remedy}"))
        })
    }
}
