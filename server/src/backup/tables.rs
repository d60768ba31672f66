//! DynamoDB tables in backups. A table appears as a bucket of the type `dynamodb`, with one [`Row`] for each item.
//!
//! A table's [`TableRecord`] follows its items, and is left out if the table is deleted during the scan. Items without a
//! record are therefore incomplete, and must not be restored. A restore is ordinary writes, which rebuild the indexes.
//!
//! A recreated table gets a new stream and its quota, but not its grants. Its ARN stays the same in a new cluster,
//! unless tables were enabled there before the restore.

use super::{
    Backups, Holds, RestoreError, RewindVerdict, Row, SERVICE_MARKER, changes::ChangeScope,
    s3::BucketOutcome, user_id,
};
use crate::{
    links::{has_type, part_name},
    services::{RestoreOptions, RowStream},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_access::DYNAMODB_TYPE;
use rondel_buckets::put_part;
use rondel_core::{node::ChangeError, request::RequestError, transaction::Snapshot};
use rondel_dynamodb::{
    ChangedItem, ItemWrite, SecondaryIndex, Table, TableDefinition, TableError, TableOwner, TableStore,
    WriteAction,
    model::{self, AttributePath, Condition, Item},
};
use rondel_kv::Restored;
use rondel_proto::{Msg, Wire as _, boxed};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The service in the rows of items and records. The row of a record has an empty key.
const SERVICE: &[u8] = b"dynamodb";
const TABLES_PER_PAGE: usize = 100;

/// A table without its items. The field names are part of the backup format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    /// The table's name.
    pub name: String,
    /// The name of its owner.
    pub owner: String,
    /// The id of its owner.
    pub owner_id: u64,
    /// Whether the owner had been removed, so that no user of that name may get the table.
    pub is_orphaned: bool,
    /// Tells the table from earlier ones of the same name. Earlier releases record none.
    #[serde(default)]
    pub id: u64,
    account: u64,
    /// The encoded [`portable_definition`], in Base64.
    definition: String,
}

impl TableRecord {
    fn new(store: &TableStore, table: &Table) -> Result<Self, TableError> {
        let owner = &table.definition.owner;
        Ok(Self {
            name: table.name().into(),
            owner: owner.name.clone(),
            owner_id: owner.id,
            is_orphaned: user_id(store.cluster(), &owner.name) != Some(owner.id),
            id: table.id,
            account: store.account()?,
            definition: BASE64_STANDARD.encode(portable_definition(table).encode()),
        })
    }

    /// Returns the record of a copy under another name, which has the indexes but no stream, TTL or deletion protection.
    /// Returns `None` if the definition is malformed.
    #[must_use]
    pub fn copy_named(&self, name: &str) -> Option<Self> {
        let mut definition = self.to_definition()?;
        name.clone_into(&mut definition.name);
        definition.schema.stream = None;
        definition.schema.ttl_attribute = None;
        definition.is_protected = false;
        Some(Self {
            name: name.into(),
            definition: BASE64_STANDARD.encode(definition.encode()),
            ..self.clone()
        })
    }

    fn to_definition(&self) -> Option<TableDefinition> {
        let encoded = BASE64_STANDARD.decode(&self.definition).ok()?;
        let definition = Msg::<TableDefinition>::from_bytes(encoded.into()).ok()?.to_owned();
        let owner = TableOwner { id: self.owner_id, name: self.owner.clone() };
        (definition.name == self.name).then_some(TableDefinition { owner, ..definition })
    }
}

impl Row {
    /// Returns the row of a table's item. `label` names it in selections and errors, and must not be empty. A backup
    /// uses the item's key in DynamoDB's JSON.
    ///
    /// # Panics
    /// If the table's name has 64 KiB or more.
    #[must_use]
    pub fn of_table_item(table: &str, label: &str, item: &Item) -> Self {
        Self::in_table(table, label, model::encode_item(item))
    }

    /// Returns the table whose item or record the row holds, or `None` for other rows.
    #[must_use]
    pub fn table_name(&self) -> Option<&str> {
        let [_, table, _] = (self.service_and_key().0 == SERVICE).then(|| self.names())??;
        str::from_utf8(table).ok()
    }

