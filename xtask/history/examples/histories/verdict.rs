//! Checks the file that `xtask/netns/histories/history.py` writes, which has one key's history in each line.

use anyhow::{Context, ensure};
use serde::Deserialize;
use std::{fs, path::Path, time::Duration};
use xtask_history::calls::{self, Action, Call, Consistency, Stored};

#[derive(Deserialize)]
struct KeyRecord {
    store: String,
    key: String,
    is_linearizable: bool,
    calls: Vec<CallRecord>,
}

#[derive(Deserialize)]
struct CallRecord {
    client: String,
    invoked_s: f64,
    completed_s: f64,
    action: ActionRecord,
    error: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(tag = "name", rename_all = "snake_case")]
enum ActionRecord {
    Put { value: u64 },
    Delete,
    Touch { number: u64, was_found: bool },
    Get { value: Option<u64>, touch: Option<u64> },
    Add { place: u32, sum: Option<u64> },
    GetSum { sum: u64 },
}

/// Prints each rejected history, and fails if there is one.
pub(crate) fn run(file: &Path) -> anyhow::Result<()> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let keys = text.lines().map(serde_json::from_str).collect::<Result<Vec<KeyRecord>, _>>()?;
    ensure!(!keys.is_empty(), "{} has no history", file.display());

    let mut rejected = 0;
    for record in &keys {
        let history: Vec<Call> = record.calls.iter().map(Call::from).collect();
        let consistency =
            if record.is_linearizable { Consistency::Linearizable } else { Consistency::OverlappingQuorums };
        let Err(violation) = calls::check(&history, consistency) else { continue };

        rejected += 1;
        println!("{} {}: {violation}", record.store, record.key);
        for (call, CallRecord { error, .. }) in history.iter().zip(&record.calls) {
            println!("    {call}{}", error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default());
        }
    }

    ensure!(rejected == 0, "the histories of {rejected} of {} keys were rejected", keys.len());
    Ok(())
}

impl From<&CallRecord> for Call {
    fn from(record: &CallRecord) -> Self {
        let action = match record.action {
            ActionRecord::Put { value } => Action::Put(value),
            ActionRecord::Delete => Action::Delete,
            ActionRecord::Touch { number, was_found } => Action::Touch { number, was_found },
            ActionRecord::Get { value, touch } => Action::Get(value.map(|value| Stored { value, touch })),
            ActionRecord::Add { place, sum } => Action::Add { place, sum },
            ActionRecord::GetSum { sum } => Action::GetSum(sum),
        };
        Self {
            client: record.client.clone(),
            invoked: Duration::from_secs_f64(record.invoked_s),
            completed: Duration::from_secs_f64(record.completed_s),
            action,
            is_acknowledged: record.error.is_none(),
        }
    }
}
