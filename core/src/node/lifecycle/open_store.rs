//! Opens the node's data directory and store, and checks that they belong together.

use super::start::StartError;
use crate::{
    env::Env,
    membership::{DataDir, DataDirError, data_dir::StoreCheck},
    node::NodeConfig,
    store::{Backend, LogStore, RedbStore, Store, StoreConfig, StoreOptions, Write, until_durable},
};
use std::{path::Path, sync::Arc};

/// A node's locked data directory, and the open store in it.
pub(super) struct NodeFiles {
    pub(super) data: Arc<DataDir>,
    pub(super) store: Arc<dyn Store>,
}

impl NodeFiles {
    /// Closes the store, and only then lets another process into the directory.
    pub(super) async fn close(self, env: &Env) {
        if let Err(error) = self.store.close().await {
            tracing::error!(%error, "the store did not close cleanly; what was acknowledged is durable all the same");
        }
        // If the work is lost, dropping the directory releases it.
        let _ = env.block(move || self.data.release()).await;
    }
}

pub(super) async fn open_data_dir(
    env: &Env,
    path: &Path,
    checks_mounts: bool,
) -> Result<Arc<DataDir>, StartError> {
    let open = if checks_mounts { DataDir::open } else { DataDir::open_ignoring_mounts };
    let (inner, path) = (env.clone(), path.to_owned());
    Ok(Arc::new(env.block(move || open(&inner, &path)).await??))
}

pub(super) async fn open_store(
    env: &Env,
    config: &NodeConfig,
    data: &DataDir,
    settings: StoreConfig,
    options: StoreOptions,
) -> Result<Arc<dyn Store>, StartError> {
    let backend = config.store.backend;
    let path = config.data_dir.join(backend.name_in_directory());
    let (disk, directory) = (env.disk(), config.data_dir.clone());
    match env.block(move || Backend::found_in(&*disk, &directory)).await? {
        // Checked before opening, which would create an empty store in its place.
        None if data.holds_store() => {
            return Err(DataDirError::StoreMissing { path: config.data_dir.clone() }.into());
        }
        Some(found) if found != backend => {
            return Err(StartError::OtherBackend { path: config.data_dir.clone(), found });
        }
        _ => {}
    }
    match backend {
        Backend::Redb => Ok(Arc::new(RedbStore::open(env, &path, settings).await?)),
        Backend::Log => {
            let store = LogStore::open_with(env, &path, settings, options).await?;
            let batches = store.recovery().batches;
            tracing::info!(batches, "opened the store and replayed its write-ahead log");
            Ok(Arc::new(store))
        }
    }
}

/// Checks that the store belongs to the data directory, and marks a new store as belonging to it.
pub(super) async fn tie_store(
    env: &Env,
    data: &Arc<DataDir>,
    store: &Arc<dyn Store>,
) -> Result<(), StartError> {
    // Every data file has a mark, since any of them can be lost.
    let wanted = DataDir::store_mark_keys(store.files());
    let found = store.read(wanted.clone()).await?;
    let mut check = match found.iter().flatten().next() {
        // The marks were lost with the log, before the first flush. Such a store claims no row, and is rebuilt.
        None if wanted.iter().all(|mark| store.lacks(mark.position)) => StoreCheck::Unmarked,
        mark => data.check_store(mark)?,
    };
    for mark in found.iter().flatten() {
        check = data.check_store(Some(mark))?;
    }
    if check == StoreCheck::Ours && found.iter().all(Option::is_some) {
        return Ok(());
    }
    let mark = |at| Write { at, value: Some(data.store_mark()) };
    let lsn = store.apply(wanted.into_iter().map(mark).collect())?;
    until_durable(&**store, lsn).await?;
    let data = data.clone();
    Ok(env.block(move || data.set_store_marked()).await??)
}
