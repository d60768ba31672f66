//! What each index must contain, as resolved from the definitions and the bucket properties.

use crate::{Attachment, Definitions, Error};
use rondel_buckets::{DataType, Placement, bucket_bytes, put_part, take_type, type_prefix, with_placement};
use rondel_core::{
    Cluster,
    node::{Properties, PropertySets},
};
use rondel_dt::Kind;
use rondel_fulltext::{FORMAT, Schema};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

/// The service whose rows a part of an index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Objects,
    Crdts,
}

/// How the rows of a bucket become documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Treatment {
    pub(crate) n_val: u8,
    pub(crate) keeps_siblings: bool,
    pub(crate) kind: Option<Kind>,
}

/// The buckets of a part, by the row key prefix of a bucket or of a bucket type. `None` excludes a bucket of a type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection(BTreeMap<Vec<u8>, Option<Treatment>>);

/// The rows of one service in one index. Each node keeps one set of segments for it.
#[derive(Debug)]
pub(crate) struct PartSpec {
    pub(crate) index: String,
    pub(crate) origin: Origin,
    pub(crate) schema: Arc<Schema>,
    pub(crate) selection: Selection,
    /// A hash of the schema and the segment format. Segments with another one are useless.
    pub(crate) content: u64,
    /// A hash of `content` and the selection. A node answers only a coordinator that has the same.
    pub(crate) version: u64,
}

#[derive(Debug)]
pub(crate) struct IndexSpec {
    pub(crate) schema: Arc<Schema>,
    /// A hash of the schema and the segment format.
    content: u64,
    /// The parts that have buckets.
    pub(crate) parts: Vec<Arc<PartSpec>>,
}

/// All indexes by name. One whose schema this node can't read has the error.
pub(crate) type IndexSpecs = BTreeMap<String, Result<Arc<IndexSpec>, Error>>;

/// Resolves the indexes once for each version of the cluster's property sets.
pub(crate) struct Specs {
    definitions: Definitions,
    properties: Properties,
    known: Mutex<Option<(PropertySets, Arc<IndexSpecs>)>>,
}

impl Specs {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let properties = cluster.properties_of(Definitions::SERVICE);
        Self { definitions: Definitions::new(cluster), properties, known: Mutex::default() }
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    pub(crate) fn current(&self) -> Arc<IndexSpecs> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let sets = self.properties.current();
            if let Some((_, specs)) = known.as_ref().filter(|(of, _)| of.is_same(&sets)) {
                return specs.clone();
            }
            // If the sets change meanwhile, the result mixes two versions, and the next iteration discards it.
            let previous = known.take().map(|(_, specs)| specs).unwrap_or_default();
            *known = Some((sets, Arc::new(self.resolve(&previous))));
        }
    }

    fn resolve(&self, previous: &IndexSpecs) -> IndexSpecs {
        let mut schemas = BTreeMap::new();
        let mut specs = IndexSpecs::new();
        for index in self.definitions.indexes() {
            let schema =
                schemas.entry(index.schema.clone()).or_insert_with(|| self.schema(&index.schema, previous));
            let spec = schema.clone().map(|(schema, content)| {
                Arc::new(IndexSpec::new(
                    &index.name,
                    schema,
                    content,
                    &self.definitions.attachments(&index.name),
                ))
            });
            specs.insert(index.name, spec);
        }
        specs
    }

    /// Returns a schema and its hash. It is parsed only if none of the `previous` indexes has it.
    fn schema(&self, name: &str, previous: &IndexSpecs) -> Result<(Arc<Schema>, u64), Error> {
        let content = hash(&[&FORMAT.to_le_bytes(), &self.definitions.schema_xml(name)?]);
        match previous.values().flatten().find(|spec| spec.content == content) {
            Some(spec) => Ok((spec.schema.clone(), content)),
            None => Ok((Arc::new(self.definitions.schema(name)?), content)),
        }
    }
}

impl IndexSpec {
    fn new(index: &str, schema: Arc<Schema>, content: u64, attachments: &[Attachment]) -> Self {
        let part = |origin: Origin| {
            let is_crdts = origin == Origin::Crdts;
            let selection = Selection::of(attachments.iter().filter(|it| it.datatype.is_some() == is_crdts));
            let mut version = content.to_le_bytes().to_vec();
            for (prefix, mode) in selection.modes() {
                put_part(&mut version, &prefix);
                version.push(mode);
            }
            let (index, schema, version) = (index.to_owned(), schema.clone(), hash(&[&version]));
            (!selection.0.is_empty())
                .then(|| Arc::new(PartSpec { index, origin, schema, selection, content, version }))
        };
        Self {
            parts: [Origin::Objects, Origin::Crdts].into_iter().filter_map(part).collect(),
            schema,
            content,
        }
    }
}

impl PartSpec {
    /// Returns the prefix of the names of the part's files, which is safe on any file system.
    pub(crate) fn file_stem(&self) -> String {
        let origin = match self.origin {
            Origin::Objects => "kv",
            Origin::Crdts => "dt",
        };
        format!("{}-{origin}", &blake3::hash(self.index.as_bytes()).to_hex()[..32])
    }
}

