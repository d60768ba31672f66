//! Strongly consistent buckets: each key is a linearizable [register](rondel_core::register) with one value.
//!
//! The registers are a service of their own, at the same ring positions as other objects. [`Client`] selects it by the
//! bucket's properties.

mod add;
mod backup;
mod object;
mod step;
mod touch;
mod transaction;
mod write;

pub use add::{AddFailure, Addition};
pub use object::ConsistentObject;
pub(crate) use object::INCARNATION;
pub use transaction::{KeyCondition, TransactError, Transacted, TransactionItem, TransactionOptions};
pub use write::{ConditionFailure, Preconditions, VtagMatch};

use crate::{
    client::Client,
    get::{Fetched, GetOptions},
};
use rondel_buckets::Props;
use rondel_core::register::RegisterError;
use rondel_core::{
    register::Registers,
    request::{DEADLINE_DEFAULT, RequestError},
};
use std::time::Duration;

impl Client {
    /// Returns the registers of all consistent buckets. A request for a key needs [`Client::registers_for`] instead.
    pub(crate) fn registers(&self) -> Result<&Registers<ConsistentObject>, RequestError> {
        self.registers.as_ref().ok_or_else(|| {
            RequestError::Refused(
                "this node can't serve consistent buckets: add `register::<ConsistentObject>()` to its builder".into(),
            )
        })
    }

    /// Returns the registers with the replication factor of a bucket, and the timeout of a request.
    pub(crate) fn registers_for(
        &self,
        props: &Props,
        timeout: Option<Duration>,
    ) -> Result<Registers<ConsistentObject>, RequestError> {
        Ok(self.registers()?.clone().n(props.n_val).timeout(timeout.unwrap_or(DEADLINE_DEFAULT)))
    }

    /// Whether `kind` is an active, consistent bucket type.
    pub(crate) fn is_consistent_type(&self, kind: &[u8]) -> bool {
        self.buckets.type_props(kind).is_ok_and(|props| props.is_consistent())
    }

    pub(crate) async fn get_consistent(
        &self,
        row: &[u8],
        props: &Props,
        options: &GetOptions,
    ) -> Result<Option<Fetched>, RequestError> {
        if options.head {
            let found = self.read_consistent_outline(row, props, options).await?;
            return Ok(found.map(|(object, _)| object.into_fetched(true)));
        }

        let found = self
            .registers_for(props, options.timeout)?
            .get(row)
            .await
            .map_err(RegisterError::into_request_error)?;
        Ok(found.map(|found| found.value.into_fetched(false)))
    }

    /// Reads a small object, or the [outline](crate::outline) of a large one, and returns whether it is an outline.
    pub(crate) async fn read_consistent_outline(
        &self,
        row: &[u8],
        props: &Props,
        options: &GetOptions,
    ) -> Result<Option<(ConsistentObject, bool)>, RequestError> {
        let registers = self.registers_for(props, options.timeout)?;
        registers.get_or_outline(row).await.map_err(RegisterError::into_request_error)
    }
}
