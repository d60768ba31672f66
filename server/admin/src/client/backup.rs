//! The requests of a backup that stream S3 objects, which may be larger than memory.

use super::{AdminClient, AdminError, Answer, RESTORE_TIMEOUT, SILENCE_MAX, Sink, converse, json, within};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{Full, StreamBody};
use hyper::{Request, body::Frame, header};
use serde::Serialize;
use std::{convert::Infallible, io, pin::pin};
use tokio::sync::mpsc;

/// A cheap route that needs the same permission as a restore.
const PROBE_PATH: &str = "/v1/backup/tokens";

impl AdminClient {
    /// As [`stream`](Self::stream), for a request that is described by a JSON body.
    ///
    /// # Errors
    /// As [`stream`](Self::stream).
    pub async fn stream_with_body(
        &self,
        address: &str,
        path: &str,
        body: &impl Serialize,
        sink: Sink<'_>,
    ) -> Result<Answer, AdminError> {
        let request =
            Request::get(path).header(header::CONTENT_TYPE, "application/json").body(json(body)?)?;
        self.receive_until_silent(address, request, sink, SILENCE_MAX).await
    }

    /// Posts a body of any length to a route of a restore.
    ///
    /// # Errors
    /// The node can't be reached, or makes no progress for ten minutes. An error in `chunks` is an [`AdminError::Sink`].
    pub async fn post_stream(
        &self,
        address: &str,
        path: &str,
        chunks: impl Iterator<Item = io::Result<Bytes>>,
    ) -> Result<Answer, AdminError> {
        if self.transport.is_some() {
            let chunks: Vec<Bytes> =
                chunks.collect::<io::Result<_>>().map_err(|it| AdminError::Sink(it.into()))?;
            return self.post_bytes(address, path, chunks.concat().into()).await;
        }

        let timeout = self.timeout.max(RESTORE_TIMEOUT);
        let timed_out = || AdminError::Timeout { address: address.into(), timeout };
        // The body can't be repeated, so another request finds out whether it must go to the local socket.
        let probe = Request::get(PROBE_PATH).header(super::PREFER_SOCKET_HEADER, "1");
        let probe = self.over_tcp(address, probe.body(Full::<Bytes>::default())?, None);
        let (_, headers) = within(timeout, probe).await.ok_or_else(timed_out)??;
        let socket = super::named_socket(address, &headers).await;
        let (sender, mut receiver) = mpsc::channel(1);
        let body = StreamBody::new(stream::poll_fn(move |context| receiver.poll_recv(context)));
        let request = Request::post(path).header(header::HOST, address).body(body)?;
        let mut answer = pin!(async {
            match socket {
                Some(socket) => converse(address, socket, request, None).await,
                None => self.over_tcp(address, request, None).await,
            }
        });
        let feed = async {
            for chunk in chunks {
                let frame =
                    Ok::<_, Infallible>(Frame::data(chunk.map_err(|error| AdminError::Sink(error.into()))?));
                if within(timeout, sender.send(frame)).await.ok_or_else(timed_out)?.is_err() {
                    break;
                }
            }
            Ok::<_, AdminError>(())
        };
        tokio::select! {
            biased;
            answer = &mut answer => return Ok(answer?.0),
            fed = feed => fed?,
        }
        drop(sender);
        Ok(within(timeout, answer).await.ok_or_else(timed_out)??.0)
    }
}
