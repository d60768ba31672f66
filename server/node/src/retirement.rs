//! Reuse of the data directory of a node that has handed off all its data and left, such as a retained volume.
//!
//! The node marks its directory, and the next start erases it. The mark goes last, so an interrupted erasure is resumed.

use rondel_core::{durable::draft_of, env::Env};
use std::{
    fs::{self, File},
    io,
    path::Path,
};

const MARK: &str = "left";
const IDENTITY: &str = "identity";
/// Everything that a node creates in its data directory. An operator's files stay.
const DIRECTORIES: [&str; 2] = ["store", "search"];
const FILES: [&str; 11] = [
    "store.redb",
    "boot",
    "decided",
    "decided.log",
    "layouts",
    "safeguards",
    "join-secret",
    crate::TOKEN_FILE,
    "running-calls",
    "last-backup.json",
    IDENTITY,
];

/// Marks the directory as empty. The mark is a hash of the identity, so it does not apply to another node's files.
pub(crate) fn mark(dir: &Path) -> io::Result<()> {
    let hash = blake3::hash(&fs::read(dir.join(IDENTITY))?);
    fs::write(dir.join(MARK), hash.to_string())
}

/// Erases the node's files, if they are marked.
pub(crate) fn erase_if_marked(env: &Env, dir: &Path) -> io::Result<()> {
    let Ok(mark) = fs::read_to_string(dir.join(MARK)) else { return Ok(()) };
    let _lock = env.disk().lock(dir)?;

    let identity = unless_missing(fs::read(dir.join(IDENTITY)))?;
    if identity.is_some_and(|identity| blake3::hash(&identity).to_string() == mark) {
        tracing::info!(
            "this directory's node has left its cluster and holds no data; starting as a new node"
        );
        for name in DIRECTORIES {
            unless_missing(fs::remove_dir_all(dir.join(name)))?;
        }
        for name in FILES {
            unless_missing(fs::remove_file(draft_of(&dir.join(name))))?;
            unless_missing(fs::remove_file(dir.join(name)))?;
            File::open(dir)?.sync_all()?;
        }
    }
    fs::remove_file(dir.join(MARK))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_marked_node_is_erased_and_other_files_stay() {
        for (identity, is_erased) in [("marked", true), ("copied here later", false)] {
            let folder = tempfile::tempdir().unwrap();
            let dir = folder.path();
            fs::create_dir(dir.join("store")).unwrap();
            fs::create_dir(dir.join("backups")).unwrap();
            fs::write(dir.join(IDENTITY), "marked").unwrap();
            mark(dir).unwrap();

            fs::write(dir.join(IDENTITY), identity).unwrap();
            erase_if_marked(&Env::production(), dir).unwrap();
            assert_eq!(
                ["store", "backups", MARK].map(|name| dir.join(name).exists()),
                [!is_erased, true, false]
            );
        }
    }
}
