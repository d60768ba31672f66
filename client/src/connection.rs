//! A single Protocol Buffers connection, with one request in flight and reused buffers.
//!
//! If a response is not read to its end (a timeout, a dropped future or listing), every later request fails with
//! [`ConnectionError::OutOfStep`] rather than receive the wrong response. The caller must then reconnect.

use crate::{
    attempts::number_write,
    error::ConnectionError,
    rate_limit::RateLimitWaiter,
    refusal, routing, runtime,
    socket::{Login, Socket},
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{
    Code, Coded,
    messages::*,
    pbc::{self, Frame},
    ring::{self, RondelRingReq, RondelRingResp},
};
use std::{marker::PhantomData, time::Duration};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// The initial size of the read buffer. It grows for larger responses.
pub(crate) const READ_BYTES: usize = 16 << 10;

/// A connection to a server, for one request at a time. [`Client`](crate::Client) keeps as many as are needed.
#[derive(Debug)]
pub struct Connection {
    stream: Socket,
    received: BytesMut,
    out: BytesMut,
    timeout: Duration,
    in_flight: bool,
    /// Repeats a single request. A sequence that started over might never fit into a low rate limit.
    pub(crate) waiter: Option<RateLimitWaiter>,
    /// The id of the client's call that holds the connection, and the number of its attempt.
    pub(crate) attempt: Option<(u128, u32)>,
}

impl Connection {
    /// Connects to `host:port`. `timeout` bounds connecting and the wait for each frame of an answer.
    ///
    /// # Errors
    /// [`ConnectionError::Connect`] or [`ConnectionError::Elapsed`].
    pub async fn connect(address: &str, timeout: Duration) -> Result<Self, ConnectionError> {
        Self::connect_as(address, timeout, None).await
    }

    /// Like [`Connection::connect`], with credentials for a cluster that has security enabled.
    ///
    /// # Errors
    /// Also [`ConnectionError::Server`] if the server rejects the credentials, or has security disabled.
    pub async fn connect_as(
        address: &str,
        timeout: Duration,
        login: Option<&Login>,
    ) -> Result<Self, ConnectionError> {
        let stream = Socket::connect(address, timeout, login).await?;
        Ok(Self {
            stream,
            received: BytesMut::new(),
            out: BytesMut::new(),
            timeout,
            in_flight: false,
            waiter: None,
            attempt: None,
        })
    }

    /// Whether the connection is reusable: no request is in flight, and the server has not closed it.
    pub(crate) fn is_in_step(&self) -> bool {
        !self.in_flight && self.stream.is_silent()
    }

    /// Returns the socket of an idle connection.
    pub(crate) fn into_socket(self) -> Socket {
        self.stream
    }

    /// Asks for the ring. The response is refused by its declared length if that is too long.
    pub(crate) async fn ring(&mut self, request: &RondelRingReq) -> Result<RondelRingResp, ConnectionError> {
        let mut frame = BytesMut::new();
        request.put(&mut frame);
        let payload =
            self.extension(&frame, ring::RESPONSE_CODE, Duration::ZERO, ring::RESPONSE_BYTES_MAX).await?;
        RondelRingResp::read(payload).map_err(routing::invalid)
    }

    /// Sends a frame of one of Rondel's extensions, and returns the payload of its response, which has the code `want`.
    /// The server may take `wait` longer than the timeout.
    pub(crate) async fn extension(
        &mut self,
        request: &[u8],
        want: u8,
        wait: Duration,
        bytes_max: usize,
    ) -> Result<Bytes, ConnectionError> {
        self.begin()?.extend_from_slice(request);
        self.flush().await?;
        let frame = next_frame_within(&mut self.stream, &mut self.received, bytes_max);
        let frame = runtime::timeout(self.timeout.saturating_add(wait), frame).await??;
        let payload = match frame.code {
            code if code == want => Ok(frame.payload),
            code if code == Code::RpbErrorResp.number() => Err(server_error(frame.payload)?),
            code => return Err(routing::invalid(format!("received message {code}, expected {want}"))),
        };
        self.in_flight = false;
        payload
    }

    /// Pings the server.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn ping(&mut self) -> Result<(), ConnectionError> {
        self.call_empty(Code::RpbPingReq, Code::RpbPingResp).await.map(drop)
    }

    /// Returns the server's node name and version.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn server_info(&mut self) -> Result<RpbGetServerInfoResp, ConnectionError> {
        let payload = self.call_empty(Code::RpbGetServerInfoReq, Code::RpbGetServerInfoResp).await?;
        Ok(pbc::decode(payload)?)
    }

    /// Returns whether the server asks clients to prefer another.
    pub(crate) async fn is_impaired(&mut self) -> Result<bool, ConnectionError> {
        let payload = self.call_empty(Code::RpbGetServerInfoReq, Code::RpbGetServerInfoResp).await?;
        Ok(pbc::decode_impairment(&payload).is_some())
    }

    /// Names the members that the server sees as unhealthy, as in `node2 is down`. Use it to explain an unmet quorum.
    /// Riak and earlier releases name none.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn member_faults(&mut self) -> Result<Option<String>, ConnectionError> {
        let payload = self.call_empty(Code::RpbGetServerInfoReq, Code::RpbGetServerInfoResp).await?;
        Ok(pbc::decode_member_faults(&payload))
    }

    /// Returns a Unix time in milliseconds that has certainly passed, by the cluster's clocks. Use it to delete by age.
    /// Riak and earlier releases report none.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn passed_ms(&mut self) -> Result<Option<u64>, ConnectionError> {
        let payload = self.call_empty(Code::RpbGetServerInfoReq, Code::RpbGetServerInfoResp).await?;
        Ok(pbc::decode_passed_ms(&payload))
    }

    /// Reads an object. If it is not found, the response has neither content nor `vclock`.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn get(&mut self, request: &RpbGetReq) -> Result<RpbGetResp, ConnectionError> {
        self.call(request).await
    }

    /// Writes an object.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn put(&mut self, request: &RpbPutReq) -> Result<RpbPutResp, ConnectionError> {
        self.call(request).await
    }

    /// Deletes an object, if it is there.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn delete(&mut self, request: &RpbDelReq) -> Result<(), ConnectionError> {
        self.exchange(request, Code::RpbDelResp).await.map(drop)
    }

    /// Reads a CRDT. If it is not found, the response has no value.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn fetch(&mut self, request: &DtFetchReq) -> Result<DtFetchResp, ConnectionError> {
        self.call(request).await
    }

    /// Updates a CRDT.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn update(&mut self, request: &DtUpdateReq) -> Result<DtUpdateResp, ConnectionError> {
        self.call(request).await
    }

    /// The properties of a bucket.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn bucket_props(
        &mut self,
        request: &RpbGetBucketReq,
    ) -> Result<RpbBucketProps, ConnectionError> {
        let answer: RpbGetBucketResp = self.call(request).await?;
        Ok(answer.props)
    }

    /// Lists the keys of a bucket.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn list_keys(&mut self, request: &RpbListKeysReq) -> Result<Listing<'_>, ConnectionError> {
        self.send(request).await?;
        Ok(Listing { client: self, of: ListingKind::Keys })
    }

    /// Lists the buckets of a type, whether or not the request asks for a stream.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn list_buckets(
        &mut self,
        request: &RpbListBucketsReq,
    ) -> Result<Listing<'_>, ConnectionError> {
        self.send(request).await?;
        Ok(Listing { client: self, of: ListingKind::Buckets { stream: request.stream() } })
    }

    /// Queries a secondary index.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn query(&mut self, request: &RpbIndexReq) -> Result<Found<'_>, ConnectionError> {
        self.send(request).await?;
        Ok(Found { client: self, has_ended: false, of: PhantomData })
    }

    /// Streams the objects of a bucket in key order.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn objects(
        &mut self,
        request: &RpbCSBucketReq,
    ) -> Result<Found<'_, RpbCSBucketResp>, ConnectionError> {
        self.send(request).await?;
        Ok(Found { client: self, has_ended: false, of: PhantomData })
    }

    /// Runs a MapReduce job.
    ///
    /// # Errors
    /// [`ConnectionError`].
    pub async fn map_reduce(
        &mut self,
        request: &RpbMapRedReq,
    ) -> Result<Found<'_, RpbMapRedResp>, ConnectionError> {
        self.send(request).await?;
        Ok(Found { client: self, has_ended: false, of: PhantomData })
    }

    /// One request, one answer.
    async fn call<Q: Coded, A: Coded>(&mut self, request: &Q) -> Result<A, ConnectionError> {
        Ok(pbc::decode(self.exchange(request, A::CODE).await?)?)
    }

    async fn exchange<Q: Coded>(&mut self, request: &Q, want: Code) -> Result<Bytes, ConnectionError> {
        loop {
            self.send(request).await?;
            let response = self.receive_last(want).await;
            match (&response, &self.waiter) {
                (Err(error), Some(waiter)) if waiter.wait_after(error).await => {}
                _ => return response,
            }
        }
    }

    async fn call_empty(&mut self, request: Code, answer: Code) -> Result<Bytes, ConnectionError> {
        pbc::put_empty(self.begin()?, request);
        self.flush().await?;
        self.receive_last(answer).await
    }

    async fn send<Q: Coded>(&mut self, request: &Q) -> Result<(), ConnectionError> {
        pbc::put(self.begin()?, request).map_err(ConnectionError::TooLong)?;
        if let Some((call, number)) = self.attempt {
            number_write::<Q>(&mut self.out, || call, number);
        }
        self.flush().await
    }

    /// The buffer for the next request.
    fn begin(&mut self) -> Result<&mut BytesMut, ConnectionError> {
        if self.in_flight {
            return Err(ConnectionError::OutOfStep);
        }
        self.out.clear();
        Ok(&mut self.out)
    }

    async fn flush(&mut self) -> Result<(), ConnectionError> {
        self.in_flight = true;
        let written = async {
            self.stream.write_all(&self.out).await?;
            self.stream.flush().await
        };
        Ok(runtime::timeout(self.timeout, written).await??)
    }

    /// The payload of the only frame, or the last one, of an answer.
    async fn receive_last(&mut self, want: Code) -> Result<Bytes, ConnectionError> {
        let payload = self.receive(want).await?;
        self.in_flight = false;
        Ok(payload)
    }

    /// Returns the payload of the next frame. An error frame ends the response.
    async fn receive(&mut self, want: Code) -> Result<Bytes, ConnectionError> {
        let frame =
            runtime::timeout(self.timeout, next_frame(&mut self.stream, &mut self.received)).await??;
        let understood = understand(frame, want);
        self.in_flight &= !matches!(understood, Err(ConnectionError::Server(_)));
        understood
    }
}

