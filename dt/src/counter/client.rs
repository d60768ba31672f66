//! The client of the deprecated counter table.
//!
//! Increments are not idempotent, so after an error the caller must know whether one was applied. [`CountError`] reports "not
//! counted" only if that is certain, and "unknown" otherwise.

use super::{Counter, Decrement, Increment, Value};
use rondel_core::{
    Cluster,
    proto::Message,
    request::{Options, RequestError, Table},
    table::{Keyed, Update},
    vnode::Handle,
};

/// Counters, by key. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Counters {
    table: Table<Counter>,
    options: Options,
}

/// Why an increment or decrement failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CountError {
    /// The update was not and will not be applied. A retry is safe.
    #[error("the counter was not updated: {0}")]
    NotCounted(#[source] RequestError),
    /// The update may have been applied on some or all replicas, or may be applied later. A retry may count twice: read
    /// the value first, or accept the inaccuracy.
    #[error("the counter may or may not have been updated: {0}")]
    Unknown(#[source] RequestError),
}

impl Counters {
    /// Returns the counters of a cluster built with `.table::<Counter>(…)`.
    ///
    /// # Panics
    /// If the table was not registered.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        Self { table: cluster.table(), options: Options::default() }
    }

    /// Returns the client with other request options. Their request id is ignored: each request gets its own.
    #[must_use]
    pub fn with_options(self, options: Options) -> Self {
        Self { options: Options { request_id: None, retry_elsewhere: false, ..options }, ..self }
    }

    /// Increments a counter, and returns its new value on the coordinator.
    ///
    /// # Errors
    /// [`CountError`], which says whether anything was counted.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: u64) -> Result<i128, CountError> {
        self.count(key, Increment { by }).await
    }

    /// Decrements a counter, and returns its new value on the coordinator.
    ///
    /// # Errors
    /// [`CountError`], which says whether anything was counted.
    pub async fn decrement(&self, key: impl AsRef<[u8]>, by: u64) -> Result<i128, CountError> {
        self.count(key, Decrement { by }).await
    }

    /// Returns a counter's value, or 0 if it does not exist. By default it merges a majority of replicas. The value
    /// includes every acknowledged update if R + W > N (`need`) and no fallback was used, or if the quorums overlap in
    /// `owners` too.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn value(&self, key: impl AsRef<[u8]>) -> Result<i128, RequestError> {
        self.table.get(key, Value).options(self.options.clone()).await
    }

    async fn count<M>(&self, key: impl AsRef<[u8]>, message: M) -> Result<i128, CountError>
    where
        M: Message<Reply = i128> + Update<Counter>,
        Keyed<Counter>: Handle<M>,
    {
        let counted = self.table.update(key, message).options(self.options.clone()).await;
        counted.map_err(|error| match error.nothing_was_done() {
            true => CountError::NotCounted(error),
            false => CountError::Unknown(error),
        })
    }
}
