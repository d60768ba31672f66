//! A minimal etcd client: put, get and transactions of `etcdserverpb.KV` over gRPC. Gets are linearizable by default.

use anyhow::{Context, bail, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{Connection, SendRequest};
use http::{HeaderMap, Request, StatusCode};
use prost::Message;
use tokio::net::TcpStream;

/// The length of the compression flag and the length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;
/// `CompareTarget.MOD`: the revision of a key's last write.
const TARGET_MOD_REVISION: i32 = 2;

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

#[derive(Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// A test for equality, which is the default comparison.
#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}

#[derive(Message)]
struct ResponseHeader {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Message)]
struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeResponse>,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(int64, optional, tag = "3")]
    pub(crate) mod_revision: Option<i64>,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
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
        Ok(self.invoke(method, message).await?.iter().map(Bytes::len).sum())
    }

    /// Reads several keys in one transaction, and returns those that exist.
    pub(crate) async fn get_together(&mut self, keys: &[String]) -> anyhow::Result<Vec<KeyValue>> {
        let get =
            |key: &String| RequestOp { range: Some(RangeRequest { key: key.clone().into() }), put: None };
        let request = TxnRequest { compare: Vec::new(), success: keys.iter().map(get).collect() };
        let responses = self.transact(&request).await?.responses;
        Ok(responses.into_iter().filter_map(|response| response.range?.kvs.pop()).collect())
    }

    /// Writes all values and returns their revision, or returns `None` if a key differs from its given revision.
    pub(crate) async fn put_together(
        &mut self,
        writes: impl Iterator<Item = KeyValue>,
    ) -> anyhow::Result<Option<i64>> {
        let mut request = TxnRequest::default();
        for KeyValue { key, mod_revision, value } in writes {
            if mod_revision.is_some() {
                request.compare.push(Compare { target: TARGET_MOD_REVISION, key: key.clone(), mod_revision });
            }
            request.success.push(RequestOp { range: None, put: Some(PutRequest { key, value }) });
        }

        let response = self.transact(&request).await?;
        Ok(response.succeeded.then_some(response.header.revision))
    }

    async fn transact(&mut self, request: &TxnRequest) -> anyhow::Result<TxnResponse> {
        let body = self.invoke("Txn", framed(request)?).await?.concat();
        Ok(TxnResponse::decode(body.get(PREFIX_BYTES..).context("the response has no message")?)?)
    }

    /// Calls a method, and returns the parts of the response's body.
    async fn invoke(&mut self, method: &str, message: Bytes) -> anyhow::Result<Vec<Bytes>> {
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
) -> anyhow::Result<Vec<Bytes>> {
    let (response, mut out) = requests.send_request(request, false)?;
    out.send_data(message, true)?;
    let response = response.await?;
    ensure!(response.status() == StatusCode::OK, "an answer with the status {}", response.status());
    let (head, mut body) = response.into_parts();
    let mut parts = Vec::new();
    while let Some(part) = body.data().await {
        let part = part?;
        body.flow_control().release_capacity(part.len())?;
        parts.push(part);
    }
    // An error without a body has its status in the headers.
    check(&body.trailers().await?.unwrap_or(head.headers))?;
    Ok(parts)
}

/// Frames a gRPC message: uncompressed, with a length prefix.
fn framed(message: &impl Message) -> anyhow::Result<Bytes> {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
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
