//! Quorum reads of objects. Follows riak_kv_get_fsm.erl. Core merges divergent replicas and performs read repair.

use crate::{
    client::{Client, plain},
    context::Context,
    error::GetError,
    object::{self, Object, Sibling},
    outline,
    view::ObjectView,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, Located, Props, Reads};
use rondel_core::{
    proto::{Msg, id::RequestId},
    request::{Need, Options, RequestError},
};
use std::{sync::Arc, time::Duration};

/// Options of a get. Unset options default to the bucket's properties.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GetOptions {
    /// Replicas that must answer.
    pub r: Option<Need>,
    /// Owners that must answer.
    pub pr: Option<Need>,
    /// Distinct nodes that must answer.
    pub node_confirms: Option<u8>,
    /// Read only the key's first `n_val` replicas.
    pub n_val: Option<u8>,
    /// Fail as soon as a majority of replicas has failed or returned not found.
    pub basic_quorum: Option<bool>,
    /// Count a not-found response towards the quorum.
    pub notfound_ok: Option<bool>,
    /// Use a strict quorum: owners only, no fallbacks.
    pub strict: bool,
    /// Return only metadata, with empty values.
    pub head: bool,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
}

impl GetOptions {
    /// Returns core's request options for this read in a bucket with `props`. Other services with buckets can use it
    /// too.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: `n_val` exceeds the bucket's replication factor.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        Reads::from(self).of_core(props)
    }

    /// Returns core's request options for a second read after the first found nothing. After the bucket's `n_val` was
    /// raised, an object may still exist only in its first `least` slots. Returns `None` if no such object can exist.
    #[must_use]
    pub fn of_core_before(&self, props: &Props, least: u8) -> Option<Options> {
        Reads::from(self).of_core_before(props, least)
    }
}

impl From<Reads> for GetOptions {
    fn from(asked: Reads) -> Self {
        let Reads { r, pr, node_confirms, n_val, basic_quorum, notfound_ok, strict, timeout } = asked;
        Self { r, pr, node_confirms, n_val, basic_quorum, notfound_ok, strict, head: false, timeout }
    }
}

impl From<&GetOptions> for Reads {
    fn from(asked: &GetOptions) -> Self {
        let GetOptions { r, pr, node_confirms, n_val, basic_quorum, notfound_ok, strict, timeout, .. } =
            *asked;
        Self { r, pr, node_confirms, n_val, basic_quorum, notfound_ok, strict, timeout }
    }
}

/// An object as a read returns it.
#[derive(Debug, Clone, PartialEq)]
pub struct Fetched {
    /// The siblings, newest first. Never empty, but some or all may be tombstones.
    pub siblings: Vec<Sibling>,
    /// The causal context with which a write replaces all these siblings.
    pub context: Context,
}

impl Fetched {
    /// Whether there are only tombstones: the key was deleted.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.siblings.iter().all(Sibling::is_deleted)
    }

    /// Returns a stored object as a read at `now_ms` shows it, or `None` if it has no siblings. Without `keeps_siblings`,
    /// only the newest one is shown.
    #[must_use]
    pub fn from_object(object: &Msg<Object>, now_ms: u64, keeps_siblings: bool) -> Option<Self> {
        Some(Self::of(object, now_ms, keeps_siblings, false)).filter(|fetched| !fetched.siblings.is_empty())
    }

    pub(crate) fn of(object: &Msg<Object>, now_ms: u64, allow_mult: bool, head: bool) -> Self {
        let view = ObjectView::of(object);
        let siblings = if head { view.heads(now_ms, allow_mult) } else { view.siblings(now_ms, allow_mult) };
        Self { siblings, context: Object::context(object) }
    }
}

/// A stored object, with the properties and time that determine how it reads.
pub(crate) struct Read {
    object: Option<Msg<Object>>,
    /// Whether the object is only an [outline], which a read of a head may return.
    pub(crate) is_outline: bool,
    props: Arc<Props>,
    now_ms: u64,
}

impl Read {
    /// The visible siblings, if any.
    pub(crate) fn fetched(&self, head: bool) -> Option<Fetched> {
        let object = self.object.as_ref()?;
        let fetched = Fetched::of(object, self.now_ms, self.props.keeps_siblings(), head);
        (!fetched.siblings.is_empty()).then_some(fetched)
    }

    /// The merged object, tombstones included.
    pub(crate) fn object(&self) -> Option<&Msg<Object>> {
        self.object.as_ref()
    }

