//! An in-memory Protocol Buffers server for testing the client commands.

use crate::rt;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rondel_proto::riak::{
    Code, RiakError,
    messages::{
        RpbCSBucketReq, RpbCSBucketResp, RpbContent, RpbErrorResp, RpbGetReq, RpbGetResp, RpbIndexObject,
        RpbListKeysReq, RpbListKeysResp, RpbPutReq, RpbPutResp,
    },
    pbc,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::{Bound, ControlFlow},
    sync::Arc,
    thread::JoinHandle,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

type OnPut = Box<dyn Fn(u64) -> ControlFlow<&'static str> + Send>;

#[derive(Default)]
struct Contents {
    objects: BTreeMap<(Bytes, Bytes), (u64, Vec<RpbContent>)>,
    puts: u64,
    /// The request ids of applied puts.
    done: BTreeSet<Bytes>,
    on_put: Option<OnPut>,
    answers_to_lose: u64,
    refuses_gets: bool,
    refuses_listings: bool,
    /// How many objects it streams before it disconnects. `None` if streaming is unsupported.
    streams: Option<usize>,
}

/// The server; it ends when it is dropped.
pub(super) struct TestServer {
    address: SocketAddr,
    contents: Arc<Mutex<Contents>>,
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl TestServer {
    /// Serves from a thread of its own.
    pub(super) fn start_in_background() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let contents = Arc::<Mutex<Contents>>::default();
        let (end, ended) = oneshot::channel();
        let served = Arc::clone(&contents);
        let thread = rt::thread("test server", move || {
            rt::single_threaded().unwrap().block_on(async {
                let listener = TcpListener::from_std(listener).unwrap();
                tokio::select! {
                    biased;
                    _ = ended => {}
                    () = serve(listener, served) => {}
                }
            });
        });
        Self { address, contents, end: Some(end), thread: Some(thread.unwrap()) }
    }

    /// Returns an address that refuses connections.
    pub(super) async fn dead_address() -> String {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // The socket stays bound without listening, or the server of another test could get its port.
        std::mem::ManuallyDrop::new(socket).local_addr().unwrap().to_string()
    }

    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }

    /// Refuses the puts, counted from 1, for which `rule` says so.
    pub(super) fn on_put(&self, rule: impl Fn(u64) -> ControlFlow<&'static str> + Send + 'static) {
        self.contents.lock().on_put = Some(Box::new(rule));
    }

    /// Applies the next `count` puts, but closes the connection instead of responding.
    pub(super) fn lose_answers_of_puts(&self, count: u64) {
        self.contents.lock().answers_to_lose = count;
    }

    /// Makes the server refuse every get.
    pub(super) fn refuse_gets(&self) {
        self.contents.lock().refuses_gets = true;
    }

    /// Makes every listing of keys fail as it does without a quorum.
    pub(super) fn refuse_listings(&self) {
        self.contents.lock().refuses_listings = true;
    }

    /// Enables object streaming, and disconnects after `until` objects.
    pub(super) fn stream_objects(&self, until: usize) {
        self.contents.lock().streams = Some(until);
    }

    /// Stores an object with the given siblings.
    pub(super) fn store(&self, bucket: &'static str, key: &'static str, values: &[&'static str]) {
        let contents =
            values.iter().map(|value| RpbContent { value: (*value).into(), ..RpbContent::default() });
        self.contents.lock().objects.insert((bucket.into(), key.into()), (1, contents.collect()));
    }

    pub(super) fn count(&self) -> usize {
        self.contents.lock().objects.len()
    }

    /// The siblings of an object.
    pub(super) fn values(&self, bucket: &'static str, key: &'static str) -> Vec<String> {
        let contents = self.contents.lock();
        let (_, siblings) = &contents.objects[&(bucket.into(), key.into())];
        siblings.iter().map(|content| String::from_utf8(content.value.to_vec()).unwrap()).collect()
    }

    /// The largest number of siblings of any object.
    pub(super) fn siblings_max(&self) -> usize {
        self.contents.lock().objects.values().map(|(_, siblings)| siblings.len()).max().unwrap_or(0)
    }

    /// Returns the number of distinct request ids of the stored puts.
    pub(super) fn request_ids(&self) -> usize {
        self.contents.lock().done.len()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let joined = thread.join();
            assert!(joined.is_ok() || std::thread::panicking(), "the test server panicked");
        }
    }
}

async fn serve(listener: TcpListener, contents: Arc<Mutex<Contents>>) {
    let mut connections = futures_util::stream::FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = futures_util::StreamExt::next(&mut connections) => {}
            accepted = listener.accept() => connections.push(converse(accepted.unwrap().0, &contents)),
        }
    }
}

async fn converse(mut stream: TcpStream, contents: &Mutex<Contents>) {
    let (mut received, mut out) = (BytesMut::new(), BytesMut::new());
    while stream.read_buf(&mut received).await.is_ok_and(|bytes| bytes > 0) {
        while let Some(frame) = pbc::take_frame(&mut received, 1 << 20).unwrap() {
            if answer(&frame, &mut contents.lock(), &mut out).is_break() {
                // Send the responses that precede the disconnect.
                let _ = stream.write_all(&out).await;
                return;
            }
        }
        if stream.write_all(&out).await.is_err() {
            return;
        }
        out.clear();
    }
}

