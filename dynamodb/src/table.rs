//! A table's row: its definition, and the background work that changes of it have left.

use crate::{IndexScope, SecondaryIndex, StreamView, TableError, TableSchema, keys};
use rondel_core::{
    env::Env,
    message,
    proto::{Msg, Wire as _},
    register::{Alter, Draft, Operations, Register},
    vnode::{Index, Refusal},
    wire,
};
use std::collections::BTreeMap;

/// The index field of the tables that exist. The term is the name.
pub(crate) const LIVE: &[u8] = b"live";
/// The index field of the deleted tables that still have a stream. The term is the name.
pub(crate) const DELETED: &[u8] = b"deleted";

/// The index field of all tables. The term is the id and the version.
pub(crate) const BY_ID: &[u8] = b"id";

const DEFINITION_BYTES_MAX: usize = 128 << 10;
/// The most streams and removed indexes whose rows a table keeps track of.
const REMAINS_MAX: usize = 200;

/// What a user defines of a table.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct TableDefinition {
    /// The table's name, which has no `/`. It can't change.
    pub name: String,
    /// The user who has created the table, or to whom an operator has given it.
    pub owner: TableOwner,
    /// Its keys, indexes, expiry and stream.
    pub schema: TableSchema,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// Whether a deletion is refused.
    pub is_protected: bool,
    /// The settings that the API only reports, such as the throughput, as a JSON object. Empty text means the defaults.
    pub settings: String,
}

/// The user who owns a table.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct TableOwner {
    /// The user's id, which a later user of the same name does not have.
    pub id: u64,
    /// The user's name.
    pub name: String,
}

/// A stored table.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Table {
    /// A random id, with which the keys of all its rows begin.
    pub id: u64,
    /// Its definition.
    pub definition: TableDefinition,
    /// When it was created, in Unix milliseconds.
    pub created_ms: u64,
    /// When it was deleted. Only its streams can be read from then on.
    pub deleted_ms: Option<u64>,
    /// The streams that can be read, oldest first.
    pub streams: Vec<TableStream>,
    /// Rises with each change of the schema.
    pub(crate) version: u64,
    /// An item that was written under a lower version lacks an index or its expiry.
    pub(crate) terms_version: u64,
    /// The `terms_version` of the last complete backfill.
    pub(crate) backfilled_version: u64,
    /// The last item that the running backfill has finished.
    pub(crate) backfill_cursor: Vec<u8>,
    /// The ids of removed indexes and streams, and the times of their removal.
    pub(crate) retired: Vec<(u64, u64)>,
    /// The cluster's loss number, as far as the global indexes and the stream have been renewed for it.
    pub(crate) loss_number: u64,
}

/// A stream of a table's changes.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct TableStream {
    /// A random id.
    pub id: u64,
    /// What it records.
    pub view: StreamView,
    /// When it was enabled, in Unix milliseconds. No two streams of a table have the same time.
    pub created_ms: u64,
    /// When it was disabled.
    pub disabled_ms: Option<u64>,
    /// Whether all its shards have ended.
    pub is_closed: bool,
}

impl TableDefinition {
    /// Returns a definition without tags, protection or settings.
    #[must_use]
    pub fn new(name: String, owner: TableOwner, schema: TableSchema) -> Self {
        Self { name, owner, schema, tags: BTreeMap::new(), is_protected: false, settings: String::new() }
    }
}

