//! Puts and deletes in consistent buckets. The key's coordinator checks their conditions in the round that writes.

use super::ConsistentObject;
use crate::{
    client::{Client, OBJECT_BYTES_MAX},
    command::Condition,
    content::Content,
    delete::{DeleteOptions, Deleted},
    echo::{is_large_echo, restore_value},
    error::{DeleteError, PutError},
    index,
    object::{ArchivedSibling, last_modified_us, nameless, vtag},
    put::{PutOptions, Stored},
};
use bytes::Bytes;
use rondel_buckets::{Bucket, Props};
use rondel_core::register::RegisterError;
use rondel_core::{
    causal::{Dot, Hlc},
    message,
    proto::{Msg, Wire, id::RequestId},
    register::{Alter, Draft, LostWrite, Registers, SalvageOutcome},
    request::{RequestError, RequestOrigin},
    vnode::Refusal,
    wire,
};
use std::{sync::Arc, time::Duration};

/// The preconditions of a write in a consistent bucket, with the meaning of HTTP's headers (RFC 9110, 13.1).
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Preconditions {
    /// The key must have one of these versions.
    pub if_match: Option<VtagMatch>,
    /// The key must have none of these versions.
    pub if_none_match: Option<VtagMatch>,
    /// The key must not have been written after this second, counted since 1970. Ignored if `if_match` is set.
    pub if_unmodified_since_s: Option<u64>,
}

/// A set of versions of a key.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum VtagMatch {
    /// Every value.
    Any,
    /// The values with one of these [vtags](crate::Sibling::vtag).
    OneOf(Vec<String>),
}

/// Why a condition on a key of a consistent bucket does not hold.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum ConditionFailure {
    /// The key has another version.
    Modified,
    /// The key has a value.
    MatchFound,
    /// The key has no value.
    NotFound,
}

/// Writes a value, or deletes the key if the content is a tombstone.
#[message(id = 1, reply = WriteReply, released = none)]
pub(super) struct ConsistentWrite {
    content: Content,
    ttl_ms: Option<u64>,
    request: RequestId,
    expected: Expected,
    preconditions: Preconditions,
    return_body: bool,
}

/// A [`ConsistentWrite`] that returns its object [without the value](crate::echo).
#[message(id = 7, reply = WriteReply, released = none)]
pub(super) struct ConsistentWriteWithoutEcho(ConsistentWrite);

/// What the key must hold for a write to take place.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Anything,
    Absent,
    /// The value with this dot.
    Version(Dot),
    /// A version that no consistent write has produced, so the write always fails.
    Foreign,
}

/// The outcome of a [`ConsistentWrite`].
#[wire(released = none)]
#[expect(clippy::large_enum_variant, reason = "a reply is encoded at once, and never stored")]
pub(super) enum WriteReply {
    /// The key holds the request's value, which has this token. The object is included with `return_body`.
    Written(u64, Option<ConsistentObject>),
    /// The key's value was deleted.
    Deleted,
    /// The key had no value to delete.
    AlreadyAbsent,
    /// The write failed because the key has a value.
    MatchFound,
    /// The write failed because the key has another version.
    Modified,
    /// The write failed because the key has no value.
    NotFound,
}

impl Client {
    /// As [`Client::put`] in a consistent bucket, but only if the preconditions hold as well. With a precondition, a
    /// put without a context may replace a value. Also returns the fencing token of the new value, if it is no tombstone.
    ///
    /// # Errors
    /// [`PutError`]. [`RequestError::Refused`] if the bucket is not consistent.
    pub async fn put_if(
        &self,
        bucket: &Bucket,
        key: Option<&[u8]>,
        content: Content,
        options: PutOptions,
        preconditions: Preconditions,
    ) -> Result<(Stored, Option<u64>), PutError> {
        let key = key.map_or_else(|| self.make_key(), Bytes::copy_from_slice);
        let expected = match options.condition {
            Condition::Absent => Expected::Absent,
            Condition::Always if options.context.is_empty() && preconditions.is_empty() => Expected::Absent,
            Condition::Always if options.context.is_empty() => Expected::Anything,
            Condition::Always | Condition::Unchanged => Expected::of(options.context.consistent_dot()),
        };
        let reply = self.write_consistent(bucket, &key, content, &options, expected, preconditions).await?;
        Ok(match reply {
            WriteReply::Written(token, object) => {
                (Stored { key, object: object.map(|object| object.into_fetched(false)) }, Some(token))
            }
            _ => (Stored { key, object: None }, None),
        })
    }

