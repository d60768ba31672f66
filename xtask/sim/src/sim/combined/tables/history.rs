//! What clients have seen of the table since its last check, and the rules that it must follow.
//!
//! The requests are strictly serializable. A backup, or a query of the local index, counts as a read of each item. Each
//! stream record continues from its item's previous one, and the last ones equal the table. An acknowledged put or
//! update appears once, and a refused one never, unless an accepted loss has replaced the stream.

use super::loss::Harm;
use crate::sim::combined::site::CheckResult;
use rondel_dynamodb::{
    StreamPosition, StreamRecord,
    model::{AttributeValue, Item},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use xtask_history::transactions::{
    Condition, Effect, Item as Access, Outcome, Transaction, check_strictly_serializable,
};

pub(super) const KEYS: usize = 6;
const SEARCH_MAX: Duration = Duration::from_secs(60);

/// Items by their `id`.
pub(super) type Contents = BTreeMap<usize, Item>;

#[derive(Default)]
pub(in crate::sim::combined) struct TableHistory {
    /// The items at the last check.
    pub(super) base: Contents,
    pub(super) requests: Vec<Transaction>,
    pub(super) records: Vec<StreamRecord>,
    /// The items that a request may have deleted since the last check.
    pub(super) deleted: BTreeSet<usize>,
    /// What a query of a global index has lacked. Only a loss excuses that.
    pub(super) omission: Option<String>,
    /// Where to continue, by stream and shard.
    pub(super) positions: BTreeMap<(u64, u8), StreamPosition>,
    /// An item that the background client leaves alone in this episode.
    pub(super) resting_key: usize,
}

impl TableHistory {
    pub(super) fn restart(&mut self, base: Contents) {
        self.base = base;
        self.requests.clear();
        self.records.clear();
        self.deleted.clear();
        self.omission = None;
    }

    pub(super) fn uncertain_keys(&self) -> BTreeSet<usize> {
        let unknown = self.requests.iter().filter(|request| request.outcome == Outcome::Unknown);
        unknown.flat_map(|request| &request.items).map(|access| access.key).collect()
    }

    /// Checks that the stream has each write once, and that one order of all requests leads to `contents`.
    pub(super) fn check(&self, contents: &Contents, now: Duration) -> CheckResult {
        self.omission.clone().map_or(Ok(()), Err)?;
        self.check_replay(contents)?;

        let mut requests = self.requests.clone();
        for request in &mut requests {
            for access in &request.items {
                let Effect::Put(value) = access.effect else { continue };
                match (&request.outcome, self.count_records(value)) {
                    // Each open outcome would double the search.
                    (Outcome::Unknown, 0) => request.outcome = Outcome::Failed,
                    (Outcome::Failed | Outcome::Cancelled(_), 0)
                    | (Outcome::Unknown | Outcome::Committed, 1) => {}
                    (_, count) => return Err(format!("the stream has a write {count} times: {request}")),
                }
            }
        }

        requests.extend(self.boundaries(contents, now));
        check_strictly_serializable(&requests, SEARCH_MAX).map_err(|anomaly| anomaly.to_string())
    }

    /// As [`Self::check`], after an accepted loss has replaced the stream and done `harm`.
    pub(super) fn check_after_loss(&self, contents: &Contents, now: Duration, harm: &Harm) -> CheckResult {
        let mut requests = self.requests.clone();
        requests.extend(self.boundaries(contents, now));

        let may_commit =
            |request: &&Transaction| matches!(request.outcome, Outcome::Committed | Outcome::Unknown);
        let accesses = Vec::from_iter(requests.iter().filter(may_commit).flat_map(|request| &request.items));
        let read = accesses.iter().filter_map(|access| match access.condition {
            Condition::Is(value) => Some((access.key, value)),
            _ => None,
        });
        let streamed = self.records.iter().filter_map(|record| record.new.as_ref());

        for (key, value) in read.chain(streamed.map(|item| (id_of(item), value_of(item)))) {
            if !accesses.iter().any(|access| access.key == key && access.effect == Effect::Put(value)) {
                return Err(format!("no write accounts for the value {value} of item {key}"));
            }
        }

        let requests = Vec::from_iter(requests.iter().filter_map(|request| harm.unharmed_part(request)));
        check_strictly_serializable(&requests, SEARCH_MAX)
            .map_err(|anomaly| format!("despite {harm:?}, {anomaly}"))
    }

    fn count_records(&self, value: u64) -> usize {
        self.records.iter().filter(|record| record.new.as_ref().map(value_of) == Some(value)).count()
    }

    /// Returns a write of the base before all requests, and a read of `contents` after them.
    fn boundaries(&self, contents: &Contents, now: Duration) -> [Transaction; 2] {
        let at = |time, items| Transaction {
            client: 0,
            invoked: time,
            completed: time,
            items,
            outcome: Outcome::Committed,
        };
        let base = self.base.iter().map(|(key, item)| Access::put(*key, Condition::Any, value_of(item)));
        let last = (0..KEYS).map(|key| Access::check(key, contents.get(&key).map(value_of)));
        [at(Duration::ZERO, base.collect()), at(now, last.collect())]
    }

    /// Checks that each record continues from the previous one of its item, and that they lead to `contents`.
    pub(super) fn check_replay(&self, contents: &Contents) -> CheckResult {
        let mut replica = self.base.clone();
        for record in &self.records {
            let old = replica.remove(&id_of(&record.key));
            if old != record.old || old == record.new {
                return Err(format!("the stream continues {old:?} with {record:?}"));
            }
            replica.extend(record.new.clone().map(|new| (id_of(&new), new)));
        }
        (replica == *contents)
            .then_some(())
            .ok_or_else(|| format!("the stream leads to {replica:?}, not to {contents:?}"))
    }
}

pub(super) fn contents_of(items: Vec<Item>) -> CheckResult<Contents> {
    let contents = Contents::from_iter(items.iter().map(|item| (id_of(item), item.clone())));
    if contents.len() == items.len() {
        Ok(contents)
    } else {
        Err(format!("an item appears twice in {items:?}"))
    }
}

/// Returns the number that identifies the write of an item.
pub(super) fn value_of(item: &Item) -> u64 {
    number_in(item, "value").unwrap_or(u64::MAX)
}

fn id_of(item: &Item) -> usize {
    number_in(item, "id").and_then(|id| id.try_into().ok()).unwrap_or(usize::MAX)
}

fn number_in(item: &Item, name: &str) -> Option<u64> {
    let AttributeValue::Number(number) = item.get(name)? else { return None };
    number.floor_u64()
}
