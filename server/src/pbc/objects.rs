//! The objects of a bucket in the order of their keys, for who wants all of them. Reference: riak_kv_pb_csbucket.erl.
//!
//! Their keys come from the index, page by page; each object is read as a single one is, so what was acknowledged is there.
//! Objects are read ahead of the client, as many as there is room for, and no more while it does not take them. How large one
//! is shows when it has been read, so the first large ones among small ones may need more. The client can go on behind any
//! key that it has got, at any node.

use super::{contents::contents, index::refuse_coverage};
use crate::{
    meter::Metered as _,
    operations::{Error, Fetch, FoundValue, Get, KeysFrom, Server, Who},
    riak::{AskedReads, bucket, timeout},
};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use rondel_kv::{Bucket, DEFAULT_TYPE, QueryOptions};
use rondel_proto::riak::{RiakError, messages::*};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Objects that are read at once, or wait for the client.
const AHEAD_MAX: usize = 128;
/// The room that they have together. One that is larger has all of it.
const AHEAD_KIB: u32 = 16 << 10;
/// Objects in one part of the answer.
const PART_MAX: usize = 256;
/// What an object is given at least.
const OBJECT_KIB_MIN: u32 = 128;

/// The answer in parts; the last one says so, and has a continuation if there may be more than was wanted.
pub(super) fn objects(
    server: &Server,
    who: &Who,
    request: RpbCSBucketReq,
) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send + use<> {
    let left = request.max_results.and_then(|most| usize::try_from(most).ok());
    match Reader::new(server, who, &request) {
        Ok(reader) => {
            let keys = reader.clone().keys(&request);
            let read = move |key: Result<(Bytes, bool), RiakError>| {
                let reader = reader.clone();
                async move {
                    match key? {
                        (key, true) => reader.counter(key).await,
                        (key, false) => reader.read(key).await,
                    }
                }
            };
            let found = keys.map(read).buffered(AHEAD_MAX).try_filter_map(async |object| Ok(object));
            let pages = ObjectPages { found: found.boxed(), left, last: None };
            stream::try_unfold(Some(pages), async |pages| match pages {
                Some(pages) => pages.next().await.map(Some),
                None => Ok(None),
            })
            .left_stream()
        }
        Err(error) => stream::iter([Err(error.into())]).right_stream(),
    }
}

/// An object, and the room that it takes.
type Held = (RpbIndexObject, Option<OwnedSemaphorePermit>);

struct ObjectPages {
    found: BoxStream<'static, Result<Held, RiakError>>,
    /// How many are still wanted; none for all.
    left: Option<usize>,
    last: Option<Bytes>,
}

impl ObjectPages {
    /// The next part: whatever is there, and at least one object.
    async fn next(mut self) -> Result<(RpbCSBucketResp, Option<Self>), RiakError> {
        let most = self.left.map_or(PART_MAX, |left| left.min(PART_MAX));
        let ready = match most {
            0 => None,
            most => (&mut self.found).ready_chunks(most).next().await,
        };
        let Some(ready) = ready else {
            let continuation = self.last.filter(|_| self.left == Some(0));
            return Ok((
                RpbCSBucketResp { done: Some(true), continuation, ..RpbCSBucketResp::default() },
                None,
            ));
        };
        let ready: Vec<Held> = ready.into_iter().collect::<Result<_, _>>()?;
        let objects: Vec<_> = ready.into_iter().map(|(object, _)| object).collect();
        self.left = self.left.map(|left| left - objects.len());
        self.last = objects.last().map(|object| object.key.clone());
        Ok((RpbCSBucketResp { objects, ..RpbCSBucketResp::default() }, Some(self)))
    }
}

#[derive(Clone)]
struct Reader {
    server: Server,
    who: Who,
    bucket: Bucket,
    reads: AskedReads,
    only_keys: bool,
    /// Also keys that hold a counter and no object, without a content.
    also_counters: bool,
    room: Arc<Semaphore>,
    /// What the next object is expected to take.
    next_kib: Arc<AtomicU32>,
}

