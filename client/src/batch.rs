//! Batch get and batch put: many keys in few messages, with a result for each key.
//!
//! A batch is the first attempt of each of its items. An item that fails continues as a single request with the same
//! request id, so retries, failover and errors are those of single requests. An item also continues alone if the server
//! defers it, or knows no batches.

use crate::{
    attempts::{Attempts, first_frame},
    bucket::Bucket,
    client::Client,
    error::{ConnectionError, Error},
    line::Expected,
    object::{Context, Object, Value},
    refusal,
};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use rondel_proto::riak::{
    Code, Coded,
    batch::{BULK_ITEMS_MAX, ITEMS_MAX, RondelBatchReq, RondelBatchResp, RondelBatchResult},
    messages::{RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp},
    pbc::{self, FrameError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

/// One call has at most the items of this many full batches in flight.
const BATCHES_IN_FLIGHT_MAX: usize = 2;
/// A batch is closed at this size, far below a server's limit: larger messages save nothing.
const BATCH_BYTES: usize = 1 << 20;
/// The length and the code that precede a frame's payload.
const HEADER_BYTES: usize = 5;

impl Bucket {
    /// Reads many objects in batches, and returns what [`Bucket::get`] would for each key, in order. The reads are
    /// independent, and no snapshot.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Vec<Result<Option<Object>, Error>> {
        let requests: Vec<_> = keys.into_iter().map(|key| self.read(key.as_ref())).collect();
        self.client.get_batch(&requests).await.into_iter().map(|result| result.map(Object::of)).collect()
    }

    /// Writes many values in batches, and returns what [`Bucket::put`] would for each, in order. It is not atomic: some
    /// writes may fail while others succeed. Writes to the same key run one after the other, in the order given.
    ///
    /// ```no_run
    /// use rondel_client::{Bucket, Context, Error};
    ///
    /// async fn load(users: &Bucket) -> Result<(), Error> {
    ///     let rows = [("ann", "Ann"), ("bob", "Bob")];
    ///     for written in users.put_many(rows.map(|(key, name)| (key, name, Context::default()))).await {
    ///         written?;
    ///     }
    ///     for found in users.get_many(["ann", "bob", "eve"]).await {
    ///         println!("{:?}", found?.map(|user| user.values));
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn put_many(
        &self,
        items: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Value>, Context)>,
    ) -> Vec<Result<Context, Error>> {
        let requests: Vec<_> = items
            .into_iter()
            .map(|(key, value, context)| self.write(key.as_ref(), value.into(), &context))
            .collect();
        let results = self.client.put_batch(&requests).await;
        results.into_iter().map(|result| result.map(|response| Context(response.vclock))).collect()
    }
}

impl Client {
    /// Returns a client whose batch puts are a bulk load: servers replicate them together, which saves CPU time and adds
    /// latency. The results are the same.
    #[must_use]
    pub fn with_bulk_puts(mut self) -> Self {
        self.has_bulk_puts = true;
        self
    }

    /// Sends any number of gets in batches, and returns what [`Client::call`] would for each, in order.
    pub async fn get_batch(&self, requests: &[RpbGetReq]) -> Vec<Result<RpbGetResp, Error>> {
        self.call_all(requests).await
    }

    /// Sends any number of puts in batches, and returns what [`Client::call`] would for each, in order. Puts to the same
    /// key run one after the other.
    ///
    /// Give each put a [request id](Client::new_request_id), or a retry may create a sibling. A server refuses
    /// `return_body` in a batch, and omits the `content` of `return_head` once its response has 8 MiB.
    pub async fn put_batch(&self, requests: &[RpbPutReq]) -> Vec<Result<RpbPutResp, Error>> {
        self.call_all(requests).await
    }

