//! Data types: reading and changing one. A bucket's type says which its keys have; those of buckets without a type are
//! counters, as of Riak 1.4.

use super::{
    Needs, Operation,
    Permission::{self, Get as MayGet, Put as MayPut},
    error::{Error, Side},
    services::{Services, row, update_error},
};
use crate::{
    riak::{AskedReads, AskedWrites},
    services::kind_of,
};
use bytes::Bytes;
use rondel_dt::{Change, Context, Fetched, Kind, UpdateOptions};
use rondel_kv::{Bucket, DEFAULT_TYPE, DataType, NameError, Props, Reads};
use rondel_proto::riak::RiakError;
use std::sync::Arc;

/// Which data type the keys of a bucket have, for somebody who is about to read or change one.
pub(crate) struct Holds {
    pub(crate) bucket: Bucket,
    /// What is to be done then.
    pub(crate) to: &'static [Permission],
}

impl Holds {
    /// To read it.
    pub(crate) const READ: &'static [Permission] = &[MayGet];
    /// To change it.
    pub(crate) const CHANGE: &'static [Permission] = &[MayPut];
}

impl Operation for Holds {
    type Answer = DataType;

    const IS_REQUEST: bool = false;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(self.to, &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<DataType, Error> {
        held(on, &self.bucket).map(|(datatype, _)| datatype)
    }
}

fn held(on: &Services, bucket: &Bucket) -> Result<(DataType, Arc<Props>), Error> {
    let props = on.props(bucket).map_err(|error| match error {
        NameError::UnknownType(name) => RiakError::NoDataBucketType(name).into(),
        other => Error::from(other),
    })?;
    if bucket.kind() == DEFAULT_TYPE {
        return Ok((DataType::Counter, props));
    }
    if !props.allow_mult {
        return Err(RiakError::NoSiblings.into());
    }
    Ok((props.datatype.ok_or(RiakError::NoDataType)?, props))
}

/// Reads a data type.
pub(crate) struct Fetch {
    pub(crate) bucket: Bucket,
    pub(crate) key: Bytes,
    pub(crate) reads: AskedReads,
}

impl Operation for Fetch {
    type Answer = (Kind, Option<Fetched>);

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(&[MayGet], &self.bucket)
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let (datatype, props) = held(on, &self.bucket)?;
        let (kind, reads) = (kind_of(datatype), self.reads.in_bucket(&props)?);
        Ok((kind, on.fetch(&self.bucket, &self.key, kind, &props, &reads).await?))
    }
}

/// Changes a data type; without a key, one is made.
pub(crate) struct Update {
    pub(crate) bucket: Bucket,
    pub(crate) key: Option<Bytes>,
    pub(crate) change: Change,
    /// What the writer has seen.
    pub(crate) context: Option<Context>,
    /// Whether it is told what came of it.
    pub(crate) return_value: bool,
    pub(crate) writes: AskedWrites,
}

/// What an update gives.
pub(crate) struct Updated {
    /// The key, if it was made.
    pub(crate) made: Option<Bytes>,
    /// The value, if it was asked for.
    pub(crate) value: Option<Fetched>,
}

impl Operation for Update {
    type Answer = Updated;

    const STORES: bool = true;

    fn needs(&self) -> Needs<'_> {
        let all: &[_] = if self.return_value { &[MayPut, MayGet] } else { &[MayPut] };
        Needs::on_bucket(all, &self.bucket)
    }

    fn brings(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.change.len_bytes()
    }

    async fn shrinks(&self, on: &Services) -> Result<bool, Error> {
        let Some(key) = &self.key else { return Ok(false) };
        let reads = Reads { notfound_ok: Some(false), timeout: self.writes.timeout, ..Reads::default() };
        let options =
            reads.of_core(&*on.props(&self.bucket)?).map_err(|error| Error::Request(error, Side::Read))?;
        let (row, context) = (row(&self.bucket, key)?, self.context.as_ref());
        on.dt.client.change_shrinks(&row, &self.change, context, options).await.map_err(update_error)
    }

    async fn run(self, on: &Services) -> Result<Updated, Error> {
        let Self { bucket, key, change, context, return_value, writes } = self;
        let (datatype, props) = held(on, &bucket)?;
        let kind = kind_of(datatype);
        if change.kind() != kind {
            if bucket.kind() == DEFAULT_TYPE {
                return Err(RiakError::OnlyCounters.into());
            }
            let (operation, bucket) = (change.kind().word(), kind.word());
            return Err(RiakError::WrongOperation { operation, bucket }.into());
        }
        if !props.allow_mult {
            return Err(RiakError::CounterNeedsSiblings.into());
        }
        let options = writes.in_bucket(&props)?.of_core(&props);
        let asked = UpdateOptions {
            context,
            return_value,
            precision: props.hll_precision,
            options: options.map_err(|error| Error::Request(error, Side::Write))?,
        };
        let made = key.is_none().then(|| on.kv.make_key());
        let row = row(&bucket, key.as_ref().or(made.as_ref()).map_or(&[], |key| &key[..]))?;
        let value = on.dt.client.update(&row, &change, asked).await.map_err(update_error)?;
        Ok(Updated { made, value: value.filter(|_| return_value) })
    }
}
