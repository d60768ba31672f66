//! The start of an attempt: where its record is, and whether another request has the same idempotency token.

use super::{CommittedRecord, Coordinator};
use crate::{
    consensus::TransactionSettings,
    register::RegisterError,
    request::{
        DEADLINE_DEFAULT,
        register::{OwnRounds, Target},
    },
    transaction::{
        TransactionError,
        record::{self, EarlyBegin, Expected, Record, State, Transition, Transitioned},
        requests::{self, Stage},
    },
};
use rondel_proto::boxed;

/// How many random keys an attempt tries, to find a record with a majority.
const DRAWS_MAX: usize = 32;

impl Coordinator {
    /// Chooses the record of the next attempt. Only an idempotency token fixes its place.
    pub(super) fn place_record(&mut self, runs_rounds: bool) -> Result<(), RegisterError> {
        let shared = &self.shared;
        let topology = shared.topology().ok_or(RegisterError::Unavailable)?;
        let settings = topology.transactions().ok_or(RegisterError::Unavailable)?;
        self.is_upgraded = settings.is_upgraded();
        self.holder.n = settings.record_n();

        for _ in 0..DRAWS_MAX {
            let name = self.token.map_or_else(|| shared.env.random_u128(), |token| token.record);
            self.holder.record = settings.record_key(name, self.holder.n);
            self.record = Record::target(shared, self.holder.record, self.holder.n, self.deadline)?;
            if self.token.is_some() || self.record.has_majority(shared, &topology) {
                break;
            }
        }
        self.record.own_rounds = runs_rounds.then(OwnRounds::default);
        Ok(())
    }

    /// Creates the pending record. Returns the record of an earlier commit.
    #[boxed]
    pub(super) async fn begin(&self) -> Result<Option<CommittedRecord>, TransactionError> {
        let env = &self.shared.env;
        let operation = match self.holder.is_early() {
            true => record::operation(&EarlyBegin { record: self.pending() }),
            false => record::operation(&Transition {
                from: Expected::Vacant(self.holder.attempt),
                to: Some(self.pending()),
            }),
        };

        let sent_ms = env.unix_ms();
        let reply = requests::send(&self.shared, Stage::Begin, &self.for_step(&self.record), operation).await;
        // A fence may have been collected during a long pause. The monotonic clock misses the suspension of a machine.
        let is_overdue = env.now() >= self.deadline
            || env.unix_ms().abs_diff(sent_ms) / 1_000 > DEADLINE_DEFAULT.as_secs();

        match Transitioned::parse(reply)? {
            Transitioned::Done if is_overdue => Err(RegisterError::Unavailable.into()),
            Transitioned::Done => self.check_other_generation().await,
            Transitioned::Found(None) => Err(TransactionError::Conflict),
            Transitioned::Found(Some(found)) => self.follow(self.record.clone(), found).map(Some),
        }
    }

    /// Looks for the token's record in the other generation. Each request reads after its own begin, so of two requests in
    /// different generations, at least one finds the other.
    async fn check_other_generation(&self) -> Result<Option<CommittedRecord>, TransactionError> {
        let Some(token) = self.token else { return Ok(None) };
        let deadline = self.for_step(&self.record).deadline;

        // Other members act on what this node has on disk, which may be ahead of its topology.
        let stored = self.shared.env.timeout_at(deadline, self.cluster.transaction_settings()).await;
        let is_current = |settings: &TransactionSettings| settings.record_n() == self.holder.n;
        let settings = stored.ok().flatten().filter(is_current).ok_or(RegisterError::Unavailable)?;
        let Some(n) = settings.other_n() else { return Ok(None) };

        let other = Record::target(&self.shared, settings.record_key(token.record, n), n, deadline)?;
        let found = Record::read(&self.shared, &other).await?;
        let of_another = found.filter(|found| found.attempt.request != self.holder.attempt.request);
        of_another.map(|found| self.follow(other, found)).transpose()
    }

    /// Interprets the record of another request with the same token.
    fn follow(&self, target: Target, record: Record) -> Result<CommittedRecord, TransactionError> {
        match record.state {
            _ if record.fingerprint != self.pending().fingerprint => Err(TransactionError::TokenMismatch),
            State::Pending => Err(TransactionError::InProgress),
            State::Committed { .. } | State::Done => Ok(CommittedRecord { target, record, replies: None }),
        }
    }
}
