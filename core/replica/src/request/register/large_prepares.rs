//! Bounds the memory and traffic of prepares on large values. A transaction prepares all its keys at once, before it knows
//! their sizes, and Paxos phase 1 fetches each value from every owner.

use crate::{
    caspaxos::{Item, Prepare, Vote, message},
    dispatch::{QueuedOperation, Shared},
    store::{
        RowKey,
        row::{Body, Row},
    },
};
use rondel_proto::{Msg, Wire};
use std::time::Instant;
use tokio::sync::{Semaphore, SemaphorePermit};

pub(super) const LARGE_BYTES: usize = 64 << 10;
const AT_ONCE: usize = 8;
/// A decoded value can take a hundred times its size.
const EVALUATIONS_AT_ONCE: usize = 2;

/// A node's permits for reading rows of unknown size, for rounds on large ones, and for their built-in operations.
pub(crate) struct LargePrepares {
    reads: Semaphore,
    rounds: Semaphore,
    pub(super) evaluations: Semaphore,
}

impl Default for LargePrepares {
    fn default() -> Self {
        Self {
            reads: Semaphore::new(AT_ONCE),
            rounds: Semaphore::new(AT_ONCE),
            evaluations: Semaphore::new(EVALUATIONS_AT_ONCE),
        }
    }
}

/// Waits for a permit if the round only prepares, and the value is large. While none is free, it answers the prepares
/// whose transactions have not budgeted for the value, from this node's own replica.
pub(super) async fn admit<'a>(
    shared: &'a Shared,
    service: usize,
    at: &RowKey,
    round: &mut Vec<QueuedOperation>,
) -> Option<SemaphorePermit<'a>> {
    if round.iter().any(|queued| queued.operation.message != message::PREPARE) {
        return None;
    }
    let deadline = round.first()?.deadline;
    let bytes = large_value_bytes(shared, service, at, deadline).await?;

    let rounds = &shared.registers.large_prepares.rounds;
    if let Ok(permit) = rounds.try_acquire() {
        return Some(permit);
    }

    let exceeds = |queued: &mut QueuedOperation| {
        Msg::<Prepare>::from_bytes(queued.operation.body.clone())
            .is_ok_and(|prepare| prepare.bytes_max.to_native() < bytes)
    };
    for queued in round.extract_if(.., exceeds) {
        queued.reply.send(Ok(Vote::Exceeds(bytes).encode()));
    }
    if round.is_empty() { None } else { rounds.acquire().await.ok() }
}

async fn large_value_bytes(shared: &Shared, service: usize, at: &RowKey, deadline: Instant) -> Option<u64> {
    let read = async {
        let _permit = shared.registers.large_prepares.reads.acquire().await.ok()?;
        shared.durable.read(vec![at.clone()]).await.ok()?.pop()?
    };
    let row = match shared.durable.look(at) {
        Some(row) => row?,
        // The other owners can serve the round if this node's disk hangs.
        None => shared
            .env
            .timeout(deadline.saturating_duration_since(shared.env.now()) / 2, read)
            .await
            .ok()??,
    };
    if row.len() <= LARGE_BYTES {
        return None;
    }

    let Ok(Row { body: Body::Item(item), .. }) = shared.master.services[service].row(at, &row, false) else {
        return None;
    };
    Item::read_value(&Msg::from_bytes(item).ok()?, |_, value| value.len() as u64)
}
