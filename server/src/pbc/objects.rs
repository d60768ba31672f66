//! Bucket folds: streams the objects of a bucket in key order. Reference: riak_kv_pb_csbucket.erl.
//!
//! Keys come from the key index, page by page. Small objects are prefetched in batches where that is possible, and
//! each other object is read by a get. Either way, acknowledged writes are included.
//!
//! Small objects are read ahead, which pauses while the client does not read. Large ones are read one at a time. A client
//! can resume after any key, on any node.

mod unordered;

use super::{contents::contents, index::refuse_coverage};
use crate::{
    admission::{Metered as _, RequestContext},
    operations::{Error, Fetch, FoundValue, Get, GetIfSmall, KeysFrom, Prefetch, Principal, Server},
    riak::{RawReadQuorums, bucket, timeout},
};
use bytes::Bytes;
use futures_util::{
    FutureExt as _, Stream, StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream, TryReadyChunksError},
};
use rondel_kv::{Bucket, DEFAULT_TYPE, Fetched, Prefetched, QueryOptions};
use rondel_proto::riak::{RiakError, messages::*};
use rondel_spool::RowBudget;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::Semaphore;

/// The most objects in the read-ahead window.
const AHEAD_MAX: usize = 128;
/// The reads in flight before the size of any object is known.
const AHEAD_AT_FIRST: usize = 4;
/// The most objects in one part of the response.
const PART_MAX: usize = 256;
/// The fewest keys for which a prefetch pays. It begins with a question to every member.
const PREFETCH_KEYS_MIN: usize = 256;

/// Streams the objects. The last part has `done`, and a continuation if more objects may follow the limit.
pub(super) fn objects(
    server: &Server,
    who: &Principal,
    request: RpbCSBucketReq,
) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send + use<> {
    match Reader::new(server, who, &request) {
        Ok(reader) if unordered::last_scanned(&request).is_some() => unordered::fold(reader, request),
        Ok(reader) => reader.in_key_order(&request),
        Err(error) => stream::iter([Err(error.into())]).boxed(),
    }
}

type ResponseParts = BoxStream<'static, Result<RpbCSBucketResp, RiakError>>;

/// An entry of the key index.
enum Entry {
    /// A key with its live object.
    Prefetched(Bytes, Fetched),
    /// A key whose object or counter has yet to be read.
    Unread(Bytes),
    /// The second entry of a key that holds both an object and a counter.
    Counter(Bytes),
}

/// The result of reading ahead.
enum Ahead {
    Object(RpbIndexObject),
    /// An object that may be large, and is read only when it is next. A slow client would keep its memory from others.
    Deferred(Bytes),
}

struct ObjectPages {
    reader: Reader,
    found: BoxStream<'static, Result<Ahead, RiakError>>,
    /// What has been taken from `found`, and not yet sent.
    ready: VecDeque<Ahead>,
    /// The number of objects still wanted; `None` for all.
    left: Option<usize>,
    last: Option<Bytes>,
}

impl ObjectPages {
    /// Returns the next part: a deferred object, or else all objects that are ready, and at least one.
    async fn next(mut self) -> Result<(RpbCSBucketResp, Option<Self>), RiakError> {
        let mut objects = Vec::new();
        while objects.is_empty() {
            if self.ready.is_empty() && !self.take_ready().await? {
                let continuation = self.last.filter(|_| self.left == Some(0));
                let done = RpbCSBucketResp { done: Some(true), continuation, ..RpbCSBucketResp::default() };
                return Ok((done, None));
            }

            while let Some(next) = self.ready.pop_front() {
                match next {
                    Ahead::Object(object) => objects.push(object),
                    Ahead::Deferred(key) if objects.is_empty() => {
                        objects.extend(self.reader.read(key).await?);
                        break;
                    }
                    deferred => {
                        self.ready.push_front(deferred);
                        break;
                    }
                }
            }
        }

        self.left = self.left.map(|left| left - objects.len());
        self.last = objects.last().map(|object| object.key.clone());
        Ok((RpbCSBucketResp { objects, ..RpbCSBucketResp::default() }, Some(self)))
    }

    /// Waits for the next results of reading ahead. Returns false if no more exist or are wanted.
    async fn take_ready(&mut self) -> Result<bool, RiakError> {
        let ready = match self.left.map_or(PART_MAX, |left| left.min(PART_MAX)) {
            0 => None,
            most => (&mut self.found).try_ready_chunks(most).next().await,
        };
        match ready {
            None => return Ok(false),
            Some(Ok(ready)) => self.ready = ready.into(),
            Some(Err(TryReadyChunksError(ready, error))) if ready.is_empty() => return Err(error),
            // The objects before an error are sent first, so that a client under a rate limit makes progress.
            Some(Err(TryReadyChunksError(ready, error))) => {
                self.found = stream::iter([Err(error)]).boxed();
                self.ready = ready.into();
            }
        }
        Ok(true)
    }
}

