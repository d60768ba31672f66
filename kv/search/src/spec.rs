//! What each index must contain, as resolved from the definitions and the bucket properties.

use crate::{Attachment, Definitions, Error, generations::Generations};
use parking_lot::{Mutex, MutexGuard};
use rondel_buckets::{DataType, Placement, bucket_bytes, put_part, take_type, type_prefix, with_placement};
use rondel_core::{
    Cluster,
    env::Env,
    node::{Properties, PropertySets},
};
use rondel_dt::Kind;
use rondel_fulltext::{FORMAT, PREVIOUS_FORMAT, Schema};
use rondel_kv::ConsistentObject;
use std::{collections::BTreeMap, sync::Arc};

/// The service whose rows a part of an index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Objects,
    Crdts,
    ConsistentObjects,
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

/// The prefixes of a [`Selection`], each with a number for how its rows become documents, which is 0 if they don't.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Modes(pub(crate) BTreeMap<Vec<u8>, u8>);

/// The rows of one service in one generation of an index. Each node keeps one set of segments for it.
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

/// One generation of an index.
#[derive(Debug)]
pub(crate) struct IndexSpec {
    /// A hash of the name and the parts' versions. It is short because nodes gossip it.
    pub(crate) id: u32,
    name: String,
    pub(crate) schema: Arc<Schema>,
    /// A hash of the schema's XML and the segment format.
    xml_hash: u64,
    /// The parts that have buckets.
    pub(crate) parts: Vec<Arc<PartSpec>>,
}

/// All indexes by name. One whose schema this node can't read has the error.
pub(crate) type IndexSpecs = BTreeMap<String, Result<Generations, Error>>;

/// Resolves the indexes once for each version of the cluster's property sets.
pub(crate) struct Specs {
    env: Env,
    definitions: Definitions,
    properties: Properties,
    has_consistent_objects: bool,
    resolved: Mutex<Resolved>,
}

#[derive(Default)]
struct Resolved {
    /// The property sets that `indexes` reflects.
    sets: Option<PropertySets>,
    indexes: Arc<IndexSpecs>,
    is_mixed: bool,
}

