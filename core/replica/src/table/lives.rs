//! Expiring table entries ([`Entry::ENDS`]): their stored form, and how updates see them.
//!
//! An expired entry reads as if it had never been written, and the next update starts a new one. Another replica may
//! still hold the old entry, or have updated it meanwhile. Each update therefore writes a dotted sibling that replaces
//! the siblings it has seen ([`Siblings`]). Concurrent siblings remain, and a read merges those that have not expired.

use super::{Entry, Keyed};
use crate::{
    causal::{Entries, Siblings, VersionVector},
    reply::Failure,
    ring::Partition,
    store::row::{Body, Row},
    vnode::{
        BoxError, Index, Merged, MessageSchema, Refusal, Registry, Settled, State, Storage, Vnode,
        ctx::{Call, Content, Ctx, DotSource, RowCell},
        schema::layouts::{ItemLayouts, ItemSchema},
        service::{ErasedService, ErasedVnode},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Schema, Wire,
    id::{Actor, Dot},
    schema, wire,
};
use std::{marker::PhantomData, sync::Arc};

/// Version vectors with more actors are pruned of those without a sibling, once no older replica remains.
const VECTOR_MAX: usize = 16;

/// The stored item of a key: its siblings and their version vector.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Lives {
    vector: VersionVector,
    lives: Vec<Life>,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
struct Life {
    dot: Dot,
    /// Expiry time in Unix milliseconds.
    ends_ms: Option<u64>,
    /// The encoded entry.
    entry: Vec<u8>,
}

impl Lives {
    fn siblings(self) -> Siblings<Life> {
        let values = self.lives.into_iter().map(|life| (life.dot, life)).collect();
        Siblings::from_parts(self.vector, values).unwrap_or_else(Siblings::new)
    }

    fn of(siblings: Siblings<Life>) -> Self {
        let (vector, values) = siblings.into_parts();
        Self { vector, lives: values.into_iter().map(|(_, life)| life).collect() }
    }
}

fn entry_of<E: Entry>(archive: &[u8]) -> Option<E> {
    Msg::<E>::from_bytes(Bytes::copy_from_slice(archive)).ok().map(|entry| entry.to_owned())
}

/// Merges the siblings that are live at `now_ms`. Returns `None` if all have expired.
fn seen<E: Entry>(lives: &Lives, now_ms: u64) -> Option<E> {
    let lasts = |life: &&Life| life.ends_ms.is_none_or(|ends| now_ms < ends);
    let entries = lives.lives.iter().filter(lasts).filter_map(|life| entry_of::<E>(&life.entry));
    entries.reduce(|mut all, other| {
        all.merge(other);
        all
    })
}

/// The replicated state of an expiring table. It uses the messages of [`Keyed`].
struct Ending<E>(PhantomData<fn() -> E>);

impl<E: Entry> State for Ending<E> {
    type Item = Lives;

    fn merge(held: &Msg<Lives>, incoming: &Msg<Lives>) -> Merged<Lives> {
        let mut merged = held.to_owned().siblings();
        if !merged.merge(incoming.to_owned().siblings()) {
            return Merged::Held;
        }
        let merged = Lives::of(merged);
        if merged == incoming.to_owned() { Merged::Incoming } else { Merged::Both(merged) }
    }

    fn issued(item: &Msg<Lives>, actor: Actor) -> u64 {
        item.vector.get(actor)
    }

    const ENTRIES: u32 = E::ENTRIES + 1;

    fn entries(key: &[u8], item: &Msg<Lives>, out: &mut Index) {
        let item = item.to_owned();
        for life in &item.lives {
            let mut of_life = Index::default();
            if let Some(entry) = entry_of::<E>(&life.entry) {
                super::entries(&entry, key, life.ends_ms, &mut of_life);
            }
            out.take(of_life, life.ends_ms);
        }
        let ends = item.lives.iter().try_fold(0, |last, life| Some(life.ends_ms?.max(last)));
        if let Some(after_ms) = ends.or_else(|| (item.vector.count() > VECTOR_MAX).then_some(0)) {
            out.settles_after(after_ms);
        }
    }

    fn settled(item: &Msg<Lives>, now_ms: u64) -> Settled<Lives> {
        let Lives { vector, lives } = item.to_owned();
        if lives.iter().all(|life| life.ends_ms.is_some_and(|ends| ends <= now_ms)) {
            return Settled::Nothing;
        }
        if vector.count() <= VECTOR_MAX {
            return Settled::Same;
        }
        let needed = |actor| lives.iter().any(|life| life.dot.actor == actor);
        let short: VersionVector = vector.iter().filter(|(actor, _)| needed(*actor)).collect();
        if short.count() == vector.count() {
            Settled::Same
        } else {
            Settled::Less(Lives { vector: short, lives })
        }
    }
}

impl<E: Entry> Vnode for Ending<E> {
    const NAME: &'static str = E::NAME;
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self(PhantomData))
    }

    fn messages(_: &mut Registry<Self>) {}
}

