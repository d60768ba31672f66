//! A minimal client for Riak's Protocol Buffers interface. It never retries, so each call is exactly one request.

use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{
    Code, Coded, ErrorCode,
    messages::{RpbContent, RpbDelReq, RpbErrorResp, RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp},
    pbc,
    transaction::{
        self, RondelTransactionItem, RondelTransactionReq, RondelTransactionResp, TransactionCondition,
        TransactionOp,
    },
};
use std::{
    io,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// The bucket of all keys.
const BUCKET: Bytes = Bytes::from_static(b"test");
/// The largest response that the client reads.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The room that the client reserves for each read from the socket.
const READ_BYTES: usize = 4 << 10;
/// How long a node may take to serve a bucket type, and the interval at which it is polled.
const READY_WITHIN: Duration = Duration::from_secs(60);
const READY_EVERY: Duration = Duration::from_millis(100);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A consistent key did not hold the expected version. The write has had no effect and never will.
    #[error("failed")]
    ConditionFailed,
    /// The node returned another error message, and perhaps its code.
    #[error("{0}")]
    Server(String, Option<ErrorCode>),
    /// The key has this many concurrent values.
    #[error("the key has {0} siblings")]
    Siblings(usize),
    /// The connection failed, or the response is malformed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether the node has promised that the request has had no effect and never will.
    #[must_use]
    pub fn had_no_effect(&self) -> bool {
        match self {
            Self::ConditionFailed => true,
            Self::Server(_, Some(code)) => !code.is_outcome_unknown(),
            _ => false,
        }
    }
}

/// A key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The stored bytes.
    pub value: Bytes,
    /// The causal context, which identifies the version.
    pub context: Bytes,
}

/// A connection for one request at a time. It must not be reused after a request was cancelled.
#[derive(Debug)]
pub struct Connection {
    bucket_type: Option<Bytes>,
    stream: TcpStream,
    sending: BytesMut,
    received: BytesMut,
    /// The ticket of the turn that the next commit uses.
    ticket: Option<Bytes>,
}

impl Connection {
    /// Connects to a node, for keys of this bucket type.
    ///
    /// # Errors
    /// The node does not accept the connection.
    pub async fn open(host: &str, bucket_type: &str) -> Result<Self, Error> {
        let stream = TcpStream::connect(host).await?;
        stream.set_nodelay(true)?;
        let bucket_type = Some(bytes_of(bucket_type));
        Ok(Self { bucket_type, stream, sending: BytesMut::new(), received: BytesMut::new(), ticket: None })
    }

