//! Listings of objects, versions and uploads, in the byte order of their keys.
//!
//! A listing has every key whose write was acknowledged before it began, and none whose delete was. It is not a snapshot.
//!
//! A head's index entry has all that a listing of objects shows, so a page is usually one query. Where replicas
//! disagree on an entry, the coordinator lists what the head has. Merely verifying the entry would omit a key that is
//! overwritten all the time.

use crate::{
    Bucket, Error, Store, Upload, UploadId, Version, VersionId,
    chunk::malformed_entry,
    head::{Field, Head, HeadKey, decode_summary, key_of_term, listing_prefix},
};
use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::FuturesOrdered};
use rondel_core::{
    proto::boxed,
    request::{Candidate, IndexQuery},
};

/// The maximum number of items and common prefixes in a page.
const LIMIT_MAX: usize = 1_000;
/// The number of heads that a listing reads at once.
const READS_AT_ONCE: usize = 16;
/// The index entries that the first query asks for beyond the page's size, since some entries yield no item.
const SPARE_ENTRIES: usize = 16;
/// The most index entries per query.
const ENTRIES_MAX: usize = LIMIT_MAX + SPARE_ENTRIES;
/// Scanning this many index entries costs roughly as much as starting another query.
const ENTRIES_PER_SEEK: usize = 256;

/// The keys that a listing selects.
#[derive(Debug, Clone, Default)]
pub struct ListRequest {
    /// Keys must start with this.
    pub prefix: String,
    /// Keys that contain this after the prefix are grouped into common prefixes. Empty for none.
    pub delimiter: String,
    /// Keys and common prefixes must sort after this.
    pub after: String,
    /// The maximum number of items and common prefixes. A page never has more than 1,000.
    pub limit: usize,
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing<T> {
    /// The items, in order.
    pub items: Vec<T>,
    /// The common prefixes, in order.
    pub prefixes: Vec<String>,
    /// If there is more: the page's last key or common prefix, which is the next request's [`ListRequest::after`].
    pub next: Option<String>,
}

/// The latest version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectSummary {
    /// The key.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The ETag, without quotes.
    pub etag: String,
    /// The time of the write, in Unix milliseconds.
    pub modified_ms: u64,
}

/// A version in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionSummary {
    /// The key.
    pub key: String,
    /// The version's id.
    pub id: VersionId,
    /// Whether it is the key's latest version.
    pub is_latest: bool,
    /// The time of the write, in Unix milliseconds.
    pub modified_ms: u64,
    /// The size and ETag, or `None` for a delete marker.
    pub object: Option<(u64, String)>,
}

type TermDecoder<T> = fn(&str, &[u8]) -> Option<T>;

/// How one kind of listing gets its items.
struct Kind<T> {
    field: Field,
    /// Gets a key's item from the rest of its term. Without it, the listing reads every head.
    of_term: Option<TermDecoder<T>>,
    of_head: fn(&str, &Head) -> Vec<T>,
    /// Whether `of_head` also needs the versions in pages.
    reads_pages: bool,
}

/// What a listing does with one key of the index.
enum Step<T> {
    Items(String, Vec<T>),
    /// The key proves that this common prefix exists.
    Prefix(String),
    Read(HeadKey),
}

impl Store {
    /// Lists the keys whose latest version is an object.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a partition has no majority.
    pub async fn list_objects(
        &self,
        bucket: &Bucket,
        request: &ListRequest,
    ) -> Result<Listing<ObjectSummary>, Error> {
        let of_head = |key: &str, head: &Head| {
            let latest =
                head.version(None).and_then(|latest| Some((latest.object.as_ref()?, latest.modified_ms)));
            let summary = latest.map(|(object, modified_ms)| ObjectSummary {
                key: key.to_owned(),
                size: object.size,
                etag: object.etag.clone(),
                modified_ms,
            });
            Vec::from_iter(summary)
        };
        let kind = Kind { field: Field::Objects, of_term: Some(decode_summary), of_head, reads_pages: false };
        self.list(bucket.id, request, &kind, Vec::new()).await
    }

