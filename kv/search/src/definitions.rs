//! Search indexes and schemas, stored as property sets of the cluster state.
//!
//! Reads are local, and changes are committed by consensus. The bucket property `search_index` attaches an index. Since
//! that is a separate property set, a replication link, a restore or a concurrent change can leave a bucket that names a
//! missing index, or an index that names a missing schema. Readers must expect both.
//!
//! Reference: yz_index.erl and yz_schema.erl. Unlike there, an index may have a different `n_val` than its buckets.

mod attachments;
mod stored;

pub use attachments::Attachment;

use crate::error::Error;
use rondel_buckets::{Buckets, Props};
use rondel_core::{Cluster, consensus::PropertySet, node::Properties, ring::REPLICAS_MAX};
use rondel_fulltext::{FORMAT, Schema};
use std::fmt;
use stored::{INDEX_PREFIX, SCHEMA_PREFIX, StoredIndex};

/// The schema of an index that names none.
const DEFAULT_SCHEMA: &str = "_yz_default";
const DEFAULT_N_VAL: u8 = 3;
/// The value of `search_index` that detaches an index, and so is the name of none.
const NO_INDEX: &str = "_dont_index_";
/// The most indexes in a cluster. Each costs every node memory and files.
const INDEXES_MAX: usize = 100;
/// The most bytes of all definitions together: a quarter of the catalog, which also holds users and bucket types.
const DEFINITIONS_BYTES_MAX: usize = 256 << 10;
/// The most buckets that the refusal to delete an index names.
const NAMED_MAX: usize = 5;

/// A search index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexDefinition {
    /// The index's name: ASCII letters, digits, `_`, `-` and `.`, with no `.` at the start.
    pub name: String,
    /// The name of its schema.
    pub schema: String,
    /// Kept for Riak's clients, and without effect: each object is indexed on all of its replicas.
    pub n_val: u8,
}

/// The search indexes and schemas of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Definitions {
    cluster: Cluster,
    properties: Properties,
    buckets: Buckets,
}

impl fmt::Debug for Definitions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Definitions").finish_non_exhaustive()
    }
}

impl Definitions {
    /// The service name under which the catalog stores the definitions.
    pub const SERVICE: &str = "search";
    /// The longest name of an index or a schema.
    pub const NAME_BYTES_MAX: usize = 128;
    /// The longest XML of a schema. Compressed, it must also fit into one property set.
    pub const SCHEMA_BYTES_MAX: usize = 512 << 10;

