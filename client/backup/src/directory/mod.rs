//! The folder that copies are kept in. A copy is a file in `copies` that names files in `files`, each by the BLAKE3 hash
//! of its bytes, and the copy before, if it has only what changed since. It is written last: what it names is whole and
//! on the disk.

use crate::{
    failure::{Advise, failure},
    files,
};
use anyhow::{Context, bail};
use bytes::BytesMut;
use rondel_server::backup::{Frame, Holds, Row, Settings};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, Read, Write},
    mem,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;
use zstd::stream::{read::Decoder, write::Encoder};

/// The format that is written, and the newest that is read.
const FORMAT: u32 = 1;
/// A file ends after so many bytes of rows.
const FILE_BYTES: u64 = 256 << 20;
/// Rows are packed in pieces of about this.
const PIECE_BYTES: usize = 1 << 20;
/// The file that readers lock.
const READERS: &str = "readers";
/// How the names of files begin that are not whole yet.
const DRAFT: &str = ".draft-";

/// A copy of a cluster, or what changed since the one before.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Copy {
    pub(super) format: u32,
    /// What people call the cluster, and which one it is.
    pub(super) cluster: String,
    pub(super) lineage: String,
    /// Everything that was acknowledged before is there: milliseconds since 1970.
    pub(super) began_ms: u64,
    /// The copy before, if this one has only what changed since.
    pub(super) after: Option<String>,
    /// The ids of its members, if they are known.
    #[serde(default)]
    pub(super) members: BTreeSet<String>,
    /// The ids of the nodes that were not there all the while: what they have written alone is not here, and the others
    /// get it later, with its old time. None if nobody knows, as in the copies of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) away: Option<BTreeSet<String>>,
    /// The name of the file with the settings.
    pub(super) settings: String,
    pub(super) files: Vec<Part>,
}

/// A file with rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// Its name: the hash of its bytes.
    pub(super) name: String,
    /// Whether it has objects; otherwise it has values of data types.
    pub(super) has_objects: bool,
    pub(super) rows: u64,
    pub(super) bytes: u64,
}

impl Copy {
    /// How many rows it has itself.
    pub(super) fn rows(&self) -> u64 {
        self.files.iter().map(|part| part.rows).sum()
    }

    /// What it takes on the disk by itself.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|part| part.bytes).sum()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.files.iter().map(|part| &*part.name).chain([&*self.settings])
    }

    /// Whether it is of the same cluster as another copy. `rondel cluster recover` gives a cluster another lineage, and
    /// leaves some of its nodes.
    pub(super) fn is_of_cluster_of(&self, other: &Self) -> bool {
        self.lineage == other.lineage || !self.members.is_disjoint(&other.members)
    }
}

/// The folder.
pub(super) struct Folder {
    path: PathBuf,
    /// Whoever adds copies holds it.
    _lock: Option<File>,
    /// Whoever reads copies shares it, and nothing is removed meanwhile. None where it can't be had, as in a folder that
    /// can only be read.
    readers: Option<File>,
}

