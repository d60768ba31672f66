//! Turns: code that reads a contended key, and then commits on the condition that it is unchanged, goes one at a time.

use super::{
    Transaction, TransactionError,
    requests::{self, Stage, TRY_TIMEOUT, without_effect},
    resolution,
};
use crate::{
    Cluster,
    caspaxos::{AttemptId, Holder, Prepare, Release, Vote, decode, message},
    register::{Register, RegisterError, Registers},
    request::{
        DEADLINE_DEFAULT,
        register::{Operation, Target},
    },
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{Wire, boxed};
use std::time::{Duration, Instant};

/// A turn covers at most this many keys, since it takes them one after another.
const KEYS_MAX: usize = 8;
const HOLD_MIN: Duration = Duration::from_secs(1);
/// Well below the time for which other transactions wait.
const HOLD_MAX: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A place in the order of transactions. Keep it for all retries of the same work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TurnTicket {
    issued_ms: u64,
    id: u64,
}

/// A request for a turn at some keys: see [`Cluster::turn`].
#[derive(Debug)]
#[must_use = "a turn does nothing until it is taken"]
pub struct Turn {
    keys: Transaction,
    ticket: TurnTicket,
}

impl Cluster {
    /// Returns a ticket that is behind all earlier tickets and transactions.
    #[must_use]
    pub fn turn_ticket(&self) -> TurnTicket {
        TurnTicket { issued_ms: self.env().unix_ms(), id: self.shared().random_below(u64::MAX) }
    }

    /// Starts to describe a turn. After a conflict, take one at the changed keys, read them, and commit
    /// [in the turn](Transaction::in_turn). Younger transactions do not write these keys meanwhile.
    ///
    /// A turn is only advice, so the commit still needs its conditions.
    pub fn turn(&self, ticket: TurnTicket) -> Turn {
        Turn { keys: self.transaction(), ticket }
    }
}

impl TurnTicket {
    /// Encodes the ticket for a client. It is valid on every node.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.issued_ms) << u64::BITS | u128::from(self.id)).to_be_bytes()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (issued_ms, id) = bytes.split_first_chunk()?;
        Some(Self { issued_ms: u64::from_be_bytes(*issued_ms), id: u64::from_be_bytes(id.try_into().ok()?) })
    }

    /// Gives a new holder the ticket's id and age. No ticket counts as older than the longest request.
    pub(super) fn stamp(self, holder: &mut Holder) {
        let age_max_ms = DEADLINE_DEFAULT.as_secs() * 1_000;
        holder.started_ms = self.issued_ms.max(holder.started_ms.saturating_sub(age_max_ms));
        holder.attempt.request = u128::from(self.id) << u64::BITS | holder.attempt.request >> u64::BITS;
    }
}

impl Turn {
    /// Sets how long to wait for the turn. Default and maximum: 60 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { keys: self.keys.timeout(timeout), ..self }
    }

    /// Adds a key. Of more than eight, the turn covers only some.
    pub fn key<R: Register>(&mut self, registers: &Registers<R>, key: impl AsRef<[u8]>) {
        let operation = Operation { message: message::TURN, body: Bytes::new(), frees_room: true };
        self.keys.add::<R, ()>(registers, key.as_ref(), operation);
    }

    /// Waits for the turn. It lasts until the commit, until [`end`](Self::end), or for `hold`, which counts as 1 to 5 s.
    ///
    /// # Errors
    /// [`TransactionError::Conflict`] after the timeout: the ticket keeps its place for another call. After any other error,
    /// go on without a turn.
    #[boxed]
    pub async fn take(&self, hold: Duration) -> Result<(), TransactionError> {
        self.keys.validate()?;
        let hold_ms = u16::try_from(hold.clamp(HOLD_MIN, HOLD_MAX).as_millis()).unwrap_or(u16::MAX);
        let prepare = Prepare {
            holder: self.holder()?,
            bytes_max: u64::MAX,
            message: message::TURN,
            body: hold_ms.encode().into(),
        };
        let operation = Operation { message: message::PREPARE, body: prepare.encode(), frees_room: true };

        for key in self.targets(self.keys.deadline()) {
            self.take_at(&key, &operation).await?;
        }
        Ok(())
    }

    /// Ends the turn without a commit. After a failure, it expires.
    #[boxed]
    pub async fn end(&self) {
        let shared = self.keys.cluster.shared();
        let Ok(holder) = self.holder() else { return };

        let keys = self.targets(shared.env.now() + TRY_TIMEOUT);
        let ends: Vec<_> = keys
            .iter()
            .map(|key| resolution::release(shared, key, Release::Discard(holder.attempt)))
            .collect();
        join_all(ends).await;
    }

    async fn take_at(&self, key: &Target, operation: &Operation) -> Result<(), TransactionError> {
        let shared = self.keys.cluster.shared();
        loop {
            let target = key.until(key.deadline.min(shared.env.now() + REQUEST_TIMEOUT));
            let reply = requests::send(shared, Stage::Prepare, &target, operation.clone()).await;

            match reply
                .and_then(|reply| decode(&reply).map_err(|bad| RegisterError::Refused(bad.to_string())))
            {
                Ok(Vote::Prepared(_)) => return Ok(()),
                _ if shared.env.now() + requests::LAST_TRY >= key.deadline => {
                    return Err(TransactionError::Conflict);
                }
                Ok(_) => {}
                Err(error) => return Err(without_effect(error).into()),
            }
        }
    }

    /// Returns the keys in an order that all turns share, so that no two wait for each other.
    fn targets(&self, deadline: Instant) -> Vec<Target> {
        let mut keys: Vec<Target> =
            self.keys.participants.iter().map(|key| key.target.until(deadline)).collect();
        keys.sort_by(|one, other| one.at.cmp(&other.at));
        keys.truncate(KEYS_MAX);
        keys
    }

    /// Returns the attempt that stands for the turn in lock queues. It never has a record.
    fn holder(&self) -> Result<Holder, RegisterError> {
        let shared = self.keys.cluster.shared();
        let n = shared.topology().and_then(|topology| topology.transactions()?.current_n);
        let n = n.ok_or_else(|| {
            RegisterError::NotEnabled("turns need a cluster with upgraded transactions".into())
        })?;

        let attempt = AttemptId { request: 0, number: 1 };
        let mut holder =
            Holder { attempt, record: u128::MAX - u128::from(n), n, started_ms: shared.env.unix_ms() };
        self.ticket.stamp(&mut holder);
        Ok(holder)
    }
}
