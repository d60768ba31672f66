//! Restores an object from a backup in one idempotent write.
//!
//! The requester builds the object, and the coordinator merges it as a replica would. The object either keeps its history
//! (dots, version vector and timestamps), or supersedes what a quorum holds under an actor that every requester derives alike.
//! In both cases a repeated or delayed restore adds no sibling.
//!
//! * New dots are not the coordinator's. Otherwise a retry through another node would not supersede a first attempt
//!   that is cut off, and a restored counter would count twice. In return, a failed attempt is like any failed write:
//!   it may outlive a delete that did not see it.
//! * A cluster's own backup always gets new dots. A key that the cluster lacks was deleted, and a tombstone on some
//!   replica would cover the old ones.
//! * Another cluster's backup keeps its dots if its version vector covers what a quorum holds. Otherwise a link to a
//!   survivor would count each counter twice, and no tombstone there would cover the new dots.
//! * The restore reads all owners before it keeps the dots, since one may still have a tombstone that the others have
//!   collected. If one is silent and the cluster has ever collected tombstones, the value gets new dots.
//! * A CRDT keeps its dots only if the merge yields exactly the backup's facts. A removal has no dot, so a set that was
//!   restored and erased would lose those elements again.

use crate::{
    client::{Client, plain},
    error::PutError,
    fence,
    get::GetOptions,
    object::{self, Object, Sibling, latest},
    put::read_failed,
    rewind::have_same_content,
    view::{ObjectView, view},
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, Located, NameError, Props, Reads, Writes, parts};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc, VersionVector},
    message,
    proto::{
        Msg,
        id::{Actor, Incarnation, RequestId},
    },
    request::{Need, Options, RequestError},
    vnode::{Ctx, Handle, Merged, Refusal, Registry, StoredItem},
};
use std::{sync::LazyLock, time::Duration};

/// How long a restore waits for all replicas before it settles for a quorum.
const ALL_REPLICAS_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of restoring a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restored {
    /// The key was restored.
    Done,
    /// The key already has a value, which was kept.
    Stays,
    /// The key was deleted in the backup, or has expired since.
    Nothing,
}

/// Merges an object into the key, and replies whether it did. Coordinated: sent with `update`.
#[message(id = 5, reply = bool, write, released = none)]
pub(crate) struct Restore {
    pub(crate) object: Object,
    /// If false, a value that the object has not seen makes the coordinator refuse.
    pub(crate) replace: bool,
}

pub(crate) fn register(on: &mut Registry<KvVnode>) {
    on.on::<Restore>();
}

