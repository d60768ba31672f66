//! What clients see of a node's start and stop.

use crate::harness::{Dev, Http, Node, Running, eventually, free_ports, rondel, start};
use nix::sys::signal::Signal;
use rondel_client::{Client, Options};
use std::{
    fs,
    io::ErrorKind,
    net::{TcpListener, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

#[test]
fn a_starting_node_keeps_its_client_ports_but_refuses_connections() {
    let folder = tempfile::tempdir().unwrap();
    let founder = Node::start(&folder.path().join("founder"), &["--founders", "2"]);
    let token = fs::read_to_string(folder.path().join("founder/join-token")).unwrap();
    // Nobody admits the next node, so its start never ends.
    founder.into_process().ended_by(Signal::SIGTERM).ok();

    let first = free_ports(3);
    let [admin, pb, http] = [0, 1, 2].map(|offset| format!("127.0.0.1:{}", first + offset));
    let flags = ["--join", token.trim(), "--admin", &admin, "--pb", &pb, "--http", &http];
    let _joining = Running::spawn(&mut start(&folder.path().join("joining"), &flags));
    eventually("an admin listener", || TcpStream::connect(&admin).ok());
    assert_eq!(Http::connect(&admin).get("/health").status, 503);

    for address in [&pb, &http] {
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
    }
    let mut rival = start(&folder.path().join("rival"), &["--http", &http]);
    Running::spawn(&mut rival).ended().fails(1, &["listen.http"]);
}

#[test]
fn a_stopping_node_fails_its_health_check_and_finishes_its_requests() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(folder.path(), &[]);
    node.serves();
    let mut upload = Http::connect(node.http());
    upload.send(b"PUT /buckets/b/keys/k HTTP/1.1\r\nHost: node\r\nContent-Type: text/plain\r\n");
    upload.send(b"Content-Length: 1\r\nExpect: 100-continue\r\n\r\n");
    assert_eq!(upload.answer(false).status, 100);

    node.process().signal(Signal::SIGTERM);
    eventually("a closed port", || TcpStream::connect(node.http()).err());
    let health = Http::connect(node.admin()).get("/health");
    assert!(health.status == 503 && health.text().contains("it is stopping"), "{health:?}");

    upload.send(b"v");
    assert_eq!(upload.answer(false).status, 204);
    node.into_process().ended().ok();
}

#[test]
fn the_rust_client_loses_no_increment_when_a_node_stops() {
    let dev = Dev::start(3);
    let admin = dev.address("node1", "admin");
    rondel(["bucket-type", "create", "counters", "datatype=counter", "--activate", "--admin", &admin]).ok();
    dev.members(&["may-stop", "node1", "--wait"]).ok();

    // All requests share one connection, so some always wait in it.
    let options = Options { connections: 1, spread: false, ..Options::default() };
    let client = Client::with_login(["node1", "node2"].map(|name| dev.address(name, "pb")), options, None);
    let counter = client.typed_bucket("counters", "visits").counter("all");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let has_stopped = AtomicBool::new(false);
    let count = || {
        let mut added = 0;
        while !has_stopped.load(Ordering::Relaxed) {
            runtime.block_on(counter.add(1)).unwrap();
            added += 1;
        }
        added
    };

    let added: i64 = thread::scope(|scope| {
        let counting = [(); 4].map(|()| scope.spawn(count));
        eventually("some increments", || runtime.block_on(counter.get()).ok().filter(|count| *count > 20));
        let stopped = dev.steer("stop", "node1");
        has_stopped.store(true, Ordering::Relaxed);
        stopped.ok();
        counting.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(runtime.block_on(counter.get()).unwrap(), added);
}
