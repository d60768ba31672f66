//! Tests of the Protocol Buffers listener over real sockets, with an in-memory service.

use super::*;
use crate::rt;
use ::metrics::NoopRecorder;
use futures_util::stream;
use parking_lot::Mutex;
use proptest::prelude::*;
use rondel_client::{Connection, ConnectionError};
use rondel_kv::{BadContext, NameError};
use rondel_proto::riak::{Code, Coded, QuorumName};
use std::collections::BTreeMap;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Notify,
};

const TIMEOUT: Duration = Duration::from_secs(65);

/// Objects in a map. A get of the key `held` signals its arrival, and blocks until the test releases it.
struct InMap {
    objects: Mutex<BTreeMap<Bytes, RpbContent>>,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    arrived: Notify,
    go: Notify,
}

impl PbService for InMap {
    fn server_info(&self) -> RpbGetServerInfoResp {
        RpbGetServerInfoResp { node: Some("in map".into()), server_version: Some("2.2.3".into()) }
    }

    async fn get(&self, _: &Principal, request: RpbGetReq) -> Result<RpbGetResp, RiakError> {
        match &request.key[..] {
            b"" => return Err(RiakError::EmptyKey),
            b"held" => {
                self.gate.arrived.notify_one();
                self.gate.go.notified().await;
            }
            _ => {}
        }
        let content = self.objects.lock().get(&request.key).cloned();
        Ok(RpbGetResp { content: content.into_iter().collect(), ..RpbGetResp::default() })
    }

    async fn put(&self, _: &Principal, request: RpbPutReq) -> Result<RpbPutResp, RiakError> {
        let key = request.key.unwrap_or_else(|| "made".into());
        self.objects.lock().insert(key, request.content);
        Ok(RpbPutResp::default())
    }

    async fn delete(&self, _: &Principal, request: RpbDelReq) -> Result<(), RiakError> {
        self.objects.lock().remove(&request.key);
        Ok(())
    }

    async fn fetch(&self, _: &Principal, _: DtFetchReq) -> Result<DtFetchResp, RiakError> {
        Err(RiakError::NoDataType)
    }

    async fn update(&self, _: &Principal, _: DtUpdateReq) -> Result<DtUpdateResp, RiakError> {
        Err(RiakError::NoDataType)
    }

    async fn counter(&self, _: &Principal, _: RpbCounterGetReq) -> Result<RpbCounterGetResp, RiakError> {
        Ok(RpbCounterGetResp::default())
    }

    async fn count(&self, _: &Principal, _: RpbCounterUpdateReq) -> Result<RpbCounterUpdateResp, RiakError> {
        Err(RiakError::CounterNeedsSiblings)
    }

    fn list_keys(
        &self,
        _: &Principal,
        request: RpbListKeysReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send {
        let keys: Vec<_> = self.objects.lock().keys().map(|key| Ok(vec![key.clone()])).collect();
        let end = if request.bucket == "broken" { vec![Err(RiakError::Timeout)] } else { vec![Ok(vec![])] };
        stream::iter(keys.into_iter().chain(end))
    }

    fn list_buckets(
        &self,
        _: &Principal,
        _: RpbListBucketsReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send {
        stream::iter([Ok(vec!["one".into()]), Ok(vec![]), Ok(vec!["two".into()])])
    }

    async fn bucket_props(
        &self,
        _: &Principal,
        request: RpbGetBucketReq,
    ) -> Result<RpbBucketProps, RiakError> {
        match request.r#type {
            Some(name) => Err(RiakError::NoBucketType(name.to_vec())),
            None => Ok(RpbBucketProps { n_val: Some(3), ..RpbBucketProps::default() }),
        }
    }

    async fn type_props(&self, _: &Principal, _: RpbGetBucketTypeReq) -> Result<RpbBucketProps, RiakError> {
        Ok(RpbBucketProps { allow_mult: Some(true), ..RpbBucketProps::default() })
    }

    async fn set_bucket_props(&self, _: &Principal, _: RpbSetBucketReq) -> Result<(), RiakError> {
        Err(RiakError::InvalidProps("no".to_owned()))
    }

    async fn reset_bucket_props(&self, _: &Principal, _: RpbResetBucketReq) -> Result<(), RiakError> {
        Ok(())
    }

    async fn set_type_props(&self, _: &Principal, _: RpbSetBucketTypeReq) -> Result<(), RiakError> {
        Ok(())
    }

    fn index(
        &self,
        _: &Principal,
        _: RpbIndexReq,
    ) -> impl Stream<Item = Result<RpbIndexResp, RiakError>> + Send {
        stream::empty()
    }

    fn objects(
        &self,
        _: &Principal,
        _: RpbCSBucketReq,
    ) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send {
        stream::empty()
    }

    async fn preflist(
        &self,
        _: &Principal,
        _: RpbGetBucketKeyPreflistReq,
    ) -> Result<Vec<RpbBucketKeyPreflistItem>, RiakError> {
        Ok(Vec::new())
    }
}

/// A listener that a test talks to.
struct Fixture {
    address: String,
    gate: Arc<Gate>,
    stop: watch::Sender<bool>,
}

impl Fixture {
    async fn client(&self) -> Connection {
        Connection::connect(&self.address, TIMEOUT).await.unwrap()
    }

