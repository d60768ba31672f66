//! Quota definitions: storage limits for buckets and for the owners of S3 buckets, and rate limits for users.

use crate::{
    Access, AccessError,
    directory::{GUEST, roles},
    grants::Target,
};
use rondel_core::{consensus::PropertySet, node::PropertySets};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// What a quota applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limited {
    /// The stored data of a bucket, a bucket type or the whole cluster.
    On(Target),
    /// The requests of a user or of all guests, and the stored data of the S3 buckets that a user owns.
    User(String),
}

impl Limited {
    pub(crate) fn set_name(&self) -> String {
        match self {
            Self::On(target) => format!("quota/on/{target}"),
            Self::User(name) => format!("quota/user/{name}"),
        }
    }

    pub(crate) fn read(name: &str) -> Option<Self> {
        let name = name.strip_prefix("quota/")?;
        let target = || name.strip_prefix("on/").and_then(Target::read).map(Self::On);
        name.strip_prefix("user/").map(|user| Self::User(user.to_owned())).or_else(target)
    }
}

impl fmt::Display for Limited {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On(target) => target.fmt(out),
            Self::User(name) => write!(out, "user {name}"),
        }
    }
}

/// The limits of a quota. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Quota {
    /// Bytes of objects and their keys, not counting replication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The number of objects and CRDTs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
    /// Requests per second, over all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    /// Bytes of keys and values per second, in both directions and over all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
}

/// All quotas, by what they apply to.
pub type Quotas = BTreeMap<Limited, Quota>;

pub(crate) fn read(sets: &PropertySets) -> Quotas {
    let quota = |set: &PropertySet| serde_json::from_slice(&set.properties).ok();
    sets.iter().filter_map(|(name, set)| Some((Limited::read(name)?, quota(set)?))).collect()
}

impl Access {
    /// Returns all quotas.
    #[must_use]
    pub fn quotas(&self) -> Arc<Quotas> {
        self.directory().quotas.clone()
    }

    /// Sets a quota. A quota without any limit is removed.
    ///
    /// # Errors
    /// [`AccessError::Unknown`], or [`AccessError::Change`].
    pub async fn set_quota(&self, of: &Limited, quota: Quota) -> Result<(), AccessError> {
        let is_set = quota != Quota::default();
        if let Limited::User(name) = of
            && is_set
            && name != GUEST
            && roles(&self.0.properties.current()).get(name).is_none_or(|role| role.is_group)
        {
            return Err(AccessError::Unknown("user", name.clone()));
        }
        let set = PropertySet::new(1, serde_json::to_vec(&quota).expect("numbers become JSON"));
        self.0.properties.change(&of.set_name(), |_| Ok(is_set.then(|| set.clone()))).await
    }

    /// Removes a quota, and returns whether the cluster had it. This node's own state may be outdated.
    ///
    /// # Errors
    /// [`AccessError`] if no majority has confirmed the removal.
    pub async fn remove_quota(&self, of: &Limited) -> Result<bool, AccessError> {
        let existed = AtomicBool::new(false);
        let to = |held: Option<&PropertySet>| {
            existed.fetch_or(held.is_some(), Ordering::Relaxed);
            Ok::<_, AccessError>(None)
        };

        self.0.properties.change(&of.set_name(), to).await?;
        Ok(existed.into_inner())
    }

    /// Removes the quota of a name that no user has.
    pub(crate) async fn forget_quota(&self, name: &str) -> Result<(), AccessError> {
        let to = |held: Option<&PropertySet>| Ok(held.filter(|_| self.user_id(name).is_some()).cloned());
        self.0.properties.change(&Limited::User(name.to_owned()).set_name(), to).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_quota_is_for_comes_back_whatever_its_name() {
        let target = |kind, bucket| Limited::On(Target::of(kind, bucket).unwrap());
        for of in [
            target("any", None),
            target("default", None),
            target("default", Some("user/ann")),
            target("ä b", Some("=1+2,\n")),
            Limited::User("ann".to_owned()),
            Limited::User("on".to_owned()),
        ] {
            assert_eq!(Limited::read(&of.set_name()), Some(of));
        }
        assert_eq!([Limited::read("role/ann"), Limited::read("quota/other/x")], [None, None]);
    }
}
