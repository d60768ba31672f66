//! The files of an index: immutable segments, and a manifest that lists them. All functions that touch the disk block.
//!
//! A segment is synced before a manifest names it, and removed after no manifest does.
//!
//! A corrupt segment is left out, and the sums then show which cells to index again. Files are read through `env`
//! without `mmap`, so that the simulator runs the same code.

use super::{Context, Fault};
use crate::spec::PartSpec;
use bytes::Bytes;
use rondel_core::{
    durable::Durable,
    env::{Disk, File},
    wire,
};
use rondel_fulltext::SegmentFile;
use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use twox_hash::XxHash3_64;

/// Each block of this size has a checksum in memory, which every read verifies.
const BLOCK_BYTES: usize = 4_096;
/// How much of a file is read at once to verify it.
const CHUNK_BYTES: usize = 256 * BLOCK_BYTES;

/// The durable state of a part.
#[wire(released = none)]
pub(super) struct Manifest {
    /// The part's `content` hash and the modes of its selection.
    pub(super) content: u64,
    pub(super) modes: Vec<(Vec<u8>, u8)>,
    pub(super) segments: Vec<ListedSegment>,
    /// The cells whose residue is not 0.
    pub(super) residues: Vec<(u16, u64)>,
}

#[wire(released = none)]
pub(super) struct ListedSegment {
    pub(super) number: u64,
    pub(super) checksum: u64,
    pub(super) deleted: Vec<u8>,
}

/// The files of one part.
#[derive(Clone)]
pub(super) struct Files {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    stem: String,
    reserve_bytes: u64,
    is_corrupt: Arc<AtomicBool>,
}

/// A segment file whose reads are verified.
#[derive(Debug)]
pub(super) struct CheckedFile {
    file: Arc<dyn File>,
    len: usize,
    blocks: Vec<u64>,
    is_corrupt: Arc<AtomicBool>,
}

impl Files {
    /// `is_corrupt` is set when a later read of a segment fails.
    pub(super) fn new(context: &Context, stem: String, is_corrupt: Arc<AtomicBool>) -> Self {
        let (disk, directory) = (context.env.disk(), context.directory.clone());
        Self { disk, directory, stem, reserve_bytes: context.disk_reserve_bytes, is_corrupt }
    }

    /// Returns the manifest, or `None` if there is none.
    pub(super) fn read_manifest(&self) -> io::Result<Option<Manifest>> {
        let opened = Durable::<Manifest>::open(self.disk.clone(), &self.manifest_path());
        Ok(opened.map_err(io::Error::other)?.map(|(_, manifest)| manifest))
    }

    pub(super) fn write_manifest(&self, manifest: &Manifest) -> Result<(), Fault> {
        self.create_directory()?;
        Durable::create(self.disk.clone(), &self.manifest_path(), manifest).map_err(io::Error::other)?;
        Ok(())
    }

    pub(super) fn remove_manifest(&self) {
        remove_where(&*self.disk, &self.directory, |path| path == self.manifest_path());
    }

    /// Writes a segment durably, unless that would use the disk's reserve.
    pub(super) fn write_segment(&self, number: u64, bytes: &[u8]) -> Result<CheckedFile, Fault> {
        self.create_directory()?;
        if self.disk.free_bytes(&self.directory)? < self.reserve_bytes.saturating_add(bytes.len() as u64) {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full").into());
        }
        let path = self.segment_path(number);
        let written = self.disk.open(&path, true).and_then(|file| {
            file.set_len(0)?;
            file.write_at(0, bytes)?;
            file.sync()?;
            self.disk.sync_dir(&self.directory)?;
            Ok(file)
        });
        let file = written.inspect_err(|_| drop(self.disk.remove(&path)))?;
        let blocks = bytes.chunks(BLOCK_BYTES).map(XxHash3_64::oneshot).collect();
        Ok(CheckedFile { file, len: bytes.len(), blocks, is_corrupt: self.is_corrupt.clone() })
    }