    /// Returns the record that the row holds, or `None` for other rows.
    #[must_use]
    pub fn table_record(&self) -> Option<serde_json::Result<TableRecord>> {
        let is_record = self.table_name().is_some() && matches!(self.names(), Some([_, _, []]));
        is_record.then(|| serde_json::from_slice(&self.item))
    }

    fn of_table_record(store: &TableStore, table: &Table) -> Result<Self, TableError> {
        let record = serde_json::json!(TableRecord::new(store, table)?);
        Ok(Self::in_table(table.name(), "", record.to_string().into()))
    }

    fn in_table(table: &str, label: &str, item: Vec<u8>) -> Self {
        let mut row = SERVICE_MARKER.to_vec();
        for part in [SERVICE, DYNAMODB_TYPE, table.as_bytes()] {
            put_part(&mut row, part);
        }
        row.extend(label.as_bytes());
        Self { holds: Holds::Value, row: row.into(), item: item.into() }
    }
}

impl Backups {
    /// Returns whether the cluster has the named table, or any table.
    ///
    /// # Errors
    /// [`TableError`] if a partition has no majority.
    pub async fn has_table(&self, name: Option<&str>) -> Result<bool, TableError> {
        match (name, self.registry.tables().filter(|store| store.is_enabled())) {
            (_, None) => Ok(false),
            (Some(name), Some(store)) => Ok(find_table(store, name).await?.is_some()),
            (None, Some(store)) => Ok(!store.list_tables(None, 1).await?.is_empty()),
        }
    }

    /// Returns the names of the attributes in a table's primary key, or none if there is no such table.
    ///
    /// # Errors
    /// As [`Backups::has_table`].
    pub async fn key_attributes(&self, name: &str) -> Result<Vec<String>, TableError> {
        let Some(store) = self.registry.tables() else { return Ok(Vec::new()) };
        let table = find_table(store, name).await?;
        Ok(table
            .iter()
            .flat_map(|table| table.schema().keys.attributes())
            .map(|key| key.name.clone())
            .collect())
    }

    /// Enables tables and creates this one, unless its name is taken. It must precede the table's items.
    ///
    /// A table of another owner is refused, because that user could read the restored items. `replace` overrides this if the
    /// operator `has_named` the table.
    ///
    /// # Errors
    /// [`ChangeError`]. `Refused` if the cluster can't have tables. Trying again is harmless.
    #[boxed]
    pub async fn restore_table(
        &self,
        record: &TableRecord,
        options: RestoreOptions,
        has_named: bool,
    ) -> Result<BucketOutcome, ChangeError> {
        let refused = |why: &str| ChangeError::Refused(why.into());
        let undecided = |error: TableError| ChangeError::Undecided(error.to_string());
        let store = self.registry.tables().ok_or_else(|| refused("this node can't store tables"))?;
        let definition =
            record.to_definition().ok_or_else(|| refused("a table's definition is malformed"))?;
        if !store.is_enabled() && has_type(store.cluster(), &part_name(DYNAMODB_TYPE, None)) {
            return Err(refused(
                "the cluster has a bucket type `dynamodb`, so it can't have tables; select the other types with --type",
            ));
        }

        if let Some(table) = find_table(store, &record.name).await.map_err(undecided)? {
            // An operator may have given the table away since the backup.
            let allows_other_owner = options.replace && has_named || table.id == record.id;
            return Ok(compare(&portable_definition(&table), &definition, allows_other_owner));
        }
        if !options.dry_run {
            store.enable_with_account(record.account).await?;
            store.create_table(definition).await.map_err(undecided)?;
        }
        Ok(BucketOutcome::Created)
    }

    #[boxed]
    pub(super) async fn restore_item(
        &self,
        table: &str,
        item: &[u8],
        options: RestoreOptions,
    ) -> Result<Restored, RestoreError> {
        let store =
            self.registry.tables().ok_or_else(|| RestoreError::Bad("this node can't store tables".into()))?;
        match write_item(store, table, item, options).await {
            Ok(()) => Ok(Restored::Done),
            Err(TableError::ConditionFailed(_)) => Ok(Restored::Stays),
            // The real restore creates the table first.
            Err(TableError::NotEnabled | TableError::NoSuchTable(_)) if options.dry_run => Ok(Restored::Done),
            Err(error) => Err(restore_error(error)),
        }
    }

