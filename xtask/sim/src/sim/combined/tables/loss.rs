//! Which items an accepted loss may have taken back, and the part of the history that it can't have affected.

use super::{TableClient, history::KEYS, requests::key_item};
use crate::sim::combined::{
    loss::Loss,
    site::{CheckResult, failed},
};
use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};
use xtask_history::transactions::{Effect, Outcome, Transaction};

/// The service of the items' registers.
const ITEMS: &str = "ddb-items";
const FOREVER: RangeInclusive<Duration> = Duration::ZERO..=Duration::MAX;

/// For each harmed item, the period in which the requests for it are excused.
#[derive(Debug, Default)]
pub(super) struct Harm(BTreeMap<usize, RangeInclusive<Duration>>);

impl TableClient<'_> {
    /// Returns the harm that a loss has done in this episode.
    pub(super) async fn harm(self) -> CheckResult<Harm> {
        let mut harm = Harm::default();
        let Some(loss) = self.site.ledger().loss.clone() else { return Ok(harm) };

        // A table that was lost and created again has other row keys, so all its items count as harmed.
        let table = self.require(async |_, table| Ok(table)).await?;
        for key in 0..KEYS {
            let row = table.item_key(&key_item(key)).map_err(failed("encoding a key"))?;
            let is_spared = loss.spared.contains(ITEMS, &row);
            let period = excused_period(key, is_spared, &loss, &self.site.table.lock().requests);
            harm.0.extend(period.map(|period| (key, period)));
        }

        self.site.run.control.note(&format!("the table has {harm:?}"));
        Ok(harm)
    }
}

impl Harm {
    /// Returns a request without its excused items, unless it has no others.
    pub(super) fn unharmed_part(&self, request: &Transaction) -> Option<Transaction> {
        let is_excused = |key| {
            self.0.get(&key).is_some_and(|period| {
                request.invoked <= *period.end() && *period.start() <= request.completed
            })
        };
        let kept =
            Vec::from_iter((0..request.items.len()).filter(|index| !is_excused(request.items[*index].key)));

        let outcome = match &request.outcome {
            Outcome::Cancelled(failed) => {
                Outcome::Cancelled((0..kept.len()).filter(|index| failed.contains(&kept[*index])).collect())
            }
            outcome => outcome.clone(),
        };
        let items = kept.iter().map(|index| request.items[*index]).collect();
        (!kept.is_empty()).then_some(Transaction { items, outcome, ..*request })
    }
}

/// Returns when an item may have had an older state than its `requests` imply.
fn excused_period(
    key: usize,
    is_spared: bool,
    loss: &Loss,
    requests: &[Transaction],
) -> Option<RangeInclusive<Duration>> {
    let effect = |request: &Transaction| {
        request.items.iter().find(|it| it.key == key).map_or(Effect::Keep, |it| it.effect)
    };
    let writes = requests.iter().filter(|request| effect(request) != Effect::Keep);
    let writes =
        Vec::from_iter(writes.filter(|it| matches!(it.outcome, Outcome::Committed | Outcome::Unknown)));
    let mut earlier = writes.iter().filter(|write| write.invoked <= loss.at);

    // The record of a transaction may be lost before its intents are resolved.
    if earlier.clone().any(|write| write.items.len() > 1) {
        return Some(FOREVER);
    }
    if is_spared || loss.leaves_replica && earlier.next().is_none() {
        return None;
    }

    // A salvage replays no delete, and skips an item that was written after the loss.
    let is_salvageable = |write: &&Transaction| {
        write.completed < loss.at && write.outcome == Outcome::Committed && effect(write) != Effect::Delete
    };
    match loss.salvaged_at {
        Some(salvaged_at) if writes.iter().all(is_salvageable) => Some(loss.at..=salvaged_at),
        _ => Some(FOREVER),
    }
}
