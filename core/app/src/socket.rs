//! The control socket: a Unix socket in the data directory that carries commands to the node. Only its owner can open
//! it.
//!
//! A request is a single word, or a JSON array of words. The answer is the text to print. Single words stay bare so that
//! the shortcuts work between the builds before and after an upgrade.
//!
//! During a command that has no time limit, the node sends heartbeats before its answer. It abandons the command once the
//! sender has gone.

use crate::{
    Result,
    commands::{Command, execute},
    http::Told,
    program::Program,
};
use rondel_core::env::Env;
use std::{
    io,
    os::unix::{fs::PermissionsExt as _, net::SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

const SOCKET_FILE: &str = "app.sock";
/// Precedes the answer to a command that failed.
const REFUSED: &str = "refused: ";
/// Parts of the responses of older builds that lack a command or flag. The sender has checked the syntax.
const OF_EARLIER_BUILD: [&str; 3] = [
    "is not known; there are token, status, commit, leave",
    "error: unrecognized subcommand",
    "error: unexpected argument",
];
/// How long a request may take to arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT: u8 = 0;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the slowest command without heartbeats, a recovery, can take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
/// Room for several names of members, which have 64 bytes at most.
const REQUEST_BYTES_MAX: u64 = 4096;

/// Sends a command to the node that runs on `dir`, and returns its output.
pub(crate) async fn send(env: &Env, dir: &Path, words: &[String]) -> Result<String> {
    let request = match words {
        [word] => word.clone(),
        _ => serde_json::to_string(words)?,
    };
    if request.len() as u64 > REQUEST_BYTES_MAX {
        return Err(format!("a command has {REQUEST_BYTES_MAX} bytes at most").into());
    }
    let mut stream = connect(dir).await.map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => "run the command as the user that owns the directory",
            _ => "check --data, and that the node runs and has joined its cluster",
        };
        format!("no node answers in {}: {advice} ({error})", dir.display())
    })?;
    let answer = exchange(env, &mut stream, &request).await.unwrap_or_default();
    match answer.strip_prefix(REFUSED) {
        Some(why) if OF_EARLIER_BUILD.iter().any(|part| why.contains(part)) => {
            Err("the node runs an earlier build, which lacks this command: restart it with this one".into())
        }
        Some(why) => Err(why.trim_end().into()),
        None if !answer.is_empty() => Ok(answer),
        None => Err("the node has exited or hangs, and may or may not have carried out the command: check on another member".into()),
    }
}

async fn exchange(env: &Env, stream: &mut UnixStream, request: &str) -> Result<String> {
    env.timeout(ANSWER_TIMEOUT, stream.write_all(request.as_bytes())).await??;
    stream.shutdown().await?;

    let mut first = HEARTBEAT;
    while first == HEARTBEAT {
        first = env.timeout(ANSWER_TIMEOUT, stream.read_u8()).await??;
    }

    let mut answer = vec![first];
    env.timeout(ANSWER_TIMEOUT, stream.read_to_end(&mut answer)).await??;
    Ok(String::from_utf8(answer)?)
}

/// Whether a node listens in `dir`.
pub(crate) async fn is_listening(dir: &Path) -> bool {
    connect(dir).await.is_ok()
}

/// Serves commands. The caller has locked the directory, so an existing socket is left from an earlier run.
pub(crate) fn listen(env: &Env, dir: &Path, told: &Told) -> io::Result<()> {
    let listener = bind(dir)?;
    let context = (Arc::new(listener), env.clone(), told.clone());
    env.worker("admin-socket").spawn(context, |(listener, own, told)| async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let (env, told) = (own.clone(), told.clone());
                    own.spawn("command", async move {
                        if let Err(error) = answer(&env, &told, stream).await {
                            tracing::debug!(%error, "cannot respond to a command");
                        }
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection on the data directory's socket");
                    own.sleep(Duration::from_secs(1)).await;
                }
            }
        }
    });
    Ok(())
}