/// Returns the payload of a frame with the code `want`, or the server's error.
pub(crate) fn understand(frame: Frame, want: Code) -> Result<Bytes, ConnectionError> {
    if frame.code == want.number() {
        return Ok(frame.payload);
    }
    if frame.code != Code::RpbErrorResp.number() {
        return Err(ConnectionError::Unexpected { got: frame.code, want });
    }
    Err(server_error(frame.payload)?)
}

/// Decodes the payload of an error response.
pub(crate) fn server_error(payload: Bytes) -> Result<ConnectionError, pbc::DecodeError> {
    let code = pbc::error_code(&payload);
    let response: RpbErrorResp = pbc::decode(payload)?;
    Ok(refusal::error(String::from_utf8_lossy(&response.errmsg).into_owned(), code))
}

pub(crate) async fn next_frame(
    stream: &mut (impl AsyncRead + Unpin),
    received: &mut BytesMut,
) -> Result<Frame, ConnectionError> {
    next_frame_within(stream, received, u32::MAX as usize).await
}

/// Reads the next frame, and fails if it declares more than `bytes_max`.
pub(crate) async fn next_frame_within(
    stream: &mut (impl AsyncRead + Unpin),
    received: &mut BytesMut,
    bytes_max: usize,
) -> Result<Frame, ConnectionError> {
    loop {
        if let Some(frame) = pbc::take_frame(received, bytes_max)? {
            return Ok(frame);
        }
        received.reserve(READ_BYTES);
        if stream.read_buf(received).await? == 0 {
            return Err(ConnectionError::Closed);
        }
    }
}

