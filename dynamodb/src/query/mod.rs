//! Query and Scan: a range read on an index, and then a read of each item, which decides whether its entry still counts.

mod page;

use crate::{
    KeyError, KeySchema, REQUESTS_AT_ONCE, SecondaryIndex, Table, TableError, TableStore,
    item_row::{ItemRow, LOCAL},
    keys::{self, BY_KEY},
    model::{AttributeValue, EncodedItem, Item},
};
use bytes::Bytes;
use futures_util::future::join_all;
use page::PageReader;
use rondel_core::{
    proto::boxed,
    register::RegisterError,
    request::{IndexEntry, IndexRange},
    ring::position_of,
    transaction::Snapshot,
};

const PAGE_BYTES: usize = 1 << 20;
const ENTRIES_AT_ONCE: usize = 1000;

/// A part of a table as of a snapshot.
#[derive(Debug)]
#[non_exhaustive]
pub struct SnapshotPage {
    /// The readable items.
    pub items: Vec<Item>,
    /// The partition and the row key of each item that is damaged on most of its replicas.
    pub damaged: Vec<(u16, Bytes)>,
    /// The `after` of the next page, unless this is the last.
    pub next: Option<Vec<u8>>,
}

/// A request for one page of items.
#[derive(Debug, Clone)]
pub struct ItemQuery {
    /// The index to read, or `None` for the table.
    pub index: Option<String>,
    /// The items.
    pub selection: ItemSelection,
    /// Whether the highest sort key comes first.
    pub is_reverse: bool,
    /// The [`ItemPage::last_key`] of the previous page.
    pub start_after: Option<Item>,
    /// The most items. A page also ends at 1 MiB.
    pub limit: usize,
}

/// The items of a query or scan.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ItemSelection {
    /// A part of one item collection.
    Collection {
        /// The values of all attributes of the partition key, and then of none or more leading ones of the sort key.
        equal: Vec<AttributeValue>,
        /// A condition on the next attribute of the sort key.
        range: Option<SortCondition>,
    },
    /// One of several disjoint parts of all items.
    Segment {
        /// The part, from 0.
        number: u32,
        /// The number of parts.
        total: u32,
    },
}

/// A range of an attribute of the sort key.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum SortCondition {
    /// `<`.
    Less(AttributeValue),
    /// `<=`.
    LessOrEqual(AttributeValue),
    /// `>`.
    Greater(AttributeValue),
    /// `>=`.
    GreaterOrEqual(AttributeValue),
    /// Both bounds are included.
    Between(AttributeValue, AttributeValue),
    /// A prefix of a string or of binary data.
    BeginsWith(AttributeValue),
}

/// A page of whole items, before any filter or projection.
#[derive(Debug, Clone, Default)]
pub struct ItemPage {
    /// The items, in order.
    pub items: Vec<Item>,
    /// The key attributes of the last item, in the table and in the index, unless the range has ended.
    pub last_key: Option<Item>,
}

/// As [`ItemPage`], with the items in their stored form.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EncodedPage {
    /// The items, in order.
    pub items: Vec<EncodedItem>,
    /// See [`ItemPage::last_key`].
    pub last_key: Option<Item>,
}

/// The table itself, or one of its indexes.
#[derive(Clone, Copy)]
struct AccessPath<'a> {
    table: &'a Table,
    index: Option<&'a SecondaryIndex>,
}

impl ItemQuery {
    /// Returns the request for the first page of a whole table.
    #[must_use]
    pub fn scan() -> Self {
        let selection = ItemSelection::Segment { number: 0, total: 1 };
        Self { index: None, selection, is_reverse: false, start_after: None, limit: usize::MAX }
    }
}

impl TableStore {
    /// Returns a page of current items. It lacks none that was acknowledged before the call, except that a global index may
    /// lack an item that has only just entered the range.
    ///
    /// # Errors
    /// [`TableError::Invalid`] if the index can't be read, or a value or the start key does not fit. A retry is always safe.
    #[boxed]
    pub async fn query(&self, table: &Table, query: &ItemQuery) -> Result<ItemPage, TableError> {
        let EncodedPage { items, last_key } = self.query_encoded(table, query).await?;
        Ok(ItemPage { items: items.iter().map(EncodedItem::decode).collect(), last_key })
    }

