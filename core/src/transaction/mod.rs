//! Strictly serializable transactions over [registers](crate::register) (docs/internals/consensus.md).
//!
//! A transaction names all its keys at once, and each operation sees only its own key. To compute across keys,
//! [read them together](Cluster::read_together), and make the transaction conditional on their tokens.
//!
//! ```
//! use rondel_core::{prelude::*, register::*, transaction::TransactionError};
//!
//! #[wire]
//! struct Owner {
//!     user: u64,
//! }
//!
//! impl Register for Owner {
//!     const NAME: &'static str = "owners";
//! }
//!
//! /// Claims both a name and an e-mail address, or neither.
//! async fn sign_up(node: &Cluster, user: u64, name: &str, email: &str) -> Result<bool, TransactionError> {
//!     let owners = node.registers::<Owner>();
//!     let mut transaction = node.transaction();
//!     transaction.create(&owners, format!("name/{name}"), &Owner { user });
//!     transaction.create(&owners, format!("email/{email}"), &Owner { user });
//!
//!     match transaction.commit().await {
//!         Ok(_) => Ok(true),
//!         Err(TransactionError::Cancelled(_)) => Ok(false),
//!         Err(error) => Err(error),
//!     }
//! }
//! ```
//!
//! Every node needs [`Builder::transactions`].

mod coordinator;
pub(crate) mod index;
mod joint_read;
mod markers;
mod outcome;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod resolution;
mod snapshot;
pub(crate) mod sweeper;
mod turn;

pub use crate::caspaxos::READ_BYTES_MAX;
pub use joint_read::{JointRead, ReadStep, Values};
pub use outcome::{Cancellation, Committed, Step, TransactionError, UnavailablePart};
pub use snapshot::{Snapshot, SnapshotError};
pub use sweeper::TransactionStatus;
pub use turn::{Turn, TurnTicket};

use crate::{
    Cluster,
    caspaxos::{Expectation, message},
    consensus::TRANSACTIONS,
    dispatch::Shared,
    node::Builder,
    origin::{RequestOrigin, Sender},
    register::{Alter, Register, RegisterError, Registers},
    request::{
        DEADLINE_DEFAULT,
        register::{Operation, Target},
    },
};
use parking_lot::Mutex;
use rondel_proto::Wire;
use std::{
    any::Any,
    fmt,
    time::{Duration, Instant},
};

/// The most keys in a transaction or a joint read.
pub const KEYS_MAX: usize = 100;
/// The most bytes in a transaction's keys and encoded operations.
pub const BYTES_MAX: usize = 4 << 20;

pub(crate) const NOT_ADDED: &str =
    "this node has no transactions: add `.transactions()` to the builder of every node";

impl Builder {
    /// Adds the records behind [`Cluster::transaction`]. Until the first transaction, the node works beside nodes that
    /// lack them.
    #[must_use]
    pub fn transactions(self) -> Self {
        if self.has_service(TRANSACTIONS) { self } else { self.register::<record::Record>() }
    }
}

impl Cluster {
    /// Starts to describe a [transaction](crate::transaction). The first commit in a cluster
    /// [enables transactions](Self::enable_transactions).
    pub fn transaction(&self) -> Transaction {
        Transaction {
            cluster: self.clone(),
            participants: Vec::new(),
            steps: 0,
            bytes: 0,
            invalid: None,
            token: None,
            ticket: None,
            names_unavailable: false,
            timeout: DEADLINE_DEFAULT,
            sender: RequestOrigin::current().sender(),
        }
    }
}

/// Operations on different registers that take effect together or not at all. Each key may appear once.
///
/// Except for [`alter`](Self::alter), a step's reply is the key's token after the transaction, or `None` if the step's
/// condition has failed.
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    cluster: Cluster,
    participants: Vec<Participant>,
    /// The number of steps, including those beyond the limits, which are not kept.
    steps: usize,
    bytes: usize,
    /// The error of the first invalid step.
    invalid: Option<TransactionError>,
    token: Option<IdempotencyToken>,
    ticket: Option<TurnTicket>,
    names_unavailable: bool,
    timeout: Duration,
    sender: Sender,
}

/// A key of a transaction, and its operation.
struct Participant {
    target: Target,
    operation: Operation,
}

/// The hashes of a token and of its request.
#[derive(Clone, Copy)]
struct IdempotencyToken {
    record: u128,
    fingerprint: u128,
}

/// What the transactions of a node share.
#[derive(Default)]
pub(crate) struct TransactionState {
    status: Mutex<TransactionStatus>,
    #[cfg(feature = "testing")]
    pub(crate) breakpoints: crate::testing::breakpoints::Breakpoints,
}

impl TransactionState {
    pub(crate) fn of(shared: &Shared) -> &Self {
        let resolver: &dyn Any = &*shared.registers.intents;
        resolver.downcast_ref().expect("a node resolves intents with its `TransactionState`")
    }
}

