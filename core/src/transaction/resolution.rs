//! Intent resolution: any node can carry out the decision in a transaction's record.
//!
//! A node applies an intent if its attempt has committed, and discards it if the attempt has no record. But a first
//! attempt is *early*: it begins beside its prepares, so its record may still be on its way. The resolver therefore
//! first writes a fresh tombstone, the *fence*, on which an early begin fails. An early begin also fails after its
//! deadline, which tombstones outlive. Without these rules, a late begin could commit half a transaction.
//!
//! A read that finds an intent reads the record, and returns the value without waiting if that is pending. Reads never
//! fence, since that would abort a running transaction.

use super::{
    TransactionState, markers,
    record::{Expected, Record, State, Transition, Transitioned},
    requests::{self, Stage, without_effect},
};
use crate::{
    caspaxos::{Expectation, Holder, Item, Release, Swap, decode, message},
    dispatch::Shared,
    register::RegisterError,
    request::register::{self, IntentResolver, Operation, Resolving, Target},
};
use futures_util::future::join_all;
use rondel_proto::{Wire, boxed};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a record remembers the token of a finished transaction.
const TOKEN_RETENTION_MS: u64 = 600_000;
/// How long a release is repeated while its key is unavailable.
const RELEASE_WITHIN: Duration = Duration::from_secs(10);

impl IntentResolver for TransactionState {
    fn resolve<'a>(&self, shared: &'a Arc<Shared>, key: &'a Target, holder: Holder) -> Resolving<'a, bool> {
        Box::pin(resolve(shared, key, holder))
    }

    fn decision<'a>(
        &self,
        shared: &'a Arc<Shared>,
        holder: Holder,
        deadline: Instant,
    ) -> Resolving<'a, Option<Release>> {
        Box::pin(decision(shared, holder, deadline))
    }

    fn wound<'a>(&self, shared: &'a Arc<Shared>, holder: Holder, deadline: Instant) -> Resolving<'a, ()> {
        Box::pin(wound(shared, holder, deadline))
    }

    fn read_past<'a>(
        &self,
        shared: &'a Arc<Shared>,
        key: &'a Target,
        item: Item,
        holder: Holder,
    ) -> Resolving<'a, Item> {
        Box::pin(read_past(shared, key, item, holder))
    }
}

/// Applies or discards a key's intent, and returns `false` if its transaction is still pending. The caller must have
/// seen the intent before the call.
#[boxed]
pub(crate) async fn resolve(
    shared: &Arc<Shared>,
    key: &Target,
    holder: Holder,
) -> Result<bool, RegisterError> {
    requests::before_read(shared, Stage::Resolve, &key.at.key).await;
    let Some(decided) = decision(shared, holder, key.deadline).await? else { return Ok(false) };
    release(shared, key, decided).await.map(|()| true)
}

/// Returns how to release the locks of an attempt, or `None` while it is pending.
#[boxed]
pub(crate) async fn decision(
    shared: &Arc<Shared>,
    holder: Holder,
    deadline: Instant,
) -> Result<Option<Release>, RegisterError> {
    let target = Record::target(shared, holder.record, holder.n, deadline)?;
    loop {
        // The begin of an early attempt may still be on its way, so only a fence makes a missing record an abort.
        let found = Record::read(shared, &target).await?;
        if found.is_some() || !holder.is_early() || fence(shared, &target).await? {
            return decision_of(shared, holder, &target, found).await;
        }
    }
}

async fn decision_of(
    shared: &Arc<Shared>,
    Holder { attempt, .. }: Holder,
    target: &Target,
    found: Option<Record>,
) -> Result<Option<Release>, RegisterError> {
    // All attempts share the record's key. A later attempt's commit must not apply the intent of an aborted one.
    let snapshot = match found.filter(|found| found.attempt == attempt).map(|record| record.state) {
        Some(State::Pending) => return Ok(None),
        Some(State::Committed { snapshot, .. }) => markers::order(shared, target, attempt, snapshot).await?,
        // The key has the intent only if an accepted loss has dropped its apply.
        Some(State::Done) => None,
        None => return Ok(Some(Release::Discard(attempt))),
    };
    Ok(Some(Release::Apply { attempt, snapshot }))
}

/// Writes a fresh tombstone if there is no record, and returns whether it has. An old one might soon be collected.
async fn fence(shared: &Arc<Shared>, record: &Target) -> Result<bool, RegisterError> {
    let body = Swap { expected: Expectation::Absent, payload: None }.encode();
    let operation = Operation { message: message::SWAP, body, frees_room: true };

    let reply = requests::send(shared, Stage::Fence, record, operation).await.map_err(without_effect)?;
    Ok(decode::<Option<u64>>(&reply).map_err(|bad| RegisterError::Refused(bad.to_string()))?.is_some())
}

