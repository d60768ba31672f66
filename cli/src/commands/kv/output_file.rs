//! The file that `--output` names. A regular file is replaced atomically, so a failed command leaves it as it was.
//!
//! Symbolic links are followed, and the replacement keeps the permissions of the file. Devices, FIFOs and open
//! descriptors such as `/dev/stdout` cannot be replaced, and are written directly.

use crate::{failure::failure, input::is_standard_stream, output::Output};
use std::{
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, ErrorKind, Seek, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};
use tempfile::{Builder, TempPath};

/// The longest chain of symbolic links that Linux follows.
const LINKS_MAX: usize = 40;

/// What other tools take after `--output`.
const FORMAT_NAMES: [&str; 8] = ["json", "jsonl", "text", "table", "yaml", "csv", "tsv", "raw"];

/// Returns the file that `--output` names, or `None` for standard output.
pub(super) fn named(flag: Option<&Path>, output: Output) -> Option<&Path> {
    let path = flag.filter(|path| !is_standard_stream(path))?;
    if let Some(name) = path.to_str().filter(|name| FORMAT_NAMES.contains(&&*name.to_ascii_lowercase())) {
        output.warn(format!(
            "--output names a file, so this writes ./{name}; to print JSON, use --format json instead"
        ));
    }
    Some(path)
}

/// A file that is being written. Dropping it without [`Self::commit`] discards what can be discarded.
pub(super) struct OutputFile {
    file: File,
    name: PathBuf,
    staged: Option<StagedFile>,
}

/// A temporary file, and the regular file that it will replace.
struct StagedFile {
    temporary: TempPath,
    target: PathBuf,
    previous_bytes: u64,
}

impl OutputFile {
    /// Prepares to write `name`, without changing it.
    pub(super) fn create(name: &Path) -> anyhow::Result<Self> {
        let (file, staged) = open(name).map_err(|error| write_failure(name, &error))?;
        Ok(Self { file, name: name.to_owned(), staged })
    }

    /// The size of the file that a commit replaces, or `None` if the output is written directly.
    pub(super) fn previous_bytes(&self) -> Option<u64> {
        self.staged.as_ref().map(|staged| staged.previous_bytes)
    }

    pub(super) fn written_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Makes what was written durable, and puts it in place.
    pub(super) fn commit(mut self) -> anyhow::Result<()> {
        let Some(staged) = self.staged else { return Ok(()) };
        staged.replace_target(&mut self.file).map_err(|error| write_failure(&self.name, &error))
    }
}

impl Write for OutputFile {
    /// The error names the file. Its kind is dropped, because `main` takes a broken pipe for success.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => io::Error::other(format!("cannot write {}: {error}", self.name.display())),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn write_failure(name: &Path, error: &io::Error) -> anyhow::Error {
    failure(format!("cannot write {}: {error}", name.display()), "choose another --output")
}

fn open(name: &Path) -> io::Result<(File, Option<StagedFile>)> {
    // Opening the file refuses one that is read-only, which a rename would replace. Appending preserves `>>`.
    let existing = match OpenOptions::new().append(true).open(name) {
        Ok(file) => Some((file.metadata()?, file)),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let (target, previous) = match (follow_links(name)?, existing) {
        (Some(target), Some((previous, _))) if previous.is_file() => (target, Some(previous)),
        (_, Some((_, file))) => return Ok((file, None)),
        (Some(target), None) => (target, None),
        (None, None) => return Err(ErrorKind::NotFound.into()),
    };
    let mut builder = Builder::new();
    builder.prefix(".rondel-").suffix(".partial");
    if previous.is_none() {
        // The umask applies, as it does to any new file.
        builder.permissions(Permissions::from_mode(0o666));
    }
    let temporary = match builder.tempfile_in(folder_of(&target)) {
        Err(error) if previous.is_some() && forbids_rename(&error) => builder.tempfile()?,
        created => {
            let temporary = created?;
            previous.iter().try_for_each(|previous| copy_access(previous, temporary.as_file()))?;
            temporary
        }
    };
    let (file, temporary) = temporary.into_parts();
    let previous_bytes = previous.map_or(0, |previous| previous.len());
    Ok((file, Some(StagedFile { temporary, target, previous_bytes })))
}

/// Returns the path at the end of a chain of links, which may not exist, or `None` if it names an open descriptor.
fn follow_links(name: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = name.to_owned();
    for _ in 0..=LINKS_MAX {
        let folder = folder_of(&path).canonicalize()?;
        if folder.starts_with("/proc") || folder == Path::new("/dev/fd") {
            return Ok(None);
        }
        match fs::read_link(&path) {
            Ok(next) => path = folder.join(next),
            Err(_) => return Ok(Some(path)),
        }
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Copies owner, group and mode as far as this user may. A group that cannot be kept loses its permissions.
fn copy_access(previous: &Metadata, file: &File) -> io::Result<()> {
    let keeps_group = fchown(file, Some(previous.uid()), Some(previous.gid())).is_ok()
        || fchown(file, None, Some(previous.gid())).is_ok();
    let mode = previous.mode() & if keeps_group { 0o777 } else { 0o707 };
    if file.metadata()?.mode() & 0o777 == mode {
        // File systems with fixed modes, such as FAT, may refuse the call.
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(mode))
}

/// Whether the error comes from a folder that is not writable, or from a file that is a mount point.
fn forbids_rename(error: &io::Error) -> bool {
    use ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(error.kind(), CrossesDevices | PermissionDenied | ReadOnlyFilesystem | ResourceBusy)
}

impl StagedFile {
    fn replace_target(self, file: &mut File) -> io::Result<()> {
        file.sync_all()?;
        match self.temporary.persist(&self.target) {
            Ok(()) => Ok(()),
            // The output is complete, so only a failure of this copy can damage the target.
            Err(failed) if forbids_rename(&failed.error) => {
                let mut target = File::create(&self.target)?;
                file.rewind()?;
                io::copy(file, &mut target)?;
                target.sync_all()
            }
            Err(failed) => Err(failed.error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::{fd::AsRawFd, unix::fs::symlink};

    fn written(path: &Path, text: &str) -> OutputFile {
        let mut file = OutputFile::create(path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    #[test]
    fn a_file_changes_only_on_commit_and_keeps_its_mode_and_links() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link) = (folder.path().join("file"), folder.path().join("link"));
        symlink("file", &link).unwrap();
        written(&link, "old").commit().unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();

        drop(written(&link, "abandoned"));
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);

        written(&link, "new").commit().unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink());
    }

    #[test]
    fn an_open_descriptor_is_appended_to_instead_of_replaced() {
        let mut log = tempfile::NamedTempFile::new().unwrap();
        log.write_all(b"earlier, ").unwrap();
        let output = written(Path::new(&format!("/dev/fd/{}", log.as_raw_fd())), "later");
        assert_eq!(output.previous_bytes(), None);
        output.commit().unwrap();
        assert_eq!(fs::read_to_string(log.path()).unwrap(), "earlier, later");
    }
}
