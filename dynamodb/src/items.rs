//! Reads and writes of single items.
//!
//! Items are read in place, because a decoded list of small maps takes a hundred times its stored size. An update
//! decodes only the top-level attributes that it names.

use crate::{
    CancellationReason, ChangeKind, ITEM_BYTES_MAX, Table, TableError, TableStore, WriteError,
    catalog::ATTEMPTS_MAX,
    error::RETRY_IN_DOUBT,
    item_row::ItemRow,
    keys,
    model::{self, Condition, EncodedItem, Item, Update},
    write::{ItemChange, WriteItem, WriteReply},
};
use rondel_core::{
    proto::boxed,
    register::{RegisterError, Registers},
};

const LARGE_ITEM_BYTES: usize = 64 << 10;
const OUTBOX_FULL: &str = "the item changes faster than its stream and global indexes can follow";

/// A write of one item.
#[derive(Debug, Clone)]
pub struct ItemWrite {
    /// What it does.
    pub action: WriteAction,
    /// What must hold for the stored item.
    pub condition: Option<Condition>,
    /// Whether the outcome includes the item from before and after the write.
    pub returns_items: bool,
}

/// What a write does.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_enums, reason = "a listener must authorize each action")]
pub enum WriteAction {
    /// Stores this item.
    Put(Item),
    /// As `Put`, but accepts invalid index keys, which an item that is older than its index may have.
    Restore(Item),
    /// Changes the item with this key, or creates it unless the update only removes.
    Update(Item, Update),
    /// Deletes the item with this key.
    Delete(Item),
    /// Only checks the condition on the item with this key.
    Check(Item),
}

/// The outcome of a write. Both items are `None` unless the write has [asked for them](ItemWrite::returns_items).
#[derive(Debug, Clone, Default)]
pub struct WrittenItem {
    /// The item before the write.
    pub old: Option<Item>,
    /// The item after the write.
    pub new: Option<Item>,
}

/// The outcome of one attempt of a write.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_enums, reason = "a listener must answer each outcome")]
pub enum WriteOutcome {
    /// The write has taken effect.
    Written(WrittenItem),
    /// An earlier attempt has applied an update that [returns its items](ItemWrite::returns_items). The old item is gone. This
    /// is the new one, unless it has changed again.
    Repeated(Option<Item>),
}

/// As [`WriteOutcome`], with the items in their stored form.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct EncodedWrite {
    /// The item before the write.
    pub old: Option<EncodedItem>,
    /// The item after the write.
    pub new: Option<EncodedItem>,
    /// See [`WriteOutcome::Repeated`].
    pub is_repeated: bool,
}

/// Why a write had no effect, and the item if its condition has failed.
pub(crate) struct RefusedWrite {
    pub(crate) reason: CancellationReason,
    pub(crate) item: Option<EncodedItem>,
}

impl EncodedWrite {
    pub(crate) fn decode(&self) -> WrittenItem {
        WrittenItem {
            old: self.old.as_ref().map(EncodedItem::decode),
            new: self.new.as_ref().map(EncodedItem::decode),
        }
    }
}

impl From<RefusedWrite> for WriteError {
    fn from(refused: RefusedWrite) -> Self {
        Self { error: refused.reason.into(), items: vec![refused.item] }
    }
}

impl From<WriteAction> for ItemWrite {
    fn from(action: WriteAction) -> Self {
        Self { action, condition: None, returns_items: false }
    }
}

impl ItemWrite {
    /// Checks all that does not depend on the stored item, and returns bytes that identify the item among all tables.
    ///
    /// # Errors
    /// [`TableError::Key`], [`TableError::Invalid`].
    pub fn validate(&self, table: &Table) -> Result<Vec<u8>, TableError> {
        let schema = table.schema();
        let item = match &self.action {
            WriteAction::Put(item) | WriteAction::Restore(item) => item,
            WriteAction::Delete(key) | WriteAction::Check(key) => return table.item_key(key),
            WriteAction::Update(key, update) => {
                let key = table.item_key(key)?;
                return match schema.keys.attributes().find(|attribute| update.touches(&attribute.name)) {
                    Some(attribute) => Err(TableError::Invalid(format!(
                        "One or more parameter values were invalid: Cannot update attribute {}. This attribute is part of the key",
                        attribute.name
                    ))),
                    None => Ok(key),
                };
            }
        };

        schema.keys.check_item(item)?;
        if matches!(self.action, WriteAction::Put(_)) {
            schema.check_index_keys(None, item)?;
        }
        if model::item_size(item) > ITEM_BYTES_MAX {
            return Err(TableError::Invalid("Item size has exceeded the maximum allowed size".into()));
        }
        Ok(keys::of_item(table.id, &schema.keys, item))
    }

