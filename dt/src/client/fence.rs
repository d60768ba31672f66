//! The fences of CRDTs, which keep a late attempt of a delete from removing later updates.
//!
//! A delete without a context removes what its read finds. So a retry that has succeeded adds an entry to the value's
//! version vector, whose actor stands for the call. An attempt that finds this entry removes nothing.
//!
//! A CRDT has no timestamps, so nothing else stops a late delete that no stall or disconnect has revealed.

use super::Client;
use crate::{command::MergeBackup, context::Context, facts::Facts, key::Key};
use rondel_core::{
    causal::{Actor, Entries as _, Incarnation},
    proto::id::RequestId,
    request::{Options, RequestError, RequestOrigin},
    vnode::Digest,
};

/// No other actor has this birth.
const BIRTH: u64 = u64::MAX - 1;
/// The most fences that a value gains, since contexts travel in headers. Pruning its version vector removes them.
const FENCES_MAX: usize = 32;

impl Context {
    /// Whether another attempt of the call from `origin` had succeeded when this context was read.
    #[must_use]
    pub fn has_fence_of(&self, origin: &RequestOrigin) -> bool {
        origin.attempt().is_some_and(|(call, _)| self.0.get(actor_of(call)) > 0)
    }
}

impl Client {
    /// Leaves a fence for a delete that has succeeded, if `origin` is a numbered retry.
    ///
    /// # Errors
    /// [`RequestError::Unknown`], since an earlier attempt may still take effect.
    pub async fn fence_retry(
        &self,
        origin: &RequestOrigin,
        key: &Key,
        writes: Options,
    ) -> Result<(), RequestError> {
        let retry = origin.attempt().filter(|(_, number)| number.get() > 1);
        let Some((call, _)) = retry.filter(|_| self.cluster.is_finalized()) else { return Ok(()) };

        // The read asks for no more replicas than the write, so that the call stays as available.
        let read = self.service.read(self.row(key)).options(writes.clone()).await;
        let held = read.map_err(|_| RequestError::Unknown)?.item;
        let vector = held.map(|held| held.vector.to_vector()).unwrap_or_default();
        if vector.iter().filter(|(actor, _)| actor.birth == BIRTH).count() >= FENCES_MAX {
            return Ok(());
        }

        let facts = Facts { vector: [(actor_of(call), 1)].into_iter().collect(), ..Facts::default() };
        let options = Options { retry_elsewhere: true, frees_room: true, ..writes };
        match self.service.update(self.row(key), MergeBackup { facts, replace: true }).options(options).await
        {
            Ok(_) | Err(RequestError::Repeated) => Ok(()),
            Err(_) => Err(RequestError::Unknown),
        }
    }
}

fn actor_of(call: RequestId) -> Actor {
    Actor { incarnation: Incarnation(Digest::of(&[&call.0.to_le_bytes()]).0), birth: BIRTH }
}
