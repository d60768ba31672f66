//! Puts the functions of a service behind the boundary for callbacks, and decides what follows a panic in each.
//!
//! A function that can fail returns its panic as an error. Any other gives the answer that keeps the row as it is.

use super::{
    entries::{Index, Unindexed},
    service::{ErasedService, IndexFn},
    state::Settled,
};
use crate::{
    env::{CallbackPanicError, Env},
    reply::{Failure, FailureCode},
    store::RowKey,
};
use bytes::Bytes;
use rondel_proto::message::BadArchive;
use std::sync::{Arc, atomic::Ordering::Relaxed};

impl ErasedService {
    /// Returns the service with all its functions guarded.
    pub fn guarded(mut self, env: &Env) -> Self {
        let name = self.name;
        let bad = move |panic: CallbackPanicError| BadArchive { name, reason: panic.to_string() };

        macro_rules! guard {
            ($function:ident($($argument:ident),*), $after_panic:expr) => {{
                let callback = env.callback(name, stringify!($function));
                let function = self.$function;
                self.$function = Arc::new(move |$($argument),*| {
                    callback.call(|| function($($argument),*)).unwrap_or_else($after_panic)
                });
            }};
        }
        guard!(merge(held, incoming), |panic| Err(bad(panic)));
        guard!(check(item), |panic| Err(bad(panic)));
        guard!(digest(key, item), |panic| Err(bad(panic)));
        guard!(has_request(item, request), |_| false);
        guard!(issued(item, actor), |_| 0);
        guard!(settled(item, now_ms), |_| Settled::Same);
        guard!(history(item), |_| Vec::new());
        guard!(forget(item, history), |_| None);
        guard!(has_same_entries(held, new), |_| false);

        if let Some(view) = self.view {
            let callback = env.callback(name, "merge");
            // `None` would read as an absent key, whereas empty bytes fail to decode.
            let guarded = move |item: &Bytes, now_ms| {
                callback.call(|| view(item, now_ms)).unwrap_or(Some(Bytes::new()))
            };
            self.view = Some(Arc::new(guarded));
        }

        let open = self.open;
        let callback = env.callback(name, "open");
        self.open = Box::new(move |partition| callback.call(|| open(partition))?);

        self.entries =
            self.entries.clone().map(|(entries, version)| (self.guarded_index(env, entries), version));
        self.layouts.guard(env.callback(name, "layouts"));
        self.handlers =
            self.table.iter().map(|listed| (listed.id, env.callback(name, listed.name))).collect();
        self
    }

    /// Calls the handler of a message.
    pub fn call<T>(&self, message: u16, handler: impl FnOnce() -> T) -> Result<T, Failure> {
        match self.handlers.get(&message) {
            Some(callback) => callback.call(handler).map_err(refusal),
            None => Ok(handler()),
        }
    }

    /// Evaluates a scan on one item.
    pub(crate) fn scan(
        &self,
        message: u16,
        query: &Bytes,
        at: &RowKey,
        item: &Bytes,
    ) -> Result<Option<Bytes>, Failure> {
        let scan = self.scans.get(&message).ok_or_else(|| Failure::new(FailureCode::Unsupported))?;
        self.call(message, || scan(query, at, item))?
    }

    /// Refuses to write an item on which the index function panics, since no query would find it.
    pub(crate) fn check_index(&self, key: &[u8], item: &Bytes) -> Result<(), Failure> {
        let Some((entries, _)) = self.entries.as_ref().filter(|_| self.index.is_checked) else {
            return Ok(());
        };
        match entries(key, item).unindexed {
            Some(Unindexed::Panicked(panic)) => Err(refusal(panic)),
            Some(Unindexed::Undecodable) | None => Ok(()),
        }
    }

    fn guarded_index(&self, env: &Env, entries: Arc<IndexFn>) -> Arc<IndexFn> {
        let callback = env.callback(self.name, if self.holds_registers() { "index" } else { "entries" });
        let has_met_undecodable = self.index.has_met_undecodable.clone();

        Arc::new(move |key, item| {
            let mut index = callback.call(|| entries(key, item)).unwrap_or_else(|_| {
                let mut index = Index::default();
                index.mark(Unindexed::Undecodable);
                index
            });
            match &mut index.unindexed {
                Some(Unindexed::Panicked(text)) => {
                    *text = callback.report_panic(&key.escape_ascii().to_string(), text).to_string();
                }
                Some(Unindexed::Undecodable) => has_met_undecodable.store(true, Relaxed),
                None => {}
            }
            index
        })
    }
}

/// The callback's writes were discarded, so the outcome of its request is certain.
pub(crate) fn refusal(panic: impl std::fmt::Display) -> Failure {
    Failure::because(FailureCode::Refused, format!("{panic}; nothing was done"))
}
