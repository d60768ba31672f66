//! The record of the soak's steps that have passed. Its first line identifies the sources, and each further line is a
//! step's name.

use anyhow::{Context, ensure};
use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::PathBuf,
    process::Command,
};
use xtask::cargo::root;

/// The steps that have passed with one version of the sources.
pub(super) struct Progress {
    path: PathBuf,
    version: String,
    passed: Vec<String>,
}

impl Progress {
    /// Reads the record. One that was written for another version of the sources counts as empty.
    pub(super) fn open(path: PathBuf, version: String) -> anyhow::Result<Self> {
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let mut lines = text.lines();
        let passed =
            if lines.next() == Some(&version) { lines.map(str::to_owned).collect() } else { Vec::new() };
        Ok(Self { path, version, passed })
    }

    pub(super) fn has_passed(&self, step: &str) -> bool {
        self.passed.iter().any(|passed| passed == step)
    }

    pub(super) fn record(&mut self, step: &str) -> anyhow::Result<()> {
        self.passed.push(step.to_owned());
        self.save()
    }

    pub(super) fn clear(&mut self) -> anyhow::Result<()> {
        self.passed.clear();
        self.save()
    }

    /// Replaces the file atomically: a truncated name could be the name of another step.
    fn save(&self) -> anyhow::Result<()> {
        let temporary = self.path.with_extension("new");
        let written = fs::write(&temporary, format!("{}\n{}", self.version, self.passed.join("\n")));
        written
            .and_then(|()| fs::rename(&temporary, &self.path))
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// A hash of the checked-out commit and of the uncommitted changes to tracked files.
pub(super) fn source_version() -> anyhow::Result<String> {
    let mut hasher = DefaultHasher::new();
    for arguments in [&["rev-parse", "HEAD"][..], &["diff", "--binary", "HEAD"]] {
        let output =
            Command::new("git").args(arguments).current_dir(root()?).output().context("cannot run git")?;
        ensure!(
            output.status.success(),
            "the soak needs a git clone: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        output.stdout.hash(&mut hasher);
    }
    Ok(format!("{:016x}", hasher.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_steps_are_remembered_until_the_sources_change() {
        let folder = tempfile::tempdir().unwrap();
        let open = |version: &str| Progress::open(folder.path().join("progress"), version.into()).unwrap();
        open("one").record("deny-advisories").unwrap();
        open("one").record("mutants").unwrap();
        assert!(open("one").has_passed("deny-advisories") && open("one").has_passed("mutants"));
        assert!(!open("one").has_passed("deny"));
        assert!(!open("two").has_passed("mutants"));
        open("one").clear().unwrap();
        assert!(!open("one").has_passed("mutants"));
    }
}
