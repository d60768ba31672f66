//! Ports for processes that must be told where to listen.
//!
//! A port cannot stay bound until the process binds it. So each caller gets a range that no other test gets, in this
//! process or in another one: all advance one cursor, which is kept in a locked file.

#![expect(clippy::unwrap_used, reason = "a test cannot go on without its ports")]

use std::{
    fs::{self, File},
    io::{Read as _, Seek as _, Write as _},
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    os::unix::fs::MetadataExt as _,
};

/// Below the ephemeral ports, and between the ports that the clusters of released builds are bound to.
const PORTS: Range<u16> = 24_100..31_000;

/// The first of `count` consecutive free ports. No other caller gets them until the cursor has gone round the whole range.
#[must_use]
pub fn free_ports(count: u16) -> u16 {
    // One file for each user: another user's file could not be written.
    let user = fs::metadata(tempfile::tempdir().unwrap().path()).unwrap().uid();
    let path = std::env::temp_dir().join(format!("rondel-test-ports-{user}"));
    let mut file = File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap();
    file.lock().unwrap();
    let mut cursor = String::new();
    file.read_to_string(&mut cursor).unwrap();
    let cursor = cursor.parse().ok().filter(|port| PORTS.contains(port)).unwrap_or(PORTS.start);

    let mut candidates = (cursor..PORTS.end - count).chain(PORTS.start..PORTS.end - count);
    let first = candidates.find(|first| (*first..first + count).all(is_free)).expect("free ports");
    file.rewind().unwrap();
    write!(file, "{:05}", first + count).unwrap();
    // A child that another thread is forking shares the lock, so closing the file would not release it.
    file.unlock().unwrap();
    first
}

/// Whether no other program uses a port now.
fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}
