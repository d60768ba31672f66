//! Reads the data files and settings of a backup. A file's hash is checked before any of its content is returned.

use super::{DataFile, Directory, DirectoryError, Manifest};
use bytes::BytesMut;
use rondel_server::backup::{Frame, Row, Settings};
use std::{
    fs::File,
    io::{BufReader, Read},
};
use zstd::stream::read::Decoder;

/// How many decompressed bytes are read at once.
const READ_BYTES: usize = 1 << 20;

type Decompressor = Decoder<'static, BufReader<File>>;

impl Directory {
    pub(crate) fn settings(&self, manifest: &Manifest) -> Result<Settings, DirectoryError> {
        Ok(serde_json::from_reader(self.open_checked(&manifest.settings)?)?)
    }

    pub(crate) fn rows(&self, file: &DataFile) -> Result<RowReader, DirectoryError> {
        Ok(RowReader { file: self.open_checked(&file.name)?, buffer: BytesMut::new(), rows_left: file.rows })
    }

    /// Checks the hash of every file that the manifest names, without decompressing any.
    pub(crate) fn check_files(&self, manifest: &Manifest) -> Result<(), DirectoryError> {
        manifest.file_names().try_for_each(|name| self.check_hash(name))
    }

    fn check_hash(&self, name: &str) -> Result<(), DirectoryError> {
        let path = self.file_path(name);
        let unreadable = |source| DirectoryError::UnreadableFile { path: path.clone(), source };
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(File::open(&path).map_err(unreadable)?).map_err(unreadable)?;
        if hasher.finalize().to_hex().as_str() != name {
            return Err(DirectoryError::CorruptFile(path));
        }
        Ok(())
    }

    fn open_checked(&self, name: &str) -> Result<Decompressor, DirectoryError> {
        self.check_hash(name)?;
        Ok(Decoder::new(File::open(self.file_path(name))?)?)
    }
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