    /// Returns a handle on this node.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            properties: cluster.properties_of(Self::SERVICE),
            buckets: Buckets::new(cluster, Props::default(), |_, _| Vec::new()),
        }
    }

    /// Creates an index, by default with the schema `_yz_default`. It does nothing if the same index exists.
    ///
    /// The first index permanently excludes members whose release has no search.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name or `n_val`, and [`Error::NoSchema`]. [`Error::Conflict`] if the index exists with
    /// other settings, a limit is reached, or a member may run an earlier release. [`Error::Unavailable`].
    pub async fn create_index(
        &self,
        name: &str,
        schema: Option<&str>,
        n_val: Option<u8>,
    ) -> Result<(), Error> {
        check_name("index", name)?;
        if n_val.is_some_and(|n_val| !(1..=REPLICAS_MAX).contains(&usize::from(n_val))) {
            return Err(Error::Invalid(format!("the n_val of a search index must be 1 to {REPLICAS_MAX}")));
        }
        let schema = schema.unwrap_or(DEFAULT_SCHEMA);
        let definitions = self.clone();
        let schema_name = schema.to_owned();
        self.cluster.job_threads().run(async move { definitions.schema(&schema_name) }).await??;

        self.cluster.operator().exclude_releases_without_coverage().await?;
        let set_name = format!("{INDEX_PREFIX}{name}");
        let to = |held: Option<&PropertySet>| {
            if let Some(index) = held.and_then(StoredIndex::read) {
                if index.schema == schema && n_val.is_none_or(|n_val| n_val == index.n_val) {
                    return Ok(held.cloned());
                }
                return Err(Error::Conflict(format!(
                    "the search index `{name}` exists with the schema `{}` and an n_val of {}: delete it first",
                    index.schema, index.n_val
                )));
            }
            if self.indexes().len() >= INDEXES_MAX {
                return Err(Error::Conflict(format!("a cluster has at most {INDEXES_MAX} search indexes")));
            }
            let set =
                StoredIndex { schema: schema.to_owned(), n_val: n_val.unwrap_or(DEFAULT_N_VAL) }.write();
            self.check_room(&set_name, &set)?;
            Ok(Some(set))
        };
        self.properties.change(&set_name, to).await
    }

    /// Deletes an index. Its schema and the indexed objects stay.
    ///
    /// # Errors
    /// [`Error::NoIndex`], [`Error::Conflict`] while a bucket or bucket type uses it, and [`Error::Unavailable`].
    pub async fn delete_index(&self, name: &str) -> Result<(), Error> {
        let to = |held: Option<&PropertySet>| {
            held.and_then(StoredIndex::read).ok_or_else(|| Error::NoIndex(shortened(name)))?;
            let users = self.attachments(name);
            if !users.is_empty() {
                let named: Vec<String> = users.iter().take(NAMED_MAX).map(Attachment::describe).collect();
                return Err(Error::Conflict(format!(
                    "the search index `{name}` is used by {}{}: set their search_index to {NO_INDEX} first",
                    named.join(", "),
                    if users.len() > NAMED_MAX { " and others" } else { "" }
                )));
            }
            // A replication link copies every missing set, so a tombstone must take the place of this one.
            Ok(self.cluster.operator().has_links().then(stored::tombstone))
        };
        self.properties.change(&format!("{INDEX_PREFIX}{name}"), to).await
    }

    /// Returns an index.
    ///
    /// # Errors
    /// [`Error::NoIndex`].
    pub fn index(&self, name: &str) -> Result<IndexDefinition, Error> {
        let stored =
            self.properties.current().get(&format!("{INDEX_PREFIX}{name}")).and_then(StoredIndex::read);
        stored.map(|index| index.named(name)).ok_or_else(|| Error::NoIndex(shortened(name)))
    }

    /// Returns all indexes, sorted by name.
    #[must_use]
    pub fn indexes(&self) -> Vec<IndexDefinition> {
        let sets = self.properties.current();
        let read = |(name, set): (&str, &PropertySet)| {
            // A restore or a link copies sets unchecked.
            let name = name.strip_prefix(INDEX_PREFIX).filter(|name| is_valid_name(name))?;
            Some(StoredIndex::read(set)?.named(name))
        };
        sets.iter().filter_map(read).collect()
    }

    /// Stores a Solr schema, or replaces one. The indexes that use it are rebuilt.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name, and for XML that is malformed, too large or not supported. [`Error::Conflict`] for
    /// a built-in schema, or if the definitions would become too large. [`Error::Unavailable`].
    pub async fn put_schema(&self, name: &str, xml: &[u8]) -> Result<(), Error> {
        check_name("schema", name)?;
        match Schema::builtin_xml(name) {
            Some(builtin) if builtin.as_bytes() == xml => return Ok(()),
            Some(_) => {
                return Err(Error::Conflict(format!("the schema `{name}` is built in: choose another name")));
            }
            None => {}
        }
        if xml.len() > Self::SCHEMA_BYTES_MAX {
            let (bytes, max) = (xml.len(), Self::SCHEMA_BYTES_MAX);
            return Err(Error::Invalid(format!("the schema has {bytes} bytes; at most {max} are allowed")));
        }
        let xml = xml.to_vec();
        let prepared = self.cluster.job_threads().run(async move {
            Schema::parse(&xml).map_err(|error| Error::Invalid(format!("the schema is invalid: {error}")))?;
            stored::write_schema(&xml)
        });
        let set = prepared.await??;
        let set_name = format!("{SCHEMA_PREFIX}{name}");
        let to = |_: Option<&PropertySet>| self.check_room(&set_name, &set).map(|()| Some(set.clone()));
        self.properties.change(&set_name, to).await
    }

    /// Deletes a stored schema.
    ///
    /// # Errors
    /// [`Error::NoSchema`], [`Error::Conflict`] if it is built in or an index uses it, and [`Error::Unavailable`].
    pub async fn delete_schema(&self, name: &str) -> Result<(), Error> {
        if Schema::builtin_xml(name).is_some() {
            return Err(Error::Conflict(format!("the schema `{name}` is built in, and can't be deleted")));
        }

        let set_name = format!("{SCHEMA_PREFIX}{name}");
        let to = |held: Option<&PropertySet>| {
            held.filter(|set| !Self::is_tombstone(set)).ok_or_else(|| Error::NoSchema(shortened(name)))?;
            match self.indexes_of_set(&set_name).first() {
                Some(index) => Err(Error::Conflict(format!(
                    "the search index `{index}` uses the schema `{name}`: delete it first"
                ))),
                None => Ok(self.cluster.operator().has_links().then(stored::tombstone)),
            }
        };
        self.properties.change(&set_name, to).await
    }

    /// Returns the sorted names of the stored schemas, without the built-in ones.
    pub fn schemas(&self) -> Vec<String> {
        let sets = self.properties.current();
        let live = sets.iter().filter(|(_, set)| !Self::is_tombstone(set));
        live.filter_map(|(name, _)| Some(name.strip_prefix(SCHEMA_PREFIX)?.to_owned())).collect()
    }

    /// Returns the number of indexes as a share of its limit.
    pub fn used_share_of_indexes(&self) -> f64 {
        self.indexes().len() as f64 / INDEXES_MAX as f64
    }

    /// Returns the size of all definitions as a share of its limit.
    pub fn used_share_of_bytes(&self) -> f64 {
        self.bytes_except("") as f64 / DEFINITIONS_BYTES_MAX as f64
    }

    /// Returns the XML of a schema, exactly as it was stored.
    ///
    /// # Errors
    /// [`Error::NoSchema`], or [`Error::Invalid`] if its property set is malformed.
    pub fn schema_xml(&self, name: &str) -> Result<Vec<u8>, Error> {
        if let Some(xml) = Schema::builtin_xml(name) {
            return Ok(xml.into());
        }
        let sets = self.properties.current();
        let set = sets
            .get(&format!("{SCHEMA_PREFIX}{name}"))
            .filter(|set| !Self::is_tombstone(set))
            .ok_or_else(|| Error::NoSchema(shortened(name)))?;
        stored::read_schema(set)
            .ok_or_else(|| Error::Invalid(format!("the stored schema `{name}` is malformed: store it again")))
    }

    /// Returns a schema. Each call parses its XML.
    ///
    /// # Errors
    /// [`Error::NoSchema`], or [`Error::Invalid`] if a later release has stored what this one does not support.
    pub fn schema(&self, name: &str) -> Result<Schema, Error> {
        self.schema_in(name, FORMAT)
    }

    /// Returns a schema for segments of this format.
    pub(crate) fn schema_in(&self, name: &str, format: u32) -> Result<Schema, Error> {
        if let Some(schema) = Schema::builtin_in(name, format) {
            return Ok(schema);
        }
        Schema::parse_in(&self.schema_xml(name)?, format)
            .map_err(|error| Error::Invalid(format!("the stored schema `{name}` can't be used: {error}")))
    }

    /// Whether a property set of [`Definitions::SERVICE`] only records that an index or a schema was deleted.
    #[must_use]
    pub fn is_tombstone(set: &PropertySet) -> bool {
        set.properties == stored::tombstone().properties
    }

    /// Returns the indexes that a property set of [`Definitions::SERVICE`] defines: for an index that index, whether or not
    /// it exists here, and for a schema those that use it.
    #[must_use]
    pub fn indexes_of_set(&self, set_name: &str) -> Vec<String> {
        if let Some(index) = set_name.strip_prefix(INDEX_PREFIX) {
            return vec![index.to_owned()];
        }
        let schema = set_name.strip_prefix(SCHEMA_PREFIX);
        let users = self.indexes().into_iter().filter(|index| Some(index.schema.as_str()) == schema);
        users.map(|index| index.name).collect()
    }

    fn bytes_except(&self, set_name: &str) -> usize {
        let sets = self.properties.current();
        let others = sets.iter().filter(|(name, set)| *name != set_name && !Self::is_tombstone(set));
        others.map(|(name, set)| name.len() + set.properties.len()).sum()
    }

    /// Refuses a set that would take the definitions beyond their limit. A set may always shrink.
    fn check_room(&self, set_name: &str, set: &PropertySet) -> Result<(), Error> {
        let sets = self.properties.current();
        if sets.get(set_name).is_some_and(|held| held.properties.len() >= set.properties.len()) {
            return Ok(());
        }
        let bytes = self.bytes_except(set_name) + set_name.len() + set.properties.len();
        if bytes > DEFINITIONS_BYTES_MAX {
            return Err(Error::Conflict(format!(
                "all search indexes and compressed schemas together would have {bytes} bytes; at most \
                 {DEFINITIONS_BYTES_MAX} are allowed: delete unused schemas"
            )));
        }
        Ok(())
    }
}

fn is_valid_name(name: &str) -> bool {
    (1..=Definitions::NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
        && !name.starts_with('.')
        && name != NO_INDEX
}

fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "`{}` can't be the name of a search {kind}: a name has 1 to {} ASCII letters, digits, `_`, `-` and `.`, does not \
         begin with `.`, and is not {NO_INDEX}",
        shortened(name).escape_debug(),
        Definitions::NAME_BYTES_MAX
    )))
}

/// Truncates a client's name for an error message.
fn shortened(name: &str) -> String {
    name.chars().take(Definitions::NAME_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests;
