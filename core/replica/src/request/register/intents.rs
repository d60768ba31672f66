//! What a register needs from transactions when it meets one of their intents.

use super::{RegisterError, Target};
use crate::{
    caspaxos::{Holder, Item, Release},
    dispatch::Shared,
};
use futures_util::future::BoxFuture;
use std::{any::Any, sync::Arc, time::Instant};

/// The result of a step of an [`IntentResolver`].
pub type Resolving<'a, T> = BoxFuture<'a, Result<T, RegisterError>>;

/// Looks up and carries out the decision of the transaction that holds a key.
pub trait IntentResolver: Any + Send + Sync {
    /// Applies or discards a key's intent, and returns `false` if its transaction is still pending. The caller must have
    /// seen the intent before the call.
    fn resolve<'a>(&self, shared: &'a Arc<Shared>, key: &'a Target, holder: Holder) -> Resolving<'a, bool>;

    /// Returns how to release the locks of an attempt, or `None` while it is pending.
    fn decision<'a>(
        &self,
        shared: &'a Arc<Shared>,
        holder: Holder,
        deadline: Instant,
    ) -> Resolving<'a, Option<Release>>;

    /// Aborts an attempt if it is pending.
    fn wound<'a>(&self, shared: &'a Arc<Shared>, holder: Holder, deadline: Instant) -> Resolving<'a, ()>;

    /// Completes a read that has found `item` beside an intent.
    fn read_past<'a>(
        &self,
        shared: &'a Arc<Shared>,
        key: &'a Target,
        item: Item,
        holder: Holder,
    ) -> Resolving<'a, Item>;
}