async fn answer(env: &Env, told: &Told, mut stream: UnixStream) -> Result<()> {
    let mut request = String::new();
    env.timeout(REQUEST_TIMEOUT, (&mut stream).take(REQUEST_BYTES_MAX).read_to_string(&mut request))
        .await??;
    let output = async {
        let cluster = told.cluster.get().ok_or("the node is starting: try again in a moment")?;
        let command = parse(&told.program, &request)?;
        let is_long = command.is_long();
        tokio::select! {
            output = execute(cluster, &told.program, command) => output,
            error = send_heartbeats(env, &mut stream), if is_long => Err(error.into()),
        }
    };
    let answer = output.await.unwrap_or_else(|error| format!("{REFUSED}{error}\n"));
    Ok(stream.write_all(told.program.reword(&answer).as_bytes()).await?)
}

/// Returns only when the sender of the command has gone.
async fn send_heartbeats(env: &Env, stream: &mut UnixStream) -> io::Error {
    loop {
        if let Err(error) = stream.write_u8(HEARTBEAT).await {
            return error;
        }
        env.sleep(HEARTBEAT_INTERVAL).await;
    }
}

fn parse(program: &Program, request: &str) -> Result<Command> {
    let words = serde_json::from_str(request).unwrap_or_else(|_| vec![request.trim().to_owned()]);
    Ok(Command::of(program, &words)?)
}

fn bind(dir: &Path) -> io::Result<UnixListener> {
    let socket = SocketPath::new(dir)?;
    match std::fs::remove_file(&socket.path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&socket.path)?;
    std::fs::set_permissions(&socket.path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn connect(dir: &Path) -> io::Result<UnixStream> {
    let socket = SocketPath::new(dir)?;
    UnixStream::connect(&socket.path).await
}

/// A path to the socket that fits into a socket address, which has 104 bytes on macOS and 108 on Linux.
struct SocketPath {
    path: PathBuf,
    /// Holds a symbolic link to a data directory whose own path is too long.
    _link_dir: Option<TempDir>,
}

impl SocketPath {
    fn new(dir: &Path) -> io::Result<Self> {
        let path = dir.join(SOCKET_FILE);
        if SocketAddr::from_pathname(&path).is_ok() {
            return Ok(Self { path, _link_dir: None });
        }
        let link_dir =
            tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir()?;
        let link = link_dir.path().join("d");
        std::os::unix::fs::symlink(std::path::absolute(dir)?, &link)?;
        Ok(Self { path: link.join(SOCKET_FILE), _link_dir: Some(link_dir) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outcome of `status` at a node in `dir` that writes `answer` and closes the connection.
    async fn status_answered_with(dir: &Path, answer: &str) -> Result<String> {
        let listener = bind(dir).unwrap();
        let node = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            stream.read_to_string(&mut request).await.unwrap();
            assert_eq!(request, "status");
            stream.write_all(answer.as_bytes()).await.unwrap();
        };
        let (env, words) = (Env::production(), ["status".to_owned()]);
        tokio::join!(send(&env, dir, &words), node).0
    }

    #[tokio::test]
    async fn a_directory_with_a_path_too_long_for_a_socket_address_is_reached() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("d".repeat(200));
        std::fs::create_dir(&dir).unwrap();
        assert_eq!(status_answered_with(&dir, "fine\n").await.unwrap(), "fine\n");
        assert!(dir.join(SOCKET_FILE).exists());
    }

    #[tokio::test]
    async fn a_node_that_lacks_a_command_or_flag_is_reported_as_an_earlier_build() {
        let (dir, program) = (tempfile::tempdir().unwrap(), Program::at(Some("count")));
        for request in [r#"["cluster","later"]"#, r#"["cluster","commit","--later"]"#] {
            let answer = format!("{REFUSED}{}\n", parse(&program, request).unwrap_err());
            let error = status_answered_with(dir.path(), &answer).await.unwrap_err();
            assert!(error.to_string().contains("earlier build"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_node_that_ends_without_an_answer_is_no_success() {
        let dir = tempfile::tempdir().unwrap();
        let error = status_answered_with(dir.path(), "").await.unwrap_err();
        assert!(error.to_string().contains("may or may not"), "{error}");
    }
}