    /// Lists all versions and delete markers, newest first within a key. With `after_version`, the page begins with the
    /// older versions of the key [`ListRequest::after`].
    ///
    /// # Errors
    /// As [`Store::list_objects`].
    pub async fn list_versions(
        &self,
        bucket: &Bucket,
        request: &ListRequest,
        after_version: Option<VersionId>,
    ) -> Result<Listing<VersionSummary>, Error> {
        let mut first = Vec::new();
        if let Some(id) = after_version
            && let Some(head) = self.head_of_marker(bucket, request).await?
        {
            // A null version that was deleted meanwhile has no known place, so the key's versions are listed again.
            let serial = match id {
                VersionId::Unique(serial) => Some(serial),
                VersionId::Null => head.version(Some(id)).map(|version| version.serial),
            };
            let key = HeadKey::new(bucket.id, &request.after)?;
            let versions = self.collect_versions(&key, &head, serial, request.items_needed()).await?;
            first = version_summaries(&request.after, &head, &versions);
        }
        let of_head = |key: &str, head: &Head| version_summaries(key, head, &head.versions);
        let kind = Kind { field: Field::Objects, of_term: None, of_head, reads_pages: true };
        self.list(bucket.id, request, &kind, first).await
    }

    /// Lists the open multipart uploads with their keys, oldest first within a key. With `after_upload`, the page begins
    /// with the later uploads of the key [`ListRequest::after`].
    ///
    /// # Errors
    /// As [`Store::list_objects`].
    pub async fn list_uploads(
        &self,
        bucket: &Bucket,
        request: &ListRequest,
        after_upload: Option<UploadId>,
    ) -> Result<Listing<(String, Upload)>, Error> {
        let mut first = Vec::new();
        if let Some(id) = after_upload
            && let Some(head) = self.head_of_marker(bucket, request).await?
        {
            first = multipart_uploads(&request.after, &head);
            first.retain(|(_, upload)| upload.id > id);
        }
        self.list(
            bucket.id,
            request,
            &Kind { field: Field::Uploads, of_term: None, of_head: multipart_uploads, reads_pages: false },
            first,
        )
        .await
    }

    /// Lists the keys that have versions, including those whose latest is a delete marker.
    ///
    /// # Errors
    /// As [`Store::list_objects`].
    pub async fn list_keys(&self, bucket: &Bucket, request: &ListRequest) -> Result<Listing<String>, Error> {
        self.list_heads(bucket.id, Field::Objects, request).await
    }

    /// Lists the keys that have an entry in [`Field::Objects`], [`Field::Uploads`] or [`Field::Records`].
    #[boxed]
    pub(crate) async fn list_heads(
        &self,
        bucket: u64,
        field: Field,
        request: &ListRequest,
    ) -> Result<Listing<String>, Error> {
        let of_head: fn(&str, &Head) -> Vec<String> = match field {
            Field::Uploads => {
                |key, head| Vec::from_iter(multipart_uploads(key, head).pop().map(|(key, _)| key))
            }
            Field::Records => |key, head| Vec::from_iter(head.record.map(|_| key.to_owned())),
            _ => |key, head| Vec::from_iter(head.versions.first().map(|_| key.to_owned())),
        };
        self.list(
            bucket,
            request,
            &Kind { field, of_term: Some(|key, _| Some(key.to_owned())), of_head, reads_pages: false },
            Vec::new(),
        )
        .await
    }

