//! The properties of buckets as a backup has saved them, for readers that have no cluster.

use super::{CommittedProps, Name};
use crate::{bucket::Bucket, props::Props};
use bytes::Bytes;
use rondel_core::consensus::PropertySet;
use std::collections::BTreeMap;

/// Which buckets keep siblings.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct SiblingRules {
    types: BTreeMap<Bytes, CommittedProps>,
    buckets: BTreeMap<Bucket, CommittedProps>,
}

impl SiblingRules {
    /// Adds the property set of a type or bucket. Other sets are ignored.
    pub fn add(&mut self, name: &str, set: &PropertySet) {
        match Name::read(name) {
            Some(Name::Type(kind)) => _ = self.types.insert(kind, CommittedProps::read(set)),
            Some(Name::Bucket(bucket)) => _ = self.buckets.insert(bucket, CommittedProps::read(set)),
            None => {}
        }
    }

    /// As [`Props::keeps_siblings`].
    #[must_use]
    pub fn keeps_siblings(&self, bucket: &Bucket) -> bool {
        let changes = [self.types.get(bucket.kind()), self.buckets.get(bucket)];
        changes
            .into_iter()
            .flatten()
            .fold(Props::default(), |props, set| set.change.on(&props))
            .keeps_siblings()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_overrides_its_type() {
        let mut rules = SiblingRules::default();
        for (name, props) in [
            ("bucket/default/lww", r#"{"last_write_wins": true}"#),
            ("bucket/single/many", r#"{"allow_mult": true}"#),
            ("type/single", r#"{"allow_mult": false}"#),
        ] {
            rules.add(name, &PropertySet::new(3, format!(r#"{{"props": {props}}}"#).into_bytes()));
        }

        let buckets = [("default", "other"), ("default", "lww"), ("single", "other"), ("single", "many")];
        let keeps = buckets.map(|(kind, name)| rules.keeps_siblings(&Bucket::typed(kind, name).unwrap()));
        assert_eq!(keeps, [true, false, false, true]);
    }
}
