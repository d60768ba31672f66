//! Reading an object. Reference: riak_kv_get_fsm.erl; where replicas disagree, core merges and repairs them.

use crate::{
    client::{Client, plain},
    context::Context,
    error::GetError,
    object::{self, Object, Sibling, view, view_newest},
};
use rondel_buckets::{Bucket, Props, Reads};
use rondel_core::{
    proto::{Msg, id::RequestId},
    request::{Need, Options, RequestError},
};
use std::{sync::Arc, time::Duration};

/// How to read. What is not said is as the bucket type has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GetOptions {
    /// Replicas that must answer.
    pub r: Option<Need>,
    /// Owners that must answer.
    pub pr: Option<Need>,
    /// Distinct nodes that must answer.
    pub node_confirms: Option<u8>,
    /// Ask only the first so many slots of the key.
    pub n_val: Option<u8>,
    /// Fail as soon as a quorum of replicas has failed or has nothing.
    pub basic_quorum: Option<bool>,
    /// A replica that has nothing counts as an answer.
    pub notfound_ok: Option<bool>,
    /// Ask owners only, no stand-ins.
    pub strict: bool,
    /// Only the metadata: values are empty.
    pub head: bool,
    /// When the answer is of no more use, from now. Default and limit: 60 s.
    pub timeout: Option<Duration>,
}

impl GetOptions {
    /// What core is asked for by such a read of a bucket with these properties. For services beside this one whose keys are in
    /// buckets, too.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: the bucket has fewer copies than `n_val`.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        Reads::from(self).of_core(props)
    }

    /// What core is asked for once more where a read has found nothing: since the bucket's n_val was raised, an object may
    /// still be in its first `least` slots alone. None if there can't be any like that. For services beside this one, too.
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

/// What was found under a key.
#[derive(Debug, Clone, PartialEq)]
pub struct Fetched {
    /// The siblings, the newest first; never none. Some or all may be tombstones.
    pub siblings: Vec<Sibling>,
    /// What a write needs to replace all of it.
    pub context: Context,
}

impl Fetched {
    /// Whether there are only tombstones: the key was deleted.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.siblings.iter().all(Sibling::is_deleted)
    }

    pub(crate) fn of(object: &Msg<Object>, now_ms: u64, allow_mult: bool, head: bool) -> Self {
        let mut siblings = if allow_mult { view(object, now_ms) } else { view_newest(object, now_ms) };
        if head {
            siblings.iter_mut().for_each(|sibling| sibling.content.value.clear());
        }
        Self { siblings, context: Object::context(object) }
    }
}

/// An object as it is held, and how a reader of its bucket sees it.
pub(crate) struct Read {
    object: Option<Msg<Object>>,
    props: Arc<Props>,
    now_ms: u64,
}

impl Read {
    /// Its siblings, if there is anything to see.
    pub(crate) fn fetched(&self, head: bool) -> Option<Fetched> {
        let object = self.object.as_ref()?;
        let fetched = Fetched::of(object, self.now_ms, self.props.keeps_siblings(), head);
        (!fetched.siblings.is_empty()).then_some(fetched)
    }

    /// The merged object, tombstones included.
    pub(crate) fn object(&self) -> Option<&Msg<Object>> {
        self.object.as_ref()
    }

    /// Whether it was written by this request.
    pub(crate) fn has_request(&self, request: RequestId) -> bool {
        self.object.as_ref().is_some_and(|object| object::has_request(object, request))
    }
}

impl Client {
    /// Reads an object: `None` if nobody has written it. One that was deleted is found, as tombstones, until they are
    /// reaped: see [`Fetched::is_deleted`].
    ///
    /// # Errors
    /// [`GetError`]. Nothing was changed; trying again is harmless.
    pub async fn get(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: GetOptions,
    ) -> Result<Option<Fetched>, GetError> {
        Ok(self.read(bucket, key, &options).await?.fetched(options.head))
    }

    pub(crate) async fn read(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: &GetOptions,
    ) -> Result<Read, GetError> {
        let row = bucket.row(key)?;
        let (props, least_n_val) = self.buckets.props_to_read(bucket)?;
        plain(&props)?;
        let mut object = self.service.read(&row).options(asked.of_core(&props)?).await?.item;
        if object.is_none()
            && let Some(options) = asked.of_core_before(&props, least_n_val)
        {
            object = self.service.read(&row).options(options).await?.item;
        }
        Ok(Read { object, props, now_ms: self.now_ms() })
    }
}
