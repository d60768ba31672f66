//! Expiry accounting: counts the expired items that this node still stores, so that totals can leave them out.
//!
//! An expired item stays unchanged in the store until garbage collection removes it, so the store's own totals include it.
//! The count finds such items through the index entries of garbage collection. It writes nothing, so a clock that runs
//! ahead can lower a total for a while but cannot lose data.
//!
//! The row stays unchanged so that clock skew does not make replicas differ: each reader compares the stored expiry
//! time with its own cluster time. Without this count, a bucket of expired sessions would list no key and still fill
//! its quota.

use crate::{
    dispatch::{ExpiredTotals, Shared},
    store::{ByClass, RowKey, RowReader, StoreError},
    vnode::{
        entries::{DueRow, behind, due_from},
        garbage::expiry::{ExpiredRow, ExpiredRows},
        service::items_table,
    },
    worker_names,
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// After a count, the task pauses this many times as long as the count took.
const PAUSE_PER_WORK: u32 = 20;
/// The tallies are dropped this often. That corrects them for corrupt rows, and frees them if nobody asks for totals.
const TALLY_LIFETIME: Duration = Duration::from_hours(24);
/// A tally outlasts a clock that goes back by this much.
const CLOCK_STEP_MAX_MS: u64 = 1_000;
/// Index entries per read.
const ENTRIES_AT_ONCE: usize = 1_024;

/// Counts whenever totals were requested, for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    let state = &shared.maintenance.expired;
    let mut drop_at = shared.env.now() + TALLY_LIFETIME;
    loop {
        state.is_paused.store(false, Ordering::Relaxed);
        if shared.env.now() >= drop_at
            || shared.env.timeout_at(drop_at, state.recount_due.notified()).await.is_err()
        {
            shared.master.expiry().lock().clear();
            drop_at = shared.env.now() + TALLY_LIFETIME;
            continue;
        }

        let began = shared.env.now();
        let counted = shared.env.worker(worker_names::EXPIRY_COUNT).watch(count(&shared)).await;
        state.is_paused.store(true, Ordering::Relaxed);
        shared.env.worker(worker_names::EXPIRY_COUNT).report(&counted);
        if let Ok(totals) = counted {
            state.latest.send_replace(Arc::new(totals));
        }
        shared.env.sleep(shared.env.now().saturating_duration_since(began) * PAUSE_PER_WORK).await;
    }
}

async fn count(shared: &Shared) -> Result<ExpiredTotals, StoreError> {
    let mut totals = ExpiredTotals::default();
    let Some(topology) = shared.topology() else { return Ok(totals) };
    let mut services = shared.master.mergeable(&topology);
    services.retain(|service| shared.master.services[*service].entries.is_some());

    for service in services {
        for shard in 0..shared.maintenance.indexed.shards(service).count() {
            for (family, by_class) in count_shard(shared, service, shard).await? {
                by_class
                    .into_iter()
                    .for_each(|weight| totals.add(shared.master.services[service].code, &family, weight));
            }
        }
    }
    Ok(totals)
}

/// Brings a shard's tally up to date, and returns its totals by key prefix.
async fn count_shard(
    shared: &Shared,
    service: usize,
    shard: usize,
) -> Result<BTreeMap<Bytes, ByClass>, StoreError> {
    let id = (items_table(shared.master.services[service].code), shard);
    let tallies = shared.master.expiry();
    let now_ms = shared.env.unix_ms();
    let is_intact = shared.durable.gaps().is_empty() && shared.maintenance.indexed.has(service, shard);

    // After a clock has gone back, some of the counted items are live again.
    if !is_intact
        || tallies
            .lock()
            .get(&id)
            .is_some_and(|tally| tally.is_suspect || tally.watermark_ms > now_ms + CLOCK_STEP_MAX_MS)
    {
        tallies.lock().remove(&id);
    }

    loop {
        let from_ms = tallies.lock().entry(id).or_default().begin_advance(service, now_ms);
        let (read, watermark_ms) = read_expired(shared, service, shard, from_ms, now_ms).await?;

        let mut tallies = tallies.lock();
        let tally = tallies.entry(id).or_default();
        tally.finish_advance(read, watermark_ms);
        if watermark_ms > now_ms {
            return Ok(if is_intact { tally.by_family.clone() } else { std::mem::take(tally).by_family });
        }
    }
}

/// Reads some of the items that have expired from `from_ms` on. Returns them, and the time before which they are complete.
async fn read_expired(
    shared: &Shared,
    service: usize,
    shard: usize,
    from_ms: u64,
    now_ms: u64,
) -> Result<(ExpiredRows, u64), StoreError> {
    let of = &shared.master.services[service];
    let store = shared.store(of.storage);
    let (first, _) = shared.maintenance.indexed.shards(service).range(shard);
    let end = due_from(now_ms + 1);

    let mut after = due_from(from_ms);
    let mut read = ExpiredRows::new();
    loop {
        let slice =
            store.live_entries(behind(of.code, (first, after), ENTRIES_AT_ONCE), end.clone(), 0).await?;
        let entries = slice.rows.iter().take_while(|(at, _)| at.key < end);
        let due: Vec<DueRow> = entries.filter_map(|(at, value)| DueRow::read(&at.key, value)).collect();
        let reached_ms = due.last().map_or(from_ms, |due| due.after_ms);

        let counted = due.into_iter().filter(|due| (of.family)(&due.key) > 0);
        let keys: Vec<RowKey> = counted
            .map(|due| RowKey { table: items_table(of.code), position: due.position, key: due.key })
            .collect();
        let mut rows = RowReader::new(&**store, &keys);
        for at in &keys {
            if let Some(row) = rows.next_row().await?.and_then(|row| ExpiredRow::of(of, at, &row, now_ms)) {
                read.insert(at.key.clone(), Some(row));
            }
        }

        match slice.rows.last().filter(|(at, _)| !slice.end && at.key < end) {
            None => return Ok((read, now_ms + 1)),
            Some(_) if reached_ms > from_ms => return Ok((read, reached_ms)),
            Some((at, _)) => after = at.key.clone(),
        }
    }
}
