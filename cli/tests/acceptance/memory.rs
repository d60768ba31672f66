//! No operation of any API takes a node beyond its memory, however many clients send it for large values.

#![cfg(target_os = "linux")]

use crate::{
    harness::{Client, Dev, Http, eventually},
    operation_table::{Clients, ROWS, VALUE},
    s3::admin,
};
use bytes::BytesMut;
use rondel_proto::riak::messages::{RpbCSBucketReq, RpbContent, RpbGetReq, RpbPutReq, RpbPutResp};
use rondel_proto::riak::pbc;
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    thread,
};

const MEMORY_MIB: u64 = 512;
/// Three copies of the value for each client exceed the memory.
const VALUE_BYTES: usize = 4_000_000;
const CLIENTS: usize = 64;
/// Parts of the errors of a busy node, and of requests that race for one key.
const REFUSALS: [&str; 8] =
    ["503: ", "overload", "try again", "timeout", "Throttling", "not found", "conflict", "Conflict"];

#[test]
fn every_operation_on_large_values_stays_within_the_memory_of_the_node() {
    let memory = format!("node.memory_bytes={MEMORY_MIB}MiB");
    let dev = Dev::with_flags(1, &["--s3", "--dynamodb"], &[&memory], Vec::new());
    let pid = dev.pid("node1").unwrap();
    let clients = Clients::prepare(&dev, VALUE_BYTES);

    let mut excesses = Vec::new();
    let mut unexpected = BTreeSet::new();
    for (name, _, request) in ROWS.iter().filter(|row| row.1 == VALUE) {
        clients.store_values(name);

        reset_peak(pid);
        let outcomes: Vec<_> = thread::scope(|scope| {
            let running: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| request(&clients))).collect();
            running.into_iter().map(|client| client.join().unwrap()).collect()
        });
        let peak_mib = anonymous_peak_mib(pid);

        assert!(outcomes.iter().any(Result::is_ok), "{name}: {:.300}", outcomes[0].as_ref().unwrap_err());
        let errors = outcomes.into_iter().filter_map(Result::err);
        let failures = errors.filter(|error| !REFUSALS.iter().any(|refusal| error.contains(refusal)));
        unexpected.extend(failures.map(|error| format!("{name}: {error:.200}")));
        excesses.extend((peak_mib > MEMORY_MIB).then_some((name, peak_mib)));
    }
    assert!(excesses.is_empty(), "these operations have taken too many MiB: {excesses:?}");
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}