impl Transaction {
    /// Makes the transaction safe to repeat: a token commits at most once in ten minutes. `fingerprint` identifies the
    /// request, so that a token that is reused for another one fails with [`TransactionError::TokenMismatch`].
    pub fn idempotency_token(self, token: impl AsRef<[u8]>, fingerprint: impl AsRef<[u8]>) -> Self {
        let token =
            IdempotencyToken { record: hash(token.as_ref()), fingerprint: hash(fingerprint.as_ref()) };
        Self { token: Some(token), ..self }
    }

    /// Sets the timeout of the commit. Default and maximum: 60 s. The timeouts of the register handles do not apply.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Commits with the age of a ticket, and ends the ticket's [turn](Cluster::turn) at each of the transaction's keys.
    pub fn in_turn(self, ticket: TurnTicket) -> Self {
        Self { ticket: Some(ticket), ..self }
    }

    /// Reports a missing majority as [`TransactionError::Unavailable`], which names the part, instead of
    /// [`RegisterError::Unavailable`]. It also does not wait for a record whose owners are down, so that the caller can try
    /// another idempotency token.
    pub fn name_unavailable(self) -> Self {
        Self { names_unavailable: true, ..self }
    }

    /// Adds an operation. Its refusal cancels the transaction, as does [`Draft::cancel`](crate::register::Draft::cancel).
    pub fn alter<R: Register, M: Alter<R>>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        message: &M,
    ) -> Step<M::Reply> {
        self.add(registers, key.as_ref(), registers.operation(message))
    }

    /// Requires that the key has the value with `token`, or with `None` that it has no value.
    pub fn check<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        token: Option<u64>,
    ) -> Step<Option<u64>> {
        let body = token.map_or(Expectation::Absent, Expectation::Token).encode();
        self.add(registers, key.as_ref(), Operation { message: message::CHECK, body, frees_room: true })
    }

    /// Writes a key that must have no value.
    pub fn create<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        value: &R,
    ) -> Step<Option<u64>> {
        self.swap(registers, key.as_ref(), Expectation::Absent, Some(value))
    }

    /// Replaces a value that must have `token`.
    pub fn replace<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        token: u64,
        value: &R,
    ) -> Step<Option<u64>> {
        self.swap(registers, key.as_ref(), Expectation::Token(token), Some(value))
    }

    /// Writes a key unconditionally.
    pub fn set<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        value: &R,
    ) -> Step<Option<u64>> {
        self.swap(registers, key.as_ref(), Expectation::Any, Some(value))
    }

    /// Deletes a value that must have `token`.
    pub fn remove<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
        token: u64,
    ) -> Step<Option<u64>> {
        self.swap(registers, key.as_ref(), Expectation::Token(token), None)
    }

    /// Runs the transaction, which waits for its keys until their queues have not advanced for 10 s. Dropping the future
    /// does not stop it.
    ///
    /// # Errors
    /// [`TransactionError`]. Except after `Unknown`, this call has written nothing.
    pub async fn commit(self) -> Result<Committed, TransactionError> {
        self.validate()?;
        coordinator::run(self).await
    }

    fn swap<R: Register>(
        &mut self,
        registers: &Registers<R>,
        key: &[u8],
        expected: Expectation,
        value: Option<&R>,
    ) -> Step<Option<u64>> {
        match registers.swap_operation(expected, value) {
            Ok(operation) => self.add(registers, key, operation),
            Err(error) => Step::new(self.push(Err(error))),
        }
    }

    fn add<R: Register, T>(&mut self, registers: &Registers<R>, key: &[u8], operation: Operation) -> Step<T> {
        self.bytes += key.len() + operation.body.len();
        let participant = registers.target(key).map(|target| Participant { target, operation });
        Step::new(self.push(participant.map_err(RegisterError::from)))
    }

    fn push(&mut self, participant: Result<Participant, RegisterError>) -> usize {
        let index = self.steps;
        self.steps += 1;

        match participant {
            _ if self.validate().is_err() => {}
            Err(error) => self.invalid = Some(error.into()),
            Ok(added) if self.participants.iter().any(|other| other.target.at == added.target.at) => {
                self.invalid = Some(TransactionError::RepeatedKey { index });
            }
            Ok(added) => self.participants.push(added),
        }
        index
    }

    fn validate(&self) -> Result<(), TransactionError> {
        if self.steps > KEYS_MAX {
            return Err(TransactionError::TooManyKeys { count: self.steps });
        }
        if self.bytes > BYTES_MAX {
            return Err(TransactionError::TooLarge { bytes: self.bytes, max: BYTES_MAX });
        }
        if !self.cluster.has_service(TRANSACTIONS) {
            return Err(RegisterError::NotEnabled(NOT_ADDED.into()).into());
        }
        self.invalid.clone().map_or(Ok(()), Err)
    }

    /// Returns when a call that starts now times out.
    fn deadline(&self) -> Instant {
        let shared = self.cluster.shared();
        shared.env.now() + self.timeout.min(shared.requests.deadline_max)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Transaction").field("steps", &self.steps).finish_non_exhaustive()
    }
}

fn hash(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(*blake3::hash(bytes).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"))
}
