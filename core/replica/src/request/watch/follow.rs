//! The watch loop of one key: subscribes to its replicas, and rereads it whenever it may have changed.

use super::{super::Request, listen, over};
use crate::{
    dispatch::{Followed, Shared, Teller, WatchedValue, What},
    request::read::RawFound,
    ring::Use,
    vnode::Vnode,
};
use bytes::Bytes;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

/// The polling interval while some replica sends no notifications, because it is unreachable or runs an earlier
/// release. Also the interval of expiry checks.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The minimum interval between reads.
const READ_PAUSE: Duration = Duration::from_millis(10);
/// After this long a read releases its concurrency permit, since it may be waiting for a node that is down.
const TURN_MAX: Duration = Duration::from_millis(100);

/// Reads a key on behalf of all watches with the same options.
pub(super) struct Follower<V: Vnode> {
    request: Request<V, ()>,
    what: What,
    followed: Arc<Followed>,
    tellers: BTreeSet<NodeId>,
}

impl<V: Vnode> Follower<V> {
    pub(super) fn new(request: Request<V, ()>, what: What, followed: Arc<Followed>) -> Self {
        Self { request, what, followed, tellers: BTreeSet::new() }
    }

    /// Runs until the last watch is dropped or the node stops.
    pub(super) async fn run(mut self) {
        let shared = self.shared().clone();
        let (env, followed) = (shared.env.clone(), self.followed.clone());
        let (mut topology, mut peers) =
            (shared.routing.topology.subscribe(), shared.peers.changed.subscribe());
        let mut over = pin!(over(&shared));
        let (mut found, mut not_before): (Option<RawFound>, _) = (None, env.now());
        loop {
            topology.mark_unchanged();
            peers.mark_unchanged();
            // The key may have moved, and its former owners would report no more writes.
            self.find_tellers();
            let mut has_failed = false;
            if followed.is_due() {
                match self.read(&mut not_before).await {
                    Some(now) => found = Some(now),
                    None => has_failed = true,
                }
                if followed.is_due() && !has_failed && !followed.shown.is_closed() {
                    continue;
                }
            }
            let all_tell =
                shared.requests.watches.is_told_by(self.tellers(), &followed) && !self.tellers.is_empty();
            let may_end = found.as_ref().is_some_and(|found| found.may_end(&shared));
            tokio::select! { biased;
                () = &mut over => return,
                () = followed.shown.closed() => if shared.requests.watches.end(&self.what, &followed, true) {
                    return;
                },
                () = followed.news.notified() => {}
                _ = topology.changed() => {}
                _ = peers.changed() => {}
                () = env.sleep(LOOK_EVERY), if has_failed || !all_tell || may_end => {
                    if !all_tell {
                        followed.must_be_read();
                    }
                    let item = found.clone().and_then(|found| found.shown(&shared));
                    followed.shown.send_if_modified(|shown| {
                        let has_ended = shown.item != item;
                        shown.item = item;
                        has_ended
                    });
                }
            }
        }
    }

    /// Reads the key and publishes the result. Returns `None` if the quorum fails; the read then remains due.
    async fn read(&self, not_before: &mut Instant) -> Option<RawFound> {
        let (shared, followed) = (self.shared(), &self.followed);
        let env = &shared.env;
        // A notification right after a read is delayed, never dropped: it may be for the key's last write.
        if env.now() < *not_before {
            env.sleep_until(*not_before).await;
        }
        let turn = shared.requests.watches.turns.acquire().await.ok()?;
        *not_before = env.now() + READ_PAUSE;
        let number = followed.begin_read();
        let mut read = pin!(self.request.raw());
        let read = match env.timeout(TURN_MAX, &mut read).await {
            Ok(read) => read,
            Err(_) => {
                drop(turn);
                read.await
            }
        };
        let Ok(mut found) = read else {
            followed.fail_read();
            return None;
        };
        // Copy the item, or it would pin the connection's whole receive buffer for as long as it is watched.
        found.item = found.item.map(|item| Bytes::copy_from_slice(&item));
        followed.end_read(found.digest);
        followed.shown.send_replace(WatchedValue { read: number, item: found.clone().shown(shared) });
        Some(found)
    }

    /// Subscribes to the key's current owners and fallbacks.
    fn find_tellers(&mut self) {
        let shared = self.shared().clone();
        // Keep the previous subscriptions while this node is not ready.
        let Ok(plan) = self.request.plan() else { return };
        let reach = shared.reach(shared.master.services[plan.service].code);
        let preferences = plan.topology.preference_list(plan.topology.partition(plan.at.position));
        let active = preferences.active(plan.quorum.n.into(), Use::Write, |node| reach.up(node));
        let now: BTreeSet<NodeId> = active.entries().iter().map(|entry| entry.node).collect();
        for node in now.difference(&self.tellers) {
            let teller = (*node, self.what.service);
            if shared.requests.watches.enter(teller, &self.followed) {
                shared.env.spawn("watch-news", listen::run(shared.clone(), teller));
            }
        }
        for node in self.tellers.difference(&now) {
            shared.requests.watches.leave((*node, self.what.service), &self.followed);
        }
        self.tellers = now;
    }

    fn tellers(&self) -> impl Iterator<Item = Teller> {
        self.tellers.iter().map(|node| (*node, self.what.service))
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.request.service.shared
    }
}

impl<V: Vnode> Drop for Follower<V> {
    fn drop(&mut self) {
        let watches = &self.shared().requests.watches;
        self.tellers().for_each(|teller| watches.leave(teller, &self.followed));
        watches.end(&self.what, &self.followed, false);
    }
}
