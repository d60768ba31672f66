//! The first phase of two-phase commit: locks an attempt's keys, and collects their votes.

use super::{Coordinator, crashes::OperationHosts, may_retry};
use crate::{
    caspaxos::{Prepare, READ_BYTES_MAX, Vote, decode, message},
    register::RegisterError,
    request::register::Operation,
    transaction::{
        Cancellation, Participant, TransactionError,
        requests::{self, Stage},
        resolution,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rondel_proto::{Wire, boxed};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

/// Bounds the memory of a transaction whose stored values turn out to be too large.
const PREPARES_AT_ONCE: usize = 8;
/// A value that exceeds its operation by more than this is charged to the attempt before it is locked.
const UNCHARGED_BYTES: u64 = 64 << 10;

/// What the prepares of an attempt share.
#[derive(Default)]
struct Progress {
    has_failed: AtomicBool,
    charged_bytes: AtomicU64,
}

impl Coordinator {
    /// Locks all keys, and returns the operations' replies.
    #[boxed]
    pub(super) async fn prepare_all(
        &mut self,
        hosts: OperationHosts,
    ) -> Result<Vec<Bytes>, TransactionError> {
        let mut replies = Vec::new();
        let mut causes = BTreeMap::new();
        let mut errors: Vec<TransactionError> = Vec::new();

        let votes = self.collect_votes().await;
        let unanswered: Vec<usize> =
            (0..votes.len()).filter(|index| matches!(votes[*index], Err(RegisterError::Unknown))).collect();
        self.suspects_crash = !unanswered.is_empty() && self.has_host_died(hosts, &unanswered).await;

        for (index, vote) in votes.into_iter().enumerate() {
            if matches!(vote, Ok(Vote::Prepared(_)) | Err(RegisterError::Unknown)) {
                self.locked.push(self.participants[index].target.clone());
            }
            match vote {
                Ok(Vote::Prepared(reply)) => replies.push(reply.into()),
                Ok(Vote::Cancelled(reply)) => _ = causes.insert(index, Ok(reply.into())),
                Err(RegisterError::Refused(why)) => _ = causes.insert(index, Err(why)),
                Ok(Vote::Locked(holder)) if holder.attempt.request == self.holder.attempt.request => {
                    errors.push(RegisterError::Unavailable.into());
                }
                Ok(Vote::Locked(_)) => errors.push(TransactionError::Conflict),
                Ok(Vote::Exceeds(total)) => {
                    let bytes = usize::try_from(total).unwrap_or(usize::MAX);
                    errors.push(TransactionError::TooLarge { bytes, max: READ_BYTES_MAX });
                }
                Err(error) => errors.push(error.into()),
            }
        }

        if !causes.is_empty() {
            return Err(self.confirm(Cancellation { causes }).await);
        }
        errors.into_iter().min_by_key(may_retry).map_or(Ok(replies), Err)
    }

    /// Returns the votes of the keys in order. After a vote against the attempt, it asks no further key.
    async fn collect_votes(&self) -> Vec<Result<Vote, RegisterError>> {
        let progress = &Progress::default();
        let indexes = (0..self.participants.len()).take_while(|_| !progress.has_failed.load(Relaxed));

        let votes = stream::iter(indexes).map(|index| async move {
            let vote = self.prepare(&self.participants[index], progress).await;
            progress.has_failed.fetch_or(!matches!(vote, Ok(Vote::Prepared(_))), Relaxed);
            vote
        });
        votes.buffered(PREPARES_AT_ONCE).boxed().collect().await
    }

    /// Locks one key. [`Vote::Exceeds`] has the total of the attempt's charged values.
    #[boxed]
    async fn prepare(&self, participant: &Participant, progress: &Progress) -> Result<Vote, RegisterError> {
        let uncharged = participant.operation.body.len() as u64 + UNCHARGED_BYTES;
        let mut charged = 0;

        loop {
            let bytes = match self.lock(participant, uncharged.max(charged), progress).await? {
                Vote::Exceeds(bytes) => bytes,
                vote => return Ok(vote),
            };

            let growth = bytes.saturating_sub(charged);
            let total = progress.charged_bytes.fetch_add(growth, Relaxed).saturating_add(growth);
            if total > READ_BYTES_MAX as u64 {
                return Ok(Vote::Exceeds(total));
            }
            charged = bytes;
        }
    }

    /// Locks a value of up to `bytes_max`. It waits for a younger holder, until the attempt has failed on another key.
    async fn lock(
        &self,
        participant: &Participant,
        bytes_max: u64,
        progress: &Progress,
    ) -> Result<Vote, RegisterError> {
        let Participant { target, operation } = participant;
        let prepare = Prepare {
            holder: self.holder,
            bytes_max,
            message: operation.message,
            body: operation.body.to_vec(),
        };
        let prepare = Operation { message: message::PREPARE, body: prepare.encode(), ..*operation };
        let must_stop = || progress.has_failed.load(Relaxed) || self.shared.env.now() >= self.give_up_at;
        let mut blocker = None;

        loop {
            let sent =
                requests::send(&self.shared, Stage::Prepare, &self.for_step(target), prepare.clone()).await;
            let reply = match sent {
                Err(RegisterError::Unavailable) if must_stop() => {
                    return blocker.map(Vote::Locked).ok_or(RegisterError::Unavailable);
                }
                // An unknown outcome ends the attempt. If the prepare were resent, a late copy could apply it twice.
                reply => reply?,
            };
            let holder = match decode(&reply).map_err(|_| RegisterError::Unknown)? {
                Vote::Locked(holder) if !must_stop() => *blocker.insert(holder),
                vote => return Ok(vote),
            };

            // Only an older transaction waits for a younger one (wait-die), which rules out deadlock.
            let waits = self.holder.rank() < holder.rank();
            let is_resolved = resolution::resolve(&self.shared, &self.for_step(target), holder).await;
            if must_stop() || !is_resolved? && !waits {
                return Ok(Vote::Locked(holder));
            }
        }
    }
}
