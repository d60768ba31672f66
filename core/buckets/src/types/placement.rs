//! Locality: the row keys of bucket types that place groups of keys together, and the queries that stay in one group.
//!
//! A link or a restore may copy a type's property set into a cluster of an earlier release, which would write the type's
//! rows without their placement. So the set looks inactive to such a release, and holds the real state in a field of its
//! own. If an operator activates the type there, that release drops the field, and the type places by key permanently.

use super::{Buckets, CommittedProps, Types, is_active, lossy, type_name};
use crate::{
    bucket::{Bucket, placement_of, take_part, take_type, with_placement},
    error::{NameError, PropsError},
    props::{
        Props, PropsChange,
        placement::{self, PLACEMENT, placement_word},
    },
};
use bytes::Bytes;
use rondel_core::{
    consensus::{FORMAT_OF_SCALE, PropertySet},
    node::ChangeError,
    proto::{
        id::Position,
        position::{Placement, group_prefix, key_position},
    },
    request::IndexQuery,
};
use serde_json::{Value, json};
use std::{borrow::Cow, sync::Arc};

/// The field of a property set that holds a placed type's placement, and whether the type is active.
const PLACED: &str = "placed";

/// A key's row key, with what a request needs to know about its bucket.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Located {
    /// The row key, encoded for the placement of the bucket's type.
    pub row: Bytes,
    /// The bucket's effective properties.
    pub props: Arc<Props>,
    /// The lowest replication factor that the key may have been written with.
    pub least_n_val: u8,
}

/// Returns the placement in a bucket type's property set.
#[doc(hidden)]
#[must_use]
pub fn placement_of_set(set: &PropertySet) -> Placement {
    CommittedProps::read(set).change.placement()
}

impl Buckets {
    /// Returns the row key for `key`, and the properties of its bucket.
    ///
    /// # Errors
    /// [`NameError`]: the key is empty or too long, or the bucket type is unknown or inactive.
    pub fn locate(&self, bucket: &Bucket, key: &[u8]) -> Result<Located, NameError> {
        let found = self.props_to_read(bucket);
        let placement = found.as_ref().map_or(Placement::Key, |(props, _)| props.placement());
        let (row, (props, least_n_val)) = (bucket.placed_row(key, placement)?, found?);
        Ok(Located { row, props, least_n_val })
    }

    /// Returns the row key for `key`, encoded for the placement of the bucket's type.
    ///
    /// # Errors
    /// As [`Buckets::locate`].
    pub fn row(&self, bucket: &Bucket, key: &[u8]) -> Result<Bytes, NameError> {
        Ok(self.locate(bucket, key)?.row)
    }

    /// Returns the placement of a bucket type; [`Placement::Key`] if the type is unknown or inactive.
    #[must_use]
    pub fn placement(&self, kind: &[u8]) -> Placement {
        self.known_types().placement(kind)
    }

    /// Re-encodes a row key, or the prefix of a bucket or type, for the placement that its type has in this cluster. The
    /// input may have any placement, as the rows of another cluster's backup do. A malformed one is returned as it is.
    #[must_use]
    pub fn place<'a>(&self, row: &'a [u8]) -> Cow<'a, [u8]> {
        take_type(row).map_or(Cow::Borrowed(row), |(kind, _)| with_placement(row, self.placement(kind)))
    }

    /// As [`Buckets::place`], without a copy if the row key stays the same.
    #[must_use]
    pub fn place_bytes(&self, row: &Bytes) -> Bytes {
        match self.place(row) {
            Cow::Borrowed(_) => row.clone(),
            Cow::Owned(placed) => placed.into(),
        }
    }

    /// Returns a position in the partition that holds a whole bucket, or `None` unless its type places by bucket.
    #[must_use]
    pub fn position_of_bucket(&self, kind: &[u8], bucket: &[u8]) -> Option<Position> {
        let placement = self.placement(kind);
        (placement == Placement::Bucket).then(|| key_position(kind, bucket, &[], placement))
    }

    /// Returns a position in the partition that holds all matches of a query on a [`keys_field`](crate::keys_field), or
    /// `None` if they may belong to several groups.
    #[must_use]
    pub fn position_of_keys(&self, query: &IndexQuery) -> Option<Position> {
        let kind = query.field.strip_prefix(&[0])?;
        group_of_range(kind, self.placement(kind), &query.from, query.to.as_ref()?)
    }

    /// Re-encodes row key prefixes as [`Buckets::place`] does, for
    /// [`Service::totals_within`](rondel_core::request::Service::totals_within). A bucket that is one group comes with its
    /// position.
    #[must_use]
    pub fn place_prefixes(&self, prefixes: &[Vec<u8>]) -> Vec<(Vec<u8>, Option<Position>)> {
        let position = |prefix: &[u8]| {
            let (kind, rest) = take_type(prefix)?;
            self.position_of_bucket(kind, take_part(rest)?.0)
        };
        prefixes.iter().map(|prefix| (self.place(prefix).into_owned(), position(prefix))).collect()
    }

    /// Whether a row key is encoded for another placement than its type has in this cluster. No request reads such a row.
    #[must_use]
    pub fn is_misplaced(&self, row: &[u8]) -> bool {
        let props = take_type(row).and_then(|(kind, _)| self.type_props(kind).ok());
        props.is_some_and(|props| Some(props.placement()) != placement_of(row))
    }

    /// Excludes earlier releases if a property set defines a type with a placement. Call it before copying a set from
    /// another cluster: the type is unusable until then.
    ///
    /// # Errors
    /// As [`Operator::exclude_releases_without_scale`](rondel_core::node::Operator::exclude_releases_without_scale).
    #[doc(hidden)]
    pub async fn prepare_for_set(&self, set: &PropertySet) -> Result<(), ChangeError> {
        match placement_of_set(set) {
            Placement::Key => Ok(()),
            _ => self.cluster.operator().exclude_releases_without_scale().await,
        }
    }

    /// Excludes earlier releases before a type with a placement is created, unless the creation is bound to fail.
    pub(super) async fn prepare_placed_type(&self, kind: &[u8]) -> Result<(), PropsError> {
        if self.properties.current().get(&type_name(kind)).is_some_and(is_active) {
            return Err(PropsError::Active(lossy(kind)));
        }
        Ok(self.cluster.operator().exclude_releases_without_scale().await?)
    }

    /// Whether every member understands placed rows. True before the node knows its cluster, since no request succeeds then.
    pub(super) fn may_place(&self) -> bool {
        self.cluster.operator().state_format().is_none_or(|format| format >= FORMAT_OF_SCALE)
    }
}

