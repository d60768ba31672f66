//! The one operation that changes an item. It checks the condition, computes the new item and its terms, and extends the
//! outbox, all in one round or intent. Pure.

use crate::{
    ChangeKind, ITEM_BYTES_MAX, IndexProjection, StreamView, Table, TableError, TableSchema,
    error::RETRY_IN_DOUBT,
    item_row::{ItemRow, PendingRecord, PointerNote},
    keys,
    model::{self, AttributeValue, Condition, EncodedItem, Item, Update},
    streams::StoredChange,
};
use rondel_core::{
    message,
    proto::Msg,
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};
use std::ops::RangeInclusive;

/// DynamoDB takes an older time for a mistake, such as a duration, and keeps the item.
const OVERDUE_S_MAX: u64 = 5 * 365 * 86_400;

#[message(id = 1, reply = WriteReply, released = none)]
pub(crate) struct WriteItem {
    version: u64,
    schema: TableSchema,
    stream: Option<u64>,
    pub(crate) change: ItemChange,
    pub(crate) condition: Option<Vec<u8>>,
    pub(crate) returns_items: bool,
}

/// The items and expressions are in the encodings of the model.
#[wire(released = none)]
pub(crate) enum ItemChange {
    Put(Vec<u8>),
    Update {
        key: Vec<u8>,
        update: Vec<u8>,
    },
    Delete,
    Check,
    /// Computes the terms of this version of the table.
    Upgrade,
    /// Deletes the item if its time has certainly passed.
    Expire,
    /// Writes back a lost item or deletion, if the row still has this token.
    Salvage {
        token: Option<u64>,
        item: Option<Vec<u8>>,
    },
}

#[wire(released = none)]
pub(crate) enum WriteReply {
    /// An update without an `old` item and a `kind` was applied by an earlier attempt. It has `new` if that is still the item.
    Done {
        old: Option<Vec<u8>>,
        new: Option<Vec<u8>>,
        kind: Option<ChangeKind>,
        has_outbox: bool,
        version: u64,
    },
    ConditionFailed {
        old: Option<Vec<u8>>,
        version: u64,
    },
    Invalid(String),
    /// The item knows a later version of the table.
    Stale,
    OutboxFull,
}

/// Returns the expiry times that are due.
pub(crate) fn due_seconds(passed_ms: u64) -> RangeInclusive<u64> {
    let passed_s = passed_ms / 1000;
    passed_s.saturating_sub(OVERDUE_S_MAX).max(1)..=passed_s.saturating_sub(1)
}

impl Alter<ItemRow> for WriteItem {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, ItemRow>) -> Result<WriteReply, Refusal> {
        let reply = match message.to_owned().evaluate(draft) {
            Ok(reply) => reply,
            Err(error @ TableError::Undecodable(_)) => return Err(Refusal::Because(error.to_string())),
            Err(TableError::RetryInDoubt) => return Err(Refusal::Because(RETRY_IN_DOUBT.into())),
            Err(invalid) => WriteReply::Invalid(invalid.to_string()),
        };
        if !matches!(reply, WriteReply::Done { .. }) {
            draft.cancel();
        }
        Ok(reply)
    }
}

impl WriteItem {
    pub(crate) fn new(table: &Table, change: ItemChange) -> Self {
        // Projections can be long, and play no part in a write.
        let mut schema = table.schema().clone();
        schema.indexes.iter_mut().for_each(|index| index.projection = IndexProjection::All);

        let stream = table.stream().map(|stream| stream.id);
        Self { version: table.version, schema, stream, change, condition: None, returns_items: false }
    }

    fn evaluate(&self, draft: &mut Draft<'_, ItemRow>) -> Result<WriteReply, TableError> {
        let mut row =
            draft.value().map_or(ItemRow { version: self.version, ..ItemRow::default() }, Msg::to_owned);
        if row.version > self.version {
            return Ok(WriteReply::Stale);
        }

        // An SDK repeats an update if the response is lost.
        if let ItemChange::Update { update, .. } = &self.change {
            if let Some(receipt) = draft.receipt() {
                let has_outbox = row.has_outbox();
                let new =
                    row.attributes.filter(|_| self.returns_items && receipt.has_token(row.changed_token));
                return Ok(WriteReply::Done { old: None, new, kind: None, has_outbox, version: row.version });
            }
            if draft.may_have_lost_receipt() && !Update::decode(update)?.is_idempotent() {
                return Err(TableError::RetryInDoubt);
            }
            draft.leave_receipt();
        }

        let old = row.attributes.clone().map(EncodedItem::new).transpose()?;
        let old_bytes = row.attributes.as_ref().filter(|_| self.returns_items).cloned();
        if !self.holds(old.as_ref(), draft)? {
            return Ok(WriteReply::ConditionFailed { old: old_bytes, version: row.version });
        }

        let new = self.changed(old.as_ref())?;
        let kind = match (&old, &new) {
            _ if old == new => None,
            (None, _) => Some(ChangeKind::Insert),
            (_, None) if matches!(self.change, ItemChange::Expire) => Some(ChangeKind::Expire),
            (_, None) => Some(ChangeKind::Remove),
            _ => Some(ChangeKind::Modify),
        };
        let old_terms = old.map(|old| self.indexed_part(&old));
        let new_terms = new.as_ref().map(|new| self.indexed_part(new));
        if let Some(kind) = kind {
            if row.is_outbox_full(draft.is_finalized()) {
                return Ok(WriteReply::OutboxFull);
            }
            row.changed_token = draft.next_token();
            row.detach_images()?;
            let before = std::mem::replace(&mut row.attributes, new.map(EncodedItem::into_bytes));
            self.record(&mut row, kind, before, new_terms.as_ref().or(old_terms.as_ref()), draft);
            if draft.is_finalized() {
                row.pack_images();
            }
        }
        if kind.is_some() || matches!(self.change, ItemChange::Upgrade) && row.version < self.version {
            self.set_terms(&mut row, new_terms.as_ref(), draft);
            row.store(draft);
        }

        // An update that leaves its item absent must not look like a repeat.
        let kind = kind.or(row.attributes.is_none().then_some(ChangeKind::Remove));
        let has_outbox = row.has_outbox();
        Ok(WriteReply::Done {
            old: old_bytes,
            new: row.attributes.filter(|_| self.returns_items),
            kind,
            has_outbox,
            version: row.version,
        })
    }

