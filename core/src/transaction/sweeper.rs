//! The sweeper: each owner resolves old intents, finishes old committed records, and drops the before-images of
//! snapshots that have ended. It finds them in its own index.

use super::{index, record::Record, resolution, snapshot};
use crate::{
    caspaxos::{AttemptId, Holder, Release},
    dispatch::Shared,
    node::Operator,
    register::RegisterError,
    request::register::{self, Target},
    store::{RowKey, StoreError},
    topology::Topology,
    vnode::{
        BoxError,
        entries::{EntryRow, behind, bound, place},
    },
    worker_names,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::MutexGuard;
use rondel_proto::boxed;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The pause between passes. An intent or a record is old once two passes have seen it.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// The timeout for one row. It must suffice to rewrite a large value on a busy node.
const ROW_TIMEOUT: Duration = Duration::from_secs(10);
/// The most rows of one kind that a pass takes from a shard of a service's index.
const ROWS_PER_SHARD: usize = 256;
const ROWS_AT_ONCE: usize = 32;

/// What transactions had left on a node at its last sweep, which runs every 5 s. Large counts are lower bounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionStatus {
    /// Whether the cluster has enabled transactions.
    pub is_enabled: bool,
    /// The number of locks on keys.
    pub intents: u64,
    /// The number of keys that keep an earlier value for a snapshot.
    pub before_images: u64,
    /// The number of committed transactions that are not known to be applied to all their keys.
    pub committed_records: u64,
    /// How long the node has seen its oldest intent.
    pub oldest_intent: Option<Duration>,
    /// Whether the cluster uses the current protocol: see [`Operator::upgrade_transactions`].
    pub is_upgraded: bool,
    /// The lowest replication factor of the records that a commit may need, if some registers have a higher one.
    pub lagging_record_n: Option<u8>,
}

impl Operator<'_> {
    /// Returns the state of transactions on this node, without asking other members.
    #[must_use]
    pub fn transaction_status(self) -> TransactionStatus {
        let cluster = self.cluster();
        let topology = cluster.shared().topology();
        let settings = topology.as_ref().and_then(|topology| topology.transactions()).unwrap_or_default();
        let highest_n = topology.and_then(|topology| topology.register_n_vals().max());
        let record_n = Some(settings.retiring_n.unwrap_or(settings.record_n()));

        TransactionStatus {
            is_enabled: settings.is_enabled,
            is_upgraded: settings.is_upgraded(),
            lagging_record_n: record_n.filter(|_| settings.is_enabled && record_n < highest_n),
            ..*status(cluster.shared())
        }
    }
}

/// An index entry of a row that this node owns.
struct Leftover {
    field: &'static [u8],
    term: Bytes,
    target: Target,
    /// The row key of the index entry.
    entry: RowKey,
}

/// Sweeps for as long as the node runs, once the cluster has transactions.
pub(crate) async fn run(shared: Arc<Shared>) {
    let settings = |topology: &Option<Arc<Topology>>| topology.as_ref()?.transactions();
    _ = shared.topologies().wait_for(|topology| settings(topology).is_some()).await.map(drop);

    // A worker of their own keeps the many images of a long backup from delaying intents.
    let images = shared.env.worker("before-image-sweeper");
    let _images = images.spawn_periodic(SWEEP_EVERY, shared.clone(), sweep_images).abort_on_drop();

    let worker = shared.env.worker(worker_names::INTENT_SWEEPER);
    let mut first_seen = BTreeMap::new();
    loop {
        shared.env.sleep(SWEEP_EVERY).await;
        let _ = worker.run_pass(sweep_transactions(&shared, &mut first_seen)).await;
    }
}

#[boxed]
async fn sweep_transactions(
    shared: &Arc<Shared>,
    first_seen: &mut BTreeMap<RowKey, Instant>,
) -> Result<(), StoreError> {
    let intents = scan(shared, index::INTENTS).await?;
    let records = scan(shared, index::COMMITTED).await?;

    let now = shared.env.now();
    let since = |row: &Leftover| (row.entry.clone(), first_seen.get(&row.entry).copied().unwrap_or(now));
    *first_seen = intents.iter().chain(&records).map(since).collect();
    let oldest = intents.iter().map(|row| now - first_seen[&row.entry]).max();
    report(shared, intents.len(), records.len(), oldest);

    let old = intents.into_iter().chain(records).filter(|row| first_seen[&row.entry] < now).collect();
    clear_all(shared, old).await;
    Ok(())
}