impl Specs {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            env: cluster.env().clone(),
            definitions: Definitions::new(cluster),
            properties: cluster.properties_of(Definitions::SERVICE),
            has_consistent_objects: cluster.has_registers::<ConsistentObject>(),
            resolved: Mutex::default(),
        }
    }

    pub(crate) fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    pub(crate) fn current(&self) -> Arc<IndexSpecs> {
        self.lock_current().indexes.clone()
    }

    pub(crate) fn generations(&self, index: &str) -> Result<Generations, Error> {
        self.current().get(index).cloned().ok_or_else(|| Error::NoIndex(index.into()))?
    }

    /// Changes the generations of each index.
    pub(crate) fn update(&self, change: impl FnMut(&mut Generations)) {
        Arc::make_mut(&mut self.lock_current().indexes).values_mut().flatten().for_each(change);
    }

    /// Whether new generations have the previous format, because a member may run an earlier release.
    pub(crate) fn is_mixed(&self) -> bool {
        self.lock_current().is_mixed
    }

    pub(crate) fn set_mixed(&self, is_mixed: bool) {
        let mut resolved = self.lock_current();
        if std::mem::replace(&mut resolved.is_mixed, is_mixed) != is_mixed {
            resolved.sets = None;
        }
    }

    /// Makes the generations of the previous format the only ones.
    pub(crate) fn reset_to_previous_format(&self) {
        *self.lock_current() = Resolved { is_mixed: true, ..Resolved::default() };
    }

    fn lock_current(&self) -> MutexGuard<'_, Resolved> {
        let mut resolved = self.resolved.lock();
        loop {
            let sets = self.properties.current();
            if resolved.sets.as_ref().is_some_and(|known| known.is_same(&sets)) {
                return resolved;
            }

            let format = if resolved.is_mixed { PREVIOUS_FORMAT } else { FORMAT };
            let indexes = self.resolve(&resolved.indexes, format);
            // If the sets have changed meanwhile, the result mixes two versions.
            if self.properties.current().is_same(&sets) {
                resolved.indexes = Arc::new(indexes);
                resolved.sets = Some(sets);
            }
        }
    }

    fn resolve(&self, previous: &IndexSpecs, format: u32) -> IndexSpecs {
        let mut schemas = BTreeMap::new();
        let mut specs = IndexSpecs::new();
        for index in self.definitions.indexes() {
            let schema = schemas
                .entry(index.schema.clone())
                .or_insert_with(|| self.schema(&index.schema, format, previous));
            let attachments = self.definitions.attachments(&index.name);
            let selection =
                |origin| Selection::of(attachments.iter().filter(|it| self.origin_of(it) == Some(origin)));

            let generations = schema.clone().map(|(schema, xml_hash)| {
                let target = Arc::new(IndexSpec::new(&index.name, schema, xml_hash, selection));
                match previous.get(&index.name) {
                    Some(Ok(generations)) => generations.with_target(target, self.env.now()),
                    _ => Generations::new(target),
                }
            });
            specs.insert(index.name, generations);
        }
        specs
    }

    /// Returns the service that stores the rows of an attachment, unless this node does not run it.
    fn origin_of(&self, attachment: &Attachment) -> Option<Origin> {
        if self.definitions.is_consistent(&attachment.bucket_type) {
            self.has_consistent_objects.then_some(Origin::ConsistentObjects)
        } else if attachment.datatype.is_some() {
            Some(Origin::Crdts)
        } else {
            Some(Origin::Objects)
        }
    }

    /// Returns a schema and the hash of its XML. It is parsed only if none of the `previous` indexes has it.
    fn schema(&self, name: &str, format: u32, previous: &IndexSpecs) -> Result<(Arc<Schema>, u64), Error> {
        let xml = match Schema::builtin_xml_in(name, format) {
            Some(xml) => xml.into(),
            None => self.definitions.schema_xml(name)?,
        };
        let xml_hash = hash(&[&format.to_le_bytes(), &xml]);

        match previous.values().flatten().find(|index| index.target.xml_hash == xml_hash) {
            Some(index) => Ok((index.target.schema.clone(), xml_hash)),
            None => Ok((Arc::new(self.definitions.schema_in(name, format)?), xml_hash)),
        }
    }
}

impl Origin {
    const ALL: [Self; 3] = [Self::Objects, Self::Crdts, Self::ConsistentObjects];
}

impl IndexSpec {
    fn new(name: &str, schema: Arc<Schema>, xml_hash: u64, selection: impl Fn(Origin) -> Selection) -> Self {
        let content = match schema.format() {
            // Earlier releases have this hash in their manifests and questions.
            PREVIOUS_FORMAT => xml_hash,
            format => hash(&[&format.to_le_bytes(), &schema.fingerprint().to_le_bytes()]),
        };

        let part = |origin: Origin| {
            let selection = selection(origin);
            let mut version = content.to_le_bytes().to_vec();
            for (prefix, mode) in selection.modes().0 {
                put_part(&mut version, &prefix);
                version.push(mode);
            }

            let index = name.to_owned();
            let schema = schema.clone();
            let version = hash(&[&version]);
            (!selection.0.is_empty())
                .then(|| Arc::new(PartSpec { index, origin, schema, selection, content, version }))
        };
        let parts: Vec<_> = Origin::ALL.into_iter().filter_map(part).collect();

        let versions: Vec<u8> = parts.iter().flat_map(|part| part.version.to_le_bytes()).collect();
        let id = (hash(&[name.as_bytes(), &versions]) >> 32) as u32;
        Self { id, name: name.to_owned(), schema, xml_hash, parts }
    }