impl Folder {
    /// Opens a folder with copies.
    ///
    /// # Errors
    /// There is none.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        if !path.join("copies").is_dir() {
            let advice = "name the folder that `rondel backup create` was given";
            return Err(failure(format!("{} has no copies", path.display()), advice));
        }
        let readers = open_readers(path).or_else(|_| File::open(path.join(READERS))).ok();
        let readers = readers.filter(|readers| readers.lock_shared().is_ok());
        Ok(Self { path: path.to_owned(), _lock: None, readers })
    }

    /// Opens a folder to write copies, and makes it if it isn't there. Only this user can read it: it has all data, and
    /// what the cluster knows of its users.
    ///
    /// # Errors
    /// It can't be written, has something else, or is in use.
    pub(super) fn open_or_make(path: &Path) -> anyhow::Result<Self> {
        let is_new = fs::read_dir(path).map_or(true, |mut entries| entries.next().is_none());
        if !is_new && !path.join("copies").is_dir() {
            let advice = "name a folder that is empty or not there yet";
            return Err(failure(format!("{} has something else than copies", path.display()), advice));
        }
        let cannot = || format!("cannot write {}", path.display());
        for name in ["files", "copies"] {
            DirBuilder::new().recursive(true).mode(0o700).create(path.join(name)).with_context(cannot)?;
        }
        let mut options = File::options();
        let lock = options.write(true).create(true).truncate(false).mode(0o600).open(path.join("lock"));
        let lock = lock.with_context(cannot)?;
        if lock.try_lock().is_err() {
            let advice = "wait until the other `rondel backup` ends, or name another folder";
            return Err(failure(format!("{} is being written by another process", path.display()), advice));
        }
        let readers = Some(open_readers(path).with_context(cannot)?);
        Ok(Self { path: path.to_owned(), _lock: Some(lock), readers })
    }

    /// The names of all copies, the oldest first.
    ///
    /// # Errors
    /// The folder can't be read.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.path.join("copies"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            names.extend(name.strip_suffix(".json").map(str::to_owned));
        }
        names.sort_unstable();
        Ok(names)
    }

    /// A copy.
    ///
    /// # Errors
    /// It can't be read, or a later release has written it.
    pub(super) fn copy(&self, name: &str) -> anyhow::Result<Copy> {
        let path = self.copy_path(name);
        let damaged = || format!("{} is damaged", path.display());
        let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let copy: serde_json::Value = serde_json::from_slice(&text).with_context(damaged)?;
        match copy["format"].as_u64() {
            Some(format) if format > u64::from(FORMAT) => Err(failure(
                format!("{} has format {format}, and this release reads up to {FORMAT}", path.display()),
                "use the release that has written it, or a later one",
            )),
            _ => serde_json::from_value(copy).with_context(damaged),
        }
    }

    /// What a copy consists of: the newest part first, and then whatever it builds on.
    ///
    /// # Errors
    /// One of them can't be read.
    pub(super) fn chain(&self, name: &str) -> anyhow::Result<Vec<Copy>> {
        let mut chain = vec![self.copy(name)?];
        let mut next = chain[0].after.clone();
        while let Some(before) = next {
            let copy = self.copy(&before).with_context(|| format!("{name} builds on {before}"))?;
            if chain.last().is_some_and(|last| last.began_ms <= copy.began_ms) {
                bail!("{before} is not older than what builds on it");
            }
            next = copy.after.clone();
            chain.push(copy);
        }
        Ok(chain)
    }

    /// Adds a copy, once all that it names is there.
    ///
    /// # Errors
    /// The disk does not take it.
    pub(super) fn add(&self, name: &str, copy: &Copy) -> anyhow::Result<()> {
        let cannot = || format!("cannot write {}", self.path.display());
        // The names of its files are on the disk before it is.
        File::open(self.path.join("files")).and_then(|files| files.sync_all()).with_context(cannot)?;
        files::write_private(&self.copy_path(name), &serde_json::to_vec_pretty(copy)?)
            .with_context(cannot)?;
        File::open(self.path.join("copies")).and_then(|copies| copies.sync_all()).with_context(cannot)
    }

    /// Whether a copy is there, and not removed meanwhile.
    pub(super) fn has(&self, name: &str) -> bool {
        self.copy_path(name).exists()
    }

    /// Whether all files of a copy are there, as long as they were. Their bytes are not read.
    ///
    /// # Errors
    /// One is missing, or shorter or longer.
    pub(super) fn check_sizes(&self, copy: &Copy) -> anyhow::Result<()> {
        for part in &copy.files {
            let path = self.file_path(&part.name);
            let found = fs::metadata(&path).with_context(|| format!("cannot read {}", path.display()))?;
            anyhow::ensure!(found.len() == part.bytes, "{} is damaged", path.display());
        }
        Ok(())
    }

    /// All copies with their names, the oldest first.
    ///
    /// # Errors
    /// One of them can't be read.
    fn copies(&self) -> anyhow::Result<Vec<(String, Copy)>> {
        self.names()?.into_iter().map(|name| self.copy(&name).map(|copy| (name, copy))).collect()
    }

    /// Removes what belongs to no copy, such as the files of one that was broken off. Only for who writes copies, before he
    /// begins one.
    ///
    /// # Errors
    /// A copy can't be read, and nobody knows what it needs: only files that are not whole are removed then.
    pub(super) fn clear(&self) -> anyhow::Result<()> {
        self.remove_files(|name| name.starts_with(DRAFT))?;
        let copies = self.copies()?;
        let needed: BTreeSet<&str> = copies.iter().flat_map(|(_, copy)| copy.names()).collect();
        self.remove_files(|name| !needed.contains(name))
    }

    fn remove_files(&self, is_meant: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        for entry in fs::read_dir(self.path.join("files"))? {
            let entry = entry?;
            if is_meant(&entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Removes the copies that began earlier, unless a later one builds on them, and all files that belong to no copy. The
    /// last copy of another cluster stays until the copies of the one after it began so early as well: who has lost a
    /// cluster may find out late that the new one lacks something.
    ///
    /// Gives how many copies it has removed. While somebody reads copies, all of them stay.
    ///
    /// # Errors
    /// A copy can't be read, and nobody knows what it needs: all copies and their files stay then.
    pub(super) fn forget_before(&self, unix_ms: u64) -> anyhow::Result<u64> {
        self.remove_files(|name| name.starts_with(DRAFT))?;
        if self.readers.as_ref().is_some_and(|readers| readers.try_lock().is_err()) {
            return Ok(0);
        }
        let removed = self.forget_unread(unix_ms);
        if let Some(readers) = &self.readers {
            readers.unlock()?;
        }
        removed
    }

    fn forget_unread(&self, unix_ms: u64) -> anyhow::Result<u64> {
        let mut removed = 0;
        let mut needed = BTreeSet::new();
        let copies = self.copies()?;
        // The newest copy stays, however old it is.
        let mut next: Option<&Copy> = None;
        for (name, copy) in copies.iter().rev() {
            let is_last = next.is_none_or(|next| next.began_ms >= unix_ms && !copy.is_of_cluster_of(next));
            next = Some(copy);
            if copy.began_ms < unix_ms && !is_last && !needed.contains(name) {
                fs::remove_file(self.copy_path(name))?;
                removed += 1;
                continue;
            }
            needed.extend(copy.after.clone());
        }
        self.clear()?;
        Ok(removed)
    }

    fn copy_path(&self, name: &str) -> PathBuf {
        self.path.join("copies").join(format!("{name}.json"))
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.path.join("files").join(name)
    }

    /// Keeps settings, and gives the name of their file.
    ///
    /// # Errors
    /// The disk does not take them.
    pub(super) fn put_settings(&self, settings: &Settings) -> anyhow::Result<String> {
        let mut draft = Draft::new(&self.path)?;
        serde_json::to_writer(&mut draft.packed, settings)?;
        Ok(draft.finish(&self.path)?.0)
    }

    /// The settings of a copy.
    ///
    /// # Errors
    /// Their file is damaged or gone.
    pub(super) fn settings(&self, copy: &Copy) -> anyhow::Result<Settings> {
        Ok(serde_json::from_reader(self.open_file(&copy.settings)?)?)
    }

    /// Opens a file once all its bytes have turned out to be right.
    fn open_file(&self, name: &str) -> anyhow::Result<impl Read + use<>> {
        let path = self.file_path(name);
        let damaged = || "take another copy: `rondel backup verify` says which are whole".to_owned();
        let cannot = || format!("cannot read {}", path.display());
        let mut hasher = blake3::Hasher::new();
        let file = File::open(&path).with_context(cannot).advise(damaged)?;
        hasher.update_reader(&file).with_context(cannot).advise(damaged)?;
        if hasher.finalize().to_hex().as_str() != name {
            return Err(failure(format!("{} is damaged", path.display()), damaged()));
        }
        Ok(Decoder::new(File::open(&path)?)?)
    }

    /// The rows of a file, in pieces.
    ///
    /// # Errors
    /// It is damaged or gone.
    pub(super) fn rows(&self, part: &Part) -> anyhow::Result<RowsOf> {
        let packed = Box::new(self.open_file(&part.name)?);
        Ok(RowsOf { packed, read: BytesMut::new(), left: part.rows })
    }
}

fn open_readers(folder: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(folder.join(READERS))
}

/// The rows of a file, as they are read.
pub(super) struct RowsOf {
    packed: Box<dyn Read>,
    read: BytesMut,
    left: u64,
}

impl Iterator for RowsOf {
    type Item = anyhow::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().transpose()
    }
}

impl RowsOf {
    fn try_next(&mut self) -> anyhow::Result<Option<Row>> {
        loop {
            match Frame::take(&mut self.read)? {
                Some(Frame::Row(row)) => {
                    self.left =
                        self.left.checked_sub(1).context("a file has more rows than its copy says")?;
                    return Ok(Some(row));
                }
                Some(Frame::End(_) | Frame::Alive) => bail!("a file ends before its end"),
                None => {}
            }
            let had = self.read.len();
            self.read.resize(had + PIECE_BYTES, 0);
            let count = self.packed.read(&mut self.read[had..])?;
            self.read.truncate(had + count);
            if count == 0 {
                anyhow::ensure!(had == 0 && self.left == 0, "a file has fewer rows than its copy says");
                return Ok(None);
            }
        }
    }
}

/// Rows on their way into files.
pub(super) struct Writer<'a> {
    folder: &'a Folder,
    draft: Option<(Draft, Part)>,
    piece: BytesMut,
    pub(super) files: Vec<Part>,
}

