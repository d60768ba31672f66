//! The backup directory: its layout, its locks, and the manifests in it.
//!
//! | path | content |
//! |---|---|
//! | `copies/NAME.json` | the manifest of one backup |
//! | `files/HASH` | rows, settings or [S3 data](s3), compressed with zstd and named by the BLAKE3 hash of the file |
//! | `files/KIND-SUBJECT` | empty; a [mark](marks), such as `pinned-NAME` |
//! | `lock` | locked exclusively by the one process that adds backups |
//! | `readers` | locked shared by readers, and exclusively while backups are removed |
//!
//! A manifest is written last, so every file that it names is complete and durable. A directory in a [bucket] has
//! the same layout, and so has one with [encryption].

mod bucket;
mod cache;
mod catalog;
mod cipher;
mod encryption;
mod error;
mod foreign;
mod manifest;
mod marks;
mod names;
pub(crate) mod owner;
mod reader;
mod retention;
mod s3;
mod state;
mod storage;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use cache::DirectoryCache;
pub(crate) use catalog::{StoredVersions, catalog_chain};
pub use encryption::BackupKeys;
pub use error::DirectoryError;
pub use manifest::FORMAT_MAX;
pub(crate) use manifest::{
    DataFile, FORMAT, FORMAT_CHANGES, FORMAT_CONSISTENT, FORMAT_S3, FORMAT_S3_CURRENT, FORMAT_S3_EXTENDED,
    FORMAT_SKIPPED, FORMAT_TABLES, Manifest, SettingsFile,
};
pub(crate) use marks::Mark;
pub use names::name_at;
pub(crate) use names::{date_of, name_after};
pub(crate) use retention::HOUR_MS;
pub(crate) use s3::{Entry, Extent, Pack, Packs, S3Files, S3Writer};
pub(crate) use state::{ChainRows, identity};
pub(crate) use writer::RowWriter;

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
};

const MANIFESTS: &str = "copies";
const FILES: &str = "files";
const WRITER_LOCK: &str = "lock";
const READERS_LOCK: &str = "readers";
/// The prefix of the files in [`FILES`] that are still being written.
const DRAFT: &str = ".draft-";

/// An open backup directory. It holds its locks until it is dropped.
#[derive(Debug)]
pub struct Directory {
    /// The path, or the URL of a directory in a bucket.
    path: PathBuf,
    _writer_lock: Option<File>,
    /// `None` if the lock is unavailable, as on a read-only file system.
    readers_lock: Option<File>,
    /// `None` on a file system. A panic can't leave its caches or connections inconsistent.
    bucket: Option<AssertUnwindSafe<bucket::Bucket>>,
    /// `None` if the backups are not encrypted.
    keys: Option<BackupKeys>,
    cache: DirectoryCache,
}

