//! The conversion of stored objects and CRDTs into documents.

use crate::spec::{Origin, PartSpec, Treatment};
use bytes::Bytes;
use rondel_core::{
    Cluster,
    proto::Msg,
    register::{RegisterError, RegisterVnode},
    request::{Options, RequestError},
    vnode::Vnode,
};
use rondel_dt::{DtVnode, Value as Crdt};
use rondel_fulltext::{Body, Document, PREVIOUS_FORMAT, Row, Schema, Source, Value};
use rondel_kv::{ConsistentObject, Content, KvVnode};
use std::borrow::Cow;

/// The expiry time of a document that never expires.
const NEVER: u64 = u64::MAX;
/// Once the documents of a row take this much memory, its further content is marked as too large.
const ROW_MEMORY_BYTES_MAX: usize = 64 << 20;

pub(crate) type ConsistentVnode = RegisterVnode<ConsistentObject>;

/// A service whose items can be indexed.
pub(crate) trait Searchable: Vnode {
    const ORIGIN: Origin;

    /// Returns the documents of an item with their expiry times. The result must not depend on the node or the time.
    fn documents(
        schema: &Schema,
        name: [&[u8]; 3],
        item: &Msg<Self::Item>,
        how: Treatment,
    ) -> Vec<(Document, u64)>;

    /// Reads a row as a get would, with the replication factor `n`.
    fn read_row(
        cluster: &Cluster,
        key: Bytes,
        n: Option<u8>,
    ) -> impl Future<Output = Result<Option<Msg<Self::Item>>, RequestError>> + Send {
        let service = cluster.service::<Self>();
        async move { Ok(service.read(key).options(Options { n, ..Options::default() }).await?.item) }
    }
}

/// Returns a row as the index holds it. A row that readers see nothing of has no documents.
pub(crate) fn row<V: Searchable>(
    part: &PartSpec,
    key: Bytes,
    item: Option<&Msg<V::Item>>,
    digest: u64,
) -> Row {
    let documents = match (item, rondel_buckets::parts(&key), part.selection.treatment(&key)) {
        (Some(item), Some(name), Some(how)) => V::documents(&part.schema, name, item, how),
        _ => Vec::new(),
    };
    Row { position: V::position(&key).0, key, digest, documents }
}

/// Replaces the documents of a row that can't be indexed by ones that `_yz_err:1` finds.
pub(crate) fn mark_unreadable(schema: &Schema, row: &mut Row) {
    let Some(name) = rondel_buckets::parts(&row.key) else { return row.documents.clear() };
    for (document, _) in &mut row.documents {
        *document = schema.extract(&source(name, Body::Unreadable));
    }
}

fn source<'a>([bucket_type, bucket, key]: [&'a [u8]; 3], body: Body<'a>) -> Source<'a> {
    Source { bucket_type, bucket, key, vtag: None, body, metadata: &[] }
}

/// Returns the document of a sibling, and adds its memory to `row_bytes`.
fn extract_sibling(schema: &Schema, mut source: Source<'_>, row_bytes: &mut usize) -> Document {
    if *row_bytes >= ROW_MEMORY_BYTES_MAX {
        source.body = Body::Unreadable;
    }

    let document = schema.extract(&source);
    *row_bytes += document.memory_bytes();
    document
}

fn extract_content(
    schema: &Schema,
    name: [&[u8]; 3],
    content: &Content,
    vtag: Option<&str>,
    row_bytes: &mut usize,
) -> Document {
    let content_type = text(content.content_type.as_ref());
    let charset = text(content.charset.as_ref());
    let encoding = text(content.content_encoding.as_ref());
    let body = Body::Value {
        content_type: content_type.as_deref().unwrap_or_default(),
        charset: charset.as_deref(),
        content_encoding: encoding.as_deref(),
        bytes: &content.value,
    };

    let metadata = content.user_metadata.iter();
    let metadata: Vec<_> =
        metadata.map(|(name, value)| (&name[..], value.as_deref().unwrap_or_default())).collect();

    extract_sibling(schema, Source { vtag, metadata: &metadata, ..source(name, body) }, row_bytes)
}

fn text(bytes: Option<&Vec<u8>>) -> Option<Cow<'_, str>> {
    bytes.map(|bytes| String::from_utf8_lossy(bytes))
}

impl Searchable for KvVnode {
    const ORIGIN: Origin = Origin::Objects;