impl Handle<Restore> for KvVnode {
    fn handle(&mut self, restore: &Msg<Restore>, ctx: &mut Ctx<'_, Object>) -> Result<bool, Refusal> {
        let Restore { object, replace } = restore.to_owned();
        let held = match ctx.held() {
            StoredItem::Absent => {
                ctx.put(&object);
                return Ok(true);
            }
            StoredItem::Item(held) => held,
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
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
    /// Restores an object as a new write, with all its siblings and their expiry times, if the key has no value, or has
    /// others and `replace` is set. Commit hooks do not run. With `is_trial` it only reports the outcome.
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

    /// The fast path of [`Client::restore_with_history`]: merges in batches those objects whose keys the cluster has never
    /// known. Returns the outcome of each row, or `None` if it must be restored by itself.
    pub async fn restore_absent(&self, rows: &[(Bytes, Bytes)]) -> Vec<Option<Restored>> {
        let loadable = |(index, (row, object)): (usize, &(Bytes, Bytes))| {
            let Located { row, props, .. } = self.locate_row(row).filter(|at| plain(&at.props).is_ok())?;
            let object = Msg::<Object>::from_bytes(object.clone()).ok()?;
            let has_value = !self.values_of(&object, Some(&props)).is_empty();
            let outcome = if has_value { Restored::Done } else { Restored::Nothing };
            Some(((index, outcome), (row, props.stored_n_val(), object)))
        };
        let (outcomes, items): (Vec<_>, Vec<_>) = rows.iter().enumerate().filter_map(loadable).unzip();
        let mut restored = vec![None; rows.len()];
        for ((index, outcome), is_loaded) in outcomes.into_iter().zip(self.service.load_absent(&items).await)
        {
            restored[index] = is_loaded.then_some(outcome);
        }
        restored
    }

    /// Returns the version vector of a row, deleted or not; `None` if the cluster has no such row or bucket type.
    ///
    /// # Errors
    /// [`RequestError`]: no quorum has answered.
    pub async fn version_vector(&self, row: &[u8]) -> Result<Option<VersionVector>, RequestError> {
        let Some(Located { row, props, .. }) = self.locate_row(row) else { return Ok(None) };
        let found = self.service.read(row).options(Reads::default().of_core(&props)?).await?;
        Ok(found.item.map(|object| object.vector.to_vector()))
    }

    /// Locates the key of a row from another cluster, whose bucket type may have another placement. `None` if the row is
    /// malformed or its type is unknown.
    fn locate_row(&self, row: &[u8]) -> Option<Located> {
        let (bucket, key) = bucket_of(row).ok()?;
        self.buckets.locate(&bucket, key).ok()
    }

    /// The values that a reader would see in an object, newest first.
    pub(crate) fn values_of(&self, object: &Msg<Object>, props: Option<&Props>) -> Vec<Sibling> {
        let keeps_siblings = props.is_none_or(Props::keeps_siblings);
        let mut values = ObjectView::of(object).siblings(self.now_ms(), keeps_siblings);
        values.retain(|sibling| !sibling.is_deleted());
        values
    }

    /// Reads a key from all its owners, or else from a quorum. Also returns whether all have answered.
    pub(crate) async fn read_for_restore(
        &self,
        bucket: &Bucket,
        key: &[u8],
    ) -> Result<(crate::get::Read, bool), PutError> {
        self.read_all_or(bucket, key, &GetOptions::default()).await
    }

    /// Reads a key from all its owners, or else with the options `otherwise`. Also returns whether all have answered.
    pub(crate) async fn read_all_or(
        &self,
        bucket: &Bucket,
        key: &[u8],
        otherwise: &GetOptions,
    ) -> Result<(crate::get::Read, bool), PutError> {
        let of_all = GetOptions {
            r: Some(Need::All),
            pr: Some(Need::All),
            timeout: Some(ALL_REPLICAS_TIMEOUT),
            ..GetOptions::default()
        };
        if let Ok(read) = self.read(bucket, key, &of_all).await {
            return Ok((read, true));
        }
        Ok((self.read(bucket, key, otherwise).await.map_err(read_failed)?, false))
    }

    async fn restore_as(
        &self,
        history: History,
        row: &[u8],
        object: Bytes,
        replace: bool,
        is_trial: bool,
    ) -> Result<Restored, PutError> {
        let (bucket, key) = bucket_of(row)?;
        let backup =
            Msg::<Object>::from_bytes(object).map_err(|bad| RequestError::Refused(bad.to_string()))?;
        let props = self.buckets.props(&bucket);
        let values = self.values_of(&backup, props.as_deref().ok());
        let outcome = if values.is_empty() { Restored::Nothing } else { Restored::Done };
        if values.is_empty() && (is_trial || history == History::Rewrite) {
            return Ok(outcome);
        }
        let props = match props {
            // The real restore creates the bucket type first.
            Err(NameError::UnknownType(_)) if is_trial => return Ok(outcome),
            props => props?,
        };

        // A tombstone on any replica would cover the backup's dots, even if a quorum has collected it.
        let (read, is_of_all) = self.read_for_restore(&bucket, key).await?;
        let may_miss_tombstone = !is_of_all && self.cluster.collected_until_ms() > 0;
        let history = if may_miss_tombstone && !values.is_empty() { History::Rewrite } else { history };

        let (held, has_value) = (read.object(), read.fetched(true).is_some_and(|found| !found.is_deleted()));
        let is_equal =
            held.is_some_and(|held| have_same_content(&self.values_of(held, Some(&props)), &values));
        let stays = has_value && (!replace || is_equal);
        let outcome = if stays && !values.is_empty() { Restored::Stays } else { outcome };
        // An earlier attempt may have reached only some replicas, so the backup's own object is written again.
        let is_repeated = history == History::Keep
            && held.is_some_and(|held| held.vector.to_vector() == backup.vector.to_vector());
        if is_trial || !is_repeated && (stays || values.is_empty() && held.is_some()) {
            return Ok(outcome);
        }
        let keeps_history =
            history == History::Keep && held.is_none_or(|held| backup.vector.descends(&held.vector));
        let object = if keeps_history { backup.to_owned() } else { superseding(held, values, self.now_ms()) };
        let options = Options { retry_elsewhere: true, ..Writes::default().of_core(&props)? };
        match self
            .service
            .update(self.buckets.row(&bucket, key)?, Restore { object, replace })
            .options(options)
            .restoring()
            .await
        {
            Ok(false) if outcome == Restored::Done => Ok(Restored::Stays),
            Ok(_) | Err(RequestError::Repeated) => Ok(outcome),
            Err(error) => Err(error.into()),
        }
    }
}

pub(crate) fn bucket_of(row: &[u8]) -> Result<(Bucket, &[u8]), NameError> {
    let [kind, name, key] = parts(row).ok_or(NameError::EmptyKey)?;
    Ok((Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name))?, key))
}

