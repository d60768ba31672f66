//! Writing an object. Reference: riak_kv_put_fsm.erl. The coordinator's vnode makes the sibling; core sends the
//! resulting object to all replicas at once and waits for enough of them to have it, as durably as is asked for.

use crate::{
    base62::base62,
    client::{Client, OBJECT_BYTES_MAX, plain},
    command::{Condition, Put, PutRefusal, PutReply},
    content::Content,
    context::{BadContext, Context},
    error::{GetError, PutError},
    get::{Fetched, GetOptions},
    index,
    object::nameless,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, Props, Writes};
use rondel_core::{
    proto::{Msg, id::RequestId},
    request::{Need, Options, RequestError},
};
use std::time::Duration;

/// How to write. What is not said is as the bucket type has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// What the writer has seen, and so replaces. With the empty context the value becomes a sibling of whatever is there,
    /// except for tombstones.
    pub context: Context,
    /// On which condition it is done.
    pub condition: Condition,
    /// Replicas that must have it: durably, unless `dw` asks for fewer durable ones.
    pub w: Option<Need>,
    /// Owners that must have it durably.
    pub pw: Option<Need>,
    /// Replicas that must have it durably, at least one. What is said here counts even if it is less than `w`: for the
    /// rest it is then enough that a replica has it in memory, and the write survives only as long as fewer than `dw`
    /// stores are lost. If nothing is said, as many as `w`, and no fewer than the bucket type asks for. The type's
    /// [`SyncOnWrite`](crate::SyncOnWrite) may say otherwise of both.
    pub dw: Option<Need>,
    /// Distinct nodes that must have it durably.
    pub node_confirms: Option<u8>,
    /// Of how many replicas `quorum` and `all` speak, at most the bucket's n_val. The write goes to all of those in
    /// any case.
    pub n_val: Option<u8>,
    /// Owners only, no stand-ins.
    pub strict: bool,
    /// Give back the object as the coordinator has it afterwards.
    pub return_body: bool,
    /// After which time the value reads as deleted, to the second. What the content says itself goes before; without either it
    /// is as the bucket has it.
    pub ttl: Option<Duration>,
    /// When the answer is of no more use, from now. Default and limit: 60 s.
    pub timeout: Option<Duration>,
    /// The same over all tries of one write, so that it is done once by each coordinator and shown once to readers. A write
    /// with an id also replaces a sibling that says the same.
    pub request_id: Option<RequestId>,
}

impl PutOptions {
    /// What core is asked for by such a write to a bucket with these properties. For services beside this one whose keys are
    /// in buckets, too.
    ///
    /// # Errors
    /// [`RequestError::Unsatisfiable`]: the bucket has fewer copies than `n_val`.
    pub fn of_core(&self, props: &Props) -> Result<Options, RequestError> {
        Writes::from(self).of_core(props)
    }

    /// The same with these quorums.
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

/// What became of a write.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    /// The key, made by this node if the request had none.
    pub key: Bytes,
    /// The object, if it was asked for.
    pub object: Option<Fetched>,
}

