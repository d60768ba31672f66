//! The S3 buckets of a backup: its catalog, and the packs with the data of versions.
//!
//! Every backup has a [*catalog*](super::catalog): rows whose items are [`Entry`]s in JSON, each bucket before its versions. A backup's
//! *packs* have only the data that its base lacks. The packs of a chain, oldest first, form one sequence of bytes, in which the
//! data of a version is an [`Extent`] of zstd frames. So a restore reads just the extents that it needs.

use super::{
    DataFile, Directory, DirectoryError, Manifest, RowWriter,
    catalog::CatalogRow,
    storage::{FileReader, NewFile},
};
use bytes::Bytes;
use rondel_server::backup::{
    Holds, Row,
    s3::{BucketRecord, VersionRecord},
};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write as _};
use zstd::{bulk::Compressor, stream::read::Decoder};

/// A reader discards up to this many bytes instead of opening its pack again.
const SKIP_BYTES_MAX: u64 = 256 << 10;

/// A manifest's entry for the S3 buckets.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct S3Files {
    pub(crate) catalog: Vec<DataFile>,
    pub(crate) packs: Vec<Pack>,
    /// Whether the catalog has only the keys that have changed since the base.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_delta: bool,
}

/// A manifest's entry for one pack.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pack {
    /// The BLAKE3 hash of the file, in hexadecimal.
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// One row of a catalog.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Entry {
    Bucket(BucketRecord),
    /// A version in the preceding bucket.
    Version {
        record: VersionRecord,
        data: Extent,
    },
}

impl Entry {
    /// Whether the entry is [extended](rondel_server::backup::s3).
    pub(crate) fn is_extended(&self) -> bool {
        match self {
            Self::Bucket(bucket) => bucket.is_extended(),
            Self::Version { record, .. } => record.is_extended(),
        }
    }

    fn to_row(&self) -> serde_json::Result<Row> {
        Ok(Row { holds: Holds::Value, row: Bytes::new(), item: serde_json::to_vec(self)?.into() })
    }
}

/// A range of compressed bytes in the packs of a chain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Extent {
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// Writes the catalog and the packs of a new backup.
pub(crate) struct S3Writer<'a> {
    directory: &'a Directory,
    catalog: RowWriter<'a>,
    compressor: Compressor<'static>,
    current: Option<NewFile>,
    packs: Vec<Pack>,
    offset: u64,
    is_delta: bool,
}

impl<'a> S3Writer<'a> {
    /// `offset` is the size of all packs of the base's chain.
    pub(crate) fn new(directory: &'a Directory, offset: u64, is_delta: bool) -> Result<Self, DirectoryError> {
        let (catalog, compressor) =
            (RowWriter::new(directory), Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?);
        Ok(Self { directory, catalog, compressor, current: None, packs: Vec::new(), offset, is_delta })
    }

    pub(crate) fn put_entry(&mut self, entry: &Entry) -> Result<(), DirectoryError> {
        self.catalog.put(entry.to_row()?)
    }

    /// Marks a key of the last bucket as changed, if the catalog is a delta.
    pub(crate) fn put_key(&mut self, key: Bytes) -> Result<(), DirectoryError> {
        match self.is_delta {
            true => self.catalog.put(Row { holds: Holds::Value, row: key, item: Bytes::new() }),
            false => Ok(()),
        }
    }

    pub(crate) fn put_row(&mut self, row: CatalogRow) -> Result<(), DirectoryError> {
        match row {
            CatalogRow::Entry(entry) => self.put_entry(&entry),
            CatalogRow::Key(key) => self.put_key(key),
        }
    }

    /// Writes entries into files that are not yet part of the catalog: see [`S3Writer::put_files`].
    pub(crate) fn set_aside(&self, entries: &[Entry]) -> Result<Vec<DataFile>, DirectoryError> {
        let mut writer = RowWriter::new(self.directory);
        entries.iter().try_for_each(|entry| writer.put(entry.to_row()?))?;
        writer.finish()
    }

    /// Appends entries that were set aside to the catalog.
    pub(crate) fn put_files(&mut self, files: Vec<DataFile>) -> Result<(), DirectoryError> {
        files.into_iter().try_for_each(|file| self.catalog.put_file(file))
    }

