//! What removed users and bucket types leave in the cluster state.

use crate::{Access, AccessError, Limited, Permission, Quota, directory::GUEST, grants::Target};
use rondel_core::consensus::PropertySet;

impl Access {
    /// Returns the quotas, access keys and needless revocations of users that do not exist. Earlier releases and
    /// interrupted removals leave them.
    #[must_use]
    pub fn unused_sets(&self) -> Vec<PropertySet> {
        let is_unused = |(name, set): &(&str, &PropertySet)| match (Limited::read(name), name.split_once('/'))
        {
            (Some(Limited::User(user)), _) => user != GUEST && self.user_id(&user).is_none(),
            (_, Some(("key", _))) => self.is_orphaned_key(set),
            (_, Some(("certificates", user))) => !self.needs_revocations(user, set),
            _ => false,
        };
        self.0.properties.current().iter().filter(is_unused).map(|(_, set)| set.clone()).collect()
    }

    /// Removes all grants and quotas on a bucket type and its buckets.
    ///
    /// # Errors
    /// [`AccessError`]. Some may be removed.
    pub async fn forget_bucket_type(&self, kind: &[u8]) -> Result<(), AccessError> {
        let is_of_type = |target: &Target| match target {
            Target::Any => false,
            Target::Type(name) => name == kind,
            Target::Bucket(bucket) => bucket.kind() == kind,
        };

        for (name, role) in self.roles() {
            let targets: Vec<Target> =
                role.grants.keys().filter_map(|on| Target::read(on)).filter(is_of_type).collect();
            for target in targets {
                self.revoke(Permission::ALL, &target, std::slice::from_ref(&name)).await?;
            }
        }
        for limited in self.quotas().keys() {
            if matches!(limited, Limited::On(target) if is_of_type(target)) {
                self.set_quota(limited, Quota::default()).await?;
            }
        }
        Ok(())
    }
}
