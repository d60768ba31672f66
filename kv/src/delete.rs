//! Deletes: a delete is a put of a tombstone whose context covers the deleted values. Follows riak_kv_delete.erl, but
//! keeps tombstones.

use crate::{
    client::Client,
    consistent::Preconditions,
    content::Content,
    context::Context,
    error::{DeleteError, PutError},
    get::{Fetched, GetOptions},
    put::PutOptions,
};
use rondel_buckets::{Bucket, Writes};
use rondel_core::{
    proto::id::RequestId,
    request::{Need, RequestOrigin},
};
use std::time::Duration;

/// Options of a delete. Unset options default to the bucket's properties.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// The causal context to delete. Without it, the client reads the key and deletes what it finds.
    pub context: Option<Context>,
    /// The default for `r` and `w`. DW defaults to the bucket's property, as in a put.
    pub rw: Option<Need>,
    /// Replicas that must answer the read.
    pub r: Option<Need>,
    /// Owners that must answer the read.
    pub pr: Option<Need>,
    /// Replicas that must have the tombstone: durably, unless `dw` asks for fewer durable ones.
    pub w: Option<Need>,
    /// Owners that must have the tombstone durably.
    pub pw: Option<Need>,
    /// Replicas that must have the tombstone durably: see [`PutOptions::dw`].
    pub dw: Option<Need>,
    /// The N that `quorum` and `all` refer to, at most the bucket's `n_val`.
    pub n_val: Option<u8>,
    /// Use a strict quorum: owners only, no fallbacks.
    pub strict: bool,
    /// The request timeout. Default and maximum: 60 s.
    pub timeout: Option<Duration>,
    /// Identifies the delete across retries.
    pub request_id: Option<RequestId>,
}

/// The outcome of a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The tombstone was written. Siblings that the context does not cover remain.
    Done,
    /// There was nothing to delete.
    Absent,
}

impl Client {
    /// Deletes an object. In a consistent bucket, a delete with a context fails unless the key has that version.
    ///
    /// # Errors
    /// [`DeleteError`]; it says whether anything may have been written.
    pub async fn delete(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: DeleteOptions,
    ) -> Result<Deleted, DeleteError> {
        self.delete_on_nodes(bucket, key, asked, None).await
    }

    /// As [`Client::delete`], and waits until `node_confirms` distinct nodes have the tombstone on disk. `None` uses
    /// the bucket's property.
    ///
    /// # Errors
    /// As [`Client::delete`].
    pub async fn delete_on_nodes(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: DeleteOptions,
        node_confirms: Option<u8>,
    ) -> Result<Deleted, DeleteError> {
        if self.buckets.props(bucket).is_ok_and(|props| props.is_consistent()) {
            return Box::pin(self.delete_if(bucket, key, asked, Preconditions::default())).await;
        }
        let deadline = self.deadline(asked.timeout);
        let origin = RequestOrigin::current().with_id(asked.request_id);
        let numbered_call = origin.attempt().map(|(call, _)| id_within_call(call, asked.context.as_ref()));
        let asked = DeleteOptions { request_id: asked.request_id.or(numbered_call), ..asked };

        let context = match &asked.context {
            Some(context) if !context.is_empty() => context.clone(),
            _ => match self.to_delete(bucket, key, &asked).await? {
                Some(fetched) => self.context_to_replace(fetched),
                None => {
                    if let Some(call) = asked.request_id {
                        let writes = Writes::from(&write_options(&asked, Context::default()));
                        let fenced = self.fence_retry(&origin, (bucket, key), call, writes, deadline).await;
                        fenced.map_err(PutError::from)?;
                    }
                    return Ok(Deleted::Absent);
                }
            },
        };
        let put = PutOptions {
            timeout: Some(self.left(deadline)),
            node_confirms,
            ..write_options(&asked, context)
        };
        self.put(bucket, Some(key), Content::tombstone(), put).await?;
        Ok(Deleted::Done)
    }

    async fn to_delete(
        &self,
        bucket: &Bucket,
        key: &[u8],
        asked: &DeleteOptions,
    ) -> Result<Option<Fetched>, DeleteError> {
        let get = GetOptions {
            r: asked.r.or(asked.rw),
            pr: asked.pr,
            n_val: asked.n_val,
            strict: asked.strict,
            head: true,
            timeout: asked.timeout,
            ..GetOptions::default()
        };
        let fetched = self.get(bucket, key, get).await.map_err(DeleteError::Read)?;
        Ok(fetched.filter(|fetched| !fetched.is_deleted()))
    }
}

/// Returns the request id of one delete of a call. A batch may delete a key twice, with different contexts.
fn id_within_call(call: RequestId, context: Option<&Context>) -> RequestId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&call.0.to_le_bytes()).update(&context.map(Context::to_bytes).unwrap_or_default());
    RequestId(u128::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")))
}

/// How the tombstone is written.
fn write_options(asked: &DeleteOptions, context: Context) -> PutOptions {
    PutOptions {
        context,
        w: asked.w.or(asked.rw),
        pw: asked.pw,
        dw: asked.dw,
        n_val: asked.n_val,
        strict: asked.strict,
        request_id: asked.request_id,
        ..PutOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rw_asks_for_copies_and_leaves_it_to_the_bucket_type_how_many_are_on_disk() {
        let one = Some(Need::Count(1));
        let of = |asked| write_options(&asked, Context::default());
        let as_in_a_put = PutOptions { w: one, ..PutOptions::default() };
        assert_eq!(of(DeleteOptions { rw: one, ..DeleteOptions::default() }), as_in_a_put);
        assert_eq!(
            of(DeleteOptions { w: one, rw: Some(Need::All), ..DeleteOptions::default() }),
            as_in_a_put
        );
        assert_eq!(of(DeleteOptions { dw: one, ..DeleteOptions::default() }).dw, one);
    }
}
