//! What the rows of a backup hold for a reader, whatever their histories. Comparing backups needs no cluster.

use super::{Holds, Row, SERVICE_MARKER, Settings, s3::VersionRecord};
use bytes::Bytes;
use rondel_access::S3_TYPE;
use rondel_buckets::{SERVICE, SiblingRules, put_part};
use rondel_core::{consensus::PropertySet, register::Register as _, vnode::Vnode as _};
use rondel_dt::{DtVnode, Facts, Kind, Value};
use rondel_dynamodb::model::{self, Item};
use rondel_kv::{ConsistentObject, Content, KvVnode, Object};
use rondel_proto::{Msg, Wire as _};
use std::collections::BTreeSet;

/// The content of a key that exists.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum RowContent {
    /// The siblings of an object, newest first, or the value of a consistent key.
    Values(Vec<Content>),
    /// A CRDT.
    Crdt(Facts),
    /// An item of a table.
    Item(Item),
    /// The current version of an S3 key, without its data.
    S3(Box<VersionRecord>),
    /// The item of another service, or one that can't be decoded.
    Opaque(Bytes),
}

impl RowContent {
    /// Returns a hash that is equal for equal contents.
    #[must_use]
    pub fn mark(&self) -> [u8; 16] {
        match self {
            Self::Values(values) => {
                let marks: BTreeSet<_> = values.iter().map(|value| Row::mark_of(&value.encode())).collect();
                Row::mark_of(&marks.into_iter().flatten().collect::<Vec<u8>>())
            }
            Self::Crdt(facts) => Row::mark_of(&facts.content()),
            Self::Item(item) => Row::mark_of(&model::encode_item(item)),
            Self::S3(record) => record.content_mark(),
            Self::Opaque(item) => Row::mark_of(item),
        }
    }

    /// Returns the value of a CRDT in JSON. The fields of a map have their types as suffixes.
    #[must_use]
    pub fn crdt_json(&self) -> Option<serde_json::Value> {
        let Self::Crdt(facts) = self else { return None };
        Kind::ALL.into_iter().find_map(|kind| facts.value(kind)).as_ref().map(crdt_json)
    }
}

fn crdt_json(value: &Value) -> serde_json::Value {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match value {
        Value::Counter(count) => i64::try_from(*count).map_or_else(|_| count.to_string().into(), Into::into),
        Value::Set(elements) | Value::Gset(elements) => elements.iter().map(text).collect(),
        Value::Register(value) => text(value).into(),
        Value::Flag(is_set) => (*is_set).into(),
        Value::Hll(count) => (*count).into(),
        Value::Map(fields) => {
            let named = fields.iter().map(|(field, value)| {
                (format!("{}_{}", text(&field.name), field.kind.word()), crdt_json(value))
            });
            named.collect::<serde_json::Map<_, _>>().into()
        }
    }
}

impl Settings {
    /// Returns a function that removes from a row the values that have lost in a bucket without siblings. Nodes store such
    /// values for a while, but no reader sees them.
    pub fn hide_losers(&self) -> impl Fn(Row) -> Row + use<> {
        let mut rules = SiblingRules::default();
        for set in self.sets.iter().filter(|set| set.service == SERVICE) {
            rules.add(&set.name, &PropertySet::new(set.n_val, set.properties.clone().into_bytes()));
        }

        move |row| {
            let (service, key) = row.service_and_key();
            let is_object = service == KvVnode::NAME.as_bytes();
            match is_object.then(|| Object::without_hidden_values(key, &row.item, &rules)).flatten() {
                Some(item) => Row { item, ..row },
                None => row,
            }
        }
    }
}

impl Row {
    /// Returns the row that stands for an S3 key. Its item is empty, or begins with a [`VersionRecord`] in JSON.
    #[must_use]
    pub fn of_s3_key(bucket: &str, key: &[u8], item: Bytes) -> Self {
        let mut row = SERVICE_MARKER.to_vec();
        put_part(&mut row, S3_TYPE);
        row.extend(Self::named([S3_TYPE, bucket.as_bytes(), key]).row);
        Self { holds: Holds::Value, row: row.into(), item }
    }

