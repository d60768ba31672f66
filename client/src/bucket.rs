//! Key-value operations and secondary index queries on one bucket.

use crate::{
    Backoff,
    client::Client,
    error::Error,
    object::{Context, Object, Value},
    runtime,
};
use bytes::Bytes;
use rondel_proto::riak::{Code, QuorumArg, messages::*};
use std::time::{Duration, UNIX_EPOCH};

/// The page size of a query.
const PAGE_MATCHES: u32 = 1_000;
/// How many conflicts in a row end a read-modify-write in a consistent bucket.
const CONFLICTS_MAX: u32 = 100;
const CONFLICT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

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
    /// In a consistent bucket this is a compare-and-set: it succeeds only if the key still has the context's version or,
    /// with the default context, has no value. Otherwise it fails with a [conflict](Error::is_conflict).
    ///
    /// ```no_run
    /// use rondel_client::{Client, Context, Error, Value};
    ///
    /// async fn register(client: &Client) -> Result<(), Error> {
    ///     // The default context creates a key. Of several clients, at most one succeeds.
    ///     match client.typed_bucket("strong", "names").put("ada", "user 17", &Context::default()).await {
    ///         Ok(context) => println!("registered, with the fencing token {:?}", context.token()),
    ///         Err(error) if error.is_conflict() => println!("the name is taken"),
    ///         Err(error) if error.is_unknown() => println!("the write may take effect: read the key"),
    ///         Err(error) => return Err(error),
    ///     }
    ///
    ///     // Reads, applies the closure, writes, and starts over if another client was faster.
    ///     client.typed_bucket("strong", "counts").fetch_update("users", |found| {
    ///         let count: u64 = match found {
    ///             Some(found) => found.value().text()?.parse().ok()?,
    ///             None => 0,
    ///         };
    ///         Some(Value::from((count + 1).to_string()))
    ///     }).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// [`Error`]. A write that missed its quorum may still have reached some replicas.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
        context: &Context,
    ) -> Result<Context, Error> {
        let request = self.write(key.as_ref(), value.into(), context);
        let answer: RpbPutResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }

    /// Overwrites a key: reads its causal context, then writes. Only concurrent writes remain as siblings. In a
    /// consistent bucket, both steps are repeated after a conflict.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Value>) -> Result<Context, Error> {
        let (key, value) = (key.as_ref(), value.into());
        let mut conflicts = Conflicts::default();
        loop {
            let seen = self.seen(key).await?;
            match self.put(key, value.clone(), &seen).await {
                Ok(context) => return Ok(context),
                Err(error) => conflicts.back_off(error).await?,
            }
        }
    }

    /// Performs a read-modify-write. `change` sees all siblings, so it can resolve them. In a consistent bucket, a
    /// concurrent write makes it fail with a conflict; [`Bucket::fetch_update`] tries again instead.
    ///
    /// A value without a [`ttl`](Value::ttl) keeps its [`expires_at`](Value::expires_at). So a changed copy of the value
    /// that was read expires when the original would have, or as a concurrent touch says.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<&Object>) -> Value,
    ) -> Result<Context, Error> {
        let (found, seen) = self.get_for_update(key.as_ref()).await?;
        let value = change(found.as_ref());
        self.put_updated(key.as_ref(), value, &seen).await
    }

    /// Updates a key of a consistent bucket atomically: reads it, writes the result of `change` by compare-and-set, and
    /// starts over after a conflict. Returns the new context, or `None` if `change` declined to write.
    ///
    /// `change` may run several times, and at most one of its results is stored. Other buckets report no conflicts, so
    /// concurrent updates become siblings there. The value expires as in [`Bucket::update`].
    ///
    /// ```no_run
    /// # async fn run(client: rondel_client::Client) -> Result<(), rondel_client::Error> {
    /// let seats = client.typed_bucket("strong", "seats");
    /// let booked = seats.fetch_update("flight-7", |found| {
    ///     let free: u32 = found?.value().text()?.parse().ok()?;
    ///     Some(free.checked_sub(1)?.to_string().into())
    /// });
    /// println!("{}", if booked.await?.is_some() { "booked" } else { "sold out" });
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`], and a conflict after 100 in a row. A write with an
    /// [unknown](Error::is_unknown) outcome is not started over, because that could apply `change` twice.
    pub async fn fetch_update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&Object>) -> Option<Value>,
    ) -> Result<Option<Context>, Error> {
        let key = key.as_ref();
        let mut conflicts = Conflicts::default();
        loop {
            let (found, seen) = self.get_for_update(key).await?;
            let Some(value) = change(found.as_ref()) else { return Ok(None) };
            match self.put_updated(key, value, &seen).await {
                Ok(context) => return Ok(Some(context)),
                Err(error) => conflicts.back_off(error).await?,
            }
        }
    }

    /// Deletes the key's current values: reads their causal context, then deletes with it. In a consistent bucket, both
    /// steps are repeated after a conflict.
    ///
    /// # Errors
    /// As [`Bucket::get`] and [`Bucket::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        let key = key.as_ref();
        let mut conflicts = Conflicts::default();
        loop {
            let seen = self.seen(key).await?;
            // A delete without a context could arrive late and remove a later value. Only the default type needs one,
            // for its counters, which a read does not show.
            if seen.0.is_none() && self.kind.as_ref().is_some_and(|kind| kind != "default") {
                return Ok(());
            }
            match self.send_delete(key, seen.0).await {
                Ok(()) => return Ok(()),
                Err(error) => conflicts.back_off(error).await?,
            }
        }
    }

    /// Deletes only the values in the causal context. The default context deletes nothing.
    ///
    /// # Errors
    /// As [`Bucket::put`]. In a consistent bucket, a [conflict](Error::is_conflict) if the key no longer has the
    /// context's version.
    pub async fn delete_with_context(&self, key: impl AsRef<[u8]>, context: &Context) -> Result<(), Error> {
        match &context.0 {
            Some(vclock) => self.send_delete(key.as_ref(), Some(vclock.clone())).await,
            None => Ok(()),
        }
    }

    async fn send_delete(&self, key: &[u8], vclock: Option<Bytes>) -> Result<(), Error> {
        let request = RpbDelReq {
            bucket: self.name.clone(),
            key: Bytes::copy_from_slice(key),
            r#type: self.kind.clone(),
            vclock,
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

    pub(crate) fn write(&self, key: &[u8], value: Value, context: &Context) -> RpbPutReq {
        RpbPutReq {
            bucket: self.name.clone(),
            key: Some(Bytes::copy_from_slice(key)),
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
        }
    }

    pub(crate) fn read(&self, key: &[u8]) -> RpbGetReq {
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

    /// As [`Bucket::put`], but a value without a time to live keeps its expiry time.
    async fn put_updated(&self, key: &[u8], value: Value, context: &Context) -> Result<Context, Error> {
        let expires_at = value.expires_at.filter(|_| value.ttl.is_none());
        let since_epoch = expires_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());

        let mut request = self.write(key, value, context);
        request.content.expires_at_ms = since_epoch.and_then(|since| u64::try_from(since.as_millis()).ok());
        let answer: RpbPutResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }

    /// Reads an object, and the causal context for its next write, which may be that of a tombstone.
    async fn get_for_update(&self, key: &[u8]) -> Result<(Option<Object>, Context), Error> {
        let request = RpbGetReq { deletedvclock: Some(true), ..self.read(key) };
        let answer: RpbGetResp = self.client.call(&request).await?;
        let seen = Context(answer.vclock.clone());
        Ok((Object::of(answer), seen))
    }

    /// Reads a key's causal context, including that of a tombstone.
    async fn seen(&self, key: &[u8]) -> Result<Context, Error> {
        let request = RpbGetReq { head: Some(true), deletedvclock: Some(true), ..self.read(key) };
        let answer: RpbGetResp = self.client.call(&request).await?;
        Ok(Context(answer.vclock))
    }
}

/// The number of conflicts that one read-modify-write has lost.
#[derive(Default)]
struct Conflicts(u32);

impl Conflicts {
    /// Waits before the next round, or returns `error` if it is no conflict or one too many.
    async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        self.0 += 1;
        if !error.is_conflict() || self.0 >= CONFLICTS_MAX {
            return Err(error);
        }
        runtime::sleep(CONFLICT_BACKOFF.random_pause_after(self.0)).await;
        Ok(())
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