    /// Opens a segment, and verifies all of it.
    pub(super) fn open_segment(&self, listed: &ListedSegment) -> io::Result<CheckedFile> {
        let file = self.disk.open(&self.segment_path(listed.number), false)?;
        let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
        let (mut blocks, mut buffer) = (Vec::new(), vec![0; CHUNK_BYTES.min(len)]);
        for offset in (0..len).step_by(CHUNK_BYTES) {
            let chunk = &mut buffer[..CHUNK_BYTES.min(len - offset)];
            file.read_at(offset as u64, chunk)?;
            blocks.extend(chunk.chunks(BLOCK_BYTES).map(XxHash3_64::oneshot));
        }
        let file = CheckedFile { file, len, blocks, is_corrupt: self.is_corrupt.clone() };
        if file.checksum() == listed.checksum { Ok(file) } else { Err(wrong_checksum()) }
    }

    /// Removes the part's segment files other than these.
    pub(super) fn remove_segments_except(&self, numbers: &BTreeSet<u64>) {
        let kept: BTreeSet<PathBuf> = numbers.iter().map(|number| self.segment_path(*number)).collect();
        let is_obsolete = |path: &Path| {
            stem_of(path) == self.stem
                && path.extension().is_some_and(|it| it == "seg")
                && !kept.contains(path)
        };
        remove_where(&*self.disk, &self.directory, is_obsolete);
    }

    fn create_directory(&self) -> io::Result<()> {
        self.disk.create_dir_all(&self.directory)?;
        self.directory.parent().map_or(Ok(()), |parent| self.disk.sync_dir(parent))
    }

    fn manifest_path(&self) -> PathBuf {
        self.directory.join(format!("{}.manifest", self.stem))
    }

    fn segment_path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{}.{number}.seg", self.stem))
    }
}

/// Removes the files of the parts that don't have one of these stems.
pub(crate) async fn remove_files_except(context: &Context, stems: BTreeSet<String>) {
    let (disk, directory) = (context.env.disk(), context.directory.clone());
    let removal = move || remove_where(&*disk, &directory, |path| !stems.contains(stem_of(path)));
    // The work is lost only when the node stops, and the next start repeats it.
    let _ = context.env.block(removal).await;
}

/// Whether the node has saved an index in the previous format.
pub(crate) async fn has_previous_format(context: &Context) -> bool {
    let disk = context.env.disk();
    let directory = context.directory.clone();
    let paths = context.env.block(move || disk.list(&directory).unwrap_or_default()).await;
    paths.unwrap_or_default().iter().any(|path| PartSpec::is_previous_stem(stem_of(path)))
}

fn remove_where(disk: &dyn Disk, directory: &Path, is_obsolete: impl Fn(&Path) -> bool) {
    let mut paths = disk.list(directory).unwrap_or_default();
    // Manifests go first, so that none names a missing segment if the node stops halfway.
    paths.sort_by_key(|path| path.extension().is_some_and(|it| it == "seg"));

    for path in paths.iter().filter(|path| is_obsolete(path)) {
        if let Err(error) = disk.remove(path) {
            tracing::warn!(path = %path.display(), %error, "an obsolete file of a search index can't be removed");
        }
    }
}

fn stem_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()?.split('.').next()).unwrap_or_default()
}

fn wrong_checksum() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the segment's checksum is wrong")
}

impl CheckedFile {
    /// Returns the checksum of the whole file.
    pub(super) fn checksum(&self) -> u64 {
        XxHash3_64::oneshot(&self.blocks.iter().flat_map(|block| block.to_le_bytes()).collect::<Vec<u8>>())
    }

    fn read_verified(&self, range: Range<usize>) -> io::Result<Bytes> {
        let first = range.start / BLOCK_BYTES;
        let (from, to) = (first * BLOCK_BYTES, range.end.next_multiple_of(BLOCK_BYTES).min(self.len));
        let mut bytes = vec![0; to - from];
        self.file.read_at(from as u64, &mut bytes)?;
        if !bytes
            .chunks(BLOCK_BYTES)
            .zip(&self.blocks[first..])
            .all(|(block, sum)| XxHash3_64::oneshot(block) == *sum)
        {
            return Err(wrong_checksum());
        }
        Ok(Bytes::from(bytes).slice(range.start - from..range.end - from))
    }
}

impl SegmentFile for CheckedFile {
    fn len(&self) -> u64 {
        self.len as u64
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        match (usize::try_from(range.start), usize::try_from(range.end)) {
            (Ok(start), Ok(end)) if start <= end && end <= self.len => {
                self.read_verified(start..end).inspect_err(|_| self.is_corrupt.store(true, Relaxed))
            }
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
