//! The background work of tables. A table's row says what is unfinished, and the first live owner of that row does it.
//!
//! Data is destroyed only by a time that has certainly passed. Every step is idempotent, so two nodes may work on one
//! table. A pass is short, so that no table holds up the others.

mod backfill;
mod expiry;
mod retention;
mod salvage;

pub(crate) use salvage::salvage_item;

use crate::{Table, TableError, TableStore, keys, store::UPKEEP_WORKER, table::BY_ID};
use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rondel_core::{
    proto::boxed,
    register::{RegisterVnode, Versioned},
    request::{IndexEntry, IndexRange},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How often a node looks for work in its own rows, which sends no message.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node asks majorities instead, since its own rows may be outdated.
const SURVEY_INTERVAL: Duration = Duration::from_mins(1);
const TABLES_AT_ONCE: usize = 4;
/// The rows that one step of a pass handles.
const STEP_ROWS: usize = 1_000;

const RETRY_PAUSE: Duration = Duration::from_secs(5);
const EXPIRY_PAUSE: Duration = Duration::from_secs(30);
const RETENTION_PAUSE: Duration = Duration::from_mins(10);
const SWEEP_PAUSE: Duration = Duration::from_hours(6);

/// When the next pass is due for each version of a table, or `None` while one runs.
type UpkeepSchedule = BTreeMap<IndexEntry, Option<Instant>>;

impl TableStore {
    #[boxed]
    pub(crate) async fn run_upkeep(&self) {
        let env = self.env();
        let mut schedule = UpkeepSchedule::new();
        let mut passes = FuturesUnordered::new();
        let mut look = self.own_tables(false);
        let mut survey_at = env.now() + SURVEY_INTERVAL;
        let mut losses_seen = 0;

        loop {
            tokio::select! {
                biased;
                Some((entry, pause)) = passes.next() => {
                    schedule.insert(entry, Some(env.now() + pause));
                }
                (entries, was_survey) = &mut look => {
                    let loss_number = self.cluster().operator().register_loss_number();
                    let has_new_loss = std::mem::replace(&mut losses_seen, loss_number) != loss_number;
                    schedule.retain(|entry, due_at| due_at.is_none() || !has_new_loss && (!was_survey || entries.contains(entry)));
                    entries.into_iter().for_each(|entry| _ = schedule.entry(entry).or_insert(Some(env.now())));

                    let is_survey = env.now() >= survey_at;
                    if is_survey {
                        survey_at = env.now() + SURVEY_INTERVAL;
                    }
                    look = self.own_tables(is_survey);
                }
            }

            while passes.len() < TABLES_AT_ONCE {
                let due = schedule
                    .iter_mut()
                    .filter(|(_, due_at)| due_at.is_some_and(|due_at| due_at <= env.now()));
                let Some((entry, due_at)) = due.min_by_key(|(_, due_at)| **due_at) else { break };
                *due_at = None;
                passes.push(self.scheduled_pass(entry.clone()));
            }
        }
    }

    /// After a pause, lists the tables that this node looks after, and says whether majorities have confirmed the list.
    fn own_tables(&self, is_survey: bool) -> BoxFuture<'_, (BTreeSet<IndexEntry>, bool)> {
        Box::pin(async move {
            self.env().sleep(LOOK_INTERVAL).await;
            let listed = self.env().worker(UPKEEP_WORKER).watch(self.list_upkeep(is_survey)).await;
            if is_survey {
                self.env().worker(UPKEEP_WORKER).report(&listed);
            }
            listed.map(|entries| (entries, is_survey)).unwrap_or_default()
        })
    }

    async fn list_upkeep(&self, is_survey: bool) -> Result<BTreeSet<IndexEntry>, TableError> {
        let rows = self.rows::<Table>()?;
        let n = self.replicas()?;
        let is_own = |entry: &IndexEntry| {
            let slots = self.cluster().serves_key::<RegisterVnode<Table>>(&entry.key, n);
            slots.iter().find(|slot| slot.is_owner).is_some_and(|slot| slot.node == self.cluster().node())
        };

        let mut entries = BTreeSet::new();
        let mut range = IndexRange::new(BY_ID);
        loop {
            let page = if is_survey {
                rows.range(&range).await?
            } else {
                rows.query_first_owned(&range.query).await?
            };
            let cursor = page.cursor();
            entries.extend(page.entries.into_iter().filter(|entry| !is_survey || is_own(entry)));

            let Some(cursor) = cursor else { return Ok(entries) };
            range = range.after(cursor);
        }
    }

    /// Runs a pass, and returns the pause until the next.
    async fn scheduled_pass(&self, entry: IndexEntry) -> (IndexEntry, Duration) {
        let loss_number = self.cluster().operator().register_loss_number();
        let pause = self.env().worker(UPKEEP_WORKER).run_pass(self.pass(&entry, loss_number)).await;

        let has_new_loss = self.cluster().operator().register_loss_number() != loss_number;
        (entry, pause.ok().filter(|_| !has_new_loss).unwrap_or(RETRY_PAUSE))
    }

    /// Does a step of each kind of work. One that fails does not keep the others from running.
    #[boxed]
    pub(crate) async fn pass(&self, entry: &IndexEntry, loss_number: u64) -> Result<Duration, TableError> {
        let rows = self.rows::<Table>()?;
        let found = rows.get(&entry.key).await?;
        let found = found.filter(|found| entry.term == keys::prefix(found.value.id, found.value.version));
        // A replica lists a version before it is committed. If it is outdated instead, the next survey drops it.
        let Some(Versioned { value: table, token, .. }) = found else {
            return Ok(RETRY_PAUSE);
        };

        if table.deleted_ms.is_some() {
            let streams = self.retain_streams(&table).await?;
            return Ok(streams.min(self.sweep_deleted(&table).await?));
        }
        if table.loss_number < loss_number {
            // If the loss has undone half of a deletion, the sweep would destroy the table's new items.
            if rows.get(keys::of_deleted_table(table.name(), table.id)).await?.is_some() {
                rows.remove(&entry.key, token).await?;
            } else {
                self.record_progress(&table, &|held| held.renew_after_loss(self.env(), loss_number)).await?;
            }
            return Ok(SWEEP_PAUSE);
        }

        let pauses = [
            self.backfill(&table).await,
            self.expire_items(&table).await,
            self.retain_streams(&table).await,
            self.sweep_retired(&table).await,
        ];
        pauses.into_iter().try_fold(SWEEP_PAUSE, |shortest, pause| Ok(shortest.min(pause?)))
    }

    /// Records progress in a table's row.
    async fn record_progress(
        &self,
        table: &Table,
        change: &(dyn Fn(&mut Table) + Sync),
    ) -> Result<(), TableError> {
        let changed = self.change_row(table, |held| {
            change(held);
            Ok(())
        });
        changed.await.map(drop)
    }
}