impl Table {
    /// Returns the table's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.definition.name
    }

    /// Returns the table's keys, indexes, expiry and stream.
    #[must_use]
    pub fn schema(&self) -> &TableSchema {
        &self.definition.schema
    }

    /// Whether an index still lacks items that are older than it. It can't be read meanwhile.
    #[must_use]
    pub fn is_backfilling(&self, index: &SecondaryIndex) -> bool {
        index.version > self.backfilled_version
    }

    /// Returns the stream that new changes go to.
    #[must_use]
    pub fn stream(&self) -> Option<&TableStream> {
        self.streams.last().filter(|stream| stream.disabled_ms.is_none())
    }

    pub(crate) fn new(env: &Env, definition: TableDefinition, loss_number: u64) -> Result<Self, TableError> {
        let schema = TableSchema { indexes: Vec::new(), stream: None, ..definition.schema.clone() };
        let mut table = Self {
            id: keys::new_id(env, schema.is_spread),
            definition: TableDefinition { schema, ..definition.clone() },
            created_ms: env.unix_ms(),
            deleted_ms: None,
            streams: Vec::new(),
            version: 0,
            terms_version: 0,
            backfilled_version: 0,
            backfill_cursor: Vec::new(),
            retired: Vec::new(),
            loss_number,
        };

        table.redefine(env, definition)?;
        table.backfilled_version = table.terms_version;
        Ok(table)
    }

    /// Replaces the definition, and records the work that follows from the differences.
    pub(crate) fn redefine(&mut self, env: &Env, mut new: TableDefinition) -> Result<(), TableError> {
        let old = self.schema().clone();
        if new.name != self.name() || new.schema.keys != old.keys || new.schema.is_spread != old.is_spread {
            return Err(TableError::Invalid("a table's name, key and placement can't be changed".into()));
        }
        if new.encode().len() > DEFINITION_BYTES_MAX {
            return Err(TableError::LimitExceeded("a table's definition is limited to 128 KiB"));
        }
        self.version += u64::from(new.schema != old);

        let removed = old.indexes.iter().filter(|index| !new.schema.indexes.contains(index));
        self.retired.extend(removed.map(|index| (index.id, env.unix_ms())));
        for index in new.schema.indexes.iter_mut().filter(|index| !old.indexes.contains(index)) {
            self.check_remains()?;
            index.id = keys::new_id(env, index.scope == IndexScope::GlobalSpread);
            index.version = self.version;
            self.restart_backfill();
        }
        if new.schema.ttl_attribute.is_some() && new.schema.ttl_attribute != old.ttl_attribute {
            self.restart_backfill();
        }

        self.definition = new;
        if self.schema().stream != old.stream {
            if self.schema().stream.is_some() {
                self.check_remains()?;
            }
            self.replace_stream(env);
        }
        Ok(())
    }

    /// After an accepted loss, items and pointers may have gone back, and the stream no longer leads to the table.
    pub(crate) fn renew_after_loss(&mut self, env: &Env, loss_number: u64) {
        if self.loss_number >= loss_number {
            return;
        }

        self.loss_number = loss_number;
        // The row itself may have gone back, and items refuse a version below their own.
        self.version = self.version.max(loss_number << 32) + 1;
        self.replace_stream(env);
        if !self.schema().indexes.is_empty() || self.schema().ttl_attribute.is_some() {
            self.restart_backfill();
        }
    }

    pub(crate) fn mark_deleted(&mut self, env: &Env) {
        self.deleted_ms = Some(env.unix_ms());
        self.definition.schema.stream = None;
        self.replace_stream(env);
    }

    /// Returns the key of the table's row. A deletion frees the name.
    pub(crate) fn row_key(&self) -> String {
        if self.deleted_ms.is_some() {
            keys::of_deleted_table(self.name(), self.id)
        } else {
            self.name().into()
        }
    }

    fn restart_backfill(&mut self) {
        self.terms_version = self.version;
        self.backfill_cursor.clear();
    }

    fn replace_stream(&mut self, env: &Env) {
        let now_ms = env.unix_ms();
        let created_ms = self.streams.last().map_or(now_ms, |last| now_ms.max(last.created_ms + 1));
        if let Some(last) = self.streams.last_mut() {
            last.disabled_ms.get_or_insert(now_ms);
        }
        if let Some(view) = self.schema().stream {
            self.streams.push(TableStream {
                id: env.random_u64(),
                view,
                created_ms,
                disabled_ms: None,
                is_closed: false,
            });
        }
    }

    fn check_remains(&self) -> Result<(), TableError> {
        if self.streams.len() + self.retired.len() < REMAINS_MAX {
            return Ok(());
        }
        Err(TableError::LimitExceeded(
            "the table has had 200 streams and indexes removed within two days: try again later",
        ))
    }
}

impl Register for Table {
    const NAME: &'static str = "ddb-tables";
    const INDEX_VERSION: u32 = 1;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<ReplaceTable>();
    }

    fn index(_: &[u8], table: &Msg<Self>, out: &mut Index) {
        let table = table.to_owned();
        out.add(BY_ID, &keys::prefix(table.id, table.version));
        if table.deleted_ms.is_none() {
            out.add(LIVE, table.name().as_bytes());
        } else if !table.streams.is_empty() {
            out.add(DELETED, table.name().as_bytes());
        }
    }
}

/// Stores a table, if its row has `token`, or unconditionally. Unlike core's compare-and-set it can run on a full disk, where
/// deleting a table or an index is the remedy.
#[message(id = 1, reply = bool, released = none)]
pub(crate) struct ReplaceTable {
    pub(crate) token: Option<u64>,
    pub(crate) table: Table,
}

impl Alter<Table> for ReplaceTable {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Table>) -> Result<bool, Refusal> {
        let Self { token, table } = message.to_owned();
        let is_current = token.is_none() || token == draft.token();
        if is_current {
            draft.set(&table);
        }
        Ok(is_current)
    }
}
