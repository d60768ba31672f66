//! Reads the S3 catalog of a backup, through the catalogs on which it builds.
//!
//! Every catalog lists all buckets, by name. A *delta* has only the keys that have changed, each with a marker row and all its
//! versions. The marker hides the key's versions in earlier catalogs.

use super::{DataFile, Directory, DirectoryError, Entry, Extent, Manifest};
use crate::sorting::{SortedTable, Sorter, join, split, split_hash};
use bytes::Bytes;
use rondel_server::backup::{Row, s3::Serial};
use rustc_hash::FxHashSet;
use std::{collections::BTreeMap, iter::Peekable, sync::Arc};

/// One row of a catalog's files.
pub(crate) enum CatalogRow {
    Entry(Box<Entry>),
    /// The marker of a changed key.
    Key(Bytes),
}

type CatalogRows<'a> = Box<dyn Iterator<Item = Result<CatalogRow, DirectoryError>> + Send + 'a>;

/// The memory for the versions of one catalog, of which a chain has up to 70.
const VERSIONS_MEMORY_BYTES: usize = 4 << 20;

/// The versions of one catalog that have data: the hash of the key, the serial and the extent.
#[derive(Debug)]
pub(crate) struct StoredVersions(SortedTable<6>);

impl StoredVersions {
    /// Returns the versions of a key, oldest first.
    pub(crate) fn get(&self, bucket: u64, key: &str) -> Result<Vec<(Serial, Extent)>, DirectoryError> {
        let records = self.0.get(split_hash(key_mark(bucket, key.as_bytes())))?;
        let decode =
            |[_, _, high, low, offset, bytes]: [u64; 6]| (join([high, low]).into(), Extent { offset, bytes });
        Ok(records.into_iter().map(decode).collect())
    }
}

fn key_mark(bucket: u64, key: &[u8]) -> [u8; 16] {
    Row::mark_of(&[&bucket.to_be_bytes(), key].concat())
}

impl Directory {
    /// Streams the entries that a backup has itself.
    pub(crate) fn own_catalog<'a>(
        &'a self,
        manifest: &'a Manifest,
    ) -> impl Iterator<Item = Result<Entry, DirectoryError>> + 'a {
        entries(self.catalog_rows(manifest))
    }

    /// Streams all buckets and versions of the first backup of a chain, each bucket before its versions.
    pub(crate) fn catalog<'a>(
        &'a self,
        chain: &'a [Manifest],
    ) -> impl Iterator<Item = Result<Entry, DirectoryError>> + 'a {
        entries(self.merged_catalog(chain))
    }

    /// Merges the catalogs of some backups, newest first, up to the first one that is complete.
    pub(crate) fn merged_catalog<'a>(&'a self, chain: &'a [Manifest]) -> MergedCatalog<'a> {
        MergedCatalog {
            catalogs: catalog_chain(chain)
                .iter()
                .map(|manifest| self.catalog_rows(manifest).peekable())
                .collect(),
            bucket: None,
            current: 0,
            is_in_bucket: false,
            hidden: FxHashSet::default(),
            marked: Vec::new(),
        }
    }

    /// Returns the versions whose data a chain has, for each of its catalogs, newest first.
    pub(crate) fn stored_versions(
        &self,
        chain: &[Manifest],
    ) -> Result<Vec<Arc<StoredVersions>>, DirectoryError> {
        let cached = std::mem::take(&mut self.cache.lock().versions);
        let mut needed = BTreeMap::new();
        let mut all = Vec::new();
        for manifest in catalog_chain(chain) {
            let files: Vec<DataFile> = manifest.s3.iter().flat_map(|s3| s3.catalog.clone()).collect();
            let versions = match cached.get(&files) {
                Some(versions) => Arc::clone(versions),
                None => Arc::new(self.own_stored_versions(manifest)?),
            };
            all.push(Arc::clone(&versions));
            needed.insert(files, versions);
        }

        self.cache.lock().versions = needed;
        Ok(all)
    }

    fn own_stored_versions(&self, manifest: &Manifest) -> Result<StoredVersions, DirectoryError> {
        let mut sorter = Sorter::default();
        let mut id = 0;
        for entry in self.own_catalog(manifest) {
            match entry? {
                Entry::Bucket(bucket) => id = bucket.id,
                Entry::Version { record, data } if record.size > 0 => {
                    let [key_high, key_low] = split_hash(key_mark(id, record.key.as_bytes()));
                    let [serial_high, serial_low] = split(record.serial.into());
                    sorter.push([key_high, key_low, serial_high, serial_low, data.offset, data.bytes])?;
                }
                Entry::Version { .. } => {}
            }
        }

        sorter.into_table(VERSIONS_MEMORY_BYTES).map(StoredVersions)
    }

    fn catalog_rows<'a>(&'a self, manifest: &'a Manifest) -> CatalogRows<'a> {
        let files = manifest.s3.iter().flat_map(|s3| &s3.catalog);
        Box::new(self.rows_of(files).map(|row| match row? {
            Row { row, item, .. } if item.is_empty() => Ok(CatalogRow::Key(row)),
            Row { item, .. } => Ok(CatalogRow::Entry(serde_json::from_slice(&item)?)),
        }))
    }
}

