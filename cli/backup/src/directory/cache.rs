//! What a process remembers of a directory's files, which never change once they are complete.

use super::{DataFile, Directory, DirectoryError, Manifest, catalog::StoredVersions};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc};

/// The parsed manifests and S3 catalogs of one directory. A schedule keeps it between backups, so that it reads each only
/// once. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DirectoryCache(Arc<Mutex<CachedFiles>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for DirectoryCache {}
impl std::panic::UnwindSafe for DirectoryCache {}

#[derive(Debug, Default)]
pub(super) struct CachedFiles {
    manifests: BTreeMap<String, Arc<Manifest>>,
    /// By the files of their catalog.
    pub(super) versions: BTreeMap<Vec<DataFile>, Arc<StoredVersions>>,
}

impl DirectoryCache {
    pub(super) fn lock(&self) -> MutexGuard<'_, CachedFiles> {
        self.0.lock()
    }

    pub(super) fn forget_others(&self, sorted_names: &[String]) {
        self.lock().manifests.retain(|name, _| sorted_names.binary_search(name).is_ok());
    }
}

impl Directory {
    /// Shares the cache of an earlier opening of this directory, with the same keys.
    #[must_use]
    pub fn with_cache(self, cache: DirectoryCache) -> Self {
        Self { cache, ..self }
    }

    /// As [`Directory::manifest`], but does not notice if the file has been damaged since it was first read.
    pub(super) fn cached_manifest(&self, name: &str) -> Result<Arc<Manifest>, DirectoryError> {
        if let Some(manifest) = self.cache.lock().manifests.get(name) {
            return Ok(Arc::clone(manifest));
        }
        let manifest = Arc::new(self.manifest(name)?);
        self.cache.lock().manifests.insert(name.to_owned(), Arc::clone(&manifest));
        Ok(manifest)
    }
}
