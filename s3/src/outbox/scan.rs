//! The scan of the outbox index, which hands the couriers all keys that wait, and publishes the lag.
//!
//! It reads one page for each destination with a large backlog, at a cursor that rotates past keys that keep failing.

use super::destination::Destination;
use crate::{
    Bucket, Error, ReplicationRule, Store,
    head::{Field, HeadKey},
    listing::successor,
};
use bytes::Bytes;
use rondel_core::request::{IndexEntry, IndexQuery};
use std::{collections::BTreeMap, time::Duration};

const INTERVAL: Duration = Duration::from_secs(5);
/// The pause while a destination has more keys than one scan hands out.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// The most entries of one destination that a scan reads at once.
const PAGE_ENTRIES: usize = 1_000;

/// The oldest entries of one destination.
pub(super) struct WaitingKeys {
    pub(super) destination: Destination,
    pub(super) entries: Vec<IndexEntry>,
    /// The age of the oldest change.
    pub(super) lag: Duration,
    has_more: bool,
}

/// The last entry that was handed out, for each destination whose pass is not complete.
type Cursors = BTreeMap<Destination, IndexEntry>;

#[derive(Default)]
struct ScanResult {
    cursors: Cursors,
    is_busy: bool,
    replication_lag: Duration,
    event_lag: Duration,
}

impl Store {
    pub(super) async fn run_scans(&self) {
        let mut last = ScanResult::default();
        loop {
            // A leader of the previous release does not scan.
            if self.may_have_destinations() && (self.is_leader() || self.delivers_as_previous_release()) {
                last.is_busy = false;
                let scanned = self.env().worker("s3-outbox").run_pass(self.scan(&last.cursors)).await;
                last = scanned.unwrap_or(last);
            } else {
                last = ScanResult::default();
            }

            self.0.metrics.replication_lag_seconds.set(last.replication_lag);
            self.0.metrics.event_lag_seconds.set(last.event_lag);
            self.env().sleep(if last.is_busy { BUSY_INTERVAL } else { INTERVAL }).await;
        }
    }

    /// Returns the next destinations that have waiting keys, and the term at which further ones begin.
    pub(super) async fn waiting_keys(&self, from: Bytes) -> Result<(Vec<WaitingKeys>, Option<Bytes>), Error> {
        let (entries, has_more) = self.outbox_entries(IndexQuery { from, ..IndexQuery::default() }).await?;
        let now_ms = self.env().unix_ms();

        let mut found = Vec::<WaitingKeys>::new();
        for entry in entries {
            let Some((destination, since_ms)) = Destination::of_term(&entry.term) else { continue };
            match found.last_mut().filter(|last| last.destination == destination) {
                Some(last) => last.entries.push(entry),
                None => {
                    let lag = Duration::from_millis(now_ms.saturating_sub(since_ms));
                    found.push(WaitingKeys { destination, entries: vec![entry], lag, has_more: false });
                }
            }
        }

        // The last destination may be cut off. It is read again from its start, unless it has filled the page.
        let next = match &mut found[..] {
            _ if !has_more => None,
            [only] => {
                only.has_more = true;
                successor(&only.destination.term_prefix())
            }
            _ => found.pop().map(|last| last.destination.term_prefix().into()),
        };
        Ok((found, next))
    }

    async fn scan(&self, cursors: &Cursors) -> Result<ScanResult, Error> {
        let mut result = ScanResult::default();
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let (found, rest) = self.waiting_keys(from).await?;
            next = rest;

            let mut keys = BTreeMap::new();
            for waiting in found {
                // A bucket that can't be read now must not hold up the others.
                let Ok(bucket) = self.bucket_by_id(waiting.destination.bucket).await else { continue };
                if bucket.is_some() && waiting.destination.target(bucket.as_deref()).is_none() {
                    continue;
                }

                let is_replication = waiting.destination.webhook.is_none();
                let lag = if is_replication { &mut result.replication_lag } else { &mut result.event_lag };
                *lag = waiting.lag.max(*lag);

                let (destination, entries) =
                    self.page_at_cursor(waiting, cursors, &mut result.cursors).await?;
                keys.insert(
                    destination,
                    deliverable_keys(&entries, bucket.as_deref().filter(|_| is_replication)),
                );
            }

            // The keys that found no room come again.
            for destination in self.hand_out(keys, false).await {
                result.is_busy = true;
                match cursors.get(&destination) {
                    Some(cursor) => result.cursors.insert(destination, cursor.clone()),
                    None => result.cursors.remove(&destination),
                };
            }
        }

        // While a destination fails, its couriers take few keys, and a fast pass would gain nothing.
        if !result.is_busy && !result.cursors.is_empty() {
            let errors = self.delivery_errors().await;
            result.is_busy = result.cursors.keys().any(|destination| !errors.contains_key(destination));
        }
        Ok(result)
    }

    /// Returns a destination's entries after its cursor, and records the next cursor unless the pass is complete.
    async fn page_at_cursor(
        &self,
        waiting: WaitingKeys,
        cursors: &Cursors,
        next_cursors: &mut Cursors,
    ) -> Result<(Destination, Vec<IndexEntry>), Error> {
        let WaitingKeys { destination, mut entries, mut has_more, .. } = waiting;
        if let Some(cursor) = cursors.get(&destination).filter(|_| has_more) {
            let to = successor(&destination.term_prefix());
            let query = IndexQuery { after: Some(cursor.clone()), to, ..IndexQuery::default() };
            (entries, has_more) = self.outbox_entries(query).await?;
        }

        if let Some(last) = entries.last().filter(|_| has_more) {
            next_cursors.insert(destination.clone(), last.clone());
        }
        Ok((destination, entries))
    }

    /// Returns a full page of the outbox index unless it ends first, and whether more may follow.
    async fn outbox_entries(&self, mut query: IndexQuery) -> Result<(Vec<IndexEntry>, bool), Error> {
        query.field = Field::Outbox.name();
        let mut entries = Vec::new();
        loop {
            query.limit = PAGE_ENTRIES - entries.len();
            let page = self.heads()?.query(&query).await?;
            entries.extend(page.entries);
            if !page.more || entries.len() >= PAGE_ENTRIES {
                return Ok((entries, page.more));
            }
            query.after = entries.last().cloned().or(query.after);
        }
    }
}

/// Returns the keys of index entries, without those that wait for a disabled rule of the bucket `replicating`.
fn deliverable_keys(entries: &[IndexEntry], replicating: Option<&Bucket>) -> Vec<String> {
    let to = replicating.and_then(|bucket| bucket.settings().replication).unwrap_or_default();
    let keys = entries.iter().filter_map(|entry| HeadKey::decode(&entry.key)).map(|key| key.key().to_owned());
    keys.filter(|key| {
        let is_selected_by =
            |rules: &[ReplicationRule]| rules.iter().any(|rule| key.starts_with(&rule.prefix));
        is_selected_by(&to.rules) || !is_selected_by(&to.disabled_rules)
    })
    .collect()
}