    /// As [`Client::delete`] in a consistent bucket, but only if the preconditions hold as well.
    ///
    /// # Errors
    /// [`DeleteError::Write`]. It holds [`RequestError::Refused`] if the bucket is not consistent.
    pub async fn delete_if(
        &self,
        bucket: &Bucket,
        key: &[u8],
        options: DeleteOptions,
        preconditions: Preconditions,
    ) -> Result<Deleted, DeleteError> {
        let context = options.context.filter(|context| !context.is_empty());
        let expected = context.map_or(Expected::Anything, |context| Expected::of(context.consistent_dot()));
        let put =
            PutOptions { timeout: options.timeout, request_id: options.request_id, ..PutOptions::default() };
        Ok(
            match self
                .write_consistent(bucket, key, Content::tombstone(), &put, expected, preconditions)
                .await?
            {
                WriteReply::AlreadyAbsent => Deleted::Absent,
                _ => Deleted::Done,
            },
        )
    }

    /// Runs the commit hooks around a write, and turns a failed condition into an error.
    async fn write_consistent(
        &self,
        bucket: &Bucket,
        key: &[u8],
        content: Content,
        options: &PutOptions,
        expected: Expected,
        preconditions: Preconditions,
    ) -> Result<WriteReply, PutError> {
        let (row, props) = (self.buckets.row(bucket, key)?, self.consistent_props(bucket)?);
        let mut registers = self.registers_for(&props, options.timeout)?;
        let mut content = self.checked_content(&props, bucket, key, &row, content).await?;

        let mut post_commit = None;
        if !props.postcommit.is_empty() {
            let deadline = self.deadline(options.timeout);
            post_commit = Some(self.prepare_post_commit(&props, bucket, key, &content, deadline).await?);
            registers = self.registers_for(&props, Some(self.left(deadline)))?;
        }

        if content.tombstone {
            registers = registers.frees_room();
        }
        let ttl_ms = self.start_ttl(&mut content, options.ttl.or(props.ttl));
        let request = options.request_id.unwrap_or_else(|| nameless(self.service.new_request_id()));
        let return_body = options.return_body;
        if let Some(post_commit) = &mut post_commit {
            post_commit.call.write.content.expires_at_ms = content.expires_at_ms;
        }

        let write = ConsistentWrite { content, ttl_ms, request, expected, preconditions, return_body };
        // Each item of a batch is a call of its own.
        let origin = RequestOrigin::current().with_id(options.request_id);
        match origin.scope(write.send(&registers, &row)).await.map_err(RegisterError::into_request_error)? {
            WriteReply::MatchFound => Err(PutError::MatchFound),
            WriteReply::Modified => Err(PutError::Modified),
            WriteReply::NotFound => Err(PutError::NotFound),
            WriteReply::AlreadyAbsent => Ok(WriteReply::AlreadyAbsent),
            done @ (WriteReply::Written(..) | WriteReply::Deleted) => {
                if let Some(post_commit) = post_commit {
                    post_commit.spawn(options.request_id);
                }
                Ok(done)
            }
        }
    }

    /// Runs the pre-commit hooks, and returns their result if it can be stored.
    pub(super) async fn checked_content(
        &self,
        props: &Props,
        bucket: &Bucket,
        key: &[u8],
        row: &[u8],
        content: Content,
    ) -> Result<Content, PutError> {
        let content =
            self.run_pre_commit(props, bucket, key, content).await.map_err(RequestError::Refused)?;
        index::check(row, &content)?;

        let bytes = content.bytes() as u64;
        let max = self.config.limits.object_bytes_max.min(OBJECT_BYTES_MAX);
        if bytes > max {
            return Err(PutError::TooLarge { bytes, max });
        }
        Ok(content)
    }

    /// Sets the expiry time of a value that has none, and returns its time to live in milliseconds.
    pub(super) fn start_ttl(&self, content: &mut Content, ttl: Option<Duration>) -> Option<u64> {
        if content.tombstone {
            return None;
        }

        let now_ms = self.now_ms();
        let requested_ms = ttl.map(|ttl| ttl.as_secs().saturating_mul(1_000));
        let ttl_ms = content.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms)).or(requested_ms);
        content.expires_at_ms = ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms));
        ttl_ms
    }

    fn consistent_props(&self, bucket: &Bucket) -> Result<Arc<Props>, PutError> {
        let props = self.buckets.props(bucket)?;
        if !props.is_consistent() {
            return Err(
                RequestError::Refused("atomic preconditions need a consistent bucket type".into()).into()
            );
        }
        Ok(props)
    }
}

/// Repeats a write that an accepted loss has dropped. The object gets a new dot, which holds its new fencing token.
pub(super) async fn salvage(
    lost: LostWrite<ConsistentObject>,
    now_ms: u64,
) -> Result<SalvageOutcome, RegisterError> {
    let sibling = lost.value.sibling;
    let ttl_ms = sibling.content.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
    if lost.is_overwritten || ttl_ms == Some(0) {
        return Ok(SalvageOutcome::Superseded);
    }

    let write = ConsistentWrite {
        content: sibling.content,
        ttl_ms,
        request: sibling.request,
        expected: lost
            .current
            .map_or(Expected::Absent, |current| Expected::Version(current.value.sibling.dot)),
        preconditions: Preconditions::default(),
        return_body: false,
    };
    match lost.registers.alter(&lost.key, &write).await? {
        WriteReply::Written(..) => Ok(SalvageOutcome::Restored),
        _ => Err(RegisterError::Conflict),
    }
}

