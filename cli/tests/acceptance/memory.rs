//! No operation of any API takes a node beyond its memory, however many clients send it for large values.

#![cfg(target_os = "linux")]

use crate::{
    harness::Dev,
    operation_table::{Clients, ROWS, VALUE},
};
use std::{fs, thread, time::Duration};

const MEMORY_MIB: u64 = 512;
/// Three copies of the value for each client exceed the memory.
const VALUE_BYTES: usize = 4_000_000;
const CLIENTS: usize = 64;

#[test]
#[expect(clippy::disallowed_methods, reason = "it samples a real process")]
fn every_operation_on_large_values_stays_within_the_memory_of_the_node() {
    let memory = format!("node.memory_bytes={MEMORY_MIB}MiB");
    let dev = Dev::with_flags(1, &["--s3", "--dynamodb"], &[&memory], Vec::new());
    let pid = dev.pid("node1").unwrap();
    let clients = Clients::prepare(&dev, VALUE_BYTES);

    let mut excesses = Vec::new();
    for (name, _, request) in ROWS.iter().filter(|row| row.1 == VALUE) {
        clients.store_values(name);

        let mut peak_mib = 0;
        let outcomes: Vec<_> = thread::scope(|scope| {
            let running: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| request(&clients))).collect();
            while !running.iter().all(thread::ScopedJoinHandle::is_finished) {
                peak_mib = peak_mib.max(anonymous_mib(pid));
                thread::sleep(Duration::from_millis(5));
            }
            running.into_iter().map(|client| client.join().unwrap()).collect()
        });

        assert!(outcomes.iter().any(Result::is_ok), "{name}: {:.300}", outcomes[0].as_ref().unwrap_err());
        excesses.extend((peak_mib > MEMORY_MIB).then_some((name, peak_mib)));
    }
    assert!(excesses.is_empty(), "these operations have taken too many MiB: {excesses:?}");
}

fn anonymous_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    field.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
}
