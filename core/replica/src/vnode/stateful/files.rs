//! The files of a service under `vnodes/NAME` in the data directory. All functions block.
//!
//! ```text
//! slots          the record of each slot
//! 64-5-0/        the directory of slot 0 of partition 5 of 64, for durable state
//! 64-5-0.saved   its state in memory, between a graceful stop and the next start
//! ```
//!
//! A saved file is a sequence of pages, each `length u32 | value shape u64 | checksum u64 | archive`, little-endian.

use super::{
    directory::{VnodeDirectory, if_present},
    message::{StateEntry, decode},
    role::{SlotId, SlotRecord},
};
use crate::{
    durable::Durable,
    env::{Disk, Env, File},
    vnode::BoxError,
};
use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;
use rondel_proto::Wire as _;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use twox_hash::XxHash3_64;

const PAGE_HEADER_BYTES: usize = 20;

pub(super) struct ServiceFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// `None` until the records have been read.
    book: Mutex<Option<SlotBook>>,
}

struct SlotBook {
    file: Durable<Vec<SlotRecord>>,
    records: BTreeMap<SlotId, SlotRecord>,
}

/// A saved file that is being written or read.
pub(super) struct SavedFile {
    file: Arc<dyn File>,
    offset: u64,
    shape: u64,
}

impl ServiceFiles {
    pub(super) fn new(env: &Env, data_dir: &Path, service: &str) -> Self {
        Self { disk: env.disk(), root: data_dir.join("vnodes").join(service), book: Mutex::default() }
    }

    /// Returns the records of all lanes.
    pub(super) fn records(&self) -> Result<Vec<SlotRecord>, BoxError> {
        self.with_book(|book| Ok(book.records.values().copied().collect()))
    }

    /// Durably and atomically sets or removes records.
    pub(super) fn record(&self, changes: &BTreeMap<SlotId, Option<SlotRecord>>) -> Result<(), BoxError> {
        self.with_book(|book| {
            let mut records = book.records.clone();
            for (id, record) in changes {
                match record {
                    Some(record) => records.insert(*id, *record),
                    None => records.remove(id),
                };
            }

            book.file.write(&records.values().copied().collect())?;
            book.records = records;
            Ok(())
        })
    }

    pub(super) fn directory(&self, id: SlotId) -> io::Result<VnodeDirectory> {
        VnodeDirectory::at(self.disk.clone(), self.root.join(id.to_string()))
    }

    pub(super) fn create_directory(&self, id: SlotId) -> io::Result<VnodeDirectory> {
        let directory = self.directory(id)?;
        directory.create()?;
        self.sync()?;
        Ok(directory)
    }

    /// Removes a slot's directory and its saved file.
    pub(super) fn remove(&self, id: SlotId) -> io::Result<()> {
        self.directory(id)?.delete()?;
        self.remove_saved(id)?;
        self.sync()
    }

    pub(super) fn remove_saved(&self, id: SlotId) -> io::Result<()> {
        if_present(self.disk.remove(&self.saved_path(id))).map(drop)
    }

    /// Makes the names of new and removed files durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.disk.sync_dir(&self.root)
    }

    /// Opens a slot's saved file, or creates an empty one. Its values have the shape hash `shape`.
    pub(super) fn saved(&self, id: SlotId, shape: u64, is_new: bool) -> io::Result<SavedFile> {
        if is_new {
            self.remove_saved(id)?;
        }
        Ok(SavedFile { file: self.disk.open(&self.saved_path(id), is_new)?, offset: 0, shape })
    }

    pub(super) fn saved_path(&self, id: SlotId) -> PathBuf {
        self.root.join(format!("{id}.saved"))
    }

    fn with_book<T>(&self, work: impl FnOnce(&mut SlotBook) -> Result<T, BoxError>) -> Result<T, BoxError> {
        let mut held = self.book.lock();
        let mut book = held.take().map_or_else(|| self.open_book(), Ok)?;

        // After an error the file is opened again, because a failed write stops its handle.
        let output = work(&mut book)?;
        *held = Some(book);
        Ok(output)
    }

    fn open_book(&self) -> Result<SlotBook, BoxError> {
        let path = self.root.join("slots");
        if let Some((file, records)) = Durable::<Vec<SlotRecord>>::open(self.disk.clone(), &path)? {
            let records = records.into_iter().map(|record| (record.id, record)).collect();
            return Ok(SlotBook { file, records });
        }

        self.disk.create_dir_all(&self.root)?;
        for parent in self.root.ancestors().skip(1).take(2) {
            self.disk.sync_dir(parent)?;
        }
        Ok(SlotBook {
            file: Durable::create(self.disk.clone(), &path, &Vec::new())?,
            records: BTreeMap::new(),
        })
    }
}

impl SavedFile {
    pub(super) fn append(&mut self, entries: &Vec<StateEntry>) -> io::Result<()> {
        let archive = entries.encode();
        let mut page = Vec::with_capacity(PAGE_HEADER_BYTES + archive.len());
        page.put_u32_le(u32::try_from(archive.len()).map_err(io::Error::other)?);
        page.put_u64_le(self.shape);
        page.put_u64_le(XxHash3_64::oneshot(&archive));
        page.put_slice(&archive);

        self.file.write_at(self.offset, &page)?;
        self.offset += page.len() as u64;
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    /// Reads the next page.
    pub(super) fn read(&mut self) -> Result<Vec<StateEntry>, BoxError> {
        let mut header = [0; PAGE_HEADER_BYTES];
        self.file.read_at(self.offset, &mut header)?;
        let mut header = &header[..];
        let length = header.get_u32_le();
        if header.get_u64_le() != self.shape {
            return Err("its values have another type than this program's".into());
        }

        let start = self.offset + PAGE_HEADER_BYTES as u64;
        self.offset = start + u64::from(length);
        if self.offset > self.file.len()? {
            return Err("it is truncated".into());
        }
        let mut archive = vec![0; length as usize];
        self.file.read_at(start, &mut archive)?;
        if header.get_u64_le() != XxHash3_64::oneshot(&archive) {
            return Err("it is corrupt".into());
        }
        Ok(decode(archive.into())?)
    }
}
