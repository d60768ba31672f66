//! Key-value operations and secondary index queries on one bucket.

use crate::{
    client::Client,
    error::Error,
    object::{Context, Object, Value},
};
use bytes::Bytes;
use rondel_proto::riak::{Code, QuorumArg, messages::*};

/// The page size of a query.
const PAGE_MATCHES: u32 = 1_000;

/// Quorum options of requests. `None` uses the bucket's property.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quorums {
    /// Replicas that must answer a read.
    pub r: Option<QuorumArg>,
    /// How many replicas that answer a read must be owners rather than fallbacks.
    pub pr: Option<QuorumArg>,
    /// Replicas that must acknowledge a write.
    pub w: Option<QuorumArg>,
    /// How many replicas that acknowledge a write must be owners rather than fallbacks.
    pub pw: Option<QuorumArg>,
    /// Replicas that must have a write on disk.
    pub dw: Option<QuorumArg>,
}

/// A handle to a bucket.
#[derive(Debug, Clone)]
pub struct Bucket {
    pub(crate) client: Client,
    pub(crate) kind: Option<Bytes>,
    pub(crate) name: Bytes,
    pub(crate) quorums: Quorums,
}

impl Bucket {
    pub(crate) fn new(client: Client, kind: Option<Bytes>, name: Bytes) -> Self {
        Self { client, kind, name, quorums: Quorums::default() }
    }

    /// Sets the quorums of this handle's requests.
    #[must_use]
    pub fn with_quorums(mut self, quorums: Quorums) -> Self {
        self.quorums = quorums;
        self
    }

    /// Reads an object. Returns `None` if the key is not found.
    ///
    /// # Errors
    /// [`Error`], also if too few replicas answer.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Object>, Error> {
        Ok(Object::of(self.client.call(&self.read(key.as_ref())).await?))
    }

    /// Writes a value that replaces the values in the causal context. Concurrent writes remain as siblings. Returns the
    /// new causal context, for the next write.
    ///
    /// # Errors
    /// [`Error`]. A write that missed its quorum may still have reached some replicas.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        context: &Context,
    ) -> Result<Context, Error> {
        let value = value.into();
        let request = RpbPutReq {
            bucket: self.name.clone(),
            key: Some(Bytes::copy_from_slice(key.as_ref())),
            r#type: self.kind.clone(),
            vclock: context.0.clone(),
            ttl_s: value.ttl.map(|ttl| ttl.as_secs()),
            content: value.into_content(),
            w: self.quorums.w.map(QuorumArg::to_wire),
            pw: self.quorums.pw.map(QuorumArg::to_wire),
            dw: self.quorums.dw.map(QuorumArg::to_wire),
            return_head: Some(true),
            timeout: Some(self.client.timeout_ms()),
            request_id: Some(self.client.new_request_id()),
            ..RpbPutReq::default()
        };
        let answer: RpbPutResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }

    /// Overwrites a key: reads its causal context, then writes. Only concurrent writes remain as siblings.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Value>) -> Result<Context, Error> {
        let seen = self.seen(key.as_ref()).await?;
        self.put(key, value, &seen).await
    }

    /// Performs a read-modify-write. `change` sees all siblings, so it can resolve them.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<&Object>) -> Value,
    ) -> Result<Context, Error> {
        let request = RpbGetReq { deletedvclock: Some(true), ..self.read(key.as_ref()) };
        let answer: RpbGetResp = self.client.call(&request).await?;
        let seen = Context(answer.vclock.clone());
        let value = change(Object::of(answer).as_ref());
        self.put(key, value, &seen).await
    }

    /// Deletes the key's current values.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        let seen = self.seen(key.as_ref()).await?;
        let request = RpbDelReq {
            bucket: self.name.clone(),
            key: Bytes::copy_from_slice(key.as_ref()),
            r#type: self.kind.clone(),
            vclock: seen.0,
            w: self.quorums.w.map(QuorumArg::to_wire),
            pw: self.quorums.pw.map(QuorumArg::to_wire),
            dw: self.quorums.dw.map(QuorumArg::to_wire),
            timeout: Some(self.client.timeout_ms()),
            ..RpbDelReq::default()
        };
        self.client.tell(&request, Code::RpbDelResp).await
    }

    /// Lists all keys in order.
    #[must_use]
    pub fn keys(&self) -> Matches {
        self.query("$bucket", Terms::Is(self.name.clone()))
    }

    /// Queries a secondary index, such as `city_bin` or `age_int`, for a term or a range. `$key` queries the keys.
    pub fn query(&self, field: impl Into<Bytes>, terms: Terms) -> Matches {
        let (key, range) = match terms {
            Terms::Is(term) => (Some(term), None),
            Terms::Between(from, to) => (None, Some((from, to))),
        };
        let qtype = if key.is_some() { IndexQueryType::Eq } else { IndexQueryType::Range };
        let (range_min, range_max) = range.unzip();
        let request = RpbIndexReq {
            bucket: self.name.clone(),
            r#type: self.kind.clone(),
            index: field.into(),
            qtype: qtype.into(),
            key,
            return_terms: Some(range_min.is_some()),
            range_min,
            range_max,
            max_results: Some(PAGE_MATCHES),
            timeout: Some(self.client.timeout_ms()),
            ..RpbIndexReq::default()
        };
        Matches { client: self.client.clone(), next: Some(request) }
    }

    fn read(&self, key: &[u8]) -> RpbGetReq {
        RpbGetReq {
            bucket: self.name.clone(),
            key: Bytes::copy_from_slice(key),
            r#type: self.kind.clone(),
            r: self.quorums.r.map(QuorumArg::to_wire),
            pr: self.quorums.pr.map(QuorumArg::to_wire),
            timeout: Some(self.client.timeout_ms()),
            ..RpbGetReq::default()
        }
    }

    /// Reads a key's causal context, including that of a tombstone.
    async fn seen(&self, key: &[u8]) -> Result<Context, Error> {
        let request = RpbGetReq { head: Some(true), deletedvclock: Some(true), ..self.read(key) };
        let answer: RpbGetResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }
}

