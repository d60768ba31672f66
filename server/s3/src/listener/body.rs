//! Request bodies: timeouts, size limits, memory and metering.
//!
//! `s3s` buffers forms, XML documents and signed chunks. If there is no buffer memory for one, it is spooled until it is
//! complete, and `s3s` gets it only then. The memory is not the store's, because the request goes on to wait for that.

use super::{
    chunked::Reframer, headers::Encoding, pacer::Pacer, query::Query, response::StreamedBody,
    state::RequestState,
};
use crate::{error::no_room, operations::DocumentDigests};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http::{header::AUTHORIZATION, request::Parts};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use rondel_core::env::Env;
use rondel_server::admission::{BodyBuffer, RequestMemory};
use rondel_spool::{SpoolError, SpoolFile};
use s3s::{S3Result, s3_error};
use std::{collections::VecDeque, io, mem, sync::Arc, time::Duration};

/// The listener's memory for buffered bodies and large documents in responses.
pub(super) const MEMORY_BYTES: usize = 128 << 20;
/// The largest XML or JSON body. A completion of 10,000 parts with checksums has about half of this.
pub(super) const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// The largest file in a form.
pub(super) const FORM_FILE_BYTES_MAX: usize = 64 << 20;
/// The most bytes of a form before its file.
pub(super) const FORM_FIELDS_BYTES_MAX: usize = 128 << 10;
/// Forms reach `s3s` in frames of this size, because it counts whole frames against its limits for fields and boundaries.
const FORM_FRAME_BYTES: usize = 16 << 10;
/// The longest wait for a body's next bytes, or for memory.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest average rate of a request body, in bytes per second. A slower client would hold memory for too long.
const RATE_MIN: u32 = 4 << 10;

/// Limits the time for which a request waits for its client. Received bytes earn time, up to [`TIMEOUT`].
struct ReadTimeout {
    env: Env,
    credit: Duration,
}

impl ReadTimeout {
    async fn wait<T>(&mut self, data: impl Future<Output = T>) -> S3Result<T> {
        let began = self.env.now();
        let data = self.env.timeout(self.credit, data).await;
        self.credit = self.credit.saturating_sub(self.env.now().saturating_duration_since(began));

        data.map_err(|_| {
            s3_error!(RequestTimeout, "the body stalled, or came at under {RATE_MIN} bytes a second")
        })
    }

    fn count(&mut self, bytes: usize) {
        self.credit = (self.credit + Duration::from_secs(bytes as u64) / RATE_MIN).min(TIMEOUT);
    }
}

/// The body of a request, as `s3s` reads it.
pub(super) struct RequestBody {
    incoming: Incoming,
    declared_bytes: Option<usize>,
    is_form: bool,
    reframer: Option<Reframer>,
    digests: DocumentDigests,
    payload_hash: DocumentDigests,
    /// Bytes that were received, and that `s3s` has not read yet.
    ready: VecDeque<Bytes>,
    state: Arc<RequestState>,
    /// The size up to which `s3s` may buffer while the request waits for its client.
    reserved_bytes: usize,
    /// The spooled bytes that `s3s` has not read yet. The request has working memory for them.
    spooled: Option<BoxStream<'static, Result<Bytes, SpoolError>>>,
    timeout: ReadTimeout,
    pacer: Pacer,
}

