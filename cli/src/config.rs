//! Collects the layers of a node's configuration from the file, the environment and the flags.

use crate::input;
use anyhow::Context;
use clap::Args;
use rondel_node::config::Layers;
use std::{
    env, io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The flags that every command with a configuration takes.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct Flags {
    /// The configuration file (TOML); `rondel config describe` lists its keys
    #[arg(long, value_name = "FILE", env = "RONDEL_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Set any key of the configuration; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// Reads the file, the environment and `--set`, without validating them.
///
/// # Errors
/// The file can't be read.
pub(crate) fn read(flags: &Flags) -> anyhow::Result<Layers> {
    let mut layers = Layers::defaults();
    if let Some(path) = &flags.config {
        layers.file(path, &read_file(path)?);
    }
    for (name, text) in env::vars_os() {
        if let (Some(name), Some(text)) = (name.to_str(), text.to_str()) {
            layers.variable(name, text);
        }
    }
    for assignment in &flags.set {
        layers.assignment(assignment);
    }
    Ok(layers)
}

fn read_file(path: &Path) -> anyhow::Result<String> {
    // Standard input can be read only once.
    static PIPED: OnceLock<String> = OnceLock::new();
    if input::is_standard_stream(path) {
        let text = io::read_to_string(rondel_import::decode_text(io::stdin())?)
            .context("cannot read the configuration")?;
        return Ok(PIPED.get_or_init(|| text).clone());
    }

    rondel_import::read_text(path)
        .with_context(|| format!("cannot read the configuration file {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_file_may_be_saved_as_windows_saves_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rondel.toml");
        let text = "\u{feff}[node]\r\nname = \"alpha\"\r\n";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fs::write(&path, bytes).unwrap();
            let mut layers = Layers::defaults();
            layers.file(&path, &read_file(&path).unwrap());
            assert_eq!(layers.problems(), []);
            assert_eq!(layers.get("node.name").unwrap().0.to_string(), "alpha");
        }
        fs::write(&path, b"[node]\nzone = \"z\xfcrich\"\n").unwrap();
        let error = read_file(&path).unwrap_err();
        assert!(format!("{error:#}").contains("save it as UTF-8"), "{error:#}");
    }
}
