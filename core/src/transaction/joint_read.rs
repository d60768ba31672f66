//! Consistent multi-key reads: two rounds of reads with equal tokens prove a snapshot, and take no lock.

use super::{
    READ_BYTES_MAX, Step, Transaction, TransactionError, UnavailablePart,
    requests::{self, Stage},
};
use crate::{
    Cluster,
    caspaxos::{Item, message},
    register::{Register, RegisterError, Registers, Versioned, versioned},
    request::register::{self, Operation},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rondel_proto::boxed;
use std::time::{Duration, Instant};

/// After this many comparisons with changed tokens, the read locks its keys.
const COMPARISONS_MAX: usize = 3;
/// Bounds the memory of a read whose values turn out to be too large.
const READS_AT_ONCE: usize = 8;

/// A read of several registers as of one moment. It has the limits of a transaction.
#[derive(Debug)]
#[must_use = "a read does nothing until it is run"]
pub struct JointRead(Transaction);

/// A key of a [`JointRead`].
pub type ReadStep<R> = Step<Versioned<R>>;

/// The result of a [`JointRead`].
#[derive(Debug, Default)]
pub struct Values {
    items: Vec<Item>,
    bytes: usize,
}

impl Cluster {
    /// Starts to describe a read of several registers as of one moment.
    pub fn read_together(&self) -> JointRead {
        JointRead(self.transaction())
    }
}

impl JointRead {
    /// Sets the timeout of the whole read. Default and maximum: 60 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }

    /// As [`Transaction::name_unavailable`].
    pub fn name_unavailable(self) -> Self {
        Self(self.0.name_unavailable())
    }

    /// Adds a key.
    pub fn get<R: Register>(&mut self, registers: &Registers<R>, key: impl AsRef<[u8]>) -> ReadStep<R> {
        self.0.add(
            registers,
            key.as_ref(),
            Operation { message: message::GET, body: Bytes::new(), frees_room: true },
        )
    }

    /// Reads the keys. If they keep changing, it locks them in a transaction.
    ///
    /// # Errors
    /// [`TransactionError`], but never `Unknown`. A retry is always safe.
    #[boxed]
    pub async fn run(self) -> Result<Values, TransactionError> {
        self.0.validate()?;

        // Tombstones outlive this deadline, so a key without a row in both rounds had none in between.
        let deadline = self.0.deadline();
        let mut values = self.round(deadline, READS_AT_ONCE).await?;
        if values.items.len() < 2 {
            return Ok(values);
        }

        // One round can mix moments, so two must agree. A deleted key counts with its tombstone's token, or it could
        // come and go unnoticed.
        for _ in 0..COMPARISONS_MAX {
            let tokens: Vec<u64> = values.items.drain(..).map(|item| item.token).collect();
            // The first round has shown that the values fit into memory.
            values = self.round(deadline, tokens.len()).await?;
            if values.items.iter().map(|item| item.token).eq(tokens) {
                return Ok(values);
            }
        }
        drop(values);
        self.with_locks(deadline).await
    }

    #[boxed]
    async fn round(&self, deadline: Instant, at_once: usize) -> Result<Values, TransactionError> {
        let shared = self.0.cluster.shared();
        let targets: Vec<_> = self.0.participants.iter().map(|key| key.target.until(deadline)).collect();
        let reads = stream::iter(targets).map(|target| async move {
            requests::before_read(shared, Stage::Read, &target.at.key).await;
            register::read(shared, &target).await
        });

        let mut reads = reads.buffered(at_once);
        let mut values = Values::default();
        while let Some(item) = reads.next().await {
            if item == Err(RegisterError::Unavailable) && self.0.names_unavailable {
                return Err(TransactionError::Unavailable(UnavailablePart::Key {
                    index: values.items.len(),
                }));
            }
            values.push(item?.unwrap_or_default())?;
        }
        Ok(values)
    }

    async fn with_locks(self, deadline: Instant) -> Result<Values, TransactionError> {
        let count = self.0.steps;
        let timeout = deadline.saturating_duration_since(self.0.cluster.env().now());
        let committed = self.0.timeout(timeout).commit().await.map_err(|error| match error {
            TransactionError::Unknown => RegisterError::Unavailable.into(),
            TransactionError::Cancelled(refusal) => RegisterError::Refused(refusal.to_string()).into(),
            error => error,
        })?;

        let mut values = Values::default();
        for index in 0..count {
            let reply = committed.reply(Step::<Option<Item>>::new(index));
            let mut item = reply.flatten().ok_or(RegisterError::Unavailable)?;
            item.detach();
            values.push(item)?;
        }
        Ok(values)
    }
}

impl Values {
    /// Returns a key's value and token, or `None` if it had no value.
    ///
    /// # Errors
    /// [`RegisterError::Refused`] if the value can't be decoded.
    pub fn get<R: Register>(&self, step: ReadStep<R>) -> Result<Option<Versioned<R>>, RegisterError> {
        let foreign = || RegisterError::Refused("the step belongs to another read".into());
        versioned(self.items.get(step.index()).ok_or_else(foreign)?)
    }

    fn push(&mut self, item: Item) -> Result<(), TransactionError> {
        self.bytes += item.payload.as_ref().map_or(0, |payload| payload.bytes.len());
        if self.bytes > READ_BYTES_MAX {
            return Err(TransactionError::TooLarge { bytes: self.bytes, max: READ_BYTES_MAX });
        }
        self.items.push(item);
        Ok(())
    }
}
