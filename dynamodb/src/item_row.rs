//! An item's row: its attributes, its index terms, and the outbox of what the stream and the global indexes still lack.

use crate::{
    TableError, images,
    keys::{self, BY_KEY, ID_BYTES},
    model::{self, EncodedItem, Item},
    streams::StoredChange,
    write::WriteItem,
};
use rondel_core::{
    Cluster, message,
    proto::{Msg, id::Position},
    register::{Alter, Draft, LostWrite, Operations, Register, RegisterError, SalvageOutcome},
    vnode::{Index, Refusal},
    wire,
};
use std::ops::Range;

/// The index field of the terms of all local indexes.
pub(crate) const LOCAL: &[u8] = b"local";
/// The index field of the items that expire. The term is the table's id and the time in Unix seconds.
pub(crate) const EXPIRING: &[u8] = b"expiring";
/// The index field of the items with an outbox. The term is the table's id and the time of the oldest entry.
pub(crate) const PENDING: &[u8] = b"pending";

/// Each write decodes the outbox, so an item whose outbox has reached one of these bounds takes no more.
const RECORDS_MAX: usize = 128;
const NOTES_MAX: usize = 256;
const RECORD_BYTES_MAX: usize = 2 << 20;
/// The bound until the cluster is finalized, on which the publishers of 0.1.5 rely.
const EARLIER_RECORDS_MAX: usize = 64;

#[wire(released = none)]
#[derive(Default, PartialEq)]
pub(crate) struct ItemRow {
    /// `None` while a deleted item waits for its outbox to be emptied.
    pub(crate) attributes: Option<Vec<u8>>,
    /// The token of the last write that has changed the attributes.
    pub(crate) changed_token: u64,
    /// The version of the table from which the following three were computed.
    pub(crate) version: u64,
    pub(crate) local_terms: Vec<Vec<u8>>,
    pub(crate) pointers: Vec<Vec<u8>>,
    pub(crate) expires_s: Option<u64>,
    pub(crate) notes: Vec<PointerNote>,
    pub(crate) records: Vec<PendingRecord>,
}

/// A pointer that must be added if the item has it, and removed otherwise.
#[wire(released = none)]
#[derive(PartialEq)]
pub(crate) struct PointerNote {
    pub(crate) pointer: Vec<u8>,
    pub(crate) token: u64,
    pub(crate) at_ms: u64,
}

#[wire(released = none)]
#[derive(PartialEq)]
pub(crate) struct PendingRecord {
    pub(crate) stream: u64,
    /// The token of the write. Unlike a counter in the row, it keeps rising across deletes.
    pub(crate) token: u64,
    pub(crate) change: StoredChange,
    /// Whether the row's attributes stand for the new image. A third copy of each item would take a transaction of 4 MiB
    /// past the bytes that it may lock.
    pub(crate) shares_new_image: bool,
}

/// Removes a stream's records, or without a stream the notes, up to a token. Later entries were not delivered.
#[message(id = 2, reply = (), released = none)]
pub(crate) struct TrimOutbox {
    pub(crate) stream: Option<u64>,
    pub(crate) token: u64,
}

impl ItemRow {
    pub(crate) fn item(&self) -> Result<Option<Item>, TableError> {
        Ok(self.attributes.as_deref().map(model::decode_item).transpose()?)
    }

    pub(crate) fn into_item(self) -> Result<Option<EncodedItem>, TableError> {
        Ok(self.attributes.map(EncodedItem::new).transpose()?)
    }

    /// Makes the records independent of the attributes, before these change or the records leave the row.
    pub(crate) fn detach_images(&mut self) -> Result<(), TableError> {
        if let Some(last) = self.records.iter().rposition(|record| record.change.has_image()) {
            self.unpack_images(last..last + 1)?;
        }
        if let Some(record) = self.records.last_mut().filter(|record| record.shares_new_image) {
            record.change.new.clone_from(&self.attributes);
            record.shares_new_image = false;
        }
        Ok(())
    }

