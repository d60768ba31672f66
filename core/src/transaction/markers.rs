//! Markers: registers all over the ring that announce a snapshot, so that commits do not depend on the snapshot register.
//!
//! A committed record does not say whether its transaction is later than a snapshot. The node that applies an intent reads
//! any one marker to learn the order. The read must begin after the attempt has its record and all its locks.
//!
//! If the marker is empty, the transaction is earlier, and if it is active, later. If it is opening, the node reads the
//! snapshot register, and stores the result in the record unless another node has.
//!
//! The coordinator reads the marker beside its commit. Reading it beside the prepares would take as long, but a
//! snapshot would then have to find attempts without locks, which needs an index of pending records, and records of
//! aborts.

use super::{
    record::{self, OrderCommit, Record, UNORDERED},
    requests::{self, RETRY_PAUSE, Stage, TRY_TIMEOUT, is_transient, without_effect},
    snapshot,
};
use crate::{
    caspaxos::{AttemptId, decode},
    dispatch::Shared,
    register::RegisterError,
    request::register::Target,
    topology::Topology,
};
use rondel_proto::boxed;
use std::{sync::Arc, time::Instant};

/// The number of markers in a generation.
const COUNT: u8 = 16;

/// What a marker says about a transaction that holds all its locks.
#[derive(Clone, Copy)]
pub(super) enum MarkerState {
    /// The transaction is later than this snapshot, or than none. If an earlier read said otherwise, the snapshot has
    /// applied all of the transaction since.
    Settled(Option<AttemptId>),
    /// A snapshot is beginning, and the snapshot register decides.
    Opening,
}

/// Returns the keys of a generation's markers among the records.
pub(super) fn keys(n: u8) -> impl Iterator<Item = u128> + Clone {
    (0..COUNT).map(move |index| u16::from_be_bytes([n, index]).into())
}

/// Returns a marker's record for the active snapshot `id`. Both ids have the same request, so it adds only the number.
pub(super) fn active(opening: Record, id: AttemptId) -> Record {
    Record { fingerprint: Some(id.number.into()), ..opening }
}

/// Returns the markers that have a majority, from a random one on.
pub(super) fn available<'a>(shared: &'a Shared, topology: &'a Topology) -> impl Iterator<Item = Target> + 'a {
    let n = topology.transactions().unwrap_or_default().record_n();
    let first = usize::try_from(shared.random_below(COUNT.into())).unwrap_or_default();

    let keys = keys(n).cycle().skip(first).take(COUNT.into());
    keys.filter_map(move |key| Record::target(shared, key, n, shared.env.now() + TRY_TIMEOUT).ok())
        .filter(|marker| marker.has_majority(shared, topology))
}

/// Reads one marker. After a failure, another call probably reads another.
#[boxed]
pub(super) async fn read(shared: &Arc<Shared>, deadline: Instant) -> Result<MarkerState, RegisterError> {
    let topology = shared.topology().filter(|topology| topology.transactions().is_some());
    let marker = topology
        .and_then(|topology| available(shared, &topology).next())
        .ok_or(RegisterError::Unavailable)?;

    let found = Record::read(shared, &marker.until(marker.deadline.min(deadline))).await;
    let Some(found) = found.map_err(|_| RegisterError::Unavailable)? else {
        return Ok(MarkerState::Settled(None));
    };
    Ok(match found.fingerprint.and_then(|number| u32::try_from(number).ok()) {
        Some(number) => MarkerState::Settled(Some(AttemptId { number, ..found.attempt })),
        None => MarkerState::Opening,
    })
}

/// Returns the snapshot that a committed attempt is later than. `stored` is the one in its record.
#[boxed]
pub(super) async fn order(
    shared: &Arc<Shared>,
    record: &Target,
    attempt: AttemptId,
    stored: Option<AttemptId>,
) -> Result<Option<AttemptId>, RegisterError> {
    if stored != UNORDERED {
        return Ok(stored);
    }
    loop {
        match try_order(shared, record, attempt).await {
            Err(error) if is_transient(&error) && shared.env.now() + RETRY_PAUSE < record.deadline => {
                shared.env.sleep(RETRY_PAUSE).await
            }
            outcome => return outcome.map_err(without_effect),
        }
    }
}

async fn try_order(
    shared: &Arc<Shared>,
    record: &Target,
    attempt: AttemptId,
) -> Result<Option<AttemptId>, RegisterError> {
    if let MarkerState::Settled(snapshot) = read(shared, record.deadline).await? {
        return Ok(snapshot);
    }

    // Two nodes can read the register before and after the snapshot takes it, so the record decides between them.
    let snapshot = snapshot::current(shared, record.deadline).await?;
    let operation = record::operation(&OrderCommit { attempt, snapshot });
    let answered = requests::send_until_answered(shared, Stage::Order, record, operation).await;
    decode(&answered.reply?).map_err(|_| RegisterError::Unknown)
}
