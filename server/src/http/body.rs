//! HTTP request and response bodies, in the [memory of their request](RequestMemory).

use super::{Http, asked::ParsedRequest, refusal::Refusal};
use crate::{
    admission::{BodyBuffer, RequestMemory},
    operations::Error,
    timeouts,
};
use axum::{
    body::Body,
    http::{HeaderMap, StatusCode, header},
    response::Response,
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use rondel_core::env::Env;
use rondel_spool::SpoolError;
use std::{
    collections::VecDeque,
    convert::Infallible,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

/// An unneeded body is drained up to this size, so that the client receives the response.
const DISCARDED_BYTES_MAX: usize = 256 << 20;

/// A request body that has not been read yet.
pub struct Upload {
    body: Incoming,
    /// No bytes will arrive unprompted: the client has stalled, or awaits `100 Continue`, which the first read of the
    /// body sends.
    is_silent: bool,
}

/// Why a request body was not received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UploadError {
    /// The body has more than this many bytes.
    #[error("the body is too large: at most {0} bytes are taken")]
    TooLarge(usize),
    /// The client sends too slowly.
    #[error("the body took too long to arrive")]
    Timeout,
    /// The connection has failed.
    #[error("the body did not arrive whole: {0}")]
    Broken(io::Error),
    /// Other transfers hold the listener's memory.
    #[error(transparent)]
    NoMemory(#[from] SpoolError),
}

impl Upload {
    /// Wraps the body of a request with these headers.
    #[must_use]
    pub fn new(headers: &HeaderMap, body: Incoming) -> Self {
        Self { body, is_silent: headers.contains_key(header::EXPECT) }
    }

    /// Receives the whole body.
    pub(super) async fn receive(&mut self, asked: &ParsedRequest<'_>) -> Result<Vec<u8>, Refusal> {
        self.receive_up_to(asked, usize::MAX).await
    }

    /// Receives the whole body, unless it exceeds `max` bytes or the client has no rights.
    pub(super) async fn receive_up_to(
        &mut self,
        asked: &ParsedRequest<'_>,
        max: usize,
    ) -> Result<Vec<u8>, Refusal> {
        let http = asked.http;
        http.guard.screen(&asked.who).map_err(Error::from)?;

        let max = max.min(http.limits.body_bytes_max);
        let body = self.receive_into(&http.env, &asked.memory, max, http.limits.transfer).await?;

        // A batch is admitted item by item, which would have a throttled client's body parsed first.
        if body.len() > RequestMemory::SMALL_BYTES {
            http.guard.check_rate(&asked.who).map_err(Error::from)?;
        }
        Ok(body)
    }

    /// Receives a body of up to `max` bytes. The timeout is `transfer`, and longer for a large body.
    ///
    /// # Errors
    /// [`UploadError`].
    pub async fn receive_into(
        &mut self,
        env: &Env,
        memory: &RequestMemory,
        max: usize,
        transfer: Duration,
    ) -> Result<Vec<u8>, UploadError> {
        let announced = self.announced_bytes();
        let capacity = announced.unwrap_or(0);
        if capacity > max {
            return Err(UploadError::TooLarge(max));
        }
        let buffer = memory.buffer(capacity).await?.with_capacity(capacity);

        self.is_silent = false;
        let timeout = timeouts::to_send(announced.unwrap_or(max), transfer);
        let Ok(buffer) = env.timeout(timeout, self.fill(memory, max, buffer)).await else {
            self.is_silent = true;
            return Err(UploadError::Timeout);
        };
        Ok(memory.load(buffer?).await?)
    }

    async fn fill(
        &mut self,
        memory: &RequestMemory,
        max: usize,
        mut buffer: BodyBuffer,
    ) -> Result<BodyBuffer, UploadError> {
        let mut capacity = self.announced_bytes().unwrap_or(memory.unreserved_bytes());
        let mut received = 0;
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| UploadError::Broken(io::Error::other(error)))?;
            let Ok(data) = frame.into_data() else { continue };
            received += data.len();
            if received > max {
                return Err(UploadError::TooLarge(max));
            }

            if received > capacity {
                // The length is unknown, so make room for the maximum.
                capacity = max;
                let start = memory.load(buffer).await?;
                buffer = memory.buffer(capacity).await?;
                buffer.append(start.into()).await?;
            }
            buffer.append(data).await?;
        }
        Ok(buffer)
    }

    fn announced_bytes(&self) -> Option<usize> {
        self.body.size_hint().exact().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// Drains the unread body: many clients read no response before they have sent everything, and the next request
    /// follows it. If too much remains, the connection is closed.
    pub(super) async fn finish(mut self, http: &Http) {
        let announced = self.announced_bytes().unwrap_or(DISCARDED_BYTES_MAX);
        if self.is_silent || self.body.is_end_stream() || announced > DISCARDED_BYTES_MAX {
            return;
        }

        let limit = timeouts::to_send(announced, http.limits.transfer);
        let discard = async {
            let mut bytes = 0;
            while let Some(Ok(frame)) = self.body.frame().await {
                bytes += frame.data_ref().map_or(0, Bytes::len);
                if bytes > DISCARDED_BYTES_MAX {
                    return;
                }
            }
        };
        // The response is the same whether or not draining completes.
        let _ = http.env.timeout(limit, discard).await;
    }
}

impl From<UploadError> for Refusal {
    fn from(error: UploadError) -> Self {
        let status = match error {
            UploadError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            UploadError::Timeout => StatusCode::REQUEST_TIMEOUT,
            UploadError::Broken(_) => StatusCode::BAD_REQUEST,
            UploadError::NoMemory(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, format!("{error}\n"))
    }
}

/// [Parks](RequestMemory::park) the body of a response if it is large. A stream of unknown length is left as it is.
///
/// # Errors
/// [`SpoolError`].
pub async fn park(memory: &RequestMemory, response: Response) -> Result<Response, SpoolError> {
    let bytes = response.body().size_hint().exact().unwrap_or(0);
    if bytes <= memory.unreserved_bytes() as u64 {
        return Ok(response);
    }

    let (mut head, body) = response.into_parts();
    head.headers.insert(header::CONTENT_LENGTH, bytes.into());
    let pieces = body.into_data_stream().try_collect().await.map_err(io::Error::other)?;
    Ok(Response::from_parts(head, Body::from_stream(Box::pin(memory.park(pieces)).await?)))
}

/// A response body of several chunks, with a known length.
pub(super) struct Pieces(VecDeque<Bytes>);

impl Pieces {
    pub(super) fn body(pieces: impl IntoIterator<Item = Bytes>) -> Body {
        Body::new(Self(pieces.into_iter().filter(|piece| !piece.is_empty()).collect()))
    }
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|piece| piece.len() as u64).sum())
    }
}
