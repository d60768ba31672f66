//! Security under load: it is enabled while clients run, unauthenticated clients are refused, and the node's
//! certificate is replaced. Authenticated clients are unaffected.

use crate::harness::{Authority, Dev, Http, Node, PATIENCE, begin_tls, eventually, member, rondel};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::BytesMut;
use rondel_client::{Bucket, Client, Context, Login, Options, RetryPolicy, messages::RpbAuthReq};
use rondel_proto::riak::pbc;
use serde_json::Value;
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread::{self, Scope, ScopedJoinHandle},
};

/// A test goes on when a program has written and read so many values.
const VALUES: usize = 100;
/// The frame that starts TLS, which is both the request and the response.
const START_TLS: [u8; 5] = [0, 0, 0, 1, 255];
/// A frame that asks for the server's version.
const SERVER_INFO: [u8; 5] = [0, 0, 0, 1, 7];
/// Concurrent TLS handshakes of unauthenticated clients.
const HANDSHAKES: usize = 300;
/// Abandoned handshakes per listener.
const HALF_HANDSHAKES: usize = 100;
/// Wrong passwords that one connection over HTTP brings, each for another user.
const GUESSES: usize = 100;
/// The node's memory budget for all unauthenticated clients, and for each password check in progress.
const STRANGERS_BYTES_MAX: f64 = 100e6;
const PASSWORD_BYTES: f64 = 20e6;

#[test]
fn programs_with_their_grants_notice_nothing_when_security_is_turned_on_and_closed() {
    let dev = Dev::start(3);
    let hosts = ["node1", "node2", "node3"].map(|name| dev.address(name, "pb"));
    let (http, admin) = (dev.address("node2", "http"), dev.address("node1", "admin"));
    let (authority, ann) = add_ann(&admin);

    let written = thread::scope(|scope| {
        let over_http = Program::start(scope, "http", over_http(&http, &authority));
        let without_login = Program::start(scope, "guest", over_pb(&hosts, None));
        go_on([&over_http, &without_login], VALUES);
        security(&admin, "enable");
        let with_login = Program::start(scope, "ann", over_pb(&hosts, Some(&ann)));
        go_on([&over_http, &without_login, &with_login], VALUES);
        let written_without_login = without_login.end();
        security(&admin, "close --anyway");
        go_on([&over_http, &with_login], VALUES);
        let written =
            [("guest", written_without_login), ("http", over_http.end()), ("ann", with_login.end())];
        // As an upgrade does it, node by node: a client goes to another.
        let client = carts(&hosts, Some(&ann), Options::default().persistence);
        let meanwhile = Program::start(scope, "meanwhile", write_and_read(client));
        for name in ["node1", "node2", "node3"] {
            dev.steer("stop", name).ok();
            go_on([&meanwhile], VALUES);
            dev.steer("start", name).ok();
            let is_back = |status: &Value| member(status, name)["behind"] == false;
            eventually("a node that is back", || is_back(&dev.status_of(name)).then_some(()));
            go_on([&meanwhile], VALUES);
        }
        let [guest, http, ann] = written;
        [guest, http, ann, ("meanwhile", meanwhile.end())]
    });

    let runtime = runtime();
    let (carts, carts_of_guests) = (carts(&hosts, Some(&ann), ONCE), carts(&hosts, None, ONCE));
    for (program, written) in written {
        for number in 0..written {
            let key = format!("{program}-{number}");
            let found = runtime.block_on(carts.get(&key)).unwrap().unwrap();
            assert_eq!((found.values.len(), found.value().text()), (1, Some(&*key)));
        }
    }
    let refused = runtime.block_on(carts_of_guests.get("ann-0")).unwrap_err().to_string();
    assert!(refused.contains("Security is enabled"), "{refused}");
    assert_eq!(Http::secure(&http, &authority).get("/buckets/carts/keys/ann-0").status, 401);
}