impl RequestBody {
    pub(super) fn new(
        incoming: Incoming,
        request: &Parts,
        query: &Query,
        encoding: Encoding,
        state: Arc<RequestState>,
        env: &Env,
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
            payload_hash: unsigned_payload_hash(request, query)
                .map(DocumentDigests::of_payload_hash)
                .unwrap_or_default(),
            ready: VecDeque::new(),
            state,
            reserved_bytes: RequestMemory::SMALL_BYTES,
            spooled: None,
            timeout: ReadTimeout { env: env.clone(), credit: TIMEOUT },
            pacer: Pacer::new(env),
        }
    }

    pub(super) fn into_s3s(self) -> s3s::Body {
        let length = self.incoming.size_hint().exact().filter(|_| self.reframer.is_none());
        let pieces = stream::try_unfold(self, async |mut body| match body.next().await {
            Ok(piece) => Ok(piece.map(|piece| (piece, body))),
            Err(error) => {
                let message = error.message().unwrap_or_default().to_owned();
                body.state.fail(error);
                Err(io::Error::other(message))
            }
        });
        s3s::Body::http_body_unsync(StreamedBody::new(pieces.boxed(), length))
    }

    async fn next(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            if let Some(mut data) = self.ready.pop_front() {
                if self.is_form && data.len() > FORM_FRAME_BYTES {
                    self.ready.push_front(data.split_off(FORM_FRAME_BYTES));
                }
                return Ok(Some(data));
            }
            if let Some(spooled) = &mut self.spooled
                && let Some(data) = spooled.try_next().await.map_err(no_room)?
            {
                self.ready.push_back(data);
                continue;
            }
            if !self.state.has_unread_body() {
                return Ok(None);
            }

            // Asking for a buffer also releases the working memory of the previous signed chunk.
            let bytes = self.buffered_bytes()?;
            if bytes > self.reserved_bytes {
                match self.state.memory().buffer(bytes).await.map_err(no_room)? {
                    BodyBuffer::Memory(_) => self.reserved_bytes = bytes,
                    BodyBuffer::File(file) => self.spool(file).await?,
                }
                continue;
            }
            self.receive().await?;
        }
    }

    /// Receives the rest of what `s3s` buffers: of the current signed chunk, or else of the body.
    async fn spool(&mut self, mut file: SpoolFile) -> S3Result<()> {
        let chunks = |body: &Self| body.reframer.as_ref().filter(|_| body.is_upload()).map(|it| it.chunks);
        let chunks_before = chunks(self);
        while self.state.has_unread_body() && chunks(self) == chunks_before {
            self.receive().await?;
            while let Some(data) = self.ready.pop_front() {
                file.append(data).await.map_err(no_room)?;
            }
        }

        self.state.memory().reserve(file.size()).await.map_err(no_room)?;
        self.spooled = Some(file.into_stream());
        Ok(())
    }

    /// Receives one frame. The last one reaches `s3s` only if the body is intact and the client still has its rights.
    async fn receive(&mut self) -> S3Result<()> {
        self.pacer.pause(&self.state).await;
        let frame = self.timeout.wait(self.incoming.frame()).await?.transpose();
        let frame =
            frame.map_err(|error| s3_error!(IncompleteBody, "the body could not be read: {error}"))?;
        let is_last = frame.is_none() || self.incoming.is_end_stream();
        if is_last {
            self.state.finish_body();
        }

        if let Some(data) = frame.and_then(|frame| frame.into_data().ok()) {
            self.accept(data)?;
        }
        if is_last {
            self.verify()?;
        }
        self.pacer.check_rights(&self.state, is_last).await
    }

    fn verify(&mut self) -> S3Result<()> {
        mem::take(&mut self.payload_hash).verify()?;
        if !self.is_upload() {
            mem::take(&mut self.digests).verify()?;
        }
        self.reframer.as_ref().map_or(Ok(()), Reframer::finish)
    }

    fn accept(&mut self, data: Bytes) -> S3Result<()> {
        self.timeout.count(data.len());
        self.pacer.count(data.len());
        self.state.count_received(data.len() as u64);
        self.buffered_bytes()?;

        self.payload_hash.update(&data);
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

    /// Returns the memory in which `s3s` will buffer the body. Fails if the body exceeds its limit.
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
            false if received <= RequestMemory::SMALL_BYTES => Ok(0),
            false => Ok(self.declared_bytes.unwrap_or(limit)),
        }
    }
}

/// Returns the payload hash of a request without a version 4 `Authorization` header, which `s3s` does not verify.
fn unsigned_payload_hash<'a>(request: &'a Parts, query: &'a Query) -> Option<&'a str> {
    const NAME: &str = "x-amz-content-sha256";
    if request.headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS4")) {
        return None;
    }

    let parameter = query.iter().find(|(name, _)| name.eq_ignore_ascii_case(NAME));
    parameter.map(|(_, hash)| hash).or_else(|| request.headers.get(NAME)?.to_str().ok())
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
            let mut timeout = ReadTimeout { env: env.clone(), credit: TIMEOUT };
            for second in 0..200 {
                if timeout.wait(env.sleep(Duration::from_secs(1))).await.is_err() {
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
