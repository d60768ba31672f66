//! The buckets that an index covers, derived from the `search_index` property of bucket types and buckets.

use super::Definitions;
use bytes::Bytes;
use rondel_buckets::{DataType, Props};
use std::{
    collections::BTreeSet,
    hash::{Hash, Hasher},
};

/// A bucket type or a single bucket whose keys an index covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The bucket type.
    pub bucket_type: Bytes,
    /// The bucket, or `None` for all buckets of the type but those in `except`.
    pub bucket: Option<Bytes>,
    /// The buckets that differ from their type in `search_index`, `n_val` or `keeps_siblings`, sorted. Those that use the
    /// index have attachments of their own. Empty for a single bucket.
    pub except: Vec<Bytes>,
    /// The CRDT that the keys hold, or `None` for objects.
    pub datatype: Option<DataType>,
    /// The lowest replication factor that the keys may have been written with.
    pub n_val: u8,
    /// Whether a read returns all siblings, rather than the newest.
    pub keeps_siblings: bool,
}

/// Not derived, since [`DataType`] has no hash.
impl Hash for Attachment {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { bucket_type, bucket, except, datatype, n_val, keeps_siblings } = self;
        (bucket_type, bucket, except, datatype.map(DataType::word), n_val, keeps_siblings).hash(state);
    }
}

impl Attachment {
    /// Names the bucket or bucket type in a message.
    pub(super) fn describe(&self) -> String {
        let kind = String::from_utf8_lossy(&self.bucket_type);
        match &self.bucket {
            Some(bucket) => format!("the bucket `{kind}/{}`", String::from_utf8_lossy(bucket)),
            None => format!("the bucket type `{kind}`"),
        }
    }
}

impl Definitions {
    /// Returns the active bucket types and the buckets that name an index, whether or not it exists. They are sorted by
    /// type and bucket, and do not overlap.
    #[must_use]
    pub fn attachments(&self, index: &str) -> Vec<Attachment> {
        let with_own_props = self.buckets.with_own_props();
        let least_n_vals = self.buckets.least_slots_by_bucket();
        let mut attachments = Vec::new();
        for kind in self.buckets.types() {
            // Only active types have an entry.
            let Some((type_n_val, bucket_n_vals)) = least_n_vals.get(&kind.name) else { continue };
            let attachment = |props: &Props, n_val: u8| {
                (props.search_index() == Some(index)).then(|| Attachment {
                    bucket_type: kind.name.clone(),
                    bucket: None,
                    except: Vec::new(),
                    datatype: props.datatype,
                    n_val,
                    keeps_siblings: props.keeps_siblings(),
                })
            };
            let of_type = attachment(&kind.props, *type_n_val);
            let (mut except, mut of_buckets) = (Vec::new(), Vec::new());
            for (bucket, props) in with_own_props.iter().filter(|(bucket, _)| *bucket.kind() == kind.name) {
                let name = bucket.name();
                let own = attachment(props, *bucket_n_vals.get(name).unwrap_or(type_n_val));
                if own != of_type {
                    except.push(name.clone());
                    of_buckets.extend(own.map(|own| Attachment { bucket: Some(name.clone()), ..own }));
                }
            }
            attachments.extend(of_type.map(|of_type| Attachment { except, ..of_type }));
            attachments.append(&mut of_buckets);
        }
        attachments
    }

    pub(crate) fn is_consistent(&self, bucket_type: &[u8]) -> bool {
        self.buckets.type_props(bucket_type).is_ok_and(|props| props.is_consistent())
    }

    /// Returns the sorted names of indexes that a bucket or an active bucket type names, but that do not exist. Such
    /// buckets take writes without indexing them.
    #[must_use]
    pub fn unknown_indexes(&self) -> Vec<String> {
        let (types, buckets) = (self.buckets.types(), self.buckets.with_own_props());
        let of_types = types.iter().filter(|kind| kind.active).map(|kind| &kind.props);
        let all = of_types.chain(buckets.iter().map(|(_, props)| &**props));
        let named: BTreeSet<&str> = all.filter_map(Props::search_index).collect();
        named.into_iter().filter(|name| self.index(name).is_err()).map(str::to_owned).collect()
    }
}
