//! A key-value store with three replicas. Each vnode keeps its keys in a redb file of its own.

use redb::{Database, ReadableTable as _, TableDefinition, WriteTransaction};
use rondel_core::{
    prelude::*,
    proto::{Msg, Wire as _},
};
use std::path::Path;

const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");
/// A node has many vnodes, so each gets a small cache.
const CACHE_BYTES: usize = 1 << 20;

/// The latest write of a key. A delete stores `None`, or the other replicas would bring the value back.
type Value = Latest<Option<String>>;

pub(crate) struct Store {
    /// The changes since the last flush. `None` after a failed one, when core opens the vnode again.
    changes: Option<WriteTransaction>,
    database: Database,
}

#[vnode("store", state = Durable, n = 3)]
impl Store {
    fn open((): &(), _: Partition, directory: &Path) -> Result<Self, BoxError> {
        let database =
            Database::builder().set_cache_size(CACHE_BYTES).create(directory.join("store.redb"))?;
        Ok(Self { changes: Some(database.begin_write()?), database })
    }

    /// Commits the writes of a batch of commands with one sync.
    fn flush(&mut self) -> Result<(), BoxError> {
        self.changes.take().ok_or("a commit has failed")?.commit()?;
        self.changes = Some(self.database.begin_write()?);
        Ok(())
    }

    /// Sets a key, or deletes it with `None`.
    #[ask(1)]
    pub(crate) fn put(&mut self, text: Option<String>, ctx: &mut Ctx) -> Result<(), Refusal> {
        let mut value = self.value(ctx.key()).map_err(refusal)?;
        value.set(text, ctx)?;
        self.import(ctx.key(), Some(value)).map_err(refusal)
    }

    #[ask(2)]
    pub(crate) fn get(&self, ctx: &Ctx) -> Result<Option<String>, Refusal> {
        Ok(self.value(ctx.key()).map_err(refusal)?.get().cloned().flatten())
    }

    fn value(&self, key: &[u8]) -> Result<Value, BoxError> {
        let table = self.table()?;
        let stored = table.get(key)?;
        stored.map_or_else(|| Ok(Value::default()), |stored| decode(stored.value()))
    }

    fn table(&self) -> Result<redb::Table<'_, &'static [u8], &'static [u8]>, BoxError> {
        Ok(self.changes.as_ref().ok_or("a commit has failed")?.open_table(VALUES)?)
    }
}

impl Handoff for Store {
    type Value = Value;

    fn export(&self, from: &[u8], page: &mut ExportPage<Value>) -> Result<(), BoxError> {
        for entry in self.table()?.range(from..)? {
            let (key, value) = entry?;
            if !page.push(key.value(), &decode(value.value())?) {
                break;
            }
        }
        Ok(())
    }

    fn import(&mut self, key: &[u8], value: Option<Value>) -> Result<(), BoxError> {
        let mut table = self.table()?;
        match value {
            Some(value) => table.insert(key, &*value.encode())?,
            None => table.remove(key)?,
        };
        Ok(())
    }
}

fn decode(stored: &[u8]) -> Result<Value, BoxError> {
    Ok(Msg::<Value>::from_bytes(stored.to_vec().into())?.to_owned())
}

fn refusal(error: BoxError) -> Refusal {
    Refusal::Because(error.to_string())
}
