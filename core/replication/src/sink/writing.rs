//! Merges the rows that arrive over a link into their owners in this cluster.
//!
//! A row that can't be written does not block the rest. It is retried as rarely as a permanent difference, and the lag
//! grows until then.

use super::{LinkSink, paused};
use crate::{
    Carries,
    dispatch::{Outgoing, Shared},
    message::LinkRow,
    reply::{Failure, ReplyTo},
    request::is_of_a_lost_node,
    ring::Occupant,
    scope::Travels,
    topology::Topology,
    vnode::master::{absorb_body, core_message},
};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt, future::join_all, stream};
use rondel_proto::frame::{Head, flags};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// Timeout for making a row durable in this cluster.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);
const WRITTEN_AT_ONCE: usize = 64;
/// A row that is not written this long after it was requested or confirmed is skipped until a later round, because all
/// clusters may have collected it by then (`gc::tombstones`).
pub const BROUGHT_WITHIN: Duration = Duration::from_secs(130);

/// The result of fetching some leaves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Brought {
    /// Number of rows that were new here.
    pub(crate) rows: usize,
    /// No row was skipped.
    pub(crate) is_whole: bool,
    /// A row has changed while it was on its way, and was skipped.
    pub(crate) is_outdated: bool,
}

impl Default for Brought {
    fn default() -> Self {
        Self { rows: 0, is_whole: true, is_outdated: false }
    }
}

impl LinkSink {
    /// Merges rows into this cluster's owners, and skips those that remain at `until`. A row whose merged digest was
    /// already `held` does not count as new.
    pub(crate) async fn bring_all(
        &self,
        topology: &Topology,
        service: usize,
        mut rows: Vec<LinkRow>,
        until: Instant,
        may_come: fn(Travels) -> bool,
        held: impl Fn(u64) -> bool,
    ) -> Result<Brought, Failure> {
        let shared = &self.other.shared;
        let carries = self.scope.program();
        // The remote cluster may have a different filter.
        rows.retain(|row| may_come(self.scope.of(shared.master.services[service].name, &row.key)));
        let bytes: u64 = rows.iter().map(|row| (row.key.len() + row.item.len()) as u64).sum();
        let written = rows.into_iter().map(async |row| {
            // The check follows the lock, so that a pause either waits for this write or prevents it.
            let _in_flight = self.writes.read().await;
            match shared.env.now() < until {
                _ if !self.is_open() => Err(paused()),
                true => bring(shared, topology, carries, service, row).await,
                false => Ok(None),
            }
        });
        // A failed row does not stop the others.
        let written: Vec<_> = stream::iter(written).buffer_unordered(WRITTEN_AT_ONCE).collect().await;
        // Rate limits delay the next request, not the rows that have already arrived.
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        self.pace.take(&shared.env, bytes).await;
        let written = written.into_iter().collect::<Result<Vec<Option<u64>>, Failure>>()?;
        let rows = written.iter().flatten().filter(|digest| !held(**digest)).count();
        shared.metrics.linked_rows.increment(rows as u64);
        shared.metrics.linked_bytes.increment(bytes);
        let mut tally = self.tally.lock();
        tally.rows += rows as u64;
        tally.bytes += bytes;
        Ok(Brought { rows, is_whole: written.iter().all(Option::is_some), is_outdated: false })
    }
}

/// Merges a row into this cluster's owners, and returns the merged digest once it is durable here and on the other
/// owners that are up. Returns `None` if the row's n_val is not known yet, or all its owners are down.
async fn bring(
    shared: &Arc<Shared>,
    topology: &Topology,
    carries: &dyn Carries,
    service: usize,
    LinkRow { key, item }: LinkRow,
) -> Result<Option<u64>, Failure> {
    let of = &shared.master.services[service];
    let Some(n) = carries.slots(of.name, &key) else { return Ok(None) };
    let n = n.clamp(1, topology.replicas());
    let position = (of.position)(&key);
    let partition = topology.partition(position);
    let slots = topology.slots(partition);
    let body = absorb_body(n, &item);
    let key = Bytes::from(key);
    let deadline = shared.env.now() + WRITTEN_WITHIN;
    let owners: BTreeSet<Occupant> = slots.owners(n.into()).collect();
    let written = owners.iter().map(|owner| {
        let head = Head {
            flags: flags::REPAIR,
            slots: slots.written_slots(*owner, n.into()),
            ver: topology.ver(partition),
            position,
            ..shared.head(service, core_message::ABSORB)
        };
        let (reply, answer) = ReplyTo::channel();
        shared.send_bulk(
            owner.node,
            service,
            Outgoing { head, key: key.clone(), body: body.clone(), deadline },
            reply,
        );
        async move {
            let outcome = answer.await;
            (owner.node == shared.me, outcome.map(|mut digest| digest.try_get_u64_le().unwrap_or_default()))
        }
    });
    let written = join_all(written).await;
    // Other owners catch up from this node by anti-entropy. If this node is no owner at this n_val, any owner suffices.
    let mine = written
        .iter()
        .find(|(is_me, _)| *is_me)
        .or_else(|| written.iter().find(|(_, outcome)| outcome.is_ok()));
    match mine.or(written.first()) {
        Some((false, Err(failure))) if is_of_a_lost_node(failure) => Ok(None),
        Some((_, outcome)) => outcome.clone().map(Some),
        None => Ok(None),
    }
}
