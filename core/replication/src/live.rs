//! Real-time cross-cluster replication: long-polls each node of the other cluster for its recent writes. A node answers as
//! soon as it has any.
//!
//! The remote node buffers those writes in memory, and only while it is being polled. Comparison finds any overflow or
//! loss. Large and small rows travel in separate replies, so that a large one that misses its deadline takes no small
//! one with it.

use super::{
    client::unexpected_reply,
    message::{LinkAnswer, LinkEndpoint, LinkQuestion, LinkRow, LiveRows},
    scope::Scope,
    sink::{BROUGHT_WITHIN, LinkSink},
};
use crate::{dispatch::Shared, reply::Failure, topology::Topology};
use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Writes within this time after the first one are batched with it.
const GATHER: Duration = Duration::from_millis(5);
const BYTES_MAX: usize = 1 << 20;
/// Pause before an unresponsive node is polled again.
const PAUSE: Duration = Duration::from_secs(2);
/// Interval for updating the set of remote nodes to poll.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Returns the local writes since the link `name` last polled. If there are none, waits up to `WAIT_MAX`.
pub async fn give(shared: &Shared, name: &str, scope: &Scope) -> LinkAnswer {
    let until = shared.env.now() + WAIT_MAX;
    let rows = loop {
        let (mut rows, news) = shared.replication.recent_writes.take(name, shared.env.now(), BYTES_MAX);
        rows.retain(|(service, key, _)| scope.of(shared.master.services[*service].name, key).at_once);
        if !rows.is_empty() || shared.env.timeout_at(until, news.notified()).await.is_err() {
            break rows;
        }
        shared.env.sleep(GATHER).await;
    };
    let mut by_service: BTreeMap<usize, Vec<LinkRow>> = BTreeMap::new();
    for (service, key, item) in rows {
        by_service.entry(service).or_default().push(LinkRow { key: key.to_vec(), item: item.to_vec() });
    }
    let told = by_service.into_iter().map(|(service, rows)| LiveRows {
        service: shared.master.services[service].code,
        layout: super::source::layout_of(shared, service),
        rows,
    });
    LinkAnswer::Live(told.collect())
}

/// Polls the remote nodes that are assigned to this node, until the future is dropped.
pub async fn take(taker: &LinkSink) {
    let shared = &taker.other.shared;
    let mut polls: FuturesUnordered<BoxFuture<'_, [u8; 32]>> = FuturesUnordered::new();
    let mut polled = BTreeSet::new();
    loop {
        if let Some(topology) = shared.topology().filter(|_| taker.is_open()) {
            for door in mine(shared, &topology, taker.doors()) {
                if polled.insert(door.fingerprint) {
                    polls.push(Box::pin(poll(taker, door)));
                }
            }
        }
        if let Ok(Some(ended)) = shared.env.timeout(LOOK_EVERY, polls.next()).await {
            polled.remove(&ended);
        } else if polls.is_empty() {
            shared.env.sleep(LOOK_EVERY).await;
        }
    }
}

/// Returns the remote nodes that this node polls. Each is assigned to one local node that is up.
fn mine(shared: &Shared, topology: &Topology, doors: Vec<LinkEndpoint>) -> Vec<LinkEndpoint> {
    let peers = shared.peers();
    let is_up = |node| node == shared.me || peers.get(&node).is_some_and(|peer| peer.up);
    let up: Vec<_> = topology.members.keys().copied().filter(|node| is_up(*node)).collect();
    let doors = doors.into_iter().enumerate();
    doors.filter(|(at, _)| up.get(at % up.len().max(1)) == Some(&shared.me)).map(|(_, door)| door).collect()
}

async fn poll(taker: &LinkSink, door: LinkEndpoint) -> [u8; 32] {
    if let Err(failure) = bring(taker, &door).await {
        tracing::debug!(addr = door.addr, %failure, "a linked node does not stream writes; using anti-entropy only");
        taker.other.shared.env.sleep(PAUSE).await;
    }
    door.fingerprint
}

async fn bring(taker: &LinkSink, door: &LinkEndpoint) -> Result<(), Failure> {
    let shared: &Arc<Shared> = &taker.other.shared;
    let until = shared.env.now() + BROUGHT_WITHIN;
    let LinkAnswer::Live(written) = taker.other.ask(door, LinkQuestion::Live).await? else {
        return Err(unexpected_reply());
    };
    let Some(topology) = shared.topology().filter(|_| taker.is_open()) else { return Ok(()) };
    let mut outcome = Ok(());
    for LiveRows { service, layout, rows } in written {
        let service = super::source::service(shared, service, layout)?;
        let brought = taker.bring_all(&topology, service, rows, until, |travels| travels.at_once, |_| false);
        outcome = outcome.and(brought.await.map(drop));
    }
    outcome
}
