//! Rotation of the master key: wraps the data keys in heads and pages again, and rewrites no data.
//!
//! It begins once all members know the new key, and repeats for each head until all its versions and pages use that
//! key. A write checks the current key again after its commit. Otherwise the rotation could pass a head just before a
//! put commits with the old key, which the operator then removes.

use super::{Fingerprint, LOST_KEYS, MASTER_KEYS, UNNEEDED_KEYS, WrappedKey};
use crate::{
    Bucket, Error, PassPage, Store, Version,
    head::{ATTEMPTS_MAX, Command, Context, Field, Head, HeadKey, Page},
    object::Extension,
};
use parking_lot::Mutex;
use rondel_core::{node::ChangeError, proto::boxed};
use std::collections::BTreeMap;

/// The result of rewrapping one key.
struct RewrappedHead {
    is_changed: bool,
    /// The master key of each version that needs a lost one.
    lost_versions: Vec<Fingerprint>,
    /// The same for each open upload.
    lost_uploads: Vec<Fingerprint>,
}

/// The result of rewrapping one page.
enum RewrappedPage {
    Replaced,
    /// Each version has the current master key, or one of these lost ones.
    Clean(Vec<Fingerprint>),
}

impl Store {
    /// Makes a master key the one for new objects. All members must have it.
    ///
    /// # Errors
    /// [`Error::is_missing_key`] if this node lacks it, or [`Error::Unavailable`].
    #[boxed]
    pub async fn use_master_key(&self, key: Fingerprint) -> Result<(), Error> {
        if !self.key_status().held.contains(&key) {
            return Err(self.missing_key(key));
        }
        self.change_keys(MASTER_KEYS, &|keys| Ok(with_last(keys, key))).await
    }

    /// Accepts the loss of a master key. Rotations then skip its versions, and reads of them fail with
    /// [`Error::MissingData`]. Their data stays, and a node that gets the key back can read it again.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    #[boxed]
    pub async fn accept_master_key_loss(&self, key: Fingerprint) -> Result<(), Error> {
        // The key may have been lost, found and used again.
        if self.keys_in(UNNEEDED_KEYS).contains(&key) {
            self.change_keys(UNNEEDED_KEYS, &|keys| Ok(keys.into_iter().filter(|it| *it != key).collect()))
                .await?;
        }
        self.change_keys(LOST_KEYS, &|keys| Ok(with_last(keys, key))).await
    }

    /// Records which lost keys a pass over all buckets has [found](PassPage::unreadable). The others no longer count as
    /// [lost](super::KeyStatus::lost).
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    #[boxed]
    pub async fn record_needed_lost_keys(&self, needed: &[Fingerprint]) -> Result<(), Error> {
        let mut unneeded = self.keys_in(LOST_KEYS);
        unneeded.retain(|key| !needed.contains(key));

        if unneeded == self.keys_in(UNNEEDED_KEYS) {
            return Ok(());
        }
        self.change_keys(UNNEEDED_KEYS, &|_| Ok(unneeded.clone())).await
    }

    /// Wraps the data keys of some keys after `after` with the current master key. A pass covers all acknowledged writes
    /// if every member knew that key when it began.
    ///
    /// # Errors
    /// [`Error::is_missing_key`], [`Error::MissingData`] for a lost page, or [`Error::Unavailable`].
    #[boxed]
    pub async fn rewrap(&self, bucket: &Bucket, after: &str) -> Result<PassPage, Error> {
        let unreadable = &Mutex::new(BTreeMap::new());
        let rewrap = move |field: Field| {
            move |key: HeadKey| async move {
                let head = self.rewrap_head(&key).await.map_err(|error| naming_key(error, bucket, &key))?;

                let mut counts = unreadable.lock();
                let lost = if field == Field::Uploads { head.lost_uploads } else { head.lost_versions };
                lost.into_iter().for_each(|master| *counts.entry(master).or_default() += 1);
                Ok(head.is_changed)
            }
        };

        // Uploads come first, because a completion moves their keys to versions.
        let mut changed = 0;
        let mut next = after.is_empty().then(String::new);
        while let Some(after) = next {
            let uploads =
                self.visit_heads(bucket.id, Field::Uploads, &after, &rewrap(Field::Uploads)).await?;
            changed += uploads.changed;
            next = uploads.next;
        }

        let page = self.visit_heads(bucket.id, Field::Objects, after, &rewrap(Field::Objects)).await?;
        let unreadable = unreadable.lock().clone();
        Ok(PassPage { changed: page.changed + changed, unreadable, ..page })
    }