#[test]
fn a_large_value_is_held_twice_and_in_a_consistent_write_three_times() {
    const VALUE_MIB: u64 = 40;
    const PATH: &str = "/buckets/b/keys/http";

    let dev = Dev::with(1, &["node.memory_bytes=1536MiB"]);
    let pid = dev.pid("node1").unwrap();
    let mut http = Http::connect(&dev.address("node1", "http"));
    let mut pb = Client::connect(&dev.address("node1", "pb"));
    let value = "x".repeat(usize::try_from(VALUE_MIB << 20).unwrap());

    let check_copies = |name: &str, copies: u64, request: &mut dyn FnMut()| {
        reset_peak(pid);
        let before_mib = anonymous_peak_mib(pid);
        request();
        let taken_mib = anonymous_peak_mib(pid).saturating_sub(before_mib);
        assert!(taken_mib <= VALUE_MIB * copies + VALUE_MIB / 2, "{name} has taken {taken_mib} MiB");

        // The next request must not hide its copies in the memory that this one has freed.
        eventually("the node has released the value", || {
            reset_peak(pid);
            (anonymous_peak_mib(pid) < before_mib + VALUE_MIB / 2).then_some(())
        });
    };

    let check = |name: &str, request: &mut dyn FnMut()| check_copies(name, 2, request);

    check("an HTTP put", &mut || assert_eq!(http.put(PATH, &[], &value).status, 204));
    check("an HTTP get", &mut || assert!(http.get(PATH).text() == value));
    check("a head", &mut || {
        assert_eq!(http.ask("HEAD", PATH, &[], b"").header("content-length"), value.len().to_string());
    });
    check("a touch", &mut || {
        let json = ["content-type: application/json"];
        let answer = http.ask("POST", "/buckets/b/batch/touch?ttl=600", &json, br#"{"keys": ["http"]}"#);
        assert!(answer.text().contains("204"), "{}", answer.text());
    });

    check("a batch get", &mut || {
        let json = ["content-type: application/json"];
        assert!(
            http.ask("POST", "/buckets/b/batch/get", &json, br#"{"keys": ["http"]}"#).text().contains(&value)
        );
    });

    let content = RpbContent { value: value.clone().into(), ..RpbContent::default() };
    let put = RpbPutReq { bucket: "b".into(), key: Some("pb".into()), content, ..RpbPutReq::default() };
    let get = RpbGetReq { bucket: "b".into(), key: "pb".into(), ..RpbGetReq::default() };
    check("a Protocol Buffers put", &mut || drop(pb.ask::<_, RpbPutResp>(&put).unwrap()));
    check("a Protocol Buffers get", &mut || assert!(pb.get(&get).content[0].value == value));

    check("a put that returns its object", &mut || {
        assert!(http.put("/buckets/b/keys/returned?returnbody=true", &[], &value).text() == value);
    });

    admin(&dev, "bucket-type create strong consistent=true --activate");
    assert_eq!(http.put("/types/strong/buckets/b/keys/first", &[], "small").status, 204);
    check_copies("a consistent put", 3, &mut || {
        assert!(http.put("/types/strong/buckets/b/keys/k?returnbody=true", &[], &value).text() == value);
    });
    check("a consistent get", &mut || assert!(http.get("/types/strong/buckets/b/keys/k").text() == value));
    check("a consistent head", &mut || {
        let head = http.ask("HEAD", "/types/strong/buckets/b/keys/k", &[], b"");
        assert_eq!(head.header("content-length"), value.len().to_string());
    });
}

#[test]
fn a_head_of_large_siblings_states_the_length_of_the_get() {
    const PATH: &str = "/buckets/b/keys/k";

    let dev = Dev::start(1);
    let mut http = Http::connect(&dev.address("node1", "http"));
    let props = r#"{"props": {"allow_mult": true}}"#;
    let json = ["content-type: application/json"];
    assert_eq!(http.ask("PUT", "/buckets/b/props", &json, props.as_bytes()).status, 204);
    for bytes in [200_000, 300_000] {
        assert_eq!(http.put(PATH, &[], &"x".repeat(bytes)).status, 204);
    }

    let one = format!("{PATH}?vtag={}", http.get(PATH).text().lines().last().unwrap());
    for (path, accept) in
        [(PATH, "accept: text/plain"), (PATH, "accept: multipart/mixed"), (&one, "accept: */*")]
    {
        let get = http.ask("GET", path, &[accept], b"");
        let head = http.ask("HEAD", path, &[accept], b"");
        assert_eq!(head.status, get.status);
        assert_eq!(head.header("content-length"), get.text().len().to_string(), "{path} {accept}");
    }
}

#[test]
fn as_many_connections_as_a_node_accepts_fit_into_its_memory() {
    const NODE_MIB: u64 = 256;
    const CONNECTIONS: usize = 512;

    let dev = Dev::with(1, &[&format!("node.memory_bytes={NODE_MIB}MiB")]);
    let address = dev.address("node1", "http");
    let body = [b'x'; 120 << 10];

    let mut connections: Vec<_> = (0..CONNECTIONS).map(|_| Http::connect(&address)).collect();
    for (key, connection) in connections.iter_mut().enumerate() {
        let headers = format!("Host: node\r\nContent-Type: text/plain\r\nContent-Length: {}", body.len());
        connection.send(format!("PUT /buckets/b/keys/{key} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes());
        connection.send(&body[1..]);
    }
    assert_eq!(Http::connect(&address).answer(false).status, 503);

    // All bodies end at once.
    connections.iter_mut().for_each(|connection| connection.send(&body[..1]));
    let statuses: BTreeSet<_> =
        connections.iter_mut().map(|connection| connection.answer(false).status).collect();
    assert!(statuses.contains(&204) && statuses.is_subset(&[204, 503].into()), "{statuses:?}");

    let peak_mib = anonymous_peak_mib(dev.pid("node1").unwrap());
    assert!(peak_mib <= NODE_MIB / 4 * 3, "{peak_mib} MiB");
}

/// Starts a node with a bucket `b` of values that are as large as its memory affords.
fn node_with_largest_values() -> Dev {
    let dev = Dev::with(1, &[&format!("node.memory_bytes={MEMORY_MIB}MiB")]);
    let mut http = Http::connect(&dev.address("node1", "http"));
    for key in ["a", "b"] {
        assert_eq!(http.put(&format!("/buckets/b/keys/{key}"), &[], &"x".repeat(15 << 20)).status, 204);
    }
    dev
}

#[test]
fn folds_whose_clients_do_not_read_keep_no_values() {
    let dev = node_with_largest_values();
    let mut fold = BytesMut::new();
    pbc::put(&mut fold, &RpbCSBucketReq { bucket: "b".into(), ..RpbCSBucketReq::default() }).unwrap();

    let stall = |_| {
        let mut stream = Client::connect(&dev.address("node1", "pb")).into_stream();
        stream.write_all(&fold).unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let _stalled: Vec<_> = (0..40).map(stall).collect();

    assert_eq!(Http::connect(&dev.address("node1", "http")).get("/buckets/b/keys/a").status, 200);
    let peak_mib = anonymous_peak_mib(dev.pid("node1").unwrap());
    assert!(peak_mib <= MEMORY_MIB, "{peak_mib} MiB");
}

#[test]
fn script_jobs_on_large_values_take_turns() {
    const JOB: &str = r#"{"inputs": "b", "query": [{"map": {"source": "(o) => [1]"}}], "timeout": 600000}"#;

    let dev = node_with_largest_values();
    let address = dev.address("node1", "http");
    let run = || {
        let mut http = Http::connect(&address).waiting(std::time::Duration::from_secs(600));
        http.ask("POST", "/mapred", &["content-type: application/json"], JOB.as_bytes())
    };
    let answers: Vec<_> = thread::scope(|scope| {
        let running: Vec<_> = (0..8).map(|_| scope.spawn(run)).collect();
        running.into_iter().map(|job| job.join().unwrap().text()).collect()
    });

    assert_eq!(answers, ["[1,1]"; 8]);
    let peak_mib = anonymous_peak_mib(dev.pid("node1").unwrap());
    assert!(peak_mib <= MEMORY_MIB / 2, "{peak_mib} MiB");
}

/// Makes the kernel forget the peak of the process's resident memory.
fn reset_peak(pid: u32) {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

/// Returns the peak of the resident memory without the pages of the program, which the kernel can reclaim.
fn anonymous_peak_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = |name: &str| {
        let field = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        field.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    (kib("VmHWM:") - kib("RssFile:")) >> 10
}
