//! Log segments: the files of the write-ahead log, written in sequence and then reused.
//!
//! A segment number is never reused, even after an interrupted recovery. Its upper half counts the store's
//! incarnations, and its lower half the segments within one. The header is stored twice, so that one bad page can't
//! hide the records. It gives the first batch; all earlier batches were durable when the segment was started.
//!
//! A segment that recovery no longer needs is retained while it holds live values. Its file then joins a free list,
//! because overwriting a file avoids a size change at every fsync. Surplus free files are deleted.
//!
//! A new file is zero-filled for the same reason, unless groups are large: the fill then doubles the bytes written to
//! speed up only a few fsyncs, so the file grows instead. `fallocate` would not help, since the first write to an
//! allocated extent also waits for the file system's journal.

mod reuse;

pub(crate) use reuse::trim;
pub(super) use reuse::{begin, while_retained};

use super::{
    dictionary::Dictionary, needed::Needed, record::Seed, recovery::Tail, tail_copy::TRAILER_BYTES_MAX,
};
use crate::{
    deleted::{DeletedError, NamedFile},
    reading::{is_of_place, reading},
};
use parking_lot::Mutex;
use rondel_env::{Disk, File, give_way};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file offset of the first record.
pub(super) const RECORDS_AT: u64 = 8192;
/// The file offsets of the two copies of the header.
pub(super) const COPIES_AT: [u64; 2] = [0, 4096];
/// The page size of the operating system's page cache.
pub(super) const PAGE_BYTES: usize = 4096;
const MAGIC: [u8; 8] = *b"rondlog1";
const HEADER_BYTES: usize = 44;
const PREFIX: &str = "log-";
/// Bytes zeroed per write during preallocation. Larger writes delay the log's fsyncs; smaller ones are less efficient.
const ZEROES_BYTES: usize = 128 << 10;
/// The mean group size above which a zero fill takes more disk writes than it saves.
const LARGE_GROUP_BYTES: u64 = ZEROES_BYTES as u64;
/// Bounds the influence of past large groups: 256 small ones in a row bring the zero fill back.
const EXCESS_BYTES_MAX: u64 = 256 * LARGE_GROUP_BYTES;
/// Bytes read before yielding the CPU.
const READ_BYTES: usize = 256 << 10;
/// Maximum length of the free list. A log of the default size never has more segments than this in use.
pub(crate) const FREE_MAX: usize = 32;

/// Smaller segments keep no room for their parity and tail copy, and their files may grow by them.
const TRAILER_ROOM_FROM_BYTES: u64 = 1 << 20;

/// Returns the bytes that a segment keeps after its records. On a full disk, its file can't grow.
pub(super) fn trailer_room(segment_bytes: u64) -> u64 {
    if segment_bytes >= TRAILER_ROOM_FROM_BYTES { TRAILER_BYTES_MAX } else { 0 }
}

/// A segment header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The log id.
    pub(super) log: u128,
    /// The segment number, never reused.
    pub(super) number: u64,
    /// The batch of the first record.
    pub(super) first: u64,
}

impl Header {
    /// Returns the segment's own checksum seed. With a shared seed, the old records of a reused file would be valid.
    pub(super) fn seed(&self) -> Seed {
        Seed::new(self.log, self.number)
    }

    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..8].copy_from_slice(&MAGIC);
        out[8..24].copy_from_slice(&self.log.to_le_bytes());
        out[24..32].copy_from_slice(&self.number.to_le_bytes());
        out[32..40].copy_from_slice(&self.first.to_le_bytes());
        let checksum = crc32fast::hash(&out[..40]);
        out[40..].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (fields, checksum) = bytes.split_at(40);
        if fields[..8] != MAGIC || crc32fast::hash(fields).to_le_bytes() != *checksum {
            return None;
        }
        let log = u128::from_le_bytes(*fields[8..].first_chunk()?);
        let number = u64::from_le_bytes(*fields[24..].first_chunk()?);
        let first = u64::from_le_bytes(*fields[32..].first_chunk()?);
        Some(Self { log, number, first })
    }
}

