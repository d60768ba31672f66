//! Retention of old backups, and garbage collection of the files that no manifest names.
//!
//! Only the process that holds the write lock may call these methods, and only while it has no open draft. If a manifest is
//! unreadable, the files that it needs are unknown: the methods then remove only drafts, and fail.
//!
//! Retention spares pinned backups, the bases of those that it keeps, and the newest without gaps. It also spares the
//! last backup that could read a damaged object, and the last of a lost cluster, until their successors expire.

use super::{DRAFT, DataFile, Directory, DirectoryError, FILES, MANIFESTS, Manifest, Mark};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) const HOUR_MS: u64 = 3600 * 1000;

impl Directory {
    /// Removes the files that belong to no backup, such as those of an aborted attempt.
    pub(crate) fn collect_garbage(&self) -> Result<(), DirectoryError> {
        self.collect_garbage_except(&[])
    }

    /// As [`Directory::collect_garbage`], but keeps these files of the backup in progress.
    pub(crate) fn collect_garbage_except(&self, kept: &[DataFile]) -> Result<(), DirectoryError> {
        self.remove_files(|name| name.starts_with(DRAFT))?;
        let manifests = self.manifests()?;
        let needed: BTreeSet<&str> = manifests
            .iter()
            .flat_map(|(_, manifest)| manifest.file_names())
            .chain(kept.iter().map(|file| &*file.name))
            .collect();
        let is_backup = |name: &str| manifests.iter().any(|(other, _)| other == name);
        let is_stale_mark =
            |name: &str| Mark::RewoundTo.subject_in(name).is_some_and(|backup| !is_backup(backup));
        self.remove_files(|name| is_hash(name) && !needed.contains(name) || is_stale_mark(name))
    }

    /// Removes the backups that began before `unix_ms`, collects garbage, and returns how many backups it removed. It
    /// removes none while another process reads the directory.
    ///
    /// These stay regardless of age: the newest backup, pinned ones, every base of a backup that stays, and the last backup of a
    /// previous cluster until the first backup of its successor has expired too. An operator who has lost a cluster may
    /// notice late that the new one lacks data. If a cluster's last backup has gaps, its last one without gaps stays too.
    /// If an unexpired or last backup has skipped a damaged key, the last one that could read that key stays.
    ///
    /// Of those that began before `thin_ms`, only the first of each hour of a chain counts as unexpired.
    pub(crate) fn remove_before(&self, unix_ms: u64, thin_ms: u64) -> Result<u64, DirectoryError> {
        self.remove_sparing(unix_ms, thin_ms, None)
    }

    /// As [`Directory::remove_before`], when no new backup could be made. The newest may be damaged, so the newest that is
    /// intact stays too.
    pub(crate) fn make_room(&self, unix_ms: u64, thin_ms: u64) -> Result<u64, DirectoryError> {
        let can_expire = unix_ms > 0 || thin_ms > 0;
        match self.newest_intact(|_| can_expire)? {
            Some(intact) => self.remove_sparing(unix_ms, thin_ms, Some(intact)),
            None => self.collect_garbage().map(|()| 0),
        }
    }

