//! Ten thousand concurrent clients, some of which misbehave.

use crate::harness::{Client, Http, Node, eventually, skipped};
use bytes::BytesMut;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rondel_proto::riak::{
    messages::{RpbGetReq, RpbGetResp},
    pbc,
};
use std::{
    io::Write as _,
    net::{Shutdown, TcpStream},
};

/// Of each listener.
const CLIENTS: usize = 5_000;
/// What the node keeps for itself before it counts its places: a quarter of all descriptors.
const OWN_FILES: usize = 2 * CLIENTS / 3;
/// Clients that request a large object and never read it. Half of them also close their sending side.
const SLOW: usize = 20;
const LARGE_BYTES: usize = 4 << 20;
/// What a client may cost the node, with all that it may ask for at its leisure.
const CLIENT_BYTES_MAX: usize = 64 << 10;

#[test]
fn ten_thousand_clients_leave_the_node_to_others() {
    let files = u64::try_from(3 * CLIENTS).unwrap();
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    if hard < files {
        skipped("RONDEL_TEST_CROWD", &format!("this process may open {hard} files, and needs {files}"));
        return;
    }
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let node = Node::with_files(&folder.path().join("data"), 2 * CLIENTS + OWN_FILES);
    node.serves();
    let (mut http, mut pb) = (Http::connect(node.http()), Client::connect(node.pb()));
    assert_eq!(http.put("/buckets/b/keys/large", &[], &"x".repeat(LARGE_BYTES)).status, 204);
    assert_eq!(http.put("/buckets/b/keys/k", &[], "v").status, 204);
    let resident = || node.gauge("process_resident_memory_bytes");
    let before = resident();

    let get = |key: &'static str| RpbGetReq { bucket: "b".into(), key: key.into(), ..RpbGetReq::default() };
    let mut large = BytesMut::new();
    pbc::put(&mut large, &get("large")).unwrap();
    let crowds = [
        (node.http(), &b"GET /buckets/b/keys/large HTTP/1.1\r\nHost: n\r\n\r\n"[..]),
        (node.pb(), &large[..]),
    ];
    let mut crowd = Vec::new();
    for (address, request) in crowds {
        for number in 1..CLIENTS {
            let mut stream = TcpStream::connect(address).unwrap();
            match number {
                ..=SLOW => stream.write_all(request).unwrap(),
                // A request that never ends.
                number if number % 2 == 0 => stream.write_all(&request[..request.len() / 2]).unwrap(),
                _ => {}
            }
            if number <= SLOW / 2 {
                stream.shutdown(Shutdown::Write).unwrap();
            }
            crowd.push(stream);
        }
    }
    eventually("a node with ten thousand clients", || {
        let open = ["rondel_cli_pb_connections", "rondel_cli_http_connections"].map(|name| node.gauge(name));
        // Slow clients time out.
        (open[0] + open[1] >= (2 * (CLIENTS - SLOW)) as f64).then_some(())
    });

    // Existing clients are still served …
    assert_eq!(http.put("/buckets/b/keys/k", &[], "w").status, 204);
    assert_eq!(http.get("/buckets/b/keys/k").status, 300, "two values");
    assert_eq!(pb.get(&get("k")).content.len(), 2);
    // … and clients over the limit are refused.
    let late = eventually("a client without a place", || {
        let mut late = Http::connect(node.http());
        let answer = late.get("/ping");
        crowd.extend((answer.status == 200).then(|| late.into_stream()));
        (answer.status != 200).then_some(answer)
    });
    assert_eq!((late.status, late.text()), (503, "too many connections\n".into()));
    let late = eventually("a client without a place", || {
        let mut late = Client::connect(node.pb());
        let answer = late.ask::<_, RpbGetResp>(&get("k"));
        crowd.extend(answer.is_ok().then(|| late.into_stream()));
        answer.err()
    });
    assert_eq!(late, "too many connections");
    let grown = resident() - before;
    let allowed = (2 * (CLIENTS * CLIENT_BYTES_MAX + SLOW * LARGE_BYTES)) as f64;
    assert!(grown < allowed, "{grown} bytes more than before, where {allowed} are allowed");

    drop(crowd);
    eventually("a place for a new client", || {
        (Http::connect(node.http()).get("/ping").status == 200).then_some(())
    });
    assert_eq!(node.status()["node"]["store"]["state"], "ok");
}
