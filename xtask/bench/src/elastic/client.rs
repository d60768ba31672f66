//! Clients that read, update and delete their own keys, and record what was acknowledged.

use super::book::{Book, Key};
use bytes::BytesMut;
use rondel_proto::riak::{
    Coded,
    messages::{RpbContent, RpbDelReq, RpbErrorResp, RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp},
    pbc,
};
use std::{
    fs,
    io::{self, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The bucket that all clients use.
const BUCKET: &[u8] = b"elastic";
/// How long an answer may take before the connection counts as lost.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// The largest answer that is read.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// Why a request failed.
#[derive(Debug)]
pub(super) enum RequestError {
    /// The node returned this error message.
    Refused(String),
    /// The outcome is unknown.
    Lost(io::Error),
}

impl From<io::Error> for RequestError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

/// A connection to a running node.
pub(super) struct Connection {
    /// The node's name.
    node: String,
    stream: TcpStream,
    received: BytesMut,
}

impl Connection {
    /// Connects to the node with this index among those currently running.
    pub(super) fn to_any(dir: &Path, number: usize) -> io::Result<Self> {
        let hosts = running(dir)?;
        let (node, host) = hosts.get(number % hosts.len().max(1)).ok_or(io::ErrorKind::NotFound)?;
        let stream = TcpStream::connect(host)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_WITHIN))?;
        Ok(Self { node: node.clone(), stream, received: BytesMut::new() })
    }

    fn call<Q: Coded, A: Coded>(&mut self, request: &Q) -> Result<A, RequestError> {
        let payload = self.ask(request, A::CODE.number())?;
        pbc::decode(payload).map_err(|bad| RequestError::Lost(io::Error::other(bad)))
    }

    fn ask<Q: Coded>(&mut self, request: &Q, want: u8) -> Result<bytes::Bytes, RequestError> {
        let mut out = BytesMut::new();
        pbc::put(&mut out, request).map_err(io::Error::other)?;
        self.stream.write_all(&out)?;
        let frame = loop {
            let taken = pbc::take_frame(&mut self.received, FRAME_BYTES_MAX).map_err(io::Error::other)?;
            if let Some(frame) = taken {
                break frame;
            }
            let mut chunk = [0; 16 << 10];
            let read = self.stream.read(&mut chunk)?;
            if read == 0 {
                return Err(RequestError::Lost(io::ErrorKind::UnexpectedEof.into()));
            }
            self.received.extend_from_slice(&chunk[..read]);
        };
        if frame.code == want {
            return Ok(frame.payload);
        }
        let refusal: RpbErrorResp = pbc::decode(frame.payload).map_err(io::Error::other)?;
        Err(RequestError::Refused(String::from_utf8_lossy(&refusal.errmsg).into_owned()))
    }

    /// Returns a key's values and causal context.
    pub(super) fn get(&mut self, key: &Key) -> Result<RpbGetResp, RequestError> {
        let request = RpbGetReq { bucket: BUCKET.into(), key: key.bytes().into(), ..RpbGetReq::default() };
        self.call(&request)
    }

    pub(super) fn put(
        &mut self,
        key: &Key,
        value: u64,
        vclock: Option<bytes::Bytes>,
    ) -> Result<(), RequestError> {
        let content = RpbContent { value: text(value).into(), ..RpbContent::default() };
        let (bucket, key) = (BUCKET.into(), Some(key.bytes().into()));
        self.call::<_, RpbPutResp>(&RpbPutReq { bucket, key, vclock, content, ..RpbPutReq::default() })
            .map(drop)
    }

    fn delete(&mut self, key: &Key, vclock: Option<bytes::Bytes>) -> Result<(), RequestError> {
        let (bucket, key) = (BUCKET.into(), key.bytes().into());
        let request = RpbDelReq { bucket, key, vclock, ..RpbDelReq::default() };
        self.ask(&request, rondel_proto::riak::Code::RpbDelResp.number()).map(drop)
    }
}

/// Encodes a write's id as a value of the standard length.
fn text(value: u64) -> Vec<u8> {
    format!("{value:>1024}").into_bytes()
}

/// Decodes the id of the write that produced a value.
pub(super) fn number(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.trim().parse().ok()
}

/// The names and client addresses of the running nodes.
pub(super) fn running(dir: &Path) -> io::Result<Vec<(String, String)>> {
    let file: serde_json::Value = serde_json::from_slice(&fs::read(dir.join("cluster.json"))?)?;
    let nodes = file["nodes"].as_array().cloned().unwrap_or_default();
    let running = nodes.iter().filter(|node| !node["pid"].is_null());
    Ok(running
        .filter_map(|node| Some((node["name"].as_str()?.to_owned(), node["pb"].as_str()?.to_owned())))
        .collect())
}

/// Runs one client on its own keys until it is stopped.
pub(super) fn work(dir: PathBuf, client: u32, book: &Book) {
    let mut connection = None;
    let mut rng = fastrand::Rng::with_seed(client.into());
    while !book.is_over() {
        let key = Key { client, number: rng.u32(..book.keys) };
        let Some(open) = &mut connection else {
            // The node may have ended a moment ago.
            connection = Connection::to_any(&dir, rng.usize(..)).ok();
            continue;
        };
        let began = Instant::now();
        let done = step(open, &key, &mut rng, book);
        if let Err(failed) = done {
            let why = match failed {
                RequestError::Refused(why) => why,
                RequestError::Lost(error) => error.to_string(),
            };
            book.failed(&open.node, began, why);
            connection = None;
        }
    }
}

/// Reads a key, verifies its value, and changes it.
fn step(
    connection: &mut Connection,
    key: &Key,
    rng: &mut fastrand::Rng,
    book: &Book,
) -> Result<(), RequestError> {
    let found = book.time(|| connection.get(key))?;
    book.read(*key, found.content.iter().filter_map(|content| number(&content.value)).collect());
    if rng.u32(..100) < book.deletes() {
        book.begins(*key, None);
        book.time(|| connection.delete(key, found.vclock))?;
        book.ends(*key, None);
    } else {
        let value = book.next_value();
        book.begins(*key, Some(value));
        book.time(|| connection.put(key, value, found.vclock))?;
        book.ends(*key, Some(value));
    }
    Ok(())
}
