//! Request and response bodies: timeouts, size limits, memory reservations and metering.
//!
//! `s3s` buffers forms, XML documents and signed chunks. Their memory comes from [`BufferPools`] and not from the store's
//! budget, because a request that holds a buffer goes on to wait for that budget.

use super::{chunked::Reframer, headers::Encoding, state::RequestState};
use crate::operations::DocumentDigests;
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::request::Parts;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use metrics::Counter;
use rondel_core::env::Env;
use s3s::{S3Result, s3_error};
use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The largest XML or JSON body. A completion of 10,000 parts with checksums has about half of this.
pub(super) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// The largest file in a form.
pub(super) const FORM_FILE_BYTES_MAX: usize = 64 << 20;
/// The most bytes of a form before its file.
pub(super) const FORM_FIELDS_BYTES_MAX: usize = 128 << 10;
/// Forms reach `s3s` in frames of this size, because it counts whole frames against its limits for fields and boundaries.
const FORM_FRAME_BYTES: usize = 16 << 10;
/// A buffer of this size needs no reservation: the connection's own buffers are larger.
const UNRESERVED_BYTES: usize = 128 << 10;
/// The longest wait for a body's next bytes, or for memory.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest average rate of a request body, in bytes per second. A slower client would hold memory for too long.
const RATE_MIN: u32 = 4 << 10;
/// A stream without a bandwidth limit flushes its counts and takes a turn in the fair queue after this many bytes.
const PACE_BYTES: usize = 1 << 20;

/// The memory for buffered bodies, with one permit for each byte.
pub(super) struct BufferPools {
    signed: Arc<Semaphore>,
    /// For forms and anonymous requests, so that clients without a key can't stall those with one.
    unauthenticated: Arc<Semaphore>,
}

impl Default for BufferPools {
    fn default() -> Self {
        Self {
            signed: Arc::new(Semaphore::new(48 << 20)),
            unauthenticated: Arc::new(Semaphore::new(80 << 20)),
        }
    }
}

/// Pauses a stream at intervals, for its user's bandwidth limit and for fair queuing.
#[derive(Default)]
struct Pacer {
    unpaced_bytes: usize,
    pause: Option<BoxFuture<'static, ()>>,
}

impl Pacer {
    /// Returns the bytes between pauses: what the bandwidth limit allows in an eighth of a second.
    fn interval(state: &RequestState) -> usize {
        let bandwidth = state.admitted().and_then(|admitted| admitted.traffic.bandwidth());
        bandwidth
            .and_then(|it| usize::try_from(it / 8).ok())
            .map_or(PACE_BYTES, |it| it.clamp(1 << 10, PACE_BYTES))
    }