    async fn stream(&self) -> TcpStream {
        TcpStream::connect(&self.address).await.unwrap()
    }

    /// Sends bytes, closes the sending side, and returns everything received.
    async fn converse(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = self.stream().await;
        // The listener may have given up on the bytes before they are all sent.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        answer
    }
}

/// Far longer than any test takes, so it expires only on a hang.
const TEST_MAX: Duration = Duration::from_secs(120);

/// Runs a test against a listener, and then stops the listener.
fn with_limits<F: Future<Output = Fixture>>(limits: PbLimits, test: impl FnOnce(Fixture) -> F) {
    rt::single_threaded().unwrap().block_on(async {
        let listener = Env::production().listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (stop, stopped) = watch::channel(false);
        let gate = Arc::new(Gate::default());
        let service = InMap { objects: Mutex::default(), gate: Arc::clone(&gate) };
        let metrics = PbMetrics::new(&NoopRecorder);
        let listening = serve(
            Env::production(),
            listener,
            service,
            Guard::open(&Env::production()),
            limits,
            metrics,
            stopped,
        );
        let testing = async {
            let fixture = test(Fixture { address, gate, stop }).await;
            fixture.stop.send_replace(true);
        };
        let both = async { tokio::join!(listening, testing) };
        Env::production().timeout(TEST_MAX, both).await.expect("the test ends, and the listener after it");
    });
}

fn with_listener<F: Future<Output = Fixture>>(test: impl FnOnce(Fixture) -> F) {
    with_limits(PbLimits::default(), test);
}

fn get(key: &'static str) -> RpbGetReq {
    RpbGetReq { bucket: "b".into(), key: key.into(), ..RpbGetReq::default() }
}

fn put(key: &'static str, value: impl Into<Bytes>) -> RpbPutReq {
    let content = RpbContent { value: value.into(), ..RpbContent::default() };
    RpbPutReq { bucket: "b".into(), key: Some(key.into()), content, ..RpbPutReq::default() }
}

fn frame<M: Coded>(message: &M) -> Vec<u8> {
    let mut out = BytesMut::new();
    pbc::put(&mut out, message).unwrap();
    out.to_vec()
}

fn error_of(answer: &[u8]) -> String {
    let mut answer = BytesMut::from(answer);
    let frame = pbc::take_frame(&mut answer, 1 << 20).unwrap().expect("an answer");
    assert_eq!((frame.code, answer.len()), (0, 0), "one error, then the end");
    let error: RpbErrorResp = pbc::decode(frame.payload).unwrap();
    String::from_utf8(error.errmsg.to_vec()).unwrap()
}

#[test]
fn a_client_reads_what_it_wrote() {
    with_listener(|fixture| async move {
        let mut client = fixture.client().await;
        client.ping().await.unwrap();
        assert_eq!(client.server_info().await.unwrap().server_version.as_deref(), Some(&b"2.2.3"[..]));
        let large = vec![7; 1 << 20];
        client.put(&put("small", "value")).await.unwrap();
        client.put(&put("large", large.clone())).await.unwrap();
        assert_eq!(client.get(&get("small")).await.unwrap().content[0].value, "value");
        assert_eq!(client.get(&get("large")).await.unwrap().content[0].value, large);
        let delete = RpbDelReq { bucket: "b".into(), key: "large".into(), ..RpbDelReq::default() };
        client.delete(&delete).await.unwrap();
        assert_eq!(client.get(&get("large")).await.unwrap(), RpbGetResp::default());
        fixture
    });
}

#[test]
fn listings_end_and_the_connection_goes_on() {
    with_listener(|fixture| async move {
        let mut client = fixture.client().await;
        for key in ["a", "b", "c"] {
            client.put(&put(key, "")).await.unwrap();
        }
        let list =
            |bucket: &'static str| RpbListKeysReq { bucket: bucket.into(), ..RpbListKeysReq::default() };
        assert_eq!(client.list_keys(&list("b")).await.unwrap().collect().await.unwrap(), ["a", "b", "c"]);
        let broken = client.list_keys(&list("broken")).await.unwrap().collect().await;
        assert!(matches!(broken, Err(ConnectionError::Server(text)) if text == "timeout"));
        for stream in [None, Some(false), Some(true)] {
            let list = RpbListBucketsReq { stream, ..RpbListBucketsReq::default() };
            assert_eq!(client.list_buckets(&list).await.unwrap().collect().await.unwrap(), ["one", "two"]);
        }
        fixture
    });
}

#[test]
fn listings_have_the_frames_that_clients_expect() {
    let buckets = |names: &[&'static str], done| {
        let buckets = names.iter().map(|&name| name.into()).collect();
        frame(&RpbListBucketsResp { buckets, done })
    };
    with_listener(|fixture| async move {
        let plain = fixture.converse(&frame(&RpbListBucketsReq::default())).await;
        assert_eq!(plain, buckets(&["one", "two"], None), "one frame, without done");
        let stream = RpbListBucketsReq { stream: Some(true), ..RpbListBucketsReq::default() };
        let streamed = fixture.converse(&frame(&stream)).await;
        let expected = [buckets(&["one"], None), buckets(&["two"], None), buckets(&[], Some(true))].concat();
        assert_eq!(streamed, expected, "no empty frame before the last");
        fixture
    });
}

#[test]
fn requests_in_one_piece_are_answered_in_order() {
    let expected = [
        frame(&RpbPutResp::default()),
        frame(&RpbGetResp { content: vec![put("k", "v").content], ..RpbGetResp::default() }),
        vec![0, 0, 0, 1, 2],
    ];
    with_listener(|fixture| async move {
        let requests = [frame(&put("k", "v")), frame(&get("k")), vec![0, 0, 0, 1, 1]].concat();
        assert_eq!(fixture.converse(&requests).await, expected.concat());
        fixture
    });
}

#[test]
fn a_request_arrives_however_it_is_cut() {
    with_listener(|fixture| async move {
        let mut stream = fixture.stream().await;
        stream.set_nodelay(true).unwrap();
        for byte in frame(&put("k", "v")) {
            stream.write_all(&[byte]).await.unwrap();
            tokio::task::yield_now().await;
        }
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, [0, 0, 0, 1, 12]);
        fixture
    });
}