impl Selection {
    fn of<'a>(attachments: impl Iterator<Item = &'a Attachment>) -> Self {
        let mut prefixes = BTreeMap::new();
        for attachment in attachments {
            let prefix = |bucket: Option<&[u8]>| {
                let mut prefix = type_prefix(&attachment.bucket_type);
                bucket.into_iter().for_each(|bucket| put_part(&mut prefix, bucket));
                prefix
            };
            for bucket in &attachment.except {
                prefixes.entry(prefix(Some(bucket))).or_insert(None);
            }
            let Attachment { n_val, keeps_siblings, datatype, .. } = *attachment;
            let treatment = Treatment { n_val, keeps_siblings, kind: datatype.map(kind_of) };
            prefixes.insert(prefix(attachment.bucket.as_deref()), Some(treatment));
        }
        Self(prefixes)
    }

    /// Returns how a row is indexed, or `None` if it is not.
    pub(crate) fn treatment(&self, row: &[u8]) -> Option<Treatment> {
        *lookup(&self.0, row)?
    }

    /// Returns the distinct replication factors of the selected buckets, in ascending order.
    pub(crate) fn n_vals(&self) -> Vec<u8> {
        let mut n_vals: Vec<u8> = self.0.values().flatten().map(|treatment| treatment.n_val).collect();
        n_vals.sort_unstable();
        n_vals.dedup();
        n_vals
    }

    /// Returns each prefix with a number for how its rows become documents, which is 0 if they don't.
    pub(crate) fn modes(&self) -> Vec<(Vec<u8>, u8)> {
        let mode = |treatment: Treatment| match treatment.kind {
            None => 1 + u8::from(treatment.keeps_siblings),
            Some(Kind::Counter) => 3,
            Some(Kind::Set) => 4,
            Some(Kind::Gset) => 5,
            Some(Kind::Hll) => 6,
            Some(Kind::Map | Kind::Register | Kind::Flag) => 7,
        };
        self.0.iter().map(|(prefix, treatment)| (prefix.clone(), treatment.map_or(0, mode))).collect()
    }

    /// Returns whether the rows that were indexed with the [modes](Selection::modes) `earlier`, and still are selected,
    /// have the same documents now.
    pub(crate) fn keeps_documents_of(&self, earlier: &[(Vec<u8>, u8)]) -> bool {
        let [before, now]: [BTreeMap<_, _>; 2] = [earlier.to_vec(), self.modes()].map(BTreeMap::from_iter);
        before.keys().chain(now.keys()).all(|prefix| match (lookup(&before, prefix), lookup(&now, prefix)) {
            (Some(before @ 1..), Some(now @ 1..)) => before == now,
            _ => true,
        })
    }
}

/// Returns the entry for the bucket of a row key or prefix, or else that for its bucket type.
fn lookup<'a, T>(prefixes: &'a BTreeMap<Vec<u8>, T>, row: &[u8]) -> Option<&'a T> {
    let type_bytes = row.len() - take_type(row)?.1.len();
    // The prefixes name types and buckets, whatever their placement.
    let get = |bytes: usize| prefixes.get(&*with_placement(&row[..bytes], Placement::Key));
    get(bucket_bytes(row)).or_else(|| get(type_bytes))
}

fn kind_of(datatype: DataType) -> Kind {
    match datatype {
        DataType::Counter => Kind::Counter,
        DataType::Set => Kind::Set,
        DataType::GSet => Kind::Gset,
        DataType::Map => Kind::Map,
        DataType::Hll => Kind::Hll,
    }
}

fn hash(parts: &[&[u8]]) -> u64 {
    rondel_core::vnode::Digest::of(parts).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use rondel_buckets::Bucket;

    fn attached(bucket: Option<&'static str>, except: &[&'static str], keeps_siblings: bool) -> Attachment {
        let except = except.iter().map(|name| Bytes::from(*name)).collect();
        let (bucket_type, bucket) = (Bytes::from("shop"), bucket.map(Bytes::from));
        Attachment { bucket_type, bucket, except, datatype: None, n_val: 3, keeps_siblings }
    }

    fn selection(attachments: &[Attachment]) -> Selection {
        Selection::of(attachments.iter())
    }

    #[test]
    fn a_bucket_overrides_its_type() {
        let selection =
            selection(&[attached(None, &["logs", "carts"], false), attached(Some("carts"), &[], true)]);
        let keeps = |kind: &'static str, name: &'static str| {
            let row = Bucket::typed(kind, name).unwrap().row(b"key").unwrap();
            selection.treatment(&row).map(|treatment| treatment.keeps_siblings)
        };
        assert_eq!(keeps("shop", "orders"), Some(false));
        assert_eq!(keeps("shop", "carts"), Some(true));
        assert_eq!(keeps("shop", "logs"), None);
        assert_eq!(keeps("sho", "orders"), None);
        assert_eq!(selection.treatment(b"\xff"), None);
    }

    #[test]
    fn documents_stay_valid_unless_a_selected_bucket_is_treated_differently() {
        let earlier = selection(&[attached(Some("carts"), &[], true)]).modes();
        assert!(selection(&[attached(None, &[], true)]).keeps_documents_of(&earlier));
        assert!(selection(&[attached(None, &["carts"], false)]).keeps_documents_of(&earlier));
        assert!(!selection(&[attached(None, &[], false)]).keeps_documents_of(&earlier));
    }
}
