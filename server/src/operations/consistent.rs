//! Writes in consistent buckets. Each succeeds, fails without any effect, or times out with an unknown outcome.

use super::{Delete, Error, Needs, Operation, Put, Services};
use crate::riak::context;
use rondel_kv::{DeleteOptions, Deleted, Preconditions, PutError, RequestError, Stored};

/// A put or delete in a consistent bucket, with preconditions that are checked atomically with it.
pub(crate) struct Conditional<W> {
    pub(crate) write: W,
    pub(crate) preconditions: Preconditions,
}

impl<W> Conditional<W> {
    /// Returns a write whose only condition is its causal context.
    pub(crate) fn on_context(write: W) -> Self {
        Self { write, preconditions: Preconditions::default() }
    }
}

impl Operation for Conditional<Put> {
    /// The result, and the fencing token of the new value.
    type Answer = (Stored, Option<u64>);

    const STORES: bool = true;

    fn needs(&self) -> Needs<'_> {
        self.write.needs()
    }

    fn brings(&self) -> usize {
        self.write.brings()
    }

    async fn shrinks(&self, on: &Services) -> Result<bool, Error> {
        self.write.shrinks(on).await
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let Put { bucket, key, content, writes, options, .. } = self.write;
        let options = options.with_quorums(writes.in_bucket(&*on.props(&bucket)?)?);
        on.kv.put_if(&bucket, key.as_deref(), content, options, self.preconditions).await.map_err(write_error)
    }
}

impl Operation for Conditional<Delete> {
    type Answer = Deleted;

    fn needs(&self) -> Needs<'_> {
        self.write.needs()
    }

    async fn run(self, on: &Services) -> Result<Deleted, Error> {
        let Delete { bucket, key, vclock, writes, .. } = self.write;
        let context = context(vclock.as_deref())?;
        // A vector clock from Riak parses as empty, but must not make the delete unconditional.
        if context.is_empty() && vclock.is_some_and(|vclock| !vclock.is_empty()) {
            return Err(Error::ConditionFailed);
        }
        let options =
            DeleteOptions { context: Some(context), timeout: writes.timeout, ..DeleteOptions::default() };
        on.kv.delete_if(&bucket, &key, options, self.preconditions).await.map_err(write_error)
    }
}

fn write_error(error: impl Into<Error>) -> Error {
    match error.into() {
        Error::Write(PutError::MatchFound | PutError::Modified | PutError::NotFound) => {
            Error::ConditionFailed
        }
        Error::Request(RequestError::Unknown, _) => Error::ConsistentWriteUnknown,
        other => other,
    }
}