    /// Whether `request` wrote one of the siblings.
    pub(crate) fn has_request(&self, request: RequestId) -> bool {
        self.object.as_ref().is_some_and(|object| object::has_request(object, request))
    }
}

impl Client {
    /// Reads an object, or returns `None` if there is none. A deleted object is returned as tombstones until they are
    /// garbage-collected: see [`Fetched::is_deleted`]. In a consistent bucket the read is linearizable, ignores the
    /// quorum options, and returns no tombstones.
    ///
    /// # Errors
    /// [`GetError`]. Nothing was changed, and a retry is safe.
    pub async fn get(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: GetOptions,
    ) -> Result<Option<Fetched>, GetError> {
        let Located { row, props, least_n_val, .. } = self.buckets.locate(bucket, key)?;
        if props.is_consistent() {
            // Boxed, so that it does not enlarge the future of every read.
            return Ok(Box::pin(self.get_consistent(&row, &props, &options)).await?);
        }
        Ok(self.read_row(&row, props, least_n_val, &options).await?.fetched(options.head))
    }

    /// As [`Client::get`], but returns `None` in place of the result for a large object.
    ///
    /// # Errors
    /// As [`Client::get`].
    #[doc(hidden)]
    pub async fn get_if_small(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: GetOptions,
    ) -> Result<Option<Option<Fetched>>, GetError> {
        let Located { row, props, least_n_val, .. } = self.buckets.locate(bucket, key)?;
        if props.is_consistent() {
            let found = Box::pin(self.read_consistent_outline(&row, &props, &options)).await?;
            let Some((object, is_outline)) = found else { return Ok(Some(None)) };
            return Ok((!is_outline).then(|| Some(object.into_fetched(false))));
        }

        let read = self.read_row(&row, props, least_n_val, &GetOptions { head: true, ..options }).await?;
        Ok((!read.is_outline).then(|| read.fetched(false)))
    }

    /// Reads an object without its values, and returns the length of each sibling's value.
    ///
    /// # Errors
    /// As [`Client::get`].
    #[doc(hidden)]
    pub async fn head(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: GetOptions,
    ) -> Result<Option<(Fetched, Vec<u64>)>, GetError> {
        let Located { row, props, least_n_val, .. } = self.buckets.locate(bucket, key)?;
        if props.is_consistent() {
            let found = Box::pin(self.read_consistent_outline(&row, &props, &options)).await?;
            let Some((object, is_outline)) = found else { return Ok(None) };
            let value = &object.content().value;
            let length = if is_outline { outline::value_bytes(value) } else { value.len() as u64 };
            return Ok(Some((object.into_fetched(true), vec![length])));
        }

        let read = self.read_row(&row, props, least_n_val, &GetOptions { head: true, ..options }).await?;
        let Some((object, fetched)) = read.object().zip(read.fetched(true)) else { return Ok(None) };

        let length = |sibling: &Sibling| match outline::value_at(object, sibling.dot) {
            // An expired value reads as a tombstone without a value.
            Some(_) if sibling.is_deleted() => 0,
            Some(stand_in) if read.is_outline => outline::value_bytes(stand_in),
            value => value.map_or(0, |value| value.len() as u64),
        };
        let lengths = fetched.siblings.iter().map(length).collect();
        Ok(Some((fetched, lengths)))
    }

    pub(crate) async fn read(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: &GetOptions,
    ) -> Result<Read, GetError> {
        let Located { row, props, least_n_val, .. } = self.buckets.locate(bucket, key)?;
        self.read_row(&row, props, least_n_val, asked).await
    }

    async fn read_row(
        &self,
        row: &Bytes,
        props: Arc<Props>,
        least_n_val: u8,
        asked: &GetOptions,
    ) -> Result<Read, GetError> {
        plain(&props)?;
        let (mut object, mut is_outline) = self.read_item(row, asked.of_core(&props)?, asked.head).await?;
        if object.is_none()
            && let Some(options) = asked.of_core_before(&props, least_n_val)
        {
            (object, is_outline) = self.read_item(row, options, asked.head).await?;
        }
        Ok(Read { object, is_outline, props, now_ms: self.now_ms() })
    }

    /// Returns a row's object, and whether it is only an outline.
    async fn read_item(
        &self,
        row: &Bytes,
        options: Options,
        is_head: bool,
    ) -> Result<(Option<Msg<Object>>, bool), RequestError> {
        match is_head {
            // Boxed, so that it does not enlarge the future of every read.
            true => Box::pin(self.service.read(row).options(options).or_outline()).await,
            false => Ok((self.service.read(row).options(options).await?.item, false)),
        }
    }
}
