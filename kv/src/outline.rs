//! Objects without their values, so that no request holds a large value more often than it must.
//!
//! In an *outline*, the length and the hash of each value stand in for it. Equal values have equal stand-ins, so an outline
//! merges, reads and is touched as its object is. A write works without values too, and borrows them when it is encoded.
//!
//! Heads, conditions and touches read outlines, so the network carries no value. A replica still loads its whole row, because
//! one checksum covers it. Such a read repairs nothing: a stale replica would store the outline under the digest of the
//! value.

use crate::{
    content::{ArchivedContent, Content, Link},
    object::{ArchivedObject, ArchivedSibling, Object, Sibling},
};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc, VersionVector},
    proto::{
        Msg,
        id::RequestId,
        rkyv::{
            Archive, Serialize,
            ser::{Allocator, Writer},
            with::{AsVec, Inline},
        },
    },
};

/// An encoded object leaves this much room, so that the store can make it a row without copying it.
const ROW_HEADER_BYTES: usize = 64;

/// Returns the outline of an object.
pub(crate) fn outline(object: &ArchivedObject) -> Object {
    let siblings = object.siblings.iter().map(outline_of_sibling).collect();
    Object { vector: object.vector.to_vector(), siblings }
}

pub(crate) fn outline_of_sibling(stored: &ArchivedSibling) -> Sibling {
    let value = stored.content.value.as_slice();
    let mut sibling = stored.decode_head();
    sibling.content.value =
        [&(value.len() as u64).to_le_bytes()[..], blake3::hash(value).as_bytes()].concat();
    sibling
}

/// Returns the length of the value that a stand-in replaces.
pub(crate) fn value_bytes(stand_in: &[u8]) -> u64 {
    stand_in.first_chunk().map_or(0, |length| u64::from_le_bytes(*length))
}

/// Returns the value of the sibling with this dot.
pub(crate) fn value_at(object: &ArchivedObject, dot: Dot) -> Option<&[u8]> {
    let index = object.siblings.binary_search_by_key(&dot, ArchivedSibling::dot).ok()?;
    Some(&object.siblings[index].content.value)
}

/// Encodes an object with the values that `value_of` lends for its dots, in place of its own.
pub(crate) fn encode_with_values<'a>(object: &'a Object, value_of: impl Fn(Dot) -> &'a [u8]) -> Msg<Object> {
    let siblings = object.siblings.iter().map(|sibling| SiblingRef::new(sibling, value_of(sibling.dot)));
    let siblings: Vec<_> = siblings.collect();

    let values_bytes: usize = siblings.iter().map(|sibling| sibling.content.value.len()).sum();
    let capacity = object.bytes() + values_bytes + ROW_HEADER_BYTES;
    Msg::from_borrowed(&ObjectRef { vector: &object.vector, siblings }, capacity)
}

/// An [`Object`] with borrowed fields. Both have the same encoding.
#[derive(Archive, Serialize)]
#[rkyv(crate = rondel_core::proto::rkyv, as = ArchivedObject, serialize_bounds(__S: Writer + Allocator))]
struct ObjectRef<'a> {
    #[rkyv(with = Inline, omit_bounds)]
    vector: &'a VersionVector,
    #[rkyv(omit_bounds)]
    siblings: Vec<SiblingRef<'a>>,
}

#[derive(Archive, Serialize)]
#[rkyv(crate = rondel_core::proto::rkyv, as = ArchivedSibling, serialize_bounds(__S: Writer + Allocator))]
struct SiblingRef<'a> {
    dot: Dot,
    content_hash: [u8; 16],
    request: RequestId,
    hlc: Hlc,
    #[rkyv(omit_bounds)]
    content: ContentRef<'a>,
}

type Pairs = Vec<(Vec<u8>, Option<Vec<u8>>)>;

#[derive(Archive, Serialize)]
#[rkyv(crate = rondel_core::proto::rkyv, as = ArchivedContent, serialize_bounds(__S: Writer + Allocator))]
struct ContentRef<'a> {
    #[rkyv(with = AsVec, omit_bounds)]
    value: &'a [u8],
    #[rkyv(with = Inline, omit_bounds)]
    content_type: &'a Option<Vec<u8>>,
    #[rkyv(with = Inline, omit_bounds)]
    charset: &'a Option<Vec<u8>>,
    #[rkyv(with = Inline, omit_bounds)]
    content_encoding: &'a Option<Vec<u8>>,
    #[rkyv(with = Inline, omit_bounds)]
    user_metadata: &'a Pairs,
    #[rkyv(with = Inline, omit_bounds)]
    indexes: &'a Pairs,
    #[rkyv(with = Inline, omit_bounds)]
    links: &'a Vec<Link>,
    expires_at_ms: Option<u64>,
    tombstone: bool,
}

impl<'a> SiblingRef<'a> {
    fn new(sibling: &'a Sibling, value: &'a [u8]) -> Self {
        let Sibling { dot, content_hash, request, hlc, ref content } = *sibling;
        let Content { content_type, charset, content_encoding, user_metadata, indexes, links, .. } = content;
        let Content { expires_at_ms, tombstone, .. } = *content;
        let content = ContentRef {
            value,
            content_type,
            charset,
            content_encoding,
            user_metadata,
            indexes,
            links,
            expires_at_ms,
            tombstone,
        };
        Self { dot, content_hash, request, hlc, content }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{content::tests::full, object::digest};
    use rondel_core::causal::{Actor, Incarnation};

    fn two_siblings() -> Msg<Object> {
        let write = |held: Option<&Msg<Object>>, counter, content| {
            let dot = Dot { actor: Actor { incarnation: Incarnation(1), birth: 1 }, counter };
            let sibling = Sibling::new(dot, RequestId(counter.into()), Hlc(counter), content);
            Msg::new(&Object::written(held, &VersionVector::new(), sibling, true, 0))
        };
        write(Some(&write(None, 1, full())), 2, Content::text("x".repeat(1_000)))
    }

    #[test]
    fn an_outline_with_the_borrowed_values_encodes_as_its_object() {
        let object = two_siblings();
        let outline = outline(&object);
        assert_eq!(encode_with_values(&outline, |dot| value_at(&object, dot).unwrap()), object);
    }

    #[test]
    fn an_outline_keeps_the_digest_and_the_lengths() {
        let object = two_siblings();
        let outline = outline(&object);
        let lengths = outline.siblings.iter().map(|sibling| value_bytes(&sibling.content.value));
        assert!(lengths.eq([5, 1_000]));
        assert_eq!(digest(b"key", &Msg::new(&outline)), digest(b"key", &object));
    }
}
