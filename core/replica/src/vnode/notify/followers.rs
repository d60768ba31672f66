//! Change notification within a node: the followers that lanes tell of the rows that they write.

use crate::{
    env::Callback,
    store::{RowKey, SumChange, TableId},
};
use bytes::Bytes;
use parking_lot::RwLock;
use rondel_proto::id::Position;
use rustc_hash::FxHashSet;
use std::sync::Arc;

/// Receives the changes of a service's rows on this node. Lanes call it, so its methods must be quick and never wait.
///
/// This follower collects the keys that an index must read again:
///
/// ```
/// # mod rondel_core { pub use rondel_replica::*; pub use rondel_ring::ring; }
/// use bytes::Bytes;
/// use rondel_core::{local::{Follower, Following}, request::Service, ring::Position, vnode::Vnode};
/// use std::{collections::BTreeSet, sync::{Arc, Mutex}};
///
/// struct StaleKeys(Mutex<BTreeSet<Bytes>>);
///
/// impl Follower for StaleKeys {
///     fn follows(&self, key: &[u8]) -> bool {
///         key.starts_with(b"post/")
///     }
///
///     fn changed(&self, followed: &[(Position, Bytes)], _others: &[(Position, u64)]) {
///         self.0.lock().unwrap().extend(followed.iter().map(|(_, key)| key.clone()));
///     }
/// }
///
/// // The follower is called until the result is dropped.
/// fn follow<V: Vnode>(service: &Service<V>, stale: Arc<StaleKeys>) -> Following {
///     service.local_rows().follow(stale)
/// }
/// ```
pub trait Follower: Send + Sync + 'static {
    /// Returns whether the follower needs to know of changes to a key. The answer for a key must never change.
    fn follows(&self, key: &[u8]) -> bool;

    /// Reports a batch of writes, after they have become readable and before any of them is acknowledged.
    ///
    /// `followed` has the followed keys that were written or removed. `others` has what the remaining keys have added
    /// to the [hash tree leaves](crate::local::LocalRows::sums), with wrapping arithmetic.
    fn changed(&self, followed: &[(Position, Bytes)], others: &[(Position, u64)]);
}

#[derive(Default)]
pub struct Followers(RwLock<Vec<Subscription>>);

struct Subscription {
    table: TableId,
    follower: Arc<dyn Follower>,
    callback: Callback,
}

impl Followers {
    pub(crate) fn add(&self, table: TableId, follower: Arc<dyn Follower>, callback: Callback) {
        self.0.write().push(Subscription { table, follower, callback });
    }

    pub(crate) fn remove(&self, follower: &Arc<dyn Follower>) {
        let mut all = self.0.write();
        all.retain(|other| !Arc::ptr_eq(&other.follower, follower));
    }

    /// Reports a batch that the store has applied. A follower that is added later can read its rows.
    pub(crate) fn tell<'a>(&self, written: impl Iterator<Item = &'a RowKey> + Clone, sums: &[SumChange]) {
        for Subscription { table, follower, callback } in &*self.0.read() {
            let follows = |key: &[u8]| callback.call(|| follower.follows(key)).unwrap_or(false);
            let followed = written.clone().filter(|at| at.table == *table && follows(&at.key));
            let followed: Vec<_> = followed.map(|at| (at.position, at.key.clone())).collect();
            let positions: FxHashSet<u64> = followed.iter().map(|(position, _)| position.0).collect();
            // Class 0 counts the rows that have no digest.
            let others = sums
                .iter()
                .filter(|sum| sum.table == *table && sum.n != 0 && !positions.contains(&sum.position.0));
            let others: Vec<_> = others.map(|sum| (sum.position, sum.by)).collect();
            if !followed.is_empty() || !others.is_empty() {
                _ = callback.call(|| follower.changed(&followed, &others));
            }
        }
    }
}