/// Breaks if the answer is to be lost.
fn answer(frame: &pbc::Frame, contents: &mut Contents, out: &mut BytesMut) -> ControlFlow<()> {
    match Code::from_number(frame.code) {
        Some(Code::RpbPingReq) => pbc::put_empty(out, Code::RpbPingResp),
        Some(Code::RpbGetServerInfoReq) => {
            // The time tells a node of Rondel from one of Riak.
            let time = pbc::encode_passed_ms(rt::unix_ms());
            out.extend(u32::try_from(time.len() + 1).unwrap().to_be_bytes());
            out.extend([Code::RpbGetServerInfoResp.number()].into_iter().chain(time));
        }
        Some(Code::RpbGetReq) if contents.refuses_gets => {
            pbc::put(out, &RpbErrorResp { errmsg: "{r_val_unsatisfied,2,1}".into(), errcode: 0 }).unwrap();
        }
        Some(Code::RpbGetReq) => {
            pbc::put(out, &get(contents, &pbc::decode(frame.payload.clone()).unwrap())).unwrap()
        }
        Some(Code::RpbListKeysReq) if contents.refuses_listings => pbc::put_error(out, &RiakError::Timeout),
        Some(Code::RpbListKeysReq) => list(contents, &pbc::decode(frame.payload.clone()).unwrap(), out),
        Some(Code::RpbCSBucketReq) => {
            return stream(contents, &pbc::decode(frame.payload.clone()).unwrap(), out);
        }
        Some(Code::RpbPutReq) => return put(contents, pbc::decode(frame.payload.clone()).unwrap(), out),
        // Like a server of an older release, it knows no batches. It has no bucket properties or indexes either.
        None | Some(Code::RpbGetBucketReq | Code::RpbIndexReq) => {
            pbc::put_error(out, &RiakError::UnknownCode(frame.code))
        }
        other => panic!("{other:?}"),
    }
    ControlFlow::Continue(())
}

fn get(contents: &Contents, request: &RpbGetReq) -> RpbGetResp {
    match contents.objects.get(&(request.bucket.clone(), request.key.clone())) {
        Some((version, siblings)) => RpbGetResp {
            content: siblings.clone(),
            vclock: Some(Bytes::copy_from_slice(&version.to_be_bytes())),
            unchanged: None,
        },
        None => RpbGetResp::default(),
    }
}

fn list(contents: &Contents, request: &RpbListKeysReq, out: &mut BytesMut) {
    let keys =
        contents.objects.keys().filter(|(bucket, _)| *bucket == request.bucket).map(|(_, key)| key.clone());
    pbc::put(out, &RpbListKeysResp { keys: keys.collect(), done: None }).unwrap();
    pbc::put(out, &RpbListKeysResp { keys: Vec::new(), done: Some(true) }).unwrap();
}

fn stream(contents: &Contents, request: &RpbCSBucketReq, out: &mut BytesMut) -> ControlFlow<()> {
    let Some(most) = contents.streams else {
        pbc::put_error(out, &RiakError::not_served(Code::RpbCSBucketReq));
        return ControlFlow::Continue(());
    };
    let first = (request.bucket.clone(), request.start_key.clone());
    let from = if request.start_incl() { Bound::Included(first) } else { Bound::Excluded(first) };
    let left = contents.objects.range((from, Bound::Unbounded));
    let mut left: Vec<_> = left.take_while(|((bucket, _), _)| *bucket == request.bucket).collect();

    // The storage order of this server is the reverse of the key order.
    let scanned = request.cover_context.as_ref().and_then(|it| it.strip_prefix(RpbCSBucketReq::UNORDERED));
    if let Some(last) = scanned {
        left.retain(|((_, key), _)| last.is_empty() || &key[..] < last);
        left.reverse();
    }

    for ((_, key), (_, siblings)) in left.iter().take(most) {
        let object = RpbGetResp { content: siblings.clone(), ..RpbGetResp::default() };
        let objects = vec![RpbIndexObject { key: key.clone(), object }];
        let continuation = scanned.map(|_| [RpbCSBucketReq::UNORDERED, &key[..]].concat().into());
        pbc::put(out, &RpbCSBucketResp { objects, continuation, done: None }).unwrap();
    }
    if left.len() > most {
        return ControlFlow::Break(());
    }
    pbc::put(out, &RpbCSBucketResp { done: Some(true), ..RpbCSBucketResp::default() }).unwrap();
    ControlFlow::Continue(())
}

/// Replaces the values in the put's context, or else adds a sibling. Skips a put whose request id is known.
fn put(contents: &mut Contents, request: RpbPutReq, out: &mut BytesMut) -> ControlFlow<()> {
    contents.puts += 1;
    if let Some(ControlFlow::Break(refusal)) = contents.on_put.as_ref().map(|rule| rule(contents.puts)) {
        pbc::put(out, &RpbErrorResp { errmsg: refusal.into(), errcode: 0 }).unwrap();
        return ControlFlow::Continue(());
    }
    let is_done = request.request_id.is_some_and(|id| !contents.done.insert(id));
    let (version, siblings) = contents.objects.entry((request.bucket, request.key.unwrap())).or_default();
    if !is_done {
        if request.vclock.as_deref() == Some(&version.to_be_bytes()[..]) {
            siblings.clear();
        }
        *version += 1;
        siblings.push(request.content);
    }
    let heads = RpbPutResp { content: siblings.clone(), ..RpbPutResp::default() };
    if contents.answers_to_lose > 0 {
        contents.answers_to_lose -= 1;
        return ControlFlow::Break(());
    }
    match request.return_head {
        Some(true) => pbc::put(out, &heads).unwrap(),
        _ => pbc::put_empty(out, Code::RpbPutResp),
    }
    ControlFlow::Continue(())
}
