//! Runs git.

use anyhow::{Context, ensure};
use std::{path::Path, process::Command};

/// Runs git in `folder`, and returns its output without the last line's end.
pub(crate) fn git(folder: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("git");
    command.args(arguments).current_dir(folder);
    // A git hook sets these, and they would point git at the hook's repository.
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");

    let output = command.output().context("cannot start git")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`git {}` failed: {}", arguments.join(" "), errors.trim_end());
    Ok(String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').to_owned())
}

/// Commits all files of `folder`, in a new repository if it has none.
#[cfg(test)]
pub(crate) fn commit_all(folder: &Path) {
    let author = ["-c", "user.name=Test", "-c", "user.email=test@example.org"];
    let commit = ["commit", "--no-gpg-sign", "--no-verify", "--message=Change"];

    git(folder, &["init"]).unwrap();
    git(folder, &["add", "."]).unwrap();
    git(folder, &[author, commit].concat()).unwrap();
}
