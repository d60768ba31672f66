//! Reindexing: builds the secondary index entries of rows that an earlier version of the program wrote.
//!
//! The store records the [build](crate::vnode::index_upkeep) of each shard of the ring. An outdated shard is scanned once,
//! and each row is indexed on its lane. Concurrent writes index themselves. In a new store this finishes at once.
//!
//! The lane removes a row's old entries when it replaces the row. If the old row is unreadable, or an earlier release
//! skipped that step, orphaned entries remain and would match queries forever. A shard's entries are therefore verified
//! against their items when this release first opens it, after a rebuild, the repair of a corrupt row or an ownership
//! handoff onto existing rows, and routinely. Until then, queries check the items themselves.

pub mod suspects;

use crate::{
    anti_entropy::compare::first_position,
    dispatch::Shared,
    env::{Env, Pace},
    reply::ReplyTo,
    store::{
        RowKey, Store, StoreError, Write,
        row::{Body, Row},
    },
    table_pages::TablePages,
    vnode::{
        ErasedService,
        entries::{Shards, UNINDEXED, behind, bound, item_of},
        index_upkeep::VERSION_BYTES,
        lane::batch::items_of,
        service::{entries_table, facts_table, items_table},
    },
    worker_names,
};
use bytes::Bytes;
use rondel_proto::id::Position;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use suspects::{PORTION_BYTES_MAX, Suspects};
use tokio::sync::mpsc;

/// Timeout for indexing one row.
const ROW_DEADLINE: Duration = Duration::from_secs(30);
/// Pause after an error.
const PAUSE: Duration = Duration::from_secs(5);
/// Delay that batches verification requests, because slots and repaired rows arrive one after another.
const GATHERED: Duration = Duration::from_secs(5);
/// The routine verification reads every item. Its pauses keep the average below this rate.
const ROUTINE_BYTES_PER_S: u64 = 4 << 20;
/// Minimum pause between routine verifications.
const COMPARED_EVERY: Duration = Duration::from_hours(24);
const ROUTINE_LOOK_EVERY: Duration = Duration::from_mins(10);
/// Ends a build record that matches no program.
const OUTDATED: &[u8] = &[0];
/// The most marked items that are indexed at once.
const MARKED_AT_ONCE: usize = 256;
/// Key of the marker that a shard's entries are verified. Its value is the uptime of the verification.
const COMPARED: &[u8] = b"entries compared";

/// Builds the index of every shard, and then verifies shards as needed for the lifetime of the node.
pub async fn run(shared: Arc<Shared>) {
    let indexed = indexed(&shared);
    build_all(&shared, indexed.clone()).await;
    let mut is_routine = false;
    loop {
        for service in &indexed {
            let mut strays = 0;
            for shard in 0..shared.maintenance.indexed.shards(*service).count() {
                if let Some(doubt) = shared.maintenance.indexed.pending_doubt(*service, shard) {
                    strays += Indexing::new(&shared, *service, shard).compare_until_done().await;
                    shared.maintenance.indexed.settle_doubt(*service, shard, doubt);
                } else if is_routine {
                    let indexing = Indexing::new(&shared, *service, shard);
                    if indexing.is_verification_due().await {
                        strays += indexing.compare_until_done().await;
                    }
                }
            }
            if strays > 0 {
                let service = shared.master.services[*service].name;
                tracing::info!(service, entries = strays, "removed orphaned index entries");
            }
        }
        is_routine = shared
            .env
            .timeout(ROUTINE_LOOK_EVERY, shared.maintenance.indexed.doubts.notified())
            .await
            .is_err();
        if !is_routine {
            shared.env.sleep(GATHERED).await;
        }
    }
}

/// Builds the indexes of the services in turn. One that fails, as on a row whose conversion panics, holds up no other.
async fn build_all(shared: &Shared, services: Vec<usize>) {
    let mut pending = VecDeque::from(services);
    while let Some(service) = pending.pop_front() {
        let built =
            shared.env.worker(worker_names::SECONDARY_INDEXES).run_pass(build_service(shared, service)).await;

        match built {
            Ok(0) => {}
            Ok(rows) => {
                tracing::info!(service = shared.master.services[service].name, rows, "the indexes are built")
            }
            Err(_) => {
                pending.push_back(service);
                shared.env.sleep(PAUSE).await;
            }
        }
    }
}

