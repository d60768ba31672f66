//! A snapshot's wait for the transactions that save no before-images for it.

use super::{KEY, REQUEST_TIMEOUT};
use crate::{
    Cluster,
    caspaxos::Holder,
    consensus::TransactionSettings,
    dispatch::Shared,
    register::RegisterError,
    request::{IndexEntry, IndexQuery, RequestError},
    transaction::{
        index,
        record::{Record, State},
        requests::RETRY_PAUSE,
        resolution,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rondel_proto::boxed;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

const DRAIN_WITHIN: Duration = Duration::from_secs(60);
/// After this long, the snapshot aborts pending attempts, which may be far back in a lock queue.
const WOUND_AFTER: Duration = Duration::from_secs(5);
const HOLDERS_AT_ONCE: usize = 16;

/// Waits until every transaction that has its record and a lock now has aborted, or is applied to all its keys.
#[boxed]
pub(super) async fn drain(cluster: &Cluster, settings: TransactionSettings) -> Result<(), RegisterError> {
    let shared = cluster.shared();
    // An earlier transaction may have used settings that this node has not learnt yet.
    _ = shared.env.timeout(REQUEST_TIMEOUT, cluster.catch_up()).await;

    let deadline = shared.env.now() + DRAIN_WITHIN;
    let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
    let records = Record::target(shared, KEY, settings.n, deadline)?.service;

    let mut holders = BTreeSet::new();
    for service in shared.master.register_services().filter(|service| *service != records) {
        if !topology.register_services().contains(&shared.master.services[service].code) {
            continue;
        }
        for n in topology.register_n_vals() {
            holders
                .extend(list(cluster, service, index::INTENTS, n).await?.into_iter().map(|entry| entry.term));
        }
    }

    let wound_at = shared.env.now() + WOUND_AFTER;
    let holders: Vec<Holder> = holders.iter().filter_map(|term| Holder::from_term(term)).collect();
    let decisions = stream::iter(holders).map(|holder| await_decision(shared, holder, wound_at, deadline));
    decisions.buffer_unordered(HOLDERS_AT_ONCE).boxed().try_collect::<()>().await?;

    // The records also reveal an intent that the listing has missed because a minority had applied it.
    let generations: BTreeSet<u8> =
        topology.register_n_vals().filter(|n| *n >= settings.n).chain(settings.marked()).collect();
    for n in generations {
        for entry in list(cluster, records, index::COMMITTED, n).await? {
            let Some(key) = entry.key.first_chunk().copied().map(u128::from_be_bytes) else { continue };
            let target = Record::target(shared, key, n, deadline)?;
            let Some(record) = Record::read(shared, &target).await? else { continue };

            match resolution::apply_all(shared, &target, &record).await {
                // The snapshot's read of that key fails too.
                Ok(()) | Err(RegisterError::LostMajority { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

async fn await_decision(
    shared: &Arc<Shared>,
    holder: Holder,
    wound_at: Instant,
    deadline: Instant,
) -> Result<(), RegisterError> {
    while let Some(Record { state: State::Pending, .. }) =
        resolution::record_of(shared, holder, deadline).await?
    {
        if shared.env.now() + RETRY_PAUSE >= deadline {
            return Err(RegisterError::Locked);
        }
        if shared.env.now() >= wound_at {
            _ = resolution::wound(shared, holder, shared.env.now() + REQUEST_TIMEOUT).await;
        }
        shared.env.sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// Returns the entries of a field that any owner in a majority has.
async fn list(
    cluster: &Cluster,
    service: usize,
    field: &'static [u8],
    n: u8,
) -> Result<Vec<IndexEntry>, RequestError> {
    // A query does not depend on the type of the values.
    let registers = cluster.registers_named::<Record>(cluster.shared().master.services[service].name).n(n);
    let mut entries = Vec::new();

    loop {
        let query = IndexQuery {
            field: Bytes::from_static(field),
            after: entries.last().cloned(),
            ..IndexQuery::default()
        };
        let page = registers.query_candidates(&query).await?;
        entries.extend(page.candidates.into_iter().map(|candidate| candidate.entry));
        if !page.more {
            return Ok(entries);
        }
    }
}