/// A streamed listing. Dropping it early leaves the connection unusable.
#[derive(Debug)]
pub struct Listing<'a> {
    client: &'a mut Connection,
    of: ListingKind,
}

#[derive(Debug, Clone, Copy)]
enum ListingKind {
    Keys,
    Buckets {
        stream: bool,
    },
    /// The last frame has come.
    Nothing,
}

impl Listing<'_> {
    /// Returns the next batch of names, unordered, or `None` after the last.
    ///
    /// # Errors
    /// The server's error if it aborted the listing, which is then incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, ConnectionError> {
        let (names, last) = match self.of {
            ListingKind::Nothing => return Ok(None),
            ListingKind::Keys => {
                let batch: RpbListKeysResp = pbc::decode(self.client.receive(Code::RpbListKeysResp).await?)?;
                let last = batch.done();
                (batch.keys, last)
            }
            ListingKind::Buckets { stream } => {
                let batch: RpbListBucketsResp =
                    pbc::decode(self.client.receive(Code::RpbListBucketsResp).await?)?;
                let last = !stream || batch.done();
                (batch.buckets, last)
            }
        };
        if last {
            self.of = ListingKind::Nothing;
            self.client.in_flight = false;
        }
        Ok(Some(names))
    }

    /// Collects all remaining names.
    ///
    /// # Errors
    /// As [`Listing::next`].
    pub async fn collect(mut self) -> Result<Vec<Bytes>, ConnectionError> {
        let mut all = Vec::new();
        while let Some(mut names) = self.next().await? {
            all.append(&mut names);
        }
        Ok(all)
    }
}