#[derive(Clone)]
struct Reader {
    server: Server,
    who: Principal,
    bucket: Bucket,
    reads: RawReadQuorums,
    only_keys: bool,
    /// Whether to include keys that hold only a legacy counter, without content.
    also_counters: bool,
    /// Whether the client wants all objects, and has not asked for a quorum of its own.
    may_prefetch: bool,
    /// An unordered fold has delivered the keys up to this one in storage order.
    last_scanned: Option<Bytes>,
    /// Whether the latest object was large, and so the next probably is.
    was_large: Arc<AtomicBool>,
    /// The reads that may run. Each small object adds one.
    window: Arc<Semaphore>,
}

impl Reader {
    fn new(server: &Server, who: &Principal, request: &RpbCSBucketReq) -> Result<Self, Error> {
        let last_scanned = unordered::last_scanned(request);
        if last_scanned.is_none() {
            refuse_coverage(request.cover_context.as_ref())?;
        }

        Ok(Self {
            last_scanned: last_scanned.filter(|key| !key.is_empty()),
            server: server.clone(),
            who: who.clone(),
            bucket: bucket(request.r#type.clone(), request.bucket.clone())?,
            reads: RawReadQuorums {
                r: request.r,
                timeout: timeout(request.timeout),
                ..RawReadQuorums::default()
            },
            only_keys: request.only_keys == Some(true),
            also_counters: request.only_keys == Some(false),
            may_prefetch: request.only_keys != Some(true)
                && request.r.is_none()
                && request.max_results.is_none(),
            was_large: Arc::default(),
            window: Arc::new(Semaphore::new(AHEAD_AT_FIRST)),
        })
    }

    fn in_key_order(self, request: &RpbCSBucketReq) -> ResponseParts {
        let left = request.max_results.and_then(|most| usize::try_from(most).ok());
        self.clone().parts(self.entries(request).boxed(), left)
    }

    /// Streams the objects of these entries, at most `left`.
    fn parts(
        self,
        entries: BoxStream<'static, Result<Entry, RiakError>>,
        left: Option<usize>,
    ) -> ResponseParts {
        let reader = self.clone();
        let read = move |entry: Result<Entry, RiakError>| match entry {
            Ok(Entry::Prefetched(key, fetched)) => {
                ready(Ok(Some(Ahead::Object(index_object(key, fetched))))).left_future()
            }
            Ok(Entry::Unread(key)) => {
                let reader = self.clone();
                async move { reader.read_ahead(key).await }.boxed().right_future()
            }
            Ok(Entry::Counter(key)) => {
                let reader = self.clone();
                async move { Ok(reader.counter(key).await?.map(Ahead::Object)) }.boxed().right_future()
            }
            Err(error) => ready(Err(error)).left_future(),
        };
        let found = entries.map(read).buffered(AHEAD_MAX).try_filter_map(async |object| Ok(object));
        let pages = ObjectPages { reader, found: found.boxed(), ready: VecDeque::new(), left, last: None };
        stream::try_unfold(Some(pages), async |pages| match pages {
            Some(pages) => pages.next().await.map(Some),
            None => Ok(None),
        })
        .boxed()
    }

    /// Whether objects may be read in bulk now. A rate limit must refuse a read before it has cost anything.
    fn reads_in_bulk(&self) -> bool {
        self.may_prefetch && !self.server.guard().quotas().is_rate_limited(&self.who)
    }

    /// Streams the entries of the requested keys.
    fn entries(
        self,
        request: &RpbCSBucketReq,
    ) -> impl Stream<Item = Result<Entry, RiakError>> + Send + use<> {
        let first = match (&request.continuation, request.start_incl()) {
            (Some(last), _) => behind(last),
            (None, true) => request.start_key.clone(),
            (None, false) => behind(&request.start_key),
        };
        let end =
            request.end_key.as_ref().map(|end| if request.end_incl() { behind(end) } else { end.clone() });
        let reader = self.clone();
        let pages = stream::try_unfold(Some(None), move |continuation| {
            let (this, first, end) = (reader.clone(), first.clone(), end.clone());
            async move {
                let Some(continuation) = continuation else { return Ok(None) };
                let (mut keys, next) = this.page(first, continuation).await?;
                let wanted = keys.partition_point(|key| end.as_ref().is_none_or(|end| key < end));
                let next = next.filter(|_| wanted == keys.len());
                keys.truncate(wanted);
                Ok::<_, RiakError>(Some((this.without_scanned(keys)?, next)))
            }
        });
        let batches = pages.and_then(move |keys| self.clone().prefetch(keys)).try_flatten();
        let mut last = Bytes::new();
        batches.map_ok(|batch| stream::iter(batch).map(Ok)).try_flatten().map_ok(move |(key, prefetched)| {
            let is_again = key == last;
            last.clone_from(&key);
            match prefetched {
                _ if is_again => Entry::Counter(key),
                Some(fetched) => Entry::Prefetched(key, fetched),
                None => Entry::Unread(key),
            }
        })
    }

    /// Streams a page of keys in batches, with the objects that were prefetched.
    async fn prefetch(
        self,
        keys: Vec<Bytes>,
    ) -> Result<BoxStream<'static, Result<Vec<Prefetched>, RiakError>>, RiakError> {
        if keys.len() < PREFETCH_KEYS_MIN || !self.reads_in_bulk() {
            return Ok(stream::iter([Ok(keys.into_iter().map(|key| (key, None)).collect())]).boxed());
        }
        let (batches, meter) = self.server.ask(&self.who, Prefetch { bucket: self.bucket, keys }).await?;
        Ok(batches.map(move |batch| metered(batch, &meter)).boxed())
    }