/// Builds the remaining shards of a service, and returns the number of rows scanned.
async fn build_service(shared: &Shared, service: usize) -> Result<u64, StoreError> {
    let indexed = &shared.maintenance.indexed;
    let mut rows = 0;
    for shard in (0..indexed.shards(service).count()).filter(|shard| !indexed.has(service, *shard)) {
        rows += Indexing::new(shared, service, shard).build().await?;
        indexed.note(service, shard);
    }
    Ok(rows)
}

/// Outdates the shards that another build has indexed. Call it before this build writes a row: after a rollback, the other
/// build would otherwise trust the shards that this one has written to but not yet rebuilt.
pub async fn outdate_other_builds(store: &dyn Store, services: &[ErasedService]) -> Result<(), StoreError> {
    let shards = Shards::of(store);
    for of in services.iter().filter(|of| of.index.is_checked && of.is_durable() && !of.is_former()) {
        let keys: Vec<RowKey> =
            (0..shards.count()).map(|shard| of.index_record_key(shards.range(shard).0)).collect();
        // A record that can't be read may be of any build.
        let records = store.read(keys.clone()).await.unwrap_or_else(|_| vec![Some(Bytes::new()); keys.len()]);

        let outdate = |(at, record): (RowKey, Option<Bytes>)| {
            let record = record.filter(|record| *record != of.index_record())?;
            let outdated = [record.get(..VERSION_BYTES).unwrap_or_default(), OUTDATED].concat();
            (record != outdated).then(|| Write { at, value: Some(outdated.into()) })
        };
        let writes: Vec<Write> = keys.into_iter().zip(records).filter_map(outdate).collect();
        if !writes.is_empty() {
            store.apply(writes)?;
        }
    }
    Ok(())
}

/// Schedules verification of the index entries between two positions, where rows were written without full knowledge of
/// what they replaced.
pub fn doubt(shared: &Shared, first: Position, last: Position) {
    for service in indexed(shared) {
        for shard in shared.maintenance.indexed.shards_of(service, first, last) {
            let work = Indexing::new(shared, service, shard);
            // A stopped store reports its failure elsewhere.
            let _ = work.store().apply_lazily(vec![Write { at: work.fact(COMPARED), value: None }]);
            shared.maintenance.indexed.doubt(service, shard);
        }
    }
}

/// Returns whether the store certainly has no indexed item between two positions, so that rows which arrive there
/// orphan no entries.
pub(crate) async fn is_empty(shared: &Shared, first: Position, last: Position) -> bool {
    for service in indexed(shared) {
        if !matches!(first_position(shared, service, first, last).await, Ok(None)) {
            return false;
        }
    }
    !shared.durable.has_gaps()
}

/// Rewrites the index entries of the items between two positions, which the store may have lost.
pub(crate) async fn restore_entries(
    shared: &Shared,
    first: Position,
    last: Position,
) -> Result<(), StoreError> {
    for service in indexed(shared) {
        let work = Indexing { shared, service, range: (first, last) };
        // If all items were lost, the rebuild has written them with their entries.
        let items = items_table(work.of().code);
        if work.store().has_gaps()
            && work.store().lost_keys(items, first, last) != [RowKey::span(items, first, last)]
        {
            work.index_items().await?;
        }
    }
    Ok(())
}

/// Repairs a corrupt index entry of an uncompressed store. Returns `false` if `at` is no index entry.
pub(crate) async fn repair_entry(shared: &Shared, at: &RowKey) -> Result<bool, StoreError> {
    let has_entry = |service: &usize| entries_table(shared.master.services[*service].code) == at.table;
    let Some(service) = indexed(shared).into_iter().find(has_entry) else { return Ok(false) };
    let work =
        Indexing::new(shared, service, shared.maintenance.indexed.shards(service).index_of(at.position));

    // The entry no longer identifies its item, so the whole shard is indexed again.
    if work.is_corrupt(at).await? {
        work.index_items().await?;
    }
    if work.is_corrupt(at).await? {
        work.store().apply(vec![Write { at: at.clone(), value: None }])?;
    }
    Ok(true)
}

/// Returns the services that have index entries. The entries are the same in all schema versions of a service.
fn indexed(shared: &Shared) -> Vec<usize> {
    let services = shared.master.services.iter().enumerate();
    let indexed = services.filter(|(_, of)| of.entries.is_some() && !of.is_former());
    indexed.map(|(service, _)| service).collect()
}