    /// Returns an empty row that has only its bucket type, bucket and key, for a report.
    #[must_use]
    pub fn named([kind, bucket, key]: [&[u8]; 3]) -> Self {
        let mut row = Vec::new();
        for part in [kind, bucket] {
            put_part(&mut row, part);
        }
        row.extend(key);
        Self { holds: Holds::Object, row: row.into(), item: Bytes::new() }
    }

    /// Whether the row stands for an S3 key.
    #[must_use]
    pub fn is_s3_key(&self) -> bool {
        self.service_and_key().0 == S3_TYPE
    }

    /// Whether the row comes in a [range](super::Rows::in_range), as objects and CRDTs do.
    #[must_use]
    pub fn is_in_ranges(&self) -> bool {
        !self.row.starts_with(&SERVICE_MARKER)
    }

    /// Returns what readers see at `now_ms`, or `None` if the key is deleted or has expired.
    #[must_use]
    pub fn content(&self, now_ms: u64) -> Option<RowContent> {
        if self.item.is_empty() {
            return None;
        }
        let service = self.service_and_key().0;
        let decoded = if service == KvVnode::NAME.as_bytes() {
            Object::values_in_backup(&self.item, now_ms).map(|(values, _)| RowContent::Values(values))
        } else if service == ConsistentObject::NAME.as_bytes() {
            let is_live = |value: &Content| value.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms);
            let value = ConsistentObject::content_in_backup(&self.item);
            value.map(|value| RowContent::Values(Some(value).into_iter().filter(is_live).collect()))
        } else if service == DtVnode::NAME.as_bytes() {
            Msg::<Facts>::from_bytes(self.item.clone()).ok().map(|facts| RowContent::Crdt(facts.to_owned()))
        } else if self.table_name().is_some() {
            model::decode_item(&self.item).ok().map(RowContent::Item)
        } else {
            self.s3_record().map(|record| RowContent::S3(record.into()))
        };

        match decoded {
            Some(RowContent::Values(values)) if values.is_empty() => None,
            Some(RowContent::Crdt(facts)) if facts.content().is_empty() => None,
            decoded => decoded.or_else(|| Some(RowContent::Opaque(self.item.clone()))),
        }
    }

    /// Returns the time of the last write in Unix milliseconds, for the kinds of rows that record it.
    #[must_use]
    pub fn written_ms(&self) -> Option<u64> {
        match self.service_and_key().0 == KvVnode::NAME.as_bytes() {
            true => Object::values_in_backup(&self.item, 0).map(|(_, written_ms)| written_ms),
            false => self.s3_record().map(|record| record.modified_ms()),
        }
    }

    /// Returns the times at which clients have written an object's siblings, in Unix milliseconds.
    #[must_use]
    pub fn sibling_times_ms(&self) -> Vec<u64> {
        self.sibling_times().into_iter().flatten().collect()
    }

    /// Whether the row is that of an object whose siblings are all of restores and rewinds.
    #[must_use]
    pub fn is_written_by_restore(&self) -> bool {
        let times = self.sibling_times();
        !times.is_empty() && times.iter().all(Option::is_none)
    }

    fn sibling_times(&self) -> Vec<Option<u64>> {
        let is_object = self.service_and_key().0 == KvVnode::NAME.as_bytes();
        if is_object { Object::sibling_times_in_backup(&self.item) } else { Vec::new() }
    }

    /// Returns the row under another bucket or table of its type.
    #[must_use]
    pub fn in_bucket(self, bucket: &[u8]) -> Self {
        let Some([kind, _, key]) = self.names() else { return self };
        let service = &self.row[..self.row.len() - self.service_and_key().1.len()];
        Self { row: [service, &Self::named([kind, bucket, key]).row].concat().into(), ..self }
    }

    /// Returns the version of a row that [stands for an S3 key](Row::of_s3_key).
    #[must_use]
    pub fn s3_record(&self) -> Option<VersionRecord> {
        self.is_s3_key().then(|| serde_json::Deserializer::from_slice(&self.item).into_iter().next()?.ok())?
    }
}