    /// Connects, and waits until the node serves reads of the bucket type.
    ///
    /// # Errors
    /// The last error, if the node is not ready within a minute.
    pub async fn when_ready(host: &str, bucket_type: &str) -> Result<Self, Error> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let attempt = async {
                let mut connection = Self::open(host, bucket_type).await?;
                connection.get("ready").await.map(|_| connection)
            };
            match attempt.await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(READY_EVERY).await,
                result => return result,
            }
        }
    }

    /// Reads a key that must not have siblings.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn get(&mut self, key: &str) -> Result<Option<Object>, Error> {
        let RpbGetResp { mut content, vclock, .. } = self.fetch(key).await?;
        if content.len() > 1 {
            return Err(Error::Siblings(content.len()));
        }
        Ok(content.pop().map(|content| Object { value: content.value, context: vclock.unwrap_or_default() }))
    }

    /// Returns the context that replaces all values of a key, or `None` if the key has no value.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn context(&mut self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.fetch(key).await?.vclock)
    }

    /// Replaces the version that `context` identifies, or creates the key. Returns the new version's context.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn put(&mut self, key: &str, value: Bytes, context: Option<Bytes>) -> Result<Bytes, Error> {
        let request = RpbPutReq { vclock: context, return_head: Some(true), ..self.put_request(key, value) };
        let response: RpbPutResp = self.call(&request).await?;
        Ok(response.vclock.ok_or_else(|| io::Error::other("the response to a put has no context"))?)
    }

    /// Writes a key without a context, and requests none.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn create(&mut self, key: &str, value: Bytes) -> Result<(), Error> {
        let request = self.put_request(key, value);
        self.exchange(&request, Code::RpbPutResp).await.map(drop)
    }

    /// Deletes the version that `context` identifies, or any version.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn delete(&mut self, key: &str, context: Option<Bytes>) -> Result<(), Error> {
        let (key, r#type) = (bytes_of(key), self.bucket_type.clone());
        let request = RpbDelReq { bucket: BUCKET, key, r#type, vclock: context, ..RpbDelReq::default() };
        self.exchange(&request, Code::RpbDelResp).await.map(drop)
    }

    /// Reads several keys at one instant.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn get_together(&mut self, keys: &[String]) -> Result<Vec<Option<Object>>, Error> {
        let items = keys.iter().map(|key| item(TransactionOp::Get, key)).collect();
        let results = self.transact(items, None).await?.results.into_iter();
        Ok(results
            .map(|result| Some(Object { value: result.content?.value, context: result.vclock? }))
            .collect())
    }

    /// Waits for a turn at the keys, for the next commit. Returns false if the cluster has no turns.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn take_turn(&mut self, keys: &[String]) -> Result<bool, Error> {
        let items = keys.iter().map(|key| item(TransactionOp::Turn, key)).collect();
        self.ticket = match self.transact(items, None).await {
            Err(Error::Server(..)) => None,
            response => response?.ticket,
        };
        Ok(self.ticket.is_some())
    }

    /// Sends a transaction on keys of this connection's bucket type. A cancellation is a regular response.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn transact(
        &mut self,
        items: Vec<RondelTransactionItem>,
        idempotency_key: Option<u128>,
    ) -> Result<RondelTransactionResp, Error> {
        let mut request = RondelTransactionReq::default();
        request.idempotency_key = idempotency_key.map(|key| format!("{key:032x}").into());
        request.ticket = self.ticket.take_if(|_| idempotency_key.is_some());
        request.items = items;
        for item in &mut request.items {
            item.r#type = self.bucket_type.clone().unwrap_or_default();
        }

        self.sending.clear();
        request.put(&mut self.sending);
        let payload = self.round_trip(transaction::RESPONSE_CODE).await?;
        Ok(RondelTransactionResp::read(payload).map_err(io::Error::other)?)
    }

    async fn fetch(&mut self, key: &str) -> Result<RpbGetResp, Error> {
        let (key, r#type) = (bytes_of(key), self.bucket_type.clone());
        self.call(&RpbGetReq { bucket: BUCKET, key, r#type, ..RpbGetReq::default() }).await
    }

    fn put_request(&self, key: &str, value: Bytes) -> RpbPutReq {
        let (key, r#type) = (Some(bytes_of(key)), self.bucket_type.clone());
        let content = RpbContent { value, ..RpbContent::default() };
        RpbPutReq { bucket: BUCKET, key, r#type, content, ..RpbPutReq::default() }
    }

    async fn call<Response: Coded>(&mut self, request: &impl Coded) -> Result<Response, Error> {
        let payload = self.exchange(request, Response::CODE).await?;
        Ok(pbc::decode(payload).map_err(io::Error::other)?)
    }

    async fn exchange(&mut self, request: &impl Coded, expected: Code) -> Result<Bytes, Error> {
        self.sending.clear();
        pbc::put(&mut self.sending, request).map_err(io::Error::other)?;
        self.round_trip(expected.number()).await
    }

    /// Sends the frame in `self.sending`, and returns the response's payload.
    async fn round_trip(&mut self, expected_code: u8) -> Result<Bytes, Error> {
        self.stream.write_all(&self.sending).await?;
        let frame = loop {
            if let Some(frame) =
                pbc::take_frame(&mut self.received, FRAME_BYTES_MAX).map_err(io::Error::other)?
            {
                break frame;
            }
            self.received.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
            }
        };
        if frame.code == expected_code {
            return Ok(frame.payload);
        }

        let code = pbc::error_code(&frame.payload);
        let response: RpbErrorResp = pbc::decode(frame.payload).map_err(io::Error::other)?;
        Err(match response.errmsg.as_ref() {
            b"failed" => Error::ConditionFailed,
            message => Error::Server(String::from_utf8_lossy(message).into_owned(), code),
        })
    }
}

/// Returns a transaction's item that requires the version that `context` identifies, or else an absent key.
#[must_use]
pub fn conditional_item(
    op: TransactionOp,
    key: &str,
    value: Option<Bytes>,
    context: Option<Bytes>,
) -> RondelTransactionItem {
    let mut item = item(op, key);
    item.content = value.map(|value| RpbContent { value, ..RpbContent::default() });
    item.condition = context.is_none().then_some(TransactionCondition::Absent.into());
    item.vclock = context;
    item
}

fn item(op: TransactionOp, key: &str) -> RondelTransactionItem {
    let mut item = RondelTransactionItem::default();
    item.set_op(op);
    item.bucket = BUCKET;
    item.key = bytes_of(key);
    item
}

fn bytes_of(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
