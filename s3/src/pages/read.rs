//! Finds versions in a head and its pages.
//!
//! A page may be replaced and collected after its head was read. The lookup then starts again with the current head.

use super::StoredVersions;
use crate::{
    Bucket, CurrentRecord, Error, Store, UploadId, Version,
    head::{ATTEMPTS_MAX, Head, HeadKey, Page, Recall},
};
use futures_util::future::BoxFuture;
use rondel_core::proto::boxed;
use std::{cmp::Reverse, sync::Arc, time::Duration};

const CACHED_PAGES_MAX: usize = 16;
/// Pages never change, but the cache must not hide the loss of one for long.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Consecutive versions of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionPage {
    /// The versions, newest first. There may be none even if more follow.
    pub versions: Vec<Version>,
    /// The serial below which older versions may follow.
    pub next: Option<u128>,
    /// The number of versions in this range whose metadata is lost: see [`Store::forget_lost_versions`].
    pub lost: usize,
    /// The key's current record, unless its newest version is simply the current one.
    pub current: Option<CurrentRecord>,
}

/// What a command needs from pages.
#[derive(Clone, Copy)]
pub(crate) struct RecallNeeds {
    /// The serials of versions that must be in the head. The first is that of the command's own version.
    pub(crate) subjects: [Option<u128>; 3],
    pub(crate) is_delete: bool,
}

impl VersionPage {
    /// Fails if versions are lost.
    pub(crate) fn complete(self, key: &HeadKey) -> Result<Self, Error> {
        if self.lost == 0 { Ok(self) } else { Err(Error::MissingData(lost_versions(key.key(), self.lost))) }
    }

    pub(crate) fn problem(&self, key: &str) -> Option<String> {
        (self.lost > 0).then(|| lost_versions(key, self.lost))
    }
}

impl Store {
    /// Returns the newest versions of a key, or the next ones whose serials are `below` a bound: at most about 2,000.
    ///
    /// # Errors
    /// [`Error::MissingData`] if too few replicas of the key's head are intact, or [`Error::Unavailable`].
    #[boxed]
    pub async fn version_page(
        &self,
        bucket: &Bucket,
        key: &str,
        below: Option<u128>,
    ) -> Result<VersionPage, Error> {
        let key = HeadKey::new(bucket.id, key)?;
        self.versions_below(&key, &self.read_head_unless_lost(&key).await?, below).await
    }

    /// Returns the version with this [serial](Version::serial).
    ///
    /// # Errors
    /// [`Error::MissingData`] if its page is lost, or [`Error::Unavailable`].
    #[boxed]
    pub async fn version_by_serial(
        &self,
        bucket: &Bucket,
        key: &str,
        serial: u128,
    ) -> Result<Option<Version>, Error> {
        let key = HeadKey::new(bucket.id, key)?;
        self.find_by_serial(&key, &self.read_head(&key).await?, serial).await
    }

    #[boxed]
    pub(crate) async fn find_by_serial(
        &self,
        key: &HeadKey,
        head: &Head,
        serial: u128,
    ) -> Result<Option<Version>, Error> {
        self.look_up(key, head, serial, |store, key, head, serial| {
            Box::pin(async move {
                match head.page_of(serial) {
                    Some(page) => store.find_in_page(key, page, &|version| version.serial == serial).await,
                    None => Ok(head.version_by_serial(serial).cloned()),
                }
            })
        })
        .await
    }

    /// Returns a version whose data is in this upload. Fails if a page that may have one is unreadable.
    #[boxed]
    pub(crate) async fn find_by_upload(
        &self,
        key: &HeadKey,
        head: &Head,
        upload: UploadId,
    ) -> Result<Option<Version>, Error> {
        self.look_up(key, head, upload, |store, key, head, upload| {
            Box::pin(async move {
                let mut found = head.version_of_upload(upload).cloned();
                for page in &head.pages {
                    if found.is_none() && page.may_refer_to(upload) {
                        found = store
                            .find_in_page(key, page, &|version| version.upload() == Some(upload))
                            .await?;
                    }
                }
                Ok(found)
            })
        })
        .await
    }

