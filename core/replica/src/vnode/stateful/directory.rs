//! The directory of a durable vnode, through which its files take part in the simulator's faults.

use crate::env::{Disk, File};
use std::{
    fs, io,
    ops::Deref,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// The directory of a vnode with `state = Durable`. Its methods block, and each change of a name is durable when they return.
///
/// In the simulator, its files are on the node's simulated disk, where a power failure loses what was not synced. The directory
/// also dereferences to a [`Path`], for a library that opens its own files. Those are real, and no simulated fault reaches them.
#[derive(Debug, Clone)]
pub struct VnodeDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Differs from `path` only on a simulated disk.
    real: PathBuf,
}

impl VnodeDirectory {
    /// Opens a file for reading and writing, and creates it if it is missing.
    pub fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(&self.path_of(name)?, true)?;
        self.disk.sync_dir(&self.path)?;
        Ok(file)
    }

    /// Returns the content of a file, or `None` if it is missing.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = if_present(self.disk.open(&self.path_of(name)?, false))? else { return Ok(None) };
        let mut content = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_at(0, &mut content)?;
        Ok(Some(content))
    }

    /// Durably and atomically replaces the content of a file. It writes the file `NAME.new` first.
    pub fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let temporary = format!("{name}.new");
        let file = self.disk.open(&self.path_of(&temporary)?, true)?;
        file.set_len(0)?;
        file.write_at(0, content)?;
        file.sync()?;

        self.rename(&temporary, name)
    }

    /// Renames a file, and replaces any that has the name `to`.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.path_of(from)?, &self.path_of(to)?)?;
        self.disk.sync_dir(&self.path)
    }

    /// Removes a file, unless it is missing.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        if_present(self.disk.remove(&self.path_of(name)?))?;
        self.disk.sync_dir(&self.path)
    }

    /// Returns the names of the files, in ascending order.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let paths = self.disk.list(&self.path)?;
        Ok(paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    /// Describes a directory, which need not exist.
    #[doc(hidden)]
    pub fn at(disk: Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        Ok(Self { real: disk.real_directory(&path)?, disk, path })
    }

    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir_all(&self.real)?;
        if self.is_simulated() { self.disk.create_dir_all(&self.path) } else { Ok(()) }
    }

    pub(super) fn is_present(&self) -> io::Result<bool> {
        Ok(self.real.try_exists()? && if_present(self.disk.list(&self.path))?.is_some())
    }

    /// Deletes the directory with all that is in it. The caller syncs its parent.
    pub(super) fn delete(&self) -> io::Result<()> {
        if_present(fs::remove_dir_all(&self.real))?;
        if self.is_simulated()
            && let Some(files) = if_present(self.disk.list(&self.path))?
        {
            files.iter().try_for_each(|file| self.disk.remove(file))?;
            self.disk.sync_dir(&self.path)?;
        }
        Ok(())
    }

    fn is_simulated(&self) -> bool {
        self.real != self.path
    }

    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        match Path::new(name).components().next() {
            Some(Component::Normal(first)) if first == name => Ok(self.path.join(name)),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("`{name}` is not the name of a file"),
            )),
        }
    }
}

impl Deref for VnodeDirectory {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.real
    }
}

pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