    /// As [`TableStore::query`], without decoding.
    ///
    /// # Errors
    /// As [`TableStore::query`].
    #[boxed]
    pub async fn query_encoded(&self, table: &Table, query: &ItemQuery) -> Result<EncodedPage, TableError> {
        // Another node may already have reported the index as active.
        let is_backfilling = query
            .index
            .as_ref()
            .and_then(|name| table.schema().index(name))
            .is_some_and(|index| table.is_backfilling(index));
        let reloaded = if is_backfilling { Some(self.reload(table).await?) } else { None };
        let path = AccessPath::new(reloaded.as_deref().unwrap_or(table), query.index.as_deref())?;
        let is_collection = matches!(query.selection, ItemSelection::Collection { .. });
        PageReader::new(self, path, path.range(query)?, query.limit.max(1)).read(is_collection).await
    }

    /// Returns about 1 MiB of a table's items as of a snapshot.
    ///
    /// # Errors
    /// [`TableError::Register`] if a partition has no majority.
    #[boxed]
    pub async fn snapshot_page(
        &self,
        snapshot: &Snapshot,
        table: &Table,
        after: Option<Vec<u8>>,
    ) -> Result<SnapshotPage, TableError> {
        let rows = self.rows::<ItemRow>()?;
        let range = IndexRange::new(BY_KEY)
            .prefix(table.id.to_be_bytes())
            .after(after.map(keys::entry))
            .limit(ENTRIES_AT_ONCE);
        let page = snapshot.query(&rows, &range.query).await?;

        let mut items = Vec::new();
        let mut damaged = Vec::new();
        let mut bytes = 0;
        let mut cursor = page.cursor();
        for entries in page.entries.chunks(REQUESTS_AT_ONCE) {
            let reads: Vec<_> = entries.iter().map(|entry| snapshot.get(&rows, entry.key.clone())).collect();
            for (row, entry) in join_all(reads).await.into_iter().zip(entries) {
                if let Err(RegisterError::LostMajority { partition }) = row {
                    damaged.push((partition, entry.key.clone()));
                    continue;
                }
                let Some(row) = row? else { continue };
                bytes += row.value.attributes.as_ref().map_or(0, Vec::len);
                items.extend(row.value.item()?);
            }
            if bytes >= PAGE_BYTES {
                cursor = entries.last().cloned();
                break;
            }
        }

        // A sweep does not respect snapshots, so the page of a deleted table may be incomplete.
        self.current(table).await?;
        Ok(SnapshotPage { items, damaged, next: cursor.map(|entry| entry.key.into()) })
    }
}

impl<'a> AccessPath<'a> {
    fn new(table: &'a Table, index: Option<&str>) -> Result<Self, TableError> {
        let Some(name) = index else { return Ok(Self { table, index: None }) };
        match table.schema().index(name) {
            None => Err(TableError::Invalid(format!("The table does not have the specified index: {name}"))),
            Some(index) if table.is_backfilling(index) => Err(TableError::Invalid(format!(
                "Cannot read from backfilling global secondary index: {name}"
            ))),
            index => Ok(Self { table, index }),
        }
    }

    fn is_global(self) -> bool {
        self.index.is_some_and(SecondaryIndex::is_global)
    }

