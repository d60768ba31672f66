//! Object content: a value and its metadata.

use rondel_core::{
    proto::{Wire, hasher::BufferedHasher},
    wire,
};

/// One value with its metadata: what a client writes, and what a reader gets of each sibling.
///
/// The modification time and version tag are not part of the content. They derive from the write
/// ([`Sibling::last_modified_us`](crate::Sibling::last_modified_us), [`Sibling::vtag`](crate::Sibling::vtag)).
#[wire]
#[derive(PartialEq, Eq, Default)]
pub struct Content {
    /// The value.
    pub value: Vec<u8>,
    /// Its media type.
    pub content_type: Option<Vec<u8>>,
    /// Its character set.
    pub charset: Option<Vec<u8>>,
    /// Its content encoding, such as `gzip`.
    pub content_encoding: Option<Vec<u8>>,
    /// User metadata, in the order given.
    pub user_metadata: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Secondary index entries, as field and term.
    pub indexes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Links to other objects.
    pub links: Vec<Link>,
    /// The expiry time in milliseconds since 1970. The value reads as deleted once the reader's clock reaches it.
    pub expires_at_ms: Option<u64>,
    /// Whether this is a tombstone rather than a value.
    pub tombstone: bool,
}

/// A one-way link to another object.
#[wire]
#[derive(PartialEq, Eq, Default)]
pub struct Link {
    /// The bucket of the object.
    pub bucket: Option<Vec<u8>>,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// What the link means.
    pub tag: Option<Vec<u8>>,
}

impl Content {
    /// Creates a `text/plain` value.
    #[must_use]
    pub fn text(text: impl Into<String>) -> Self {
        let value = text.into().into_bytes();
        Self { value, content_type: Some(b"text/plain".to_vec()), ..Self::default() }
    }

    /// Creates a tombstone.
    #[must_use]
    pub fn tombstone() -> Self {
        Self { tombstone: true, ..Self::default() }
    }

    /// Checks the index fields and terms, as a put does after its pre-commit hooks.
    ///
    /// # Errors
    /// [`Refused`](crate::RequestError::Refused) with the reason.
    pub fn check_indexes(&self) -> Result<(), crate::RequestError> {
        crate::index::check_terms(self)
    }

    /// Returns the approximate size of the value and its metadata in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let pairs = |pairs: &[(Vec<u8>, Option<Vec<u8>>)]| -> usize {
            pairs.iter().map(|(name, value)| name.len() + length(value) + PAIR_BYTES).sum()
        };
        let links: usize = self
            .links
            .iter()
            .map(|link| length(&link.bucket) + length(&link.key) + length(&link.tag) + LINK_BYTES)
            .sum();
        self.value.len()
            + length(&self.content_type)
            + length(&self.charset)
            + length(&self.content_encoding)
            + pairs(&self.user_metadata)
            + pairs(&self.indexes)
            + links
    }

    /// The first 16 bytes of a BLAKE3 hash over all fields, each prefixed with its length. It is independent of the
    /// encoding and must never change.
    pub(crate) fn hash(&self) -> [u8; 16] {
        self.hash_with(&self.value)
    }

    /// Returns the hash that this content would have with another value.
    pub(crate) fn hash_with(&self, value: &[u8]) -> [u8; 16] {
        let mut hasher = Fields::default();
        hasher.bytes(value);
        for field in [&self.content_type, &self.charset, &self.content_encoding] {
            hasher.optional(field.as_deref());
        }
        for pairs in [&self.user_metadata, &self.indexes] {
            hasher.number(pairs.len() as u64);
            for (name, value) in pairs {
                hasher.bytes(name);
                hasher.optional(value.as_deref());
            }
        }
        hasher.number(self.links.len() as u64);
        for Link { bucket, key, tag } in &self.links {
            for field in [bucket, key, tag] {
                hasher.optional(field.as_deref());
            }
        }
        // No real expiry time is `u64::MAX`, so it stands for "never".
        hasher.number(self.expires_at_ms.unwrap_or(u64::MAX));
        hasher.number(u64::from(self.tombstone));
        hasher.finish()
    }
}

impl ArchivedContent {
    /// Decodes all but the value, which may be large.
    pub(crate) fn decode_head(&self) -> Content {
        Content {
            value: Vec::new(),
            content_type: Wire::decode(&self.content_type),
            charset: Wire::decode(&self.charset),
            content_encoding: Wire::decode(&self.content_encoding),
            user_metadata: Wire::decode(&self.user_metadata),
            indexes: Wire::decode(&self.indexes),
            links: Wire::decode(&self.links),
            expires_at_ms: Wire::decode(&self.expires_at_ms),
            tombstone: self.tombstone,
        }
    }
}

/// The approximate encoding overhead of a pair and of a link.
const PAIR_BYTES: usize = 20;
const LINK_BYTES: usize = 36;

/// Hashes a sequence of fields unambiguously.
#[derive(Default)]
pub(crate) struct Fields(BufferedHasher);

impl Fields {
    pub(crate) fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }

    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) {
        self.number(u64::from(bytes.is_some()));
        self.bytes(bytes.unwrap_or_default());
    }

    pub(crate) fn finish(&mut self) -> [u8; 16] {
        self.0.finish()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A content with something in every field.
    pub(crate) fn full() -> Content {
        let bytes = |text: &str| text.as_bytes().to_vec();
        Content {
            value: bytes("value"),
            content_type: Some(bytes("text/plain")),
            charset: Some(bytes("utf-8")),
            content_encoding: Some(bytes("identity")),
            user_metadata: vec![(bytes("colour"), Some(bytes("red"))), (bytes("bare"), None)],
            indexes: vec![(bytes("age_int"), Some(bytes("42")))],
            links: vec![Link { bucket: Some(bytes("b")), key: Some(bytes("k")), tag: None }],
            expires_at_ms: Some(1_700_000_000_000),
            tombstone: false,
        }
    }

    #[test]
    fn the_hash_of_a_known_content_never_changes() {
        let hex = |hash: [u8; 16]| hash.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        assert_eq!(hex(full().hash()), "aeb407192315689a981e96396d508c15");
        assert_eq!(hex(Content::tombstone().hash()), "1890a79d2c09f88009fdc46decaacbd0");
    }

    #[test]
    fn every_field_counts_in_the_hash() {
        let change: [fn(&mut Content); 10] = [
            |content| content.value.push(0),
            |content| content.content_type = None,
            |content| content.charset = Some(Vec::new()),
            |content| content.content_encoding = None,
            |content| content.user_metadata[1].1 = Some(Vec::new()),
            |content| content.user_metadata.swap(0, 1),
            |content| content.indexes.clear(),
            |content| content.links[0].tag = Some(Vec::new()),
            |content| content.expires_at_ms = None,
            |content| content.tombstone = true,
        ];
        let mut hashes: Vec<_> = change
            .iter()
            .map(|change| {
                let mut content = full();
                change(&mut content);
                content.hash()
            })
            .chain([full().hash()])
            .collect();
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), 11);
    }
}