#[test]
fn a_request_that_cannot_be_served_leaves_the_connection_usable() {
    let refusals: [(&[u8], &str); 6] = [
        (&[0, 0, 0, 1, 35], "Unknown message code: 35"),
        (&[0, 0, 0, 2, 200, 7], "Unknown message code: 200"),
        (b"\0\0\0\x15\x17\x0A\0\x12\x10application/json", "Operation '{riak_kv,map_reduce}' is not enabled"),
        (&[0, 0, 0, 1, 12], "Unknown message code: 12"),
        (&[0, 0, 0, 1, 255], "Security not enabled; STARTTLS not allowed."),
        (&[0, 0, 0, 6, 9, 0x0A, 1, b'b', 0x12, 0], "Key cannot be zero-length"),
    ];
    with_listener(|fixture| async move {
        for (request, text) in refusals {
            let answer = fixture.converse(&[request, &[0, 0, 0, 1, 1]].concat()).await;
            let (error, pong) = answer.split_at(answer.len() - 5);
            assert_eq!((error_of(error), pong), (text.to_owned(), &[0, 0, 0, 1, 2][..]));
        }
        fixture
    });
}

#[test]
fn bytes_that_do_not_decode_end_the_connection() {
    let limits = PbLimits { frame_bytes_max: 1000, ..PbLimits::default() };
    let broken: [(&[u8], &str); 5] = [
        (&[0, 0, 0, 0], "no frame: a frame without a message code"),
        (&[0, 0, 4, 0, 11], "no frame: a frame of 1024 bytes, where 1000 are allowed"),
        (b"GET / HTTP/1.1\r\n\r\n", "no frame: a frame of 1195725856 bytes, where 1000 are allowed"),
        (&[0, 0, 0, 1, 11], "no message: RpbPutReq without its required field 1"),
        (&[0, 0, 0, 2, 9, 0xFF], "no message: malformed RpbGetReq"),
    ];
    with_limits(limits, |fixture| async move {
        for (bytes, reason) in broken {
            let answer = fixture.converse(bytes).await;
            let text = error_of(&answer);
            assert!(text.starts_with(&format!("Error processing incoming message: {reason}")), "{text}");
        }
        fixture
    });
}

