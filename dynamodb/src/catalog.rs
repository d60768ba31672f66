//! Creates, changes, deletes and lists tables.

use crate::{
    REQUESTS_AT_ONCE, Table, TableDefinition, TableError, TableStore, keys,
    table::{DELETED, LIVE, ReplaceTable},
};
use futures_util::future::try_join_all;
use rondel_core::{
    proto::boxed,
    register::{RegisterError, Versioned},
    request::IndexRange,
    transaction::TransactionError,
};
use std::sync::Arc;

/// How often a request is attempted while other changes of its table win.
pub(crate) const ATTEMPTS_MAX: usize = 16;
const TABLES_AT_ONCE: usize = 100;

impl TableStore {
    /// Creates a table, which is active at once. The caller validates the names and keys.
    ///
    /// # Errors
    /// [`TableError::TableExists`].
    #[boxed]
    pub async fn create_table(&self, definition: TableDefinition) -> Result<Arc<Table>, TableError> {
        let table = Table::new(self.env(), definition, self.cluster().operator().register_loss_number())?;
        match self.rows()?.create(table.name(), &table).await {
            Err(RegisterError::Conflict) => return Err(TableError::TableExists(table.name().into())),
            created => created?,
        };

        // A node may still have a table of this name whose deletion was never acknowledged.
        self.outlast_caches().await;
        Ok(Arc::new(table))
    }

    /// Changes a definition atomically. `change` may run several times. An index that it adds or alters is backfilled, and
    /// another stream view starts a new stream.
    ///
    /// # Errors
    /// That of `change`. [`TableError::NoSuchTable`], also if another table has the name now.
    pub async fn update_table<E: From<TableError>>(
        &self,
        table: &Table,
        change: impl Fn(&mut TableDefinition) -> Result<(), E>,
    ) -> Result<Arc<Table>, E> {
        let changed = self.change_row(table, |held| {
            let mut definition = held.definition.clone();
            change(&mut definition)?;
            Ok::<_, E>(held.redefine(self.env(), definition)?)
        });
        let changed = changed.await?;

        self.outlast_caches().await;
        Ok(Arc::new(changed))
    }

    /// Deletes a table. Its name is free at once, and its rows are removed in the background.
    ///
    /// # Errors
    /// [`TableError::Protected`], [`TableError::NoSuchTable`].
    #[boxed]
    pub async fn delete_table(&self, table: &Table) -> Result<(), TableError> {
        let rows = self.rows::<Table>()?.frees_room();
        for _ in 0..ATTEMPTS_MAX {
            let Versioned { value: mut held, token, .. } = self.read_row(table).await?;
            if held.definition.is_protected {
                return Err(TableError::Protected(table.name().into()));
            }
            held.mark_deleted(self.env());

            // Only this record permits a sweep. A missing row would not do, since an accepted loss can cause that too.
            let mut transaction = self.cluster().transaction();
            transaction.remove(&rows, table.name(), token);
            transaction.alter(&rows, held.row_key(), &ReplaceTable { token: None, table: held });
            match transaction.commit().await {
                Err(TransactionError::Cancelled(_)) => continue,
                committed => committed?,
            };

            self.outlast_caches().await;
            return Ok(());
        }
        Err(TableError::DEFINITION_CHANGING)
    }

    /// Stops a late attempt to delete a table of this name, since the transaction of [`TableStore::delete_table`] has no
    /// fences. A listener calls it first.
    ///
    /// # Errors
    /// [`TableError::Register`], also if a later attempt has arrived first.
    pub async fn fence_table(&self, name: &str) -> Result<(), TableError> {
        Ok(self.rows::<Table>()?.frees_room().fence(name).await?)
    }

    /// Returns the tables whose names follow `after`, in order. Fewer than `limit` mean that there are no more.
    ///
    /// # Errors
    /// [`TableError::Register`] if a partition has no majority.
    pub async fn list_tables(&self, after: Option<&str>, limit: usize) -> Result<Vec<Table>, TableError> {
        self.tables_in(IndexRange::new(LIVE).gt(after.unwrap_or_default()), limit).await
    }

