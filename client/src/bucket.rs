//! Requests about the objects of one bucket.

use crate::{
    client::Client,
    error::Error,
    object::{Context, Object, Value},
};
use bytes::Bytes;
use rondel_proto::riak::{Code, QuorumArg, messages::*};

/// How many matches a query asks for at once.
const PAGE_MATCHES: u32 = 1_000;

/// How many replicas must answer. What is not said is as the bucket has it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quorums {
    /// Replicas that must answer a read.
    pub r: Option<QuorumArg>,
    /// Reads: owners.
    pub pr: Option<QuorumArg>,
    /// Replicas that must acknowledge a write.
    pub w: Option<QuorumArg>,
    /// Writes: owners.
    pub pw: Option<QuorumArg>,
    /// Writes: on disk.
    pub dw: Option<QuorumArg>,
}

/// A bucket of a cluster.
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

    /// The same bucket, of which so many replicas are asked.
    #[must_use]
    pub fn with_quorums(mut self, quorums: Quorums) -> Self {
        self.quorums = quorums;
        self
    }

    /// Reads an object; none if there is nothing under the key.
    ///
    /// # Errors
    /// [`Error`], also if too few replicas answer.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Object>, Error> {
        Ok(Object::of(self.client.call(&self.read(key.as_ref())).await?))
    }

    /// Writes a value in place of what the context has seen. What others have written since stays beside it as a sibling.
    /// Gives back what is there afterwards, for the next write.
    ///
    /// # Errors
    /// [`Error`]. What was refused for lack of replicas may have reached some.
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

    /// Writes a value in place of whatever is there. Only what somebody writes in the same moment stays beside it.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Value>) -> Result<Context, Error> {
        let seen = self.seen(key.as_ref()).await?;
        self.put(key, value, &seen).await
    }

    /// Reads an object and writes what `change` makes of it. `change` sees all siblings, so this is where to merge them.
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

    /// Deletes what is there now.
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

    /// All keys, in their order.
    #[must_use]
    pub fn keys(&self) -> Matches {
        self.query("$bucket", Terms::Is(self.name.clone()))
    }

    /// The objects with a term of a field, or with terms in a range: `city_bin`, `age_int`, or `$key` for the keys
    /// themselves.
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

    /// The context of what is there, be it deleted.
    async fn seen(&self, key: &[u8]) -> Result<Context, Error> {
        let request = RpbGetReq { head: Some(true), deletedvclock: Some(true), ..self.read(key) };
        let answer: RpbGetResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }
}

/// What an index is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Terms {
    /// One term.
    Is(Bytes),
    /// All terms from the first to the second, both included.
    Between(Bytes, Bytes),
}

/// An object that an index has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    /// Its term.
    pub term: Bytes,
    /// Its key.
    pub key: Bytes,
}

/// The answer to a query, page by page. Each page is asked for when it is wanted, of any server.
#[derive(Debug)]
pub struct Matches {
    client: Client,
    next: Option<RpbIndexReq>,
}

impl Matches {
    /// The next page, in the order of terms, then of keys; none after the last.
    ///
    /// # Errors
    /// [`Error`]. The same page can be asked for again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Match>>, Error> {
        let Some(request) = &mut self.next else { return Ok(None) };
        let answer: RpbIndexResp = self.client.call(request).await?;
        let term = request.key.clone();
        let of_range =
            answer.results.into_iter().map(|RpbPair { key, value }| (key, value.unwrap_or_default()));
        // Of a range of keys, the keys are the terms.
        let of_others = answer.keys.into_iter().map(|key| (term.clone().unwrap_or_else(|| key.clone()), key));
        let page = of_range.chain(of_others).map(|(term, key)| Match { term, key }).collect();
        match answer.continuation {
            Some(continuation) => request.continuation = Some(continuation),
            None => self.next = None,
        }
        Ok(Some(page))
    }

    /// All that is left, at once.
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
