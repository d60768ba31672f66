//! Reads the data files and settings of a backup. A file's hash is checked before any of its content is returned.

use super::{
    DataFile, Directory, DirectoryError, FILES, Manifest, SettingsFile,
    cipher::{Decryptor, encrypted_size},
    storage::FileReader,
};
use bytes::BytesMut;
use rondel_server::backup::{Frame, Row, Settings};
use std::{
    fs::File,
    io::{self, BufReader, Cursor, Read},
};
use zstd::stream::read::Decoder;

/// How many decompressed bytes are read at once.
const READ_BYTES: usize = 256 << 10;
/// More than any file of rows has, including one that was copied from a local directory into a bucket.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// How often incremental backups hash each file of their base.
const CHECK_PERIOD_MS: u64 = 24 * 3600 * 1000;

type Decompressor = Decoder<'static, BufReader<FileReader<'static>>>;

impl Directory {
    pub(crate) fn settings(&self, manifest: &Manifest) -> Result<Settings, DirectoryError> {
        Ok(self.settings_file(manifest)?.settings)
    }

    pub(crate) fn settings_file(&self, manifest: &Manifest) -> Result<SettingsFile, DirectoryError> {
        Ok(serde_json::from_reader(self.decompress(&manifest.settings)?)?)
    }

    pub(crate) fn rows(&self, file: &DataFile) -> Result<RowReader, DirectoryError> {
        Ok(RowReader { file: self.decompress(&file.name)?, buffer: BytesMut::new(), rows_left: file.rows })
    }

    /// Streams the rows of several files, each of which is opened when its turn comes.
    pub(crate) fn rows_of<'a, F: IntoIterator<Item = &'a DataFile>>(
        &'a self,
        files: F,
    ) -> impl Iterator<Item = Result<Row, DirectoryError>> + use<'a, F> {
        files.into_iter().flat_map(|file| {
            let (rows, error) =
                self.rows(file).map_or_else(|error| (None, Some(Err(error))), |rows| (Some(rows), None));
            rows.into_iter().flatten().chain(error)
        })
    }

    /// Checks the hashes of a manifest's settings and data files, without decompressing any. S3 data is not among them.
    pub(crate) fn check_files(&self, manifest: &Manifest) -> Result<(), DirectoryError> {
        manifest
            .files
            .iter()
            .map(|file| &file.name)
            .chain([&manifest.settings])
            .try_for_each(|name| self.check_hash(name))
    }

    /// Checks the chain of the backup `name` before another builds on it, at the cluster's time `now_ms`.
    ///
    /// Reading all files would cost as much as a full backup, so most are only checked for their sizes. A local file other
    /// than a pack is also hashed once a day, and if it was modified after that backup.
    pub(crate) fn check_base(
        &self,
        name: &str,
        chain: &[Manifest],
        now_ms: u64,
    ) -> Result<(), DirectoryError> {
        self.check_sizes(chain.iter())?;
        let Some(newest) = chain.first().filter(|_| self.bucket.is_none()) else { return Ok(()) };

        let committed = self.manifest_path(name).metadata()?.modified()?;
        for manifest in chain {
            for file in manifest.files.iter().map(|file| &file.name).chain([&manifest.settings]) {
                let is_modified = self.file_path(file).metadata()?.modified()? > committed;
                if is_modified || check_period(file, newest.began_ms) != check_period(file, now_ms) {
                    self.check_hash(file)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the files of these manifests exist, and have the sizes that the manifests state.
    pub(super) fn check_sizes<'a>(
        &self,
        manifests: impl Iterator<Item = &'a Manifest>,
    ) -> Result<(), DirectoryError> {
        let listed = self.bucket_file_sizes()?;
        let size = |name: &str| {
            let size = match &listed {
                Some(listed) => listed.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into()),
                None => self.file_path(name).metadata().map(|file| file.len()),
            };
            size.map_err(self.unreadable(name))
        };
        for manifest in manifests {
            size(&manifest.settings)?;
            for (name, bytes) in manifest.sized_files() {
                let bytes = if self.is_encrypted() { encrypted_size(bytes) } else { bytes };
                if size(name)? != bytes {
                    return Err(DirectoryError::CorruptFile(self.file_path(name)));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn check_hash(&self, name: &str) -> Result<(), DirectoryError> {
        self.check_content(name, self.open_file(name, 0).map_err(self.unreadable(name))?)
    }

    fn check_content(&self, name: &str, content: impl Read) -> Result<(), DirectoryError> {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(content).map_err(self.unreadable(name))?;
        if hasher.finalize().to_hex().as_str() != name {
            return Err(DirectoryError::CorruptFile(self.file_path(name)));
        }
        Ok(())
    }

    fn decompress(&self, name: &str) -> Result<Decompressor, DirectoryError> {
        let mut file = self.open_checked(name)?;
        if let Some(keys) = &self.keys {
            file = Box::new(Decryptor::new(keys, FILES, file).map_err(self.unreadable(name))?);
        }
        Ok(Decoder::new(file)?)
    }

    fn open_checked(&self, name: &str) -> Result<FileReader<'static>, DirectoryError> {
        if self.bucket.is_none() {
            self.check_hash(name)?;
            return Ok(Box::new(File::open(self.file_path(name))?));
        }
        // Holding the file in memory saves a second download.
        let mut content = Vec::new();
        let read =
            self.open_file(name, 0).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content));
        read.map_err(self.unreadable(name))?;
        self.check_content(name, &content[..])?;
        Ok(Box::new(Cursor::new(content)))
    }

    fn unreadable(&self, name: &str) -> impl FnOnce(io::Error) -> DirectoryError + use<> {
        let path = self.file_path(name);
        |source| DirectoryError::UnreadableFile { path, source }
    }
}

/// Numbers the periods between the checks of a file. Its name shifts them, which spreads the checks over the day without
/// any record of earlier ones.
fn check_period(name: &str, unix_ms: u64) -> u64 {
    let shift_ms = name.get(..12).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0);
    unix_ms.saturating_add(shift_ms) / CHECK_PERIOD_MS
}

/// Streams the rows of one data file, and checks their number against the manifest.
pub(crate) struct RowReader {
    file: Decompressor,
    buffer: BytesMut,
    rows_left: u64,
}

impl Iterator for RowReader {
    type Item = Result<Row, DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().transpose()
    }
}

impl RowReader {
    fn try_next(&mut self) -> Result<Option<Row>, DirectoryError> {
        loop {
            match Frame::take(&mut self.buffer)? {
                Some(Frame::Row(row)) => {
                    self.rows_left = self.rows_left.checked_sub(1).ok_or(DirectoryError::TooManyRows)?;
                    return Ok(Some(row));
                }
                Some(Frame::End(_) | Frame::Alive) => return Err(DirectoryError::ControlFrame),
                None => {}
            }
            let buffered = self.buffer.len();
            self.buffer.resize(buffered + READ_BYTES, 0);
            let count = self.file.read(&mut self.buffer[buffered..])?;
            self.buffer.truncate(buffered + count);
            if count == 0 {
                let is_complete = buffered == 0 && self.rows_left == 0;
                return if is_complete { Ok(None) } else { Err(DirectoryError::TooFewRows) };
            }
        }
    }
}