/// Returns the backups whose catalogs make up that of the first.
pub(crate) fn catalog_chain(chain: &[Manifest]) -> &[Manifest] {
    let deltas =
        chain.iter().take_while(|manifest| manifest.s3.as_ref().is_some_and(|s3| s3.is_delta)).count();
    &chain[..chain.len().min(deltas + 1)]
}

fn entries(
    rows: impl Iterator<Item = Result<CatalogRow, DirectoryError>>,
) -> impl Iterator<Item = Result<Entry, DirectoryError>> {
    rows.filter_map(|row| match row {
        Ok(CatalogRow::Key(_)) => None,
        Ok(CatalogRow::Entry(entry)) => Some(Ok(*entry)),
        Err(error) => Some(Err(error)),
    })
}

/// The buckets of the newest catalog, each with its rows from all catalogs that no newer marker hides.
pub(crate) struct MergedCatalog<'a> {
    /// Newest first.
    catalogs: Vec<Peekable<CatalogRows<'a>>>,
    /// The name and id of the bucket whose rows come next.
    bucket: Option<(String, u64)>,
    /// The catalog that is being read, and whether it has reached that bucket.
    current: usize,
    is_in_bucket: bool,
    /// The keys of that bucket with a marker in a newer catalog, and in the current one.
    hidden: FxHashSet<[u8; 16]>,
    marked: Vec<[u8; 16]>,
}

impl Iterator for MergedCatalog<'_> {
    type Item = Result<CatalogRow, DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (Some((name, id)), Some(rows)) = (&self.bucket, self.catalogs.get_mut(self.current)) else {
                let row = self.catalogs.first_mut()?.next()?;
                self.bucket = bucket_of(&row).map(|(name, id)| (name.to_owned(), id));
                self.current = 0;
                self.is_in_bucket = true;
                self.hidden.clear();
                return Some(row);
            };

            let belongs = |row: &Self::Item| match bucket_of(row) {
                Some((other, _)) => !self.is_in_bucket && other <= name.as_str(),
                None => true,
            };
            let Some(row) = rows.next_if(belongs) else {
                self.hidden.extend(self.marked.drain(..));
                self.current += 1;
                self.is_in_bucket = false;
                continue;
            };
            if !self.is_in_bucket && row.is_ok() {
                self.is_in_bucket = bucket_of(&row) == Some((name, *id));
                continue;
            }

            let key = match &row {
                Ok(CatalogRow::Key(key)) => &key[..],
                Ok(CatalogRow::Entry(entry)) if self.current > 0 => match &**entry {
                    Entry::Version { record, .. } => record.key.as_bytes(),
                    Entry::Bucket(_) => continue,
                },
                _ => return Some(row),
            };
            let mark = key_mark(*id, key);
            if !self.hidden.contains(&mark) {
                self.marked.extend(matches!(row, Ok(CatalogRow::Key(_))).then_some(mark));
                return Some(row);
            }
        }
    }
}

fn bucket_of(row: &Result<CatalogRow, DirectoryError>) -> Option<(&str, u64)> {
    let Ok(CatalogRow::Entry(entry)) = row else { return None };
    let Entry::Bucket(bucket) = &**entry else { return None };
    Some((&bucket.name, bucket.id))
}
