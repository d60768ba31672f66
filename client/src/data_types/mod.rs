//! CRDTs: counters, sets, maps and HyperLogLogs. The bucket type determines which of them a bucket holds.
//!
//! An update that may have been applied is not retried, since it could count twice. Its error reports
//! [`is_unknown`](Error::is_unknown).

mod map;

pub use map::{Map, MapChange};

use crate::{bucket::Bucket, error::Error, object::Context};
use bytes::Bytes;
use rondel_proto::riak::{QuorumArg, messages::*};

/// The bucket and key behind each handle.
#[derive(Debug, Clone)]
struct ValueName {
    bucket: Bucket,
    key: Bytes,
}

impl ValueName {
    fn kind(&self) -> Bytes {
        self.bucket.kind.clone().unwrap_or_else(|| Bytes::from_static(b"default"))
    }

    async fn fetch(&self) -> Result<Option<(DtValue, Context)>, Error> {
        let Bucket { client, name, quorums, .. } = &self.bucket;
        let request = DtFetchReq {
            bucket: name.clone(),
            key: self.key.clone(),
            r#type: self.kind(),
            r: quorums.r.map(QuorumArg::to_wire),
            pr: quorums.pr.map(QuorumArg::to_wire),
            timeout: Some(client.timeout_ms()),
            ..DtFetchReq::default()
        };
        let DtFetchResp { value, context, .. } = client.call(&request).await?;
        Ok(value.map(|value| (value, Context(context))))
    }

    async fn update(&self, op: DtOp, context: Option<&Context>) -> Result<DtUpdateResp, Error> {
        let Bucket { client, name, quorums, .. } = &self.bucket;
        let request = DtUpdateReq {
            bucket: name.clone(),
            key: Some(self.key.clone()),
            r#type: self.kind(),
            context: context.and_then(|context| context.0.clone()),
            op,
            w: quorums.w.map(QuorumArg::to_wire),
            pw: quorums.pw.map(QuorumArg::to_wire),
            dw: quorums.dw.map(QuorumArg::to_wire),
            timeout: Some(client.timeout_ms()),
            ..DtUpdateReq::default()
        };
        client.call_once(&request).await
    }
}

/// Handles to CRDTs.
impl Bucket {
    fn named(&self, key: impl AsRef<[u8]>) -> ValueName {
        ValueName { bucket: self.clone(), key: Bytes::copy_from_slice(key.as_ref()) }
    }

    /// Returns a handle to a counter.
    pub fn counter(&self, key: impl AsRef<[u8]>) -> Counter {
        Counter(self.named(key))
    }

    /// Returns a handle to a set.
    pub fn set_of(&self, key: impl AsRef<[u8]>) -> Set {
        Set(self.named(key))
    }

    /// Returns a handle to a grow-only set.
    pub fn growing_set(&self, key: impl AsRef<[u8]>) -> GrowingSet {
        GrowingSet(self.named(key))
    }

    /// Returns a handle to a HyperLogLog, which estimates the number of distinct elements without storing them.
    pub fn hyper_log_log(&self, key: impl AsRef<[u8]>) -> HyperLogLog {
        HyperLogLog(self.named(key))
    }

    /// Returns a handle to a map.
    pub fn map(&self, key: impl AsRef<[u8]>) -> MapHandle {
        MapHandle(self.named(key))
    }
}

/// A handle to a counter.
#[derive(Debug, Clone)]
pub struct Counter(ValueName);

impl Counter {
    /// Returns the value, or 0 if the counter does not exist.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn get(&self) -> Result<i64, Error> {
        Ok(self.0.fetch().await?.and_then(|(value, _)| value.counter_value).unwrap_or(0))
    }

    /// Increments the counter. A negative `amount` decrements it.
    ///
    /// # Errors
    /// [`Error`]. Check [`Error::is_unknown`] before retrying.
    pub async fn add(&self, amount: i64) -> Result<(), Error> {
        let counter_op = Some(CounterOp { increment: Some(amount) });
        self.0.update(DtOp { counter_op, ..DtOp::default() }, None).await.map(drop)
    }
}

/// A handle to an observed-remove set.
#[derive(Debug, Clone)]
pub struct Set(ValueName);

impl Set {
    /// Returns the elements, and the causal context for removing them.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn get(&self) -> Result<(Vec<Bytes>, Context), Error> {
        let found = self.0.fetch().await?;
        Ok(found.map(|(value, context)| (value.set_value, context)).unwrap_or_default())
    }

    /// Adds elements.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn add(&self, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), Error> {
        self.change(bytes(elements), Vec::new(), None).await
    }

    /// Removes elements as observed by `seen`. Concurrent additions win.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn remove(
        &self,
        elements: impl IntoIterator<Item = impl Into<Bytes>>,
        seen: &Context,
    ) -> Result<(), Error> {
        self.change(Vec::new(), bytes(elements), Some(seen)).await
    }

    async fn change(
        &self,
        adds: Vec<Bytes>,
        removes: Vec<Bytes>,
        seen: Option<&Context>,
    ) -> Result<(), Error> {
        let set_op = Some(SetOp { adds, removes });
        self.0.update(DtOp { set_op, ..DtOp::default() }, seen).await.map(drop)
    }
}

/// A handle to a grow-only set.
#[derive(Debug, Clone)]
pub struct GrowingSet(ValueName);

impl GrowingSet {
    /// Returns the elements.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn get(&self) -> Result<Vec<Bytes>, Error> {
        Ok(self.0.fetch().await?.map(|(value, _)| value.gset_value).unwrap_or_default())
    }

    /// Adds elements.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn add(&self, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), Error> {
        let gset_op = Some(GSetOp { adds: bytes(elements) });
        self.0.update(DtOp { gset_op, ..DtOp::default() }, None).await.map(drop)
    }
}

/// A handle to a HyperLogLog.
#[derive(Debug, Clone)]
pub struct HyperLogLog(ValueName);

impl HyperLogLog {
    /// Returns the estimated number of distinct elements.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.0.fetch().await?.and_then(|(value, _)| value.hll_value).unwrap_or(0))
    }

    /// Adds elements.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn add(&self, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), Error> {
        let hll_op = Some(HllOp { adds: bytes(elements) });
        self.0.update(DtOp { hll_op, ..DtOp::default() }, None).await.map(drop)
    }
}

/// A handle to a map.
#[derive(Debug, Clone)]
pub struct MapHandle(ValueName);

impl MapHandle {
    /// Returns the fields, and the causal context for removals.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn get(&self) -> Result<(Map, Context), Error> {
        let found = self.0.fetch().await?;
        Ok(found.map(|(value, context)| (Map::of(value.map_value), context)).unwrap_or_default())
    }

    /// Applies all changes atomically. Removals need the causal context of an earlier read.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn update(&self, change: MapChange, seen: &Context) -> Result<(), Error> {
        let map_op = Some(change.into_op());
        self.0.update(DtOp { map_op, ..DtOp::default() }, Some(seen)).await.map(drop)
    }
}

fn bytes(elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Vec<Bytes> {
    elements.into_iter().map(Into::into).collect()
}
