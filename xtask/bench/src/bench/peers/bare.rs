//! Three servers of `xtask/bare`, which show what the messages of a request cost without a store.

use super::servers::{Servers, until_ready, with_nodes};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::{net::TcpStream, process::Command};
use xtask::{
    cargo::{cargo, run, target_dir},
    ends::Ends,
};

/// Builds the server, and returns its path.
pub(super) fn build() -> anyhow::Result<PathBuf> {
    run(cargo(["build", "--release", "--locked", "--package", "xtask-bare"])?)?;
    Ok(target_dir()?.join("release/xtask-bare"))
}

/// Starts the servers, runs `work` against them, and stops them.
pub(super) async fn with_servers<T>(
    program: &Path,
    parent: &Path,
    ends: &mut Ends,
    work: impl AsyncFnOnce(Servers) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let command = |node, addresses: &[[SocketAddr; 2]], _: &Path| {
        let mut from_own = addresses.to_vec();
        from_own.rotate_left(node);
        let mut command = Command::new(program);
        command.arg(from_own[0][0].to_string());
        command.args(from_own.iter().map(|[_, for_peers]| for_peers.to_string()));
        Ok(command)
    };
    let prepare = async |servers: &mut Servers, _: &[PathBuf]| {
        for host in &servers.hosts {
            until_ready(&servers.pids, async || Ok(TcpStream::connect(host).await?)).await?;
        }
        Ok(())
    };
    with_nodes(parent, ends, command, prepare, work).await
}