#[test]
fn whoever_has_a_login_is_served_whatever_strangers_try() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    let (authority, ann) = add_ann(node.admin());
    // This test reads metrics.
    security(node.admin(), "grant rondel.view on any to guest");
    security(node.admin(), "enable --closed");
    let (pb, http, authority) = ([node.pb().to_owned()], node.http(), &*authority);
    let resident = || node.gauge("process_resident_memory_bytes");

    thread::scope(|scope| {
        let programs = [
            Program::start(scope, "http", over_http(http, authority)),
            Program::start(scope, "ann", over_pb(&pb, Some(&ann))),
        ];
        go_on(programs.each_ref(), VALUES);
        let before = resident();

        let half: Vec<TcpStream> =
            (0..HALF_HANDSHAKES).flat_map(|_| half_handshakes(&pb[0], http, authority)).collect();
        let strangers = [
            Program::start(scope, "guesses over HTTP", |_| guess_over_http(http, authority)),
            Program::start(scope, "guesses over Protocol Buffers", |_| guess_over_pb(&pb[0], authority)),
            Program::start(scope, "plain text", |_| speak_plainly(&pb[0])),
            Program::start(scope, "handshakes", |_| begin_at_once(http, authority)),
        ];
        go_on(strangers.each_ref(), 1);
        go_on(programs.each_ref(), VALUES);
        go_on(strangers.each_ref(), 1);
        let passwords_at_once = thread::available_parallelism().unwrap().get() as f64;
        let (grown, allowed) =
            (resident() - before, STRANGERS_BYTES_MAX + passwords_at_once * PASSWORD_BYTES);
        assert!(grown < allowed, "{grown} bytes more than before, where {allowed} are allowed");
        // Repeated authentication failures must not flood the log either.
        go_on([&strangers[2]], VALUES);
        let told = node.log().matches("could not begin TLS").count();
        assert!((1..VALUES).contains(&told), "told {told} times");
        for stranger in strangers {
            stranger.end();
        }
        for mut stranger in half {
            // However the node hangs up.
            let _ = stranger.read_to_end(&mut Vec::new());
        }
        go_on(programs.each_ref(), 1);
        for program in programs {
            program.end();
        }
    });
}

#[test]
fn a_new_certificate_is_taken_while_the_node_serves_and_one_without_its_key_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let [old, new] = ["old", "new"].map(|name| {
        let authority = Authority::new(name);
        authority.issue("127.0.0.1", &at(name));
        authority.pem()
    });
    let replace = |kind: &str, by: &str| fs::copy(at(&format!("{by}.{kind}")), at(&format!("node.{kind}")));
    replace("crt", "old").and(replace("key", "old")).unwrap();
    let tls = ["crt", "key"].map(|kind| at(&format!("node.{kind}")));
    let tls = [format!("tls.cert={}", tls[0]), format!("tls.key={}", tls[1])];
    let node = Node::start(&folder.path().join("data"), &["--set", &tls[0], "--set", &tls[1]]);
    node.serves();
    let knows = |authority: &str| {
        let mut stream = begin_tls(TcpStream::connect(node.http()).unwrap(), authority);
        stream.conn.complete_io(&mut stream.sock).is_ok()
    };
    let mut open = Http::secure(node.http(), &old);
    assert_eq!(open.get("/ping").status, 200);
    assert!(knows(&old) && !knows(&new));

    replace("crt", "new").unwrap();
    eventually("a certificate that is not taken", || {
        node.log().contains("the private key does not match the first certificate").then_some(())
    });
    assert!(knows(&old) && !knows(&new));
    replace("key", "new").unwrap();
    eventually("the new certificate", || knows(&new).then_some(()));
    assert!(!knows(&old));
    assert_eq!(open.get("/ping").status, 200, "who is connected notices nothing");
}

/// Writes and reads one value after the other, until it is told to end, or does something else again and again.
struct Program<'scope> {
    thread: ScopedJoinHandle<'scope, ()>,
    told: Arc<Told>,
}

#[derive(Default)]
struct Told {
    done: AtomicUsize,
    ends: AtomicBool,
}

impl<'scope> Program<'scope> {
    /// `work` gets a key that is new each time, which begins with the program's `name`.
    fn start(
        scope: &'scope Scope<'scope, '_>,
        name: &'static str,
        mut work: impl FnMut(&str) + Send + 'scope,
    ) -> Self {
        let told = Arc::<Told>::default();
        let thread = scope.spawn({
            let told = Arc::clone(&told);
            move || {
                while !told.ends.load(Relaxed) {
                    work(&format!("{name}-{}", told.done.load(Relaxed)));
                    told.done.fetch_add(1, Relaxed);
                }
            }
        });
        Self { thread, told }
    }

    /// Ends it, and says how often it has done its work.
    #[track_caller]
    fn end(self) -> usize {
        self.told.ends.store(true, Relaxed);
        eventually("the end of a program", || self.thread.is_finished().then_some(()));
        self.told.done.load(Relaxed)
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        // A test that fails would wait for it.
        self.told.ends.store(true, Relaxed);
    }
}