impl<'a> Writer<'a> {
    /// No rows yet.
    pub(super) fn new(folder: &'a Folder) -> Self {
        Self { folder, draft: None, piece: BytesMut::new(), files: Vec::new() }
    }

    /// Writes a row.
    ///
    /// # Errors
    /// The disk does not take it.
    pub(super) fn put(&mut self, row: Row) -> anyhow::Result<()> {
        let has_objects = row.holds == Holds::Object;
        let is_full = |part: &Part| part.has_objects != has_objects || part.bytes >= FILE_BYTES;
        if self.draft.as_ref().is_some_and(|(_, part)| is_full(part)) {
            self.end_file()?;
        }
        if self.draft.is_none() {
            let part = Part { name: String::new(), has_objects, rows: 0, bytes: 0 };
            self.draft = Some((Draft::new(&self.folder.path)?, part));
        }
        let Some((draft, part)) = &mut self.draft else { bail!("there is a draft") };
        part.rows += 1;
        part.bytes += (row.row.len() + row.item.len()) as u64;
        Frame::Row(row).put(&mut self.piece);
        if self.piece.len() >= PIECE_BYTES {
            draft.packed.write_all(&mem::take(&mut self.piece))?;
        }
        Ok(())
    }

    fn end_file(&mut self) -> anyhow::Result<()> {
        if let Some((mut draft, mut part)) = self.draft.take() {
            draft.packed.write_all(&mem::take(&mut self.piece))?;
            (part.name, part.bytes) = draft.finish(&self.folder.path)?;
            self.files.push(part);
        }
        Ok(())
    }

