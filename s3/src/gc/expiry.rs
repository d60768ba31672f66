//! The pass that applies the lifecycle rules of all buckets to their keys.

use crate::{
    Bucket, Error, LifecycleRule, ListRequest, Store, VERSIONS_MAX, Versioning,
    head::{Authority, Change, Command, Context, Field, Head, HeadKey, Scope},
    lifecycle::{apply, remove_noncurrent},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::proto::boxed;

/// The number of keys that a pass works on at once.
const KEYS_AT_ONCE: usize = 8;

impl Store {
    /// Applies the lifecycle rules of all buckets now, and returns the number of keys that they have changed. The cluster
    /// also does this twice a day. No rule applies while garbage collection is [paused](Store::is_gc_paused).
    ///
    /// # Errors
    /// The first error. Other buckets are processed regardless.
    pub async fn apply_lifecycle(&self) -> Result<u64, Error> {
        let mut changed = 0;
        let mut failure = None;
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

    #[boxed]
    async fn expire_key(&self, bucket: &Bucket, key: String) -> Result<bool, Error> {
        let key = HeadKey::new(bucket.id, &key)?;
        let mut head = self.read_head(&key).await?;
        let mut in_pages = Ok(false);
        if !head.pages.is_empty() {
            in_pages = self.expire_pages(bucket, &key).await;
            head = self.read_head(&key).await?;
        }

        let (rules, versioning, context) = self.current_rules(bucket, &key).await?;
        let mut expired = head.clone();
        apply(&mut expired, &rules, versioning, &self.dry_run(&key, &context));
        let in_head = expired != head && !self.is_gc_paused();
        if in_head {
            self.execute(&key, Change::Expire { rules, versioning }.into(), context).await?;
        }

        let is_changed = in_pages? || in_head;
        self.0.metrics.expired_keys.increment(is_changed.into());
        Ok(is_changed)
    }

    /// Removes the expired versions in a key's pages. The oldest page comes first, because a version's age depends on its
    /// successor.
    async fn expire_pages(&self, bucket: &Bucket, key: &HeadKey) -> Result<bool, Error> {
        let mut is_changed = false;
        let mut done_through = None;
        loop {
            let head = self.read_head(key).await?;
            let Some(at) = head.pages.iter().rposition(|page| Some(page.newest) > done_through) else {
                break;
            };
            done_through = Some(head.pages[at].newest);

            match self.expire_page(bucket, key, head, at).await {
                Ok(has_removed) => is_changed |= has_removed,
                Err(Error::Replaced | Error::MissingData(_)) => {}
                Err(error) => return Err(error),
            }
            if at == 0 {
                break;
            }
        }
        Ok(is_changed)
    }

    /// If the page `at` has expired versions, recalls it with its successor, so that the head decides.
    async fn expire_page(
        &self,
        bucket: &Bucket,
        key: &HeadKey,
        mut head: Head,
        at: usize,
    ) -> Result<bool, Error> {
        let (rules, _, context) = self.current_rules(bucket, key).await?;
        if rules.iter().all(|rule| rule.noncurrent_days.is_none()) {
            return Ok(false);
        }

        let through = if at == 0 { u128::MAX } else { head.pages[at].newest };
        let is_crowded = head.longest_list() > VERSIONS_MAX / 2;
        let mut recalls = vec![self.recall_all(key, &head.pages[at]).await?];
        if let Some(newer) = head.pages[..at].last() {
            let mut successor = self.recall_all(key, newer).await?;
            successor.versions = Vec::from_iter(successor.versions.pop());
            recalls.push(successor);
        }

        head.recall(recalls.clone(), &[], 0).map_err(|_| Error::Replaced)?;
        let count = head.versions.len();
        remove_noncurrent(&mut head, &rules, through, &self.dry_run(key, &context));
        if head.versions.len() == count || self.is_gc_paused() {
            return Ok(false);
        }

        // The survivors and events of earlier pages must not pile up in the head.
        if is_crowded {
            self.spill(key).await?;
        }
        self.execute_with(key, Command::ExpireThrough(through, rules), context, recalls).await?;
        // A spill in the background could replace the next page during its recall.
        match self.spill(key).await {
            Ok(()) | Err(Error::DiskFull) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns the rules for a key. A pass can take hours, and must not apply rules that have been removed meanwhile.
    async fn current_rules(
        &self,
        bucket: &Bucket,
        key: &HeadKey,
    ) -> Result<(Vec<LifecycleRule>, Versioning, Context), Error> {
        let current = self.bucket(&bucket.name).await?;
        if current.id != bucket.id {
            return Err(Error::NoSuchBucket);
        }

        let rules =
            current.lifecycle.iter().filter(|rule| key.key().starts_with(&rule.prefix)).cloned().collect();
        let mut settings = current.settings();
        // The backlog of a disabled replication rule is exempt too.
        if let Some(replication) = &mut settings.replication {
            replication.rules.append(&mut replication.disabled_rules);
        }

        let context = self.context(&settings, key.key()).await?;
        Ok((rules, current.versioning, Context { authority: Authority::None, ..context }))
    }

    fn dry_run<'a>(&self, key: &'a HeadKey, context: &'a Context) -> Scope<'a> {
        Scope {
            key: key.key(),
            context,
            now_ms: self.env().unix_ms(),
            passed_ms: self.env().passed_ms(),
            nonce: 0,
            may_store_record: false,
        }
    }
}