/// Waits until each of these has done its work so many times more.
#[track_caller]
fn go_on<const N: usize>(programs: [&Program<'_>; N], times: usize) {
    for Program { thread, told } in programs {
        let wanted = told.done.load(Relaxed) + times;
        eventually("a program that goes on", || {
            assert!(!thread.is_finished(), "it has failed");
            (told.done.load(Relaxed) >= wanted).then_some(())
        });
    }
}

fn security(admin: &str, words: &str) -> String {
    rondel(["security"].into_iter().chain(words.split(' ')).chain(["--admin", admin])).ok()
}

/// A user who may read and write carts: the certificate by which she knows the nodes, and her login.
fn add_ann(admin: &str) -> (String, Login) {
    security(admin, "add-user ann password=rosebud");
    security(admin, "grant riak_kv.get,riak_kv.put on default carts to ann");
    let authority = security(admin, "ca");
    let login = Login::by_password("ann", "rosebud", authority.as_bytes()).unwrap();
    (authority, login)
}

fn basic(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Tries nothing twice.
const ONCE: RetryPolicy = RetryPolicy { attempts: 1, despite_refusals: false };

/// The bucket.
fn carts(hosts: &[String], login: Option<&Login>, persistence: RetryPolicy) -> Bucket {
    let options = Options { timeout: PATIENCE, persistence, ..Options::default() };
    Client::with_login(hosts, options, login).bucket("carts")
}

/// Writes a value and reads it, in turn with each of these nodes.
fn over_pb(hosts: &[String], login: Option<&Login>) -> impl FnMut(&str) + Send + use<> {
    write_and_read(carts(hosts, login, ONCE))
}

fn write_and_read(carts: Bucket) -> impl FnMut(&str) + Send + use<> {
    let runtime = runtime();
    move |key| {
        runtime.block_on(async {
            carts.put(key, key.to_owned(), &Context::default()).await.unwrap();
            assert_eq!(carts.get(key).await.unwrap().unwrap().value().text(), Some(key));
        });
    }
}

/// The same over HTTP, with a login that counts once there is security.
fn over_http(address: &str, authority: &str) -> impl FnMut(&str) + Send + use<> {
    let (mut http, login) = (Http::secure(address, authority), basic("ann", "rosebud"));
    move |key| {
        let path = format!("/buckets/carts/keys/{key}");
        assert_eq!(http.put(&path, &[&login], key).status, 204);
        assert_eq!(http.ask("GET", &path, &[&login], b"").text(), key);
    }
}

/// The first half of what a client says for TLS, to each listener.
fn half_handshakes(pb: &str, http: &str, authority: &str) -> [TcpStream; 2] {
    [wish_for_tls(pb), Http::connect(http).into_stream()].map(|stream| {
        let (mut stream, mut hello) = (begin_tls(stream, authority), Vec::new());
        stream.conn.write_tls(&mut hello).unwrap();
        stream.sock.write_all(&hello[..hello.len() / 2]).unwrap();
        stream.sock
    })
}

/// A connection over Protocol Buffers on which TLS is due.
fn wish_for_tls(pb: &str) -> TcpStream {
    let mut stream = Http::connect(pb).into_stream();
    let mut answer = [0; START_TLS.len()];
    stream.write_all(&START_TLS).and_then(|()| stream.read_exact(&mut answer)).unwrap();
    assert_eq!(answer, START_TLS);
    stream
}

/// Many users, and ann among them.
fn guess_over_http(address: &str, authority: &str) {
    let names = (1..GUESSES).map(|number| format!("user{number}")).chain(["ann".to_owned()]);
    let guess = |name: String| {
        format!("GET /buckets/carts/keys/k HTTP/1.1\r\nHost: n\r\n{}\r\n\r\n", basic(&name, "wrong"))
    };
    Http::secure(address, authority).send(names.map(guess).collect::<String>().as_bytes());
}

fn guess_over_pb(address: &str, authority: &str) {
    let mut guesses = BytesMut::new();
    for password in ["one", "two", "three"] {
        pbc::put(&mut guesses, &RpbAuthReq { user: "ann".into(), password: password.into() }).unwrap();
    }
    // The node may be tired of it.
    let _ = begin_tls(wish_for_tls(address), authority).write_all(&guesses);
}

/// Plain text after a request for TLS gets no response, except perhaps a TLS alert.
fn speak_plainly(pb: &str) {
    let (mut stream, mut said) = (wish_for_tls(pb), Vec::new());
    let _ = stream.write_all(&SERVER_INFO).and_then(|()| stream.read_to_end(&mut said));
    assert!(said.len() < 10, "{said:?}");
}

fn begin_at_once(address: &str, authority: &str) {
    let mut strangers: Vec<_> =
        (0..HANDSHAKES).map(|_| begin_tls(Http::connect(address).into_stream(), authority)).collect();
    for stranger in &mut strangers {
        stranger.conn.write_tls(&mut stranger.sock).unwrap();
    }
    for stranger in &mut strangers {
        // The node may have waited long enough.
        let _ = stranger.conn.complete_io(&mut stranger.sock);
    }
}