/// A segment file, in use or free.
#[derive(Debug, Clone)]
pub(crate) struct SegmentFile {
    pub(super) bytes: Arc<dyn File>,
    path: PathBuf,
    /// Whether the file had its full size when it became free or began a segment. Growing it makes each fsync wait for the
    /// file system's journal.
    pub(super) is_prepared: bool,
}

impl SegmentFile {
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { bytes: disk.open(path, false)?, path: path.to_owned(), is_prepared: false })
    }

    /// Records whether the file has its full size, so that the free list can be searched without I/O.
    fn measured(self, segment_bytes: u64) -> Self {
        Self { is_prepared: self.bytes.len().is_ok_and(|len| len >= segment_bytes), ..self }
    }

    fn into_kept(self) -> io::Result<KeptSegment> {
        Ok(KeptSegment { bytes: self.bytes.len()?.saturating_sub(RECORDS_AT), path: self.path })
    }

    fn named(&self) -> NamedFile {
        NamedFile { path: self.path.clone(), file: Arc::clone(&self.bytes) }
    }

    /// Syncs the file, and fails with a [`DeletedError`] if recovery would not find it.
    pub(super) fn commit(&self) -> io::Result<()> {
        // A failed fsync is never retried, whatever its cause: the data may already be lost.
        let is_present =
            self.bytes.sync().and_then(|()| self.bytes.is_at(&self.path)).map_err(io::Error::other)?;
        if is_present { Ok(()) } else { Err(io::Error::other(DeletedError(self.path.clone()))) }
    }

    /// Whether both are the same file.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.bytes, &other.bytes)
    }

    /// Reads the header. If a crash during an overwrite left two different copies, returns the newer one.
    ///
    /// A bad sector is an error only if the other copy is not valid.
    pub(super) fn header(&self) -> io::Result<Option<Header>> {
        let mut newest: Option<Header> = None;
        let mut bad_sector = None;
        for at in COPIES_AT {
            let mut bytes = [0; HEADER_BYTES];
            match reading(|| self.bytes.read_at(at, &mut bytes)) {
                Ok(()) => {}
                Err(error) if is_of_place(&error) => {
                    bad_sector = Some(error);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                Err(error) => return Err(error),
            }
            let copy = Header::decode(&bytes);
            if copy.map(|copy| copy.number) > newest.map(|newest| newest.number) {
                newest = copy;
            }
        }

        bad_sector.filter(|_| newest.is_none()).map_or(Ok(newest), Err)
    }

    /// Reads the dictionary of the segment with this header. It is empty unless a copy is intact.
    pub(super) fn dictionary(&self, header: &Header) -> io::Result<Dictionary> {
        let mut has_bad_sector = false;
        for at in COPIES_AT {
            let mut page = [0; PAGE_BYTES];
            match reading(|| self.bytes.read_at(at, &mut page)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                Err(error) if is_of_place(&error) && !has_bad_sector => {
                    has_bad_sector = true;
                    continue;
                }
                read => read?,
            }
            if let Some(dictionary) = Dictionary::decode(&page[HEADER_BYTES..], header.seed()) {
                return Ok(dictionary);
            }
        }
        Ok(Dictionary::default())
    }

    pub(super) fn write_header(&self, header: &Header, dictionary: &Dictionary) -> io::Result<()> {
        // Write whole pages: a partial write would make the page cache read the rest.
        let mut page = [0; PAGE_BYTES];
        page[..HEADER_BYTES].copy_from_slice(&header.encode());
        let dictionary = dictionary.encode(header.seed());
        page[HEADER_BYTES..][..dictionary.len()].copy_from_slice(&dictionary);
        COPIES_AT.iter().try_for_each(|at| self.bytes.write_at(*at, &page))
    }

    /// Returns how many header copies are neither valid nor all zeros.
    pub(super) fn damaged_headers(&self) -> io::Result<usize> {
        let len = self.bytes.len()?;
        let mut damaged = 0;
        for at in COPIES_AT.into_iter().filter(|at| at + HEADER_BYTES as u64 <= len) {
            let mut bytes = [0; HEADER_BYTES];
            self.bytes.read_at(at, &mut bytes)?;
            damaged += usize::from(bytes != [0; HEADER_BYTES] && Header::decode(&bytes).is_none());
        }
        Ok(damaged)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads everything after the header.
    pub(super) fn records(&self) -> io::Result<Vec<u8>> {
        let len = self.bytes.len()?.saturating_sub(RECORDS_AT);
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        // After a power loss, a file that was growing may end within its header.
        for (number, piece) in bytes.chunks_mut(READ_BYTES).enumerate() {
            self.bytes.read_at(RECORDS_AT + (number * READ_BYTES) as u64, piece)?;
            give_way();
        }
        Ok(bytes)
    }

    /// Zero-fills the file, writing back in small steps, because an fsync of the log waits for all queued disk writes.
    fn fill(&self, len: u64) -> io::Result<()> {
        let zeroes = vec![0; ZEROES_BYTES];
        let mut at = 0;
        while at < len {
            let step = (len - at).min(ZEROES_BYTES as u64);
            self.bytes.write_at(at, &zeroes[..usize::try_from(step).unwrap_or(ZEROES_BYTES)])?;
            self.bytes.write_back()?;
            at += step;
        }
        self.bytes.sync()
    }
}

/// A segment whose records may still be needed.
#[derive(Debug)]
struct Live {
    number: u64,
    first: u64,
    bytes: u64,
    /// Whether the header has been synced.
    is_durable: bool,
    file: SegmentFile,
    dictionary: Dictionary,
}

/// A segment that is open for reading values.
#[derive(Debug, Clone)]
pub(super) struct OpenSegment {
    pub(super) file: Arc<dyn File>,
    pub(super) dictionary: Dictionary,
}

/// A value log segment: recovery does not need it, but it holds live values.
#[derive(Debug, Clone)]
pub(crate) struct KeptSegment {
    /// Readers open the file on demand, since retained segments may outnumber the file descriptor limit.
    pub(crate) path: PathBuf,
    /// Approximate bytes of records.
    pub(crate) bytes: u64,
}

/// A retained segment's file is truncated if more than `1 / UNUSED_SHARE` of it is unused.
const UNUSED_SHARE: u64 = 16;

/// Bytes of live value records, by segment.
pub(crate) type LiveValues = BTreeMap<u64, u64>;

/// The files of a log: segments needed for recovery (oldest first), retained segments and free files.
///
/// Once it is shared, no I/O may run under its lock.
#[derive(Debug)]
pub(crate) struct Segments {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    segment_bytes: u64,
    log: u128,
    next_number: u64,
    next_file: u32,
    live: VecDeque<Live>,
    kept: BTreeMap<u64, KeptSegment>,
    free: Vec<SegmentFile>,
    /// Files whose header is hidden by a bad sector.
    unreadable: Vec<SegmentFile>,
    /// A file whose header write failed, possibly partway. The next segment must use it.
    begun: Option<SegmentFile>,
    /// The checkpoint recorded in the data files.
    needed: Needed,
    /// A leaky bucket: each group adds its size, and drains [`LARGE_GROUP_BYTES`].
    excess_bytes: u64,
    /// The files of older segments are deleted instead of reused.
    first_reused: u64,
    wants_clean_segment: bool,
    /// Held during I/O, by a thread that frees segments or writes to a retained one. Take it before the lock of this value.
    freeing: Arc<Mutex<()>>,
}

impl Segments {
    /// Lists the log's files in a directory. All but the retained segments start out free. [`Segments::set_opening`]
    /// sets the numbering of new segments.
    pub(super) fn find(
        disk: Arc<dyn Disk>,
        directory: &Path,
        segment_bytes: u64,
        log: u128,
        is_kept: impl Fn(u64) -> bool,
        is_named: impl Fn(u64) -> bool,
    ) -> io::Result<Self> {
        let (mut free, mut kept) = (Vec::new(), BTreeMap::new());
        let mut unreadable = Vec::new();
        let mut next_file = 0;
        for path in disk.list(directory)? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let Some(number) = name.strip_prefix(PREFIX).and_then(|number| number.parse::<u32>().ok()) else {
                continue;
            };
            next_file = next_file.max(number + 1);
            let file = SegmentFile::open(&*disk, &path)?;
            let header = match file.header() {
                Err(error) if is_of_place(&error) => {
                    unreadable.push(file);
                    continue;
                }
                header => header?,
            };
            match header.filter(|header| header.log == log) {
                Some(header) if is_kept(header.number) => {
                    kept.insert(header.number, file.into_kept()?);
                }
                Some(header) if is_named(header.number) => free.push(file.measured(segment_bytes)),
                // Stay within the file descriptor limit.
                _ if free.len() >= FREE_MAX => remove(&*disk, &file.path)?,
                _ => free.push(file.measured(segment_bytes)),
            }
        }
        let (live, directory, needed) = (VecDeque::new(), directory.to_owned(), Needed::from(0));
        Ok(Self {
            disk,
            directory,
            segment_bytes,
            log,
            next_number: 0,
            next_file,
            live,
            kept,
            free,
            unreadable,
            begun: None,
            needed,
            excess_bytes: 0,
            first_reused: 0,
            wants_clean_segment: false,
            freeing: Arc::default(),
        })
    }

    /// Numbers new segments for incarnation `opening`, which no existing segment may belong to.
    pub(super) fn set_opening(&mut self, opening: u64) {
        self.next_number = opening << 32;
    }

    /// Retains those of `files` that hold live values, and frees the rest. After a loss, the rest are instead renamed
    /// to `.lost` for later analysis, as are the unreadable files.
    pub(super) fn sort_out(
        &mut self,
        files: Vec<SegmentFile>,
        live: &LiveValues,
        is_lost: bool,
    ) -> io::Result<()> {
        for file in files {
            let own = file.header()?.filter(|header| header.log == self.log);
            match own.filter(|header| live.contains_key(&header.number)) {
                Some(header) => drop(self.kept.insert(header.number, file.into_kept()?)),
                None if is_lost => self.disk.rename(&file.path, &file.path.with_added_extension("lost"))?,
                None => self.free.push(file),
            }
        }
        for file in self.unreadable.drain(..) {
            self.disk.rename(&file.path, &file.path.with_added_extension("lost"))?;
        }
        if is_lost { self.disk.sync_dir(&self.directory) } else { Ok(()) }
    }

    /// Returns the files of the segments that recovery needs, oldest first.
    pub(crate) fn needed_files(&self) -> impl DoubleEndedIterator<Item = NamedFile> {
        self.live.iter().map(|segment| segment.file.named())
    }

    /// Returns the segments that recovery needs, each with the offset after its last durable group.
    pub(crate) fn needed_ends(&self) -> Vec<(SegmentFile, u64)> {
        self.live.iter().map(|segment| (segment.file.clone(), RECORDS_AT + segment.bytes)).collect()
    }

    pub(super) fn unreadable(&self) -> &[SegmentFile] {
        &self.unreadable
    }

    /// Returns the segments retained for their values, by number.
    pub(crate) fn kept(&self) -> &BTreeMap<u64, KeptSegment> {
        &self.kept
    }

    /// Returns `Ok` with the open file of a needed segment, or `Err` with the path of a retained one.
    pub(super) fn find_segment(&self, number: u64) -> Option<Result<OpenSegment, &Path>> {
        let live = || self.live.iter().rev().find(|live| live.number == number);
        match self.kept.get(&number) {
            Some(kept) => Some(Err(&kept.path)),
            None => live().map(|live| {
                Ok(OpenSegment { file: Arc::clone(&live.file.bytes), dictionary: live.dictionary.clone() })
            }),
        }
    }

    /// Returns the path and the durable bytes of a needed or retained segment.
    pub(super) fn extent(&self, number: u64) -> Option<KeptSegment> {
        let live = self.live.iter().find(|live| live.number == number);
        live.map(|live| KeptSegment { path: live.file.path.clone(), bytes: live.bytes })
            .or_else(|| self.kept.get(&number).cloned())
    }

    pub(super) fn free(&self) -> &[SegmentFile] {
        &self.free
    }

    /// Takes files that may be needed off the free list, so that they are not reused before [`Segments::give_back`].
    pub(super) fn set_aside(&mut self, needed: impl Fn(&SegmentFile) -> bool) -> Vec<SegmentFile> {
        let (aside, free) = std::mem::take(&mut self.free).into_iter().partition(needed);
        self.free = free;
        aside
    }

    pub(crate) fn give_back(&mut self, files: Vec<SegmentFile>) {
        self.free.extend(files);
    }

    /// Marks a segment of an earlier incarnation as needed.
    pub(super) fn keep(&mut self, read: &Tail) {
        let Header { number, first, .. } = read.header;
        let (bytes, file) = (read.at - RECORDS_AT, read.file.clone());
        self.live.push_back(Live {
            number,
            first,
            bytes,
            is_durable: true,
            file,
            dictionary: read.dictionary.clone(),
        });
    }

    /// Sets the checkpoint recorded in the data files.
    pub(super) fn set_needed(&mut self, needed: Needed) {
        self.needed = needed;
    }

    /// Returns the encoded checkpoint that starts at `first_needed`.
    pub(crate) fn mark_from(&self, first_needed: u64) -> u128 {
        self.needed.without_before(first_needed).mark()
    }

    /// Records that `bytes` were written to the newest segment and synced.
    pub(super) fn note_written(&mut self, bytes: u64) {
        if let Some(newest) = self.live.back_mut() {
            newest.bytes += bytes;
            newest.is_durable = true;
        }
        self.excess_bytes =
            (self.excess_bytes + bytes).saturating_sub(LARGE_GROUP_BYTES).min(EXCESS_BYTES_MAX);
    }

    /// Returns whether recent groups were so large on average that new files should not be zero-filled.
    pub(super) fn has_large_groups(&self) -> bool {
        self.excess_bytes > 0
    }

    /// Returns the oldest segment needed once all batches up to `applied` are flushed. It never returns a segment with
    /// an unsynced header, which recovery might not find.
    pub(crate) fn first_needed(&self, applied: u64) -> u64 {
        let follows = |next: &&Live| next.first <= applied + 1 && next.is_durable;
        let unneeded = self.live.iter().skip(1).take_while(follows).count();
        self.live.get(unneeded).map_or(self.next_number, |segment| segment.number)
    }

    /// Returns the files that [`trim`] will retain with a large unused end, each with the length that it needs.
    /// After a restart only a file's length is known, and the garbage collector would take that end for dead values.
    pub(crate) fn oversized(&self, first_needed: u64, live: &LiveValues) -> Vec<(Arc<dyn File>, u64)> {
        let used_bytes_max = self.segment_bytes - self.segment_bytes / UNUSED_SHARE;
        // A segment of an earlier incarnation may have live values beyond the point at which recovery stopped.
        let written_here = self.next_number >> 32 << 32..first_needed;
        let trailer_bytes = trailer_room(self.segment_bytes);

        self.live
            .iter()
            .filter(|segment| written_here.contains(&segment.number) && live.contains_key(&segment.number))
            .map(|segment| (Arc::clone(&segment.file.bytes), RECORDS_AT + segment.bytes + trailer_bytes))
            .filter(|(_, used_bytes)| *used_bytes < used_bytes_max)
            .collect()
    }

    /// Has the files of the segments before `first` deleted once they are free, with the old values in them.
    pub(crate) fn reuse_only_from(&mut self, first: u64) {
        self.first_reused = first;
    }

    /// Makes the next group start a segment whose dictionary has no sample of earlier records.
    pub(crate) fn request_clean_segment(&mut self) {
        self.wants_clean_segment = true;
    }

    pub(super) fn take_clean_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_clean_segment)
    }

    /// Returns the number of the oldest segment that recovery needs.
    pub(crate) fn oldest_needed(&self) -> u64 {
        self.live.front().map_or(self.next_number, |segment| segment.number)
    }

    /// Returns the number of the newest segment with a synced header.
    pub(crate) fn newest_durable(&self) -> u64 {
        self.first_needed(u64::MAX - 1)
    }

    /// Takes the free files beyond `free_max`, to be deleted with [`remove`].
    pub(crate) fn take_surplus(&mut self, free_max: usize) -> Vec<PathBuf> {
        let surplus = self.free.split_off(self.free.len().min(free_max));
        surplus.into_iter().map(|file| file.path).collect()
    }

    /// Returns the bytes of records that recovery would replay.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns whether the log has any segment besides the one that it is writing.
    pub(crate) fn has_completed(&self) -> bool {
        self.live.len() + self.kept.len() > 1
    }

    /// Returns whether a file should be prepared for the next segment.
    pub(crate) fn wants_spare(&self) -> bool {
        !self.free.iter().any(|file| self.has_large_groups() || file.is_prepared)
    }

    /// Reserves the path of a new file, or of a free file that is too short. Preallocate it with [`NewFile::make`]
    /// outside the log task, then give it back.
    pub(crate) fn reserve(&mut self) -> NewFile {
        let short = self.free.iter().position(|file| !file.is_prepared);
        let path = match short.map(|index| self.free.swap_remove(index)) {
            Some(short) => short.path,
            None => {
                self.next_file += 1;
                self.directory.join(format!("{PREFIX}{:06}", self.next_file - 1))
            }
        };
        let bytes = if self.has_large_groups() { 0 } else { self.segment_bytes };
        NewFile { disk: Arc::clone(&self.disk), path, bytes }
    }
}

