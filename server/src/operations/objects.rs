//! Object operations: get, put and delete. Deletes, and reads without values, also work on CRDTs.

use super::{
    Conditional, Needs, Operation,
    Permission::{Delete as MayDelete, Get as MayGet, Put as MayPut},
    error::Error,
    services::Services,
};
use crate::{
    riak::{RawReadQuorums, RawWriteQuorums, context},
    services::kind_of,
};
use bytes::Bytes;
use rondel_kv::{
    Bucket, Content, DEFAULT_TYPE, DeleteOptions, Deleted, Fetched, GetOptions, PutError, PutOptions,
    RequestError, Stored,
};
use rondel_mapreduce::{check_script_write, is_script_key};
use std::time::Duration;

/// Reads an object.
#[derive(Clone)]
pub(crate) struct Get {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
    pub(crate) reads: RawReadQuorums,
    /// Leave out the values.
    pub(crate) head: bool,
}

/// What a key holds.
pub(crate) enum FoundValue {
    Object(Fetched),
    /// Returned only by a read without values: an object read does not return a CRDT's value.
    DataType(rondel_dt::Fetched),
}

impl FoundValue {
    /// The object, if it is one.
    pub(crate) fn object(self) -> Option<Fetched> {
        match self {
            Self::Object(fetched) => Some(fetched),
            Self::DataType(_) => None,
        }
    }
}

impl Operation for Get {
    type Answer = Option<FoundValue>;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[MayGet], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let props = on.props(&self.bucket)?;
        let reads = self.reads.in_bucket(&props)?;
        if let Some(datatype) = props.datatype {
            match on.fetch(&self.bucket, &self.key, kind_of(datatype), &props, &reads).await? {
                None => return Ok(None),
                Some(fetched) if self.head => return Ok(Some(FoundValue::DataType(fetched))),
                // The key-value client reports the error.
                Some(_) => {}
            }
        }
        let options = GetOptions { head: self.head, ..reads.into() };
        match on.kv.get(&self.bucket, &self.key, options).await {
            Err(refused) if props.datatype.is_some() => Err(Error::HoldsDataType(refused)),
            found => Ok(found?.map(FoundValue::Object)),
        }
    }
}

/// Reads an object, or returns `None` if it is large. A bucket of CRDTs can't tell that in advance.
pub(crate) struct GetIfSmall(pub(crate) Get);

impl Operation for GetIfSmall {
    type Answer = Option<Option<Fetched>>;

    fn needs(&self) -> Needs<'_> {
        self.0.needs()
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let Self(get) = self;
        let props = on.props(&get.bucket)?;
        if props.datatype.is_some() {
            return Ok(Some(get.run(on).await?.and_then(FoundValue::object)));
        }
        Ok(on.kv.get_if_small(&get.bucket, &get.key, get.reads.in_bucket(&props)?.into()).await?)
    }
}

/// Reads an object, and returns the length of each value that it has left out.
pub(crate) struct Head(pub(crate) Get);

impl Operation for Head {
    type Answer = (Option<Fetched>, Vec<u64>);

    fn needs(&self) -> Needs<'_> {
        self.0.needs()
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let Self(get) = self;
        let props = on.props(&get.bucket)?;
        if props.datatype.is_some() {
            return Ok((get.run(on).await?.and_then(FoundValue::object), Vec::new()));
        }

        let options = get.reads.in_bucket(&props)?.into();
        let (fetched, lengths) = on.kv.head(&get.bucket, &get.key, options).await?.unzip();
        Ok((fetched, lengths.unwrap_or_default()))
    }
}

/// Writes an object. Without a key, the server generates one.
pub(crate) struct Put {
    pub(crate) bucket: Bucket,
    pub(crate) key: Option<Bytes>,
    pub(crate) content: Content,
    pub(crate) writes: RawWriteQuorums,
    /// The options, except for the quorums, which come from `writes`.
    pub(crate) options: PutOptions,
    /// Whether the put is part of a bulk load.
    pub(crate) bulk: bool,
}

impl Operation for Put {
    type Answer = Stored;

    const STORES: bool = true;

