//! The service behind a register type. Its rows hold [`Item`]s, which only the acceptor changes.

use super::{Operations, Register, RegisterRecovery, definition, recovery};
use crate::{
    caspaxos::{Item, SharedEnvelope, message},
    env::Env,
    ring::Partition,
    transaction,
    vnode::{
        BoxError, Digest, ErasedService, Index, Merged, MessageSchema, Registry, Settled, State, Storage,
        Vnode, entries::Unindexed, index_upkeep::stamp_of_build, schema::values::ValueSchema,
        service::ExpiryFn, time::wake::Wake,
    },
};
use rondel_proto::{Bytes, Msg, id::Position};
use std::{marker::PhantomData, sync::Arc};

/// The service of a register type, for [data that nodes derive from their rows](crate::local). It can't write.
pub struct RegisterVnode<R>(PhantomData<fn() -> R>);

impl<R: Register> RegisterVnode<R> {
    /// Marks a payload as an outline. Release 0.1.6 sends the value in its place.
    pub(super) const OUTLINE_SCHEMA: u64 = !R::SHAPE;

    /// Returns the value in a row, or `None` for a tombstone or an unreadable value. A single replica's value may never
    /// have been chosen, so confirm it with [`Registers::get_row`](super::Registers::get_row).
    #[must_use]
    pub fn value(row: &Msg<Item>) -> Option<Msg<R>> {
        Item::read_value(row, definition::decode::<R>)?.ok()
    }

    /// Leaves an envelope, or a value of another shape, as it is.
    fn outline(row: &Msg<Item>) -> Item {
        let mut item = row.to_owned();
        if let Some(payload) = item.payload.as_mut().filter(|payload| payload.schema == R::SHAPE)
            && let Some(outline) = R::OUTLINE
            && let Ok(value) = definition::decode::<R>(payload.schema, &payload.bytes)
        {
            payload.schema = Self::OUTLINE_SCHEMA;
            payload.bytes = outline(&value).encode().into();
        }
        item
    }

    fn expires_at_ms(row: &Msg<Item>) -> Option<u64> {
        R::EXPIRES_AT_MS?(&Self::value(row)?)
    }

    fn index(key: &[u8], schema: u64, bytes: &Bytes, out: &mut Index) {
        if R::IS_BUILT_IN && R::INDEX_VERSION == 0 {
            return;
        }
        out.extend_with(|out| match definition::decode::<R>(schema, bytes) {
            Ok(value) => R::index(key, &value, out),
            Err(_) if R::IS_BUILT_IN => {}
            Err(_) => out.mark(Unindexed::Undecodable),
        });
    }
}

/// Returns the service of a register type, with the schema and index checks that an application's type needs.
pub(crate) fn service_of<R: Register>(env: &Env) -> ErasedService {
    let mut service = erased::<R>();
    if R::IS_BUILT_IN {
        return service;
    }

    service.set_values(ValueSchema::new(R::NAME, R::layouts, R::migrate, |payload, visit| visit(payload)));
    service.index.is_checked = true;
    if R::INDEX_VERSION == 0 {
        service.index.stamp = Some(stamp_of_build::<R>(env));
    }
    service
}

/// Returns the service of a register type.
pub(crate) fn erased<R: Register>() -> ErasedService {
    let timers = Arc::new(Wake::new(Default::default()));
    let mut service = ErasedService::new::<RegisterVnode<R>>((), Storage::Durable)
        .woken_by::<RegisterVnode<R>>(Some(timers));
    service.registers = Some(Operations::<R>::of_type().functions);
    service.is_optional = R::IS_OPTIONAL;
    service.register_expiry = R::EXPIRES_AT_MS.map(|_| RegisterVnode::<R>::expires_at_ms as ExpiryFn);
    RegisterRecovery::attach::<R>(&mut service, recovery::import::<R>);
    service
}

impl<R: Register> State for RegisterVnode<R> {
    type Item = Item;

    const ENTRIES: u32 = R::INDEX_VERSION;
    const OUTLINE: Option<fn(&Msg<Item>) -> Item> = Some(Self::outline);

    /// Never called: a lane refuses to merge the rows of registers.
    fn merge(_: &Msg<Item>, _: &Msg<Item>) -> Merged<Item> {
        Merged::Held
    }

    fn digest(key: &[u8], item: &Msg<Item>) -> Digest {
        Digest(Item::ballot_of(item).digest(key))
    }

    fn entries(key: &[u8], item: &Msg<Item>, out: &mut Index) {
        // Unlike those of other services, these times are readings of the uptime clock.
        let due_ms = item.due_ms.as_ref().map(|due_ms| due_ms.to_native());
        let Some(payload) = item.payload.as_ref() else { return out.settles_after(due_ms.unwrap_or(0)) };
        if let Some(due_ms) = due_ms {
            out.wakes_at(due_ms);
        }

        match SharedEnvelope::of_row(item) {
            Some(envelope) => transaction::index::add_entries(&envelope, out, &|value, out| {
                Self::index(key, value.schema, &value.bytes, out);
            }),
            None => {
                Self::index(key, payload.schema.to_native(), &item.bytes().slice_ref(&payload.bytes), out)
            }
        }
    }

    fn family(key: &[u8]) -> usize {
        R::prefix_len(key)
    }

    fn settled(item: &Msg<Item>, _: u64) -> Settled<Item> {
        if item.payload.is_none() { Settled::Nothing } else { Settled::Same }
    }
}

impl<R: Register> Vnode for RegisterVnode<R> {
    const NAME: &'static str = R::NAME;

    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self(PhantomData))
    }

    fn messages(on: &mut Registry<Self>) {
        on.table.extend(Operations::<R>::of_type().listed);
        on.table.extend(message::all().map(|(id, name, shape)| MessageSchema {
            id,
            name,
            shape,
            released: shape,
        }));
    }

    fn position(key: &[u8]) -> Position {
        R::position(key)
    }
}