impl Reader {
    fn new(server: &Server, who: &Who, request: &RpbCSBucketReq) -> Result<Self, Error> {
        refuse_coverage(request.cover_context.as_ref())?;
        Ok(Self {
            server: server.clone(),
            who: who.clone(),
            bucket: bucket(request.r#type.clone(), request.bucket.clone())?,
            reads: AskedReads { r: request.r, timeout: timeout(request.timeout), ..AskedReads::default() },
            only_keys: request.only_keys == Some(true),
            also_counters: request.only_keys == Some(false),
            room: Arc::new(Semaphore::new(AHEAD_KIB as usize)),
            // Few at once, until it is known how large they are.
            next_kib: Arc::new(AtomicU32::new(AHEAD_KIB / 4)),
        })
    }

    /// The keys that are asked for. One with an object and a counter comes twice, and is then that of the counter.
    fn keys(
        self,
        request: &RpbCSBucketReq,
    ) -> impl Stream<Item = Result<(Bytes, bool), RiakError>> + Send + use<> {
        let first = match (&request.continuation, request.start_incl()) {
            (Some(last), _) => behind(last),
            (None, true) => request.start_key.clone(),
            (None, false) => behind(&request.start_key),
        };
        let end =
            request.end_key.as_ref().map(|end| if request.end_incl() { behind(end) } else { end.clone() });
        let pages = stream::try_unfold(Some(None), move |continuation| {
            let (this, first) = (self.clone(), first.clone());
            async move {
                match continuation {
                    Some(continuation) => this.page(first, continuation).await.map(Some),
                    None => Ok(None),
                }
            }
        });
        let pages = pages.map_ok(|keys| stream::iter(keys).map(Ok));
        let is_wanted = move |key: &Bytes| end.as_ref().is_none_or(|end| key < end);
        let keys = pages.try_flatten().try_take_while(move |key| std::future::ready(Ok(is_wanted(key))));
        let mut last = Bytes::new();
        keys.map_ok(move |key| {
            let is_again = key == last;
            last.clone_from(&key);
            (key, is_again)
        })
    }

    /// The keys from one on, or behind those of another page, and what asks for the next ones.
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

    /// Reads an object once there is room for it; none if it has been deleted meanwhile.
    async fn read(&self, key: Bytes) -> Result<Option<Held>, RiakError> {
        if self.only_keys {
            return Ok(Some((RpbIndexObject { key, ..RpbIndexObject::default() }, None)));
        }
        let expected = self.next_kib.load(Ordering::Relaxed);
        // They take their turns, so the one that is wanted next is never the one that waits for room.
        let held = Arc::clone(&self.room).acquire_many_owned(expected).await;
        let held = held.map_err(|_| RiakError::Overload)?;
        let asked = Get { bucket: self.bucket.clone(), key: key.clone(), reads: self.reads, head: false };
        let (found, meter) = self.server.ask(&self.who, asked).await?;
        let object = found.and_then(FoundValue::object).filter(|object| !object.is_deleted());
        let Some(fetched) = object else { return self.counter(key).await };
        let bytes: usize = fetched.siblings.iter().map(|sibling| sibling.content.value.len()).sum();
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(OBJECT_KIB_MIN, AHEAD_KIB);
        // Grows at once, and shrinks as more and more are small.
        self.next_kib.store(kib.max(expected / 2), Ordering::Relaxed);
        let vclock = Some(fetched.context.to_bytes());
        let object = RpbGetResp { content: contents(fetched.metered(meter)), vclock, unchanged: None };
        Ok(Some((RpbIndexObject { key, object }, Some(held))))
    }

    /// Names a key that holds a counter, if that is wanted. A listing names all that it has found.
    async fn counter(&self, key: Bytes) -> Result<Option<Held>, RiakError> {
        let object = RpbIndexObject { key: key.clone(), ..RpbIndexObject::default() };
        if self.only_keys {
            return Ok(Some((object, None)));
        }
        if !self.also_counters || self.bucket.kind() != DEFAULT_TYPE {
            return Ok(None);
        }
        let asked = Fetch { bucket: self.bucket.clone(), key, reads: self.reads };
        let ((_, counter), _) = self.server.ask(&self.who, asked).await?;
        Ok(counter.map(|_| (object, None)))
    }
}

/// The first key after this one.
fn behind(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}
