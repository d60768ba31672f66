//! Buckets that are named with their types, as reports print them, or with the wrong type.

use super::{RestoreOptions, has_selection, s3::S3_TYPE, tables::DYNAMODB_TYPE};
use crate::directory::{ChainRows, Directory, DirectoryError, Entry, Manifest};
use rondel_server::backup::{Row, Setting, TableRecord};
use std::collections::BTreeSet;

impl RestoreOptions {
    /// Reads the bucket `TYPE/NAME` as one of that type, unless the default type has a bucket with the whole name.
    pub(crate) fn resolve_type(
        &self,
        directory: &Directory,
        chain: &[Manifest],
        sets: &[Setting],
    ) -> Result<Self, DirectoryError> {
        let split = self.bucket.as_ref().filter(|_| self.bucket_type.is_none()).and_then(|bucket| {
            let slash = bucket.iter().position(|byte| *byte == b'/')?;
            Some((str::from_utf8(&bucket[..slash]).ok()?, bucket.slice(slash + 1..)))
        });
        let is_type = |kind: &str| {
            kind == "default"
                || sets.iter().any(|set| set.bucket_type().is_some_and(|own| own == kind.as_bytes()))
        };
        let Some((kind, bucket)) =
            split.filter(|(kind, _)| ![S3_TYPE, DYNAMODB_TYPE].contains(kind) && is_type(kind))
        else {
            return Ok(self.clone());
        };

        if has_selection(directory, &Self { key: None, ..self.clone() }, chain, sets)? {
            return Ok(self.clone());
        }
        Ok(Self { bucket_type: Some(kind.to_owned()), bucket: Some(bucket), ..self.clone() })
    }

    /// Returns a clause that names the buckets of other types with the selected name, or nothing.
    pub(crate) fn namesakes(
        &self,
        directory: &Directory,
        chain: &[Manifest],
        tables: &[TableRecord],
    ) -> String {
        let Some(wanted) = self.bucket.as_deref() else { return String::new() };
        let mut kinds = BTreeSet::new();

        let has_name =
            |row: &Row| row.table_name().is_none() && row.names().is_some_and(|[_, name, _]| name == wanted);
        for row in ChainRows::new(directory, chain, has_name).map_while(Result::ok) {
            kinds.extend(row.names().map(|[kind, ..]| String::from_utf8_lossy(kind).into_owned()));
        }
        if tables.iter().any(|table| table.name.as_bytes() == wanted) {
            kinds.insert(DYNAMODB_TYPE.to_owned());
        }
        let is_namesake = |entry| matches!(entry, Entry::Bucket(bucket) if bucket.name.as_bytes() == wanted);
        if directory.catalog(chain).map_while(Result::ok).any(is_namesake) {
            kinds.insert(S3_TYPE.to_owned());
        }

        // The bucket is right, and the key is not.
        if kinds.iter().any(|kind| Some(kind.as_bytes()) == self.selected_type()) {
            return String::new();
        }
        let name = String::from_utf8_lossy(wanted);
        kinds
            .iter()
            .map(|kind| format!("; it has `{}/{}`", kind.escape_debug(), name.escape_debug()))
            .collect()
    }
}
