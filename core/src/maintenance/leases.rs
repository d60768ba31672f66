//! Expiry of register values: an owner has a value deleted once it has held it for its time to live.
//!
//! Time is measured on the store's uptime clock, so wall clocks play no part. The delete is an ordinary round, which
//! makes the value disappear for all readers at once.

use crate::{
    caspaxos::Item,
    dispatch::Shared,
    env::BoxFuture,
    request::register::{self, Target},
    store::{
        RowKey, StoreError,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{
        entries::{DueRow, behind, wakes_ms, wakes_until},
        time::wake::PARTS,
    },
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rondel_proto::Msg;
use rustc_hash::FxHashSet;
use std::{sync::Arc, time::Duration};

/// The polling interval, and thus the precision of an expiry.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause before the next scan once all running expiries have ended.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// How long each owner leaves an expiry to the one before it. Also the pause before a retry.
const TURN_MS: u64 = 1_000;
/// The timeout of one expiry.
const DEADLINE: Duration = Duration::from_secs(10);
const EXPIRED_AT_ONCE: usize = 256;
const ENTRIES_AT_ONCE: usize = 256;

struct Expiry {
    shared: Arc<Shared>,
    /// The registers that are being expired.
    keys: FxHashSet<RowKey>,
    running: FuturesUnordered<BoxFuture<RowKey>>,
}

/// Expires values for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    shared.until_registers_are_used().await;
    let mut expiry =
        Expiry { shared: shared.clone(), keys: FxHashSet::default(), running: FuturesUnordered::new() };
    let mut look_at = shared.env.now();
    loop {
        tokio::select! {
            biased;
            Some(at) = expiry.running.next() => {
                expiry.keys.remove(&at);
                if expiry.keys.is_empty() {
                    look_at = look_at.min(shared.env.now() + PAUSE_MIN);
                }
            }
            () = shared.env.sleep_until(look_at) => {
                expiry.look().await;
                look_at = shared.env.now() + LOOK_EVERY;
            }
        }
    }
}

impl Expiry {
    async fn look(&mut self) {
        let shared = self.shared.clone();
        let Ok(topology) = shared.topology_for_requests() else { return };
        let now_ms = shared.gc.uptime.now_ms();
        for service in shared.master.register_services() {
            let Some(timers) = &shared.master.services[service].wake else { continue };
            for part in (0..PARTS).filter(|part| timers.take(*part, now_ms)) {
                let next_ms = self.scan(&topology, service, part, now_ms).await;
                timers.look_at(part, next_ms.unwrap_or(now_ms + TURN_MS));
            }
        }
    }

    /// Starts the expiries that are due in one part of the ring. Returns when to scan that part again.
    async fn scan(
        &mut self,
        topology: &Topology,
        service: usize,
        part: usize,
        now_ms: u64,
    ) -> Result<u64, StoreError> {
        let (shared, (from, upto)) = (self.shared.clone(), wakes_until(now_ms));
        let (code, shards) =
            (shared.master.services[service].code, shared.maintenance.indexed.shards(service));
        let (in_part, mut next_ms) = (shards.count() / PARTS, u64::MAX);
        for shard in part * in_part..(part + 1) * in_part {
            let first = shards.range(shard).0;
            let mut after = Some((first, from.clone()));
            while let Some(place) = after.take() {
                if self.keys.len() >= EXPIRED_AT_ONCE {
                    return Ok(now_ms);
                }
                let slice = shared.durable.range(behind(code, place, ENTRIES_AT_ONCE)).await?;
                let later = slice.rows.iter().find(|(at, _)| at.key >= upto);
                next_ms = next_ms.min(later.and_then(|(at, _)| wakes_ms(&at.key)).unwrap_or(u64::MAX));
                let last = slice.rows.last().filter(|_| later.is_none() && !slice.end);
                after = last.map(|(at, _)| (first, at.key.clone()));
                for (at, value) in slice.rows.iter().take_while(|(at, _)| at.key < upto) {
                    next_ms = next_ms.min(now_ms + TURN_MS);
                    if let Some(due) = DueRow::read(&at.key, value) {
                        self.start(topology, service, due, now_ms);
                    }
                }
            }
        }
        Ok(next_ms)
    }

    /// Starts an expiry if it is this node's turn, and a majority is up.
    fn start(&mut self, topology: &Topology, service: usize, due: DueRow, now_ms: u64) {
        let shared = self.shared.clone();
        let at = shared.master.row(service, due.position, due.key);
        let target = Target { service, at, n: due.n, deadline: shared.env.now() + DEADLINE };
        let reach = shared.reach(shared.master.services[service].code);
        let turn =
            register::coordinators(&shared, topology, &target).iter().position(|node| *node == shared.me);
        let is_turn = turn.is_some_and(|turn| now_ms >= due.after_ms.saturating_add(turn as u64 * TURN_MS));
        let is_possible = topology.is_mine(topology.partition(due.position), due.n)
            && target.quorums(topology).can_accept(|node| reach.up(node));
        if is_turn && is_possible && self.keys.insert(target.at.clone()) {
            self.running.push(Box::pin(async move {
                expire(&shared, &target).await;
                target.at
            }));
        }
    }
}

/// Has the local row's write deleted, unless it was replaced since the scan. A failure is retried by a later scan.
async fn expire(shared: &Arc<Shared>, target: &Target) -> Option<()> {
    let bytes = shared.durable.read(vec![target.at.clone()]).await.ok()?.pop()??;
    let Ok(Row { body: Body::Item(item), .. }) =
        shared.master.services[target.service].row(&target.at, &bytes, false)
    else {
        return None;
    };
    let item = Msg::<Item>::from_bytes(item).ok()?;
    let is_due = item.due_ms.as_ref()?.to_native() <= shared.gc.uptime.now_ms();
    let write = item.recent.last().filter(|_| is_due && item.payload.is_some())?.id.to_native();
    register::expire(shared, target, Some(write)).await.ok()
}
