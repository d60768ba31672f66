//! One Protocol Buffers connection: handles requests one at a time, in order.
//!
//! Every input leads to a response or to the end of the connection. A failed request gets Riak's error, and the
//! connection continues. Undecodable bytes get Riak's error and end the connection, since the framing is lost; further
//! input is drained so that the client receives the error. Each response is sent as soon as it is complete. Pipelined
//! requests wait in the socket and in a buffer of at most one frame.

mod reconnect;
mod transfer;

use super::{
    BATCH_CODE, PbService, Principal, Shared, TRANSACTION_CODE, kv::request_id, metrics::request_kind,
    see_off,
};
use crate::{
    admission::{Api, Outcome, ReadSlot, RequestMemory},
    connection_limit::SEE_OFF_MAX,
    operations::error_code,
    shutdown::{Phase, Shutdown},
    tls::Line,
};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use rondel_access::Security;
use rondel_core::{
    env::{BoxFuture, Stream},
    request::{ClientConnection, RequestOrigin},
};
use rondel_proto::riak::{
    Code, Coded, ErrorCode, RiakError, attempt,
    feed::{self, FeedMessage as _, RondelFeedReq, RondelPollReq},
    go_away,
    messages::*,
    pbc::{self, DecodeError, Frame, FrameError},
    range::RondelRangeReq,
    ring::{self, RondelRingReq},
    transaction::{RondelTransactionReq, TransactionOp, TransactionOutcome},
};
use rondel_spool::RowCharge;
use std::{io, pin::pin, time::Instant};

/// A streamed response is flushed in chunks of about this size.
const OUT_BYTES: usize = 64 << 10;
/// The longest client id that is kept for a client.
const CLIENT_ID_BYTES_MAX: usize = 1 << 10;

/// The most login attempts on one connection, as in Riak.
const LOGINS_MAX: u8 = 3;