    /// Decodes the attributes from which an item's keys, terms and expiry follow.
    fn indexed_part(&self, item: &EncodedItem) -> Item {
        item.decode_only(|name| self.schema.is_indexed(name))
    }

    fn holds(&self, old: Option<&EncodedItem>, draft: &Draft<'_, ItemRow>) -> Result<bool, TableError> {
        Ok(match (&self.change, &self.condition) {
            (ItemChange::Expire, _) => {
                let old = old.map(|old| self.indexed_part(old));
                self.expires_s(old.as_ref())
                    .is_some_and(|at_s| due_seconds(draft.passed_ms()).contains(&at_s))
            }
            (ItemChange::Salvage { token, .. }, _) => *token == draft.token(),
            (_, Some(condition)) => {
                Condition::decode(condition)?.holds_in(old.unwrap_or(&EncodedItem::default()))
            }
            (_, None) => true,
        })
    }

    fn changed(&self, old: Option<&EncodedItem>) -> Result<Option<EncodedItem>, TableError> {
        let (key, update) = match &self.change {
            ItemChange::Put(item) | ItemChange::Salvage { item: Some(item), .. } => {
                return Ok(Some(EncodedItem::new(item.clone())?));
            }
            ItemChange::Delete | ItemChange::Expire | ItemChange::Salvage { item: None, .. } => {
                return Ok(None);
            }
            ItemChange::Check | ItemChange::Upgrade => return Ok(old.cloned()),
            ItemChange::Update { key, update } => (EncodedItem::new(key.clone())?, Update::decode(update)?),
        };

        if old.is_none() && update.only_removes() {
            return Ok(None);
        }

        let base = old.unwrap_or(&key);
        let is_needed = |name: &str| update.mentions(name) || self.schema.is_indexed(name);
        let old_part = base.decode_only(is_needed);
        let new_part = update.apply(&old_part).map_err(|error| TableError::Invalid(error.to_string()))?;

        let new = base.with(&new_part, is_needed);
        if new.size() > ITEM_BYTES_MAX {
            return Err(TableError::Invalid(
                "Item size to update has exceeded the maximum allowed size".into(),
            ));
        }
        self.schema.check_index_keys(old.and(Some(&old_part)), &new_part)?;
        Ok(Some(new))
    }

    /// Adds the change to the outbox, if the table has a stream. The row already has its new attributes.
    fn record(
        &self,
        row: &mut ItemRow,
        kind: ChangeKind,
        old: Option<Vec<u8>>,
        item: Option<&Item>,
        draft: &Draft<'_, ItemRow>,
    ) {
        let (Some(stream), Some(view), Some(item)) = (self.stream, self.schema.stream, item) else { return };
        let has = |image| view == image || view == StreamView::NewAndOldImages;
        let change = StoredChange {
            kind,
            at_ms: draft.unix_ms(),
            key: model::encode_item(&self.schema.keys.extract(item)),
            old: old.filter(|_| has(StreamView::OldImage)),
            new: None,
        };
        let shares_new_image = has(StreamView::NewImage);
        row.records.push(PendingRecord { stream, token: draft.next_token(), change, shares_new_image });
    }

    /// Stores the item's terms, and notes the pointers that it gains or loses.
    fn set_terms(&self, row: &mut ItemRow, item: Option<&Item>, draft: &Draft<'_, ItemRow>) {
        let terms = |is_global| {
            let indexes = self.schema.indexes.iter().filter(|index| index.is_global() == is_global);
            indexes.filter_map(|index| keys::in_index(index, draft.key(), item?)).collect::<Vec<_>>()
        };
        row.version = self.version;
        row.expires_s = self.expires_s(item);
        row.local_terms = terms(false);
        let before = std::mem::replace(&mut row.pointers, terms(true));

        for pointer in before.iter().chain(&row.pointers) {
            if before.contains(pointer) != row.pointers.contains(pointer) {
                row.notes.retain(|note| note.pointer != *pointer);
                row.notes.push(PointerNote {
                    pointer: pointer.clone(),
                    token: draft.next_token(),
                    at_ms: draft.unix_ms(),
                });
            }
        }
    }

    fn expires_s(&self, item: Option<&Item>) -> Option<u64> {
        match item?.get(self.schema.ttl_attribute.as_ref()?)? {
            AttributeValue::Number(seconds) => seconds.floor_u64(),
            _ => None,
        }
    }
}
