//! The file by which programs find the nodes of a cluster that `rondel dev` runs: `cluster.json` in its folder.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The folder of a cluster whose commands name none.
pub(crate) const DIR_DEFAULT: &str = "rondel-dev";

/// What `cluster.json` says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    /// The nodes in order.
    pub(crate) nodes: Vec<ClusterFileNode>,
}

/// What `cluster.json` says of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFileNode {
    /// Its name.
    pub(crate) name: String,
    /// Its process, unless it is stopped.
    pub(crate) pid: Option<u32>,
    /// Its data directory.
    pub(crate) dir: PathBuf,
    /// Where Protocol Buffers clients connect, as `host:port`.
    pub(crate) pb: String,
    /// Where administrators connect, as `host:port`.
    pub(crate) admin: String,
    /// Where HTTP clients connect, as `host:port`, if anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<String>,
}

/// Where `cluster.json` is.
pub(crate) fn cluster_file(dir: &Path) -> PathBuf {
    dir.join("cluster.json")
}

/// What `cluster.json` says, if there is one.
///
/// # Errors
/// It can't be read, or is none.
pub(crate) fn read_cluster_file(dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    let path = cluster_file(dir);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(
            serde_json::from_slice(&bytes).with_context(|| format!("{} is corrupt", path.display()))?,
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_file_has_the_shape_that_other_programs_read() {
        let node = ClusterFileNode {
            name: "node1".into(),
            pid: Some(7),
            dir: "d".into(),
            pb: "127.0.0.1:1".into(),
            admin: "127.0.0.1:2".into(),
            http: Some("127.0.0.1:3".into()),
        };
        let text = serde_json::to_string(&ClusterFile { nodes: vec![node] }).unwrap();
        let before =
            r#"{"nodes":[{"name":"node1","pid":7,"dir":"d","pb":"127.0.0.1:1","admin":"127.0.0.1:2""#;
        assert_eq!(text, format!(r#"{before},"http":"127.0.0.1:3"}}]}}"#));
        let without = serde_json::from_str::<ClusterFile>(&format!("{before}}}]}}")).unwrap();
        assert_eq!(without.nodes[0].http, None, "an earlier release wrote it");
    }
}
