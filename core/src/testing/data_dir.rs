//! Moves data directories between simulated machines, as an operator would.

use super::{TestCluster, cluster::DATA_DIR};
use crate::{env::Disk, store::Backend};
use std::{
    io,
    path::{Path, PathBuf},
};

impl TestCluster {
    /// Copies the data directory of the stopped node `from` to the machine of node `to`, and returns its path there.
    ///
    /// # Panics
    /// If a disk fails.
    #[must_use]
    pub fn copy_data_dir(&self, from: u32, to: u32) -> PathBuf {
        let [source, target] = [from, to].map(|node| self.control().node_env(node).disk());
        let path = PathBuf::from(format!("/copy-of-{from}"));

        // A simulated disk lists no subdirectories.
        let mut directories = vec![PathBuf::new()];
        if Backend::found_in(&*source, Path::new(DATA_DIR)) == Some(Backend::Log) {
            let store = Path::new(Backend::Log.name_in_directory());
            directories.extend([store.to_owned(), store.join("log")]);
        }
        for directory in directories {
            copy_files(&*source, &Path::new(DATA_DIR).join(&directory), &*target, &path.join(&directory))
                .expect("no disk fault is injected");
        }
        path
    }
}

/// Replaces the files of the directory `to` by those of `from`.
fn copy_files(source: &dyn Disk, from: &Path, target: &dyn Disk, to: &Path) -> io::Result<()> {
    target.create_dir_all(to)?;
    target.list(to)?.iter().try_for_each(|path| target.remove(path))?;

    for path in source.list(from)? {
        let file = source.open(&path, false)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes)?;
        target.open(&to.join(path.file_name().unwrap_or_default()), true)?.write_at(0, &bytes)?;
    }
    Ok(())
}
