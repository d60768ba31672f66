//! The adapter between one segment file and the directory of files that tantivy expects.
//!
//! Rondel uses tantivy's term dictionary, postings and positions for a single tantivy field. It does not use
//! `IndexWriter`, which starts threads and reserves megabytes, nor tantivy's document store or columns.

use super::SegmentFile;
use crate::SegmentError;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io::{self, BufWriter, Write},
    mem,
    ops::Range,
    path::Path,
    sync::{Arc, LazyLock},
};
use tantivy::{
    Directory, HasLen, Index, IndexSettings, InvertedIndexReader, SegmentReader, TantivyError,
    columnar::ColumnarWriter,
    directory::{
        AntiCallToken, CompositeWrite, FileHandle, FileSlice, OwnedBytes, TerminatingWrite, WatchCallback,
        WatchHandle, WritePtr,
        error::{DeleteError, OpenReadError, OpenWriteError},
    },
    index::{SegmentComponent, SegmentId},
    postings::{FieldSerializer, InvertedIndexSerializer},
    schema::{Field, Schema, TEXT},
};

/// The place of each of tantivy's files in the segment file, by file name extension.
pub(super) type Parts = Vec<(String, Range<u64>)>;

/// Writes an inverted index, whose terms `write_terms` supplies in ascending order, as the start of a file.
pub(super) fn write(
    docs: u32,
    write_terms: impl FnOnce(&mut FieldSerializer<'_>) -> Result<(), SegmentError>,
) -> Result<(Vec<u8>, Parts), SegmentError> {
    let directory = PartDirectory::default();
    let segment = directory.segment(docs)?;
    let mut serializer = InvertedIndexSerializer::open(&segment)?;
    let mut terms = serializer.new_field(FIELD, 0, None)?;
    write_terms(&mut terms)?;
    terms.close()?;
    serializer.close()?;

    // `SegmentReader` requires these three files, although they are empty.
    let open = |component| segment.open_write(component).map_err(TantivyError::from);
    open(SegmentComponent::Store)?.terminate()?;
    CompositeWrite::wrap(open(SegmentComponent::FieldNorms)?).close()?;
    let mut columns = open(SegmentComponent::FastFields)?;
    columns.write_all(&NO_COLUMNS)?;
    columns.terminate()?;

    let written = mem::take(&mut *directory.written.lock());
    let mut file = Vec::with_capacity(written.values().map(Vec::len).sum());
    let parts = written.into_iter().map(|(name, bytes)| (name, super::append(&mut file, &bytes))).collect();
    Ok((file, parts))
}

/// Opens the inverted index that [`write()`] wrote, and loads its term dictionary.
///
/// Also returns the file of positions. It has one field, so the ranges of terms count from its start.
pub(super) fn open(
    file: &Arc<dyn SegmentFile>,
    parts: Parts,
    docs: u32,
) -> Result<(Arc<InvertedIndexReader>, FileSlice), SegmentError> {
    let mut directory = PartDirectory::default();
    for (name, range) in parts {
        let len = range.end.checked_sub(range.start).and_then(|len| usize::try_from(len).ok());
        let len = len.ok_or(SegmentError::Corrupt("a section ends before it starts"))?;
        let last_read = Mutex::new((0, OwnedBytes::empty()));
        let reader = PartReader { file: Arc::clone(file), start: range.start, len, last_read };
        directory.readable.insert(name, Arc::new(reader));
    }
    let segment = directory.segment(docs)?;
    let positions = segment.open_read(SegmentComponent::Positions).map_err(TantivyError::from)?;
    Ok((SegmentReader::open(&segment)?.inverted_index(FIELD)?, positions))
}

/// A directory that reads parts of a segment file, and collects written files in memory.
#[derive(Clone, Debug, Default)]
struct PartDirectory {
    readable: BTreeMap<String, Arc<PartReader>>,
    written: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl PartDirectory {
    fn segment(&self, docs: u32) -> Result<tantivy::Segment, SegmentError> {
        static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
            let mut schema = Schema::builder();
            schema.add_text_field("terms", TEXT);
            schema.build()
        });
        // A fixed id, because tantivy would draw a random one.
        let id =
            SegmentId::from_uuid_string("00000000000000000000000000000000").expect("the nil UUID is valid");
        let index = Index::create(self.clone(), SCHEMA.clone(), IndexSettings::default())?;
        Ok(index.segment(index.new_segment_meta(id, docs)))
    }
}

/// tantivy's metadata files are discarded: the schema is fixed, and there is only one segment.
impl Directory for PartDirectory {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        match self.readable.get(&extension(path)) {
            Some(part) => Ok(part.clone()),
            None => Err(OpenReadError::FileDoesNotExist(path.to_owned())),
        }
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        Err(DeleteError::FileDoesNotExist(path.to_owned()))
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        Ok(self.readable.contains_key(&extension(path)))
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        let writer =
            PartWriter { name: extension(path), bytes: Vec::new(), written: Arc::clone(&self.written) };
        Ok(BufWriter::new(Box::new(writer)))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        Err(OpenReadError::FileDoesNotExist(path.to_owned()))
    }

    fn atomic_write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn watch(&self, _: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(WatchHandle::empty())
    }
}

/// One of tantivy's files within a segment file.
///
/// Merges and prefix queries read the short postings of many adjacent terms, so small reads read ahead.
#[derive(Debug)]
struct PartReader {
    file: Arc<dyn SegmentFile>,
    start: u64,
    len: usize,
    /// The offset and bytes of the last read-ahead.
    last_read: Mutex<(usize, OwnedBytes)>,
}

impl PartReader {
    fn read(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        match super::read(&*self.file, self.start + range.start as u64..self.start + range.end as u64) {
            Ok(bytes) => Ok(OwnedBytes::new(Vec::from(bytes))),
            Err(SegmentError::Io(error)) => Err(error),
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        }
    }
}

impl HasLen for PartReader {
    fn len(&self) -> usize {
        self.len
    }
}

impl FileHandle for PartReader {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        if range.len() >= READ_AHEAD_BYTES {
            return self.read(range);
        }
        let (offset, bytes) = self.last_read.lock().clone();
        if offset <= range.start && range.end <= offset + bytes.len() {
            return Ok(bytes.slice(range.start - offset..range.end - offset));
        }
        let bytes = self.read(range.start..self.len.min(range.start + READ_AHEAD_BYTES))?;
        *self.last_read.lock() = (range.start, bytes.clone());
        Ok(bytes.slice(0..range.len()))
    }
}

struct PartWriter {
    name: String,
    bytes: Vec<u8>,
    written: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TerminatingWrite for PartWriter {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        self.written.lock().insert(self.name.clone(), mem::take(&mut self.bytes));
        Ok(())
    }
}

fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().into_owned()
}

/// A columnar file without columns. It is encoded once, because a `ColumnarWriter` clears megabytes of memory.
static NO_COLUMNS: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut file = Vec::new();
    ColumnarWriter::default().serialize(0, None, &mut file).expect("a vector accepts any bytes");
    file
});

const FIELD: Field = Field::from_field_id(0);

const READ_AHEAD_BYTES: usize = 8 << 10;
