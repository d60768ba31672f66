//! The write set of a job: the rows of one key, before and after it runs.
//!
//! A job does not write. It states the item's new value, and [`KeyRows::commit`] writes that with all derived state:
//! index entries, hash tree sums, hints, feed marks and the partial flag.

use super::{
    batch::{Put, RowForm, Side, hint_key},
    context::LaneContext,
};
use crate::{
    reply::{Failure, FailureCode},
    ring::Partition,
    store::{Peek, RowKey, row::Row},
    topology::Topology,
    vnode::{
        ctx::Content,
        service::{ErasedService, STRAY_MARK, strays_table},
        state::Digest,
        work::marks::KeyMarks,
    },
};
use bytes::Bytes;
use rondel_proto::id::Actor;

/// The key that a job operates on.
pub(crate) struct Target<'a> {
    pub service: &'a ErasedService,
    /// The service's index on this node.
    pub(crate) index: usize,
    pub(crate) partition: Partition,
    pub at: &'a RowKey,
    /// The key's replication factor.
    pub n: u8,
    pub(crate) topology: Option<&'a Topology>,
}

impl Target<'_> {
    /// The digest of an item of the key.
    pub(crate) fn digest(&self, item: &Bytes) -> Result<Digest, Failure> {
        (self.service.digest)(&self.at.key, item)
            .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))
    }

    /// Returns the marker for a stray replica without a hint. It is needed only if this node owns slots of the
    /// partition, since other partitions are searched for strays anyway.
    pub(crate) fn stray_mark(&self) -> Option<(RowKey, Option<Bytes>)> {
        let has_slots = self.topology.is_some_and(|topology| topology.my_slots(self.partition) != 0);
        let at = || RowKey { table: strays_table(self.service.code), ..self.at.clone() };
        has_slots.then(|| (at(), Some(Bytes::from_static(&[STRAY_MARK]))))
    }
}

/// The state of a key that a job has read, and the changes that it makes.
pub(crate) struct KeyRows {
    /// The item's row. In a lost range an absent row is a lost row, unless the response reports the lost range.
    pub(crate) held: Content,
    /// The item's row as the store has it.
    pub(crate) stored: Option<Bytes>,
    /// This replica's actor for the item. It is never sent.
    pub(crate) mine: Option<Actor>,
    /// A hint or a feed still needs the row. Set only for jobs that may remove it.
    pub(crate) is_retained: bool,
    /// The key is in a lost range or in a slot that is still arriving, so index entries may be missing.
    pub(crate) in_gap: bool,
    /// The change to the item.
    pub(crate) after: After,
    /// How to store a replaced item.
    pub(crate) form: RowForm,
    /// The hints to write: a bit mask of slots, and the item's digest.
    pub(crate) hints: Option<(u16, Digest)>,
    /// Other rows to write in the same batch.
    pub(crate) beside: Vec<(RowKey, Option<Bytes>)>,
}

/// A job's change to an item.
pub(crate) enum After {
    /// The item is unchanged.
    Same,
    /// The item is removed.
    Gone,
    /// The item is replaced.
    Item(Put),
    /// The item is rewritten without the partial flag.
    Whole,
    /// The item's index entries are rewritten. The entry at the given index key is removed unless the item has it.
    Indexed(Option<Bytes>),
}

impl KeyRows {
    pub(crate) fn found(held: Content, mine: Option<Actor>, in_gap: bool) -> Self {
        Self {
            held,
            stored: None,
            mine,
            in_gap,
            is_retained: false,
            after: After::Same,
            form: RowForm::default(),
            hints: None,
            beside: Vec::new(),
        }
    }

    /// Returns the item's digest, if there is a readable item.
    pub(crate) fn digest(&self, target: &Target<'_>) -> Option<Digest> {
        let (item, _) = self.held.item()?;
        (target.service.digest)(&target.at.key, item).ok()
    }

    /// Adds all changes to the current batch, which the store applies atomically.
    pub(crate) fn commit(self, target: &Target<'_>, side: &mut Side, context: &LaneContext) {
        KeyMarks { context, side, target, rows: &self }.follow_change();

        let Target { service, at, .. } = *target;
        let before = self.held.item();
        match self.after {
            After::Same => {}
            After::Gone => {
                side.write_entries(service, at, before, None, self.in_gap);
                side.stage(at.clone(), None);
            }
            After::Item(put) => {
                side.write(service, at.clone(), before, put, self.form, self.in_gap);
                let is_partial = self.held.is_partial();
                if is_partial || matches!(self.held, Content::Unreadable) {
                    side.keep_partial(at.clone(), is_partial);
                }
            }
            After::Whole => {
                if let Content::Row(row) = self.held {
                    let whole = Row { tag: row.tag.with_partial(false), ..row };
                    side.stage(at.clone(), Some(whole.encode_with(at, side.notes)));
                }
            }
            After::Indexed(stray) => {
                side.write_entries(service, at, None, before, true);
                // The index terms of an unreadable item are unknown, so keep the entry.
                if let Some(place) = stray.filter(|_| !matches!(self.held, Content::Unreadable)) {
                    side.remove_stray_entry(service, at, place, before);
                }
            }
        }
        for (at, value) in self.beside {
            side.stage(at, value);
        }
        // A fallback writes its hints in the item's batch. Without a hint, the owner would not learn what it has missed.
        let Some((slots, digest)) = self.hints.filter(|(slots, _)| *slots != 0) else { return };
        let of_slots = |slots: u16| (0..16u8).filter(move |slot| slots >> slot & 1 == 1);
        let others = u16::MAX.unbounded_shr(16_u32.saturating_sub(target.n.into())) & !slots;
        // An existing hint for another slot may belong to the same write, if that owner was slow rather than down.
        let is_hinted = |slot| side.peek(&hint_key(service.code, at, slot)) != Peek::Known(None);
        let is_shared = slots.count_ones() > 1 || of_slots(others).any(is_hinted);
        for slot in of_slots(slots) {
            side.write_hint(hint_key(service.code, at, slot), digest);
            context.hints.written((target.partition, slot), is_shared);
            context.metrics.hints_written.increment(1);
        }
    }
}

/// A job's reply, and when to send it.
pub(crate) struct Reply {
    pub(crate) body: Bytes,
    pub(crate) when: When,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    /// At once, since nothing was written.
    Now,
    /// Once the batch is durable.
    Durable,
    /// Once the batch is durable, without requesting an immediate sync.
    Lazy,
}

impl Reply {
    /// Creates the reply of a job that may have written.
    pub(crate) fn written(body: Bytes, lazy: bool) -> Self {
        Self { body, when: if lazy { When::Lazy } else { When::Durable } }
    }

    /// Creates the one-byte reply of a conditional operation.
    pub(crate) fn yes_or_no(yes: bool) -> Self {
        Self::written(Bytes::from_static(if yes { &[1] } else { &[0] }), false)
    }
}
