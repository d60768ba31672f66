//! The packages of the workspace, as `cargo metadata` describes them.

use anyhow::{Context, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use xtask::cargo::cargo;

#[derive(Deserialize)]
pub(crate) struct WorkspacePackage {
    pub(crate) name: String,
    manifest_path: PathBuf,
    pub(crate) dependencies: Vec<PackageDependency>,
    pub(crate) targets: Vec<PackageTarget>,
}

#[derive(Deserialize)]
pub(crate) struct PackageDependency {
    pub(crate) name: String,
    kind: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct PackageTarget {
    pub(crate) name: String,
    kind: Vec<String>,
    /// Whether `cargo test` runs it.
    #[serde(default)]
    pub(crate) test: bool,
    #[serde(default)]
    pub(crate) doctest: bool,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<WorkspacePackage>,
    workspace_root: PathBuf,
}

pub(crate) fn packages() -> anyhow::Result<Vec<WorkspacePackage>> {
    let output =
        cargo(["metadata", "--no-deps", "--format-version=1"])?.output().context("cannot start cargo")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let Metadata { mut packages, workspace_root } = serde_json::from_slice(&output.stdout)?;

    for package in &mut packages {
        package.manifest_path = package.manifest_path.strip_prefix(&workspace_root)?.to_owned();
    }
    Ok(packages)
}

impl WorkspacePackage {
    /// The package's folder, relative to the workspace's.
    pub(crate) fn folder(&self) -> &Path {
        self.manifest_path.parent().unwrap_or(Path::new(""))
    }
}

impl PackageDependency {
    pub(crate) fn is_only_for_tests(&self) -> bool {
        self.kind.as_deref() == Some("dev")
    }
}

impl PackageTarget {
    /// The flag with which cargo selects this target.
    pub(crate) fn flag(&self) -> String {
        match self.kind.first().map(String::as_str) {
            Some(kind @ ("test" | "example" | "bench" | "bin")) => format!("--{kind}={}", self.name),
            _ => "--lib".to_owned(),
        }
    }
}
