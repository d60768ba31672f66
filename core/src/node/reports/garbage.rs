//! Whether any member still stores tombstones or expired items under a key prefix.

use crate::{
    node::{Node, Operator},
    reply::{Failure, FailureCode},
    store::StoreError,
    vnode::entries::{DueRow, behind, due_until},
};
use rondel_proto::{id::Position, message};
use std::time::Duration;

/// One request covers `1 / PARTS` of the ring.
const PARTS: u8 = 64;
const PART_DEADLINE: Duration = Duration::from_secs(30);
const ENTRIES_AT_ONCE: usize = 4_096;

/// Asks a member whether it has garbage under a key prefix of these services, in one part of the ring.
#[message(id = 170, reply = bool, crate = rondel_proto, released = none)]
pub(crate) struct AskGarbage {
    services: Vec<String>,
    prefix: Vec<u8>,
    part: u8,
}

/// A member has not told whether it has garbage. It may be down, or run an earlier release.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{member} does not tell whether it has tombstones, and may need an upgrade: {failure}")]
pub struct GarbageSearchError {
    member: String,
    failure: Failure,
}

impl Operator<'_> {
    /// Returns whether any member has an item of these services that awaits garbage collection, and whose key starts with
    /// `prefix`. It reads the index entries of garbage collection, and no item.
    ///
    /// # Errors
    /// [`GarbageSearchError`].
    pub async fn has_garbage(self, services: &[&str], prefix: &[u8]) -> Result<bool, GarbageSearchError> {
        let members = self.0.members.borrow().members.clone();
        let services: Vec<String> = services.iter().map(|name| (*name).to_owned()).collect();

        for part in 0..PARTS {
            let ask = AskGarbage { services: services.clone(), prefix: prefix.to_vec(), part };
            for member in &members {
                let answer = match member.node == self.0.shared.me {
                    true => self.0.find_garbage(&ask).await,
                    false => self.0.ask_within(member.node, &ask, PART_DEADLINE).await,
                };
                if answer.map_err(|failure| GarbageSearchError { member: member.name.clone(), failure })? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

impl Node {
    pub(crate) async fn find_garbage(&self, ask: &AskGarbage) -> Result<bool, Failure> {
        let width = u64::MAX / u64::from(PARTS);
        let first = u64::from(ask.part % PARTS) * (width + 1);
        let indexed = &self.shared.maintenance.indexed;

        for (service, of) in self.shared.master.services.iter().enumerate() {
            if of.entries.is_none() || !ask.services.iter().any(|name| name == of.name) {
                continue;
            }
            for shard in indexed.shards_of(service, Position(first), Position(first + width)) {
                let found = self.has_garbage_in(service, shard, &ask.prefix).await;
                // An index that is still being built proves nothing.
                if found.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?
                    || !indexed.has(service, shard)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn has_garbage_in(&self, service: usize, shard: usize, prefix: &[u8]) -> Result<bool, StoreError> {
        let of = &self.shared.master.services[service];
        let (first, _) = self.shared.maintenance.indexed.shards(service).range(shard);
        let (mut after, end) = due_until(u64::MAX);
        loop {
            let query = behind(of.code, (first, after), ENTRIES_AT_ONCE);
            let slice = self.shared.store(of.storage).live_entries(query, end.clone(), 0).await?;
            let entries = slice.rows.iter().take_while(|(at, _)| at.key < end);
            if entries
                .filter_map(|(at, value)| DueRow::read(&at.key, value))
                .any(|due| due.key.starts_with(prefix))
            {
                return Ok(true);
            }

            let Some((last, _)) = slice.rows.last().filter(|(at, _)| !slice.end && at.key < end) else {
                return Ok(false);
            };
            after = last.key.clone();
        }
    }
}
