//! Conversion between objects and Protocol Buffers messages.

use bytes::Bytes;
use rondel_kv::{Content, Fetched, Link, Sibling};
use rondel_proto::riak::messages::*;

/// Converts all siblings of an object.
pub(super) fn contents(fetched: Fetched) -> Vec<RpbContent> {
    fetched.siblings.into_iter().map(content).collect()
}

fn content(sibling: Sibling) -> RpbContent {
    let (modified_us, vtag, deleted) = (sibling.last_modified_us(), sibling.vtag(), sibling.is_deleted());
    let Content {
        value,
        content_type,
        charset,
        content_encoding,
        user_metadata,
        indexes,
        links,
        expires_at_ms,
        ..
    } = sibling.content;
    let second = 1_000_000;
    RpbContent {
        value: value.into(),
        content_type: content_type.map(Bytes::from),
        charset: charset.map(Bytes::from),
        content_encoding: content_encoding.map(Bytes::from),
        vtag: Some(vtag.into()),
        links: links.into_iter().map(link).collect(),
        last_mod: u32::try_from(modified_us / second).ok(),
        last_mod_usecs: u32::try_from(modified_us % second).ok(),
        usermeta: user_metadata.into_iter().map(pair).collect(),
        indexes: indexes.into_iter().map(pair).collect(),
        deleted: deleted.then_some(true),
        expires_at_ms,
    }
}

fn link(Link { bucket, key, tag }: Link) -> RpbLink {
    RpbLink { bucket: bucket.map(Bytes::from), key: key.map(Bytes::from), tag: tag.map(Bytes::from) }
}

fn pair((key, value): (Vec<u8>, Option<Vec<u8>>)) -> RpbPair {
    RpbPair { key: key.into(), value: value.map(Bytes::from) }
}

/// Converts the content of a client's write.
pub(super) fn content_of(content: RpbContent) -> Content {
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
