//! The format of definitions in the cluster state: one property set of JSON for each index and each schema.
//!
//! A schema's XML is compressed, since the catalog is small, and in Base64, since backups hold property sets as text.

use super::{Definitions, IndexDefinition};
use crate::error::Error;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::{Compression, read::ZlibDecoder, read::ZlibEncoder};
use rondel_core::consensus::{PROPERTY_SET_BYTES_MAX, PropertySet};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::Read as _;

/// Sorts before [`SCHEMA_PREFIX`], so a replication link copies an index before it decides whether it needs a schema.
pub(super) const INDEX_PREFIX: &str = "index/";
pub(super) const SCHEMA_PREFIX: &str = "schema/";
/// The most bytes of a compressed schema. Its Base64 leaves a kilobyte of the set for the name and the JSON.
const COMPRESSED_BYTES_MAX: usize = (PROPERTY_SET_BYTES_MAX - 1024) / 4 * 3;

/// An index without its name.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct StoredIndex {
    pub(super) schema: String,
    pub(super) n_val: u8,
}

impl StoredIndex {
    /// Returns `None` for a tombstone.
    pub(super) fn read(set: &PropertySet) -> Option<Self> {
        serde_json::from_slice(&set.properties).ok()
    }

    pub(super) fn write(&self) -> PropertySet {
        to_set(&json!({ "schema": self.schema, "n_val": self.n_val }))
    }

    pub(super) fn named(self, name: &str) -> IndexDefinition {
        IndexDefinition { name: name.to_owned(), schema: self.schema, n_val: self.n_val }
    }
}

/// Returns the set that stands for a deleted index.
pub(super) fn tombstone() -> PropertySet {
    to_set(&json!({ "deleted": true }))
}

pub(super) fn write_schema(xml: &[u8]) -> Result<PropertySet, Error> {
    let mut compressed = Vec::new();
    ZlibEncoder::new(xml, Compression::best())
        .read_to_end(&mut compressed)
        .map_err(|error| Error::Invalid(format!("the schema can't be compressed: {error}")))?;
    if compressed.len() > COMPRESSED_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "the schema has {} bytes when it is compressed; at most {COMPRESSED_BYTES_MAX} are allowed",
            compressed.len()
        )));
    }
    Ok(to_set(&json!({ "zlib": BASE64_STANDARD.encode(compressed) })))
}

/// Returns a schema's XML, or `None` if the set is malformed or inflates beyond the limit.
pub(super) fn read_schema(set: &PropertySet) -> Option<Vec<u8>> {
    let json: Value = serde_json::from_slice(&set.properties).ok()?;
    let compressed = BASE64_STANDARD.decode(json.get("zlib")?.as_str()?).ok()?;
    let mut xml = Vec::new();
    let mut bounded = ZlibDecoder::new(&compressed[..]).take(Definitions::SCHEMA_BYTES_MAX as u64 + 1);
    bounded.read_to_end(&mut xml).ok()?;
    (xml.len() <= Definitions::SCHEMA_BYTES_MAX).then_some(xml)
}

/// The set's own `n_val` is 1, because a higher one could raise the replica count of the cluster.
fn to_set(json: &Value) -> PropertySet {
    PropertySet::new(1, json.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_never_changes() {
        let index = StoredIndex { schema: "_auto".into(), n_val: 5 };
        assert_eq!(index.write(), PropertySet::new(1, br#"{"schema":"_auto","n_val":5}"#.to_vec()));
        assert_eq!(StoredIndex::read(&index.write()), Some(index));
        assert_eq!(StoredIndex::read(&tombstone()), None);
        assert_eq!(read_schema(&to_set(&json!({ "zlib": "eJyzSdS3AwACswEL" }))).unwrap(), b"<a/>");
    }

    #[test]
    fn a_schema_is_bounded_both_compressed_and_inflated() {
        let mut rng = fastrand::Rng::with_seed(1);
        let noise: Vec<u8> = (0..COMPRESSED_BYTES_MAX).map(|_| rng.u8(..)).collect();
        assert!(write_schema(&noise).unwrap_err().to_string().contains("when it is compressed"));
        let spaces = |bytes| read_schema(&write_schema(&vec![b' '; bytes]).unwrap()).map(|xml| xml.len());
        assert_eq!(spaces(Definitions::SCHEMA_BYTES_MAX), Some(Definitions::SCHEMA_BYTES_MAX));
        assert_eq!(spaces(Definitions::SCHEMA_BYTES_MAX + 1), None);
    }
}