/// The condition of a secondary index query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Terms {
    /// An exact match.
    Is(Bytes),
    /// An inclusive range.
    Between(Bytes, Bytes),
}

/// One result of a secondary index query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// The matching term.
    pub term: Bytes,
    /// The object's key.
    pub key: Bytes,
}

/// The paginated results of a query. Each page is fetched on demand, from any server.
#[derive(Debug)]
pub struct Matches {
    client: Client,
    next: Option<RpbIndexReq>,
}

impl Matches {
    /// Fetches the next page, ordered by term and then by key. Returns `None` after the last.
    ///
    /// # Errors
    /// [`Error`]. Calling again retries the same page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Match>>, Error> {
        let Some(request) = &mut self.next else { return Ok(None) };
        let answer: RpbIndexResp = self.client.call(request).await?;
        let term = request.key.clone();
        let of_range =
            answer.results.into_iter().map(|RpbPair { key, value }| (key, value.unwrap_or_default()));
        // In a `$key` range query, the keys are the terms.
        let of_others = answer.keys.into_iter().map(|key| (term.clone().unwrap_or_else(|| key.clone()), key));
        let page = of_range.chain(of_others).map(|(term, key)| Match { term, key }).collect();
        match answer.continuation {
            Some(continuation) => request.continuation = Some(continuation),
            None => self.next = None,
        }
        Ok(Some(page))
    }

    /// Fetches all remaining results.
    ///
    /// # Errors
    /// As [`Matches::next_page`].
    pub async fn collect(mut self) -> Result<Vec<Match>, Error> {
        let mut all = Vec::new();
        while let Some(mut page) = self.next_page().await? {
            all.append(&mut page);
        }
        Ok(all)
    }
}