/// Builds the service for a table with expiring entries.
pub fn service<E: Entry>(storage: Storage) -> ErasedService {
    let typed = ErasedService::new::<Keyed<E>>((), storage);
    let service = ErasedService::new::<Ending<E>>((), storage);
    let mut service = service.woken_by::<Ending<E>>(typed.wake.clone());
    let of_entries =
        typed.table.iter().filter(|listed| !service.table.iter().any(|core| core.id == listed.id));
    let (of_entries, of_core) = (of_entries.copied().collect::<Vec<_>>(), service.table);
    // Mixing the hashes makes nodes incompatible if their programs disagree on whether entries expire.
    let list = move |entry: ItemSchema| {
        let of_core = of_core.iter().map(|listed| MessageSchema {
            shape: schema::mix(listed.shape, entry.shape),
            released: schema::mix(listed.released, entry.released),
            ..*listed
        });
        of_entries.iter().copied().chain(of_core).collect::<Vec<_>>()
    };
    service.list = Box::new(list);
    service.table = (service.list)(ItemSchema::of::<E>());
    service.scans = typed.scans.clone();
    service.layouts = ItemLayouts::new(E::layouts).within(<Lives as Schema>::SHAPE, convert);
    service.view = Some(Arc::new(|item, now_ms| {
        let lives = Msg::<Lives>::from_bytes(item.clone()).ok()?.to_owned();
        seen::<E>(&lives, now_ms).map(|entry| entry.encode())
    }));
    service.with_vnodes(move |partition| {
        let typed = typed.open(partition)?;
        Ok(Box::new(EndingVnode::<E> { typed, of: PhantomData }))
    })
}

/// Converts every entry within an item to another schema version.
fn convert(item: &Bytes, entry: &dyn Fn(&Bytes) -> Option<Bytes>) -> Option<Bytes> {
    let mut lives = Msg::<Lives>::from_bytes(item.clone()).ok()?.to_owned();
    for life in &mut lives.lives {
        life.entry = entry(&Bytes::from(std::mem::take(&mut life.entry)))?.to_vec();
    }
    Some(lives.encode())
}

/// Presents the merge of the live siblings to a table's handlers.
struct EndingVnode<E> {
    typed: Box<dyn ErasedVnode>,
    of: PhantomData<fn() -> E>,
}

impl<E: Entry> ErasedVnode for EndingVnode<E> {
    fn run(
        &mut self,
        message: u16,
        body: Bytes,
        call: Call<'_>,
        cell: &mut RowCell,
        dots: &DotSource,
        coordinating: bool,
    ) -> Result<Bytes, Failure> {
        let (content, lives) = match &cell.content {
            Content::Row(Row { body: Body::Item(item), .. }) => {
                let lives =
                    Msg::<Lives>::from_bytes(item.clone()).map_err(|_| Refusal::Unreadable)?.to_owned();
                let content = seen::<E>(&lives, call.time.now_ms)
                    .map_or(Content::Absent, |entry| cell.content.with_item(entry.encode()));
                (content, lives)
            }
            other => (other.clone(), Lives::default()),
        };
        // If no sibling is live, the entry's counters restart under a new actor.
        let mut shown = RowCell::of(content);
        let reply = self.typed.run(message, body, call.clone(), &mut shown, dots, coordinating)?;
        cell.effects = shown.effects.take();
        let Some(put) = shown.put.take() else { return Ok(reply) };
        let entry = entry_of::<E>(&put).ok_or(Refusal::Unreadable)?;
        if entry.ends_ms() == Some(0) {
            tracing::warn!(
                table = E::NAME,
                message,
                "an update has left `ends_ms` at 0: it is acknowledged, and gone at once"
            );
        }
        let dot = Ctx::<E> { call: &call, cell: &mut shown, dots, coordinating, of: PhantomData }.dot()?;
        let mut siblings = lives.siblings();
        let context = siblings.context().clone();
        siblings.write(&context, dot, Life { dot, ends_ms: entry.ends_ms(), entry: put.to_vec() });
        (cell.put, cell.actor) = (Some(Lives::of(siblings).encode()), shown.actor);
        Ok(reply)
    }
}