impl Object {
    /// Returns the version vector of an encoded object if a restore has written it under new dots. Such an object may share
    /// no history with the original.
    #[must_use]
    pub fn rewritten_by_restore(object: &Bytes) -> Option<VersionVector> {
        // Earlier releases restored with puts. Where the key was unknown, their request ids end with the hash of nothing.
        static OLD_MARK: LazyLock<u128> = LazyLock::new(|| u128::from(first_u64(blake3::hash(b"")) >> 16));
        let object = Msg::<Self>::from_bytes(object.clone()).ok()?;
        let vector = object.vector.to_vector();
        let is_old_restore = |request: u128| request % (1 << 48) == *OLD_MARK;
        let is_rewritten = vector.iter().any(|(actor, _)| actor.birth == 0)
            || object.siblings.iter().any(|sibling| is_old_restore(sibling.request.0.to_native()));
        is_rewritten.then_some(vector)
    }
}

fn first_u64(hash: blake3::Hash) -> u64 {
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns an object with `values` (newest first) that supersedes `held`.
///
/// The actor follows from the values, so of two requesters that have not heard of each other the later one supersedes the
/// earlier. The counters follow from the time, so no tombstone of an earlier restore covers them, even if the quorum has
/// collected it and another replica has not.
pub(crate) fn superseding(held: Option<&Msg<Object>>, values: Vec<Sibling>, now_ms: u64) -> Object {
    let mut hasher = blake3::Hasher::new_derive_key("rondel 2: the actor of a restored object");
    for value in &values {
        hasher.update(value.vtag().as_bytes()).update(&value.content_hash);
    }
    let incarnation = first_u64(hasher.finalize());
    // No store's actor has the birth 0.
    let actor = Actor { incarnation: Incarnation(incarnation), birth: 0 };
    let mut vector = held.map(|held| held.vector.to_vector()).unwrap_or_default();
    let time = held.map_or(0, |held| latest(held).0).max(now_ms << 16);
    let counter = vector.get(actor).max(now_ms << 16);
    let renamed = |(value, step): (Sibling, u64)| {
        // A touched value would keep its old modification time, and lose against the siblings that are restored with it.
        let is_touched = value.modified() != value.hlc;
        // So would a value whose fence takes it for a late attempt.
        let is_fenced = fence::finished_at(&vector, value.request).is_some();
        let request = if is_touched || is_fenced { RequestId(!value.request.0) } else { value.request };
        Sibling::new(Dot { actor, counter: counter + step }, request, Hlc(time + step), value.content)
    };
    let siblings: Vec<Sibling> = values.into_iter().rev().zip(1..).map(renamed).collect();
    siblings.iter().for_each(|sibling| vector.add(sibling.dot));
    Object { vector, siblings }
}