    fn keys(self) -> &'a KeySchema {
        self.index.map_or(&self.table.schema().keys, |index| &index.keys)
    }

    fn item_key(self, entry: &IndexEntry) -> &[u8] {
        if self.is_global() { keys::behind_pointer(&entry.key) } else { &entry.key }
    }

    fn entry_of(self, item: &Item) -> Option<IndexEntry> {
        let key = keys::of_item(self.table.id, &self.table.schema().keys, item);
        let Some(index) = self.index else { return Some(keys::entry(key)) };
        let term = keys::in_index(index, &key, item)?;
        Some(if index.is_global() {
            keys::entry(term)
        } else {
            IndexEntry { term: term.into(), key: key.into() }
        })
    }

    /// Decodes an item's key attributes, in the table and in the index.
    fn keys_of(self, item: &EncodedItem) -> Item {
        item.decode_only(|name| self.table.schema().keys.has(name) || self.keys().has(name))
    }

    fn cursor_of(self, item: &Item) -> Item {
        self.table.schema().keys.extract(item).into_iter().chain(self.keys().extract(item)).collect()
    }

    fn range(self, query: &ItemQuery) -> Result<IndexRange, TableError> {
        let prefix = self
            .index
            .map_or(self.table.id.to_be_bytes().into(), |index| keys::prefix(self.table.id, index.id));
        let field = if self.index.is_some() && !self.is_global() { LOCAL } else { BY_KEY };
        let all = IndexRange::new(field).prefix(&prefix);

        let mut range = match &query.selection {
            ItemSelection::Collection { equal, range } => {
                self.collection(all, &prefix, equal, range.as_ref())?
            }
            ItemSelection::Segment { number, total } => segment(all, &prefix, *number, *total)?,
        };
        if query.is_reverse {
            range = range.reverse();
        }

        let Some(start) = &query.start_after else { return Ok(range) };
        let is_valid =
            self.table.schema().keys.check_item(start).is_ok() && self.cursor_of(start).len() == start.len();
        let why = match (self.entry_of(start).filter(|_| is_valid), &query.selection) {
            (Some(entry), _) if covers(&range, &entry) => return Ok(range.after(entry)),
            (None, _) => {
                "The provided starting key is invalid: The provided key element does not match the schema"
            }
            (_, ItemSelection::Collection { .. }) => {
                "The provided starting key is outside query boundaries based on provided conditions"
            }
            (_, ItemSelection::Segment { .. }) => {
                "The provided starting key is invalid: Invalid ExclusiveStartKey. Please use ExclusiveStartKey with correct Segment"
            }
        };
        Err(TableError::Invalid(why.into()))
    }

    fn collection(
        self,
        all: IndexRange,
        prefix: &[u8],
        equal: &[AttributeValue],
        condition: Option<&SortCondition>,
    ) -> Result<IndexRange, TableError> {
        let check = |place: usize, value: &AttributeValue| {
            match self.keys().attributes().nth(place).map(|key| key.check(value)) {
            Some(Ok(_)) => Ok(()),
            Some(Err(error @ KeyError::Empty(_))) => Err(error.into()),
            _ => Err(TableError::Invalid("One or more parameter values were invalid: Condition parameter type does not match schema type".into())),
        }
        };
        equal.iter().enumerate().try_for_each(|(place, value)| check(place, value))?;
        let (partition, sort) =
            equal.split_at_checked(self.keys().partition.len()).ok_or(KeyError::Mismatch)?;

        let mut base = keys::of_collection(prefix, partition);
        let position = match self.is_global() {
            true => keys::group(&base, 2).map(|group| position_of(&[group])),
            false => keys::group(&keys::of_collection(&self.table.id.to_be_bytes(), partition), 1)
                .map(|group| position_of(&[group])),
        };
        sort.iter().for_each(|value| value.encode_key(&mut base));
        let range = all.prefix(&base).within(position);

        // Further attributes may follow a value, so the terms with one value are a range too.
        let with = |value: &AttributeValue, encode: fn(&AttributeValue, &mut Vec<u8>)| {
            let mut term = base.clone();
            encode(value, &mut term);
            check(equal.len(), value).map(|()| IndexRange::default().prefix(term).query)
        };
        let start = |value| with(value, AttributeValue::encode_key).map(|terms| terms.from);
        let end = |value| with(value, AttributeValue::encode_key).map(|terms| terms.to.unwrap_or_default());
        Ok(match condition {
            None => range,
            Some(SortCondition::Less(value)) => range.lt(start(value)?),
            Some(SortCondition::LessOrEqual(value)) => range.lt(end(value)?),
            Some(SortCondition::Greater(value)) => range.gte(end(value)?),
            Some(SortCondition::GreaterOrEqual(value)) => range.gte(start(value)?),
            Some(SortCondition::Between(low, high)) => range.gte(start(low)?).lt(end(high)?),
            Some(SortCondition::BeginsWith(value)) => {
                range.prefix(with(value, AttributeValue::encode_key_prefix)?.from)
            }
        })
    }
}

/// Narrows a range to a share of the hashes that follow `prefix`.
fn segment(all: IndexRange, prefix: &[u8], number: u32, total: u32) -> Result<IndexRange, TableError> {
    let bound = |number: u64| {
        let hash = u32::try_from((number << u32::BITS).checked_div(total.into())?).ok()?;
        Some([prefix, &hash.to_be_bytes()].concat())
    };
    let start = bound(number.into())
        .ok_or_else(|| TableError::Invalid("Segment must be less than TotalSegments".into()))?;
    Ok(bound(u64::from(number) + 1).into_iter().fold(all.gte(start), IndexRange::lt))
}

/// Whether an entry lies within the bounds of a range, and behind its cursor.
fn covers(range: &IndexRange, entry: &IndexEntry) -> bool {
    entry.term >= range.query.from
        && range.query.to.as_ref().is_none_or(|to| entry.term < to)
        && range.query.after.as_ref().is_none_or(|after| range.direction.compare(after, entry).is_lt())
}