    fn poll_ready(&mut self, state: &Arc<RequestState>, cx: &mut Context<'_>) -> Poll<()> {
        if self.unpaced_bytes >= Self::interval(state) {
            self.unpaced_bytes = 0;
            let state = Arc::clone(state);
            self.pause = Some(Box::pin(async move {
                if let Some(admitted) = state.admitted() {
                    state.end_turn();
                    admitted.traffic.pace().await;
                }
            }));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll_unpin(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }
}

/// Limits the time for which a request waits for its client. Received bytes earn time, up to [`TIMEOUT`].
struct ReadTimeout {
    env: Env,
    credit: Duration,
    waiting: Option<(Instant, BoxFuture<'static, ()>)>,
}

impl ReadTimeout {
    fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.waiting.get_or_insert_with(|| (self.env.now(), self.env.sleep(self.credit))).1.poll_unpin(cx)
    }

    fn count(&mut self, bytes: usize) {
        let waited = self.waiting.take().map(|(since, _)| self.env.now().saturating_duration_since(since));
        let earned = Duration::from_secs(bytes as u64) / RATE_MIN;
        self.credit = (self.credit.saturating_sub(waited.unwrap_or_default()) + earned).min(TIMEOUT);
    }
}

/// The body of a request, as `s3s` reads it.
pub(super) struct RequestBody {
    incoming: Incoming,
    declared_bytes: Option<usize>,
    is_form: bool,
    reframer: Option<Reframer>,
    digests: DocumentDigests,
    /// Bytes that were received, and that `s3s` has not read yet.
    ready: VecDeque<Bytes>,
    state: Arc<RequestState>,
    pools: Arc<BufferPools>,
    reserved_bytes: usize,
    /// Yields whether the memory was reserved in time.
    reservation: Option<BoxFuture<'static, bool>>,
    timeout: ReadTimeout,
    pacer: Pacer,
}

impl RequestBody {
    pub(super) fn new(
        incoming: Incoming,
        request: &Parts,
        encoding: Encoding,
        state: Arc<RequestState>,
        pools: Arc<BufferPools>,
        env: Env,
    ) -> Self {
        Self {
            declared_bytes: incoming.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX)),
            incoming,
            is_form: encoding == Encoding::Form,
            reframer: match encoding {
                Encoding::Chunked { is_signed } => Some(Reframer::new(is_signed)),
                Encoding::Plain | Encoding::Form => None,
            },
            digests: if encoding == Encoding::Plain {
                DocumentDigests::of(request)
            } else {
                DocumentDigests::default()
            },
            ready: VecDeque::new(),
            state,
            pools,
            reserved_bytes: UNRESERVED_BYTES,
            reservation: None,
            timeout: ReadTimeout { env, credit: TIMEOUT, waiting: None },
            pacer: Pacer::default(),
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<Option<Bytes>>> {
        loop {
            ready!(self.poll_reserved(cx))?;
            if let Some(mut data) = self.ready.pop_front() {
                if self.is_form && data.len() > FORM_FRAME_BYTES {
                    self.ready.push_front(data.split_off(FORM_FRAME_BYTES));
                }
                return Poll::Ready(Ok(Some(data)));
            }
            ready!(self.pacer.poll_ready(&self.state, cx));
            match Pin::new(&mut self.incoming).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => self.receive(frame.into_data().unwrap_or_default())?,
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Err(s3_error!(
                        IncompleteBody,
                        "the body could not be read: {error}"
                    )));
                }
                Poll::Ready(None) => {
                    self.state.finish_body();
                    if !self.is_upload() {
                        std::mem::take(&mut self.digests).verify()?;
                    }
                    return Poll::Ready(
                        self.reframer.as_ref().map_or(Ok(()), Reframer::finish).map(|()| None),
                    );
                }
                Poll::Pending => {
                    ready!(self.timeout.poll_expired(cx));
                    let error = s3_error!(
                        RequestTimeout,
                        "the body stalled, or came at under {RATE_MIN} bytes a second"
                    );
                    return Poll::Ready(Err(error));
                }
            }
        }
    }

    fn receive(&mut self, data: Bytes) -> S3Result<()> {
        self.timeout.count(data.len());
        self.pacer.unpaced_bytes += data.len();
        self.state.count_received(data.len() as u64);
        if self.incoming.is_end_stream() {
            self.state.finish_body();
        }
        if !self.is_upload() {
            self.digests.update(&data);
        }
        match &mut self.reframer {
            Some(reframer) => reframer.push(data, &mut self.ready)?,
            None => self.ready.push_back(data),
        }
        Ok(())
    }

    /// Whether the body is object data, which its operation streams and verifies.
    fn is_upload(&self) -> bool {
        self.state.admitted().is_some_and(|admitted| admitted.is_upload)
    }

    /// Returns the memory in which `s3s` will buffer the body.
    fn buffered_bytes(&self) -> S3Result<usize> {
        let chunk = self.reframer.as_ref().map_or(0, |reframer| reframer.buffered_bytes);
        if self.is_upload() {
            return Ok(chunk);
        }
        let limit =
            if self.is_form { FORM_FILE_BYTES_MAX + FORM_FIELDS_BYTES_MAX } else { DOCUMENT_BYTES_MAX };
        let received = usize::try_from(self.state.received()).unwrap_or(usize::MAX);
        match self.declared_bytes.unwrap_or(received) > limit {
            true if self.is_form => {
                Err(s3_error!(EntityTooLarge, "the file in a form has at most {FORM_FILE_BYTES_MAX} bytes"))
            }
            true => Err(s3_error!(MaxMessageLengthExceeded, "the body has more than {limit} bytes")),
            // The fields of a form come first, so one with a wrong signature is refused before it reserves anything.
            false if received <= UNRESERVED_BYTES => Ok(0),
            false => Ok(self.declared_bytes.unwrap_or(limit)),
        }
    }

    fn poll_reserved(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<()>> {
        let bytes = self.buffered_bytes()?;
        if bytes > self.reserved_bytes {
            self.reserved_bytes = bytes;
            // Waiting for more while holding some could deadlock.
            self.state.hold_memory(None);
            let is_signed = self.state.admitted().is_some_and(|admitted| admitted.is_signed);
            let pool = Arc::clone(if is_signed { &self.pools.signed } else { &self.pools.unauthenticated });
            let (state, env) = (Arc::clone(&self.state), self.timeout.env.clone());
            let permits = pool.acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
            self.reservation = Some(Box::pin(async move {
                let Ok(Ok(memory)) = env.timeout(TIMEOUT, permits).await else { return false };
                state.hold_memory(Some(memory));
                true
            }));
        }
        if let Some(reservation) = &mut self.reservation {
            let is_reserved = ready!(reservation.poll_unpin(cx));
            self.reservation = None;
            if !is_reserved {
                return Poll::Ready(Err(s3_error!(
                    SlowDown,
                    "the node's memory for buffered bodies is in use"
                )));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let data = ready!(self.poll_data(cx)).map_err(|error| {
            let message = error.message().unwrap_or_default().to_owned();
            self.state.fail(error);
            io::Error::other(message)
        });
        Poll::Ready(data.transpose().map(|data| data.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        let unread = self.incoming.size_hint().exact().filter(|_| self.reframer.is_none());
        let ready = self.ready.iter().map(|data| data.len() as u64).sum::<u64>();
        unread.map_or_else(SizeHint::new, |unread| SizeHint::with_exact(unread + ready))
    }
}

/// The body of a response, metered as it is sent.
pub(super) struct ResponseBody {
    body: s3s::Body,
    /// The part of a frame that waits for the next pause.
    rest: Bytes,
    state: Arc<RequestState>,
    sent: Counter,
    pacer: Pacer,
}

impl ResponseBody {
    pub(super) fn new(body: s3s::Body, state: Arc<RequestState>, sent: Counter) -> Self {
        Self { body, rest: Bytes::new(), state, sent, pacer: Pacer::default() }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        ready!(this.pacer.poll_ready(&this.state, cx));
        if this.rest.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(cx)).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => this.rest = data,
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(error)) => return Poll::Ready(Some(Err(io::Error::other(error)))),
                None => return Poll::Ready(None),
            }
        }
        let data = this.rest.split_to(this.rest.len().min(Pacer::interval(&this.state)));
        this.pacer.unpaced_bytes += data.len();
        this.sent.increment(data.len() as u64);
        if let Some(admitted) = this.state.admitted() {
            admitted.traffic.count_sent(data.len() as u64);
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let unread = Body::size_hint(&self.body).exact();
        unread.map_or_else(SizeHint::new, |unread| SizeHint::with_exact(unread + self.rest.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::Sim;

    #[test]
    fn body_times_out_below_the_minimum_rate_and_not_at_it() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let seconds_survived = async |bytes_per_s: usize| {
            let mut timeout = ReadTimeout { env: env.clone(), credit: TIMEOUT, waiting: None };
            for second in 0..200 {
                let expired = std::future::poll_fn(|cx| timeout.poll_expired(cx));
                if env.timeout(Duration::from_secs(1), expired).await.is_ok() {
                    return second;
                }
                timeout.count(bytes_per_s);
            }
            200
        };
        sim.run_until(async {
            assert_eq!(seconds_survived(5 << 10).await, 200);
            assert!((28..=31).contains(&seconds_survived(1).await));
        });
    }
}