pub struct Indexing<'a> {
    shared: &'a Shared,
    service: usize,
    pub range: (Position, Position),
}

impl<'a> Indexing<'a> {
    pub fn new(shared: &'a Shared, service: usize, shard: usize) -> Self {
        Self { shared, service, range: shared.maintenance.indexed.shards(service).range(shard) }
    }

    async fn compare_until_done(&self) -> u64 {
        loop {
            let done = self.shared.env.worker(worker_names::SECONDARY_INDEXES).run_pass(self.compare()).await;
            match done {
                Ok(done) => return done,
                Err(_) => self.shared.env.sleep(PAUSE).await,
            }
        }
    }

    /// Builds the shard's index unless it is current. Returns the number of rows scanned.
    async fn build(&self) -> Result<u64, StoreError> {
        let (of, store) = (self.of(), self.store());
        let facts = vec![of.index_record_key(self.range.0), self.fact(COMPARED)];
        let said = store.read(facts).await?;
        let record = of.index_record();
        let found = said.first().and_then(Option::as_ref);
        let is_current = found == Some(&record);
        let has_same_version = found.is_some_and(|found| found.starts_with(&record[..VERSION_BYTES]));

        // Under the same version, most entries are still right. They stay, and the verification removes the others.
        let is_refresh = has_same_version && !is_current;
        if is_refresh {
            store.apply_lazily(vec![Write { at: self.fact(COMPARED), value: None }])?;
        }
        if is_refresh || said.last().is_none_or(Option::is_none) {
            let indexed = &self.shared.maintenance.indexed;
            indexed.doubt(self.service, indexed.shards(self.service).index_of(self.range.0));
        }
        if is_current {
            return self.index_marked().await;
        }

        if found.is_some() && !has_same_version {
            // After a rollback, the other version must not trust a shard that has lost some of its entries.
            let outdated = Some(Bytes::from_static(OUTDATED));
            store.apply(vec![Write { at: of.index_record_key(self.range.0), value: outdated }])?;

            // Drop the entries of the other version. The scan below covers rows written meanwhile.
            let mut pages = TablePages::new(entries_table(of.code), self.range);
            while let Some(rows) = pages.next(self.shared, store).await? {
                store.apply(rows.into_iter().map(|(at, _)| Write { at, value: None }).collect())?;
            }
        }
        let count =
            if is_refresh && self.lacks_index_function().await? { 0 } else { self.index_items().await? };
        store.apply(vec![Write { at: of.index_record_key(self.range.0), value: Some(record) }])?;
        Ok(count)
    }

    /// Whether the first rows show that a register type defines no index, so that all its entries are core's own.
    async fn lacks_index_function(&self) -> Result<bool, StoreError> {
        let of = self.of();
        let Some((entries_of, _)) = of.entries.as_ref().filter(|_| of.runs_application()) else {
            return Ok(false);
        };

        let rows = TablePages::new(items_table(of.code), self.range).next(self.shared, self.store()).await?;
        Ok(rows.iter().flatten().any(|(at, bytes)| match of.row(at, bytes, false) {
            Ok(Row { body: Body::Item(item), .. }) => entries_of(&at.key, &item).is_undefined,
            _ => false,
        }))
    }

    /// Indexes the items again that an earlier process has marked as lacking entries, and returns their number.
    async fn index_marked(&self) -> Result<u64, StoreError> {
        let code = self.of().code;
        let prefix = bound(UNINDEXED, &[]);
        let mut after = prefix.clone();
        let mut count = 0;

        loop {
            // Most shards have no marked item, which one entry shows.
            let rows_max = if count == 0 { 1 } else { MARKED_AT_ONCE };
            let mut markers = self.store().range(behind(code, (self.range.0, after), rows_max)).await?.rows;
            markers.retain(|(at, _)| at.key.starts_with(&prefix));
            let Some((last, _)) = markers.last() else { return Ok(count) };
            after = last.key.clone();
            count += markers.len() as u64;

            let items = markers.into_iter().filter_map(|(marker, value)| {
                let (position, key) = item_of(&marker.key, &value)?;
                Some((RowKey { table: items_table(code), position, key }, Some(marker.key)))
            });
            self.index(items.collect()).await?;
        }
    }

