//! Lifecycle rules: the expiry of objects, noncurrent versions, delete markers and uploads.

use crate::{
    Bucket, Error, ListRequest, Object, Store, Versioning,
    head::{Change, Field, Head, HeadKey},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::wire;

const DAY_MS: u64 = 86_400_000;
/// The number of keys that a pass works on at once.
const KEYS_AT_ONCE: usize = 8;

/// When the latest version of a key expires.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum Expiry {
    /// At the first midnight UTC that is at least this many days after the write.
    Days(u32),
    /// At this time, in Unix milliseconds.
    Date(u64),
}

/// An enabled lifecycle rule: a filter, and the actions on the keys that pass it.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct LifecycleRule {
    /// The rule's name.
    pub id: String,
    /// Keys must start with this.
    pub prefix: String,
    /// Objects must have all of these tags.
    pub tags: Vec<(String, String)>,
    /// Objects must be larger than this.
    pub size_above: Option<u64>,
    /// Objects must be smaller than this.
    pub size_below: Option<u64>,
    /// Deletes the key as a request without a version id does. It also removes expired delete markers of that age.
    pub expiry: Option<Expiry>,
    /// Removes a delete marker that is the key's only version.
    pub removes_expired_markers: bool,
    /// Removes versions this many days after a newer one was written.
    pub noncurrent_days: Option<u32>,
    /// Exempts this many of the newest noncurrent versions.
    pub noncurrent_kept: u32,
    /// Aborts multipart uploads this many days after they began.
    pub abort_days: Option<u32>,
}

impl LifecycleRule {
    /// Returns when this rule expires a key's latest version, in Unix milliseconds. `object` is `None` for a delete marker.
    #[must_use]
    pub fn expires_ms(&self, key: &str, object: Option<&Object>, modified_ms: u64) -> Option<u64> {
        match self.expiry.filter(|_| self.selects(key, object))? {
            Expiry::Days(days) => Some(days_after(modified_ms, days)),
            Expiry::Date(ms) => Some(ms),
        }
    }

    /// Returns when this rule aborts a multipart upload, in Unix milliseconds.
    #[must_use]
    pub fn aborts_ms(&self, key: &str, started_ms: u64) -> Option<u64> {
        self.abort_days.filter(|_| key.starts_with(&self.prefix)).map(|days| days_after(started_ms, days))
    }

    fn selects(&self, key: &str, object: Option<&Object>) -> bool {
        let size = object.map_or(0, |object| object.size);
        key.starts_with(&self.prefix)
            && self.tags.iter().all(|tag| object.is_some_and(|object| object.attributes.tags.contains(tag)))
            && self.size_above.is_none_or(|bound| size > bound)
            && self.size_below.is_none_or(|bound| size < bound)
    }
}

fn days_after(ms: u64, days: u32) -> u64 {
    (ms + u64::from(days) * DAY_MS).next_multiple_of(DAY_MS)
}

/// Applies all rules that are due to a head.
pub(crate) fn apply(
    head: &mut Head,
    key: &str,
    rules: &[LifecycleRule],
    versioning: Versioning,
    now_ms: u64,
    nonce: u64,
) {
    let is_due = |at: Option<u64>| at.is_some_and(|at| at <= now_ms);
    for rule in rules {
        head.abort_uploads(|upload| upload.is_multipart && is_due(rule.aborts_ms(key, upload.started_ms)));
        let noncurrent = head.versions.windows(2).skip(rule.noncurrent_kept as usize).filter(|pair| {
            rule.selects(key, pair[1].object.as_ref())
                && is_due(rule.noncurrent_days.map(|days| days_after(pair[0].modified_ms, days)))
        });
        let expired: Vec<u128> = noncurrent.map(|pair| pair[1].serial).collect();
        head.remove_versions(now_ms, |version| expired.contains(&version.serial));

        let Some(latest) = head.version(None) else { continue };
        let has_expired = is_due(rule.expires_ms(key, latest.object.as_ref(), latest.modified_ms));
        if latest.object.is_some() {
            if has_expired {
                head.delete(None, versioning, now_ms, nonce);
            }
        } else if head.versions.len() == 1
            && (has_expired || rule.removes_expired_markers && rule.selects(key, None))
        {
            head.remove_versions(now_ms, |_| true);
        }
    }
}

impl Store {
    /// Applies the lifecycle rules of all buckets now, and returns the number of keys that they have changed. The cluster
    /// also does this twice a day. No rule applies while garbage collection is [paused](Store::is_gc_paused).
    ///
    /// # Errors
    /// The first error. Other buckets are processed regardless.
    pub async fn apply_lifecycle(&self) -> Result<u64, Error> {
        let (mut changed, mut failure) = (0, None);
        for summary in self.list_buckets(None).await? {
            match async { self.expire_bucket(&*self.bucket(&summary.name).await?).await }.await {
                Ok(keys) => changed += keys,
                Err(Error::NoSuchBucket) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(changed), Err)
    }

    async fn expire_bucket(&self, bucket: &Bucket) -> Result<u64, Error> {
        let mut prefixes: Vec<&str> = bucket.lifecycle.iter().map(|rule| rule.prefix.as_str()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
        let mut changed = 0;
        for prefix in prefixes {
            for field in [Field::Uploads, Field::Objects] {
                let mut request =
                    ListRequest { prefix: prefix.to_owned(), limit: usize::MAX, ..ListRequest::default() };
                loop {
                    let page = self.list_heads(bucket.id, field, &request).await?;
                    let expiries = stream::iter(page.items).map(|key| self.expire_key(bucket, key));
                    let mut expiries = expiries.buffer_unordered(KEYS_AT_ONCE).boxed();
                    while let Some(is_changed) = expiries.try_next().await? {
                        changed += u64::from(is_changed);
                    }
                    let Some(next) = page.next else { break };
                    request.after = next;
                }
            }
        }
        Ok(changed)
    }

    async fn expire_key(&self, bucket: &Bucket, key: String) -> Result<bool, Error> {
        let head_key = HeadKey::new(bucket.id, &key)?;
        let head = self.read_head(&head_key).await?;
        // A pass can take hours, and must not apply rules that have been removed meanwhile.
        let current = self.bucket(&bucket.name).await?;
        if current.id != bucket.id {
            return Err(Error::NoSuchBucket);
        }
        let rules: Vec<_> =
            current.lifecycle.iter().filter(|rule| key.starts_with(&rule.prefix)).cloned().collect();
        let mut expired = head.clone();
        apply(&mut expired, &key, &rules, current.versioning, self.env().unix_ms(), 0);
        if expired == head || self.is_gc_paused() {
            return Ok(false);
        }
        self.edit_head(&head_key, Change::Expire { rules, versioning: current.versioning }).await?;
        self.0.metrics.expired_keys.increment(1);
        Ok(true)
    }
}
