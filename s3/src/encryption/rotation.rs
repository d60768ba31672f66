//! Rotation of the master key: wraps the data keys in heads and pages again, and rewrites no data.

use super::{Fingerprint, LOST_KEYS, MASTER_KEYS, WrappedKey};
use crate::{
    Bucket, Error, PassPage, Store, Version,
    head::{ATTEMPTS_MAX, Command, Context, Field, Head, HeadKey, Page},
};
use rondel_core::{node::ChangeError, proto::boxed};
use std::collections::BTreeSet;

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
        self.change_keys(LOST_KEYS, &|keys| Ok(with_last(keys, key))).await
    }

    /// Wraps the data keys of some keys after `after` with the current master key. A pass covers all acknowledged writes
    /// if every member knew that key when it began.
    ///
    /// # Errors
    /// [`Error::is_missing_key`], [`Error::MissingData`] for a lost page, or [`Error::Unavailable`].
    #[boxed]
    pub async fn rewrap(&self, bucket: &Bucket, after: &str) -> Result<PassPage, Error> {
        let rewrap = |key: HeadKey| async move {
            self.rewrap_head(&key).await.map_err(|error| match error.is_missing_key() {
                true => Error::Unavailable(format!(
                    "{error}. A version or upload of {:?} in the bucket {} needs it",
                    key.key(),
                    bucket.name
                )),
                false => error,
            })
        };

        // Uploads come first, because a completion moves their keys to versions.
        let mut changed = 0;
        let mut next = after.is_empty().then(String::new);
        while let Some(after) = next {
            let uploads = self.visit_heads(bucket.id, Field::Uploads, &after, &rewrap).await?;
            changed += uploads.changed;
            next = uploads.next;
        }

        let page = self.visit_heads(bucket.id, Field::Objects, after, &rewrap).await?;
        Ok(PassPage { changed: page.changed + changed, ..page })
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

    /// Rewraps until one state of the head and its pages has no earlier master key, and returns whether it had to.
    #[boxed]
    async fn rewrap_head(&self, key: &HeadKey) -> Result<bool, Error> {
        let mut clean_pages = BTreeSet::new();
        for attempt in 0..ATTEMPTS_MAX {
            let head = self.read_head(key).await?;
            let mut is_clean = !self.rewrap_inline(key, &head).await?;

            for page in &head.pages {
                if clean_pages.contains(&page.blob.upload) {
                    continue;
                }
                match self.rewrap_page(key, page).await {
                    Ok(false) => _ = clean_pages.insert(page.blob.upload),
                    Ok(true) | Err(Error::Replaced) => is_clean = false,
                    Err(error) => return Err(error),
                }
            }
            if is_clean {
                return Ok(attempt > 0);
            }
        }
        Err(Error::Overloaded)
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

    async fn rewrap_page(&self, key: &HeadKey, page: &Page) -> Result<bool, Error> {
        let mut versions: Vec<Version> = self.live_versions(key, page).await?;
        let mut is_changed = false;
        for wrapped in versions.iter_mut().filter_map(|version| version.extension.data_key.as_mut()) {
            if let Some(new) = self.rewrapped(wrapped)? {
                *wrapped = new;
                is_changed = true;
            }
        }

        if is_changed {
            self.replace_pages(key, vec![page.clone()], versions, Vec::new()).await?;
        }
        Ok(is_changed)
    }

    /// Returns a data key under the current master key, or `None` if it has that key already, or a lost one.
    fn rewrapped(&self, wrapped: &WrappedKey) -> Result<Option<WrappedKey>, Error> {
        if wrapped.master() == self.current_master_key()? || self.is_lost(wrapped.master()) {
            return Ok(None);
        }
        self.wrap_key(self.unwrap_key(Some(wrapped))?)
    }
}

fn with_last(keys: Vec<Fingerprint>, last: Fingerprint) -> Vec<Fingerprint> {
    keys.into_iter().filter(|key| *key != last).chain([last]).collect()
}
