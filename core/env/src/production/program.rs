//! Identifies the build of the running program.

use std::{
    fs::File,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Read as _},
    sync::LazyLock,
};

/// The beginning of an executable holds the linker's build id, which tells builds apart where files have no real dates.
/// Hashing the whole file would delay each start.
const HEAD_BYTES: u64 = 256 << 10;

/// A program that can't read its executable counts as a new build at each start.
pub(super) static ID: LazyLock<u64> =
    LazyLock::new(|| hash_executable().unwrap_or_else(|_| fastrand::u64(..)));

fn hash_executable() -> io::Result<u64> {
    // Linux's link leads to the running file even after a deployment has replaced it.
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let metadata = file.metadata()?;
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head)?;

    let mut hasher = DefaultHasher::new();
    (metadata.len(), metadata.modified()?, head).hash(&mut hasher);
    Ok(hasher.finish())
}
