//! The body of a response, which is paced and billed as it is sent.

use super::{pacer::Pacer, state::RequestState};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use hyper::body::{Body, Frame, SizeHint};
use metrics::Counter;
use rondel_core::env::Env;
use rondel_core::request::measure_rows;
use rondel_server::admission::{Outcome, RequestMemory, StreamOutcome};
use rondel_spool::SpoolError;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A stream of bytes as an HTTP body.
pub(super) struct StreamedBody {
    pieces: BoxStream<'static, io::Result<Bytes>>,
    /// The bytes that remain, if that is known.
    remaining: Option<u64>,
}

impl StreamedBody {
    pub(super) fn new(pieces: BoxStream<'static, io::Result<Bytes>>, length: Option<u64>) -> Self {
        Self { pieces, remaining: length }
    }

    pub(super) fn of(body: s3s::Body) -> Self {
        let length = Body::size_hint(&body).exact();
        Self::new(body.map_err(io::Error::other).boxed(), length)
    }

    /// As [`Self::of`], and moves a large document to where it can wait for its client.
    pub(super) async fn parked(body: s3s::Body, state: &RequestState) -> Result<Self, SpoolError> {
        match body.bytes().filter(|document| document.len() > RequestMemory::SMALL_BYTES) {
            Some(document) => {
                let length = document.len() as u64;
                Ok(Self::new(state.memory().park(vec![document]).await?, Some(length)))
            }
            None => Ok(Self::of(body)),
        }
    }

    /// Notes in `outcome` if the data can't be read to its end.
    pub(super) fn observed(self, outcome: StreamOutcome) -> Self {
        Self::new(self.pieces.inspect_err(move |_| outcome.fail(Outcome::Failed)).boxed(), self.remaining)
    }

    /// Paces and bills a response. With `is_revocable` it also ends when its client loses its rights.
    pub(super) fn metered(
        self,
        env: &Env,
        state: Arc<RequestState>,
        sent: Counter,
        is_revocable: bool,
    ) -> Self {
        let sender = Sender {
            pieces: self.pieces,
            rest: Bytes::new(),
            state,
            sent,
            is_revocable,
            pacer: Pacer::new(env),
        };
        Self::new(stream::try_unfold(sender, Sender::next).boxed(), self.remaining)
    }
}

impl Body for StreamedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let piece = ready!(self.pieces.poll_next_unpin(cx));
        if let (Some(Ok(piece)), Some(remaining)) = (&piece, &mut self.remaining) {
            *remaining = remaining.saturating_sub(piece.len() as u64);
        }
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

struct Sender {
    pieces: BoxStream<'static, io::Result<Bytes>>,
    /// The part of a piece that waits for the next pause.
    rest: Bytes,
    state: Arc<RequestState>,
    sent: Counter,
    is_revocable: bool,
    pacer: Pacer,
}

impl Sender {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        self.pacer.pause(&self.state).await;
        if self.is_revocable {
            self.pacer.check_rights(&self.state, false).await.map_err(io::Error::other)?;
        }
        if self.rest.is_empty() {
            let read = measure_rows(self.pieces.try_next(), |bytes| self.state.count_touched(bytes));
            let Some(piece) = read.await? else { return Ok(None) };
            self.rest = piece;
        }

        let data = self.rest.split_to(self.rest.len().min(Pacer::interval(&self.state)));
        self.pacer.count(data.len());
        self.sent.increment(data.len() as u64);
        if let Some(admitted) = self.state.admitted() {
            admitted.context.count_sent(data.len() as u64);
        }
        Ok(Some((data, self)))
    }
}