    fn documents(
        schema: &Schema,
        name: [&[u8]; 3],
        item: &Msg<Self::Item>,
        how: Treatment,
    ) -> Vec<(Document, u64)> {
        // At time 0 nothing has expired. Each query checks the expiry times.
        let mut siblings = rondel_kv::Fetched::from_object(item, 0, how.keeps_siblings)
            .map_or_else(Vec::new, |fetched| fetched.siblings);
        siblings.retain(|sibling| !sibling.content.tombstone);
        let mut row_bytes = 0;
        let documents = siblings.iter().map(|sibling| {
            let vtag = (siblings.len() > 1).then(|| sibling.vtag());
            let document = extract_content(schema, name, &sibling.content, vtag.as_deref(), &mut row_bytes);
            (document, sibling.content.expires_at_ms.unwrap_or(NEVER))
        });
        documents.collect()
    }
}

impl Searchable for ConsistentVnode {
    const ORIGIN: Origin = Origin::ConsistentObjects;

    fn documents(
        schema: &Schema,
        name: [&[u8]; 3],
        item: &Msg<Self::Item>,
        _: Treatment,
    ) -> Vec<(Document, u64)> {
        let Some(object) = Self::value(item) else { return Vec::new() };
        let object: ConsistentObject = object.to_owned();

        // A consistent key expires by a delete, whatever the wall clock says.
        vec![(extract_content(schema, name, object.content(), None, &mut 0), NEVER)]
    }

    /// Reads by consensus, since the newest value of a quorum may never have been chosen.
    async fn read_row(
        cluster: &Cluster,
        key: Bytes,
        n: Option<u8>,
    ) -> Result<Option<Msg<Self::Item>>, RequestError> {
        let mut registers = cluster.registers::<ConsistentObject>();
        if let Some(n) = n {
            registers = registers.n(n);
        }

        registers.get_row(&key).await.map_err(RegisterError::into_request_error)
    }
}

impl Searchable for DtVnode {
    const ORIGIN: Origin = Origin::Crdts;

    fn documents(
        schema: &Schema,
        name: [&[u8]; 3],
        item: &Msg<Self::Item>,
        how: Treatment,
    ) -> Vec<(Document, u64)> {
        let Some(fetched) = how.kind.and_then(|kind| rondel_dt::Fetched::from_facts(item, kind)) else {
            return Vec::new();
        };
        let mut fields = Vec::new();
        let paths: &[&str] = match &fetched.value {
            Crdt::Map(_) => &[""],
            Crdt::Gset(_) if schema.format() == PREVIOUS_FORMAT => &["set"],
            Crdt::Gset(_) => &["set", "gset"],
            other => &[other.kind().word()],
        };
        let mut row_bytes = 0;
        for path in paths {
            flatten(path, &fetched.value, &mut |name, value| {
                // Each element of a set gets a copy of the set's path.
                row_bytes += size_of::<(String, Value)>() + name.len();
                if row_bytes < ROW_MEMORY_BYTES_MAX {
                    fields.push((name.to_owned(), value));
                }
            });
        }

        let body = if row_bytes < ROW_MEMORY_BYTES_MAX { Body::Fields(fields) } else { Body::Unreadable };
        vec![(schema.extract(&source(name, body)), NEVER)]
    }
}

/// Lists the values of a CRDT under Riak's field names, such as `address_map.city_register`.
fn flatten(path: &str, value: &Crdt, visit: &mut impl FnMut(&str, Value)) {
    let text = |bytes: &Bytes| Value::Text(String::from_utf8_lossy(bytes).into_owned());
    // A number beyond 64 bits becomes text, which a numeric field reports as an error.
    let number =
        |number: i128| i64::try_from(number).map_or_else(|_| Value::Text(number.to_string()), Value::Integer);
    match value {
        Crdt::Counter(count) => visit(path, number(*count)),
        Crdt::Hll(estimate) => visit(path, number((*estimate).into())),
        Crdt::Flag(is_on) => visit(path, Value::Boolean(*is_on)),
        Crdt::Register(bytes) => visit(path, text(bytes)),
        Crdt::Set(elements) | Crdt::Gset(elements) => {
            elements.iter().for_each(|element| visit(path, text(element)));
        }
        Crdt::Map(entries) => {
            for (field, value) in entries {
                let (dot, name) =
                    (if path.is_empty() { "" } else { "." }, String::from_utf8_lossy(&field.name));
                flatten(&format!("{path}{dot}{name}_{}", field.kind.word()), value, visit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_field_names_count_towards_the_memory_limit_of_a_row() {
        let schema = Schema::builtin("_auto").unwrap();
        let body = Body::Fields(vec![("n".repeat(255), Value::Integer(0)); 100]);
        let mut row_bytes = ROW_MEMORY_BYTES_MAX - 25_500;
        let mut is_indexed = || {
            let document = extract_sibling(&schema, source([b"t", b"b", b"k"], body.clone()), &mut row_bytes);
            document.fields.iter().all(|(name, _)| name != "_yz_err")
        };

        assert!(is_indexed());
        assert!(!is_indexed());
    }
}
