//! Conversion between objects and Protocol Buffers messages.

use bytes::Bytes;
use rondel_kv::{Content, Fetched, Link, Sibling};
use rondel_proto::riak::messages::*;

/// Converts all siblings of an object.
pub(super) fn contents(fetched: Fetched) -> Vec<RpbContent> {
    fetched.siblings.into_iter().map(content).collect()
}

fn content(sibling: Sibling) -> RpbContent {
    let modified_us = sibling.last_modified_us();
    let second = 1_000_000;
    RpbContent {
        vtag: Some(sibling.vtag().into()),
        last_mod: u32::try_from(modified_us / second).ok(),
        last_mod_usecs: u32::try_from(modified_us % second).ok(),
        deleted: sibling.is_deleted().then_some(true),
        ..message_of(sibling.content)
    }
}

/// Converts a value and the metadata that its client has given it.
pub(crate) fn message_of(content: Content) -> RpbContent {
    RpbContent {
        value: content.value.into(),
        content_type: content.content_type.map(Bytes::from),
        charset: content.charset.map(Bytes::from),
        content_encoding: content.content_encoding.map(Bytes::from),
        links: content.links.into_iter().map(link).collect(),
        usermeta: content.user_metadata.into_iter().map(pair).collect(),
        indexes: content.indexes.into_iter().map(pair).collect(),
        expires_at_ms: content.expires_at_ms,
        ..RpbContent::default()
    }
}

fn link(Link { bucket, key, tag }: Link) -> RpbLink {
    RpbLink { bucket: bucket.map(Bytes::from), key: key.map(Bytes::from), tag: tag.map(Bytes::from) }
}

fn pair((key, value): (Vec<u8>, Option<Vec<u8>>)) -> RpbPair {
    RpbPair { key: key.into(), value: value.map(Bytes::from) }
}

/// Converts the content of a client's write.
pub(crate) fn content_of(content: RpbContent) -> Content {
    let bytes = |field: Option<Bytes>| field.map(|bytes| bytes.to_vec());
    let pairs = |pairs: Vec<RpbPair>| -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        pairs.into_iter().map(|pair| (pair.key.to_vec(), bytes(pair.value))).collect()
    };
    let link =
        |link: RpbLink| Link { bucket: bytes(link.bucket), key: bytes(link.key), tag: bytes(link.tag) };
    Content {
        value: content.value.to_vec(),
        content_type: bytes(content.content_type),
        charset: bytes(content.charset),
        content_encoding: bytes(content.content_encoding),
        user_metadata: pairs(content.usermeta),
        indexes: pairs(content.indexes),
        links: content.links.into_iter().map(link).collect(),
        expires_at_ms: content.expires_at_ms,
        tombstone: content.deleted == Some(true),
    }
}
