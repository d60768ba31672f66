//! An S3 client that puts and verifies numbered objects, through presigned URLs and without a payload hash.

use super::MIB;
use crate::bench::{clock, cluster::Cluster};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures_util::{TryFutureExt, future::try_join};
use http_body_util::{BodyExt, Full};
use hyper::{Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::{ops::Range, time::Duration};
use tokio::net::TcpStream;

pub(super) const OBJECT_BYTES: usize = 16 * MIB;
pub(super) const BUCKET: &str = "bulk";
pub(super) const REGION: &str = "us-east-1";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);

/// Sends the requests for consecutive objects to consecutive nodes.
pub(super) struct Client {
    /// The bucket's address on each node.
    buckets: Vec<Bucket>,
    credentials: Credentials,
    /// Each object begins at its own offset in these bytes, because Garage stores equal blocks only once.
    random: Bytes,
}

impl Client {
    pub(super) fn new(hosts: &[String], credentials: Credentials) -> anyhow::Result<Self> {
        let bucket =
            |host| Ok(Bucket::new(format!("http://{host}").parse()?, UrlStyle::Path, BUCKET, REGION)?);
        let buckets = hosts.iter().map(bucket).collect::<anyhow::Result<_>>()?;
        let mut random = vec![0; OBJECT_BYTES + MIB];
        blake3::Hasher::new().finalize_xof().fill(&mut random);
        Ok(Self { buckets, credentials, random: random.into() })
    }

    /// A client for a cluster of `rondel dev --s3`.
    pub(super) fn of_cluster(cluster: &Cluster) -> anyhow::Result<Self> {
        let hosts = (0..cluster.pids.len()).map(|node| cluster.field(&format!("/nodes/{node}/s3")));
        let key: String = cluster.field("/s3_access_key")?;
        let secret: String = cluster.field("/s3_secret_key")?;
        Self::new(&hosts.collect::<anyhow::Result<Vec<_>>>()?, Credentials::new(key, secret))
    }

    pub(super) async fn create_bucket(&self) -> anyhow::Result<()> {
        send(&self.bucket(0).create_bucket(&self.credentials), None, Bytes::new(), |_| Ok(())).await
    }

    pub(super) async fn put(&self, object: u32) -> anyhow::Result<()> {
        let key = object.to_string();
        let action = self.bucket(object).put_object(Some(&self.credentials), &key);
        send(&action, None, self.content(object), |_| Ok(())).await
    }

    /// Gets an object or a range of it, and fails unless the bytes are those that `put` sent.
    pub(super) async fn get(&self, object: u32, range: Option<Range<usize>>) -> anyhow::Result<()> {
        let key = object.to_string();
        let action = self.bucket(object).get_object(Some(&self.credentials), &key);
        let content = self.content(object);
        let mut expected = &content[range.clone().unwrap_or(0..OBJECT_BYTES)];

        let compare = |data: &[u8]| {
            expected =
                expected.strip_prefix(data).with_context(|| format!("object {key} has wrong bytes"))?;
            Ok(())
        };
        send(&action, range, Bytes::new(), compare).await?;
        ensure!(expected.is_empty(), "object {key} is truncated");
        Ok(())
    }

    fn bucket(&self, object: u32) -> &Bucket {
        &self.buckets[object as usize % self.buckets.len()]
    }

    fn content(&self, object: u32) -> Bytes {
        self.random.slice(object as usize % MIB..).slice(..OBJECT_BYTES)
    }
}

/// Sends a request on a new connection, and passes the pieces of a successful response's body to `receive`.
async fn send<'a, A: S3Action<'a>>(
    action: &A,
    range: Option<Range<usize>>,
    body: Bytes,
    mut receive: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let url = action.sign(REQUEST_TIMEOUT);
    let mut request = Request::builder()
        .method(A::METHOD.to_str())
        .uri(format!("{}?{}", url.path(), url.query().unwrap_or_default()))
        .header(header::HOST, url.authority());
    if let Some(range) = range {
        request = request.header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
    }

    let stream = TcpStream::connect(url.authority()).await?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let mut response = sender.send_request(request.body(Full::new(body))?).await?;
        let status = response.status();
        if !status.is_success() {
            bail!("{status}: {}", String::from_utf8_lossy(&response.collect().await?.to_bytes()));
        }
        while let Some(frame) = response.frame().await {
            receive(&frame?.into_data().unwrap_or_default())?;
        }
        Ok(())
    };

    let done = tokio::select! {
        done = try_join(exchange, connection.err_into()) => done.map(drop),
        () = clock::sleep(REQUEST_TIMEOUT) => Err(anyhow::anyhow!("no response within {REQUEST_TIMEOUT:?}")),
    };
    done.with_context(|| format!("{} {}", A::METHOD, url.path()))
}
