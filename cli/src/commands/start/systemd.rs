//! Tells systemd how far a node is (`Type=notify`, sd_notify(3)): one datagram for each news, to the socket that it has
//! named. Under any other parent, nothing is told.
//!
//! A start is over when the node serves, or waits for what only others can do: then whoever has started it gets the
//! prompt back and sees in `systemctl status` what is missing.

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

/// Where systemd listens.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Tells of a node that starts, until its start is over.
pub(super) async fn tell_of_start(mut phase: watch::Receiver<StartPhase>) {
    loop {
        let now: StartPhase = phase.borrow_and_update().clone();
        tell(&news_of_start(&now));
        if phase.changed().await.is_err() {
            return;
        }
    }
}

/// Tells whether a node serves, until it stops.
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

/// Tells that the process is about to end.
pub(super) fn tell_of_end() {
    tell("STOPPING=1\nSTATUS=stopping");
}

fn news_of_start(phase: &StartPhase) -> String {
    news(matches!(phase, StartPhase::Joining { last: Some(_) }), &phase.to_string())
}

fn news_of_node(state: &NodeState) -> String {
    let is_over = !matches!(state, NodeState::Starting | NodeState::Meeting { .. });
    news(is_over, state.reason().as_deref().unwrap_or("serves"))
}

fn news(start_is_over: bool, status: &str) -> String {
    // Each line is a message of its own.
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
    // A node has better things to do than to wait for a reader.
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
