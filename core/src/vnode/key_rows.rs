//! The rows of one key, as a job finds them and as it leaves them.
//!
//! A job writes nothing itself. It says what is to become of the key's item, and [`KeyRows::commit`] writes that with
//! all that follows from it: the entries by which the item is found, its share of the sums, its hints, and whether it
//! is still partial.

use super::{
    context::LaneContext,
    ctx::Content,
    service::{ErasedService, STRAY_MARK, strays_table},
    side::{Put, Side, hint_key},
    state::Digest,
};
use crate::{
    mutant::Mutant,
    reply::{Failure, FailureCode},
    ring::Partition,
    store::{Peek, RowKey, row::Row},
    topology::Topology,
};
use bytes::Bytes;
use rondel_proto::id::Actor;

/// What a job is about.
pub(super) struct Target<'a> {
    pub(super) service: &'a ErasedService,
    /// The service's number on this node.
    pub(super) index: usize,
    pub(super) partition: Partition,
    pub(super) at: &'a RowKey,
    /// How many slots hold the key.
    pub(super) n: u8,
    pub(super) topology: Option<&'a Topology>,
}

impl Target<'_> {
    /// The digest of an item of the key.
    pub(super) fn digest(&self, item: &Bytes) -> Result<Digest, Failure> {
        (self.service.digest)(&self.at.key, item)
            .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))
    }

    /// The mark of a copy that no hint tells of, if this node has slots of the partition: otherwise it looks there anyway.
    pub(super) fn stray_mark(&self) -> Option<(RowKey, Option<Bytes>)> {
        let has_slots = self.topology.is_some_and(|topology| topology.my_slots(self.partition) != 0);
        let at = || RowKey { table: strays_table(self.service.code), ..self.at.clone() };
        has_slots.then(|| (at(), Some(Bytes::from_static(&[STRAY_MARK]))))
    }
}

/// What a job has found of a key, and what it makes of it.
pub(super) struct KeyRows {
    /// The item's row: a hole where the store may lack it, unless whoever asks is told of that.
    pub(super) held: Content,
    /// Who this replica is in version vectors of the item; never sent.
    pub(super) mine: Option<Actor>,
    /// A hint names the key, where the job asked for these.
    pub(super) is_hinted: bool,
    /// The store may lack rows here, or the slot has not arrived as a whole: the item may have lost entries.
    pub(super) in_gap: bool,
    /// What becomes of the item.
    pub(super) after: After,
    /// The slots that this node stands in for with the item of this digest, one bit each.
    pub(super) hints: Option<(u16, Digest)>,
    /// Other rows.
    pub(super) beside: Vec<(RowKey, Option<Bytes>)>,
}

/// What becomes of an item.
pub(super) enum After {
    /// The item is unchanged.
    Same,
    /// The item is removed.
    Gone,
    /// The item is replaced.
    Item(Put),
    /// It stays, and its row is whole.
    Whole,
    /// It stays, and all its entries are written anew. The one that stands at this place goes, unless it is among them.
    Indexed(Option<Bytes>),
}

impl KeyRows {
    pub(super) fn found(held: Content, mine: Option<Actor>, in_gap: bool) -> Self {
        Self { held, mine, in_gap, is_hinted: false, after: After::Same, hints: None, beside: Vec::new() }
    }

    /// The digest of the item, if there is one that can be read.
    pub(super) fn digest(&self, target: &Target<'_>) -> Option<Digest> {
        let (item, _) = self.held.item()?;
        (target.service.digest)(&target.at.key, item).ok()
    }

    /// Puts everything into the batch at hand, which the store takes whole or not at all.
    pub(super) fn commit(self, target: &Target<'_>, side: &mut Side, context: &LaneContext) {
        let Target { service, at, .. } = *target;
        let before = self.held.item();
        match self.after {
            After::Same => {}
            After::Gone => {
                side.write_entries(service, at, before, None, self.in_gap);
                side.stage(at.clone(), None);
            }
            After::Item(put) => {
                side.write(service, at.clone(), before, put, self.in_gap);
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
                // Of an item that can't be read nobody knows what it is found by.
                if let Some(place) = stray.filter(|_| !matches!(self.held, Content::Unreadable)) {
                    side.remove_stray_entry(service, at, place, before);
                }
            }
        }
        for (at, value) in self.beside {
            side.stage(at, value);
        }
        let hints = self.hints.filter(|_| !context.mutants.has(Mutant::LoseHint));
        let Some((slots, digest)) = hints.filter(|(slots, _)| *slots != 0) else { return };
        let of_slots = |slots: u16| (0..16u8).filter(move |slot| slots >> slot & 1 == 1);
        let others = u16::MAX.unbounded_shr(16_u32.saturating_sub(target.n.into())) & !slots;
        // A hint for another slot may be of the same write: it came later, as that owner was only slow.
        let is_hinted = |slot| side.peek(&hint_key(service.code, at, slot)) != Peek::Known(None);
        let is_shared = slots.count_ones() > 1 || of_slots(others).any(is_hinted);
        for slot in of_slots(slots) {
            side.write_hint(hint_key(service.code, at, slot), digest);
            context.hints.written((target.partition.index(), slot), is_shared);
            context.metrics.hints_written.increment(1);
        }
    }
}

/// What a job answers, and when.
pub(super) struct Reply {
    pub(super) body: Bytes,
    pub(super) when: When,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    /// Nothing was written.
    Now,
    /// Once the batch is durable.
    Durable,
    /// The same, and nobody is in a hurry for that.
    Lazy,
}

impl Reply {
    /// Of what has written something, or may have.
    pub(super) fn written(body: Bytes, lazy: bool) -> Self {
        Self { body, when: if lazy { When::Lazy } else { When::Durable } }
    }

    /// Whether it was done.
    pub(super) fn yes_or_no(yes: bool) -> Self {
        Self::written(Bytes::from_static(if yes { &[1] } else { &[0] }), false)
    }
}
