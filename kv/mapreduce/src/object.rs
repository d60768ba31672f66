//! An object as functions see it: the JSON of Riak's JavaScript interface.

use crate::json::{self, Text};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rondel_kv::{Content, Link, Sibling};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Map, Value};
use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

const USER_METADATA: &str = "X-Riak-Meta";
const USER_METADATA_PREFIX: &str = "X-Riak-Meta-";
/// The last second that an HTTP date can express.
const DATE_MAX: Duration = Duration::from_secs(253_402_300_799);

#[derive(Serialize)]
pub(crate) struct ObjectJson<'a> {
    bucket_type: Text<'a>,
    bucket: Text<'a>,
    key: Text<'a>,
    vclock: String,
    values: Vec<ValueJson<'a>>,
}

#[derive(Serialize)]
struct ValueJson<'a> {
    metadata: Metadata<'a>,
    data: Text<'a>,
}

struct Metadata<'a> {
    content: &'a Content,
    /// `None` for a value that is not written yet.
    version: Option<&'a Sibling>,
}

impl<'a> ObjectJson<'a> {
    /// Describes a stored object, given its bucket type, bucket and key.
    pub(crate) fn stored(name: [&'a [u8]; 3], context: &[u8], siblings: &'a [Sibling]) -> Self {
        let values = siblings.iter().map(|sibling| ValueJson::of(&sibling.content, Some(sibling)));
        Self { vclock: BASE64_STANDARD.encode(context), values: values.collect(), ..Self::named(name) }
    }

    /// Describes a write.
    pub(crate) fn written(name: [&'a [u8]; 3], content: &'a Content) -> Self {
        Self::of_contents(name, std::slice::from_ref(content))
    }

    /// Describes siblings without their versions.
    pub(crate) fn of_contents(name: [&'a [u8]; 3], contents: &'a [Content]) -> Self {
        Self {
            values: contents.iter().map(|content| ValueJson::of(content, None)).collect(),
            ..Self::named(name)
        }
    }

    fn named(name: [&'a [u8]; 3]) -> Self {
        let [bucket_type, bucket, key] = name.map(Text);
        Self { bucket_type, bucket, key, vclock: String::new(), values: Vec::new() }
    }
}

impl<'a> ValueJson<'a> {
    fn of(content: &'a Content, version: Option<&'a Sibling>) -> Self {
        Self { metadata: Metadata { content, version }, data: Text(&content.value) }
    }
}

/// Returns a link as `[bucket, key, tag]`.
pub(crate) fn link_json(Link { bucket, key, tag }: &Link) -> [Text<'_>; 3] {
    [bucket, key, tag].map(|part| Text(part.as_deref().unwrap_or_default()))
}

impl Serialize for Metadata<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (content, mut map) = (self.content, out.serialize_map(None)?);
        for (name, value) in [
            ("content-type", &content.content_type),
            ("charset", &content.charset),
            ("content-encoding", &content.content_encoding),
        ] {
            value.as_deref().map(|value| map.serialize_entry(name, &Text(value))).transpose()?;
        }
        if let Some(version) = self.version {
            let modified = UNIX_EPOCH + Duration::from_micros(version.last_modified_us()).min(DATE_MAX);
            map.serialize_entry("X-Riak-VTag", &version.vtag())?;
            map.serialize_entry("X-Riak-Last-Modified", &httpdate::fmt_http_date(modified))?;
        }
        if content.tombstone {
            map.serialize_entry("X-Riak-Deleted", "true")?;
        }
        if let Some(expires_at_ms) = content.expires_at_ms {
            map.serialize_entry("expires_at_ms", &expires_at_ms)?;
        }
        let pairs = content.user_metadata.iter().map(|(name, value)| {
            (
                format!("{USER_METADATA_PREFIX}{}", String::from_utf8_lossy(name)),
                Text(value.as_deref().unwrap_or_default()),
            )
        });
        map.serialize_entry(USER_METADATA, &pairs.collect::<BTreeMap<_, _>>())?;
        map.serialize_entry("index", &index_json(content))?;
        map.serialize_entry("Links", &content.links.iter().map(link_json).collect::<Vec<_>>())?;
        map.end()
    }
}

/// Returns each index field with its term, or with a list if it has several.
fn index_json(content: &Content) -> BTreeMap<String, Value> {
    let mut fields = BTreeMap::<String, Vec<Value>>::new();
    for (field, term) in &content.indexes {
        let (field, term) =
            (String::from_utf8_lossy(field).to_ascii_lowercase(), term.as_deref().unwrap_or_default());
        // JavaScript would round a larger integer, so that one stays a string.
        let number = str::from_utf8(term).ok().and_then(|term| term.trim().parse::<i64>().ok());
        let number = number.filter(|number| field.ends_with("_int") && number.unsigned_abs() < 1 << 53);
        fields
            .entry(field)
            .or_default()
            .push(number.map_or_else(|| serde_json::json!(Text(term)), Value::from));
    }
    let single = |mut terms: Vec<Value>| if terms.len() == 1 { terms.remove(0) } else { terms.into() };
    fields.into_iter().map(|(field, terms)| (field, single(terms))).collect()
}

/// An index field and one of its terms, as [`Content`] has them.
type IndexEntry = (Vec<u8>, Option<Vec<u8>>);

/// Reverses [`index_json`].
pub(crate) fn index_entries(fields: &Map<String, Value>) -> Result<Vec<IndexEntry>, String> {
    let mut entries = Vec::new();
    for (field, terms) in fields {
        for term in terms.as_array().map_or(std::slice::from_ref(terms), Vec::as_slice) {
            let term = if term.is_number() { term.to_string().into() } else { json::bytes(term)?.into() };
            entries.push((field.clone().into(), Some(term)));
        }
    }
    Ok(entries)
}

/// Applies a hook's changes to a write. The parts that it has not changed keep their exact bytes.
pub(crate) fn apply_changes(content: &mut Content, before: &Value, after: &Value) -> Result<(), String> {
    let changed = |path: &str| {
        let pointer = format!("/values/0/{path}");
        let new = after.pointer(&pointer);
        (new != before.pointer(&pointer)).then(|| new.unwrap_or(&Value::Null))
    };
    let bytes = |value: &Value| json::bytes(value).map(Vec::from);
    let entries = |value: &Value| value.as_object().cloned().unwrap_or_default();
    if let Some(data) = changed("data") {
        content.value = bytes(data).map_err(|why| format!("the data of the returned object: {why}"))?;
    }
    for (path, field) in [
        ("metadata/content-type", &mut content.content_type),
        ("metadata/charset", &mut content.charset),
        ("metadata/content-encoding", &mut content.content_encoding),
    ] {
        if let Some(value) = changed(path) {
            *field = Some(value).filter(|value| !value.is_null()).map(bytes).transpose()?;
        }
    }
    if let Some(pairs) = changed(&format!("metadata/{USER_METADATA}")) {
        content.user_metadata.clear();
        for (name, value) in entries(pairs) {
            let name = name.strip_prefix(USER_METADATA_PREFIX).unwrap_or(&name);
            content.user_metadata.push((name.into(), Some(bytes(&value)?)));
        }
    }
    if let Some(fields) = changed("metadata/index") {
        content.indexes = index_entries(&entries(fields))?;
    }
    // A hook that builds the metadata anew may not know this field, and must not remove the expiry.
    if let Some(expiry) = changed("metadata/expires_at_ms").filter(|expiry| !expiry.is_null()) {
        content.expires_at_ms =
            Some(expiry.as_u64().ok_or("`expires_at_ms` must be milliseconds since 1970")?);
    }
    if let Some(links) = changed("metadata/Links") {
        content.links.clear();
        for link in links.as_array().into_iter().flatten() {
            let [bucket, key, tag] = [0, 1, 2].map(|part| bytes(&link[part]).map(Some));
            content.links.push(Link { bucket: bucket?, key: key?, tag: tag? });
        }
    }
    Ok(())
}