    /// All files, whole and on the disk.
    ///
    /// # Errors
    /// The disk does not take them.
    pub(super) fn finish(mut self) -> anyhow::Result<Vec<Part>> {
        self.end_file()?;
        Ok(self.files)
    }
}

/// A file that has no name yet.
struct Draft {
    packed: Encoder<'static, Hashed>,
}

struct Hashed {
    /// It goes by itself if nothing comes of it.
    file: NamedTempFile,
    hasher: blake3::Hasher,
    bytes: u64,
}

impl Write for Hashed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Draft {
    fn new(folder: &Path) -> anyhow::Result<Self> {
        let files = folder.join("files");
        let file = tempfile::Builder::new().prefix(DRAFT).tempfile_in(&files);
        let file = file.with_context(|| format!("cannot write {}", files.display()))?;
        let hashed = Hashed { file, hasher: blake3::Hasher::new(), bytes: 0 };
        Ok(Self { packed: Encoder::new(hashed, zstd::DEFAULT_COMPRESSION_LEVEL)? })
    }

    /// Its name and how many bytes it has.
    fn finish(self, folder: &Path) -> anyhow::Result<(String, u64)> {
        let Hashed { file, hasher, bytes } = self.packed.finish()?;
        file.as_file().sync_all()?;
        let name = hasher.finalize().to_hex().to_string();
        file.persist(folder.join("files").join(&name))?;
        Ok((name, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn row(holds: Holds, name: &str, bytes: usize) -> Row {
        Row { holds, row: Bytes::copy_from_slice(name.as_bytes()), item: vec![7; bytes].into() }
    }

    fn copy(folder: &Folder, began_ms: u64, after: Option<u64>, rows: Vec<Row>) -> String {
        let mut writer = Writer::new(folder);
        rows.into_iter().for_each(|row| writer.put(row).unwrap());
        let settings = Settings {
            cluster: "c".into(),
            lineage: "l".into(),
            now_ms: began_ms,
            remembers_ms: 0,
            sets: Vec::new(),
        };
        let copy = Copy {
            format: FORMAT,
            cluster: "c".into(),
            lineage: "l".into(),
            began_ms,
            after: after.map(|at| at.to_string()),
            members: BTreeSet::new(),
            away: None,
            settings: folder.put_settings(&settings).unwrap(),
            files: writer.finish().unwrap(),
        };
        folder.add(&began_ms.to_string(), &copy).unwrap();
        began_ms.to_string()
    }

    #[test]
    fn rows_come_back_and_damage_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(&dir.path().join("new")).unwrap();
        assert!(Folder::open_or_make(&dir.path().join("new")).is_err(), "it is in use");
        let rows =
            vec![row(Holds::Object, "a", 3 << 20), row(Holds::Object, "b", 0), row(Holds::Value, "c", 5)];
        let name = copy(&folder, 1, None, rows.clone());
        let kept = folder.copy(&name).unwrap();
        assert_eq!(kept.files.len(), 2, "values have files of their own");
        let read = |part: &Part| folder.rows(part)?.collect::<anyhow::Result<Vec<Row>>>();
        let found: Vec<Row> = kept.files.iter().flat_map(|part| read(part).unwrap()).collect();
        assert_eq!(found, rows);
        assert_eq!(folder.settings(&kept).unwrap().now_ms, 1);

        let path = folder.file_path(&kept.files[0].name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[9] ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(read(&kept.files[0]).unwrap_err().to_string().contains("damaged"));
        let fewer = Part { rows: 0, ..kept.files[1].clone() };
        assert!(read(&fewer).is_err(), "a copy knows how many rows it has");
    }

    #[test]
    fn what_a_later_copy_builds_on_stays() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let object = |name: &str| vec![row(Holds::Object, name, 9)];
        copy(&folder, 1, None, object("a"));
        copy(&folder, 2, Some(1), object("b"));
        copy(&folder, 3, None, object("c"));
        copy(&folder, 4, Some(3), object("d"));
        copy(&folder, 5, Some(4), object("e"));
        let files = || fs::read_dir(dir.path().join("files")).unwrap().count();
        assert_eq!((folder.forget_before(0).unwrap(), files()), (0, 10));
        assert_eq!((folder.forget_before(5).unwrap(), files()), (2, 6));
        assert_eq!(folder.names().unwrap(), ["3", "4", "5"]);
        assert_eq!(folder.chain("5").unwrap().len(), 3);
        assert_eq!(folder.forget_before(99).unwrap(), 0, "the newest copy is the last that goes");
    }

    /// Attempts that break off leave whole files, and on a large cluster many.
    #[test]
    fn what_belongs_to_no_copy_can_be_cleared_away() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let name = copy(&folder, 1, None, vec![row(Holds::Object, "a", 9)]);
        let mut broken_off = Writer::new(&folder);
        broken_off.put(row(Holds::Object, "b", 9)).unwrap();
        broken_off.finish().unwrap();
        let files = || fs::read_dir(dir.path().join("files")).unwrap().count();
        assert_eq!(files(), 3);
        folder.clear().unwrap();
        assert_eq!(files(), 2);
        let kept = folder.copy(&name).unwrap();
        folder.settings(&kept).unwrap();
        assert_eq!(folder.rows(&kept.files[0]).unwrap().count(), 1);
    }

    /// The service that takes copies goes on in a new cluster, which is still empty.
    #[test]
    fn the_last_copy_of_a_lost_cluster_outlasts_the_first_ones_of_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        for (began_ms, lineage) in [(1, "lost"), (2, "lost"), (8, "new"), (9, "new")] {
            let name = copy(&folder, began_ms, None, vec![row(Holds::Object, lineage, 9)]);
            let copy = Copy { lineage: lineage.into(), ..folder.copy(&name).unwrap() };
            folder.add(&name, &copy).unwrap();
        }
        assert_eq!(folder.forget_before(7).unwrap(), 1);
        assert_eq!(folder.names().unwrap(), ["2", "8", "9"]);
        assert_eq!(folder.forget_before(9).unwrap(), 2);
        assert_eq!(folder.names().unwrap(), ["9"]);
    }

