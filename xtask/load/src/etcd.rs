//! A minimal etcd client: put and get of `etcdserverpb.KV` over gRPC. Gets are linearizable by default.

use anyhow::{Context, bail, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{Connection, SendRequest};
use http::{HeaderMap, Request, StatusCode};
use prost::Message;
use tokio::net::TcpStream;

#[derive(Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

pub(crate) struct Link {
    host: String,
    requests: SendRequest<Bytes>,
    /// Must be polled to drive `requests`.
    connection: Connection<TcpStream>,
}

impl Link {
    pub(crate) async fn connect(host: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(host).await.with_context(|| format!("cannot connect to {host}"))?;
        stream.set_nodelay(true)?;
        let (requests, connection) = h2::client::handshake(stream).await?;
        Ok(Self { host: host.to_owned(), requests, connection })
    }

    /// Writes the value or reads one, and returns the response's length.
    ///
    /// # Errors
    /// The node refuses, or hangs up.
    pub(crate) async fn ask(&mut self, key: &str, value: Option<Bytes>) -> anyhow::Result<usize> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let (method, message) = match value {
            Some(value) => ("Put", framed(&PutRequest { key, value })?),
            None => ("Range", framed(&RangeRequest { key })?),
        };
        let request = Request::post(format!("http://{}/etcdserverpb.KV/{method}", self.host))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        tokio::select! {
            biased;
            answer = call(&mut self.requests, request, message) => answer,
            ended = &mut self.connection => {
                ended?;
                bail!("the node has hung up")
            }
        }
    }
}

async fn call(
    requests: &mut SendRequest<Bytes>,
    request: Request<()>,
    message: Bytes,
) -> anyhow::Result<usize> {
    let (response, mut out) = requests.send_request(request, false)?;
    out.send_data(message, true)?;
    let response = response.await?;
    ensure!(response.status() == StatusCode::OK, "an answer with the status {}", response.status());
    let (head, mut body) = response.into_parts();
    let mut bytes = 0;
    while let Some(part) = body.data().await {
        let part = part?;
        bytes += part.len();
        body.flow_control().release_capacity(part.len())?;
    }
    // An error without a body has its status in the headers.
    check(&body.trailers().await?.unwrap_or(head.headers))?;
    Ok(bytes)
}

/// Frames a gRPC message: uncompressed, with a length prefix.
fn framed(message: &impl Message) -> anyhow::Result<Bytes> {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(5 + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length)?);
    message.encode(&mut frame)?;
    Ok(frame.freeze())
}

fn check(ends: &HeaderMap) -> anyhow::Result<()> {
    let text = |name| ends.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let status = text("grpc-status").context("an answer without a status")?;
    ensure!(status == "0", "{} (gRPC status {status})", text("grpc-message").unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_follows_its_length() {
        let put = PutRequest { key: "k".into(), value: "vw".into() };
        assert_eq!(framed(&put).unwrap(), b"\0\0\0\0\x07\x0a\x01k\x12\x02vw"[..]);
    }

    #[test]
    fn only_the_status_0_is_a_success() {
        let ends =
            |status: &str| HeaderMap::from_iter([("grpc-status".parse().unwrap(), status.parse().unwrap())]);
        check(&ends("0")).unwrap();
        assert!(check(&ends("14")).unwrap_err().to_string().contains("14"));
        check(&HeaderMap::new()).unwrap_err();
    }
}