    /// Rewrites the entries of all items in the range, and returns the number of items.
    async fn index_items(&self) -> Result<u64, StoreError> {
        let mut pages = TablePages::new(items_table(self.of().code), self.range);
        let mut count = 0;
        while let Some(items) = pages.next_keys(self.shared, self.store()).await? {
            count += items.len() as u64;
            self.index(items.into_iter().map(|at| (at, None)).collect()).await?;
        }
        Ok(count)
    }

    /// Whether the pause after the shard's last verification is over. It is measured in uptime, so it outlasts restarts.
    async fn is_verification_due(&self) -> bool {
        let marker = self.store().read(vec![self.fact(COMPARED)]).await.unwrap_or_default().pop().flatten();
        let verified_ms =
            marker.and_then(|marker| marker.first_chunk().copied()).map_or(0, u64::from_le_bytes);

        let pause =
            COMPARED_EVERY.max(Duration::from_secs(self.shared.durable.data_bytes() / ROUTINE_BYTES_PER_S));
        Duration::from_millis(self.shared.gc.uptime.now_ms().abs_diff(verified_ms)) >= pause
    }

    /// Removes the shard's orphaned entries, and returns their number.
    pub async fn compare(&self) -> Result<u64, StoreError> {
        let mut suspects = Suspects::new(self, PORTION_BYTES_MAX);
        let mut count = 0;
        while let Some(entries) = suspects.next().await? {
            let strays = self.strays(entries).await?;
            count += strays.len() as u64;
            self.index(strays).await?;
        }
        let now_ms = Bytes::copy_from_slice(&self.shared.gc.uptime.now_ms().to_le_bytes());
        let compared = Write { at: self.fact(COMPARED), value: Some(now_ms) };
        self.store().apply_lazily(vec![compared])?;
        Ok(count)
    }

    /// Returns the orphaned entries among `entries`, each with its item's row key. Only the lane writes entries, and it
    /// checks again before it removes one.
    async fn strays(
        &self,
        entries: Vec<(RowKey, Bytes)>,
    ) -> Result<Vec<(RowKey, Option<Bytes>)>, StoreError> {
        let items = items_of(self.of(), self.store(), &entries, self.rate_limit()).await?;
        let stray = |((item, stands), (at, _)): ((Option<RowKey>, bool), (RowKey, Bytes))| {
            item.filter(|_| !stands).map(|item| (item, Some(at.key)))
        };
        Ok(items.into_iter().zip(entries).filter_map(stray).collect())
    }

    /// Queries are slow while a shard is in doubt, so only the routine verification has a rate limit.
    fn rate_limit(&self) -> Option<(&Pace, &Env)> {
        let indexed = &self.shared.maintenance.indexed;
        let shard = indexed.shards(self.service).index_of(self.range.0);
        let is_routine = !indexed.is_in_doubt(self.service, shard);
        is_routine.then_some((&self.shared.handoff.transfer_limit, &self.shared.env))
    }

    async fn is_corrupt(&self, entry: &RowKey) -> Result<bool, StoreError> {
        let value = self.store().read(vec![entry.clone()]).await?.pop().flatten();
        Ok(value.is_some_and(|value| item_of(&entry.key, &value).is_none()))
    }

    pub fn of(&self) -> &'a ErasedService {
        &self.shared.master.services[self.service]
    }

    pub fn store(&self) -> &'a Arc<dyn Store> {
        self.shared.store(self.of().storage)
    }

    /// Returns the key of one of the shard's metadata rows.
    fn fact(&self, fact: &'static [u8]) -> RowKey {
        let (table, position) = (facts_table(self.of().code), self.range.0);
        RowKey { table, position, key: Bytes::from_static(fact) }
    }

    /// Has the lanes rewrite the entries of these items, and remove the orphaned entry given with each.
    async fn index(&self, items: Vec<(RowKey, Option<Bytes>)>) -> Result<(), StoreError> {
        let (sender, mut answers) = mpsc::unbounded_channel();
        let Some(topology) = self.shared.topology() else { return Err(StoreError::Closed) };
        for (at, stray) in items {
            let sender = sender.clone();
            let reply = ReplyTo::new(move |outcome| drop(sender.send(outcome)));
            let deadline = self.shared.env.now() + ROW_DEADLINE;
            let partition = topology.partition(at.position);
            self.shared.master.index(self.shared.in_use(self.service), partition, at, stray, deadline, reply);
        }
        drop(sender);
        while let Some(outcome) = answers.recv().await {
            outcome.map_err(|failure| StoreError::Damaged(failure.to_string()))?;
        }
        Ok(())
    }
}
