//! The Unix socket on which the node's own user and root administer it without a password.
//!
//! The kernel reports the peer's user, so the socket's name is no secret. On Linux the socket is abstract and leaves no
//! file behind. Other systems, such as macOS, get a file in `/tmp`: unlike `$TMPDIR`, that is the same for all users, and
//! short enough for a socket address.

use std::{fs, io, path::PathBuf};
use tokio::net::{UnixListener, UnixStream};

const NAME_PREFIX: &str = "rondel-admin-";

/// Removes a socket's file when it is dropped.
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A file that stays is harmless: the next start takes another name.
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns the name of a socket. A `random` one can't have been taken by another user.
pub(super) fn name(random: u64) -> String {
    format!("{NAME_PREFIX}{random:016x}")
}

/// Opens the socket, with its file if it needs one.
pub(super) fn bind(name: &str) -> io::Result<(UnixListener, Option<SocketFile>)> {
    UnixListener::bind(format!("\0{name}")).map(|listener| (listener, None)).or_else(|_| bind_file(name))
}

fn bind_file(name: &str) -> io::Result<(UnixListener, Option<SocketFile>)> {
    Ok((UnixListener::bind(path(name))?, Some(SocketFile(path(name)))))
}

/// Connects to the socket that a node has named. A response can't direct the client to a socket of another program.
pub(crate) async fn connect(name: &str) -> io::Result<UnixStream> {
    if !name.strip_prefix(NAME_PREFIX).is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    match UnixStream::connect(format!("\0{name}")).await {
        Ok(stream) => Ok(stream),
        Err(_) => UnixStream::connect(path(name)).await,
    }
}

fn path(name: &str) -> PathBuf {
    format!("/tmp/{name}.sock").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt;
    use rondel_core::env::Env;

    #[test]
    fn a_client_finds_either_kind_of_socket_and_no_file_stays() {
        rt::single_threaded().unwrap().block_on(async {
            for bind in [bind, bind_file] {
                let name = name(Env::production().random_u64());
                let socket = bind(&name).unwrap();
                connect(&name).await.unwrap();
                drop(socket);
                assert!(connect(&name).await.is_err() && !path(&name).exists());
            }
            let refused = connect("rondel-admin-/../other").await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
        });
    }
}
