//! Replication factor changes: tracks buckets whose older objects have too few or too many replicas after `n_val`
//! changed.

use super::{Buckets, CommittedProps, Kind, Types, bucket_name, type_name};
use crate::{bucket::Bucket, error::PropsError};
use bytes::Bytes;
use rondel_core::consensus::PropertySet;

/// A bucket type or bucket whose `n_val` was raised, so that some objects may be under-replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShortOfCopies {
    /// The type.
    pub kind: Bytes,
    /// The bucket, or `None` for the whole type.
    pub bucket: Option<Bucket>,
    /// Its property set when this was detected.
    set: PropertySet,
}

/// A bucket type or bucket whose `n_val` was lowered, so that some objects may be over-replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurplusCopies {
    /// The type.
    pub kind: Bytes,
    /// The bucket, or `None` for the whole type.
    pub bucket: Option<Bucket>,
    /// Its property set when this was detected.
    set: PropertySet,
}

/// The range of replica counts that a bucket's objects may have.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaCountRange {
    pub(super) least: u8,
    pub(super) most: u8,
}

impl Types {
    /// The types, and the buckets of other types, whose objects may have the wrong number of replicas.
    fn with_other_copies(
        &self,
        differs: impl Fn(ReplicaCountRange, u8) -> bool,
    ) -> Vec<(Bytes, Option<Bucket>, PropertySet)> {
        // During a move the surplus is still read, and the missing replicas are core's to add.
        let is_meant =
            |kind: &Kind| kind.active && !kind.props.is_moving() && differs(kind.written, kind.props.n_val);
        let types = self.types.iter().filter(|(_, kind)| is_meant(kind)).map(|(name, _)| (name, None));
        // A listed type includes its buckets.
        let buckets = self.buckets.iter().filter(|(bucket, (props, written))| {
            !props.is_moving()
                && differs(*written, props.n_val)
                && !self.types.get(bucket.kind()).is_some_and(is_meant)
        });
        let all = types.chain(buckets.map(|(bucket, _)| (bucket.kind(), Some(bucket.clone()))));
        let found = all.filter_map(|(kind, bucket)| {
            let name = bucket.as_ref().map_or_else(|| type_name(kind), bucket_name);
            let set = self.source.get(&name)?.clone();
            Some((kind.clone(), bucket, set))
        });
        found.collect()
    }
}

impl Buckets {
    /// Returns the types and buckets that may be under-replicated because `n_val` was raised. The application reads
    /// each of their keys from all replicas to trigger read repair, and then calls [`Buckets::note_copies`]. One that
    /// [moves replicas](rondel_core::Cluster::move_replicas) need not.
    #[must_use]
    pub fn short_of_copies(&self) -> Vec<ShortOfCopies> {
        let found = self.known_types().with_other_copies(|written, n_val| written.least < n_val);
        found.into_iter().map(|(kind, bucket, set)| ShortOfCopies { kind, bucket, set }).collect()
    }

    /// Records that all objects are fully replicated. It does nothing if the properties have changed meanwhile.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn note_copies(&self, short: &ShortOfCopies) -> Result<(), PropsError> {
        let ShortOfCopies { kind, bucket, set } = short;
        let copied = |decided, n_val| CommittedProps { least_n_val: Some(n_val), is_copied: true, ..decided };
        self.note(kind, bucket.as_ref(), set, copied).await
    }

    /// Returns the types and buckets that may be over-replicated because `n_val` was lowered. The application removes
    /// the surplus with [`Service::reduce_replicas`](rondel_core::request::Service::reduce_replicas), and then calls
    /// [`Buckets::note_no_surplus`].
    #[must_use]
    pub fn surplus_copies(&self) -> Vec<SurplusCopies> {
        let found = self.known_types().with_other_copies(|written, n_val| written.most > n_val);
        found.into_iter().map(|(kind, bucket, set)| SurplusCopies { kind, bucket, set }).collect()
    }

    /// Records that no object has surplus replicas. It does nothing if the properties have changed meanwhile.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn note_no_surplus(&self, surplus: &SurplusCopies) -> Result<(), PropsError> {
        let SurplusCopies { kind, bucket, set } = surplus;
        let removed = |decided, n_val| CommittedProps { most_n_val: Some(n_val), ..decided };
        self.note(kind, bucket.as_ref(), set, removed).await
    }

    /// Updates the state of a type or bucket if its property set still equals `found`.
    async fn note(
        &self,
        kind: &Bytes,
        bucket: Option<&Bucket>,
        found: &PropertySet,
        noted: impl Fn(CommittedProps, u8) -> CommittedProps,
    ) -> Result<(), PropsError> {
        let types = self.known_types();
        let (name, props) = match bucket {
            Some(bucket) => (bucket_name(bucket), types.of_bucket(bucket)?.0),
            None => (type_name(kind), &types.of_type(kind)?.props),
        };
        let to = |held: Option<&PropertySet>| {
            let is_same = held.is_some_and(|held| held.properties == found.properties);
            let changed = |set| noted(CommittedProps::read(set), props.n_val).write(props.n_val);
            Ok::<_, PropsError>(if is_same { held.map(changed) } else { held.cloned() })
        };
        self.properties.change(&name, to).await
    }
}