    /// Whether the user with this id owns at least `count` tables.
    ///
    /// # Errors
    /// As [`TableStore::list_tables`].
    #[boxed]
    pub async fn owns_at_least(&self, user: u64, count: usize) -> Result<bool, TableError> {
        // Few clusters have that many tables in all, and the index tells without a read of any.
        let rows = self.rows::<Table>()?;
        let mut range = IndexRange::new(LIVE);
        let mut listed = 0;
        while listed < count {
            let page = rows.range(&range).await?;
            listed += page.entries.len();
            match page.cursor() {
                Some(cursor) => range = range.after(cursor),
                None if listed < count => return Ok(false),
                None => {}
            }
        }

        let mut owned = 0;
        let mut after = None;
        while owned < count {
            let page = self.list_tables(after.as_deref(), TABLES_AT_ONCE).await?;
            owned += page.iter().filter(|table| table.definition.owner.id == user).count();
            let Some(last) = page.get(TABLES_AT_ONCE - 1) else { break };
            after = Some(last.name().to_owned());
        }
        Ok(owned >= count)
    }

    /// Returns up to `limit` deleted tables whose streams can still be read, with one name or any.
    ///
    /// # Errors
    /// As [`TableStore::list_tables`].
    pub async fn deleted_tables(&self, name: Option<&str>, limit: usize) -> Result<Vec<Table>, TableError> {
        let all = IndexRange::new(DELETED);
        self.tables_in(name.map_or(all.clone(), |name| all.gte(name).lte(name)), limit).await
    }

    /// Returns the table with this name and id, even if it was deleted within the last day.
    ///
    /// # Errors
    /// [`TableError::NoSuchTable`].
    #[boxed]
    pub async fn table_with_id(&self, name: &str, id: u64) -> Result<Arc<Table>, TableError> {
        match self.table(name).await {
            Ok(table) if table.id == id => return Ok(table),
            Ok(_) | Err(TableError::NoSuchTable(_)) => {}
            Err(error) => return Err(error),
        }
        let deleted = self.rows::<Table>()?.get(keys::of_deleted_table(name, id)).await?;
        deleted.map(|found| Arc::new(found.value)).ok_or_else(|| TableError::NoSuchTable(name.into()))
    }

    /// Changes a table's row by compare-and-set. A change without effect writes nothing.
    pub(crate) async fn change_row<E: From<TableError>>(
        &self,
        table: &Table,
        change: impl Fn(&mut Table) -> Result<(), E>,
    ) -> Result<Table, E> {
        for _ in 0..ATTEMPTS_MAX {
            let held = self.read_row(table).await?;
            let mut changed = held.value.clone();
            change(&mut changed)?;
            if changed == held.value || self.replace_row(held.token, &changed).await? {
                return Ok(changed);
            }
        }
        Err(TableError::DEFINITION_CHANGING.into())
    }

    #[boxed]
    async fn read_row(&self, table: &Table) -> Result<Versioned<Table>, TableError> {
        let found = self.rows::<Table>()?.get(table.row_key()).await?;
        found
            .filter(|found| found.value.id == table.id)
            .ok_or_else(|| TableError::NoSuchTable(table.name().into()))
    }

    #[boxed]
    async fn replace_row(&self, token: u64, table: &Table) -> Result<bool, TableError> {
        let replace = ReplaceTable { token: Some(token), table: table.clone() };
        Ok(self.rows::<Table>()?.frees_room().alter(table.row_key(), &replace).await?)
    }

    #[boxed]
    async fn tables_in(&self, mut range: IndexRange, limit: usize) -> Result<Vec<Table>, TableError> {
        let rows = self.rows::<Table>()?;
        let mut tables = Vec::new();
        while tables.len() < limit {
            range = range.limit(limit - tables.len());
            let page = rows.range(&range).await?;
            for entries in page.entries.chunks(REQUESTS_AT_ONCE) {
                let reads: Vec<_> = entries.iter().map(|entry| rows.get(entry.key.clone())).collect();
                tables.extend(try_join_all(reads).await?.into_iter().flatten().map(|found| found.value));
            }

            let Some(cursor) = page.cursor() else { break };
            range = range.after(cursor);
        }
        Ok(tables)
    }
}