    pub(crate) fn to_message(&self, table: &Table) -> WriteItem {
        let change = match &self.action {
            WriteAction::Put(item) | WriteAction::Restore(item) => ItemChange::Put(model::encode_item(item)),
            WriteAction::Update(key, update) => {
                ItemChange::Update { key: model::encode_item(key), update: update.encode() }
            }
            WriteAction::Delete(_) => ItemChange::Delete,
            WriteAction::Check(_) => ItemChange::Check,
        };

        let mut message = WriteItem::new(table, change);
        message.condition = self.condition.as_ref().map(Condition::encode);
        message.returns_items = self.returns_items;
        message
    }
}

impl Table {
    /// Checks a key, and returns bytes that identify its item among all tables.
    ///
    /// # Errors
    /// [`TableError::Key`].
    pub fn item_key(&self, key: &Item) -> Result<Vec<u8>, TableError> {
        self.schema().keys.check_key(key)?;
        Ok(keys::of_item(self.id, &self.schema().keys, key))
    }
}

impl TableStore {
    /// Reads an item. The result reflects every write that was acknowledged or read before the call.
    ///
    /// # Errors
    /// [`TableError`]. A retry is always safe.
    #[boxed]
    pub async fn get_item(&self, table: &Table, key: &Item) -> Result<Option<Item>, TableError> {
        Ok(self.get_encoded(table, key).await?.map(|item| item.decode()))
    }

    /// As [`TableStore::get_item`], without decoding.
    ///
    /// # Errors
    /// [`TableError`]. A retry is always safe.
    pub async fn get_encoded(&self, table: &Table, key: &Item) -> Result<Option<EncodedItem>, TableError> {
        self.read_item(table, &table.item_key(key)?).await
    }

    /// Puts, updates or deletes an item.
    ///
    /// # Errors
    /// [`TableError`]. After an unknown outcome, the store has not repeated the write.
    #[boxed]
    pub async fn write_item(&self, table: &Table, write: &ItemWrite) -> Result<WrittenItem, TableError> {
        match self.attempt_write(table, write).await? {
            WriteOutcome::Written(written) => Ok(written),
            WriteOutcome::Repeated(_) => Err(RegisterError::Unknown.into()),
        }
    }

    /// As [`TableStore::write_item`], for a request that its client may repeat. An item applies an update once for each
    /// [call](rondel_core::request::RequestOrigin), or refuses the retry with [`TableError::RetryInDoubt`].
    ///
    /// # Errors
    /// As [`TableStore::write_item`].
    #[boxed]
    pub async fn attempt_write(&self, table: &Table, write: &ItemWrite) -> Result<WriteOutcome, TableError> {
        let written = self.attempt_encoded(table, write).await?;
        Ok(match written.is_repeated {
            true => WriteOutcome::Repeated(written.decode().new),
            false => WriteOutcome::Written(written.decode()),
        })
    }

    /// As [`TableStore::attempt_write`], without decoding.
    ///
    /// # Errors
    /// As [`TableStore::write_item`].
    #[boxed]
    pub async fn attempt_encoded(
        &self,
        table: &Table,
        write: &ItemWrite,
    ) -> Result<EncodedWrite, WriteError> {
        let returns_update = write.returns_items && matches!(write.action, WriteAction::Update(..));
        let mut reloaded;
        let mut table = table;
        for _ in 0..ATTEMPTS_MAX {
            let key = write.validate(table)?;
            self.pause(self.write_delay(&key)?).await;
            let message = write.to_message(table);
            let reply =
                self.rows_for(&message)?.alter(&key, &message).await.map_err(|error| match error {
                    RegisterError::Refused(why) if why == RETRY_IN_DOUBT => TableError::RetryInDoubt,
                    error => error.into(),
                })?;
            match reply {
                WriteReply::Stale => reloaded = self.reload(table).await?,
                reply => {
                    let is_repeated =
                        returns_update && matches!(reply, WriteReply::Done { old: None, kind: None, .. });
                    return Ok(EncodedWrite { is_repeated, ..self.finish_write(table, &key, reply).await?? });
                }
            }
            table = &reloaded;
        }
        Err(TableError::DEFINITION_CHANGING.into())
    }

