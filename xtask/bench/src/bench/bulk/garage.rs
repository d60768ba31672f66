//! Three nodes of Garage on loopback, with three synced copies and without compression or discovery.

use super::s3::{BUCKET, Client, REGION};
use crate::bench::{
    peers::servers::{Servers, until_ready, version_text, with_nodes},
    process::output,
};
use anyhow::Context;
use rusty_s3::Credentials;
use std::{
    env, fs, iter,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::process::Command;
use xtask::ends::Ends;

const CONFIG_FILE: &str = "garage.toml";

/// The name and version of the Garage on the `PATH`.
pub(super) fn find() -> anyhow::Result<String> {
    let text = version_text("garage", "conda-forge's package garage, or select other parts with --only")?;
    Ok(format!("Garage {}", text.split_whitespace().nth(1).context("`garage` says no version")?))
}

/// Runs `work` with the process ids of a new cluster, and a client for its empty bucket.
pub(super) async fn with_garage(
    parent: &Path,
    ends: &mut Ends,
    work: impl AsyncFnOnce(Vec<u32>, Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let hex = |digits| iter::repeat_with(|| fastrand::digit(16)).take(digits).collect::<String>();
    let rpc_secret = hex(64);
    let credentials = Credentials::new(format!("GK{}", hex(24)), hex(64));

    let server = |node: usize, addresses: &[[SocketAddr; 2]], dir: &Path| {
        fs::write(dir.join(CONFIG_FILE), config(addresses[node], &rpc_secret))?;
        Ok(garage(dir, "server"))
    };
    let prepare =
        async |servers: &mut Servers, dirs: &[PathBuf]| form_cluster(&servers.pids, dirs, &credentials).await;
    let work = async |Servers { pids, hosts }| work(pids, Client::new(&hosts, credentials.clone())?).await;
    with_nodes(parent, ends, server, prepare, work).await
}

fn config([s3, rpc]: [SocketAddr; 2], rpc_secret: &str) -> String {
    format!(
        r#"metadata_dir = "meta"
        data_dir = "data"
        db_engine = "lmdb"
        replication_factor = 3
        metadata_fsync = true
        data_fsync = true
        compression_level = "none"
        disable_scrub = true
        rpc_bind_addr = "{rpc}"
        rpc_public_addr = "{rpc}"
        rpc_secret = "{rpc_secret}"
        s3_api = {{ s3_region = "{REGION}", api_bind_addr = "{s3}" }}"#
    )
}

/// Connects the nodes, gives them equal shares, and creates the bucket and its access key.
async fn form_cluster(pids: &[u32], dirs: &[PathBuf], credentials: &Credentials) -> anyhow::Result<()> {
    let run =
        async |dir: &Path, line: &str| until_ready(pids, async || output(&mut garage(dir, line)).await).await;
    let first = &dirs[0];
    for (node, dir) in dirs.iter().enumerate() {
        let address = run(dir, "node id --quiet").await?;
        let (id, _) = address.split_once('@').context("`garage node id` prints no address")?;
        for earlier in &dirs[..node] {
            run(earlier, &format!("node connect {address}")).await?;
        }
        run(first, &format!("layout assign --zone zone{node} --capacity 1TB {id}")).await?;
    }
    run(first, "layout apply --version 1").await?;

    let key = credentials.key();
    run(first, &format!("key import --yes {key} {}", credentials.secret())).await?;
    run(first, &format!("bucket create {BUCKET}")).await?;
    run(first, &format!("bucket allow --read --write --key {key} {BUCKET}")).await.map(drop)
}

fn garage(dir: &Path, line: &str) -> Command {
    let mut command = Command::new("garage");
    command.args(["--config", CONFIG_FILE]).args(line.split_whitespace()).current_dir(dir);
    // The user's environment may name another cluster.
    command.env_clear().env("RUST_LOG", "error").envs(env::var_os("PATH").map(|path| ("PATH", path)));
    command
}
