//! A key-value store with three replicas. Each vnode keeps its keys in a redb file of its own.

use redb::{
    BackendError, Database, DatabaseError, ReadableTable as _, StorageBackend, StorageError, TableDefinition,
    WriteTransaction,
};
use rondel_core::{
    env::File,
    prelude::*,
    proto::{Msg, Wire as _},
};
use std::sync::Arc;

const FILE: &str = "store.redb";
const NEW_FILE: &str = "store.redb.new";
/// A corrupt file is kept under this name until the vnode has been refilled, so that a crash can't hide the loss.
const CORRUPT_FILE: &str = "store.redb.corrupt";
const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");
/// A node has many vnodes, so each gets a small cache.
const CACHE_BYTES: usize = 1 << 20;

/// The latest write of a key. A delete stores `None`, or the other replicas would bring the value back.
type Value = Latest<Option<String>>;

pub(crate) struct Store {
    /// The changes since the last flush. `None` after a failed one, when core opens the vnode again.
    changes: Option<WriteTransaction>,
    database: Database,
    /// Set while it holds a corrupt file.
    damaged: Option<VnodeDirectory>,
}

/// Gives redb a file of core's, so that the simulator's power failures reach it.
#[derive(Debug)]
struct RedbFile(Arc<dyn File>);

#[vnode("store", state = Durable, n = 3, marker = is_deleted)]
impl Store {
    fn open((): &(), _: Partition, directory: &VnodeDirectory) -> Result<Self, BoxError> {
        let open = |name| -> Result<Database, BoxError> {
            let file = RedbFile(directory.open(name)?);
            Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file)?)
        };

        let has = |name: &str| directory.list().map(|names| names.iter().any(|other| other == name));
        // redb can't open a file whose creation a power failure has interrupted.
        let create = || -> Result<Database, BoxError> {
            directory.remove(NEW_FILE)?;
            drop(open(NEW_FILE)?);
            directory.rename(NEW_FILE, FILE)?;
            open(FILE)
        };

        let database = match if has(FILE)? { open(FILE) } else { create() } {
            Err(error) if is_corruption(&error) => {
                directory.rename(FILE, CORRUPT_FILE)?;
                create()?
            }
            opened => opened?,
        };
        let damaged = has(CORRUPT_FILE)?.then(|| directory.clone());
        Ok(Self { changes: Some(database.begin_write()?), database, damaged })
    }

    /// Has core refill the vnode from the other replicas after a corruption.
    #[event]
    fn event(&mut self, event: VnodeEvent, ctx: &mut Ctx) {
        match (event, &self.damaged) {
            (VnodeEvent::Started(StateOrigin::Copied), Some(directory)) => {
                // If the file stays, the next start only refills the vnode again.
                _ = directory.remove(CORRUPT_FILE);
                self.damaged = None;
            }
            (VnodeEvent::Started(_), Some(_)) => ctx.report_loss(),
            _ => {}
        }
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

impl StorageBackend for RedbFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_at(offset, out)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }
}

fn is_corruption(error: &BoxError) -> bool {
    matches!(error.downcast_ref(), Some(DatabaseError::Storage(StorageError::Corrupted(_))))
}

fn is_deleted(value: &Value) -> bool {
    value.get().is_none_or(Option::is_none)
}

fn decode(stored: &[u8]) -> Result<Value, BoxError> {
    Ok(Msg::<Value>::from_bytes(stored.to_vec().into())?.to_owned())
}

fn refusal(error: BoxError) -> Refusal {
    Refusal::Because(error.to_string())
}
