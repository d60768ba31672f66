//! systemd readiness notification (`Type=notify`, sd_notify(3)). It does nothing unless `NOTIFY_SOCKET` is set.
//!
//! The node reports `READY=1` when it is ready, or when it is waiting for other nodes or an operator. `systemctl start`
//! then returns, and `systemctl status` shows what is missing.

use rondel_core::node::{NodeState, StartPhase};
#[cfg(target_os = "linux")]
use std::os::{linux::net::SocketAddrExt, unix::ffi::OsStrExt};
use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
};
use tokio::sync::watch;

/// The environment variable that names systemd's socket.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Reports the first step of startup, which a slow resolver can prolong.
pub(super) fn tell_of_lookup() {
    tell(&news(false, "it resolves its advertised name"));
}

/// Reports a wait that only DNS or an operator can end.
pub(super) fn tell_of_wait(reason: &str) {
    tell(&news(true, reason));
}

/// Reports the phases of startup.
pub(super) async fn tell_of_start(mut phase: watch::Receiver<StartPhase>) {
    loop {
        let now: StartPhase = phase.borrow_and_update().clone();
        tell(&news_of_start(&now));
        if phase.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the node's state until it stops.
pub(super) async fn tell_of_node(mut state: watch::Receiver<NodeState>) {
    loop {
        let now: NodeState = state.borrow_and_update().clone();
        if now == NodeState::Stopped {
            return;
        }
        tell(&news_of_node(&now));
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Reports that the process is stopping.
pub(super) fn tell_of_end() {
    tell("STOPPING=1\nSTATUS=stopping");
}

fn news_of_start(phase: &StartPhase) -> String {
    news(matches!(phase, StartPhase::Joining { last: Some(_) }), &phase.to_string())
}

fn news_of_node(state: &NodeState) -> String {
    let is_over = match state {
        NodeState::Starting | NodeState::Meeting { .. } => false,
        // With all founders present, the node waits for nobody and is about to serve.
        NodeState::Forming { present, needed } => present < needed,
        _ => true,
    };
    news(is_over, state.reason().as_deref().unwrap_or("serves"))
}

fn news(start_is_over: bool, status: &str) -> String {
    // A newline would start another assignment.
    let status = status.replace('\n', " ");
    if start_is_over { format!("READY=1\nSTATUS={status}") } else { format!("STATUS={status}") }
}

fn tell(news: &str) {
    let Some(socket): Option<OsString> = env::var_os(SOCKET).filter(|socket| !socket.is_empty()) else {
        return;
    };
    if let Err(error) = send(&socket, news) {
        tracing::warn!(%error, socket = %socket.display(), "cannot notify systemd of the node's state");
    }
}

fn send(socket: &OsStr, news: &str) -> io::Result<()> {
    let sender: UnixDatagram = UnixDatagram::unbound()?;
    // Never block the node on systemd.
    sender.set_nonblocking(true)?;
    sender.send_to_addr(news.as_bytes(), &address(socket)?)?;
    Ok(())
}

fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let [b'@', name @ ..] = socket.as_bytes() {
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_over_when_the_node_serves_or_only_others_can_do_something() {
        let is_ready = |news: String| news.starts_with("READY=1\n");
        assert!(is_ready(news_of_node(&NodeState::Serving)));
        assert!(is_ready(news_of_node(&NodeState::Forming { present: 1, needed: 3 })));
        assert!(is_ready(news_of_node(&NodeState::Failed("the disk is full".into()))));
        assert!(!is_ready(news_of_node(&NodeState::Starting)));
        assert!(!is_ready(news_of_node(&NodeState::Forming { present: 1, needed: 1 })));
        assert!(!is_ready(news_of_node(&NodeState::Meeting { present: 1, needed: 3 })));
        assert!(!is_ready(news_of_start(&StartPhase::Joining { last: None })));
        assert!(is_ready(news_of_start(&StartPhase::Joining { last: Some("nobody answers".into()) })));
    }

    #[test]
    fn news_arrive_as_one_datagram_and_a_reason_stays_one_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), &news_of_node(&NodeState::Failed("one\ntwo".into()))).unwrap();
        let mut bytes = [0_u8; 256];
        let length = systemd.recv(&mut bytes).unwrap();
        assert_eq!(&bytes[..length], b"READY=1\nSTATUS=one two");
    }
}