    /// The offset that the next data gets.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn put_data(&mut self, data: &[u8]) -> Result<(), DirectoryError> {
        let frame = self.compressor.compress(data)?;
        let pack = match &mut self.current {
            Some(pack) => pack,
            none => none.insert(NewFile::new(self.directory)?),
        };
        pack.write_all(&frame)?;
        self.offset += frame.len() as u64;
        if pack.bytes >= self.directory.file_bytes() { self.close_pack() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> Result<S3Files, DirectoryError> {
        self.close_pack()?;
        Ok(S3Files { catalog: self.catalog.finish()?, packs: self.packs, is_delta: self.is_delta })
    }

    fn close_pack(&mut self) -> Result<(), DirectoryError> {
        if let Some(pack) = self.current.take() {
            let (name, bytes) = pack.finish(self.directory)?;
            self.packs.push(Pack { name, bytes });
        }
        Ok(())
    }
}

/// Reads extents from the packs of a chain. It checks no hashes: see [`Packs::holding`].
pub(crate) struct Packs<'a> {
    directory: &'a Directory,
    /// Each pack, with the offset at which it ends.
    packs: Vec<(&'a Pack, u64)>,
    offset: u64,
    /// The rest of the pack that contains `offset`.
    current: Option<io::Take<FileReader<'a>>>,
}

impl<'a> Packs<'a> {
    /// `chain` is newest first.
    pub(crate) fn new(directory: &'a Directory, chain: &'a [Manifest]) -> Self {
        let packs = chain.iter().rev().flat_map(Manifest::packs).scan(0, |end: &mut u64, pack| {
            *end = end.saturating_add(pack.bytes);
            Some((pack, *end))
        });
        Self { directory, packs: packs.collect(), offset: 0, current: None }
    }

    /// The size of all packs.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.packs.last().map_or(0, |(_, end)| *end)
    }

    /// Returns the packs that have a part of an extent.
    pub(crate) fn holding(
        &self,
        Extent { offset, bytes }: Extent,
    ) -> Result<impl Iterator<Item = &'a Pack> + '_, DirectoryError> {
        let end = offset
            .checked_add(bytes)
            .filter(|end| *end <= self.total_bytes())
            .ok_or(DirectoryError::MissingData)?;
        let packs = self.packs[self.index_of(offset)..].iter();
        Ok(packs
            .take_while(move |(pack, pack_end)| bytes > 0 && pack_end - pack.bytes < end)
            .map(|(pack, _)| *pack))
    }

    /// Streams the data of a version.
    pub(crate) fn open(&mut self, extent: Extent) -> io::Result<Box<dyn Read + '_>> {
        if extent.bytes == 0 {
            return Ok(Box::new(io::empty()));
        }
        match extent.offset.checked_sub(self.offset).filter(|gap| *gap <= SKIP_BYTES_MAX) {
            Some(gap) if self.current.as_ref().is_some_and(|rest| gap < rest.limit()) => {
                io::copy(&mut self.by_ref().take(gap), &mut io::sink())?;
            }
            _ => (self.offset, self.current) = (extent.offset, None),
        }
        Ok(Box::new(Decoder::new(self.take(extent.bytes))?))
    }

    fn index_of(&self, offset: u64) -> usize {
        self.packs.partition_point(|(_, end)| *end <= offset)
    }
}

impl Read for Packs<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut rest = match self.current.take().filter(|rest| rest.limit() > 0) {
            Some(rest) => rest,
            None => {
                let &(pack, end) =
                    self.packs.get(self.index_of(self.offset)).ok_or(io::ErrorKind::UnexpectedEof)?;
                let left = end - self.offset;
                self.directory.open_decrypted(&pack.name, pack.bytes - left)?.take(left)
            }
        };
        let count = rest.read(out)?;
        if count == 0 && !out.is_empty() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a file of the backup is truncated"));
        }
        (self.offset, self.current) = (self.offset + count as u64, Some(rest));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::copy;

    #[test]
    fn extents_are_read_in_any_order_across_the_packs_of_a_chain() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let empty = directory.manifest(&copy(&directory, 1, None, Vec::new())).unwrap();
        let (mut chain, mut extents) = (Vec::new(), Vec::new());
        for versions in [["ab", "cd"], ["ef", "gh"]] {
            let mut writer =
                S3Writer::new(&directory, Packs::new(&directory, &chain).total_bytes(), false).unwrap();
            for version in versions {
                let offset = writer.offset();
                writer.put_data(&version.as_bytes()[..1]).unwrap();
                writer.close_pack().unwrap();
                writer.put_data(&version.as_bytes()[1..]).unwrap();
                extents.push((version, Extent { offset, bytes: writer.offset() - offset }));
            }
            chain.insert(0, Manifest { s3: Some(writer.finish().unwrap()), ..empty.clone() });
        }
        let mut packs = Packs::new(&directory, &chain);
        for (version, extent) in [0, 1, 3, 2, 2, 0].map(|index| extents[index]) {
            assert_eq!(packs.holding(extent).unwrap().count(), 2);
            assert_eq!(io::read_to_string(packs.open(extent).unwrap()).unwrap(), version);
        }
        assert!(packs.holding(Extent { offset: packs.total_bytes(), bytes: 1 }).is_err());
    }
}