/// Clients write all of a request before they read.
#[test]
fn who_sends_too_much_is_told_so_when_all_is_sent() {
    let limits = PbLimits { frame_bytes_max: 1000, connections_max: 1, ..PbLimits::default() };
    with_limits(limits, |fixture| async move {
        let oversized = frame(&put("k", vec![7; 32 << 20]));
        let mut stream = fixture.stream().await;
        stream.write_all(&oversized).await.expect("the listener takes all of it");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.expect("no reset");
        assert!(error_of(&answer).contains("where 1000 are allowed"), "{}", error_of(&answer));

        let mut one_too_many = fixture.stream().await;
        one_too_many.write_all(&oversized).await.expect("the listener takes all of it");
        answer.clear();
        one_too_many.read_to_end(&mut answer).await.expect("no reset");
        assert_eq!(error_of(&answer), "too many connections", "the first one is open still");
        drop(stream);
        fixture
    });
}

#[test]
fn a_client_id_is_the_connections_own() {
    let of = |client_id: &'static [u8]| Bytes::from_static(client_id);
    with_listener(|fixture| async move {
        let set = frame(&RpbSetClientIdReq { client_id: of(b"a long client id") });
        let ask = [0, 0, 0, 1, 3];
        let expected = [
            frame(&RpbGetClientIdResp { client_id: of(&[0; 4]) }),
            vec![0, 0, 0, 1, 6],
            frame(&RpbGetClientIdResp { client_id: of(b"a long client id") }),
        ];
        assert_eq!(fixture.converse(&[&ask[..], &set, &ask].concat()).await, expected.concat());
        let oversized = RpbSetClientIdReq { client_id: vec![0; 2000].into() };
        assert_eq!(
            error_of(&fixture.converse(&frame(&oversized)).await),
            "a client id has at most 1024 bytes"
        );
        fixture
    });
}