    /// Reads the head of the key at which the previous page ended, if that key is listed on its own.
    async fn head_of_marker(&self, bucket: &Bucket, request: &ListRequest) -> Result<Option<Head>, Error> {
        let is_listed =
            request.after.starts_with(&request.prefix) && request.common_prefix(&request.after).is_none();
        match HeadKey::new(bucket.id, &request.after) {
            Ok(key) if is_listed => self.read_head(&key).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Returns a page that begins with `first`, the remaining items of the key [`ListRequest::after`].
    async fn list<T: Send>(
        &self,
        bucket: u64,
        request: &ListRequest,
        kind: &Kind<T>,
        first: Vec<T>,
    ) -> Result<Listing<T>, Error> {
        let mut page = Page::new(request.limit.min(LIMIT_MAX));
        if page.room == 0 || !page.push_items(&request.after, first) {
            return Ok(page.listing);
        }
        let prefix = listing_prefix(bucket, &request.prefix);
        let mut query =
            IndexQuery { field: kind.field.name(), to: successor(&prefix), ..IndexQuery::default() };
        let mut from = match request.after.is_empty() {
            true => Some(prefix.into()),
            false => start_after(bucket, &request.after, request.common_prefix(&request.after))
                .map(|from| from.max(prefix.into())),
        };
        query.limit = page.room + SPARE_ENTRIES;
        while let Some(start) = from.take().filter(|start| query.to.as_ref().is_none_or(|to| start < to)) {
            query.from = start;
            let found = self.heads()?.query_candidates(&query).await?;
            let keys = self.keys_of(found.candidates)?;
            let first = keys.first().map(|(key, _)| key.key().to_owned());
            let last = keys.last().map(|(key, _)| key.key().to_owned());
            if !self.fill(&mut page, request, kind, plan(request, kind, keys)).await? {
                break;
            }

            let Some(last) = last.filter(|_| found.more) else { break };
            let listed = request.common_prefix(&last).filter(|prefix| page.ends_with_prefix(prefix));
            from = start_after(bucket, &last, listed);
            let is_one_prefix = listed.zip(first).is_some_and(|(prefix, first)| first.starts_with(prefix));
            query.limit = next_limit(query.limit, is_one_prefix);
        }
        Ok(page.listing)
    }

    /// Adds the results of `steps` to a page, and returns whether all of them fit.
    async fn fill<T>(
        &self,
        page: &mut Page<T>,
        request: &ListRequest,
        kind: &Kind<T>,
        steps: Vec<Step<T>>,
    ) -> Result<bool, Error> {
        let mut steps = steps.into_iter();
        let mut pending = FuturesOrdered::new();
        loop {
            while pending.len() < READS_AT_ONCE
                && let Some(step) = steps.next()
            {
                // One key proves a common prefix, so the heads of its other keys need no read.
                if let Step::Read(key) = &step
                    && request.common_prefix(key.key()).is_some_and(|prefix| page.ends_with_prefix(prefix))
                {
                    continue;
                }
                pending.push_back(self.resolve(request, kind, step));
            }

            let has_room = match pending.try_next().await? {
                Some(Step::Items(key, items)) => page.push_items(&key, items),
                Some(Step::Prefix(prefix)) => page.push_prefix(prefix),
                Some(Step::Read(_)) => true,
                None => return Ok(true),
            };
            if !has_room {
                return Ok(false);
            }
        }
    }

    /// Returns each key once, with the rest of its term if the replicas agree on that.
    fn keys_of(&self, candidates: Vec<Candidate>) -> Result<Vec<(HeadKey, Option<Bytes>)>, Error> {
        let mut keys: Vec<(HeadKey, Option<Bytes>)> = Vec::with_capacity(candidates.len());
        for Candidate { entry, is_disputed, .. } in candidates {
            let (key, rest) = key_of_term(&entry.key, &entry.term).ok_or_else(malformed_entry)?;
            // A disputed entry may be an acknowledged write that one replica lacks. It stays, and its head decides.
            match keys.last_mut() {
                Some((last, agreed)) if *last == key => *agreed = None,
                _ => keys.push((key, (!is_disputed).then_some(rest))),
            }
        }
        Ok(keys)
    }

    async fn resolve<T>(
        &self,
        request: &ListRequest,
        kind: &Kind<T>,
        step: Step<T>,
    ) -> Result<Step<T>, Error> {
        let Step::Read(key) = step else { return Ok(step) };
        let mut head = self.read_head(&key).await?;
        if kind.reads_pages && !head.pages.is_empty() && request.common_prefix(key.key()).is_none() {
            head.versions = self.collect_versions(&key, &head, None, request.items_needed()).await?;
        }

        let items = (kind.of_head)(key.key(), &head);
        Ok(match request.common_prefix(key.key()) {
            Some(prefix) if !items.is_empty() => Step::Prefix(prefix.to_owned()),
            _ => Step::Items(key.key().to_owned(), items),
        })
    }
}

/// Returns the size of the next query. Small common prefixes are cheapest to scan, many in one query. A prefix that has
/// filled a whole query suggests that the next one is large too, and cheaper to skip.
fn next_limit(limit: usize, is_one_prefix: bool) -> usize {
    if is_one_prefix { ENTRIES_PER_SEEK } else { (2 * limit).min(ENTRIES_MAX) }
}

/// Decides which keys the index answers for, which need a read of their head, and which a common prefix covers.
fn plan<T>(request: &ListRequest, kind: &Kind<T>, keys: Vec<(HeadKey, Option<Bytes>)>) -> Vec<Step<T>> {
    let mut steps = Vec::with_capacity(keys.len());
    for (key, agreed) in keys {
        let prefix = request.common_prefix(key.key());
        if matches!(steps.last(), Some(Step::Prefix(last)) if Some(last.as_str()) == prefix) {
            continue;
        }
        let item = agreed.as_ref().zip(kind.of_term).map(|(rest, of_term)| of_term(key.key(), rest));
        steps.push(match (item, prefix) {
            (Some(None), _) => continue,
            (_, Some(prefix)) if agreed.is_some() => Step::Prefix(prefix.to_owned()),
            (Some(Some(item)), _) => Step::Items(key.key().to_owned(), vec![item]),
            (None, _) => Step::Read(key),
        });
    }
    steps
}

impl ListRequest {
    /// Returns the number of items that fill a page and show that it is truncated.
    fn items_needed(&self) -> usize {
        self.limit.min(LIMIT_MAX) + 1
    }

    /// Returns the common prefix under which a key is listed, if any.
    fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len()])
    }
}

