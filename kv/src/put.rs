//! Quorum writes of objects. Follows riak_kv_put_fsm.erl. The coordinator's vnode creates the sibling. Core then sends
//! the resulting object to all replicas in parallel, and waits for the requested quorum and durability.

use crate::{
    base62::base62,
    client::{Client, OBJECT_BYTES_MAX, plain},
    command::{Condition, Put, PutRefusal, PutReply},
    consistent::Preconditions,
    content::Content,
    context::{BadContext, Context},
    echo::{PutWithoutEcho, is_large_echo, restore_value},
    error::{GetError, PutError},
    get::{Fetched, GetOptions},
    index,
    object::{Object, nameless},
    touch::keeping_expiry,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, Located, Props, Writes};
use rondel_core::{
    proto::{Msg, id::RequestId},
    request::{Need, Options, RequestError, RequestOrigin},
};
use std::time::Duration;

/// Options of a put. Unset options default to the bucket's properties.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// The causal context: the writes that this put replaces. With the empty context, the value replaces tombstones and
    /// becomes a sibling of existing values.
    pub context: Context,
    /// The precondition of the write.
    pub condition: Condition,
    /// Replicas that must acknowledge the write. All must have it on disk, unless `dw` is lower.
    pub w: Option<Need>,
    /// Owners that must have the write on disk.
    pub pw: Option<Need>,
    /// Replicas that must have the write on disk, at least one. If it is less than `w`, the other replicas may
    /// acknowledge from memory, and the write survives only the loss of fewer than `dw` stores. Defaults to the greater
    /// of `w` and the bucket's `dw`. The bucket's [`SyncOnWrite`](crate::SyncOnWrite) may override both rules.
    pub dw: Option<Need>,
    /// Distinct nodes that must have the write on disk.
    pub node_confirms: Option<u8>,
    /// The N that `quorum` and `all` refer to, at most the bucket's `n_val`. The write still goes to all of the
    /// bucket's replicas.
    pub n_val: Option<u8>,
    /// Use a strict quorum: owners only, no fallbacks.
    pub strict: bool,
    /// Return the coordinator's object after the write.
    pub return_body: bool,
    /// The time to live, in whole seconds. An expiry time in the content overrides it. Defaults to the bucket's `ttl`.
    pub ttl: Option<Duration>,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
    /// Identifies the write across retries, so that each coordinator applies it once and readers see it once. A write
    /// with an id also replaces a sibling with equal content.
    pub request_id: Option<RequestId>,
}

impl PutOptions {
    /// Returns core's request options for this write in a bucket with `props`. Other services with buckets can use it
    /// too.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: `n_val` exceeds the bucket's replication factor.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        Writes::from(self).of_core(props)
    }

    /// Replaces the quorum options and the timeout.
    #[must_use]
    pub fn with_quorums(self, asked: Writes) -> Self {
        let Writes { w, pw, dw, node_confirms, n_val, strict, timeout } = asked;
        Self { w, pw, dw, node_confirms, n_val, strict, timeout, ..self }
    }
}

impl From<&PutOptions> for Writes {
    fn from(asked: &PutOptions) -> Self {
        let PutOptions { w, pw, dw, node_confirms, n_val, strict, timeout, .. } = *asked;
        Self { w, pw, dw, node_confirms, n_val, strict, timeout }
    }
}

/// The result of a successful put.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    /// The key, which this node generates if the request had none.
    pub key: Bytes,
    /// The resulting object, if `return_body` was set.
    pub object: Option<Fetched>,
}

