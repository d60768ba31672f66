//! The first phase of two-phase commit: locks an attempt's keys, and collects their votes.

use super::{Coordinator, crashes::OperationHosts, may_retry};
use crate::{
    caspaxos::{Prepare, READ_BYTES_MAX, Vote, decode, message},
    register::RegisterError,
    request::register::{LOCK_WAIT, Operation},
    transaction::{
        Cancellation, Participant, TransactionError, UnavailablePart,
        requests::{self, LAST_TRY, RETRY_PAUSE, Stage},
        resolution,
    },
};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rondel_proto::{Wire, boxed};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Instant,
};

/// A value that exceeds its operation by more than this is charged to the attempt before it is locked.
const UNCHARGED_BYTES: u64 = 64 << 10;

/// What the prepares of an attempt share.
pub(super) struct PrepareProgress {
    has_failed: AtomicBool,
    charged_bytes: AtomicU64,
    give_up_at: Mutex<Instant>,
}

type Votes = Vec<Result<Vote, RegisterError>>;

impl PrepareProgress {
    pub(super) fn new(give_up_at: Instant) -> Self {
        Self {
            has_failed: AtomicBool::default(),
            charged_bytes: AtomicU64::default(),
            give_up_at: Mutex::new(give_up_at),
        }
    }

    /// Stops the attempt from asking for further locks.
    pub(super) fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    pub(super) fn give_up_at(&self) -> Instant {
        *self.give_up_at.lock()
    }

    /// Restarts the wait for locks, since a key has passed to another holder.
    fn advance(&self, now: Instant) {
        *self.give_up_at.lock() = now + LOCK_WAIT;
    }
}

impl Coordinator {
    /// Notes which keys an abort must release, and whether another attempt may follow.
    pub(super) async fn note_locks(&mut self, votes: &Votes, hosts: OperationHosts) {
        let unanswered: Vec<usize> =
            (0..votes.len()).filter(|index| matches!(votes[*index], Err(RegisterError::Unknown))).collect();
        self.suspects_crash = !unanswered.is_empty() && self.has_host_died(hosts, &unanswered).await;

        for (participant, vote) in self.participants.iter().zip(votes) {
            if matches!(vote, Ok(Vote::Prepared(_)) | Err(RegisterError::Unknown)) {
                self.locked.push(participant.target.clone());
            }
        }
    }

    /// Returns the operations' replies if all keys are locked.
    #[boxed]
    pub(super) async fn tally(&mut self, votes: Votes) -> Result<Vec<Bytes>, TransactionError> {
        let mut replies = Vec::new();
        let mut causes = BTreeMap::new();
        let mut errors: Vec<TransactionError> = Vec::new();

        for (index, vote) in votes.into_iter().enumerate() {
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
                Err(error) => {
                    self.failed_part = UnavailablePart::Key { index };
                    errors.push(error.into());
                }
            }
        }

        // Beyond the size limit, not all conditions have been evaluated.
        let is_too_large = errors.iter().any(|error| matches!(error, TransactionError::TooLarge { .. }));
        if !causes.is_empty() && !is_too_large {
            return Err(self.confirm(Cancellation { causes }).await);
        }
        errors.into_iter().min_by_key(may_retry).map_or(Ok(replies), Err)
    }

    /// Prepares all keys at once, and returns their votes in order.
    #[boxed]
    pub(super) async fn collect_votes(&self, progress: &PrepareProgress) -> Votes {
        let has_failed = progress.has_failed.load(Relaxed);
        let votes = (0..self.participants.len()).map(|index| async move {
            if has_failed {
                return Err(RegisterError::Unavailable);
            }
            let vote = self.prepare(&self.participants[index], progress).await;
            progress.has_failed.fetch_or(!matches!(vote, Ok(Vote::Prepared(_))), Relaxed);
            vote
        });
        join_all(votes).await
    }

    /// Locks one key. [`Vote::Exceeds`] has the total of the attempt's charged values.
    #[boxed]
    async fn prepare(
        &self,
        participant: &Participant,
        progress: &PrepareProgress,
    ) -> Result<Vote, RegisterError> {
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

    /// Locks a value of up to `bytes_max`. It waits in the key's queue, until the attempt has failed.
    async fn lock(
        &self,
        participant: &Participant,
        bytes_max: u64,
        progress: &PrepareProgress,
    ) -> Result<Vote, RegisterError> {
        let Participant { target, operation } = participant;
        let prepare = Prepare {
            holder: self.holder,
            bytes_max,
            message: operation.message,
            body: operation.body.to_vec(),
        };
        let prepare = Operation { message: message::PREPARE, body: prepare.encode(), ..*operation };
        let must_stop = || {
            let now = self.shared.env.now();
            progress.has_failed.load(Relaxed)
                || now >= progress.give_up_at()
                || now + LAST_TRY >= self.deadline
        };
        let mut blocker = None;

        loop {
            let sent_at = self.shared.env.now();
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
                Vote::Locked(holder) if !must_stop() => holder,
                vote => return Ok(vote),
            };

            let has_advanced =
                blocker.replace(holder).is_some_and(|earlier| earlier.attempt != holder.attempt);
            if self.is_upgraded {
                // The key's coordinator wounds younger holders, and resolves the locks of dead ones.
                if has_advanced {
                    progress.advance(self.shared.env.now());
                }
                // A coordinator that has not learnt of the upgrade replies at once.
                self.shared.env.sleep_until(sent_at + RETRY_PAUSE).await;
                continue;
            }

            // In the released protocol only an older transaction waits for a younger one (wait-die), which rules out deadlock.
            let waits = self.holder.rank() < holder.rank();
            let is_resolved = resolution::resolve(&self.shared, &self.for_step(target), holder).await;
            if must_stop() || !is_resolved? && !waits {
                return Ok(Vote::Locked(holder));
            }
        }
    }
}