    pub(super) async fn rewind_item(
        &self,
        table: &str,
        from: Option<Item>,
        to: Option<Item>,
        is_first: bool,
    ) -> Result<bool, RestoreError> {
        let store = self.registry.tables().filter(|store| store.is_enabled());
        let store = store.ok_or_else(|| RestoreError::Bad("the cluster has no tables".into()))?;
        store.replace_item(table, from.as_ref(), to.as_ref(), is_first).await.map_err(restore_error)
    }

    pub(super) async fn check_item_rewind(
        &self,
        table: &str,
        from: Option<Item>,
        to: Option<Item>,
    ) -> Result<RewindVerdict, RestoreError> {
        let store = self.registry.tables().filter(|store| store.is_enabled());
        let store = store.ok_or_else(|| RestoreError::Bad("the cluster has no tables".into()))?;
        let table = store.table(table).await.map_err(restore_error)?;
        let Some(item) = to.as_ref().or(from.as_ref()) else { return Ok(RewindVerdict::Reached) };

        let held = store.get_item(&table, &table.schema().keys.extract(item)).await.map_err(restore_error)?;
        Ok(match held {
            held if held == to => RewindVerdict::Reached,
            held if held == from => RewindVerdict::Due,
            _ => RewindVerdict::Changed,
        })
    }
}

fn restore_error(error: TableError) -> RestoreError {
    match error {
        TableError::NotEnabled | TableError::Throttled(_) | TableError::Register(_) => {
            request_error(error).into()
        }
        error => RestoreError::Bad(error.to_string()),
    }
}

/// As [`scan`], for the items that may have changed. All records follow them.
pub(super) fn scan_changes(store: TableStore, snapshot: Arc<Snapshot>, changes: ChangeScope) -> RowStream {
    let pages = async move {
        let tables = all_tables(&store).await?;
        let items = store.changed_items(snapshot, &tables, |plan| changes.restrict(plan))?;
        let items = items.map(|changed| {
            let Some(ChangedItem { table, key, item, .. }) = changed.map_err(request_error)? else {
                return Ok(Vec::new());
            };
            let named = Row::in_table(&table, &model::item_to_json(&key).to_string(), Vec::new()).row;
            let item = item.map_err(|partition| RequestError::corrupt_row(partition, &named))?;
            Ok(vec![(named, item.map(|item| model::encode_item(&item).into()).unwrap_or_default())])
        });

        let records = async move {
            // A sweep does not respect snapshots, so the items of a table that is gone by now may be incomplete.
            let mut remaining = all_tables(&store).await?;
            remaining.retain(|table| tables.iter().any(|listed| listed.id == table.id));
            let records = remaining
                .iter()
                .map(|table| Row::of_table_record(&store, table).map(|row| (row.row, row.item)));
            records.collect::<Result<Vec<_>, TableError>>()
        };
        Ok::<_, TableError>(items.chain(stream::once(records).map_err(request_error)))
    };
    Box::pin(stream::once(pages).map_err(request_error).try_flatten())
}

async fn all_tables(store: &TableStore) -> Result<Vec<Table>, TableError> {
    let mut tables: Vec<Table> = Vec::new();
    loop {
        let page = store.list_tables(tables.last().map(Table::name), TABLES_PER_PAGE).await?;
        if page.is_empty() {
            return Ok(tables);
        }
        tables.extend(page);
    }
}

/// Streams the [`Row::row`] and [`Row::item`] of all items and records, one in each page.
pub(super) fn scan(store: TableStore, snapshot: Arc<Snapshot>) -> RowStream {
    let scan = TableScan { store, snapshot, tables: Vec::new(), last_table: None, cursor: None };
    let pages = stream::try_unfold(scan, |mut scan| async move {
        let rows = scan.next_page().await.map_err(request_error)?;
        Ok::<_, RequestError>(
            rows.map(|rows| (stream::iter(rows).map_ok(|row| vec![(row.row, row.item)]), scan)),
        )
    });
    Box::pin(pages.try_flatten())
}