/// A listing that is being filled.
struct Page<T> {
    listing: Listing<T>,
    room: usize,
    /// The last key or common prefix.
    last: String,
}

impl<T> Page<T> {
    fn new(room: usize) -> Self {
        Self {
            listing: Listing { items: Vec::new(), prefixes: Vec::new(), next: None },
            room,
            last: String::new(),
        }
    }

    /// Takes the room for one entry, or marks the page as truncated.
    fn admit(&mut self, name: &str) -> bool {
        if self.room == 0 {
            self.listing.next = Some(std::mem::take(&mut self.last));
            return false;
        }
        self.room -= 1;
        name.clone_into(&mut self.last);
        true
    }

    fn push_items(&mut self, key: &str, items: Vec<T>) -> bool {
        for item in items {
            if !self.admit(key) {
                return false;
            }
            self.listing.items.push(item);
        }
        true
    }

    fn ends_with_prefix(&self, prefix: &str) -> bool {
        self.listing.prefixes.last().is_some_and(|last| last == prefix)
    }

    fn push_prefix(&mut self, prefix: String) -> bool {
        if self.ends_with_prefix(&prefix) {
            return true;
        }
        let has_room = self.admit(&prefix);
        self.listing.prefixes.extend(has_room.then_some(prefix));
        has_room
    }
}

/// Returns the first term after those of a key or, if given, after all terms of its common prefix.
fn start_after(bucket: u64, key: &str, common_prefix: Option<&str>) -> Option<Bytes> {
    match common_prefix {
        Some(prefix) => successor(&listing_prefix(bucket, prefix)),
        None => Some([listing_prefix(bucket, key), vec![1]].concat().into()),
    }
}

/// Returns the first byte string after all that start with `prefix`, if there is one.
pub(crate) fn successor(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

fn version_summaries(key: &str, head: &Head, versions: &[Version]) -> Vec<VersionSummary> {
    let summaries = versions.iter().map(|version| VersionSummary {
        key: key.to_owned(),
        id: version.id(),
        is_latest: head.version(None).is_some_and(|latest| latest.serial == version.serial),
        modified_ms: version.modified_ms,
        object: version.object.as_ref().map(|object| (object.size, object.etag.clone())),
    });
    summaries.collect()
}

fn multipart_uploads(key: &str, head: &Head) -> Vec<(String, Upload)> {
    let multipart = head.uploads.iter().filter(|upload| upload.is_multipart);
    let mut uploads: Vec<_> = multipart.map(|upload| (key.to_owned(), upload.clone())).collect();
    uploads.sort_by_key(|(_, upload)| upload.id);
    uploads
}