    async fn call_all<Q: Coded, A: Coded>(&self, mut requests: &[Q]) -> Vec<Result<A, Error>> {
        let bulk = self.has_bulk_puts && Q::CODE == Code::RpbPutReq;
        let items_max = if bulk { BULK_ITEMS_MAX } else { ITEMS_MAX };

        let mut results = Vec::with_capacity(requests.len());
        while !requests.is_empty() {
            let (now, later) =
                requests.split_at(independent_prefix(requests, BATCHES_IN_FLIGHT_MAX * items_max));
            let mut batches = Vec::new();
            for batch in self.batches(now, results.len(), items_max) {
                batches.push(run(batch, Q::CODE, bulk));
            }
            results.extend(join_all(batches).await.into_iter().flatten());
            requests = later;
        }
        results.sort_unstable_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Groups requests by the server of their first attempt, and numbers them from `first_index`.
    fn batches<Q: Coded>(&self, requests: &[Q], first_index: usize, items_max: usize) -> Vec<Vec<Item>> {
        let seed = self.servers.choose();
        let (mut open, mut closed) = (BTreeMap::<String, (Vec<Item>, usize)>::new(), Vec::new());
        for (index, request) in (first_index..).zip(requests) {
            let attempts = Attempts::starting_at(&self.servers, self.options.persistence, seed);
            let attempts = self.routed(attempts.with_waiter(self.waiter.clone()), request);
            let frame = first_frame(request);
            let length = frame.as_ref().map_or(BATCH_BYTES, Bytes::len);
            let (batch, bytes) = open.entry(attempts.address().to_owned()).or_default();
            if batch.len() == items_max || *bytes + length > BATCH_BYTES {
                closed.push(std::mem::take(batch));
                *bytes = 0;
            }
            batch.push(Item { index, frame, attempts });
            *bytes += length;
        }
        closed.extend(open.into_values().map(|(batch, _)| batch));
        closed
    }
}

/// Returns how many of the first requests may run at once: none of them writes the key of another.
fn independent_prefix(requests: &[impl Coded], max: usize) -> usize {
    let mut written = BTreeSet::new();
    let keys = requests.iter().take(max).map(Coded::routing_key);
    keys.take_while(|key| {
        key.is_none_or(|key| !key.is_write || written.insert((key.kind, key.bucket, key.key)))
    })
    .count()
}

/// One request of a batch.
struct Item {
    /// Its position among the caller's requests.
    index: usize,
    /// The frame of the single request.
    frame: Result<Bytes, FrameError>,
    attempts: Attempts,
}

/// The outcome of an item's attempt in a batch; `None` if it has not been attempted.
type Attempted = Option<Result<Bytes, ConnectionError>>;

impl Item {
    /// Returns the item's index and result, after as many single requests as it needs.
    async fn finish<A: Coded>(mut self, mut attempted: Attempted) -> (usize, Result<A, Error>) {
        loop {
            let payload = match (attempted.take(), &self.frame) {
                (Some(payload), _) => payload,
                (None, Ok(frame)) => self.attempts.ask(frame.clone(), A::CODE.into()).await,
                (None, Err(error)) => Err(ConnectionError::TooLong(*error)),
            };
            let cause = match payload.and_then(|payload| Ok(pbc::decode(payload)?)) {
                Ok(response) => return (self.index, Ok(response)),
                Err(cause) => cause,
            };
            if let Err(error) = self.attempts.failed(cause).await {
                return (self.index, Err(error));
            }
        }
    }
}

/// Sends a batch of requests with the message code `code`, and finishes each of them.
async fn run<A: Coded>(batch: Vec<Item>, code: Code, bulk: bool) -> Vec<(usize, Result<A, Error>)> {
    let attempted: Vec<Attempted> = match send(&batch, code, bulk).await {
        Ok(results) => results.into_iter().map(attempted).collect(),
        // The server knows no batches, or refuses this one as a whole. It has run no item.
        Err(cause) if cause.is_final() && !cause.may_be_done() => Vec::new(),
        Err(cause) => batch.iter().map(|_| Some(Err(cause.duplicate()))).collect(),
    };
    let (mut attempted, mut items) = (attempted.into_iter(), Vec::with_capacity(batch.len()));
    for item in batch {
        items.push(item.finish(attempted.next().flatten()));
    }
    join_all(items).await
}

/// Returns a result for each item, or none if there is only one, which is better sent as a single request.
async fn send(batch: &[Item], code: Code, bulk: bool) -> Result<Vec<RondelBatchResult>, ConnectionError> {
    let [first, _, ..] = batch else { return Ok(Vec::new()) };
    let mut request = RondelBatchReq::default();
    request.bulk = bulk;
    let payloads = if code == Code::RpbPutReq { &mut request.puts } else { &mut request.gets };
    for item in batch {
        payloads.push(item.frame.clone().map_err(ConnectionError::TooLong)?.slice(HEADER_BYTES..));
    }
    let mut frame = BytesMut::new();
    request.put(&mut frame);
    let payload = first.attempts.ask(frame.freeze(), Expected::Batch).await?;
    let results = RondelBatchResp::read(payload).map_err(invalid)?.results;
    if results.len() != batch.len() {
        return Err(invalid(format!("{} results for a batch of {}", results.len(), batch.len())));
    }
    Ok(results)
}

fn attempted(result: RondelBatchResult) -> Attempted {
    match (result.response, result.error, result.ask_again) {
        (Some(response), None, false) => Some(Ok(response)),
        (None, Some(error), false) => {
            Some(Err(refusal::error(error, result.detail.map(|detail| detail.code()))))
        }
        (None, None, true) => None,
        _ => Some(Err(invalid("a result of a batch must have exactly one field"))),
    }
}

/// Returns the error for a response to a batch that can't be used.
pub(crate) fn invalid(why: impl ToString) -> ConnectionError {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string()).into()
}
