//! Deleting an object: a put of a tombstone that has seen what it deletes. Reference: riak_kv_delete.erl; tombstones
//! are kept.

use crate::{
    client::Client,
    content::Content,
    context::Context,
    error::DeleteError,
    get::{Fetched, GetOptions},
    put::PutOptions,
};
use rondel_buckets::Bucket;
use rondel_core::{proto::id::RequestId, request::Need};
use std::time::Duration;

/// How to delete. What is not said is as the bucket type has it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// What the writer has seen, and so deletes. Without it, what a read finds is deleted.
    pub context: Option<Context>,
    /// R and W, where those are not said. DW is as the bucket type has it, as in a put.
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
    /// Of how many replicas `quorum` and `all` speak, at most the bucket's n_val.
    pub n_val: Option<u8>,
    /// Owners only, no stand-ins.
    pub strict: bool,
    /// When the answer is of no more use, from now. Default and limit: 60 s.
    pub timeout: Option<Duration>,
    /// The same over all tries of one delete.
    pub request_id: Option<RequestId>,
}

/// What became of a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The tombstone is written. Siblings that the context has not seen stay.
    Done,
    /// There was nothing to delete, and nothing was written.
    Absent,
}

impl Client {
    /// Deletes an object.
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

    /// As [`Client::delete`], and waits until `node_confirms` distinct nodes have the tombstone durably. `None` leaves that
    /// number to the bucket.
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
        let deadline = self.deadline(asked.timeout);
        let context = match &asked.context {
            Some(context) if !context.is_empty() => context.clone(),
            _ => match self.to_delete(bucket, key, &asked).await? {
                Some(fetched) => fetched.context,
                None => return Ok(Deleted::Absent),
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