#[test]
fn properties_are_those_of_the_bucket_or_of_the_type() {
    with_listener(|fixture| async move {
        let mut client = fixture.client().await;
        let plain = RpbGetBucketReq { bucket: "b".into(), r#type: None };
        assert_eq!(client.bucket_props(&plain).await.unwrap().n_val, Some(3));
        let typed = RpbGetBucketReq { bucket: "b".into(), r#type: Some("t".into()) };
        let refused = client.bucket_props(&typed).await;
        assert!(matches!(refused, Err(ConnectionError::Server(text)) if text == "No bucket-type named 't'"));
        let of_type = fixture.converse(&frame(&RpbGetBucketTypeReq { r#type: "t".into() })).await;
        let props = RpbBucketProps { allow_mult: Some(true), ..RpbBucketProps::default() };
        assert_eq!(of_type, frame(&RpbGetBucketResp { props }));
        fixture
    });
}

#[test]
fn one_connection_too_many_is_told_so() {
    with_limits(PbLimits { connections_max: 1, ..PbLimits::default() }, |fixture| async move {
        let mut first = fixture.client().await;
        first.ping().await.unwrap();
        let mut answer = Vec::new();
        fixture.stream().await.read_to_end(&mut answer).await.unwrap();
        assert_eq!(error_of(&answer), "too many connections");
        first.ping().await.expect("the first one is served on");
        drop(first);
        // The permit is free once the listener has seen the first connection close.
        while fixture.client().await.ping().await.is_err() {}
        fixture
    });
}

#[test]
fn a_stopped_listener_finishes_what_it_has_begun() {
    with_listener(|fixture| async move {
        let (mut idle, mut busy) = (fixture.client().await, fixture.client().await);
        idle.ping().await.unwrap();
        let request = get("held");
        let answer = busy.get(&request);
        let rest = async {
            fixture.gate.arrived.notified().await;
            fixture.stop.send_replace(true);
            // A request that is already on its way is still served.
            let error = idle.ping().await.and(idle.ping().await).unwrap_err();
            assert!(
                matches!(
                    error,
                    ConnectionError::Closed | ConnectionError::Io(_) | ConnectionError::OutOfStep
                ),
                "idle ones are closed"
            );
            fixture.gate.go.notify_one();
        };
        let (answer, ()) = tokio::join!(answer, rest);
        assert_eq!(answer.unwrap(), RpbGetResp::default());
        fixture
    });
}

#[test]
fn a_request_that_never_ends_is_cut() {
    with_limits(
        PbLimits { transfer: Duration::from_millis(1), ..PbLimits::default() },
        |fixture| async move {
            let mut stream = fixture.stream().await;
            stream.write_all(&[0, 0, 0, 9, 1]).await.unwrap();
            let mut nothing = Vec::new();
            assert_eq!(stream.read_to_end(&mut nothing).await.unwrap(), 0);
            fixture
        },
    );
}

#[test]
fn a_large_request_is_refused_until_another_frees_the_memory() {
    let value_bytes = 1 << 20;
    let limits = PbLimits {
        frame_bytes_max: value_bytes + 1000,
        frames_bytes_max: value_bytes + 1000,
        transfer: Duration::from_secs(1),
        ..PbLimits::default()
    };
    with_limits(limits, |fixture| async move {
        // A request keeps its reservation until it is answered.
        let held = RpbGetReq { if_modified: Some(vec![1; value_bytes].into()), ..get("held") };
        let large = put("large", vec![1; value_bytes]);
        let mut first = fixture.client().await;
        let mut second = fixture.client().await;

        let (answer, ()) = tokio::join!(first.get(&held), async {
            fixture.gate.arrived.notified().await;
            let refused = second.put(&large).await;
            assert!(
                matches!(&refused, Err(ConnectionError::Server(text)) if text == "overload"),
                "{refused:?}"
            );

            second.put(&put("small", "1")).await.unwrap();
            fixture.gate.go.notify_one();
        });

        answer.unwrap();
        second.put(&large).await.unwrap();
        fixture
    });
}

/// The value is far larger than the socket buffers.
#[test]
fn answers_that_slow_clients_leave_unread_take_bounded_memory() {
    let value_bytes = 24 << 20;
    let limits = PbLimits {
        frame_bytes_max: value_bytes + 1000,
        frames_bytes_max: 2 * value_bytes + 10_000,
        ..PbLimits::default()
    };
    with_limits(limits, |fixture| async move {
        let mut client = fixture.client().await;
        client.put(&put("large", vec![1; value_bytes])).await.unwrap();
        let mut slow = Vec::new();
        for _ in 0..2 {
            let mut stream = fixture.stream().await;
            stream.write_all(&frame(&get("large"))).await.unwrap();
            // Once the response has begun, it holds its reservation.
            stream.readable().await.unwrap();
            slow.push(stream);
        }
        let refused = client.get(&get("large")).await;
        assert!(matches!(refused, Err(ConnectionError::Server(text)) if text == "overload"));
        client.ping().await.unwrap();
        drop(slow);
        while client.get(&get("large")).await.is_err() {}
        fixture
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn hostile_bytes_harm_no_one_else(bytes in prop::collection::vec(any::<u8>(), 0..300), code: u8) {
        with_limits(PbLimits { frame_bytes_max: 200, ..PbLimits::default() }, |fixture| async move {
            let mut bystander = fixture.client().await;
            fixture.converse(&bytes).await;
            let len = u32::try_from(bytes.len() + 1).unwrap();
            fixture.converse(&[&len.to_be_bytes()[..], &[code], &bytes].concat()).await;
            bystander.ping().await.expect("the bystander is served");
            fixture
        });
    }
}

#[test]
fn clients_know_which_refusals_are_final() {
    let is_final = |text: &str| ConnectionError::Server(text.to_owned()).is_final();
    let frame = "no frame: a frame of 9 bytes, where 7 are allowed".to_owned();
    let last: [String; 15] = [
        RiakError::NoDataBucketType(b"t".to_vec()).to_string(),
        RiakError::NoElement(b"x".to_vec()).to_string(),
        RiakError::TooManySiblings.to_string(),
        RiakError::TooLarge.to_string(),
        RiakError::no_type().to_string(),
        RiakError::NoBucketType(b"t".to_vec()).to_string(),
        RiakError::InvalidBucketType(b"t".to_vec()).to_string(),
        RiakError::NValViolation { n_val: 3 }.to_string(),
        RiakError::EmptyBucket.to_string(),
        RiakError::EmptyKey.to_string(),
        RiakError::Unprocessable(frame).to_string(),
        RiakError::UnknownCode(7).to_string(),
        RiakError::NotSupported(Code::RpbMapRedReq).to_string(),
        NameError::TooLong { len: 9, max: 7 }.to_string(),
        BadContext.to_string(),
    ];
    for text in last {
        assert!(is_final(&text), "{text}");
    }
    let unsatisfied = RiakError::Unsatisfied { which: QuorumName::W, need: 2, got: 1 };
    for error in [RiakError::Timeout, RiakError::Overload, RiakError::AllNodesDown, unsatisfied] {
        assert!(!is_final(&error.to_string()), "{error}");
    }
}
