//! The file of S3 master keys, which a running node reloads.
//!
//! A missing or malformed file never stops the node. The store keeps the keys that it has, and the status reports the error.
//! The same holds for a key that objects need, and that a new file lacks.

use parking_lot::Mutex;
use rondel_core::env::Env;
use rondel_s3::{Fingerprint, Keyring, KeyringError, Store};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const WORKER: &str = "master-key-reload";
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// A file of S3 master keys. Clones share the outcome of the last load.
#[derive(Debug, Clone)]
pub struct KeyFile {
    path: PathBuf,
    read_text: fn(&Path) -> io::Result<String>,
    last_load: Arc<Mutex<LoadOutcome>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for KeyFile {}
impl std::panic::UnwindSafe for KeyFile {}

/// What the last load has found wrong with a key file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LoadOutcome {
    /// Why the file can't be used.
    pub(super) error: Option<String>,
    /// The keys that objects need, and that the node has only in memory.
    pub(super) unsaved: Vec<Fingerprint>,
}

/// A key file can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFileError {
    /// The file can't be read.
    #[error("cannot read the key file {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    /// The file's text is not a list of keys.
    #[error("the key file {} is malformed: {}", .0.display(), .1)]
    Malformed(PathBuf, KeyringError),
}

impl KeyFile {
    /// Returns a handle on the file at `path`, without reading it. `read_text` decides which encodings are accepted.
    pub fn new(path: PathBuf, read_text: fn(&Path) -> io::Result<String>) -> Self {
        Self { path, read_text, last_load: Arc::default() }
    }

    /// Reads the keys, blocking the thread.
    ///
    /// # Errors
    /// The file is unreadable or malformed.
    pub fn read(&self) -> Result<Keyring, KeyFileError> {
        let text = (self.read_text)(&self.path);
        let text = text.map_err(|error| KeyFileError::Unreadable(self.path.clone(), error))?;
        Keyring::parse(&text).map_err(|error| KeyFileError::Malformed(self.path.clone(), error))
    }

    /// Loads the keys into `store`, and spawns a task that reloads them for as long as the node runs.
    pub async fn watch(&self, env: &Env, store: Store) {
        self.load(env, &store).await;

        let context = (self.clone(), env.clone(), store);
        env.worker(WORKER).spawn(context, |(file, env, store)| async move {
            loop {
                env.sleep(RELOAD_INTERVAL).await;
                env.worker(WORKER).watch(file.load(&env, &store)).await;
            }
        });
    }

    /// Loads the keys into `store`, or records the error.
    pub(super) async fn load(&self, env: &Env, store: &Store) {
        let file = self.clone();
        let Ok(keyring) = env.block(move || file.read()).await else { return };
        let outcome = match keyring {
            Ok(keyring) => LoadOutcome { error: None, unsaved: store.reload_keyring(keyring) },
            Err(error) => LoadOutcome { error: Some(error.to_string()), unsaved: Vec::new() },
        };

        let mut recorded = self.last_load.lock();
        if outcome == *recorded {
            return;
        }
        if let Some(error) = &outcome.error {
            tracing::error!(%error, "s3.key_file can't be used; any keys loaded earlier stay in effect");
        }
        for key in &outcome.unsaved {
            tracing::error!(%key, "s3.key_file lacks a master key that objects need; do not stop this node");
        }
        *recorded = outcome;
    }

    pub(super) fn last_load(&self) -> LoadOutcome {
        self.last_load.lock().clone()
    }
}
