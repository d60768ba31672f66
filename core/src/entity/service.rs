//! The service behind a type of entity: registers of [`EntityRecord`]s, with the schema and the index of the state.

use super::{
    Entity, backlog,
    message::{HostReply, HostRequest, REQUEST},
    operator::FAILED,
    record::EntityRecord,
    states::decode_state,
    waking::DOUBTFUL,
};
use crate::{
    Cluster,
    caspaxos::{Item, Payload},
    env::Env,
    register::{self, RegisterRecovery},
    vnode::{
        ErasedService, Index, MessageSchema, entries::Unindexed, index_upkeep::stamp_of_build,
        schema::values::ValueSchema,
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Schema as _, Wire as _, schema};
use std::sync::Arc;

type IndexStateFn = fn(&str, &Payload, &mut Index);

pub(super) fn of<E: Entity>(env: &Env) -> ErasedService {
    let values = ValueSchema::new(E::NAME, E::layouts, |_| None, EntityRecord::visit_payload);
    let mut service = erased(E::NAME, values, E::INDEX_VERSION, index_state::<E>);

    RegisterRecovery::attach::<EntityRecord>(&mut service, import::<E>);
    if E::INDEX.is_some() {
        service.index.is_checked = true;
        if E::INDEX_VERSION == 0 {
            service.index.stamp = Some(stamp_of_build::<E>(env));
        }
    }
    service
}

fn erased(
    name: &'static str,
    values: ValueSchema,
    index_version: u32,
    index_state: IndexStateFn,
) -> ErasedService {
    let mut service = register::erased::<EntityRecord>().for_entities(name);
    service.set_values(values);

    let shape = schema::mix(HostRequest::SHAPE, HostReply::SHAPE);
    service.table.push(MessageSchema { id: REQUEST, name: "entity", shape, released: shape });

    if let Some((entries, version)) = &mut service.entries {
        let of_register = entries.clone();
        *version |= index_version;
        *entries = Arc::new(move |key, row| {
            let mut index = of_register(key, row);
            index_record(key, row, index_state, &mut index);
            index
        });
    }
    service
}

fn index_record(key: &[u8], row: &Bytes, index_state: IndexStateFn, out: &mut Index) {
    let Ok(item) = Msg::<Item>::from_bytes(row.clone()) else { return };
    let Some(Ok(record)) = Item::read_value(&item, EntityRecord::view) else { return };

    if let Some(due_ms) = record.due_ms.as_ref() {
        out.wakes_at(due_ms.to_native());
    }
    let mut retries =
        record.timers.iter().map(|timer| &timer.retry).chain(record.outbox.iter().map(|queue| &queue.retry));
    if retries.any(|retry| retry.at_ms.is_none()) {
        out.add(FAILED, b"");
    }
    if record.has_doubtful_time {
        out.add(DOUBTFUL, b"");
    }
    backlog::index(&record, out);
    if let Some(state) = record.state.as_ref() {
        out.extend_with(|out| index_state(&String::from_utf8_lossy(key), &Payload::decode(state), out));
    }
}

fn index_state<E: Entity>(key: &str, state: &Payload, out: &mut Index) {
    let Some(index) = E::INDEX else { return };
    match decode_state::<E>(state) {
        Ok(state) => index(&state.to_owned(), key, out),
        Err(_) => out.mark(Unindexed::Undecodable),
    }
}

/// Converts a record of a backup to what this program stores.
fn import<E: Entity>(_: &Cluster, shape: u64, bytes: &[u8]) -> Option<Payload> {
    let mut record = EntityRecord::parse(shape, bytes).ok()?;
    if let Some(state) = &mut record.state {
        state.bytes = decode_state::<E>(state).ok()?.bytes().clone().into();
        state.schema = E::SHAPE;
    }

    // The term belongs to a lease of the old cluster.
    record.term = 0;
    Some(record.to_payload())
}
