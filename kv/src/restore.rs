//! Restores an object from a backup in one idempotent write (docs/protocols.md §7).
//!
//! The requester builds the object, and the coordinator merges it as a replica would. The object either keeps its history
//! (dots, version vector and timestamps), or supersedes what a quorum holds under dots that every requester derives alike.
//! In both cases a repeated or delayed restore adds no sibling.

use crate::{
    client::Client,
    error::PutError,
    get::GetOptions,
    object::{self, Object, Sibling, latest, view},
    put::read_failed,
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, NameError, Writes, parts};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc},
    message,
    proto::{
        Msg,
        id::{Actor, Incarnation},
    },
    request::{Options, RequestError},
    vnode::{Ctx, Handle, Held, Merged, Refusal, Registry},
};

/// The outcome of restoring a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restored {
    /// The key was restored.
    Done,
    /// The key has a value, which stays.
    Stays,
    /// The key was deleted in the backup, or has expired since.
    Nothing,
}

/// Merges an object into the key, and replies whether it did. Coordinated: sent with `update`.
#[message(id = 5, reply = bool, write, released = none)]
struct Restore {
    object: Object,
    /// If false, a value that the object has not seen makes the coordinator refuse.
    replace: bool,
}

pub(crate) fn register(on: &mut Registry<KvVnode>) {
    on.on::<Restore>();
}

impl Handle<Restore> for KvVnode {
    fn handle(&mut self, restore: &Msg<Restore>, ctx: &mut Ctx<'_, Object>) -> Result<bool, Refusal> {
        let Restore { object, replace } = restore.to_owned();
        let held = match ctx.held() {
            Held::Absent => {
                ctx.put(&object);
                return Ok(true);
            }
            Held::Item(held) => held,
            Held::Unreadable => return Err(Refusal::Unreadable),
        };
        let is_unseen_value = |sibling: &Sibling| !sibling.is_deleted() && !object.vector.covers(sibling.dot);
        if !replace && view(&held, ctx.unix_ms()).iter().any(is_unseen_value) {
            return Ok(false);
        }
        // An unchanged object is put too: an earlier attempt may have reached this replica alone.
        ctx.put(&match object::merge(&held, &Msg::new(&object)) {
            Merged::Held => held.to_owned(),
            Merged::Incoming => object,
            Merged::Both(both) => both,
        });
        Ok(true)
    }
}

/// Whether a restored object may keep the dots and timestamps that it has in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum History {
    Keep,
    Rewrite,
}

impl Client {
    /// Restores an object as a new write, with all its siblings and their expiry times, if the key has no value or
    /// `replace` is set. Commit hooks do not run. With `is_trial` it only reports the outcome.
    ///
    /// # Errors
    /// [`PutError`]. Trying again is harmless.
    pub async fn restore(
        &self,
        row: &[u8],
        object: Bytes,
        replace: bool,
        is_trial: bool,
    ) -> Result<Restored, PutError> {
        self.restore_as(History::Rewrite, row, object, replace, is_trial).await
    }

    /// As [`Client::restore`], for the backup of another cluster. If this cluster knows nothing of the key that the backup
    /// does not know, the object keeps its dots and timestamps, and so does a tombstone. It then merges correctly with the
    /// replicas of any cluster that shares its history.
    ///
    /// An incremental backup of this cluster misses such an object, because its timestamp is old: take a full one next.
    ///
    /// # Errors
    /// [`PutError`]. Trying again is harmless.
    pub async fn restore_with_history(
        &self,
        row: &[u8],
        object: Bytes,
        replace: bool,
        is_trial: bool,
    ) -> Result<Restored, PutError> {
        self.restore_as(History::Keep, row, object, replace, is_trial).await
    }

    async fn restore_as(
        &self,
        history: History,
        row: &[u8],
        object: Bytes,
        replace: bool,
        is_trial: bool,
    ) -> Result<Restored, PutError> {
        let [kind, name, key] = parts(row).ok_or(NameError::EmptyKey)?;
        let bucket = Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name))?;
        let backup =
            Msg::<Object>::from_bytes(object).map_err(|bad| RequestError::Refused(bad.to_string()))?;
        let mut values = view(&backup, self.now_ms());
        let props = self.buckets.props(&bucket);
        if props.as_ref().is_ok_and(|props| !props.keeps_siblings()) {
            values.truncate(1);
        }
        values.retain(|sibling| !sibling.is_deleted());
        let outcome = if values.is_empty() { Restored::Nothing } else { Restored::Done };
        if values.is_empty() && (is_trial || history == History::Rewrite) {
            return Ok(outcome);
        }
        let props = match props {
            // The real restore creates the bucket type first.
            Err(NameError::UnknownType(_)) if is_trial => return Ok(outcome),
            props => props?,
        };

        let read = self.read(&bucket, key, &GetOptions::default()).await.map_err(read_failed)?;
        let (held, has_value) = (read.object(), read.fetched(true).is_some_and(|found| !found.is_deleted()));
        if values.is_empty() && held.is_some() {
            return Ok(outcome);
        }
        if has_value && !replace {
            return Ok(Restored::Stays);
        }
        if is_trial {
            return Ok(outcome);
        }
        let keeps_history =
            history == History::Keep && held.is_none_or(|held| backup.vector.descends(&held.vector));
        let object = if keeps_history { backup.to_owned() } else { superseding(held, values, self.now_ms()) };
        let options = Options { retry_elsewhere: true, ..Writes::default().of_core(&props)? };
        match self.service.update(row, Restore { object, replace }).options(options).await {
            Ok(false) if outcome == Restored::Done => Ok(Restored::Stays),
            Ok(_) | Err(RequestError::Repeated) => Ok(outcome),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns an object with `values` (newest first) that supersedes `held`.
///
/// The actor follows from the values, and the counters from how often `held` has seen them restored. So two requesters
/// that have not heard of each other issue the same dots for the same values.
fn superseding(held: Option<&Msg<Object>>, values: Vec<Sibling>, now_ms: u64) -> Object {
    let mut hasher = blake3::Hasher::new_derive_key("rondel 2: the actor of a restored object");
    for value in &values {
        hasher.update(value.vtag().as_bytes()).update(&value.content_hash);
    }
    let incarnation =
        u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"));
    // No store's actor has the birth 0.
    let actor = Actor { incarnation: Incarnation(incarnation), birth: 0 };
    let mut vector = held.map(|held| held.vector.to_vector()).unwrap_or_default();
    let (counter, time) = (vector.get(actor), held.map_or(0, |held| latest(held).0).max(now_ms << 16));
    let renamed = |(value, step): (Sibling, u64)| Sibling {
        dot: Dot { actor, counter: counter + step },
        hlc: Hlc(time + step),
        ..value
    };
    let siblings: Vec<Sibling> = values.into_iter().rev().zip(1..).map(renamed).collect();
    siblings.iter().for_each(|sibling| vector.add(sibling.dot));
    Object { vector, siblings }
}