impl Client {
    /// Writes a value. If `key` is `None`, generates a key.
    ///
    /// In a consistent bucket, a put without a context creates the key, and one with a context replaces exactly that
    /// version. Otherwise it fails with [`PutError::MatchFound`], [`PutError::Modified`] or [`PutError::NotFound`].
    ///
    /// # Errors
    /// [`PutError`], which says whether anything may have been written. A partial write is not rolled back. A retry
    /// with the same `request_id` is safe.
    pub async fn put(
        &self,
        bucket: &Bucket,
        key: Option<&[u8]>,
        mut content: Content,
        mut asked: PutOptions,
    ) -> Result<Stored, PutError> {
        let key = key.map_or_else(|| self.make_key(), Bytes::copy_from_slice);
        let Located { row, props, .. } = self.buckets.locate(bucket, &key)?;
        if props.is_consistent() {
            // Boxed, so that it does not enlarge the future of every put.
            let put = Box::pin(self.put_if(bucket, Some(&key), content, asked, Preconditions::default()));
            return Ok(put.await?.0);
        }
        plain(&props)?;
        if !props.precommit.is_empty() {
            // Boxed, so that it does not enlarge the future of every put.
            content = Box::pin(self.run_pre_commit(&props, bucket, &key, content))
                .await
                .map_err(RequestError::Refused)?;
        }
        let keeps_expiry = content.expires_at_ms.is_some() && !asked.context.is_empty();
        self.set_expiry(&mut content, asked.ttl.or(props.ttl));
        let object_bytes_max = self.config.limits.object_bytes_max.min(OBJECT_BYTES_MAX);
        index::check(&row, &content)?;
        if content.bytes() as u64 > object_bytes_max {
            return Err(PutError::TooLarge { bytes: content.bytes() as u64, max: object_bytes_max });
        }
        let request_id = asked.request_id.unwrap_or_else(|| nameless(self.service.new_request_id()));
        let request_id =
            if keeps_expiry { keeping_expiry(request_id, asked.context.seen) } else { request_id };

        let deadline = self.deadline(asked.timeout);
        let mut timeout = asked.timeout;
        let mut post_commit = None;
        if !props.postcommit.is_empty() {
            post_commit =
                Some(Box::pin(self.prepare_post_commit(&props, bucket, &key, &content, deadline)).await?);
            timeout = Some(self.left(deadline));
        }
        if asked.condition != Condition::Always {
            // The coordinator may still hold a value whose deletion the quorum has shown. The context tells it so.
            if let Some(deleted) = Box::pin(self.try_condition(bucket, &key, &asked, request_id)).await? {
                asked.context.vector.merge(&deleted.vector);
                asked.context.seen = asked.context.seen.max(deleted.seen);
            }
            timeout = Some(self.left(deadline));
        }

        let writes = Writes { timeout, ..Writes::from(&asked) };
        let options = Options {
            request_id: Some(request_id),
            retry_elsewhere: true,
            frees_room: content.tombstone,
            ..writes.of_core(&props)?
        };
        let put = Put {
            context: asked.context.vector,
            seen: asked.context.seen,
            content,
            condition: asked.condition,
            allow_mult: props.keeps_siblings(),
            return_body: asked.return_body,
            siblings_max: self.config.limits.siblings_max,
            object_bytes_max,
        };
        let mut kept_value = None;
        let reply = if is_large_echo(put.return_body, &put.content)
            && self.service.member_without::<PutWithoutEcho>().is_none()
        {
            let put = Msg::new(&PutWithoutEcho(put));
            kept_value = Some(put.bytes().slice_ref(&put.0.content.value));
            let request = self.service.update_archived(row, put).options(options).stamped_on_arrival();
            if props.is_moving() { request.by_first_owner() } else { request }.await
        } else {
            let request =
                self.service.update(row, put).options(options).stamped_on_arrival().bulk(self.has_bulk_puts);
            if props.is_moving() { request.by_first_owner() } else { request }.await
        };
        let is_stored =
            matches!(reply, Ok(PutReply::Done | PutReply::Object(_)) | Err(RequestError::Repeated));
        if let Some(post_commit) = post_commit.filter(|_| is_stored) {
            post_commit.spawn(asked.request_id);
        }
        if is_stored && asked.request_id.is_some() {
            let origin = RequestOrigin::current().with_id(asked.request_id);
            self.fence_retry(&origin, (bucket, &key[..]), request_id, writes, deadline).await?;
        }

        let object = match reply {
            Ok(PutReply::Done) => None,
            Ok(PutReply::Object(object)) => {
                let encoded = Msg::new(&object);
                drop(object);
                let mut fetched = Fetched::of(&encoded, self.now_ms(), props.keeps_siblings(), false);
                if let Some((sibling, value)) = fetched.siblings.first_mut().zip(kept_value) {
                    restore_value(sibling, value);
                }
                Some(fetched)
            }
            Ok(PutReply::Refused(refusal)) => return Err(self.refused(refusal)),
            // An earlier attempt succeeded and reached its quorum. Only the reply was lost.
            Err(RequestError::Repeated) if !asked.return_body => None,
            Err(RequestError::Repeated) => {
                let timeout = Some(self.left(deadline));
                let read =
                    Box::pin(self.get(bucket, &key, GetOptions { timeout, ..GetOptions::default() })).await;
                // The put succeeded, so a failed read must not report that nothing was written.
                read.map_err(|_| PutError::Request(RequestError::Repeated))?
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Stored { key, object })
    }

    /// Returns the context with which the [current request](RequestOrigin) replaces what it has just read. It leaves out the
    /// writes that have overtaken the request, which may follow a retry that has succeeded elsewhere.
    #[must_use]
    pub fn context_to_replace(&self, read: Fetched) -> Context {
        let origin = RequestOrigin::current();
        let (later, earlier): (Vec<_>, Vec<_>) =
            read.siblings.iter().partition(|sibling| origin.precedes(&self.env, sibling.modified()));
        if later.is_empty() {
            return read.context;
        }

        let before_later = |(actor, counter): (_, u64)| {
            let dots = later.iter().map(|sibling| sibling.dot).filter(|dot| dot.actor == actor);
            (actor, dots.map(|dot| dot.counter.saturating_sub(1)).fold(counter, u64::min))
        };
        let entries = read.context.vector.iter().map(before_later).filter(|(_, counter)| *counter > 0);
        let seen = earlier.iter().map(|sibling| sibling.modified()).max().unwrap_or_default();
        Context { vector: entries.collect(), seen }
    }

    /// Whether a put would replace all siblings of an object with a value no larger than the largest, according to a read.
    ///
    /// # Errors
    /// [`GetError`]. Nothing was changed.
    pub async fn put_shrinks(
        &self,
        bucket: &Bucket,
        key: &[u8],
        content: &Content,
        context: &Context,
    ) -> Result<bool, GetError> {
        let keeps_siblings = self.buckets.props(bucket)?.keeps_siblings();
        if keeps_siblings && context.is_empty() {
            return Ok(false);
        }
        let stored = self.get(bucket, key, GetOptions::default()).await?;
        Ok(stored.filter(|stored| !stored.is_deleted()).is_some_and(|stored| {
            // Concurrent puts can all pass and become siblings. Compared with their sum, values could then grow each round.
            let stored_bytes =
                stored.siblings.iter().map(|sibling| sibling.content.bytes()).max().unwrap_or(0);
            let replaces_all = !keeps_siblings || context.covers(&stored.context);
            // A context that is ahead of the object would enlarge its version vector.
            replaces_all && stored.context.covers(context) && content.bytes() <= stored_bytes
        }))
    }

    /// Sets the expiry time of a value that has none.
    pub(crate) fn set_expiry(&self, content: &mut Content, ttl: Option<Duration>) {
        if let Some(ttl) = ttl.filter(|_| !content.tombstone && content.expires_at_ms.is_none()) {
            // Round to a second, so that a prompt retry has equal content and creates no sibling.
            let at_s = self.now_ms().div_ceil(1_000).saturating_add(ttl.as_secs());
            content.expires_at_ms = Some(at_s.saturating_mul(1_000));
        }
    }

    /// Checks the precondition with a quorum read, and returns the context of a key that must be absent and is deleted. The
    /// coordinator checks only for writes that this read has not seen.
    async fn try_condition(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: &PutOptions,
        request_id: RequestId,
    ) -> Result<Option<Context>, PutError> {
        let get =
            GetOptions { head: true, timeout: asked.timeout, strict: asked.strict, ..GetOptions::default() };
        let read = self.read(bucket, key, &get).await.map_err(read_failed)?;
        if read.has_request(request_id) {
            return Ok(None);
        }
        let live = read.fetched(true).filter(|fetched| !fetched.is_deleted());
        match (asked.condition, live) {
            (Condition::Absent, Some(_)) => Err(PutError::MatchFound),
            (Condition::Unchanged, None) => Err(PutError::NotFound),
            (Condition::Unchanged, Some(fetched)) if !asked.context.covers(&fetched.context) => {
                Err(PutError::Modified)
            }
            (Condition::Absent, None) => Ok(read.object().map(Object::context)),
            _ => Ok(None),
        }
    }

    fn refused(&self, refusal: PutRefusal) -> PutError {
        let limits = &self.config.limits;
        match refusal {
            PutRefusal::MatchFound => PutError::MatchFound,
            PutRefusal::Modified => PutError::Modified,
            PutRefusal::TooManySiblings => PutError::TooManySiblings { max: limits.siblings_max },
            PutRefusal::TooLarge(bytes) => {
                PutError::TooLarge { bytes, max: limits.object_bytes_max.min(OBJECT_BYTES_MAX) }
            }
            PutRefusal::ContextAhead => PutError::Context(BadContext),
        }
    }

    /// Generates a random key, as a put without a key does.
    #[must_use]
    pub fn make_key(&self) -> Bytes {
        base62(self.env.random_u128()).into()
    }
}

pub(crate) fn read_failed(error: GetError) -> PutError {
    match error {
        GetError::Name(name) => PutError::Name(name),
        GetError::Request(request) => PutError::Request(request),
    }
}
