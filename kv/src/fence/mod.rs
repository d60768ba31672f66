//! The fences of objects, which keep the late attempts of a finished call from undoing later calls.
//!
//! A numbered retry that has succeeded adds an entry to the object's version vector. The actor stands for the call, and the
//! counter holds the timestamp of its write. So merges and contexts carry fences, and the stored format does not change.
//! A coordinator that knows the fence skips the call's other attempts. If a stale one writes such an attempt,
//! [readers ignore it](crate::view).
//!
//! Timestamps alone can't stop an attempt that a proxy has held back, since it arrives as the newest write. A fence stops it
//! if the later call has read the key, with overlapping quorums.

#[cfg(test)]
mod model;

use crate::{
    Client, Content, GetOptions, Writes,
    object::{ArchivedSibling, Object, Sibling},
    restore::Restore,
    touch,
};
use rondel_buckets::Bucket;
use rondel_core::{
    causal::{Actor, Dot, Entries, Hlc, Incarnation},
    proto::{Msg, id::RequestId},
    request::{Options, RequestError, RequestOrigin, keep_row_memory},
};
use std::time::Instant;

/// No other actor has this birth.
const BIRTH: u64 = u64::MAX;
/// The most fences that an object gains, since contexts travel in headers. Pruning its version vector removes them.
const FENCES_MAX: usize = 32;
/// The timestamp in the fence of a call that has no sibling in the object. No sibling is later.
const UNKNOWN: Hlc = Hlc(u64::MAX - 1);

/// Returns the timestamp of the write with which the call `request` has succeeded, if `vector` has its fence.
pub(crate) fn finished_at(vector: &impl Entries, request: RequestId) -> Option<Hlc> {
    // Most objects have no fence, and need not hash the id.
    let counter = if count(vector) > 0 { vector.get(actor_of(request)) } else { 0 };
    (counter > 0).then_some(Hlc(!counter))
}

pub(crate) fn count(vector: &impl Entries) -> usize {
    (0..vector.count()).filter(|index| vector.entry(*index).0.birth == BIRTH).count()
}

/// Whether `vector` covers every write that `other` covers. A fence is no write.
pub(crate) fn covers_writes(vector: &impl Entries, other: &impl Entries) -> bool {
    let mut entries = (0..other.count()).map(|index| other.entry(index));
    entries.all(|(actor, counter)| actor.birth == BIRTH || vector.get(actor) >= counter)
}

impl Client {
    /// Leaves a fence for the call `request`, which has succeeded, if `origin` is a numbered retry.
    ///
    /// # Errors
    /// [`RequestError::Unknown`], since an earlier attempt may still take effect.
    pub(crate) async fn fence_retry(
        &self,
        origin: &RequestOrigin,
        (bucket, key): (&Bucket, &[u8]),
        request: RequestId,
        writes: Writes,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let is_retry = origin.attempt().is_some_and(|(_, number)| number.get() > 1);
        if !is_retry || !self.cluster.is_finalized() {
            return Ok(());
        }

        // The update carries the object that was read. Boxed, so that it does not enlarge the future of every put.
        let fenced = Box::pin(keep_row_memory(self.write_fence(bucket, key, request, writes, deadline)));
        fenced.await.ok_or(RequestError::Unknown)
    }

    async fn write_fence(
        &self,
        bucket: &Bucket,
        key: &[u8],
        request: RequestId,
        writes: Writes,
        deadline: Instant,
    ) -> Option<()> {
        let at = self.buckets.locate(bucket, key).ok()?;

        // The read asks for no more replicas than the write, so that the call stays as available.
        let get = GetOptions {
            r: Some(writes.w.unwrap_or(at.props.w)),
            pr: Some(writes.pw.unwrap_or(at.props.pw)),
            n_val: writes.n_val,
            strict: writes.strict,
            timeout: Some(self.left(deadline)),
            ..GetOptions::default()
        };
        let read = self.read(bucket, key, &get).await.ok()?;
        let Some(object) = with_fence(read.object(), request, self.now_ms()) else { return Some(()) };
        drop(read);

        let options = Writes { timeout: Some(self.left(deadline)), ..writes }.of_core(&at.props).ok()?;
        let options = Options { retry_elsewhere: true, frees_room: true, ..options };
        let merged = self.service.update(at.row, Restore { object, replace: true }).options(options).await;
        matches!(merged, Ok(_) | Err(RequestError::Repeated)).then_some(())
    }
}

/// Returns what was `read` with the fence of `request`, or `None` if it has no room for one.
fn with_fence(read: Option<&Msg<Object>>, request: RequestId, now_ms: u64) -> Option<Object> {
    let actor = actor_of(request);
    let stored = read.map_or(&[][..], |read| read.siblings.as_slice());
    let attempts = stored.iter().filter(|sibling| actor_of(sibling.request()) == actor);
    let written = attempts.map(ArchivedSibling::hlc).max().unwrap_or(UNKNOWN);

    let mut object = read.map(Msg::to_owned).unwrap_or_default();
    if object.vector.get(actor) == 0 && count(&object.vector) >= FENCES_MAX {
        return None;
    }

    // A row needs a sibling. This tombstone loses to every write, including those that the read has missed.
    if object.siblings.is_empty() {
        let now = Hlc(now_ms.saturating_mul(1 << 16));
        let tombstone = Sibling::new(Dot { actor, counter: 1 }, request, now, Content::tombstone());
        object.siblings.push(touch::modified_at(tombstone, Hlc(0)));
    }

    // A merge keeps the highest counter, and so the earliest timestamp. A late retry can't move its fence.
    object.vector.add(Dot { actor, counter: !written.min(UNKNOWN).0 });
    Some(object)
}

fn actor_of(request: RequestId) -> Actor {
    Actor { incarnation: Incarnation(touch::call_hash(request)), birth: BIRTH }
}