struct TableScan {
    store: TableStore,
    snapshot: Arc<Snapshot>,
    /// The listed tables that are not finished, the current one last.
    tables: Vec<Table>,
    last_table: Option<String>,
    cursor: Option<Vec<u8>>,
}

impl TableScan {
    #[boxed]
    async fn next_page(&mut self) -> Result<Option<Vec<Result<Row, RequestError>>>, TableError> {
        if self.tables.is_empty() {
            self.tables = self.store.list_tables(self.last_table.as_deref(), TABLES_PER_PAGE).await?;
            self.tables.reverse();
        }
        let Some(table) = self.tables.pop() else { return Ok(None) };
        self.last_table = Some(table.name().into());

        let page = match self.store.snapshot_page(&self.snapshot, &table, self.cursor.take()).await {
            Err(TableError::NoSuchTable(_)) => return Ok(Some(Vec::new())),
            page => page?,
        };
        let label = |item| model::item_to_json(&table.schema().keys.extract(item)).to_string();
        let mut rows: Vec<_> =
            page.items.iter().map(|item| Ok(Row::of_table_item(table.name(), &label(item), item))).collect();

        // The key attributes are damaged with the item, so its row key has to name it.
        rows.extend(page.damaged.iter().map(|(partition, key)| {
            let named = Row::in_table(table.name(), &key.escape_ascii().to_string(), Vec::new());
            Err(RequestError::corrupt_row(*partition, &named.row))
        }));

        self.cursor = page.next;
        if self.cursor.is_some() {
            self.tables.push(table);
        } else {
            rows.push(Ok(Row::of_table_record(&self.store, &table)?));
        }
        Ok(Some(rows))
    }
}

/// Fails with [`TableError::ConditionFailed`] if the table keeps its own item.
async fn write_item(
    store: &TableStore,
    table: &str,
    item: &[u8],
    options: RestoreOptions,
) -> Result<(), TableError> {
    let item = model::decode_item(item)?;
    let table = store.table(table).await?;
    let keys = &table.schema().keys;
    if options.dry_run || options.replace {
        let held = store.get_item(&table, &keys.extract(&item)).await?;
        if held.is_some_and(|held| !options.replace || held == item) {
            return Err(TableError::ConditionFailed(None));
        }
    }
    if options.dry_run {
        return Ok(());
    }

    let is_absent = keys.partition.first().map(|key| Condition::NotExists(AttributePath::new(&key.name)));
    let write =
        ItemWrite { condition: is_absent.filter(|_| !options.replace), ..WriteAction::Restore(item).into() };
    store.write_item(&table, &write).await.map(drop)
}

async fn find_table(store: &TableStore, name: &str) -> Result<Option<Arc<Table>>, TableError> {
    match store.table(name).await {
        Err(TableError::NotEnabled | TableError::NoSuchTable(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns a table's definition without the ids and versions of its indexes, which a restore does not keep.
fn portable_definition(table: &Table) -> TableDefinition {
    let mut definition = table.definition.clone();
    for index in &mut definition.schema.indexes {
        *index = SecondaryIndex::new(
            index.name.clone(),
            index.keys.clone(),
            index.scope,
            index.projection.clone(),
        );
    }
    definition
}

fn compare(held: &TableDefinition, saved: &TableDefinition, allows_other_owner: bool) -> BucketOutcome {
    if held.schema.keys != saved.schema.keys {
        return BucketOutcome::Refused("the table has another primary key here than in the backup".into());
    }
    if held.owner.id != saved.owner.id && !allows_other_owner {
        return BucketOutcome::Refused(format!(
            "the table belongs to `{}` here, and to another user, `{}`, in the backup; --replace with --bucket dynamodb/{} \
             restores into it all the same",
            held.owner.name.escape_debug(),
            saved.owner.name.escape_debug(),
            held.name,
        ));
    }
    if held == saved { BucketOutcome::Equal } else { BucketOutcome::Differs }
}

fn request_error(error: TableError) -> RequestError {
    match error {
        TableError::Register(error) => error.into_request_error(),
        error => RequestError::NotServing(error.to_string()),
    }
}