/// The streamed results of an index query, object scan or MapReduce job. Dropping it early leaves the connection unusable.
#[derive(Debug)]
pub struct Found<'a, A = RpbIndexResp> {
    client: &'a mut Connection,
    has_ended: bool,
    of: PhantomData<A>,
}

impl Found<'_> {
    /// Returns the next batch, or `None` after the last. The last batch has a continuation if there are more pages.
    ///
    /// # Errors
    /// The server's error if it aborted the query. The results are then incomplete.
    pub async fn next(&mut self) -> Result<Option<RpbIndexResp>, ConnectionError> {
        self.part(RpbIndexResp::done).await
    }
}

impl Found<'_, RpbCSBucketResp> {
    /// Returns the next batch of objects, or `None` after the last.
    ///
    /// # Errors
    /// The server's error if it aborted the scan. The results are then incomplete.
    pub async fn next(&mut self) -> Result<Option<RpbCSBucketResp>, ConnectionError> {
        self.part(RpbCSBucketResp::done).await
    }
}

impl Found<'_, RpbMapRedResp> {
    /// Returns the next results of a phase, or `None` after the last.
    ///
    /// # Errors
    /// The server's error if the job has failed. The results are then incomplete.
    pub async fn next(&mut self) -> Result<Option<RpbMapRedResp>, ConnectionError> {
        self.part(RpbMapRedResp::done).await
    }
}

