//! Keeps `s3.key_file` out of the data directory, where every copy of the data would include its key.

use super::{Layers, maybe_path, path};
use std::path::{self, Component, Path, PathBuf};

pub(super) const KEY: &str = "s3.key_file";

/// Adds a problem if the key file is inside the data directory.
pub(super) fn check(layers: &mut Layers) {
    let Some(file) = maybe_path(layers, KEY) else { return };
    let dir = path(layers, "node.dir");

    if resolve(&file).starts_with(resolve(&dir)) {
        let problem =
            format!("is inside the data directory {}; keep the keys apart from the data", dir.display());
        layers.complain_about(KEY, problem);
    }
}

/// Returns an absolute path without symbolic links and `..`. The path need not exist.
fn resolve(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in path::absolute(path).as_deref().unwrap_or(path).components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}
