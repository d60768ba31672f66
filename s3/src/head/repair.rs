//! The head's part in the backup and repair of damaged objects.
//!
//! A repair points a version at a new upload with the same bytes. It can't rewrite the lost chunks, which may have tombstones.

use super::{Head, HeadKey};
use crate::{Bucket, Error, Object, Store, Version};
use rondel_core::{
    message,
    proto::Msg,
    register::{Alter, Draft, RegisterError},
    vnode::Refusal,
};

/// Replaces the data of a version, and closes the new data's upload. Replies `false` if the version or that upload is gone.
#[message(id = 2, reply = bool, released = none)]
pub(super) struct Repair {
    serial: u128,
    object: Object,
    /// Whether the version also gets the attributes of `object`.
    replaces: bool,
}

impl Alter<Head> for Repair {
    fn alter(repair: &Msg<Self>, draft: &mut Draft<'_, Head>) -> Result<bool, Refusal> {
        let Self { serial, mut object, replaces } = repair.to_owned();
        let mut head: Head = draft.value().map(Msg::to_owned).unwrap_or_default();
        let upload = object.content.upload();
        let is_open = upload.is_none_or(|id| head.upload(id).is_some());
        let damaged = head.versions.iter().find(|version| version.serial == serial);
        let Some(mut version) = damaged.filter(|_| is_open).cloned() else { return Ok(false) };

        if let Some(held) = version.object.take().filter(|_| !replaces) {
            object.attributes = held.attributes;
        }
        version.object = Some(object);

        head.uploads.retain(|open| Some(open.id) != upload);
        head.remove_versions(draft.unix_ms(), |held| held.serial == serial);
        head.insert_version(version, draft.unix_ms());
        draft.set(&head);
        Ok(true)
    }
}

impl Store {
    /// As [`Store::versions`], but tells a lost head from one that is only unavailable.
    ///
    /// # Errors
    /// [`Error::MissingData`] if too few replicas of the head are intact, or [`Error::Unavailable`].
    pub async fn versions_for_backup(&self, bucket: &Bucket, key: &str) -> Result<Vec<Version>, Error> {
        match self.heads()?.get(HeadKey::new(bucket.id, key)?.encode()).await {
            Err(error @ RegisterError::LostMajority { .. }) => Err(Error::MissingData(error.to_string())),
            found => Ok(found?.map(|found| found.value.versions).unwrap_or_default()),
        }
    }

    /// Gives the version `serial` the data of `object`, and with `replaces` also its attributes.
    pub(crate) async fn repair_version(
        &self,
        head: &HeadKey,
        serial: u128,
        object: Object,
        replaces: bool,
    ) -> Result<(), Error> {
        let is_repaired = self.heads()?.alter(head.encode(), &Repair { serial, object, replaces }).await?;
        if is_repaired { Ok(()) } else { Err(Error::Replaced) }
    }
}