    /// As [`Store::version_page`]. It reads at most one page, and none if the head has the next version.
    #[boxed]
    pub(crate) async fn versions_below(
        &self,
        key: &HeadKey,
        head: &Head,
        below: Option<u128>,
    ) -> Result<VersionPage, Error> {
        self.look_up(key, head, below, |store, key, head, below| {
            Box::pin(store.next_versions(key, head, below))
        })
        .await
    }

    /// Returns up to `limit` versions whose serials are `below` a bound, newest first.
    #[boxed]
    pub(crate) async fn collect_versions(
        &self,
        key: &HeadKey,
        head: &Head,
        mut below: Option<u128>,
        limit: usize,
    ) -> Result<Vec<Version>, Error> {
        let mut versions = Vec::new();
        loop {
            let page = self.versions_below(key, head, below).await?.complete(key)?;
            versions.extend(page.versions);
            below = page.next;
            if below.is_none() || versions.len() >= limit {
                versions.truncate(limit);
                return Ok(versions);
            }
        }
    }

    /// Returns what a command needs from pages: its subjects, the next versions if it may remove the head's last one that is
    /// newer than all pages, and the predecessor if it may remove the version in force.
    #[boxed]
    pub(crate) async fn read_recalls(&self, key: &HeadKey, needs: RecallNeeds) -> Result<Vec<Recall>, Error> {
        self.look_up(key, &self.read_head(key).await?, needs, |store, key, head, needs| {
            Box::pin(store.select_recalls(key, head, needs))
        })
        .await
    }

    async fn select_recalls(
        &self,
        key: &HeadKey,
        head: &Head,
        needs: RecallNeeds,
    ) -> Result<Vec<Recall>, Error> {
        let in_force = head.current_record().serial;
        let current = head.version(None).map(Version::serial);
        let mut lacks_predecessor = needs.is_delete
            && needs.subjects[0].is_none_or(|serial| serial == in_force || Some(serial) == current)
            && head.predecessor(in_force).is_err();

        let mut recalls = Vec::new();
        for (index, page) in head.pages.iter().enumerate() {
            let is_refill = index == 0 && head.newer_than_pages() <= 1;
            let is_searched = lacks_predecessor && page.oldest < in_force;
            let has_subject =
                needs.subjects.iter().flatten().any(|serial| head.page_of(*serial) == Some(page));
            if !is_refill && !is_searched && !has_subject {
                continue;
            }

            // Only a page's newest versions lower its range, and so prove that it has nothing above them.
            let stored = self.read_page(key, page).await?;
            let mut newest_count = if is_refill { self.page_sizes().kept } else { 0 };
            if is_searched {
                let is_predecessor =
                    |(_, it): (u32, &Version)| it.serial < in_force && !it.is_expiry_marker();
                let rank = page.live(&stored).position(is_predecessor);
                lacks_predecessor = rank.is_none();
                newest_count = rank.map_or(usize::MAX, |rank| rank + self.page_sizes().kept);
            }

            let ranked = page.live(&stored).enumerate();
            let wanted = ranked.filter(|(rank, (_, version))| {
                *rank < newest_count || needs.subjects.contains(&Some(version.serial))
            });
            let versions = wanted.map(|(_, (position, version))| (position, version.clone())).collect();
            recalls.push(Recall { page: page.blob.upload, versions });
        }
        Ok(recalls)
    }

    /// Returns the recall of all live versions of a page.
    #[boxed]
    pub(crate) async fn recall_all(&self, key: &HeadKey, page: &Page) -> Result<Recall, Error> {
        let stored = self.read_page(key, page).await?;
        let versions = page.live(&stored).map(|(position, version)| (position, version.clone())).collect();
        Ok(Recall { page: page.blob.upload, versions })
    }