impl<A: Coded> Found<'_, A> {
    async fn part(&mut self, is_last: fn(&A) -> bool) -> Result<Option<A>, ConnectionError> {
        if self.has_ended {
            return Ok(None);
        }
        let part: A = pbc::decode(self.client.receive(A::CODE).await?)?;
        self.has_ended = is_last(&part);
        self.client.in_flight = !self.has_ended;
        Ok(Some(part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_server::{frame, run};
    use std::future::Future;
    use tokio::net::TcpListener;

    const TIMEOUT: Duration = Duration::from_secs(65);

    /// Runs a client against a server that reads as many bytes as `expects` holds, then writes `answers` piece by
    /// piece, and closes.
    fn against<F: Future<Output = ()>>(
        expects: Vec<u8>,
        answers: Vec<Vec<u8>>,
        client: impl FnOnce(Connection) -> F,
    ) {
        run(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut got = vec![0; expects.len()];
                stream.read_exact(&mut got).await.unwrap();
                assert_eq!(got, expects);
                for piece in answers {
                    stream.write_all(&piece).await.unwrap();
                    stream.flush().await.unwrap();
                    tokio::task::yield_now().await;
                }
            };
            let client = async { client(Connection::connect(&address, TIMEOUT).await.unwrap()).await };
            tokio::join!(server, client);
        });
    }

    fn keys_of(bucket: &'static str) -> RpbListKeysReq {
        RpbListKeysReq { bucket: bucket.into(), ..RpbListKeysReq::default() }
    }

    #[test]
    fn an_answer_arrives_however_it_is_cut() {
        let answer =
            frame(&RpbGetServerInfoResp { node: Some("n".into()), server_version: Some("2.2.3".into()) });
        let pieces = answer.chunks(1).map(<[u8]>::to_vec).collect();
        against(vec![0, 0, 0, 1, 7], pieces, |mut client| async move {
            let server = client.server_info().await.unwrap();
            assert_eq!(server.server_version.as_deref(), Some(&b"2.2.3"[..]));
            assert!(matches!(client.ping().await, Err(ConnectionError::Closed | ConnectionError::Io(_))));
        });
    }

    #[test]
    fn a_listing_takes_frames_until_done() {
        let batch = |keys: &[&'static str], done| RpbListKeysResp {
            keys: keys.iter().map(|&key| key.into()).collect(),
            done,
        };
        let mut answers = frame(&batch(&["a", "b"], None));
        answers.extend(frame(&batch(&["c"], None)));
        answers.extend(frame(&batch(&[], Some(true))));
        answers.extend([0, 0, 0, 1, 2]);
        let mut expects = frame(&keys_of("b"));
        expects.extend([0, 0, 0, 1, 1]);
        let (before, after) = expects.split_at(expects.len() - 5);
        assert_eq!(after, [0, 0, 0, 1, 1]);
        against(before.to_vec(), vec![answers], |mut client| async move {
            let keys = client.list_keys(&keys_of("b")).await.unwrap().collect().await.unwrap();
            assert_eq!(keys, ["a", "b", "c"]);
            client.ping().await.expect("the connection is in step");
        });
    }

    #[test]
    fn a_lone_answer_to_a_listing_of_buckets_is_its_end() {
        let request = RpbListBucketsReq::default();
        let answer = frame(&RpbListBucketsResp { buckets: vec!["b".into()], done: None });
        against(frame(&request), vec![answer], |mut client| async move {
            assert_eq!(client.list_buckets(&request).await.unwrap().collect().await.unwrap(), ["b"]);
        });
    }

    #[test]
    fn objects_come_in_parts_until_the_last() {
        let object = |key: &'static str| RpbIndexObject { key: key.into(), ..RpbIndexObject::default() };
        let part = |keys: &[&'static str], done| RpbCSBucketResp {
            objects: keys.iter().map(|key| object(key)).collect(),
            done,
            ..RpbCSBucketResp::default()
        };
        let request = RpbCSBucketReq { bucket: "b".into(), ..RpbCSBucketReq::default() };
        let answers = [frame(&part(&["a", "b"], None)), frame(&part(&[], Some(true)))];
        against(frame(&request), answers.to_vec(), |mut client| async move {
            let mut found = client.objects(&request).await.unwrap();
            assert_eq!(found.next().await.unwrap().unwrap().objects.len(), 2);
            assert_eq!(found.next().await.unwrap(), Some(part(&[], Some(true))));
            assert_eq!(found.next().await.unwrap(), None);
            assert!(!client.in_flight);
        });
    }

    #[test]
    fn a_refusal_leaves_the_connection_usable() {
        let mut answers = frame(&RpbErrorResp { errmsg: "timeout".into(), errcode: 0 });
        answers.extend([0, 0, 0, 1, 2]);
        against(frame(&keys_of("b")), vec![answers], |mut client| async move {
            let refused = client.list_keys(&keys_of("b")).await.unwrap().collect().await;
            assert!(matches!(refused, Err(ConnectionError::Server(text)) if text == "timeout"));
            client.ping().await.expect("the connection is in step");
        });
    }

    #[test]
    fn a_listing_given_up_puts_the_connection_out_of_step() {
        let answers = frame(&RpbListKeysResp { keys: vec!["a".into()], done: None });
        against(frame(&keys_of("b")), vec![answers], |mut client| async move {
            client.list_keys(&keys_of("b")).await.unwrap().next().await.unwrap();
            assert!(matches!(client.ping().await, Err(ConnectionError::OutOfStep)));
        });
    }

    #[test]
    fn an_answer_to_another_question_is_an_error() {
        against(vec![0, 0, 0, 1, 1], vec![vec![0, 0, 0, 1, 14]], |mut client| async move {
            let want = Code::RpbPingResp;
            assert!(
                matches!(client.ping().await, Err(ConnectionError::Unexpected { got: 14, want: w }) if w == want)
            );
            assert!(matches!(client.ping().await, Err(ConnectionError::OutOfStep)));
        });
    }
}
