//! Delta writes on a lane: recording the changes of large items, and applying those that a coordinator sends.

use crate::{
    reply::{Failure, FailureCode},
    store::row::{Row, RowTag},
    vnode::{
        Absorbed,
        ctx::Content,
        delta::{
            ErasedDeltas, ItemVersion,
            interval::{Interval, Step},
            tail::{TailedItem, fold_row},
        },
        lane::{
            Lane,
            batch::{Put, RowForm},
            key_rows::{After, KeyRows, Reply, Target},
        },
        state::Digest,
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, message::BadArchive};

/// Smaller items are sent and stored whole.
const ITEM_BYTES_MIN: usize = 16 << 10;
/// A delta is used if it is at most one part in this many of its item.
const DELTA_SHARE: usize = 4;

/// The difference between a row's item and the item that replaces it.
pub(super) struct RowChange {
    before: Digest,
    delta: Bytes,
    after: ItemVersion,
}

impl Lane {
    /// Returns the change from the row's item to `item`, if a delta can express it and is worthwhile.
    pub(super) fn change_to(
        &mut self,
        rows: &KeyRows,
        target: &Target<'_>,
        item: &Bytes,
    ) -> Option<RowChange> {
        let (codec, before) = self.delta_base(rows, target)?;
        let (held, _) = rows.held.item()?;

        let bytes_max = item.len().max(ITEM_BYTES_MIN) / DELTA_SHARE;
        let (delta, after) = codec.diff(&target.at.key, held, item, bytes_max)?;
        Some(RowChange { before, delta, after })
    }

    /// Encodes the message that brings other replicas to the result of `change`.
    pub(super) fn interval(&mut self, target: &Target<'_>, change: &RowChange) -> Bytes {
        let RowChange { before, delta, after } = change;
        let journal = self.journals.of(target.at, *before, self.context.env.now());

        // Concurrent writes can overtake each other. With only the last step, a replica would need the whole item.
        let earlier = journal.steps().cloned();
        let last = Step { before: before.0, origin: after.digest.0, delta: delta.to_vec() };
        let interval = Interval {
            n: target.n,
            steps: earlier.chain([last]).collect(),
            item_bytes: after.item.len() as u64,
            keeps_entries_of: after.keeps_entries.then(|| target.service.entries_number()),
            audited_item: if self.context.audits_deltas { after.item.to_vec() } else { Vec::new() },
        };
        interval.encode()
    }

    /// Adds a change to the row's journal and tail. Returns the new item's digest.
    pub(super) fn record(&mut self, rows: &mut KeyRows, target: &Target<'_>, change: RowChange) -> Digest {
        let RowChange { before, delta, after } = change;
        let journal = self.journals.of(target.at, before, self.context.env.now());
        journal.advance([(after.digest.0, &delta[..])], after.digest);

        rows.form = self.form_of(rows, target, &[delta], &after);
        self.audit(rows, target, &after.item, after.digest);
        after.digest
    }

    /// Records that the row, now with `digest`, contains a whole item. The later deltas of its sender start there.
    pub(super) fn note_absorbed(
        &mut self,
        rows: &KeyRows,
        target: &Target<'_>,
        item: &Bytes,
        digest: Digest,
    ) {
        if self.delta_base(rows, target).is_some()
            && let Ok(contained) = target.digest(item)
        {
            self.journals.of(target.at, digest, self.context.env.now()).note_contained(contained.0);
        }
    }

    /// Applies a coordinator's deltas, with the effects and the reply of absorbing its item. The row in `rows` still has
    /// its tail.
    ///
    /// # Errors
    /// `Refused` if the replica needs the whole item.
    pub(in crate::vnode) fn absorb_deltas(
        &mut self,
        rows: &mut KeyRows,
        target: &Target<'_>,
        interval: &Msg<Interval>,
        stand_in: u16,
        lazy: bool,
    ) -> Result<Reply, Failure> {
        let refused = || Failure::new(FailureCode::Refused);
        let now = self.context.env.now();
        let (codec, before) = self.delta_base(rows, target).ok_or_else(refused)?;

        // The row must contain a version that the deltas start from, or it would claim writes that it lacks.
        let steps = self.journals.of(target.at, before, now).missing(&interval.steps).ok_or_else(refused)?;
        let deltas: Vec<Bytes> = steps.iter().map(|step| interval.bytes().slice_ref(&step.delta)).collect();

        let mut has_own_dots = false;
        for delta in &deltas {
            has_own_dots |= codec.mentions(delta, rows.mine).map_err(bad_request)?;
        }

        let digest = if deltas.is_empty() {
            before
        } else if !has_own_dots && let Some(digest) = self.append(rows, target, interval, before, &deltas) {
            digest
        } else {
            self.join(rows, target, (codec, before), &deltas, has_own_dots)?
        };
        self.audit(rows, target, &interval.audited_item, digest);

        let applied = steps.iter().map(|step| (step.origin.to_native(), step.delta.as_slice()));
        self.journals.of(target.at, before, now).advance(applied, digest);
        rows.hints = Some((stand_in, digest));
        Ok(Reply::written(Bytes::copy_from_slice(&digest.0.to_le_bytes()), lazy))
    }

    /// Appends a write to the row's tail without decoding the item, if the row is the one that the coordinator changed.
    /// Returns the new digest.
    fn append(
        &mut self,
        rows: &mut KeyRows,
        target: &Target<'_>,
        interval: &Msg<Interval>,
        before: Digest,
        deltas: &[Bytes],
    ) -> Option<Digest> {
        let last = interval.steps.last()?;
        // The coordinator's digest fits only an identical row. On any other it would hide a difference from repair.
        let is_same_row = last.before == before.0;
        let keeps_entries = interval.keeps_entries_of == Some(target.service.entries_number());
        if !is_same_row || !keeps_entries || !self.stores_tails(target) {
            return None;
        }

        let body = stored_body(rows)?.append(deltas, interval.item_bytes.to_native().try_into().ok()?)?;
        let digest = Digest(last.origin.to_native());
        // With unchanged index entries, the commit needs only the approximate size of the item.
        rows.after = After::Item(Put { item: body.base.clone(), n_val: target.n, mine: rows.mine, digest });
        rows.form = RowForm { tailed: Some(body), keeps_entries };
        Some(digest)
    }

    /// Applies deltas to the row's item, whose digest is `before`. Returns the new digest.
    fn join(
        &mut self,
        rows: &mut KeyRows,
        target: &Target<'_>,
        (codec, before): (&dyn ErasedDeltas, Digest),
        deltas: &[Bytes],
        has_own_dots: bool,
    ) -> Result<Digest, Failure> {
        rows.held = folded(&rows.held, codec);
        let (held, _) = rows.held.item().ok_or_else(|| Failure::new(FailureCode::Refused))?;
        let after = codec.join(&target.at.key, held, deltas).map_err(bad_request)?;
        if after.digest == before {
            return Ok(before);
        }

        let mine = rows.mine.filter(|own| !has_own_dots || !self.knows_more(target, &after.item, rows, *own));
        rows.form = self.form_of(rows, target, deltas, &after);
        rows.after = After::Item(Put { item: after.item, n_val: target.n, mine, digest: after.digest });
        Ok(after.digest)
    }

    /// Returns the service's deltas and the row's digest, if the row is large and a merge is all that a write does to it.
    fn delta_base<'a>(
        &mut self,
        rows: &KeyRows,
        target: &Target<'a>,
    ) -> Option<(&'a dyn ErasedDeltas, Digest)> {
        let codec = target.service.deltas?;
        let (held, n_val) = rows.held.item()?;

        let is_large = held.len() >= ITEM_BYTES_MIN || self.context.audits_deltas;
        let is_intact = !rows.in_gap && !rows.held.is_partial();
        if !is_large || !is_intact || n_val != target.n || self.context.histories.is_pruning(target.at) {
            return None;
        }
        Some((codec, Digest(self.side(target.service.storage).notes.digest?)))
    }

    /// Chooses how to store `after`, the result of applying `deltas` to the row.
    fn form_of(&self, rows: &KeyRows, target: &Target<'_>, deltas: &[Bytes], after: &ItemVersion) -> RowForm {
        let tailed = self.stores_tails(target).then(|| {
            let appended = stored_body(rows).and_then(|body| body.append(deltas, after.item.len()));
            appended.unwrap_or_else(|| TailedItem::new(after.item.clone()))
        });
        RowForm { tailed, keeps_entries: after.keeps_entries }
    }

    fn stores_tails(&self, target: &Target<'_>) -> bool {
        target.service.layouts.tag() == RowTag::ITEM
            && self.context.store(target.service.storage).writes_patches()
    }

    /// In the simulator, asserts that the job leaves the item and the digest that merging `whole` would.
    fn audit(&self, rows: &KeyRows, target: &Target<'_>, whole: &[u8], digest: Digest) {
        if !self.context.audits_deltas || whole.is_empty() {
            return;
        }

        let codec = target.service.deltas.expect("the job has used a delta");
        let held = folded(&rows.held, codec).item().expect("a delta needs an item").0.clone();
        let expected = match (target.service.merge)(&held, &Bytes::copy_from_slice(whole)) {
            Ok(Absorbed::Changed(merged)) => merged,
            _ => held.clone(),
        };
        assert_eq!(target.digest(&expected), Ok(digest), "deltas and the whole item give different digests");

        let stored = match (&rows.form.tailed, &rows.after) {
            (Some(body), _) => body.clone().fold(codec),
            (None, After::Item(put)) => Some(put.item.clone()),
            (None, _) => return,
        };
        assert!(stored == Some(expected), "deltas and the whole item give different rows");
    }
}

/// Returns the base and tail that the row has in the store.
fn stored_body(rows: &KeyRows) -> Option<TailedItem> {
    TailedItem::of(&Row::decode_sound(rows.stored.as_ref()?).ok()?)
}

fn folded(held: &Content, codec: &dyn ErasedDeltas) -> Content {
    match held {
        Content::Row(row) => Content::decoded(fold_row(row.clone(), Some(codec))),
        other => other.clone(),
    }
}

fn bad_request(error: BadArchive) -> Failure {
    Failure::because(FailureCode::BadRequest, error)
}
