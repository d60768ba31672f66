//! The deletion of bucket types, and the markers that resets of buckets leave.
//!
//! A type is closed first, and removed if it is still empty after all members have been up for longer than a request's
//! deadline. A member that is cut off could otherwise acknowledge a write to a type that is gone.

use super::{Buckets, CommittedProps, Name, lossy, type_name, type_of_set};
use crate::{
    bucket::{Bucket, DEFAULT_TYPE},
    error::{NameError, PropsError},
    props::PropsChange,
};
use bytes::Bytes;
use rondel_core::{consensus::PropertySet, node::ChangeError};

/// From this used share of the catalog on, a reset leaves a marker only for an existing link.
const MARKER_USE_MAX: f64 = 0.8;

/// What remains of a bucket's properties after a reset. It keeps links and restores from copying them back.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ResetMarker {
    /// The marker as it is stored.
    pub set: PropertySet,
    /// The time of the reset in Unix milliseconds. Earlier releases recorded none.
    pub reset_ms: Option<u64>,
}

/// Whether a property set only marks a reset bucket, or a type that is being deleted.
#[doc(hidden)]
#[must_use]
pub fn marks_removal(name: &str, set: &PropertySet) -> bool {
    let committed = CommittedProps::read(set);
    committed.removed_ms.is_some()
        || matches!(Name::read(name), Some(Name::Bucket(_))) && committed.is_reset()
}

/// Returns the set of a type that is being deleted as that of an active type. Its rows can be restored only into one.
#[doc(hidden)]
#[must_use]
pub fn reopened_type(name: &str, set: &PropertySet) -> Option<PropertySet> {
    let committed = matches!(Name::read(name)?, Name::Type(_)).then(|| CommittedProps::read(set))?;
    committed
        .removed_ms
        .map(|_| CommittedProps { active: true, removed_ms: None, ..committed }.write(set.n_val))
}

impl CommittedProps {
    fn is_reset(&self) -> bool {
        self.change == PropsChange::default()
    }
}

impl Buckets {
    /// Removes a bucket's own properties, so that its type's apply again.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn reset_bucket_props(&self, bucket: &Bucket) -> Result<(), PropsError> {
        let to = |held: Option<&PropertySet>| {
            let types = self.known_types();
            let of_type = types.of_type(bucket.kind())?;
            let Some(committed) = held.map(CommittedProps::read).filter(|committed| !committed.is_reset())
            else {
                return Ok(held.cloned());
            };
            let n_val = of_type.props.n_val;
            let own = committed.change.on(&of_type.props);

            // Keep a lower replication factor on record, or listings would miss the objects written with it.
            let least_n_val = committed.least_n_val.filter(|least| *least < of_type.written.least);
            // Keep a higher one on record until the surplus replicas have been removed.
            let most_n_val = committed.most_n_val.max(Some(own.n_val)).filter(|most| *most > n_val);
            // A TTL deletes data, so it must not return through a later link either, to a restored cluster for instance.
            let guards_ttl =
                own.ttl != of_type.props.ttl && self.cluster.operator().catalog_use().total < MARKER_USE_MAX;

            let removed_ms = Some(self.cluster.env().unix_ms());
            let marker = CommittedProps { least_n_val, most_n_val, removed_ms, ..CommittedProps::default() };
            let in_effect = of_type.bucket(committed.clone(), types.replicas);
            let with_move = self.with_move([&committed, &marker], &in_effect, n_val, Some(of_type));
            let marker = if with_move.moving.is_some() { with_move } else { marker };

            let is_needed = least_n_val.is_some()
                || most_n_val.is_some()
                || marker.moving.is_some()
                || self.cluster.operator().has_links()
                || guards_ttl;
            Ok::<_, PropsError>(is_needed.then(|| marker.write(n_val)))
        };
        self.properties.with_reserve().change(&super::bucket_name(bucket), to).await
    }

    /// Returns the markers of the reset buckets whose objects all have the `n_val` of their type.
    #[must_use]
    pub fn reset_markers(&self) -> Vec<ResetMarker> {
        let types = self.known_types();
        let marker = |(name, set): (&str, &PropertySet)| {
            let Name::Bucket(bucket) = Name::read(name)? else { return None };
            let committed = Some(CommittedProps::read(set)).filter(CommittedProps::is_reset)?;
            let (props, written) = types.of_bucket(&bucket).ok()?;

            let is_settled =
                written.least >= props.n_val && written.most <= props.n_val && !props.is_moving();
            is_settled.then(|| ResetMarker { set: set.clone(), reset_ms: committed.removed_ms })
        };
        types.source.iter().filter_map(marker).collect()
    }

    /// Gives a marker of an earlier release the present time, so that it can expire.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn date_marker(&self, marker: &ResetMarker) -> Result<(), ChangeError> {
        let (_, name) = marker.set.name.split_once('/').unwrap_or_default();
        let removed_ms = Some(self.cluster.env().unix_ms());
        let dated =
            CommittedProps { removed_ms, ..CommittedProps::read(&marker.set) }.write(marker.set.n_val);

        self.properties
            .change(name, |held| Ok(if held == Some(&marker.set) { Some(&dated) } else { held }.cloned()))
            .await
    }

    /// Begins the deletion of a bucket type: its keys can no longer be read or written, but its buckets can be listed.
    /// [`Buckets::activate_type`] undoes that. A type that was never active is deleted at once.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn close_type(&self, kind: &[u8]) -> Result<(), PropsError> {
        if kind == DEFAULT_TYPE {
            return Err(ChangeError::Refused("the default bucket type can't be deleted".into()).into());
        }

        let to = |held: Option<&PropertySet>| {
            let set = held.ok_or_else(|| NameError::UnknownType(kind.to_vec()))?;
            let committed = CommittedProps::read(set);
            let removed_ms = committed.removed_ms.or(committed.active.then(|| self.cluster.env().unix_ms()));

            let closed = CommittedProps { active: false, removed_ms, ..committed };
            Ok::<_, PropsError>(removed_ms.map(|_| closed.write(set.n_val)))
        };
        self.properties.with_reserve().change(&type_name(kind), to).await
    }

    /// Whether the deletion of a type has begun.
    #[must_use]
    pub fn is_closed(&self, kind: &[u8]) -> bool {
        self.known_types().types.get(kind).is_some_and(|kind| kind.is_closed)
    }

    /// Returns the types whose deletion has begun, each with its property set.
    #[must_use]
    pub fn closed_types(&self) -> Vec<(Bytes, PropertySet)> {
        let types = self.known_types();
        let closed = types.types.iter().filter(|(_, kind)| kind.is_closed);
        closed
            .filter_map(|(name, _)| Some((name.clone(), types.source.get(&type_name(name))?.clone())))
            .collect()
    }

    /// Removes a closed type and the properties of its buckets, unless the type's set differs from `closed`. The caller
    /// must have waited for the writes in flight, and then found no key.
    ///
    /// # Errors
    /// [`ChangeError`]; nothing is removed.
    pub async fn remove_closed_type(&self, kind: &[u8], closed: &PropertySet) -> Result<(), ChangeError> {
        let sets = self.properties.current();
        let of_buckets = sets
            .iter()
            .filter(|(name, set)| set.name != closed.name && type_of_set(name).is_some_and(|of| of == kind));

        let removed: Vec<_> = of_buckets.map(|(_, set)| set).chain([closed]).cloned().collect();
        self.cluster.operator().remove_property_sets(&removed).await
    }
}

pub(super) fn being_deleted(kind: &[u8]) -> PropsError {
    ChangeError::Refused(format!("the bucket type `{}` is being deleted", lossy(kind))).into()
}