    #[boxed]
    pub(crate) async fn read_item(
        &self,
        table: &Table,
        key: &[u8],
    ) -> Result<Option<EncodedItem>, TableError> {
        let Some(row) = self.rows::<ItemRow>()?.get(key).await? else { return Ok(None) };
        self.ensure_indexed(table, key, row.value.version).await?;

        // Validating many small values takes milliseconds, for which other users' requests would wait.
        match row.value.attributes.as_ref().is_some_and(|attributes| attributes.len() > LARGE_ITEM_BYTES) {
            true => self.env().on_callback_thread(move || row.value.into_item()).await,
            false => row.value.into_item(),
        }
    }

    pub(crate) fn rows_for(&self, message: &WriteItem) -> Result<Registers<ItemRow>, TableError> {
        match message.change {
            ItemChange::Delete | ItemChange::Expire | ItemChange::Check | ItemChange::Upgrade => {
                Ok(self.rows()?.frees_room())
            }
            ItemChange::Put(_) | ItemChange::Update { .. } | ItemChange::Salvage { .. } => self.rows(),
        }
    }

    /// Does what must precede the response to a write, and validates its reply.
    #[boxed]
    pub(crate) async fn finish_write(
        &self,
        table: &Table,
        key: &[u8],
        reply: WriteReply,
    ) -> Result<Result<EncodedWrite, RefusedWrite>, TableError> {
        let checked = |item: Option<Vec<u8>>| item.map(EncodedItem::new).transpose();
        Ok(match reply {
            WriteReply::Done { old, new, kind, has_outbox, version } => {
                if has_outbox {
                    self.note_write(table, key);
                }
                if kind == Some(ChangeKind::Insert) {
                    self.sample_collection(key, None);
                }
                // The write has happened, so no error may say that nothing was done.
                self.ensure_indexed(table, key, version).await.map_err(|_| RegisterError::Unknown)?;
                Ok(EncodedWrite { old: checked(old)?, new: checked(new)?, is_repeated: false })
            }
            WriteReply::ConditionFailed { old, version } => {
                self.ensure_indexed(table, key, version).await?;
                Err(RefusedWrite { reason: CancellationReason::ConditionFailed(None), item: checked(old)? })
            }
            WriteReply::Invalid(why) => {
                Err(RefusedWrite { reason: CancellationReason::Invalid(why), item: None })
            }
            WriteReply::Stale => return Err(TableError::DEFINITION_CHANGING),
            WriteReply::OutboxFull => {
                self.0.metrics.outbox_full.increment(1);
                self.hint(key);
                Err(RefusedWrite { reason: CancellationReason::Throttled(OUTBOX_FULL), item: None })
            }
        })
    }

    /// Upgrades an item of `version` that lacks a current index. No response may show an item before this: a slow write can
    /// create it behind the backfill, and it would be missing from the index forever.
    #[boxed]
    pub(crate) async fn ensure_indexed(
        &self,
        table: &Table,
        key: &[u8],
        version: u64,
    ) -> Result<(), TableError> {
        let current = match self.current(table).await {
            Err(TableError::NoSuchTable(_)) => return Ok(()),
            current => current?,
        };
        if version < current.terms_version {
            self.upgrade_item(&current, key).await?;
            self.hint(key);
        }
        Ok(())
    }

    pub(crate) async fn upgrade_item(&self, table: &Table, key: &[u8]) -> Result<(), TableError> {
        let upgrade = WriteItem::new(table, ItemChange::Upgrade);
        match self.rows_for(&upgrade)?.alter(key, &upgrade).await {
            // An upgrade changes no attribute, so its caller can simply try again.
            Err(RegisterError::Unknown | RegisterError::Locked) => Err(RegisterError::Unavailable.into()),
            upgraded => Ok(upgraded.map(drop)?),
        }
    }
}