impl Directory {
    /// Opens a directory for listing, verifying and restoring. No backup is removed while it is open, provided that the
    /// file system supports locks.
    ///
    /// # Errors
    /// [`DirectoryError::NotFound`] if `path` is not a backup directory, or [`DirectoryError::Url`].
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        refuse_url(path)?;
        if !is_backup_directory(path) {
            return Err(match fs::read_dir(path) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    DirectoryError::reading(path)(error)
                }
                _ => DirectoryError::NotFound(path.to_owned()),
            });
        }
        let lock_path = path.join(READERS_LOCK);
        let readers_lock = open_lock(&lock_path).or_else(|_| File::open(&lock_path)).ok();
        let readers_lock = readers_lock.filter(|lock| lock.lock_shared().is_ok());
        Ok(Self {
            path: path.to_owned(),
            _writer_lock: None,
            readers_lock,
            bucket: None,
            keys: None,
            cache: <_>::default(),
        })
    }

    /// Opens a directory for adding backups, and creates it if necessary. Only its owner can read a new directory, because
    /// backups hold all data and the users' password hashes.
    ///
    /// # Errors
    /// [`DirectoryError::NotEmpty`], [`DirectoryError::Url`], [`DirectoryError::Locked`],
    /// [`DirectoryError::LocksUnavailable`] or [`DirectoryError::Write`].
    pub fn open_or_create(path: &Path) -> Result<Self, DirectoryError> {
        refuse_url(path)?;
        let is_new = fs::read_dir(path).map_or(true, |mut entries| {
            entries.all(|entry| {
                entry.is_ok_and(|entry| foreign::is_system_entry(&entry.file_name().to_string_lossy()))
            })
        });
        if !is_new && !is_backup_directory(path) {
            return Err(DirectoryError::NotEmpty(path.to_owned()));
        }
        let unwritable = DirectoryError::writing(path);
        for name in [MANIFESTS, FILES] {
            let folder = path.join(name);
            if !folder.is_dir() {
                DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(&unwritable)?;
                owner::inherit(&File::open(folder).map_err(&unwritable)?, path);
            }
        }
        let writer_lock = open_lock(&path.join(WRITER_LOCK)).map_err(&unwritable)?;
        writer_lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DirectoryError::Locked(path.to_owned()),
            TryLockError::Error(source) => DirectoryError::LocksUnavailable { path: path.to_owned(), source },
        })?;
        let readers_lock = Some(open_lock(&path.join(READERS_LOCK)).map_err(&unwritable)?);
        Ok(Self {
            path: path.to_owned(),
            _writer_lock: Some(writer_lock),
            readers_lock,
            bucket: None,
            keys: None,
            cache: <_>::default(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The names of all backups, in the order of their creation.
    pub(crate) fn names(&self) -> Result<Vec<String>, DirectoryError> {
        let mut names = Vec::new();
        for name in self.entries(MANIFESTS)? {
            names.extend(
                name.strip_suffix(".json").filter(|_| !foreign::is_system_entry(&name)).map(str::to_owned),
            );
        }
        names.sort_unstable();
        self.cache.forget_others(&names);
        if let Some(bucket) = &self.bucket {
            bucket.forget_others(&names);
        }
        Ok(names)
    }

    /// The name of the newest backup that is not known to be unfit as a [base](Manifest::can_be_base).
    pub(crate) fn newest_base(&self) -> Result<Option<String>, DirectoryError> {
        let is_unfit = |name: &String| self.manifest(name).is_ok_and(|manifest| !manifest.can_be_base());
        Ok(self.names()?.into_iter().rfind(|name| !is_unfit(name)))
    }

    /// The manifests that can be read, with their names, newest first. Each is read on demand.
    pub(crate) fn readable_manifests(
        &self,
    ) -> Result<impl Iterator<Item = (String, Manifest)>, DirectoryError> {
        let names = self.names()?.into_iter().rev();
        Ok(names.filter_map(|name| self.manifest(&name).ok().map(|manifest| (name, manifest))))
    }

    /// Whether the directory holds the plan of a rewind, whose one manifest has the format of changes but no base.
    pub(crate) fn is_plan(&self) -> Result<bool, DirectoryError> {
        let is_plan = |manifest: Manifest| manifest.format == FORMAT_CHANGES && manifest.after.is_none();
        Ok(matches!(&self.names()?[..], [only] if self.manifest(only).is_ok_and(is_plan)))
    }

    /// Whether the backup still exists. Without the readers' lock, another process may remove it at any time.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.bucket.as_ref().map_or_else(|| self.manifest_path(name).exists(), |bucket| bucket.contains(name))
    }

    pub(crate) fn manifest(&self, name: &str) -> Result<Manifest, DirectoryError> {
        self.open_manifest(name, self.manifest_json(name)?)
    }

    fn manifest_json(&self, name: &str) -> Result<serde_json::Value, DirectoryError> {
        let path = self.manifest_path(name);
        let text = self.bucket.as_ref().map_or_else(|| fs::read(&path), |bucket| bucket.manifest(name));
        manifest::decode(&path, &text.map_err(DirectoryError::reading(&path))?)
    }

    /// The manifests of a backup and of all that it builds on, newest first. The last one is a full backup.
    pub(crate) fn chain(&self, name: &str) -> Result<Vec<Manifest>, DirectoryError> {
        let mut chain = vec![self.manifest(name)?];
        let mut next = chain[0].after.clone();
        while let Some(base) = next {
            let manifest = self.manifest(&base).map_err(|error| DirectoryError::UnreadableBase {
                name: name.to_owned(),
                base: base.clone(),
                source: Box::new(error),
            })?;
            if chain.last().is_some_and(|last| last.began_ms <= manifest.began_ms) {
                return Err(DirectoryError::BaseNotOlder(base));
            }
            next = manifest.after.clone();
            chain.push(manifest);
        }
        Ok(chain)
    }

    /// Commits a backup by writing its manifest. The files that it names must be complete.
    pub(crate) fn commit(&self, name: &str, manifest: &Manifest) -> Result<(), DirectoryError> {
        if let Some(bucket) = &self.bucket {
            return self.commit_to(bucket, name, manifest);
        }
        let json = self.seal_manifest(name, manifest)?;
        let write = || {
            // The directory entries of the files must be durable before the manifest is.
            File::open(self.path.join(FILES))?.sync_all()?;
            write_atomically(&self.manifest_path(name), &json)?;
            File::open(self.path.join(MANIFESTS))?.sync_all()
        };
        write().map_err(DirectoryError::writing(&self.path))
    }

    fn manifest_path(&self, name: &str) -> PathBuf {
        self.path.join(MANIFESTS).join(format!("{name}.json"))
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.path.join(FILES).join(name)
    }
}

/// Whether `path` has this layout, or the part of it that an interrupted creation leaves. A subdirectory named [`MANIFESTS`]
/// is not enough: users give that name to folders of their own, also to the backup directory itself.
fn is_backup_directory(path: &Path) -> bool {
    let manifests = path.join(MANIFESTS);
    let is_empty = || fs::read_dir(&manifests).is_ok_and(|mut entries| entries.next().is_none());
    manifests.is_dir() && (path.join(FILES).is_dir() || path.join(WRITER_LOCK).is_file() || is_empty())
}

/// Fails for `s3://bucket/path` and its like, which the file system would take for a directory named `s3:`.
fn refuse_url(path: &Path) -> Result<(), DirectoryError> {
    let is_scheme = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter))
    };
    match path.to_string_lossy().split_once("://") {
        Some((scheme, _)) if is_scheme(scheme) => Err(DirectoryError::Url(path.to_owned())),
        _ => Ok(()),
    }
}

/// Opens a lock file for reading and writing. NFS needs the one for a shared lock, and the other for an exclusive lock.
fn open_lock(path: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let lock = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if is_new && !path.is_symlink() {
        owner::inherit(&lock, &path.with_file_name(MANIFESTS));
    }
    Ok(lock)
}

fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("draft");
    // A draft that a crashed process left may have another mode.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    path.parent().into_iter().for_each(|folder| owner::inherit(&file, folder));
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, path)
}