    /// Records that all buckets have been [rewrapped](Store::rewrap) with `current`, so that no other key is in use.
    ///
    /// # Errors
    /// [`Error::Invalid`] if another key has become current.
    #[boxed]
    pub async fn retire_master_keys(&self, current: Fingerprint) -> Result<(), Error> {
        self.change_keys(MASTER_KEYS, &|keys| match keys.last() == Some(&current) {
            true => Ok(vec![current]),
            false => Err(ChangeError::Refused(format!("{current} is not the current master key"))),
        })
        .await
    }

    /// Rewraps a head if the master key has changed during a write, since a rotation may already have passed it.
    pub(crate) async fn confirm_master_key(
        &self,
        key: &HeadKey,
        used: Option<Fingerprint>,
    ) -> Result<(), Error> {
        if used.is_some() && used != self.key_status().current {
            self.rewrap_head(key).await.map_err(|_| Error::Unknown)?;
        }
        Ok(())
    }

    /// Rewraps until one state of the head and its pages has no earlier master key, except for lost ones.
    #[boxed]
    async fn rewrap_head(&self, key: &HeadKey) -> Result<RewrappedHead, Error> {
        let mut clean_pages = BTreeMap::new();
        for attempt in 0..ATTEMPTS_MAX {
            let head = self.read_head(key).await?;
            let mut is_clean = !self.rewrap_inline(key, &head).await?;

            for page in &head.pages {
                if clean_pages.contains_key(&page.blob.upload) {
                    continue;
                }
                match self.rewrap_page(key, page).await {
                    Ok(RewrappedPage::Clean(lost)) => _ = clean_pages.insert(page.blob.upload, lost),
                    Ok(RewrappedPage::Replaced) | Err(Error::Replaced) => is_clean = false,
                    Err(error) => return Err(error),
                }
            }
            if !is_clean {
                continue;
            }

            let mut lost_versions = self.lost_keys_of(head.versions.iter().map(|version| &version.extension));
            lost_versions
                .extend(head.pages.iter().filter_map(|page| clean_pages.get(&page.blob.upload)).flatten());
            let lost_uploads = self.lost_keys_of(head.uploads.iter().map(|upload| &upload.extension));
            return Ok(RewrappedHead { is_changed: attempt > 0, lost_versions, lost_uploads });
        }
        Err(Error::Overloaded)
    }

    fn lost_keys_of<'a>(&self, extensions: impl Iterator<Item = &'a Extension>) -> Vec<Fingerprint> {
        let masters = extensions.filter_map(|extension| extension.data_key.as_ref()).map(WrappedKey::master);
        masters.filter(|master| self.is_lost(*master)).collect()
    }

    async fn rewrap_inline(&self, key: &HeadKey, head: &Head) -> Result<bool, Error> {
        let versions = head.versions.iter().map(|version| &version.extension);
        let extensions = versions.chain(head.uploads.iter().map(|upload| &upload.extension));
        let mut replacements = Vec::new();
        for old in extensions.filter_map(|extension| extension.data_key.as_ref()) {
            replacements.extend(self.rewrapped(old)?.map(|new| (old.clone(), new)));
        }

        if replacements.is_empty() {
            return Ok(false);
        }
        self.execute(key, Command::Rewrap(replacements), Context::default()).await.map(|_| true)
    }

    async fn rewrap_page(&self, key: &HeadKey, page: &Page) -> Result<RewrappedPage, Error> {
        let mut versions: Vec<Version> = self.live_versions(key, page).await?;
        let mut is_changed = false;
        for wrapped in versions.iter_mut().filter_map(|version| version.extension.data_key.as_mut()) {
            if let Some(new) = self.rewrapped(wrapped)? {
                *wrapped = new;
                is_changed = true;
            }
        }

        if !is_changed {
            return Ok(RewrappedPage::Clean(
                self.lost_keys_of(versions.iter().map(|version| &version.extension)),
            ));
        }
        self.replace_pages(key, vec![page.clone()], versions, Vec::new()).await?;
        Ok(RewrappedPage::Replaced)
    }

    /// Returns a data key under the current master key, or `None` if it has that key already, or a lost one.
    fn rewrapped(&self, wrapped: &WrappedKey) -> Result<Option<WrappedKey>, Error> {
        if wrapped.master() == self.current_master_key()? || self.is_lost(wrapped.master()) {
            return Ok(None);
        }
        self.wrap_key(self.unwrap_key(Some(wrapped))?)
    }
}

/// Says which object needs a missing master key.
fn naming_key(error: Error, bucket: &Bucket, key: &HeadKey) -> Error {
    if !error.is_missing_key() {
        return error;
    }
    Error::Unavailable(format!(
        "{error}. A version or upload of {:?} in the bucket {} needs it",
        key.key(),
        bucket.name
    ))
}

fn with_last(keys: Vec<Fingerprint>, last: Fingerprint) -> Vec<Fingerprint> {
    keys.into_iter().filter(|key| *key != last).chain([last]).collect()
}
