//! Rerouting: replaces a link that has stalled, and a tunnel whose direct path works again.
//!
//! A connection never changes its route. Instead a successor is dialled beside it, and takes the new requests once it is up.
//! No request is sent twice: each is answered on its own link, or fails with it.
//!
//! `tests/routes.rs` cuts random links and pauses nodes. It checks that exactly the pairs with a common neighbour
//! communicate.

use super::{
    close,
    dial::{self, Detours},
    link::Link,
    mtu_probe,
    peers::Remote,
    shared::Shared,
    udp::UdpFlow,
};
use std::{mem, sync::Arc, time::Duration};

/// The age of a tunnel at its first probe of the direct path. A few lost datagrams suffice to open one, so it comes early.
const FIRST_PROBE_AFTER: Duration = Duration::from_secs(1);
/// The pause between later probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between the cheap tests of whether a cut path is back.
const LISTEN_INTERVAL: Duration = Duration::from_secs(1);
/// The consecutive successes that a flapping path needs after a failed probe, so that it stays bypassed.
const PROBE_SUCCESSES: u32 = 3;
/// How often a replaced link is checked for unanswered requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);

/// Watches a link until it has been replaced and closed. The caller drops this future if the link ends first.
pub(super) async fn supervise(shared: &Arc<Shared>, remote: &Arc<Remote>, link: &Arc<Link>) {
    let is_successor = !remote.uses(link);
    link.dialled().await;
    let Some(progress) = link.progress() else { return };
    if !is_successor {
        remote.connected(shared, link);
    }

    let successor = loop {
        let detours = tokio::select! {
            biased;
            () = progress.stalled() => Detours::AnyRelay,
            // A failed relay takes two peers from this node, so no quorum hides the wait for the watchdog.
            () = progress.suspected(), if link.is_relayed() => Detours::AnyRelay,
            () = direct_path_restored(shared, remote), if link.is_relayed() => Detours::FreshPort,
        };
        if shared.closing() {
            return;
        }

        let successor = Successor { remote, link: remote.dial_successor(shared, detours) };
        successor.link.dialled().await;
        let is_better = progress.is_stalled() || (link.is_relayed() && !successor.link.is_relayed());
        if is_better && remote.replace(link, &successor.link) {
            remote.connected(shared, &successor.link);
            break successor.link.clone();
        }

        drop(successor);
        shared.env.sleep(shared.config.keep_alive).await;
    };

    // If the successor has taken the same route, the route works again, and the old requests may yet be answered.
    let has_moved = successor.route() != link.route();
    drop(successor);
    while !(has_moved && progress.is_stalled()) {
        // Sleep first: a request may have picked the old link and not be queued yet.
        shared.env.sleep(DRAIN_INTERVAL).await;
        if link.in_flight() == 0 {
            break;
        }
    }
    link.end(close::NORMAL, "another connection has replaced this one");
}

/// Completes once the peer answers reliably without a relay.
async fn direct_path_restored(shared: &Arc<Shared>, remote: &Arc<Remote>) {
    shared.env.sleep(FIRST_PROBE_AFTER).await;

    let has_flapped = remote.history().has_flapped();
    let mut successes_needed = 1;
    let mut was_answered = false;
    loop {
        let probe = Box::pin(dial::connect(shared, remote.target(), Detours::FreshPort));
        if probe.await.is_ok() {
            successes_needed -= 1;
        } else {
            successes_needed = if has_flapped { PROBE_SUCCESSES } else { 1 };
            mtu_probe::start(shared, remote);
        }

        if successes_needed == 0 {
            return;
        }

        // Until a repaired link is direct again, a failure of its relay takes two peers from this node. But a path that
        // answers and still fails the probe must not get a handshake every second.
        let listens = !has_flapped && !mem::take(&mut was_answered);
        tokio::select! {
            biased;
            // A cut may have moved to another link, whose only way round is this path.
            () = remote.needed_as_relay.notified() => successes_needed = 1,
            () = until_listening(shared, remote), if listens => was_answered = true,
            () = shared.env.sleep(PROBE_INTERVAL) => {}
        }
    }
}

async fn until_listening(shared: &Shared, remote: &Remote) {
    loop {
        shared.env.sleep(LISTEN_INTERVAL * shared.env.lag().slowdown()).await;
        if let Ok(flow) = UdpFlow::open(shared, remote.target().addr)
            && mtu_probe::is_listening(&shared.env, &flow).await
        {
            return;
        }
    }
}

/// A guard that closes a successor unless it has become the peer's link.
struct Successor<'a> {
    remote: &'a Remote,
    link: Arc<Link>,
}

impl Drop for Successor<'_> {
    fn drop(&mut self) {
        if !self.remote.uses(&self.link) {
            self.link.end(close::NORMAL, "no longer wanted");
        }
    }
}