    pub(crate) fn pack_images(&mut self) {
        if !self.records.is_empty() {
            images::pack(
                self.records.iter_mut().map(|record| &mut record.change),
                self.attributes.as_deref(),
            );
        }
    }

    /// Returns the records of one stream, which no longer refer to the row.
    pub(crate) fn into_records(mut self, stream: u64) -> Result<Vec<PendingRecord>, TableError> {
        self.detach_images()?;
        if let Some(last) = self.records.iter().rposition(|record| record.stream == stream) {
            self.unpack_images(last..last + 1)?;
        }
        self.records.retain(|record| record.stream == stream);
        Ok(self.records)
    }

    /// Removes a stream's records up to a token, and returns their number.
    fn trim_records(&mut self, stream: u64, token: u64) -> Result<usize, TableError> {
        let is_trimmed = |record: &PendingRecord| record.stream == stream && record.token <= token;
        // The records of an earlier stream may refer to these.
        let first = self.records.iter().position(is_trimmed).unwrap_or(0);
        if let Some(last) = self.records[..first].iter().rposition(|record| record.change.has_image()) {
            self.unpack_images(last..last + 1)?;
        }
        Ok(self.records.extract_if(.., |record| is_trimmed(record)).count())
    }

    fn unpack_images(&mut self, records: Range<usize>) -> Result<(), TableError> {
        images::unpack(
            self.records.iter_mut().map(|record| &mut record.change),
            records,
            self.attributes.as_deref(),
        )
    }

    pub(crate) fn has_outbox(&self) -> bool {
        !self.notes.is_empty() || !self.records.is_empty()
    }

    pub(crate) fn is_outbox_full(&self, is_finalized: bool) -> bool {
        self.records.len() >= if is_finalized { RECORDS_MAX } else { EARLIER_RECORDS_MAX }
            || self.notes.len() >= NOTES_MAX
            || self.records.iter().map(|record| record.change.bytes()).sum::<usize>() >= RECORD_BYTES_MAX
    }

    pub(crate) fn store(&self, draft: &mut Draft<'_, Self>) {
        if self.attributes.is_some() || self.has_outbox() { draft.set(self) } else { draft.delete() }
    }
}

impl Register for ItemRow {
    const NAME: &'static str = "ddb-items";
    const INDEX_VERSION: u32 = 1;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<WriteItem>().add::<TrimOutbox>();
    }

    fn position(key: &[u8]) -> Position {
        keys::position(key, 1)
    }

    fn prefix_len(_: &[u8]) -> usize {
        ID_BYTES
    }

    fn index(key: &[u8], row: &Msg<Self>, out: &mut Index) {
        // A deleted item keeps this term, since a snapshot or a sweep may still need its row.
        out.add(BY_KEY, key);
        if row.attributes.is_none() {
            out.exclude_from_totals();
        }

        let table = keys::leading_number(key);
        row.local_terms.iter().for_each(|term| out.add(LOCAL, term));
        if let Some(expires_s) = row.expires_s.as_ref() {
            out.add(EXPIRING, &keys::prefix(table, expires_s.to_native()));
        }

        let of_records = row.records.iter().map(|record| record.change.at_ms.to_native());
        if let Some(since_ms) = row.notes.iter().map(|note| note.at_ms.to_native()).chain(of_records).min() {
            out.add(PENDING, &keys::prefix(table, since_ms));
        }
    }

    async fn salvage(cluster: &Cluster, lost: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        crate::upkeep::salvage_item(cluster, lost).await
    }
}

impl Alter<ItemRow> for TrimOutbox {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, ItemRow>) -> Result<(), Refusal> {
        let Self { stream, token } = message.to_owned();
        let Some(mut row) = draft.value().map(Msg::to_owned) else { return Ok(()) };

        let trimmed = match stream {
            Some(stream) => {
                row.trim_records(stream, token).map_err(|error| Refusal::Because(error.to_string()))?
            }
            None => row.notes.extract_if(.., |note| note.token <= token).count(),
        };
        if trimmed > 0 {
            row.store(draft);
        }
        Ok(())
    }
}
