//! Version vector pruning state: the items with long histories, and the dots recently pruned from them.
//!
//! All owners prune within moments of each other. For a while afterwards, the pruned dots are also removed from
//! incoming replicas and causal contexts, so that they don't return.

use crate::{
    env::Env,
    store::RowKey,
    vnode::{State, service::ErasedService},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::{Msg, id::Dot};
use rustc_hash::FxHashMap;
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The maximum number of candidates. An item that does not fit is added by its next write.
const LONG_MAX: usize = 4_096;
/// How long pruned dots are filtered: longer than any replica is in flight, and than most clients hold a context.
const FORGOTTEN_FOR: Duration = Duration::from_secs(120);

/// The functions of a service that [folds](State::FOLDS).
#[derive(Clone, Copy)]
pub struct ErasedFolding {
    proposals: fn(&Bytes) -> Vec<Dot>,
    pub is_folded_since: fn(&Bytes, &Bytes) -> bool,
}

impl ErasedFolding {
    pub(crate) fn of<V: State>() -> Self {
        Self {
            proposals: |item| {
                Msg::from_bytes(item.clone()).map(|item| V::fold_proposals(&item)).unwrap_or_default()
            },
            is_folded_since: |current, old| match [current, old].map(|item| Msg::from_bytes(item.clone())) {
                [Ok(current), Ok(old)] => V::is_folded_since(&current, &old),
                _ => false,
            },
        }
    }
}

impl ErasedService {
    pub fn fold_proposals(&self, item: &Bytes) -> Vec<Dot> {
        self.folding.map(|folding| (folding.proposals)(item)).unwrap_or_default()
    }

    /// Returns all dots that a replica confirms for pruning or folding.
    pub fn confirmable_dots(&self, item: &Bytes) -> BTreeSet<Dot> {
        (self.history)(item).into_iter().chain(self.fold_proposals(item)).collect()
    }
}

#[derive(Debug, Default)]
pub struct Histories {
    long: Mutex<BTreeSet<RowKey>>,
    forgotten: Mutex<FxHashMap<RowKey, (Instant, Vec<Dot>)>>,
    is_any_forgotten: AtomicBool,
}

impl Histories {
    /// Adds a newly written item to the candidates if its history is long.
    pub fn note(&self, service: &ErasedService, at: &RowKey, item: &Bytes) {
        if (service.history)(item).is_empty() && service.fold_proposals(item).is_empty() {
            return;
        }
        let mut long = self.long.lock();
        if long.len() < LONG_MAX {
            long.insert(at.clone());
        }
    }

    /// Takes the candidates added since the last call, and expires old pruning records.
    pub fn take_noted(&self, now: Instant) -> BTreeSet<RowKey> {
        let mut forgotten = self.forgotten.lock();
        forgotten.retain(|_, (then, _)| *then + FORGOTTEN_FOR > now);
        self.is_any_forgotten.store(!forgotten.is_empty(), Relaxed);
        drop(forgotten);
        std::mem::take(&mut *self.long.lock())
    }

    pub(crate) fn forget(&self, at: RowKey, history: Vec<Dot>, now: Instant) {
        let mut forgotten = self.forgotten.lock();
        forgotten.insert(at, (now, history));
        self.is_any_forgotten.store(true, Relaxed);
    }

    /// Returns whether dots may have to be removed from this row's incoming replicas.
    pub(crate) fn is_pruning(&self, at: &RowKey) -> bool {
        self.is_any_forgotten.load(Relaxed) && self.forgotten.lock().contains_key(at)
    }

    /// Removes the dots that were recently pruned from this row from `item`.
    pub(crate) fn without_forgotten(
        &self,
        service: &ErasedService,
        at: &RowKey,
        item: Bytes,
        env: &Env,
    ) -> Bytes {
        if !self.is_any_forgotten.load(Relaxed) {
            return item;
        }
        let forgotten = self.forgotten.lock();
        let lately = forgotten.get(at).filter(|(then, _)| *then + FORGOTTEN_FOR > env.now());
        lately.and_then(|(_, history)| (service.forget)(&item, history)).unwrap_or(item)
    }
}
