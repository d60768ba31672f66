//! The typed side of a [salvage](crate::node::Operator::salvage): writes back a value that an accepted loss has dropped.

use super::{Register, RegisterError, Registers, Versioned, versioned};
use crate::{Cluster, caspaxos::Item, handoff::lost_writes::DetachedRegister};
use bytes::Bytes;
use futures_util::future::BoxFuture;

/// A write that an accepted loss has dropped from a register. See [`Register::salvage`].
#[derive(Debug)]
#[non_exhaustive]
pub struct LostWrite<R: Register> {
    /// The register's key.
    pub key: Bytes,
    /// The value that was lost.
    pub value: R,
    /// The value that the register has now.
    pub current: Option<Versioned<R>>,
    /// Whether the register is known to have been written or deleted since the loss.
    pub is_overwritten: bool,
    /// A handle with the register's replication factor.
    pub registers: Registers<R>,
}

/// What has become of a [`LostWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SalvageOutcome {
    /// The register has the value again, with a new token.
    Restored,
    /// The value has expired, or a later write takes precedence.
    Superseded,
    /// The value, or data that it refers to, can't be read.
    Unreadable,
}

impl<R: Register> LostWrite<R> {
    /// Writes `value` in place of the [current](Self::current) one.
    ///
    /// # Errors
    /// [`RegisterError::Conflict`] if the register has changed meanwhile.
    pub async fn replace_with(&self, value: &R) -> Result<SalvageOutcome, RegisterError> {
        match &self.current {
            Some(current) => self.registers.replace(&self.key, current.token, value).await?,
            None => self.registers.create(&self.key, value).await?,
        };
        Ok(SalvageOutcome::Restored)
    }
}

/// [`Register::salvage`] with its type erased. It takes the service's name, the lost row and the register's current item.
pub(crate) type SalvageFn = for<'a> fn(
    &'a Cluster,
    &'a str,
    &'a DetachedRegister,
    Option<Item>,
) -> BoxFuture<'a, Result<SalvageOutcome, RegisterError>>;

pub(super) fn erased<'a, R: Register>(
    cluster: &'a Cluster,
    service: &'a str,
    row: &'a DetachedRegister,
    current: Option<Item>,
) -> BoxFuture<'a, Result<SalvageOutcome, RegisterError>> {
    Box::pin(async move {
        let mut item = row.item.to_owned();
        item.detach();
        let Ok(Some(lost)) = versioned::<R>(&item) else {
            return Ok(SalvageOutcome::Unreadable);
        };
        let current = current.unwrap_or_default();

        let write = LostWrite {
            key: row.at.key.clone(),
            value: lost.value,
            current: versioned(&current)?,
            is_overwritten: current.token > lost.token,
            registers: cluster.registers_named(service).n(row.n),
        };
        R::salvage(cluster, write).await
    })
}