    /// Returns this generation without the buckets that `target` lacks.
    pub(crate) fn narrowed_to(&self, target: &Self) -> Self {
        Self::new(&self.name, self.schema.clone(), self.xml_hash, |origin| {
            match [self, target].map(|spec| spec.parts.iter().find(|part| part.origin == origin)) {
                [Some(own), Some(target)] => own.selection.narrowed_to(&target.selection),
                _ => Selection::default(),
            }
        })
    }

    pub(crate) fn has_previous_format(&self) -> bool {
        self.schema.format() == PREVIOUS_FORMAT
    }
}

impl PartSpec {
    /// Returns the prefix of the names of the part's files, which is safe on any file system.
    pub(crate) fn file_stem(&self) -> String {
        let origin = match self.origin {
            Origin::Objects => "kv",
            Origin::Crdts => "dt",
            Origin::ConsistentObjects => "consistent-kv",
        };
        let stem = format!("{}-{origin}", &blake3::hash(self.index.as_bytes()).to_hex()[..32]);
        if self.has_previous_format() { stem } else { format!("{stem}-{:016x}", self.version) }
    }

    /// Whether a [file stem](Self::file_stem) is of the previous format, which has no version in it.
    pub(crate) fn is_previous_stem(stem: &str) -> bool {
        stem.ends_with("-kv") || stem.ends_with("-dt")
    }

    pub(crate) fn has_previous_format(&self) -> bool {
        self.schema.format() == PREVIOUS_FORMAT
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

    pub(crate) fn modes(&self) -> Modes {
        let mode = |treatment: Treatment| match treatment.kind {
            None => 1 + u8::from(treatment.keeps_siblings),
            Some(Kind::Counter) => 3,
            Some(Kind::Set) => 4,
            Some(Kind::Gset) => 5,
            Some(Kind::Hll) => 6,
            Some(Kind::Map | Kind::Register | Kind::Flag) => 7,
        };
        Modes(self.0.iter().map(|(prefix, treatment)| (prefix.clone(), treatment.map_or(0, mode))).collect())
    }

    /// Returns the buckets that `target` has too, with its replication factors.
    fn narrowed_to(&self, target: &Self) -> Self {
        let mut prefixes: Vec<_> = self.0.keys().chain(target.0.keys()).collect();
        // A type sorts before its buckets, so a bucket gets an entry only if it differs from its type.
        prefixes.sort();

        let mut narrowed = Self::default();
        for prefix in prefixes {
            let both = self.treatment(prefix).zip(target.treatment(prefix));
            let treatment = both.map(|(own, target)| Treatment { n_val: target.n_val, ..own });
            if treatment != narrowed.treatment(prefix) {
                narrowed.0.insert(prefix.clone(), treatment);
            }
        }
        narrowed
    }
}

impl Modes {
    /// Returns the mode of a row, or `None` if it is not indexed.
    pub(crate) fn of(&self, row: &[u8]) -> Option<u8> {
        lookup(&self.0, row).copied().filter(|mode| *mode != 0)
    }

    /// Whether some bucket is indexed that `earlier` leaves out.
    pub(crate) fn selects_more_than(&self, earlier: &Self) -> bool {
        let mut prefixes = self.0.keys().chain(earlier.0.keys());
        prefixes.any(|prefix| self.of(prefix).is_some() && earlier.of(prefix).is_none())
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
    fn narrowing_removes_detached_buckets_and_adds_none() {
        let all = selection(&[attached(None, &[], true)]);
        let carts = selection(&[attached(Some("carts"), &[], true)]);
        let others = selection(&[attached(None, &["carts"], true)]);

        for subset in [&carts, &others] {
            assert_eq!(all.narrowed_to(subset), *subset);
            assert_eq!(subset.narrowed_to(&all), *subset);
            assert!(all.modes().selects_more_than(&subset.modes()));
            assert!(!subset.modes().selects_more_than(&all.modes()));
        }
        assert_eq!(carts.narrowed_to(&others), Selection::default());
        assert_eq!(carts.narrowed_to(&selection(&[attached(None, &[], false)])), carts);
    }
}
