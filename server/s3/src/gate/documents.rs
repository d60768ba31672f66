//! A cache of buckets' parsed documents, so that a policy is not parsed for each request.

use parking_lot::RwLock;
use rondel_s3::Bucket;
use std::{collections::BTreeMap, sync::Arc};

/// The cache is cleared when it has this many buckets.
const CACHED_MAX: usize = 1_024;

/// One kind of document, parsed, by bucket id. An entry is used only while the bucket has the same text.
pub(crate) struct DocumentCache<T> {
    name: &'static str,
    parsed: RwLock<BTreeMap<u64, (String, Arc<T>)>>,
}

impl<T> DocumentCache<T> {
    /// Returns a cache for the document with this name in [`Bucket::documents`].
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, parsed: RwLock::default() }
    }

    /// Returns the bucket's document, or `None` if it has none.
    pub(crate) fn get(&self, bucket: &Bucket, parse: impl FnOnce(&str) -> T) -> Option<Arc<T>> {
        let text = bucket.documents.get(self.name)?;
        if let Some((known, parsed)) = self.parsed.read().get(&bucket.id)
            && known == text
        {
            return Some(Arc::clone(parsed));
        }
        let parsed = Arc::new(parse(text));
        let mut all = self.parsed.write();
        if all.len() >= CACHED_MAX {
            all.clear();
        }
        all.insert(bucket.id, (text.clone(), Arc::clone(&parsed)));
        Some(parsed)
    }
}
