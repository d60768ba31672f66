//! Consistent bucket types: their fixed replication factor, and the registers that they need.

use super::{
    Buckets, CommittedProps, FIXED_IF_CONSISTENT, N_VAL, is_active, lossy, replicas::RAISABLE_REPLICAS_MIN,
    type_name,
};
use crate::{
    error::PropsError,
    props::{CONSISTENT, Props, PropsChange},
};
use rondel_core::consensus::{FORMAT_OF_REGISTERS, PropertySet};
use serde_json::json;

/// Whether a bucket type's property set makes it strongly consistent. The set's `n_val` is then that of its registers.
#[doc(hidden)]
#[must_use]
pub fn is_consistent(set: &PropertySet) -> bool {
    CommittedProps::read(set).change.to_json()[CONSISTENT] == true
}

impl Buckets {
    /// Names the `n_val` in the properties of a new consistent type. A cluster that does not raise its replica count
    /// for a type lowers the `n_val` to that count.
    pub(super) fn with_fixed_n_val(&self, change: &PropsChange) -> PropsChange {
        let props = change.on(&Props::default());
        if !props.is_consistent() {
            return change.clone();
        }
        let limit = self.cluster.replicas().filter(|replicas| *replicas < RAISABLE_REPLICAS_MIN);
        change.and(&PropsChange::kept(&json!({ N_VAL: props.n_val.min(limit.unwrap_or(u8::MAX)) })))
    }

    /// Excludes the releases that would take a consistent type for an ordinary one.
    pub(super) async fn prepare_consistent_type(&self, kind: &[u8]) -> Result<(), PropsError> {
        if self.properties.current().get(&type_name(kind)).is_some_and(is_active) {
            return Err(PropsError::Active(lossy(kind)));
        }
        Ok(self.cluster.operator().require_format(FORMAT_OF_REGISTERS).await?)
    }

    /// Enables registers with the `n_val` of a type, if it is consistent.
    pub(super) async fn prepare_activation(&self, kind: &[u8]) -> Result<(), PropsError> {
        let sets = self.properties.current();
        if let Some(set) = sets.get(&type_name(kind)).filter(|set| is_consistent(set)) {
            // This needs all members, so it goes before the raise, which can't be undone.
            self.cluster.prepare_registers().await?;
            self.properties.raise_replicas(set.n_val).await?;
            self.cluster.enable_registers(set.n_val).await?;
        }
        Ok(())
    }
}

impl CommittedProps {
    /// Drops what a bucket's set says about its consistency. A replication link or a restore may have copied the set
    /// from a cluster in which the type is another.
    pub(super) fn inheriting_consistency(self, of_type: &Props) -> Self {
        match of_type.is_consistent() {
            true => Self { change: self.change.without(&FIXED_IF_CONSISTENT), ..Self::default() },
            false => Self { change: self.change.without(&[CONSISTENT]), ..self },
        }
    }
}
