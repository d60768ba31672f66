//! No operation of any API takes a node beyond its memory, however many clients send it for large values.

#![cfg(target_os = "linux")]

use crate::{
    harness::Dev,
    operation_table::{Clients, ROWS, VALUE},
};
use std::{collections::BTreeSet, fs, thread};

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
