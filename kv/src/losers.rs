//! Drops the stored siblings that [no reader sees](ObjectView), so that they use no quota, let a deleted key be collected,
//! and stay gone if their bucket keeps siblings later.
//!
//! The write has the object's version vector and no new dot, so the ordinary merge removes the losers from every replica.
//! It always keeps the newest sibling, so concurrent drops can't empty a row.

use crate::{
    client::Client,
    error::{GetError, ListError},
    get::GetOptions,
    object::{Object, Sibling},
    restore::Restore,
    view::ObjectView,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rondel_buckets::{Bucket, NameError, PropsError, Writes, parts, put_part, type_prefix};
use rondel_core::{
    causal::Entries as _,
    node::ChangeError,
    proto::{Msg, Wire as _},
    request::{IndexQuery, IndexRange, Options, RequestError},
    vnode::Index,
};

/// The index field of the objects with a sibling that has lost in any bucket. A term is the [`bucket_term`].
const LOSERS_FIELD: &[u8] = &[2];
/// The index field of the objects with a sibling that has lost unless the bucket keeps siblings.
const SIBLINGS_FIELD: &[u8] = &[3];
/// The most objects in a page of either field.
const PAGE_OBJECTS: usize = 256;
/// The most objects that are rewritten at once.
const WRITES_AT_ONCE: usize = 8;

/// Adds the index entries by which a pass finds an object.
pub(crate) fn entries(row: &[u8], object: &Msg<Object>, out: &mut Index) {
    let stored = object.siblings.len();
    let Some([kind, bucket, _]) = parts(row).filter(|_| stored > 1) else { return };

    let view = ObjectView::of(object);
    let with_siblings = view.needed(true).count();
    if with_siblings < stored {
        out.add(LOSERS_FIELD, &bucket_term(kind, bucket));
    } else if view.needed(false).count() < stored {
        out.add(SIBLINGS_FIELD, &bucket_term(kind, bucket));
    }
}

/// Returns an object that reads as `object` does, and supersedes its losers.
pub(crate) fn without_losers(object: &Msg<Object>, keeps_siblings: bool) -> Object {
    let siblings = ObjectView::of(object).needed(keeps_siblings).map(Sibling::decode).collect();
    Object { vector: object.vector.to_vector(), siblings }
}

impl Client {
    /// Removes the stored values that have lost to a concurrent write from this node's share of the objects. No read
    /// changes. Call it periodically on every node: until then, such a value counts in the [totals](Client::totals), and
    /// keeps a deleted key from being collected.
    ///
    /// # Errors
    /// [`RequestError`]: some objects may still have such values. A retry is safe.
    pub async fn drop_losers(&self) -> Result<(), RequestError> {
        // Every object has a first replica, whatever its replication factor.
        let all = IndexQuery { n: Some(1), ..IndexQuery::default() };
        self.drop_losers_in(IndexRange::from(all).first_owned()).await
    }

    /// As [`Client::drop_losers`], for all objects of a bucket type.
    ///
    /// # Errors
    /// [`ListError`]: some objects may still have such values. A retry is safe.
    #[doc(hidden)]
    pub async fn drop_losers_of_type(&self, kind: &[u8]) -> Result<(), ListError> {
        Ok(Box::pin(self.drop_losers_in(self.objects_of_type(kind)?)).await?)
    }

    /// Whether any row of a bucket type stores more siblings than a reader without siblings needs.
    ///
    /// # Errors
    /// [`ListError`]. Nothing was changed.
    #[doc(hidden)]
    pub async fn stores_older_siblings(&self, kind: &[u8]) -> Result<bool, ListError> {
        let mut first = self.objects_of_type(kind)?.limit(1);
        for field in [LOSERS_FIELD, SIBLINGS_FIELD] {
            first.query.field = Bytes::from_static(field);
            if !self.service.range(&first).await?.entries.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the range of a bucket type's terms, without a field.
    fn objects_of_type(&self, kind: &[u8]) -> Result<IndexRange, NameError> {
        let all = IndexQuery { n: Some(self.least_n_val_of_type(kind)?), ..IndexQuery::default() };
        Ok(IndexRange::from(all).prefix(type_prefix(kind)))
    }

    /// Drops the losers in the type `kind` before they become visible. `prefix` is that of the type, or of one bucket.
    pub(crate) async fn drop_losers_before_change(
        &self,
        kind: &[u8],
        prefix: Vec<u8>,
    ) -> Result<(), PropsError> {
        let scope = self.objects_of_type(kind)?.prefix(prefix);
        Box::pin(self.drop_losers_in(scope)).await.map_err(|error| {
            let why =
                format!("siblings stay off, because overwritten values could not be removed first: {error}");
            ChangeError::Undecided(why).into()
        })
    }

    /// Drops the losers of the objects whose terms are in `scope`, which names no field.
    async fn drop_losers_in(&self, scope: IndexRange) -> Result<(), RequestError> {
        let mut outcome = Ok(());
        for field in [LOSERS_FIELD, SIBLINGS_FIELD] {
            let mut rest = scope.clone().limit(PAGE_OBJECTS);
            rest.query.field = Bytes::from_static(field);
            loop {
                let page = self.service.range(&rest).await?;
                let may_have_losers =
                    |(bucket, _): &(Bucket, Bytes)| field == LOSERS_FIELD || !self.keeps_siblings(bucket);
                let names = page.entries.iter().filter_map(|entry| name_of(&entry.key));
                let names: Vec<_> = names.filter(may_have_losers).collect();

                // One object that can't be written must not hold up the others.
                let drops = stream::iter(names).map(|(bucket, key)| self.drop_losers_of(bucket, key));
                let outcomes: Vec<_> = drops.buffered(WRITES_AT_ONCE).collect().await;
                outcome = outcomes.into_iter().fold(outcome, Result::and);

                let Some(last) = page.cursor() else { break };
                if name_of(&last.key).is_some_and(|name| !may_have_losers(&name)) {
                    // Skip the rest of a bucket whose siblings are all live.
                    rest = rest.gt(&last.term);
                }
                rest = rest.after(last);
            }
        }
        outcome
    }

    async fn drop_losers_of(&self, bucket: Bucket, key: Bytes) -> Result<(), RequestError> {
        let read = match self.read(&bucket, &key, &GetOptions::default()).await {
            Ok(read) => read,
            Err(GetError::Request(error)) => return Err(error),
            // The bucket type is being deleted.
            Err(GetError::Name(_)) => return Ok(()),
        };
        // The properties are read after the object, which may have siblings because they have just changed.
        let (Some(stored), Ok(at)) = (read.object(), self.buckets.locate(&bucket, &key)) else {
            return Ok(());
        };

        let object = without_losers(stored, at.props.keeps_siblings());
        if object.siblings.len() == stored.siblings.len() {
            return Ok(());
        }

        let options =
            Options { retry_elsewhere: true, frees_room: true, ..Writes::default().of_core(&at.props)? };
        match self.service.update(at.row, Restore { object, replace: true }).options(options).await {
            Ok(_) | Err(RequestError::Repeated) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether a bucket keeps siblings, or its properties are unknown.
    pub(crate) fn keeps_siblings(&self, bucket: &Bucket) -> bool {
        self.buckets.props(bucket).ok().is_none_or(|props| props.keeps_siblings())
    }
}

/// Returns the [`Bucket::prefix`] of a bucket.
fn bucket_term(kind: &[u8], bucket: &[u8]) -> Vec<u8> {
    let mut term = type_prefix(kind);
    put_part(&mut term, bucket);
    term
}

fn name_of(row: &Bytes) -> Option<(Bucket, Bytes)> {
    let [kind, bucket, key] = parts(row)?;
    Some((Bucket::typed(row.slice_ref(kind), row.slice_ref(bucket)).ok()?, row.slice_ref(key)))
}
