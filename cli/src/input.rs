//! Files that commands read. The name `-` stands for standard input.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _},
    os::{
        fd::AsFd as _,
        unix::{
            fs::{FileTypeExt as _, MetadataExt as _},
            process::parent_id,
        },
    },
    path::Path,
};

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// Whether the name of a file stands for standard input or output.
pub(crate) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

pub(crate) fn open(path: &Path) -> io::Result<File> {
    if is_standard_stream(path) { standard_input() } else { File::open(path) }
}

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn standard_input() -> io::Result<File> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Signs of whether standard input was meant for this command, or for a loop around it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InputOrigin {
    /// It is a file of which another command has read the beginning.
    PartlyRead,
    /// It is also the input of the shell that runs this command.
    OfShell,
    /// It is a pipe or a file that a shell has given to this command alone.
    Redirected,
}

impl InputOrigin {
    /// Call it before reading standard input.
    pub(crate) fn detect() -> Option<Self> {
        let mut input = standard_input().ok()?;
        let own = input.metadata().ok()?;
        if own.is_file() && input.stream_position().ok()? > 0 {
            return Some(Self::PartlyRead);
        }

        let parent = format!("/proc/{}", parent_id());
        fs::read_link(format!("{parent}/exe"))
            .ok()
            .filter(|program| SHELLS.iter().any(|shell| program.ends_with(shell)))?;
        let of_shell = fs::metadata(format!("{parent}/fd/0")).ok()?;
        if (of_shell.dev(), of_shell.ino()) == (own.dev(), own.ino()) {
            // No loop has read from a file that is still at its start.
            return (!own.is_file()).then_some(Self::OfShell);
        }
        (own.is_file() || own.file_type().is_fifo()).then_some(Self::Redirected)
    }
}