/// Aborts an attempt if it is pending.
#[boxed]
pub(crate) async fn wound(
    shared: &Arc<Shared>,
    holder: Holder,
    deadline: Instant,
) -> Result<(), RegisterError> {
    let target = Record::target(shared, holder.record, holder.n, deadline)?;
    let abort = Transition { from: Expected::Pending(holder.attempt), to: None };

    if let Transitioned::Done = abort.send(shared, Stage::Wound, &target).await? {
        shared.metrics.transactions.wounds.increment(1);
    }
    Ok(())
}

/// Completes a read that has found `item` beside an intent.
#[boxed]
pub(crate) async fn read_past(
    shared: &Arc<Shared>,
    key: &Target,
    item: Item,
    holder: Holder,
) -> Result<Item, RegisterError> {
    requests::before_read(shared, Stage::Resolve, &key.at.key).await;
    let target = Record::target(shared, holder.record, holder.n, key.deadline)?;
    let found = Record::read(shared, &target).await?;

    // A read does not fence, which would abort a transaction that is only beginning.
    if found.is_some() || !holder.is_early() {
        // The value is current only while the holder is pending. After a commit it would show half of a transaction.
        let Some(decided) = decision_of(shared, holder, &target, found).await? else { return Ok(item) };
        release(shared, key, decided).await?;
    }

    // Read again even if the record is missing, since the holder may have committed and finished. If its intent is still
    // there, it had not committed when this read began.
    // A further intent was placed during this read, and the value beside it was current at that moment.
    let mut item = register::read_stored(shared, key).await?.unwrap_or_default();
    item.detach();
    Ok(item)
}

/// Reads the record of an attempt. `None` means that the attempt has not begun, has aborted, or has finished.
pub(super) async fn record_of(
    shared: &Arc<Shared>,
    holder: Holder,
    deadline: Instant,
) -> Result<Option<Record>, RegisterError> {
    let target = Record::target(shared, holder.record, holder.n, deadline)?;
    Ok(Record::read(shared, &target).await?.filter(|record| record.attempt == holder.attempt))
}

/// Applies all intents of a record, if it is committed. It reports a lost majority only if no key has another error.
#[boxed]
pub(super) async fn apply_all(
    shared: &Arc<Shared>,
    target: &Target,
    record: &Record,
) -> Result<(), RegisterError> {
    let State::Committed { keys, snapshot } = &record.state else { return Ok(()) };
    let deadline = shared.env.now() + RELEASE_WITHIN;
    // A lost snapshot register must not pass for a lost key.
    let ordered = markers::order(shared, &target.until(deadline), record.attempt, *snapshot).await;
    let apply = Release::Apply {
        attempt: record.attempt,
        snapshot: ordered.map_err(|_| RegisterError::Unavailable)?,
    };

    let applies = keys.iter().map(|key| async move {
        let lacking =
            || RegisterError::Refused("this node's program lacks a register type of the transaction".into());
        release(shared, &key.target(shared, deadline).ok_or_else(lacking)?, apply).await
    });
    let errors = join_all(applies).await.into_iter().filter_map(Result::err);
    errors.min_by_key(|error| matches!(error, RegisterError::LostMajority { .. })).map_or(Ok(()), Err)
}

/// Ends a committed record whose intents are all applied. After a failure, the sweeper does so.
pub(super) async fn finish(shared: &Arc<Shared>, target: &Target, record: Record) {
    if !matches!(record.state, State::Committed { .. }) {
        return;
    }

    // The record of a token stays, or a repeated request would commit a second time.
    let is_kept = record.fingerprint.is_some();
    let done = Record { state: State::Done, ttl_ms: Some(TOKEN_RETENTION_MS), ..record };
    let transition = Transition { from: Expected::Committed(done.attempt), to: is_kept.then_some(done) };
    _ = transition.send(shared, Stage::End, &target.until(shared.env.now() + RELEASE_WITHIN)).await;
}

pub(super) async fn release(
    shared: &Arc<Shared>,
    key: &Target,
    release: Release,
) -> Result<(), RegisterError> {
    let key = key.until(key.deadline.min(shared.env.now() + RELEASE_WITHIN));
    let operation = Operation::release(release);

    let answered = requests::send_until_answered(shared, Stage::Release, &key, operation).await;
    answered.reply.map(drop).map_err(without_effect)
}
