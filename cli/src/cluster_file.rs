//! Node discovery for a local cluster: the `cluster.json` that `rondel dev` writes into its directory.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The default directory of a local cluster.
pub(crate) const DIR_DEFAULT: &str = "rondel-dev";

/// The contents of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    /// The nodes in order.
    pub(crate) nodes: Vec<ClusterFileNode>,
    /// The access key that `rondel dev` has created for S3 and DynamoDB.
    #[serde(flatten)]
    pub(crate) s3_key: Option<S3Key>,
}

/// An S3 access key in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct S3Key {
    /// The key's id.
    pub(crate) s3_access_key: String,
    /// Its secret.
    pub(crate) s3_secret_key: String,
}

/// One node's entry in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFileNode {
    /// Its name.
    pub(crate) name: String,
    /// Its process id, unless it is stopped.
    pub(crate) pid: Option<u32>,
    /// Its data directory.
    pub(crate) dir: PathBuf,
    /// Its Protocol Buffers listener, as `host:port`.
    pub(crate) pb: String,
    /// Its admin listener, as `host:port`.
    pub(crate) admin: String,
    /// Its HTTP listener, if any, as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<String>,
    /// Its S3 listener, if any, as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) s3: Option<String>,
    /// Its DynamoDB listener, if any, as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dynamodb: Option<String>,
}

/// Returns the path of `cluster.json`.
pub(crate) fn cluster_file(dir: &Path) -> PathBuf {
    dir.join("cluster.json")
}

/// Reads `cluster.json`, if it exists.
///
/// # Errors
/// It is unreadable or invalid.
pub(crate) fn read_cluster_file(dir: &Path) -> anyhow::Result<Option<ClusterFile>> {
    let path = cluster_file(dir);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(
            serde_json::from_slice(&bytes).with_context(|| format!("{} is corrupt", path.display()))?,
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // In a working directory that this account may not search, as after `sudo -u`, every name gives this error.
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied
                && dir == Path::new(DIR_DEFAULT)
                && fs::symlink_metadata(dir).is_err() =>
        {
            Ok(None)
        }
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
            s3: None,
            dynamodb: None,
        };
        let text = serde_json::to_string(&ClusterFile { nodes: vec![node], s3_key: None }).unwrap();
        let before =
            r#"{"nodes":[{"name":"node1","pid":7,"dir":"d","pb":"127.0.0.1:1","admin":"127.0.0.1:2""#;
        assert_eq!(text, format!(r#"{before},"http":"127.0.0.1:3"}}]}}"#));
        let without = serde_json::from_str::<ClusterFile>(&format!("{before}}}]}}")).unwrap();
        assert_eq!(without.nodes[0].http, None, "an earlier release wrote it");
    }
}
