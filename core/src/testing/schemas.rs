//! Schema snapshots: the hashes of messages and items as text, for wire compatibility tests.
//!
//! Nodes of two releases are compatible as long as these lines don't change. Store them with your application and
//! compare them in a test, which then catches a change to a released message or item before a node does.

use crate::{
    consensus::{FeedRecord, Record, file::DecidedUpdate},
    feed::{CallLog, request},
    lease::holder::Holder,
    membership::data_dir,
    node::peers::control,
    register::{self, Operations, Register},
    table::{Entry, Keyed, lives},
    task::record::{Annex, Record as TaskRecord},
    transaction::record::Record as TransactionRecord,
    vnode::{ErasedService, MessageSchema, Storage, Vnode, schema::layout_book::LayoutBook},
};
use rondel_proto::Schema;
use std::fmt::Write as _;

/// Returns one line per message of a service: service, id, name, shape hash and released hash.
#[must_use]
pub fn schemas_of<V: Vnode>(config: V::Config) -> String {
    lines(V::NAME, ErasedService::new::<V>(config, V::STORAGE).table)
}

/// As `schemas_of`, for a table.
#[must_use]
pub fn schemas_of_table<E: Entry>() -> String {
    let service = match E::ENDS {
        true => lives::service::<E>(Storage::Durable),
        false => ErasedService::new::<Keyed<E>>((), Storage::Durable),
    };
    lines(E::NAME, service.table)
}

/// As `schemas_of`, for a register type.
#[must_use]
pub fn schemas_of_register<R: Register>() -> String {
    lines(R::NAME, register::erased::<R>().table)
}

/// As `schemas_of`, for core's own messages and its file formats, which have no id.
#[must_use]
pub fn schemas_of_core() -> String {
    let mut out = lines("rondel-control", control::messages());
    let mut record = |name: &str, [shape, released]: [u64; 2]| {
        writeln!(out, "rondel-files - {name} {shape:016x} {released:016x}").expect("a string takes all text");
    };
    for (name, hashes) in data_dir::schemas().into_iter().chain(request::message::schemas()) {
        record(name, hashes);
    }
    record("Record", [Record::SHAPE, Record::HASH]);
    record("DecidedUpdate", [DecidedUpdate::SHAPE, DecidedUpdate::HASH]);
    record("LayoutBook", [LayoutBook::SHAPE, LayoutBook::HASH]);
    record("FeedRecord", [FeedRecord::SHAPE, FeedRecord::HASH]);
    record("CallLog", [CallLog::SHAPE, CallLog::HASH]);
    record("LeaseHolder", [Holder::SHAPE, Holder::HASH]);
    record("TaskRecord", [TaskRecord::SHAPE, TaskRecord::HASH]);
    record("TaskAnnex", [Annex::SHAPE, Annex::HASH]);
    out += &operations::<CallLog>();
    out + &operations::<Holder>() + &operations::<TaskRecord>() + &operations::<TransactionRecord>()
}

fn operations<R: Register>() -> String {
    lines(R::NAME, Operations::<R>::of_type().listed)
}

fn lines(service: &str, mut messages: Vec<MessageSchema>) -> String {
    messages.sort_unstable();
    messages.iter().fold(String::new(), |mut out, MessageSchema { id, name, shape, released }| {
        writeln!(out, "{service} {id} {name} {shape:016x} {released:016x}").expect("a string takes all text");
        out
    })
}