    pub(crate) async fn live_versions(&self, key: &HeadKey, page: &Page) -> Result<Vec<Version>, Error> {
        Ok(self.recall_all(key, page).await?.versions.into_iter().map(|(_, version)| version).collect())
    }

    async fn next_versions(
        &self,
        key: &HeadKey,
        head: &Head,
        below: Option<u128>,
    ) -> Result<VersionPage, Error> {
        let current = head.record.map(|stored| stored.record);
        let is_wanted = |serial: u128| below.is_none_or(|below| serial < below);
        let in_head = |from: u128| -> Vec<Version> {
            head.versions
                .iter()
                .filter(|version| version.serial >= from && is_wanted(version.serial))
                .cloned()
                .collect()
        };
        let Some(page) = head.pages.iter().find(|page| is_wanted(page.oldest)) else {
            return Ok(VersionPage { versions: in_head(0), next: None, lost: 0, current });
        };

        let newer = in_head(page.newest + 1);
        if !newer.is_empty() {
            return Ok(VersionPage { versions: newer, next: Some(page.newest + 1), lost: 0, current });
        }

        let mut found =
            VersionPage { versions: in_head(page.oldest), next: Some(page.oldest), lost: 0, current };
        match self.live_versions(key, page).await {
            Err(Error::MissingData(_)) => found.lost = page.live_count(),
            versions => {
                found.versions.extend(versions?.into_iter().filter(|version| is_wanted(version.serial)))
            }
        }
        found.versions.sort_by_key(|version| Reverse(version.serial));
        Ok(found)
    }

    async fn find_in_page(
        &self,
        key: &HeadKey,
        page: &Page,
        matches: &(dyn Fn(&Version) -> bool + Sync),
    ) -> Result<Option<Version>, Error> {
        let stored = self.read_page(key, page).await?;
        Ok(page.live(&stored).map(|(_, version)| version).find(|version| matches(version)).cloned())
    }

    /// Runs a lookup on `head`, and again on the current head whenever it misses a replaced page.
    async fn look_up<A: Copy, T>(
        &self,
        key: &HeadKey,
        head: &Head,
        argument: A,
        lookup: Lookup<A, T>,
    ) -> Result<T, Error> {
        let mut current = None;
        for _ in 0..ATTEMPTS_MAX {
            match lookup(self, key, current.as_ref().unwrap_or(head), argument).await {
                Err(Error::Replaced) => {}
                result => return result,
            }
            current = Some(self.read_head(key).await?);
        }
        Err(Error::Overloaded)
    }

    #[boxed]
    pub(super) async fn read_page(&self, key: &HeadKey, page: &Page) -> Result<StoredVersions, Error> {
        let upload = page.blob.upload;
        let now = self.env().now();
        {
            let mut cache = self.0.pages.cache.lock();
            cache.retain(|(_, read, _)| now < *read + CACHE_TTL);
            if let Some((.., versions)) = cache.iter().find(|(cached, ..)| *cached == upload) {
                return Ok(versions.clone());
            }
        }

        let versions: StoredVersions = match self.read_blob(key, &page.blob).await {
            Err(Error::MissingData(_)) => {
                return Err(Error::MissingData(lost_versions(key.key(), page.live_count())));
            }
            versions => Arc::new(versions?),
        };

        let mut cache = self.0.pages.cache.lock();
        if cache.len() >= CACHED_PAGES_MAX {
            cache.pop_front();
        }
        cache.push_back((upload, now, versions.clone()));
        Ok(versions)
    }
}

type Lookup<A, T> = for<'a> fn(&'a Store, &'a HeadKey, &'a Head, A) -> BoxFuture<'a, Result<T, Error>>;

fn lost_versions(key: &str, count: usize) -> String {
    format!(
        "the metadata of {count} old versions of {key:?} is lost: restore a backup, or give them up with `rondel s3 forget-lost BUCKET KEY`"
    )
}
