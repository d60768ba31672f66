//! The index entries of a head, from which listings and the collector work.

use super::{Head, HeadKey};
use crate::ObjectSummary;
use bytes::Bytes;
use rondel_core::vnode::Index;

/// An index field of heads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Field {
    /// Heads with versions. A term is the [`listing_prefix`] of the key, a zero, and the time, size and ETag of the current
    /// object, if there is one.
    Objects = b'o',
    /// Heads with multipart uploads. A term is the [`listing_prefix`] of the key and a zero.
    Uploads = b'u',
    /// Heads with garbage. The term is the earliest [`since_ms`](super::Garbage::since_ms).
    Garbage = b'g',
    /// Heads with unfinished puts. The term is the time at which the oldest began.
    Puts = b'p',
    /// Heads with undelivered changes. A term is the [`outbox_prefix`] of a destination, and the time of its oldest change.
    Outbox = b'x',
    /// Heads with a current record and no versions. A term is the [`listing_prefix`] of the key, a zero, and the time of the
    /// record's last change.
    Records = b'r',
}

impl Field {
    pub(crate) fn name(self) -> Bytes {
        vec![self as u8].into()
    }
}

pub(super) fn add_entries(key: &HeadKey, head: &Head, out: &mut Index) {
    if head.versions.is_empty() && head.uploads.is_empty() && head.garbage.is_empty() && head.record.is_some()
    {
        out.exclude_from_totals();
    }

    let mut add = |field: Field, term: &[u8]| out.add(&[field as u8], term);
    let mut term = listing_prefix(key.bucket(), key.key());
    term.push(0);
    if head.uploads.iter().any(|upload| upload.is_multipart) {
        add(Field::Uploads, &term);
    }
    if !head.versions.is_empty() {
        if let Some((current, object)) = head.version(None).and_then(|it| Some((it, it.object.as_ref()?))) {
            term.extend(current.modified_ms.to_be_bytes());
            term.extend(object.size.to_be_bytes());
            term.extend(object.etag.as_bytes());
        }
        add(Field::Objects, &term);
    } else if let Some(stored) = &head.record {
        term.extend(stored.changed_ms.to_be_bytes());
        add(Field::Records, &term);
    }
    if let Some(since_ms) = head.garbage.iter().map(|garbage| garbage.since_ms).min() {
        add(Field::Garbage, &since_ms.to_be_bytes());
    }
    let puts = head.uploads.iter().filter(|upload| !upload.is_multipart);
    if let Some(started_ms) = puts.map(|upload| upload.started_ms).min() {
        add(Field::Puts, &started_ms.to_be_bytes());
    }

    let events = head.outbox.queues.iter().map(|queue| (Some(queue.target.as_str()), queue.since_ms()));
    let replication = (None, head.outbox.ranges.iter().map(|range| range.since_ms).min());
    for (webhook, since_ms) in events.chain([replication]) {
        if let Some(since_ms) = since_ms {
            add(
                Field::Outbox,
                &[&outbox_prefix(key.bucket(), webhook)[..], &since_ms.to_be_bytes()].concat(),
            );
        }
    }
}

/// Returns the common prefix of the terms for a bucket's webhook, or with `None` for its replication.
pub(crate) fn outbox_prefix(bucket: u64, webhook: Option<&str>) -> Vec<u8> {
    [&bucket.to_be_bytes(), webhook.unwrap_or_default().as_bytes(), &[0]].concat()
}

/// Splits a term of [`Field::Outbox`] into the bucket's id, the webhook and the time of the oldest change.
pub(crate) fn decode_outbox_term(term: &[u8]) -> Option<(u64, Option<&str>, u64)> {
    let (bucket, rest) = term.split_first_chunk()?;
    let (webhook, since_ms) = rest.split_last_chunk()?;
    let webhook = str::from_utf8(webhook.strip_suffix(&[0])?).ok()?;
    Some((
        u64::from_be_bytes(*bucket),
        Some(webhook).filter(|name| !name.is_empty()),
        u64::from_be_bytes(*since_ms),
    ))
}

/// Returns the common prefix of the terms of all keys that start with `text`. Each byte is raised by one, which UTF-8 has
/// room for, so that a zero can end the key without changing the order.
pub(crate) fn listing_prefix(bucket: u64, text: &str) -> Vec<u8> {
    bucket.to_be_bytes().into_iter().chain(text.bytes().map(|byte| byte + 1)).collect()
}

/// Splits an entry of [`Field::Objects`], [`Field::Uploads`] or [`Field::Records`] into its head's key and the rest of its term.
pub(crate) fn key_of_term(row: &[u8], term: &Bytes) -> Option<(HeadKey, Bytes)> {
    let rest = term.get(row.len() + 1..)?;
    Some((HeadKey::decode(row)?, term.slice_ref(rest)))
}

/// Decodes the rest of a term of [`Field::Objects`]. `None` means that the latest version is a delete marker.
pub(crate) fn decode_summary(key: &str, rest: &[u8]) -> Option<ObjectSummary> {
    let (modified_ms, rest) = rest.split_first_chunk()?;
    let (size, etag) = rest.split_first_chunk()?;
    Some(ObjectSummary {
        key: key.to_owned(),
        size: u64::from_be_bytes(*size),
        etag: String::from_utf8_lossy(etag).into_owned(),
        modified_ms: u64::from_be_bytes(*modified_ms),
    })
}