    /// Returns the newest of some backups that has no gaps, and whose chain has all its files with their hashes.
    pub(crate) fn newest_intact(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, DirectoryError> {
        let mut verdicts = BTreeMap::new();
        let mut has_files = |manifest: &Manifest| {
            manifest
                .file_names()
                .all(|file| *verdicts.entry(file.to_owned()).or_insert_with(|| self.check_hash(file).is_ok()))
        };
        let mut is_intact = |name: &str| {
            self.chain(name).is_ok_and(|chain| chain[0].gaps.is_empty() && chain.iter().all(&mut has_files))
        };
        Ok(self.names()?.into_iter().rfind(|name| is_wanted(name) && is_intact(name)))
    }

    /// Runs `remove` while no other process reads the directory. Returns `None` if one does.
    pub(crate) fn without_readers<T>(
        &self,
        remove: impl FnOnce() -> Result<T, DirectoryError>,
    ) -> Result<Option<T>, DirectoryError> {
        let has_readers = match &self.bucket {
            Some(bucket) => bucket.has_readers()?,
            None => self.readers_lock.as_ref().is_some_and(|lock| lock.try_lock().is_err()),
        };
        if has_readers {
            return Ok(None);
        }

        let removed = remove();
        if let Some(lock) = &self.readers_lock {
            lock.unlock()?;
        }
        removed.map(Some)
    }

    /// Removes a backup's manifest. Its files become garbage.
    pub(crate) fn remove_backup(&self, name: &str) -> Result<(), DirectoryError> {
        Ok(self.remove(MANIFESTS, &format!("{name}.json"))?)
    }

    fn remove_sparing(
        &self,
        unix_ms: u64,
        thin_ms: u64,
        spared: Option<String>,
    ) -> Result<u64, DirectoryError> {
        self.remove_files(|name| name.starts_with(DRAFT))?;
        Ok(self.without_readers(|| self.remove_expired(unix_ms, thin_ms, spared))?.unwrap_or(0))
    }

    fn remove_expired(
        &self,
        unix_ms: u64,
        thin_ms: u64,
        spared: Option<String>,
    ) -> Result<u64, DirectoryError> {
        let mut removed = 0;
        let mut needed = self.marked(Mark::Pinned)?;
        needed.extend(spared);
        let manifests = self.manifests()?;
        let hourly = first_of_each_hour(&manifests);
        let mut awaits_complete = false;
        let mut damaged = BTreeSet::new();
        let mut next: Option<&Manifest> = None;
        for (name, manifest) in manifests.iter().rev() {
            let is_last =
                next.is_none_or(|next| next.began_ms >= unix_ms && !manifest.is_of_same_cluster(next));
            next = Some(manifest);
            awaits_complete |= is_last;
            let is_last_complete = awaits_complete && manifest.gaps.is_empty();
            awaits_complete &= !is_last_complete;

            let is_thinned = manifest.began_ms < thin_ms && !hourly.contains(&**name);
            let is_expired = (manifest.began_ms < unix_ms || is_thinned) && !is_last;
            let damaged_before = damaged.len();
            damaged.retain(|key| !manifest.has_read(key));
            let has_last_copy = damaged.len() < damaged_before;
            if !is_expired {
                damaged.extend(manifest.skipped.iter().cloned());
            }

            if is_expired && !has_last_copy && !is_last_complete && !needed.contains(name) {
                self.remove_backup(name)?;
                removed += 1;
                continue;
            }
            needed.extend(manifest.after.clone());
        }
        self.collect_garbage()?;
        Ok(removed)
    }

    /// All manifests with their names, oldest first.
    fn manifests(&self) -> Result<Vec<(String, Arc<Manifest>)>, DirectoryError> {
        self.names()?
            .into_iter()
            .map(|name| self.cached_manifest(&name).map(|manifest| (name, manifest)))
            .collect()
    }

    fn remove_files(&self, is_garbage: impl Fn(&str) -> bool) -> Result<(), DirectoryError> {
        let mut garbage = self.entries(FILES)?;
        garbage.retain(|name| is_garbage(name));
        // Otherwise the files may be those that another writer is about to commit.
        if !garbage.is_empty() {
            self.confirm_lease()?;
        }
        Ok(garbage.iter().try_for_each(|name| self.remove(FILES, name))?)
    }
}

/// Returns the names of the backups that begin an hour, counted from their full backup. Later backups build on these.
fn first_of_each_hour(manifests: &[(String, Arc<Manifest>)]) -> BTreeSet<&str> {
    let mut full_ms = BTreeMap::<&str, u64>::new();
    let mut first = BTreeMap::<(u64, u64), &str>::new();
    for (name, manifest) in manifests {
        let began_ms = manifest
            .after
            .as_deref()
            .and_then(|base| full_ms.get(base).copied())
            .unwrap_or(manifest.began_ms);
        full_ms.insert(name, began_ms);
        first.entry((began_ms, manifest.began_ms.saturating_sub(began_ms) / HOUR_MS)).or_insert(name);
    }
    first.into_values().collect()
}

/// Whether this is the name of a data file. Entries with other names are not ours to remove.
fn is_hash(name: &str) -> bool {
    blake3::Hash::from_hex(name).is_ok()
}
