//! Objects, values and causal contexts.

use bytes::Bytes;
use rondel_proto::riak::messages::{RpbContent, RpbGetResp, RpbPair};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A value and its metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Value {
    /// The value itself.
    pub bytes: Bytes,
    /// Its media type, such as `application/json`.
    pub content_type: Bytes,
    /// User metadata, which the server does not interpret.
    pub meta: Vec<(Bytes, Bytes)>,
    /// Secondary index entries: a field that ends in `_bin` or `_int`, and a term.
    pub indexes: Vec<(Bytes, Bytes)>,
    /// For writes: the time to live, with a resolution of one second. Defaults to the bucket's.
    pub ttl: Option<Duration>,
    /// For reads: when the value was written.
    pub written_at: Option<SystemTime>,
    /// For reads and [updates](crate::Bucket::update): when the value expires.
    pub expires_at: Option<SystemTime>,
}

impl Value {
    /// Creates a value with the given media type.
    pub fn new(content_type: impl Into<Bytes>, bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), content_type: content_type.into(), ..Self::default() }
    }

    /// Adds a secondary index entry.
    #[must_use]
    pub fn indexed(mut self, field: impl Into<Bytes>, term: impl ToString) -> Self {
        self.indexes.push((field.into(), term.to_string().into()));
        self
    }

    /// Sets the time to live.
    #[must_use]
    pub fn expiring(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Returns the value as text, if it is UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok()
    }

    pub(crate) fn into_content(self) -> RpbContent {
        RpbContent {
            value: self.bytes,
            content_type: Some(self.content_type).filter(|kind| !kind.is_empty()),
            usermeta: pairs(self.meta),
            indexes: pairs(self.indexes),
            ..RpbContent::default()
        }
    }

    pub(crate) fn of(content: RpbContent) -> Self {
        let written = content.last_mod.map(|s| {
            Duration::new(s.into(), content.last_mod_usecs.unwrap_or(0).min(999_999).saturating_mul(1_000))
        });
        Self {
            bytes: content.value,
            content_type: content.content_type.unwrap_or_default(),
            meta: unpaired(content.usermeta),
            indexes: unpaired(content.indexes),
            ttl: None,
            written_at: written.and_then(|since| UNIX_EPOCH.checked_add(since)),
            expires_at: content
                .expires_at_ms
                .and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms))),
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::new("text/plain", text)
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self::new("application/octet-stream", bytes)
    }
}

/// A key's contents: one value, or several siblings after concurrent writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Object {
    /// The siblings, newest first. Never empty.
    pub values: Vec<Value>,
    /// The causal context. A write with this context replaces exactly these values.
    pub context: Context,
}

impl Object {
    /// The only value, or the newest.
    #[must_use]
    pub fn value(&self) -> &Value {
        &self.values[0]
    }

    /// Returns `None` if the response has no live value.
    pub(crate) fn of(answer: RpbGetResp) -> Option<Self> {
        let live = answer.content.into_iter().filter(|content| content.deleted != Some(true));
        let values: Vec<Value> = live.map(Value::of).collect();
        let context = Context(answer.vclock);
        (!values.is_empty()).then_some(Self { values, context })
    }
}

/// A causal context: an opaque record of what a client has read. The default is empty, and replaces nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Context(pub(crate) Option<Bytes>);

impl Context {
    /// Returns the fencing token of an object in a consistent bucket, and `None` for any other context. Each write of a
    /// key has a higher token than all earlier ones, also after a delete. Tokens are not consecutive.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        // Format 1, a clock, one entry (incarnation, birth, counter) and a checksum, all in little-endian order.
        let [1, rest @ ..] = self.0.as_deref()? else { return None };
        let (_clock, rest) = rest.split_first_chunk::<8>()?;
        let entry = rest.strip_prefix(&1_u16.to_le_bytes())?;
        let (_birth, rest) =
            entry.strip_prefix(&TOKEN_INCARNATION.to_le_bytes())?.split_first_chunk::<8>()?;
        let (counter, checksum) = rest.split_first_chunk()?;
        (checksum.len() == 4).then(|| u64::from_le_bytes(*counter))
    }
}

/// Wraps the `vclock` of a response.
impl From<Bytes> for Context {
    fn from(vclock: Bytes) -> Self {
        Self(Some(vclock).filter(|bytes| !bytes.is_empty()))
    }
}

/// The incarnation that marks a context's only entry as a fencing token.
const TOKEN_INCARNATION: u64 = u64::MAX;

fn pairs(pairs: Vec<(Bytes, Bytes)>) -> Vec<RpbPair> {
    pairs.into_iter().map(|(key, value)| RpbPair { key, value: Some(value) }).collect()
}

fn unpaired(pairs: Vec<RpbPair>) -> Vec<(Bytes, Bytes)> {
    pairs.into_iter().map(|RpbPair { key, value }| (key, value.unwrap_or_default())).collect()
}