    /// Returns a page of keys, from a start key or a continuation, with the continuation for the next page.
    async fn page(
        &self,
        first: Bytes,
        continuation: Option<Bytes>,
    ) -> Result<(Vec<Bytes>, Option<Option<Bytes>>), RiakError> {
        let options = QueryOptions { timeout: self.reads.timeout, continuation, ..QueryOptions::default() };
        let asked = KeysFrom { bucket: self.bucket.clone(), first, options };
        let page = self.server.call(&self.who, asked).await?;
        Ok((page.matches.into_iter().map(|found| found.key).collect(), page.continuation.map(Some)))
    }

    /// Reads an object unless it is large, or the latest was. Returns `None` if it has been deleted meanwhile.
    async fn read_ahead(&self, key: Bytes) -> Result<Option<Ahead>, RiakError> {
        if self.only_keys {
            return Ok(Some(Ahead::Object(RpbIndexObject { key, ..RpbIndexObject::default() })));
        }
        let _running = self.window.acquire().await;
        if self.was_large.load(Ordering::Relaxed) {
            return Ok(Some(Ahead::Deferred(key)));
        }

        let (found, meter) = self.server.ask(&self.who, GetIfSmall(self.get(&key))).await?;
        let Some(found) = found else {
            meter.forget();
            self.was_large.store(true, Ordering::Relaxed);
            return Ok(Some(Ahead::Deferred(key)));
        };
        let entry = self.entry(key, found, meter).await?;
        if !self.was_large.load(Ordering::Relaxed) {
            self.window.add_permits(1);
        }
        Ok(entry.map(Ahead::Object))
    }

    /// Reads an object of any size. Returns `None` if it has been deleted meanwhile.
    async fn read(&self, key: Bytes) -> Result<Option<RpbIndexObject>, RiakError> {
        let (found, meter) = self.server.ask(&self.who, self.get(&key)).await?;
        self.entry(key, found.and_then(FoundValue::object), meter).await
    }

    fn get(&self, key: &Bytes) -> Get {
        Get { bucket: self.bucket.clone(), key: key.clone(), reads: self.reads, head: false }
    }

    async fn entry(
        &self,
        key: Bytes,
        found: Option<Fetched>,
        meter: RequestContext,
    ) -> Result<Option<RpbIndexObject>, RiakError> {
        let Some(fetched) = found.filter(|object| !object.is_deleted()) else {
            return self.counter(key).await;
        };
        self.was_large.store(value_bytes(&fetched) > RowBudget::SMALL_BYTES, Ordering::Relaxed);
        Ok(Some(index_object(key, fetched.metered(meter))))
    }

    /// Returns the entry for a key that holds a counter, if those are wanted. A keys-only request skips the read.
    async fn counter(&self, key: Bytes) -> Result<Option<RpbIndexObject>, RiakError> {
        let object = RpbIndexObject { key: key.clone(), ..RpbIndexObject::default() };
        if self.only_keys {
            return Ok(Some(object));
        }
        if !self.also_counters || self.bucket.kind() != DEFAULT_TYPE {
            return Ok(None);
        }
        let asked = Fetch { bucket: self.bucket.clone(), key, reads: self.reads };
        let ((_, counter), _) = self.server.ask(&self.who, asked).await?;
        Ok(counter.map(|_| object))
    }
}

/// Meters each object of a batch like a get.
fn metered(batch: Vec<Prefetched>, meter: &RequestContext) -> Result<Vec<Prefetched>, RiakError> {
    meter.check_grants().map_err(Error::from)?;
    // The second entry of a key stands for its counter, which has a read of its own.
    let entries = batch.chunk_by(|one, other| one.0 == other.0);
    let objects = entries.filter_map(|entries| entries.first()?.1.as_ref());
    meter.count_items(objects.clone().count() as u64);
    meter.count_sent(objects.map(value_bytes).sum::<usize>() as u64);
    meter.settle();
    Ok(batch)
}

fn index_object(key: Bytes, fetched: Fetched) -> RpbIndexObject {
    let vclock = Some(fetched.context.to_bytes());
    RpbIndexObject { key, object: RpbGetResp { content: contents(fetched), vclock, unchanged: None } }
}

fn value_bytes(fetched: &Fetched) -> usize {
    fetched.siblings.iter().map(|sibling| sibling.content.value.len()).sum()
}

/// Returns the smallest key after this one.
fn behind(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}
