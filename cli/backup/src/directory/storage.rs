//! The file operations of a backup directory, on a file system or in a bucket.

use super::{
    DRAFT, Directory, DirectoryError, FILES,
    cipher::{Decryptor, Encryptor},
    owner,
};
use crate::remote::{Client, ObjectReader};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom, Write},
    sync::Arc,
};
use tempfile::NamedTempFile;

/// A local file is closed once it has this many bytes.
const FILE_BYTES: u64 = 256 << 20;
/// The same for a file in a bucket, which is held in memory until it is closed.
const OBJECT_BYTES: u64 = 64 << 20;

/// The content of a file.
pub(super) type FileReader<'a> = Box<dyn Read + Send + 'a>;

impl Directory {
    /// The size at which a file is closed.
    pub(super) fn file_bytes(&self) -> u64 {
        if self.bucket.is_some() { OBJECT_BYTES } else { FILE_BYTES }
    }

    /// The names of the entries in a subdirectory.
    pub(super) fn entries(&self, folder: &str) -> io::Result<Vec<String>> {
        match &self.bucket {
            Some(bucket) => {
                Ok(bucket.client.list(&format!("{folder}/"))?.into_iter().map(|(name, _)| name).collect())
            }
            None => {
                let entries = fs::read_dir(self.path.join(folder))?;
                entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
            }
        }
    }

    /// The sizes of the entries in [`FILES`] by name, if the directory is in a bucket. One listing is cheaper there than a
    /// request for each file.
    pub(super) fn bucket_file_sizes(&self) -> io::Result<Option<BTreeMap<String, u64>>> {
        let listed =
            self.bucket.as_ref().map(|bucket| bucket.client.list(&format!("{FILES}/"))).transpose()?;
        Ok(listed.map(|files| files.into_iter().collect()))
    }

    /// Opens a file at an offset in its plain text.
    pub(super) fn open_decrypted(&self, name: &str, offset: u64) -> io::Result<FileReader<'_>> {
        let Some(keys) = &self.keys else { return self.open_file(name, offset) };
        let decryptor = Decryptor::new(keys, FILES, self.open_file(name, 0)?)?;
        Ok(Box::new(decryptor.starting_at(offset, |position| self.open_file(name, position))?))
    }

    /// Opens a file as it is stored.
    pub(super) fn open_file(&self, name: &str, offset: u64) -> io::Result<FileReader<'_>> {
        if let Some(bucket) = &self.bucket {
            return Ok(Box::new(ObjectReader::new(&bucket.client, format!("{FILES}/{name}"), offset)));
        }
        let mut file = File::open(self.file_path(name))?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(file))
    }

    pub(super) fn remove(&self, folder: &str, name: &str) -> io::Result<()> {
        match &self.bucket {
            Some(bucket) => bucket.client.delete(&format!("{folder}/{name}"), None),
            None => fs::remove_file(self.path.join(folder).join(name)),
        }
    }
}

/// A file that is being written, and gets its hash as its name. Dropping it discards the content.
pub(super) struct NewFile {
    stored: StoredFile,
    encryptor: Option<Encryptor>,
    /// The size before encryption.
    pub(super) bytes: u64,
}

struct StoredFile {
    content: Content,
    hasher: blake3::Hasher,
}

enum Content {
    Local(NamedTempFile),
    Remote(Arc<Client>, Vec<u8>),
}

impl NewFile {
    pub(super) fn new(directory: &Directory) -> Result<Self, DirectoryError> {
        let content = match &directory.bucket {
            Some(bucket) => Content::Remote(bucket.client.clone(), Vec::new()),
            None => {
                let files = directory.path.join(FILES);
                let file = tempfile::Builder::new().prefix(DRAFT).tempfile_in(&files);
                let file = file.map_err(DirectoryError::writing(&files))?;
                owner::inherit(file.as_file(), &files);
                Content::Local(file)
            }
        };

        let mut stored = StoredFile { content, hasher: blake3::Hasher::new() };
        let encryptor =
            directory.keys.as_ref().map(|keys| Encryptor::new(keys, FILES, &mut stored)).transpose()?;
        Ok(Self { stored, encryptor, bytes: 0 })
    }

    /// Stores the file durably under its hash, and returns that name and the file's size before encryption.
    pub(super) fn finish(mut self, directory: &Directory) -> io::Result<(String, u64)> {
        if let Some(encryptor) = self.encryptor {
            encryptor.finish(&mut self.stored)?;
        }

        let name = self.stored.hasher.finalize().to_hex().to_string();
        match self.stored.content {
            Content::Remote(client, bytes) => client.put(&format!("{FILES}/{name}"), &bytes)?,
            Content::Local(file) => {
                file.as_file().sync_all()?;
                file.persist(directory.file_path(&name))
                    .map_err(|failed| io::Error::new(failed.error.kind(), failed))?;
            }
        }
        Ok((name, self.bytes))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.encryptor {
            Some(encryptor) => encryptor.write(bytes, &mut self.stored)?,
            None => self.stored.write_all(bytes)?,
        }
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for StoredFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = match &mut self.content {
            Content::Local(file) => file.write(bytes)?,
            Content::Remote(_, buffer) => buffer.write(bytes)?,
        };
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
