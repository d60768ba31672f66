//! Fetches third-party sources at pinned commits.

use anyhow::Context;
use std::{fs, path::Path, process::Command};
use xtask::cargo::run;

/// The files of a commit of a repository on GitHub, in this folder. They are fetched once.
pub(super) fn fetch(repository: &str, commit: &str, folder: &Path) -> anyhow::Result<()> {
    let fetched = folder.join(".git/fetched");
    if fs::read_to_string(&fetched).is_ok_and(|known| known == commit) {
        return Ok(());
    }
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    let url = format!("https://github.com/{repository}");
    let git = |words: &[&str]| {
        let mut git = Command::new("git");
        git.arg("-C").arg(folder).args(words);
        run(git)
    };
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    git(&["init", "--quiet"])?;
    git(&["fetch", "--quiet", "--depth=1", &url, commit])?;
    git(&["checkout", "--quiet", "FETCH_HEAD"])?;
    fs::write(&fetched, commit).with_context(|| format!("cannot write {}", fetched.display()))
}
