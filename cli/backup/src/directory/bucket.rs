//! Opens a backup directory in an S3 bucket, and commits backups to it.
//!
//! The writer has a lease on `lock`, and each reader one in `leases/`. A writer can lose its lease, and its successor then
//! collects its files as garbage. So a commit checks the lease, and that all files of the backup exist.
//!
//! A reader with a read-only key gets no lease, so retention may remove the backup that it reads.

use super::{Directory, DirectoryError, FILES, MANIFESTS, Manifest, READERS_LOCK, WRITER_LOCK, foreign};
use crate::remote::{Client, Condition, Lease, S3Config};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The folder of the readers' leases.
const LEASES: &str = "leases/";

/// The connection to a directory in a bucket.
#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) client: Arc<Client>,
    /// `None` for a reader that may not write to the bucket.
    lease: Option<Lease>,
    /// The manifests that have been read, by name. They never change, and each backup reads all of them several times.
    manifests: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl Directory {
    /// As [`Directory::open`], for `s3://BUCKET/PREFIX`. No backup is removed while it is open, provided that the
    /// credentials allow writing a lease.
    ///
    /// # Errors
    /// [`DirectoryError::Bucket`] or [`DirectoryError::NotFound`].
    pub fn open_s3(url: &str, config: &S3Config) -> Result<Self, DirectoryError> {
        let (client, entries) = connect(url, config)?;
        if !has_layout(&entries) {
            return Err(DirectoryError::NotFound(url.into()));
        }
        let lease = Lease::shared(&client, LEASES).ok().flatten();
        Ok(Self::in_bucket(url, client, lease))
    }

    /// As [`Directory::open_or_create`], for `s3://BUCKET/PREFIX`. The bucket must exist. Each file is held in memory
    /// until it is complete, because its hash is its key.
    ///
    /// # Errors
    /// [`DirectoryError::Bucket`], [`DirectoryError::NotEmpty`], [`DirectoryError::Leased`] or [`DirectoryError::Write`].
    pub fn open_or_create_s3(url: &str, config: &S3Config) -> Result<Self, DirectoryError> {
        let (client, entries) = connect(url, config)?;
        if !entries.is_empty() && !has_layout(&entries) {
            return Err(DirectoryError::NotEmpty(url.into()));
        }
        let lease =
            Lease::exclusive(&client, WRITER_LOCK).map_err(DirectoryError::writing(Path::new(url)))?;
        let lease = lease.ok_or_else(|| DirectoryError::Leased(url.into()))?;
        Ok(Self::in_bucket(url, client, Some(lease)))
    }

    fn in_bucket(url: &str, client: Arc<Client>, lease: Option<Lease>) -> Self {
        let bucket = Some(AssertUnwindSafe(Bucket { client, lease, manifests: Mutex::default() }));
        Self {
            path: PathBuf::from(url),
            _writer_lock: None,
            readers_lock: None,
            bucket,
            keys: None,
            cache: <_>::default(),
        }
    }

    /// Fails unless this process is still the only writer. A file lock can't be lost.
    pub(super) fn confirm_lease(&self) -> Result<(), DirectoryError> {
        match self.bucket.as_ref().and_then(|bucket| bucket.lease.as_ref()).map(Lease::renew) {
            None | Some(Ok(true)) => Ok(()),
            Some(Ok(false)) => Err(DirectoryError::Leased(self.path.clone())),
            Some(Err(error)) => Err(DirectoryError::writing(&self.path)(error)),
        }
    }

    pub(super) fn commit_to(
        &self,
        bucket: &Bucket,
        name: &str,
        manifest: &Manifest,
    ) -> Result<(), DirectoryError> {
        self.confirm_lease()?;
        let bases = manifest.after.as_deref().map(|base| self.chain(base)).transpose()?.unwrap_or_default();
        self.check_sizes(bases.iter().chain([manifest]))?;
        let json = self.seal_manifest(name, manifest)?;
        let stored = bucket.client.put_if(&manifest_key(name), &json, Condition::Absent);
        match stored.map_err(DirectoryError::writing(&self.path))? {
            Some(stored) if stored.body == json => Ok(()),
            _ => Err(DirectoryError::Leased(self.path.clone())),
        }
    }
}

impl Bucket {
    pub(super) fn has_readers(&self) -> io::Result<bool> {
        Lease::is_shared(&self.client, LEASES)
    }

    pub(super) fn manifest(&self, name: &str) -> io::Result<Vec<u8>> {
        if let Some(text) = self.manifests.lock().get(name) {
            return Ok(text.clone());
        }
        let text = self.client.get(&manifest_key(name))?.ok_or(io::ErrorKind::NotFound)?.body;
        self.manifests.lock().insert(name.to_owned(), text.clone());
        Ok(text)
    }

    /// Whether a backup exists, as far as the server tells.
    pub(super) fn contains(&self, name: &str) -> bool {
        !matches!(self.client.get(&manifest_key(name)), Ok(None))
    }

    /// Forgets the manifests that are not among the sorted `names` of a new listing.
    pub(super) fn forget_others(&self, names: &[String]) {
        self.manifests.lock().retain(|name, _| names.binary_search(name).is_ok());
    }
}

/// Returns a client, and the names at the top of the directory.
fn connect(url: &str, config: &S3Config) -> Result<(Arc<Client>, Vec<String>), DirectoryError> {
    let unusable = |source| DirectoryError::Bucket { url: url.to_owned(), source };
    let client = Client::new(url, config).map_err(unusable)?;
    let names = client.list("").map_err(unusable)?.into_iter().map(|(name, _)| name);
    Ok((
        Arc::new(client),
        names.filter(|name| !foreign::is_system_entry(name.trim_end_matches('/'))).collect(),
    ))
}

/// Whether these top-level names are those of a backup directory, or of one whose first backup was interrupted.
fn has_layout(entries: &[String]) -> bool {
    let has = |folder: &str| entries.contains(&format!("{folder}/"));
    let is_known = |name: &String| {
        [WRITER_LOCK, READERS_LOCK, LEASES].contains(&name.as_str()) || name.strip_suffix('/') == Some(FILES)
    };
    has(MANIFESTS) && has(FILES) || !entries.is_empty() && entries.iter().all(is_known)
}

fn manifest_key(name: &str) -> String {
    format!("{MANIFESTS}/{name}.json")
}