const RESPONSE_DROPPED: &str = "the request has run, but the node has no room for its response";

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("closed by the client")]
    Closed,
    #[error("the node is stopping")]
    Stopping,
    #[error("the node is stopping, and has dropped a request that was waiting")]
    Interrupted,
    #[error("the client was asked to reconnect")]
    WentAway,
    #[error("closed while idle to admit another client")]
    Idle,
    #[error("the client took too long to send a request or to take an answer")]
    Slow,
    #[error("no frame: {0}")]
    BadFrame(#[from] FrameError),
    #[error("no message: {0}")]
    BadMessage(#[from] DecodeError),
    #[error("connection lost: {0}")]
    Lost(#[from] io::Error),
    #[error("plaintext arrived between STARTTLS and the TLS handshake, and may have been injected")]
    Smuggled,
    #[error("too many wrong logins")]
    Stranger,
    #[error("the client's login has been revoked")]
    Revoked,
}

/// What follows a request.
enum Next {
    Request,
    Tls,
}

/// Why a request got no regular response.
enum Refusal {
    /// Send an error, and keep the connection.
    Error(RiakError),
    /// The connection ends.
    End(End),
}

impl<E: Into<End>> From<E> for Refusal {
    fn from(end: E) -> Self {
        Self::End(end.into())
    }
}

impl From<RiakError> for Refusal {
    fn from(error: RiakError) -> Self {
        Self::Error(error)
    }
}

pub(super) struct Connection<'a, S> {
    shared: &'a Shared<S>,
    line: Line,
    client: ClientConnection,
    who: Principal,
    logins_left: u8,
    /// The memory of the current request, if its frame is large.
    memory: Option<RequestMemory>,
    /// The current request's part of its client's read window, if it reads many rows.
    read_slot: Option<ReadSlot<'a>>,
    /// The memory of the large row from which the current response was made.
    row_charge: Option<RowCharge>,
    received: BytesMut,
    out: BytesMut,
    client_id: Bytes,
    /// When the last response was written, or the first bytes of the next request arrived.
    active: Instant,
    /// When the last bytes arrived.
    heard: Instant,
    /// Whether the current response is a stream that is partly sent.
    is_streaming: bool,
    /// Whether the client has opted in to [`go_away`].
    takes_go_away: bool,
    /// When the connection last checked whether the node is impaired.
    checked_at: Instant,
    /// Wakes the connection periodically to check its timeouts.
    alarm: BoxFuture,
}

impl<'a, S: PbService> Connection<'a, S> {
    pub(super) fn new(shared: &'a Shared<S>, stream: Stream, client: ClientConnection) -> Self {
        let (active, from) = (shared.env.now(), stream.peer_addr().ok());
        let line = Line::plain(stream);
        let alarm = shared.env.sleep_until(active + shared.limits.transfer.min(shared.limits.idle));
        Self {
            shared,
            who: shared.guard.guest(&line, from),
            line,
            client,
            logins_left: LOGINS_MAX,
            memory: None,
            read_slot: None,
            row_charge: None,
            received: BytesMut::new(),
            out: BytesMut::new(),
            client_id: Bytes::from_static(&[0; 4]),
            active,
            heard: active,
            is_streaming: false,
            takes_go_away: false,
            checked_at: active,
            alarm,
        }
    }

    /// Serves the client until either side closes.
    pub(super) async fn run(mut self, shutdown: Shutdown) {
        let mut stopping = pin!(shutdown.reaches(Phase::Lingering));
        let mut has_lingered = false;
        let end = loop {
            match self.serve_one(&mut stopping).await {
                Ok(Next::Request) if self.must_go_away(&shutdown) => break self.go_away(&shutdown).await,
                Ok(Next::Request) if shutdown.has_begun() => {
                    has_lingered = true;
                    stopping.set(shutdown.reaches(Phase::Lingering));
                }
                Ok(Next::Request) => {}
                Ok(Next::Tls) => {
                    let plain = self.line;
                    match self.shared.guard.tls().begin(plain).await {
                        Ok(line) => self.line = line,
                        Err(error) => break error.into(),
                    }
                    self.who = self.shared.guard.guest(&self.line, self.who.from);
                }
                Err(End::Stopping) if self.takes_go_away => break self.go_away(&shutdown).await,
                // Riak's clients can't be asked to reconnect. They are least likely to be sending just after a response.
                Err(End::Stopping) if !has_lingered => {
                    has_lingered = true;
                    stopping.set(shutdown.reaches(Phase::Closing));
                }
                Err(end) => break end,
            }
        };
        if let End::BadFrame(_) | End::BadMessage(_) | End::Slow = &end {
            self.shared.metrics.connections_broken.increment(1);
        }
        tracing::debug!(%end, "a Protocol Buffers connection has ended");
    }

    async fn serve_one(&mut self, stopping: &mut (impl Future<Output = ()> + Unpin)) -> Result<Next, End> {
        let (code, payload) = match self.next_frame(stopping).await {
            Err(End::BadFrame(error)) => return Err(self.part(error.into(), stopping).await),
            other => other?,
        };
        self.takes_go_away |= payload.as_deref().is_ok_and(go_away::opts_in);
        let began = self.active;
        let begins_tls = code == Code::RpbStartTls as u8
            && !self.line.is_tls()
            && self.shared.guard.security() != Security::Off;
        if begins_tls {
            if !self.received.is_empty() {
                return Err(End::Smuggled);
            }
            self.memory = None;
            self.put_empty(Code::RpbStartTls);
            self.flush().await?;
            self.active = self.shared.env.now();
            return Ok(Next::Tls);
        }

        let mut observed = self.shared.guard.slow_log().observe(Api::Pb, request_kind(code), began, None);
        let mut is_poll = code == feed::POLL_CODE;
        if is_poll {
            observed.exempt();
        }

        let mut error_code = None;
        let mut outcome = Outcome::Ok;
        let served = match payload {
            Ok(payload) if code == feed::POLL_CODE => Box::pin(self.poll_feed(payload, stopping)).await,
            Ok(payload) if code == TRANSACTION_CODE => match super::transaction::decode(payload) {
                Ok(request) if request.items.first().is_some_and(|item| item.op() == TransactionOp::Turn) => {
                    is_poll = true;
                    observed.exempt();
                    Box::pin(self.await_turn(request, stopping)).await
                }
                Ok(request) => {
                    observed.run(Box::pin(self.transact(request))).await.map(|ended| outcome = ended)
                }
                Err(error) => Err(error.into()),
            },
            Ok(payload) => observed.run(pin!(self.answer(Frame { code, payload }))).await,
            Err(refusal) => Err(refusal.into()),
        };
        let mut ok = served.is_ok();
        match served {
            Ok(()) => {}
            Err(Refusal::Error(error)) => {
                error_code = error.code();
                outcome = Outcome::of_riak(&error);
                pbc::put_coded_error(&mut self.out, &error);
            }
            Err(Refusal::End(End::BadMessage(error))) => return Err(self.part(error.into(), stopping).await),
            Err(Refusal::End(end)) => return Err(end),
        }
        match self.send().await {
            Ok(()) => {}
            Err(Refusal::End(end)) => return Err(end),
            Err(Refusal::Error(error)) => {
                ok = false;
                let is_write = [Code::RpbPutReq as u8, Code::DtUpdateReq as u8, BATCH_CODE, TRANSACTION_CODE]
                    .contains(&code);
                let error = if is_write {
                    RiakError::coded(ErrorCode::OutcomeUnknown, RESPONSE_DROPPED)
                } else {
                    error
                };
                error_code = error.code();
                outcome = Outcome::of_riak(&error);
                pbc::put_coded_error(&mut self.out, &error);
                self.flush().await?;
            }
        }
        self.is_streaming = false;
        self.active = self.shared.env.now();
        let latency = self.active.saturating_duration_since(began);
        observed.finish(outcome, latency, error_code.map(ErrorCode::name));
        if is_poll {
            self.shared.metrics.clients.record_poll(outcome);
        } else {
            self.shared.metrics.answered(code, ok, latency);
            // A batch that has run has recorded its items.
            if code != BATCH_CODE || !ok {
                self.shared.metrics.clients.record(request_kind(code), outcome, latency);
            }
        }
        // Clients log in only when they connect, so a pool would keep this connection and fail on it for ever.
        // A batch succeeds even if all its items are denied.
        if (!ok || code == BATCH_CODE)
            && self.shared.guard.security() == Security::Closed
            && self.shared.guard.is_revoked(&self.who)
        {
            see_off(&self.shared.env, &mut self.line, SEE_OFF_MAX).await;
            return Err(End::Revoked);
        }
        if self.logins_left == 0 { Err(End::Stranger) } else { Ok(Next::Request) }
    }

    /// Sends the client a protocol error, and returns why the connection ends.
    async fn part(&mut self, end: End, stopping: &mut (impl Future<Output = ()> + Unpin)) -> End {
        self.memory = None;
        pbc::put_coded_error(&mut self.out, &RiakError::Unprocessable(end.to_string()));
        if let Err(end) = self.flush().await {
            return end;
        }
        tokio::select! {
            biased;
            () = stopping => {}
            () = see_off(&self.shared.env, &mut self.line, self.shared.limits.transfer) => {}
        }
        end
    }

    /// Handles a request, and appends its response.
    async fn answer(&mut self, frame: Frame) -> Result<(), Refusal> {
        let (service, who) = (&self.shared.service, &self.who.clone());
        let payload = frame.payload;
        if frame.code == ring::REQUEST_CODE {
            let request = RondelRingReq::read(payload).map_err(RiakError::invalid)?;
            Box::pin(service.ring(who, request)).await?.put(&mut self.out);
            return Ok(());
        }
        if frame.code == BATCH_CODE {
            self.read_slot = Some(self.shared.reads.enter(who, b"", b"").await);
            let batch = Box::pin(super::batch::answer(self.shared, who, payload));
            self.run_write(self.origin(), batch).await?.put(&mut self.out);
            return Ok(());
        }
        if frame.code == super::RANGE_CODE {
            super::bounds::check_flat(&payload)?;
            let request = RondelRangeReq::read(payload).map_err(RiakError::invalid)?;
            self.read_slot = Some(self.shared.reads.enter(who, &request.bucket, b"").await);
            Box::pin(service.range(who, request)).await?.put(&mut self.out);
            return Ok(());
        }
        if frame.code == feed::REQUEST_CODE {
            let request = RondelFeedReq::read(payload).map_err(RiakError::invalid)?;
            Box::pin(service.manage_feed(who, request)).await?.put(&mut self.out);
            return Ok(());
        }
        let code = Code::from_number(frame.code).ok_or(RiakError::UnknownCode(frame.code))?;
        super::bounds::check(code, &payload)?;
        match code {
            Code::RpbPingReq => self.put_empty(Code::RpbPingResp),
            Code::RpbGetServerInfoReq => {
                super::server_info::put(
                    &mut self.out,
                    &service.server_info(),
                    self.shared.listeners.get(),
                    self.shared.env.passed_ms(),
                    service.impairment(),
                    service.member_faults(),
                );
            }
            Code::RpbGetClientIdReq => self.put(&RpbGetClientIdResp { client_id: self.client_id.clone() })?,
            Code::RpbSetClientIdReq => self.set_client_id(&pbc::decode(payload)?)?,
            Code::RpbGetReq => {
                let request: RpbGetReq = pbc::decode(payload)?;
                let response = self.read_row(pin!(service.get(who, request))).await?;
                self.put(&response)?;
            }
            Code::RpbPutReq => {
                let number = attempt::of_put(&payload);
                let is_large = payload.len() > RequestMemory::SMALL_BYTES;
                let request: RpbPutReq = pbc::decode(payload)?;
                let request = if is_large { with_own_fields(request)? } else { request };
                let id = request.request_id.clone().and_then(|id| request_id(id).ok());
                let origin = self.origin().with_id(id).with_attempt(number);

                let response = self.run_write(origin, pin!(service.put(who, request))).await?;
                self.put(&response)?;
            }
            Code::RpbDelReq => {
                let request = pbc::decode(payload.clone())?;
                let (id, number) = attempt::of_delete(payload);
                let origin = self.origin().with_id(id.map(request_id).transpose()?).with_attempt(number);

                self.run_write(origin, pin!(service.delete(who, request))).await?;
                self.put_empty(Code::RpbDelResp);
            }
            Code::DtFetchReq => {
                let request: DtFetchReq = pbc::decode(payload)?;
                let response = self.read_row(pin!(service.fetch(who, request))).await?;
                self.put(&response)?;
            }
            Code::DtUpdateReq => {
                let request = pbc::decode(payload)?;
                let response = self.run_write(self.origin(), pin!(service.update(who, request))).await?;
                self.put(&response)?;
            }
            Code::RpbCounterGetReq => self.put(&service.counter(who, pbc::decode(payload)?).await?)?,
            Code::RpbCounterUpdateReq => {
                let request = pbc::decode(payload)?;
                let response = self.run_write(self.origin(), pin!(service.count(who, request))).await?;
                self.put(&response)?;
            }
            Code::RpbListKeysReq => self.list_keys(pbc::decode(payload)?).await?,
            Code::RpbListBucketsReq => self.list_buckets(pbc::decode(payload)?).await?,
            Code::RpbIndexReq => self.index(pbc::decode(payload)?).await?,
            Code::RpbMapRedReq => Box::pin(self.map_reduce(pbc::decode(payload)?)).await?,
            Code::RpbSearchQueryReq
            | Code::RpbYokozunaIndexGetReq
            | Code::RpbYokozunaIndexPutReq
            | Code::RpbYokozunaIndexDeleteReq
            | Code::RpbYokozunaSchemaGetReq
            | Code::RpbYokozunaSchemaPutReq => Box::pin(self.search(code, payload)).await?,
            Code::RpbCSBucketReq => self.objects(pbc::decode(payload)?).await?,
            Code::RpbGetBucketReq => {
                let props = service.bucket_props(who, pbc::decode(payload)?).await?;
                self.put(&RpbGetBucketResp { props })?;
            }
            Code::RpbGetBucketTypeReq => {
                let props = service.type_props(who, pbc::decode(payload)?).await?;
                self.put(&RpbGetBucketResp { props })?;
            }
            Code::RpbSetBucketReq => {
                service.set_bucket_props(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbSetBucketResp);
            }
            Code::RpbResetBucketReq => {
                service.reset_bucket_props(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbResetBucketResp);
            }
            Code::RpbSetBucketTypeReq => {
                service.set_type_props(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbSetBucketResp);
            }
            Code::RpbGetBucketKeyPreflistReq => {
                let preflist = service.preflist(who, pbc::decode(payload)?).await?;
                self.put(&RpbGetBucketKeyPreflistResp { preflist })?;
            }
            Code::RpbAuthReq if self.shared.guard.security() != Security::Off => {
                self.log_in(&pbc::decode(payload)?).await?;
            }
            Code::RpbStartTls => return Err(RiakError::SecurityOff.into()),
            other => return Err(RiakError::not_served(other).into()),
        }
        Ok(())
    }

    /// Returns the origin of the current request.
    fn origin(&self) -> RequestOrigin {
        RequestOrigin::new(&self.client, self.active)
    }

    /// Handles a transaction. A cancellation gets a regular response, but counts like any failed condition.
    async fn transact(&mut self, request: RondelTransactionReq) -> Result<Outcome, Refusal> {
        if request.items.iter().any(|item| item.op() == TransactionOp::Get) {
            self.read_slot = Some(self.shared.reads.enter(&self.who, b"", b"").await);
        }

        let service = &self.shared.service;
        let who = self.who.clone();
        let response = self.run_write(self.origin(), pin!(service.transact(&who, request))).await?;
        response.put(&mut self.out);
        match response.outcome() {
            TransactionOutcome::Cancelled => Ok(Outcome::ClientError),
            _ => Ok(Outcome::Ok),
        }
    }

    /// Handles a request for a turn, which waits like a long poll.
    async fn await_turn(
        &mut self,
        request: RondelTransactionReq,
        stopping: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<(), Refusal> {
        let who = self.who.clone();
        let response = self.shared.service.transact(&who, request);
        let response = tokio::select! {
            biased;
            response = self.while_connected(response) => response??,
            () = stopping => return Err(End::Interrupted.into()),
        };
        response.put(&mut self.out);
        Ok(())
    }

    /// Handles a long poll. At shutdown, a connection that waits for changes is closed like an idle one.
    async fn poll_feed(
        &mut self,
        payload: Bytes,
        stopping: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<(), Refusal> {
        let is_large = self.memory.is_some();
        let mut request = RondelPollReq::read(payload).map_err(RiakError::invalid)?;
        // A large request has reserved memory, which it must not hold while it waits.
        if is_large {
            request.wait_ms = 0;
        }

        let who = self.who.clone();
        let may_wait = request.wait_ms > 0;
        let page = self.shared.service.poll_feed(&who, request);
        let page = tokio::select! {
            biased;
            page = self.while_connected(page) => page??,
            () = stopping, if may_wait => return Err(End::Interrupted.into()),
        };
        page.put(&mut self.out);
        Ok(())
    }

    /// Handles a request of the search API.
    async fn search(&mut self, code: Code, payload: Bytes) -> Result<(), Refusal> {
        let (service, who) = (&self.shared.service, &self.who.clone());
        match code {
            Code::RpbSearchQueryReq => {
                let response = self.while_connected(service.search(who, pbc::decode(payload)?)).await??;
                self.put(&response)?;
            }
            Code::RpbYokozunaIndexGetReq => {
                self.put(&service.search_indexes(who, pbc::decode(payload)?).await?)?
            }
            Code::RpbYokozunaIndexPutReq => {
                service.create_search_index(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbPutResp);
            }
            Code::RpbYokozunaIndexDeleteReq => {
                service.delete_search_index(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbDelResp);
            }
            Code::RpbYokozunaSchemaGetReq => {
                self.put(&service.search_schema(who, pbc::decode(payload)?).await?)?
            }
            Code::RpbYokozunaSchemaPutReq => {
                service.put_search_schema(who, pbc::decode(payload)?).await?;
                self.put_empty(Code::RpbPutResp);
            }
            other => return Err(RiakError::not_served(other).into()),
        }
        Ok(())
    }

    async fn log_in(&mut self, said: &RpbAuthReq) -> Result<(), RiakError> {
        let (guard, certificate) = (&self.shared.guard, self.line.client_certificate().cloned());
        let refused = |text: &str| Err(RiakError::coded(ErrorCode::Unauthenticated, text));
        let Ok(name) = str::from_utf8(&said.user) else { return refused("Authentication failed") };
        let guest = Principal { login: None, ..self.who.clone() };
        if !guest.is_private {
            return refused("Security is enabled, please STARTTLS first");
        }
        match guard.authenticate(&guest, name, &said.password, certificate.as_ref()).await {
            Ok(who) => {
                self.who = who;
                self.put_empty(Code::RpbAuthResp);
                Ok(())
            }
            Err(error) => {
                self.logins_left -= 1;
                Err(RiakError::coded(error_code::of_login(error), error))
            }
        }
    }

    fn set_client_id(&mut self, request: &RpbSetClientIdReq) -> Result<(), RiakError> {
        if request.client_id.len() > CLIENT_ID_BYTES_MAX {
            return Err(RiakError::invalid(format!("a client id has at most {CLIENT_ID_BYTES_MAX} bytes")));
        }
        // A slice would pin the whole frame in memory.
        self.client_id = Bytes::copy_from_slice(&request.client_id);
        self.put_empty(Code::RpbSetClientIdResp);
        Ok(())
    }

    async fn list_keys(&mut self, request: RpbListKeysReq) -> Result<(), Refusal> {
        let (shared, who) = (self.shared, self.who.clone());
        let mut batches = pin!(shared.service.list_keys(&who, request));
        while let Some(keys) = self.while_connected(batches.next()).await?.transpose()? {
            if !keys.is_empty() {
                self.put(&RpbListKeysResp { keys, done: None })?;
                self.flush_if_full().await?;
            }
        }
        self.put(&RpbListKeysResp { keys: Vec::new(), done: Some(true) })?;
        Ok(())
    }

    /// Answers an index query: in several frames with a final `done` if it streams, and otherwise in one.
    async fn index(&mut self, request: RpbIndexReq) -> Result<(), Refusal> {
        let (shared, who) = (self.shared, self.who.clone());
        let is_stream = request.stream == Some(true);
        let mut parts = pin!(shared.service.index(&who, request));
        let (mut all, mut all_bytes) = (RpbIndexResp::default(), 0);
        while let Some(part) = self.while_connected(parts.next()).await?.transpose()? {
            all.continuation = part.continuation.clone();
            if is_stream {
                // Clients can't interpret a frame without matches, unless it is the last.
                if !part.keys.is_empty() || !part.results.is_empty() {
                    self.put(&RpbIndexResp { continuation: None, ..part })?;
                    self.flush_if_full().await?;
                }
                continue;
            }
            let pair = |pair: &RpbPair| pair.key.len() + pair.value.as_ref().map_or(0, Bytes::len);
            all_bytes += part.keys.iter().map(Bytes::len).sum::<usize>();
            all_bytes += part.results.iter().map(pair).sum::<usize>();
            if all_bytes > shared.limits.frame_bytes_max {
                let why = "the matches are too many for one answer: ask for a stream, or for pages with max_results";
                return Err(RiakError::coded(ErrorCode::TooLarge, why).into());
            }
            all.keys.extend(part.keys);
            all.results.extend(part.results);
        }
        all.done = is_stream.then_some(true);
        self.put(&all)?;
        Ok(())
    }

    async fn objects(&mut self, request: RpbCSBucketReq) -> Result<(), Refusal> {
        let (shared, who) = (self.shared, self.who.clone());
        let mut parts = pin!(shared.service.objects(&who, request));
        while let Some(part) = self.while_connected(parts.next()).await?.transpose()? {
            self.put(&part)?;
            let is_keepalive = part.objects.is_empty() && !part.done();
            // No budget covers it while the client is slow.
            drop(part);
            if is_keepalive {
                self.is_streaming = true;
                self.send().await?;
            }
            self.flush_if_full().await?;
        }
        Ok(())
    }

    /// Streams a job's results.
    async fn map_reduce(&mut self, request: RpbMapRedReq) -> Result<(), Refusal> {
        let (shared, who) = (self.shared, self.who.clone());
        let mut parts = pin!(shared.service.map_reduce(&who, request));
        while let Some(part) = self.while_connected(parts.next()).await?.transpose()? {
            self.put(&part)?;
            drop(part);
            self.is_streaming = true;
            self.send().await?;
        }
        self.put(&RpbMapRedResp { phase: None, response: None, done: Some(true) })?;
        Ok(())
    }

    async fn list_buckets(&mut self, request: RpbListBucketsReq) -> Result<(), Refusal> {
        let (shared, who) = (self.shared, self.who.clone());
        let stream = request.stream();
        let mut batches = pin!(shared.service.list_buckets(&who, request));
        let (mut all, mut all_bytes) = (Vec::new(), 0);
        while let Some(buckets) = self.while_connected(batches.next()).await?.transpose()? {
            if stream && !buckets.is_empty() {
                self.put(&RpbListBucketsResp { buckets, done: None })?;
                self.flush_if_full().await?;
            } else {
                all_bytes += buckets.iter().map(Bytes::len).sum::<usize>();
                all.extend(buckets);
            }
            if all_bytes > shared.limits.frame_bytes_max {
                return Err(RiakError::coded(
                    ErrorCode::TooLarge,
                    "too many buckets for one answer: ask for a stream",
                )
                .into());
            }
        }
        self.put(&RpbListBucketsResp { buckets: all, done: stream.then_some(true) })?;
        Ok(())
    }

    fn put_empty(&mut self, code: Code) {
        pbc::put_empty(&mut self.out, code);
    }

    fn put<M: Coded>(&mut self, message: &M) -> Result<(), RiakError> {
        pbc::put(&mut self.out, message).map_err(|_| RiakError::TooLarge)
    }

    async fn flush_if_full(&mut self) -> Result<(), Refusal> {
        if self.out.len() < OUT_BYTES {
            return Ok(());
        }
        self.is_streaming = true;
        self.send().await
    }
}

/// Copies all fields but the value out of their frame, which is then freed as soon as the value is.
#[cold]
fn with_own_fields(mut request: RpbPutReq) -> Result<RpbPutReq, DecodeError> {
    let value = std::mem::take(&mut request.content.value);
    let mut copy: RpbPutReq = pbc::decode(prost::Message::encode_to_vec(&request).into())?;
    copy.content.value = value;
    Ok(copy)
}