fn report(shared: &Shared, intents: usize, records: usize, oldest: Option<Duration>) {
    let mut status = status(shared);
    status.intents = intents as u64;
    status.committed_records = records as u64;
    status.oldest_intent = oldest;

    let metrics = &shared.metrics.transactions;
    metrics.intents.set(u32::try_from(intents).unwrap_or(u32::MAX));
    metrics.oldest_intent_seconds.set(oldest.unwrap_or_default());
}

async fn sweep_images(shared: Arc<Shared>) -> Result<(), BoxError> {
    let shared = &shared;
    let mut images = scan(shared, index::IMAGES).await?;
    status(shared).before_images = images.len() as u64;
    if images.is_empty() {
        return Ok(());
    }

    // The read follows the scan, so every other snapshot that the scan has found has ended.
    let current = snapshot::current(shared, shared.env.now() + ROW_TIMEOUT).await?;
    images.retain(|image| AttemptId::from_term(&mut &image.term[..]) != current);
    clear_all(shared, images).await;
    Ok(())
}

#[boxed]
async fn scan(shared: &Shared, field: &'static [u8]) -> Result<Vec<Leftover>, StoreError> {
    let Some(topology) = shared.topology() else { return Ok(Vec::new()) };
    let prefix = bound(field, &[]);
    let mut found = Vec::new();

    for service in shared.master.register_services() {
        let of = &shared.master.services[service];
        if of.schedules_work() || of.holds_transaction_records() != (field == index::COMMITTED) {
            continue;
        }

        let shards = shared.maintenance.indexed.shards(service);
        for shard in 0..shards.count() {
            let start = (shards.range(shard).0, place(field, &[], &[]));
            let slice = shared.durable.range(behind(of.code, start, ROWS_PER_SHARD)).await?;

            for (entry, value) in
                slice.rows.into_iter().take_while(|(entry, _)| entry.key.starts_with(&prefix))
            {
                let row = EntryRow::read(&entry.key, &value);
                let Some(row) = row.filter(|row| topology.is_mine(topology.partition(row.position), row.n))
                else {
                    continue;
                };
                let at = shared.master.row(service, row.position, row.key);
                let target = Target::new(service, at, row.n, shared.env.now());
                found.push(Leftover { field, term: row.term, target, entry });
            }
        }
    }
    Ok(found)
}

#[boxed]
async fn clear_all(shared: &Arc<Shared>, rows: Vec<Leftover>) {
    let clear = |row| async move {
        if let Err(error) = clear(shared, &row).await {
            tracing::debug!(%error, key = ?row.target.at.key, "cannot clean up after a transaction; retrying");
        }
    };
    stream::iter(rows).for_each_concurrent(ROWS_AT_ONCE, clear).await;
}

async fn clear(shared: &Arc<Shared>, row: &Leftover) -> Result<(), RegisterError> {
    let target = || row.target.until(shared.env.now() + ROW_TIMEOUT);
    if !is_left(shared, row).await {
        return Ok(());
    }

    if row.field == index::COMMITTED {
        if let Some(record) = Record::read(shared, &target()).await? {
            resolution::apply_all(shared, &row.target, &record).await?;
            resolution::finish(shared, &row.target, record).await;
        }
    } else if row.field == index::IMAGES {
        if let Some(snapshot) = AttemptId::from_term(&mut &row.term[..]) {
            resolution::release(shared, &target(), Release::DropImage(snapshot)).await?;
        }
    } else if let Some(holder) = Holder::from_term(&row.term)
        && !resolution::resolve(shared, &target(), holder).await?
    {
        return Ok(());
    }

    // This replica has missed the change, so a round brings it up to date.
    if is_left(shared, row).await {
        register::expire(shared, &target(), None).await?;
    }
    Ok(())
}

async fn is_left(shared: &Shared, row: &Leftover) -> bool {
    shared.durable.read(vec![row.entry.clone()]).await.is_ok_and(|found| found.iter().any(Option::is_some))
}

fn status(shared: &Shared) -> MutexGuard<'_, TransactionStatus> {
    super::TransactionState::of(shared).status.lock()
}