/// Deletes a log file. If possible it is truncated first, which frees its space even while a reader has it open.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if let Ok(file) = disk.open(path, false) {
        file.set_len(0)?;
    }
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// A segment file to preallocate.
pub(crate) struct NewFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The length to fill with zeroes.
    pub(crate) bytes: u64,
}

impl NewFile {
    /// Creates and fills the file. On failure the partial file is deleted, since it may be what filled the disk.
    pub(crate) fn make(self) -> io::Result<SegmentFile> {
        let bytes = self.disk.open(&self.path, true)?;
        let file = SegmentFile { bytes, path: self.path, is_prepared: self.bytes > 0 };
        let made = file.fill(self.bytes);
        let made = made.and_then(|()| self.disk.sync_dir(file.path.parent().unwrap_or(Path::new("."))));
        if let Err(error) = made {
            // If this also fails, the next start finds the file.
            let _ = remove(&*self.disk, &file.path);
            return Err(error);
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_sim::Sim;

    #[test]
    fn a_header_decodes_to_itself_and_nothing_else_does() {
        let header = Header { log: 7, number: (3 << 32) | 9, first: 1234 };
        let bytes = header.encode();
        assert_eq!(Header::decode(&bytes), Some(header));
        for bit in 0..HEADER_BYTES * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&bytes), None, "bit {bit}");
        }
    }

    #[test]
    fn a_file_that_there_is_no_room_for_leaves_nothing_behind() {
        let sim = Sim::new(1);
        let disk = sim.node_env(0).disk();
        disk.create_dir_all(Path::new("/log")).unwrap();
        let new = || NewFile { disk: Arc::clone(&disk), path: "/log/log-000000".into(), bytes: 1 << 20 };
        sim.disk(0).set_capacity(1 << 19);
        new().make().unwrap_err();
        assert_eq!(disk.list(Path::new("/log")).unwrap(), [] as [PathBuf; 0]);
        sim.disk(0).set_capacity(1 << 20);
        new().make().unwrap();
    }
}