impl Client {
    /// Writes a value. Without a key, one is made.
    ///
    /// # Errors
    /// [`PutError`]; it says whether anything may have been written. A write that failed half-way is not undone.
    /// Trying again is harmless with the same `request_id`.
    pub async fn put(
        &self,
        bucket: &Bucket,
        key: Option<&[u8]>,
        content: Content,
        asked: PutOptions,
    ) -> Result<Stored, PutError> {
        let key = key.map_or_else(|| self.make_key(), Bytes::copy_from_slice);
        let row = bucket.row(&key)?;
        let props = self.buckets.props(bucket)?;
        plain(&props)?;
        let content = self.to_write(bucket, &key, content, asked.ttl, &props)?;
        let object_bytes_max = self.config.limits.object_bytes_max.min(OBJECT_BYTES_MAX);
        index::check(&row, &content)?;
        if content.bytes() as u64 > object_bytes_max {
            return Err(PutError::TooLarge { bytes: content.bytes() as u64, max: object_bytes_max });
        }
        let request_id = asked.request_id.unwrap_or_else(|| nameless(self.service.new_request_id()));
        let deadline = self.deadline(asked.timeout);
        self.try_condition(bucket, &key, &asked, request_id).await?;
        let options = Options {
            request_id: Some(request_id),
            retry_elsewhere: true,
            frees_room: content.tombstone,
            ..Writes { timeout: Some(self.left(deadline)), ..Writes::from(&asked) }.of_core(&props)?
        };
        let told = (!props.postcommit.is_empty()).then(|| content.clone());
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
        let object = match self.service.update(row, put).options(options).await {
            Ok(PutReply::Done) => None,
            Ok(PutReply::Object(object)) => {
                Some(Fetched::of(&Msg::new(&object), self.now_ms(), props.keeps_siblings(), false))
            }
            Ok(PutReply::Refused(refusal)) => return Err(self.refused(refusal)),
            // It was done by an earlier try, and has been made sure of; only the answer is gone.
            Err(RequestError::Repeated) if !asked.return_body => None,
            Err(RequestError::Repeated) => {
                let timeout = Some(self.left(deadline));
                let read = self.get(bucket, &key, GetOptions { timeout, ..GetOptions::default() }).await;
                // Whatever ails the read, the put is done: its error must not say that nothing was.
                read.map_err(|_| PutError::Request(RequestError::Repeated))?
            }
            Err(error) => return Err(error.into()),
        };
        if let Some(content) = told {
            let (client, bucket, key) = (self.clone(), bucket.clone(), key.clone());
            self.env.spawn("post-commit", async move {
                client.config.hooks.run_after(&props, &bucket, &key, &content);
            });
        }
        Ok(Stored { key, object })
    }

    /// Whether a put would replace all siblings of an object with a value that is no larger, according to a read.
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
            let stored_bytes: usize = stored.siblings.iter().map(|sibling| sibling.content.bytes()).sum();
            let replaces_all = !keeps_siblings || context.covers(&stored.context);
            // A context that is ahead of the object would enlarge its version vector.
            replaces_all && stored.context.covers(context) && content.bytes() <= stored_bytes
        }))
    }

    /// The content as it is written: with its time of expiry, and as the bucket's hooks want it.
    fn to_write(
        &self,
        bucket: &Bucket,
        key: &[u8],
        mut content: Content,
        ttl: Option<Duration>,
        props: &Props,
    ) -> Result<Content, RequestError> {
        if !props.precommit.is_empty() {
            content =
                self.config.hooks.run_before(props, bucket, key, content).map_err(RequestError::Refused)?;
        }
        let ttl = ttl.or(props.ttl).filter(|_| !content.tombstone && content.expires_at_ms.is_none());
        if let Some(ttl) = ttl {
            // To the second: a write that is tried again soon says the same, and does not become a sibling.
            let at_s = self.now_ms().div_ceil(1_000).saturating_add(ttl.as_secs());
            content.expires_at_ms = Some(at_s.saturating_mul(1_000));
        }
        Ok(content)
    }

    /// Asks a quorum whether the condition holds: the coordinator, which is asked again, may lag behind it.
    async fn try_condition(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: &PutOptions,
        request_id: RequestId,
    ) -> Result<(), PutError> {
        if asked.condition == Condition::Always {
            return Ok(());
        }
        let get =
            GetOptions { head: true, timeout: asked.timeout, strict: asked.strict, ..GetOptions::default() };
        let read = self.read(bucket, key, &get).await.map_err(read_failed)?;
        if read.has_request(request_id) {
            return Ok(());
        }
        let live = read.fetched(true).filter(|fetched| !fetched.is_deleted());
        match (asked.condition, live) {
            (Condition::Absent, Some(_)) => Err(PutError::MatchFound),
            (Condition::Unchanged, None) => Err(PutError::NotFound),
            (Condition::Unchanged, Some(fetched)) if !asked.context.covers(&fetched.context) => {
                Err(PutError::Modified)
            }
            _ => Ok(()),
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

    /// A new key, as for a value that is written without one.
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
