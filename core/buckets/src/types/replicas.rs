//! Replica count checks: whether a property change would raise the cluster's replica count, which can't be lowered
//! again.

use super::{Buckets, CommittedProps, Name, bucket_name, is_active, type_name};
use crate::{
    bucket::{Bucket, DEFAULT_TYPE},
    props::{Props, PropsChange},
};
use rondel_core::consensus::PropertySet;

/// A cluster bootstrapped with fewer replicas than this keeps its count, whatever the `n_val` of a bucket.
pub(super) const RAISABLE_REPLICAS_MIN: u8 = 3;

/// Whether a property set is that of a type which no key can use.
pub(super) fn is_inactive_type(name: &str, set: &PropertySet) -> bool {
    matches!(Name::read(name), Some(Name::Type(kind)) if kind != DEFAULT_TYPE) && !is_active(set)
}

impl Buckets {
    /// The replica count to which [`Buckets::set_bucket_props`] would raise the cluster, or `None` if the count would stay.
    #[must_use]
    pub fn replicas_raised_by_bucket(&self, bucket: &Bucket, change: &PropsChange) -> Option<u8> {
        let of_type = self.type_props(bucket.kind()).ok()?;
        self.raised_replicas(&bucket_name(bucket), &of_type, change)
    }

    /// The replica count to which [`Buckets::set_type_props`] would raise the cluster, or `None` if the count would stay.
    #[must_use]
    pub fn replicas_raised_by_type(&self, kind: &[u8], change: &PropsChange) -> Option<u8> {
        let base = if kind == DEFAULT_TYPE { &*self.default_type } else { &Props::default() };
        self.raised_replicas(&type_name(kind), base, change)
    }

    /// The stored properties count too: a replication link may have copied an `n_val` above this cluster's replica
    /// count, and any later change of that property set applies it.
    fn raised_replicas(&self, set: &str, base: &Props, change: &PropsChange) -> Option<u8> {
        let stored = self.properties.current().get(set).map(CommittedProps::read).unwrap_or_default();
        let n_val = stored.change.and(change).on(base).n_val;
        let replicas = self.cluster.replicas().unwrap_or(RAISABLE_REPLICAS_MIN);
        (replicas >= RAISABLE_REPLICAS_MIN && n_val > replicas).then_some(n_val)
    }
}
