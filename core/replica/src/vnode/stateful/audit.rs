//! Checks of an application's vnodes in simulated clusters.

use super::{
    directory::VnodeDirectory,
    message::{KeyRange, ScanPage, StateEntry},
    state::{RawPage, StatefulVnode},
    vnode::SlotVnode,
};
use crate::{
    ring::Partition,
    vnode::{BoxError, ErasedService, effects::KeyDelta},
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Checks that a handler has named every key that it has changed.
///
/// It compares the first page of the state before and after the handler, which covers all of a small state.
pub(super) struct Audit(ScanPage);

impl Audit {
    pub(super) fn begin(vnode: &SlotVnode) -> Option<Self> {
        vnode.scan(&[]).ok().map(Self)
    }

    /// Describes a change that a copy or another replica would miss.
    pub(super) fn finding(
        self,
        vnode: &SlotVnode,
        named: &[Bytes],
        deltas: &[KeyDelta],
        may_remove: bool,
    ) -> Option<String> {
        if deltas.iter().any(|delta| delta.shape != vnode.host.kind.shape) {
            return Some("has passed `ctx.touch_delta` another type than `Handoff::Value`".into());
        }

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
            let mut of_key = deltas.iter().filter(|delta| delta.key == key[..]).peekable();
            let merge = |held: Option<Vec<u8>>, delta: &KeyDelta| match held {
                Some(held) => vnode.host.merge(&held, &delta.value).ok(),
                None => Some(delta.value.to_vec()),
            };
            let value_in = |state: &BTreeMap<_, Option<Vec<u8>>>| state.get(key).cloned().flatten();
            if !may_remove
                && of_key.peek().is_some()
                && of_key.fold(value_in(&before), merge) != value_in(&after)
            {
                return Some(format!("has changed the key `{shown}` by more or less than its deltas"));
            }

            let remedy = "the other replicas will bring it back: store a value that marks it as deleted";
            (!may_remove && !after.contains_key(key))
                .then(|| format!("has removed the key `{shown}`, and {remedy}"))
        })
    }
}

/// Empties `directory`, and imports entries into a new vnode there. Checks that `import` removes each again, and that `flush` saves both.
///
/// # Errors
/// The finding, or an error of the vnode.
pub fn check_callbacks(
    of: &ErasedService,
    (partition, directory): (Partition, &VnodeDirectory),
    entries: &[StateEntry],
) -> Result<(), BoxError> {
    let kind = of.stateful.as_ref().ok_or("the vnode has not registered its state")?;
    let open = || (kind.open)(&*of.config, partition, Some(directory));
    let has = |vnode: &dyn StatefulVnode, entry: &StateEntry| -> Result<bool, BoxError> {
        let page = vnode.export(RawPage::new(KeyRange { from: entry.key.clone(), to: None }, 1))?;
        Ok(page.entries.first().is_some_and(|found| found.key == entry.key && found.value == entry.value))
    };

    directory.delete()?;
    directory.create()?;
    let mut vnode = open()?;
    let mut imported = Vec::new();
    for entry in entries {
        vnode.import(&entry.key, entry.value.as_deref())?;
        imported.extend(has(&*vnode, entry)?.then_some(entry));
    }
    if kind.is_durable() {
        vnode.flush()?;
        drop(vnode);
        vnode = open()?;
    }

    for entry in &imported {
        let shown = entry.key.escape_ascii();
        if kind.is_durable() && !has(&*vnode, entry)? {
            return Err(format!("`flush` has not saved `{shown}`, or `open` has not read it").into());
        }
        vnode.import(&entry.key, None)?;
        if has(&*vnode, entry)? {
            return Err(format!(
                "`import` keeps `{shown}` if its value is `None`, so a move would undo a removal"
            )
            .into());
        }
    }

    if kind.is_durable() {
        vnode.flush()?;
        drop(vnode);
        vnode = open()?;
    }
    for entry in imported {
        if has(&*vnode, entry)? {
            return Err(format!(
                "`flush` has not saved that `import` has removed `{}`",
                entry.key.escape_ascii()
            )
            .into());
        }
    }
    Ok(())
}