impl Types {
    fn placement(&self, kind: &[u8]) -> Placement {
        self.types.get(kind).filter(|kind| kind.active).map_or(Placement::Key, |kind| kind.props.placement())
    }
}

impl CommittedProps {
    pub(super) fn is_placed(&self) -> bool {
        self.change.placement() != Placement::Key
    }

    pub(super) fn without_placement(self) -> Self {
        Self { change: self.change.without(&[PLACEMENT]), ..self }
    }

    /// Adds the state of a placed type. A placement from a newer release leaves the type inactive.
    pub(super) fn read_placement(self, json: &Value) -> Self {
        let placed = &json[PLACED];
        if placement::of_word(&placed[PLACEMENT]).is_none() {
            return self;
        }
        let change = self.change.and(&PropsChange::kept(&json!({ PLACEMENT: placed[PLACEMENT] })));
        Self { active: placed["active"] == true, change, ..self }
    }

    pub(super) fn write_placement(&self, json: &mut Value) {
        if self.is_placed() {
            json[PLACED] =
                json!({ "active": self.active, PLACEMENT: placement_word(self.change.placement()) });
            json["active"] = false.into();
        }
    }
}

/// Returns a position of the one group that all [key terms](crate::key_term) in `from..to` belong to, if there is one.
fn group_of_range(kind: &[u8], placement: Placement, from: &[u8], to: &[u8]) -> Option<Position> {
    let (bucket, key) = take_part(from)?;
    let bucket_bytes = from.len() - key.len();
    let is_in_group = match placement {
        Placement::Bucket => ends_within(&from[..bucket_bytes], to),
        Placement::Prefix => {
            let with_slash = from.get(..=bucket_bytes + group_prefix(key).len());
            let is_one_key = to.strip_prefix(from) == Some(&[0]);
            is_one_key || with_slash.is_some_and(|group| ends_within(group, to))
        }
        _ => false,
    };
    is_in_group.then(|| key_position(kind, bucket, key, placement))
}

/// Whether every byte string from `prefix` on that is less than `to` starts with `prefix`.
fn ends_within(prefix: &[u8], to: &[u8]) -> bool {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else { return true };
    *to <= [&prefix[..last], &[prefix[last] + 1]].concat()[..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_term;
    use proptest::prelude::*;
    use rondel_core::proto::position::GROUP_BITS;

    #[test]
    fn a_placed_type_looks_inactive_and_unplaced_to_an_earlier_release() {
        let change = PropsChange::from_json(&json!({ "placement": "prefix", "r": 1 })).unwrap();
        let decided = CommittedProps { active: true, change, ..CommittedProps::default() };
        let set = decided.write(3);
        assert_eq!(CommittedProps::read(&set), decided);
        let stored: Value = serde_json::from_slice(&set.properties).unwrap();
        assert_eq!((&stored["active"], &stored["props"]), (&json!(false), &json!({ "r": 1 })));
    }

    #[test]
    fn a_range_has_a_group_only_if_no_other_key_fits_into_it() {
        let has_group = |placement, from: &str, to: &str| {
            let [from, to] = [from, to].map(|key| key_term(b"b", key.as_bytes()));
            group_of_range(b"t", placement, &from, &to).is_some()
        };
        for (from, to) in [("ada/", "ada0"), ("ada/1", "ada/9"), ("ada", "ada\0"), ("/", "/z")] {
            assert!(has_group(Placement::Prefix, from, to), "{from:?}..{to:?}");
        }
        for (from, to) in [("ada/", "ada0\0"), ("ada", "ada/z"), ("", "a"), ("ada/", "bob/")] {
            assert!(!has_group(Placement::Prefix, from, to), "{from:?}..{to:?}");
            assert!(has_group(Placement::Bucket, from, to) && !has_group(Placement::Key, from, to));
        }
    }

    fn term() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
        let bucket = prop::sample::select(vec![vec![0xFE], vec![0xFF], vec![0, 0]]);
        (bucket, prop::collection::vec(prop::sample::select(&b"\0./0\xFF"[..]), 0..4))
    }

    proptest! {
        #[test]
        fn every_key_of_a_range_is_in_the_partition_of_its_group(
            terms in prop::collection::vec(term(), 3..24), number in 1..3u8,
        ) {
            let placement = Placement::from_number(number).unwrap();
            let encode = |(bucket, key): &(Vec<u8>, Vec<u8>)| key_term(bucket, key);
            let top = |position: Position| position.0 >> (u64::BITS - GROUP_BITS);
            for (from, to) in terms.iter().flat_map(|from| terms.iter().map(move |to| (encode(from), encode(to)))) {
                let Some(group) = group_of_range(b"t", placement, &from, &to) else { continue };
                for (bucket, key) in terms.iter().filter(|term| from <= encode(term) && encode(term) < to) {
                    prop_assert_eq!(top(key_position(b"t", bucket, key, placement)), top(group));
                }
            }
        }
    }
}