    #[test]
    fn nothing_is_removed_while_somebody_reads() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        for began_ms in 1..4 {
            copy(&folder, began_ms, None, vec![row(Holds::Object, "a", 9)]);
        }
        let readers = [Folder::open(dir.path()).unwrap(), Folder::open(dir.path()).unwrap()];
        assert_eq!(folder.forget_before(99).unwrap(), 0);
        drop(readers);
        assert_eq!(folder.forget_before(99).unwrap(), 2);
        Folder::open(dir.path()).unwrap();
    }

    #[test]
    fn a_damaged_copy_hides_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        for began_ms in 1..4 {
            copy(&folder, began_ms, None, vec![row(Holds::Object, "a", 9)]);
        }
        fs::write(folder.copy_path("2"), "{").unwrap();
        let draft = Draft::new(&folder.path).unwrap();
        let (_, left) = draft.packed.finish().unwrap().file.keep().unwrap();
        let listed = super::super::Copies::of(&folder).unwrap().copies;
        assert_eq!(
            listed.iter().map(|copy| copy.damaged.is_some()).collect::<Vec<_>>(),
            [false, true, false]
        );
        assert!(folder.forget_before(99).is_err(), "nobody knows what it needs");
        assert!(!left.exists(), "what was left behind is removed all the same");
        assert_eq!(folder.names().unwrap().len(), 3);
    }

    #[test]
    fn a_file_that_is_cut_short_is_noticed_without_reading_it() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let name = copy(&folder, 1, None, vec![row(Holds::Object, "a", 9)]);
        let copy = folder.copy(&name).unwrap();
        folder.check_sizes(&copy).unwrap();
        fs::write(folder.file_path(&copy.files[0].name), "").unwrap();
        folder.check_sizes(&copy).unwrap_err();
    }

    #[test]
    fn a_folder_with_something_else_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.txt"), "years of work").unwrap();
        assert!(Folder::open_or_make(dir.path()).is_err());
        assert!(Folder::open(dir.path()).is_err());
    }
}