    fn needs(&self) -> Needs<'_> {
        let all: &[_] = match (self.content.tombstone, self.options.return_body) {
            (false, false) => &[MayPut],
            (false, true) => &[MayPut, MayGet],
            (true, false) => &[MayPut, MayDelete],
            (true, true) => &[MayPut, MayDelete, MayGet],
        };
        Needs::on_bucket(all, &self.bucket)
    }

    fn brings(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.content.value.len()
    }

    async fn shrinks(&self, on: &Services) -> Result<bool, Error> {
        let Some(key) = &self.key else { return Ok(false) };
        Ok(on.kv.put_shrinks(&self.bucket, key, &self.content, &self.options.context).await?)
    }

    fn check(&self, on: &Services) -> Result<(), Error> {
        self.writes.in_bucket(&*on.props(&self.bucket)?)?;
        Ok(())
    }

    async fn run(self, on: &Services) -> Result<Stored, Error> {
        let props = on.props(&self.bucket)?;
        if let Some(key) = &self.key {
            check_script_write(&self.bucket, key, Some(&self.content), self.options.ttl.or(props.ttl))
                .map_err(|error| Error::Bad(error.to_string()))?;
        }

        if props.is_consistent() {
            // Boxed, so that it does not enlarge the future of every put.
            return Ok(Box::pin(Conditional::on_context(self).run(on)).await?.0);
        }
        let writes = self.writes.in_bucket(&props)?;
        let options = self.options.with_quorums(writes);
        let kv = if self.bulk { &on.bulk_kv } else { &on.kv };
        match kv.put(&self.bucket, self.key.as_deref(), self.content, options).await {
            Err(PutError::Request(refused @ RequestError::Refused(_))) if props.datatype.is_some() => {
                Err(Error::HoldsDataType(refused.into()))
            }
            stored => Ok(stored?),
        }
    }
}

/// Gives an object a new time to live, and answers whether it had a value.
#[derive(Clone)]
pub(crate) struct Touch {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
    pub(crate) ttl: Duration,
    pub(crate) writes: RawWriteQuorums,
}

impl Operation for Touch {
    type Answer = bool;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[MayPut], &self.bucket)
    }

    fn brings(&self) -> usize {
        self.key.len()
    }

    async fn run(self, on: &Services) -> Result<bool, Error> {
        if is_script_key(&self.bucket, &self.key) {
            return Err(Error::Bad("a stored script can't expire".into()));
        }
        let writes = self.writes.in_bucket(&*on.props(&self.bucket)?)?;
        Ok(on.kv.touch(&self.bucket, &self.key, self.ttl, writes).await?)
    }
}

/// Deletes the versions in the client's causal context or, without one, those that a read finds.
#[derive(Clone)]
pub(crate) struct Delete {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
    /// The client's causal context.
    pub(crate) vclock: Option<Bytes>,
    /// The default for R and W.
    pub(crate) rw: Option<u32>,
    pub(crate) reads: RawReadQuorums,
    pub(crate) writes: RawWriteQuorums,
}

impl Operation for Delete {
    type Answer = Deleted;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[MayDelete], &self.bucket)
    }

    fn affects_scripts(&self) -> bool {
        is_script_key(&self.bucket, &self.key)
    }

    async fn run(self, on: &Services) -> Result<Deleted, Error> {
        let props = on.props(&self.bucket)?;
        if props.is_consistent() {
            return Box::pin(Conditional::on_context(self).run(on)).await;
        }
        let Self { bucket, key, vclock, rw, reads, writes } = self;
        let rw =
            RawReadQuorums { r: rw, n_val: reads.n_val, ..RawReadQuorums::default() }.in_bucket(&props)?.r;
        let (mut reads, mut writes) = (reads.in_bucket(&props)?, writes.in_bucket(&props)?);
        (reads.r, writes.w) = (reads.r.or(rw), writes.w.or(rw));
        if props.datatype.is_some() {
            return on.delete(&bucket, &key, vclock.as_deref(), &props, reads, writes).await;
        }
        let options = DeleteOptions {
            context: Some(context(vclock.as_deref())?),
            r: reads.r,
            pr: reads.pr,
            w: writes.w,
            pw: writes.pw,
            dw: writes.dw,
            n_val: writes.n_val,
            strict: writes.strict,
            timeout: writes.timeout,
            ..DeleteOptions::default()
        };
        match on.kv.delete_on_nodes(&bucket, &key, options, writes.node_confirms).await? {
            // A key without an object may hold a legacy counter.
            Deleted::Absent if bucket.kind() == DEFAULT_TYPE => {
                on.delete(&bucket, &key, None, &props, reads, writes).await
            }
            deleted => Ok(deleted),
        }
    }
}
