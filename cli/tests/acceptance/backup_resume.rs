//! Backups through a proxy that cuts responses, or hides a route as a node of an earlier release does.

#![expect(clippy::disallowed_methods, reason = "the proxy is no part of a node")]

use crate::{
    backup::{objects, run_in},
    harness::{Dev, rondel},
};
use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

#[test]
fn a_backup_has_each_row_once_although_no_range_fits_into_a_connection() {
    static RANGES: AtomicU64 = AtomicU64::new(0);
    static RESTS: AtomicU64 = AtomicU64::new(0);

    check_backup(|path| match path {
        "/v1/backup/range" => Some(8_000 + RANGES.fetch_add(1, Ordering::Relaxed)),
        "/v1/backup/rest" if RESTS.fetch_add(1, Ordering::Relaxed) == 0 => Some(0),
        _ => Some(u64::MAX),
    });
    assert!(RANGES.load(Ordering::Relaxed) > 8);
    assert_eq!(RESTS.load(Ordering::Relaxed), 2);
}

#[test]
fn a_backup_starts_over_with_one_stream_at_a_node_of_an_earlier_release() {
    check_backup(|path| (path != "/v1/backup/rest").then_some(u64::MAX));
}

/// Returns the bytes after which the response for a path is cut, or `None` to hide the route.
type Limit = fn(&str) -> Option<u64>;

fn check_backup(limit: Limit) {
    let dev = Dev::with(1, &["cluster.replicas=1"]);
    dev.load("b", 400);
    run_in(&dev, &["bucket-type", "create", "bank", "consistent=true", "--activate"]).ok();
    dev.kv(&["put", "--type", "bank", "accounts", "ada", "100"]).ok();
    let before = objects(&dev, "b");

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let admin = dev.address("node1", "admin");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let node = TcpStream::connect(&admin).unwrap();
            thread::spawn(move || forward(&client, &node, limit));
        }
    });

    let folder = dev.scratch("copies");
    let folder = folder.to_str().unwrap();
    let created = rondel(["backup", "create", folder, "--admin", &proxy]).ok();
    assert!(created.contains("full, 401 rows"), "{created}");

    dev.kv(&["erase", "b", "--all"]).ok();
    run_in(&dev, &["backup", "restore", folder]).ok();
    assert_eq!(objects(&dev, "b"), before);
}

fn forward(mut client: &TcpStream, mut node: &TcpStream, limit: Limit) -> io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }

    // Without this header, the client stays on TCP.
    let head: String = head.split_inclusive('\n').filter(|line| !line.contains("socket")).collect();
    let limit = limit(head.split([' ', '?']).nth(1).unwrap());
    let head = if limit.is_some() { head } else { head.replace("/v1/backup/", "/v1/backup/no-") };
    node.write_all(head.as_bytes())?;

    thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut client, &mut node).and(node.shutdown(Shutdown::Both)));
        io::copy(&mut node.take(limit.unwrap_or(u64::MAX)), &mut client).and(client.shutdown(Shutdown::Both))
    })
}