impl Alter<ConsistentObject> for ConsistentWrite {
    fn alter(write: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<WriteReply, Refusal> {
        Self::run(write, true, draft)
    }
}

impl Alter<ConsistentObject> for ConsistentWriteWithoutEcho {
    fn alter(write: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<WriteReply, Refusal> {
        ConsistentWrite::run(&write.0, false, draft)
    }
}

impl ConsistentWrite {
    /// Sends the write, and meanwhile keeps only its encoding.
    async fn send(
        self,
        registers: &Registers<ConsistentObject>,
        row: &[u8],
    ) -> Result<WriteReply, RegisterError> {
        if !is_large_echo(self.return_body, &self.content)
            || !registers.all_have::<ConsistentWriteWithoutEcho>()
        {
            let write = Msg::new(&self);
            drop(self);
            return registers.alter_archived(row, write).await;
        }

        let write = Msg::new(&ConsistentWriteWithoutEcho(self));
        let value = write.bytes().slice_ref(&write.0.content.value);
        let mut reply = registers.alter_archived(row, write).await?;
        if let WriteReply::Written(_, Some(object)) = &mut reply {
            restore_value(&mut object.sibling, value);
        }
        Ok(reply)
    }

    fn run(
        write: &ArchivedConsistentWrite,
        echoes_value: bool,
        draft: &mut Draft<'_, ConsistentObject>,
    ) -> Result<WriteReply, Refusal> {
        let request = RequestId::from(&write.request);
        // A client that has missed the reply sends its request again, and its condition no longer holds.
        if let Some(held) = draft.value()
            && !write.content.tombstone
            && RequestId::from(&held.sibling.request) == request
        {
            let token = Dot::from(&held.sibling.dot).counter;
            return Ok(WriteReply::Written(token, write.return_body.then(|| held.to_owned())));
        }
        let current = draft.value().map(|held| Version::of(&held.sibling));
        let failure = Expected::decode(&write.expected).failure(current);
        if let Some(failure) =
            failure.or_else(|| Preconditions::decode(&write.preconditions).failure(current))
        {
            return Ok(match failure {
                ConditionFailure::Modified => WriteReply::Modified,
                ConditionFailure::MatchFound => WriteReply::MatchFound,
                ConditionFailure::NotFound => WriteReply::NotFound,
            });
        }
        if write.content.tombstone {
            draft.delete();
            return Ok(if current.is_some() { WriteReply::Deleted } else { WriteReply::AlreadyAbsent });
        }
        let ttl_ms = write.ttl_ms.as_ref().map(|ttl_ms| ttl_ms.to_native());
        let mut object = ConsistentObject::written(draft, request, Content::decode(&write.content), ttl_ms);
        draft.set(&object);
        if !echoes_value {
            object.sibling.content.value = Vec::new();
        }
        Ok(WriteReply::Written(draft.next_token(), write.return_body.then_some(object)))
    }
}

/// The parts of a stored value that conditions refer to.
#[derive(Clone, Copy)]
pub(super) struct Version {
    dot: Dot,
    hlc: Hlc,
}

impl Version {
    pub(super) fn of(sibling: &ArchivedSibling) -> Self {
        Self { dot: (&sibling.dot).into(), hlc: (&sibling.hlc).into() }
    }
}

impl Expected {
    pub(super) fn of(dot: Option<Dot>) -> Self {
        dot.map_or(Self::Foreign, Self::Version)
    }

    pub(super) fn failure(self, current: Option<Version>) -> Option<ConditionFailure> {
        match (self, current) {
            (Self::Anything, _) | (Self::Absent, None) => None,
            (Self::Absent, Some(_)) => Some(ConditionFailure::MatchFound),
            (Self::Version(dot), Some(current)) if dot == current.dot => None,
            (Self::Version(_) | Self::Foreign, Some(_)) => Some(ConditionFailure::Modified),
            (Self::Version(_) | Self::Foreign, None) => Some(ConditionFailure::NotFound),
        }
    }
}

impl Preconditions {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn failure(&self, current: Option<Version>) -> Option<ConditionFailure> {
        let Some(current) = current else {
            return self.if_match.is_some().then_some(ConditionFailure::NotFound);
        };
        let is_modified = match (&self.if_match, self.if_unmodified_since_s) {
            (Some(versions), _) => !versions.contains(current.dot),
            (None, since_s) => {
                since_s.is_some_and(|since_s| last_modified_us(current.hlc) / 1_000_000 > since_s)
            }
        };
        if is_modified {
            return Some(ConditionFailure::Modified);
        }
        let is_excluded = self.if_none_match.as_ref().is_some_and(|versions| versions.contains(current.dot));
        is_excluded.then_some(ConditionFailure::MatchFound)
    }
}

impl VtagMatch {
    fn contains(&self, dot: Dot) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(vtags) => vtags.contains(&vtag(dot)),
        }
    }
}
