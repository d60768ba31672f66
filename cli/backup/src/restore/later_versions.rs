//! Who may read the S3 versions of a later backup, in bounded memory.

use crate::{
    directory::DirectoryError,
    sorting::{RecordKey, SortedTable, Sorter, split_hash},
};
use parking_lot::Mutex;
use rondel_server::backup::{
    Row,
    s3::{VersionAccess, VersionRecord},
};
use std::io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use tempfile::SpooledTempFile;

/// The memory for the index, and again for the texts.
const MEMORY_BYTES: usize = if cfg!(test) { 64 } else { 16 << 20 };

/// The access of each version that has any. Its tags can be long, so the index only points to it.
pub(super) struct AccessTable {
    /// The version's key, and the offset and length of its text.
    index: SortedTable<4>,
    texts: Mutex<SpooledTempFile>,
}

pub(super) struct AccessTableBuilder {
    index: Sorter<4>,
    texts: BufWriter<SpooledTempFile>,
    offset: u64,
}

impl AccessTableBuilder {
    pub(super) fn new() -> Self {
        Self {
            index: Sorter::default(),
            texts: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES)),
            offset: 0,
        }
    }

    /// Adds a version of the bucket with this identity.
    pub(super) fn insert(
        &mut self,
        identity: &str,
        version: &VersionRecord,
        access: &VersionAccess,
    ) -> Result<(), DirectoryError> {
        let text = serde_json::to_vec(access)?;
        self.texts.write_all(&text).map_err(DirectoryError::temporary)?;

        let [high, low] = key_of(identity, version);
        self.index.push([high, low, self.offset, text.len() as u64])?;
        self.offset += text.len() as u64;
        Ok(())
    }

    pub(super) fn finish(self) -> Result<AccessTable, DirectoryError> {
        let texts = self.texts.into_inner().map_err(|error| DirectoryError::temporary(error.into_error()))?;
        Ok(AccessTable { index: self.index.into_table(MEMORY_BYTES)?, texts: Mutex::new(texts) })
    }
}

impl AccessTable {
    /// Returns the access of the version that has the id and key of `version`.
    pub(super) fn get(
        &self,
        identity: &str,
        version: &VersionRecord,
    ) -> Result<Option<VersionAccess>, DirectoryError> {
        let Some(&[_, _, offset, bytes]) = self.index.get(key_of(identity, version))?.last() else {
            return Ok(None);
        };
        let text = self.read(offset, bytes).map_err(DirectoryError::temporary)?;
        Ok(Some(serde_json::from_slice(&text)?))
    }

    fn read(&self, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut texts = self.texts.lock();
        texts.seek(SeekFrom::Start(offset))?;

        let mut text = Vec::new();
        (&mut *texts).take(bytes).read_to_end(&mut text)?;
        Ok(text)
    }
}

fn key_of(identity: &str, version: &VersionRecord) -> RecordKey {
    split_hash(Row::mark_of(format!("{identity}\0{}/{}", version.id(), version.key).as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn each_version_has_its_own_access_also_beyond_the_memory() {
        let version = |n: u64| -> VersionRecord {
            let serial = format!("{n:x}");
            from_value(json!({ "key": "k", "serial": serial, "is_null": false, "modified_ms": n, "etag": "", "size": 1 })).unwrap()
        };
        let access = |n: u64| -> VersionAccess {
            from_value(json!({ "is_public": n < 50, "modified_ms": n, "tags": [["n", n.to_string()]] }))
                .unwrap()
        };
        let mut builder = AccessTableBuilder::new();
        (0..100).for_each(|n| builder.insert("bucket", &version(n), &access(n)).unwrap());
        let table = builder.finish().unwrap();

        for n in 0..100 {
            assert_eq!(table.get("bucket", &version(n)).unwrap(), Some(access(n)));
            assert_eq!(table.get("other", &version(n)).unwrap(), None);
        }
    }
}
