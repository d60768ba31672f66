//! The libraries that the API check covers: all published members of the workspace.

use anyhow::Context;
use std::{
    fs,
    path::{Path, PathBuf},
};
use toml::Value;

pub(super) struct Library {
    pub(super) sources: PathBuf,
    /// The crate under which its items are listed.
    pub(super) name: String,
    /// The path of its items within that crate; `None` if that re-exports them one by one.
    pub(super) path: Option<&'static str>,
    /// Whether it is a layer of core, whose hidden items are public only for the layers above.
    pub(super) is_layer: bool,
}

pub(super) fn published(root: &Path) -> anyhow::Result<Vec<Library>> {
    let workspace = section(root, "workspace")?;
    let members =
        workspace.get("members").and_then(Value::as_array).context("the workspace has no members")?;

    let mut libraries = Vec::new();
    for folder in members.iter().filter_map(Value::as_str).map(|member| root.join(member)) {
        let package = section(&folder, "package")?;
        if package.get("publish") == Some(&Value::Boolean(false)) || !folder.join("src/lib.rs").is_file() {
            continue;
        }

        // The first release had the parts of core in one crate.
        let name = package.get("name").and_then(Value::as_str).context("a package has no name")?;
        let name = name.trim_start_matches("rondel-");
        let is_layer = ["env", "ring", "membership", "transport", "replica", "replication"].contains(&name);
        let (name, path) = match name {
            "env" => ("core", Some("env::")),
            "store" => ("core", Some("store::")),
            "sim" => ("core", None),
            _ if is_layer => ("core", Some("")),
            "macros" => ("proto", Some("")),
            name => (name, Some("")),
        };
        libraries.push(Library { sources: folder.join("src"), name: name.to_owned(), path, is_layer });
    }
    Ok(libraries)
}

fn section(folder: &Path, name: &str) -> anyhow::Result<Value> {
    let path = folder.join("Cargo.toml");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    text.parse::<toml::Table>()?.remove(name).with_context(|| format!("{} has no [{name}]", path.display()))
}
