//! Checks `proto/messages.lock`, which lists the released schema hashes of every message and stored record.

#![expect(deprecated, reason = "released nodes may still run the deprecated counter table")]

use rondel_access::{DemandReports, DemandVnode, Used};
use rondel_core::{
    table::Keyed,
    testing::{schemas_of, schemas_of_core, schemas_of_register, schemas_of_table},
};
use rondel_dt::{Counter, DtVnode};
use rondel_kv::{ConsistentObject, KvVnode, VnodeConfig};

const LOCK: &str = include_str!("../../../proto/messages.lock");

/// What a line is about: service, number and name.
fn name(line: &str) -> &str {
    line.rsplitn(3, ' ').last().unwrap_or(line)
}

#[test]
fn released_messages_stay_what_they_are() {
    let known = [
        schemas_of_core(),
        schemas_of::<KvVnode>(VnodeConfig::default()),
        schemas_of::<Keyed<Counter>>(()),
        schemas_of::<DtVnode>(()),
        schemas_of_table::<Used>(),
        schemas_of::<DemandVnode>(DemandReports::default()),
        schemas_of_register::<ConsistentObject>(),
    ];
    let known = known.concat();
    let locked: Vec<&str> = LOCK.lines().filter(|line| !line.starts_with('#')).collect();
    for line in &locked {
        let now = known.lines().find(|now| name(now) == name(line));
        assert_eq!(
            now,
            Some(*line),
            "nodes of earlier releases would refuse it: give a changed message a new number, and a type that is only spelt \
             in another way `released = 0x…`"
        );
    }
    let new: Vec<&str> = known.lines().filter(|line| !locked.contains(line)).collect();
    assert!(new.is_empty(), "add what is new to proto/messages.lock:\n{}", new.join("\n"));
}
