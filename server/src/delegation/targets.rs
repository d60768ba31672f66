//! A node's webhooks and S3 remotes, and the users who may have changes sent to them.

use super::WorkOwner;
use crate::{
    Guard,
    s3_delivery::{Remote, TargetError},
    webhooks::Webhook,
};
use rondel_access::{On, Permission, Security};
use rondel_s3::Owner;
use std::sync::Arc;

/// The webhooks and S3 remotes of a node's configuration. Cheap to clone.
#[derive(Clone, Default)]
pub struct DeliveryTargets {
    pub(crate) webhooks: Arc<[Webhook]>,
    pub(crate) s3_remotes: Arc<[Remote]>,
}

impl DeliveryTargets {
    /// Returns the targets to which feeds and S3 rules may deliver.
    #[must_use]
    pub fn new(webhooks: Vec<Webhook>, s3_remotes: Vec<Remote>) -> Self {
        Self { webhooks: webhooks.into(), s3_remotes: s3_remotes.into() }
    }

    /// Whether the node has neither a webhook nor a remote.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.webhooks.is_empty() && self.s3_remotes.is_empty()
    }

    /// Returns a webhook for the feeds or event notifications of a user.
    ///
    /// # Errors
    /// [`TargetError`].
    pub fn webhook_for(&self, guard: &Guard, name: &str, user: &Owner) -> Result<&Webhook, TargetError> {
        let section = format!("webhooks.{name}");
        match self.webhooks.iter().find(|webhook| webhook.name() == name) {
            Some(webhook) => {
                guard.check_target_user(section, webhook.users(), &user.into()).map(|()| webhook)
            }
            None => Err(TargetError::Unknown(section)),
        }
    }

    /// Returns a remote for the replication of a user's buckets.
    ///
    /// # Errors
    /// [`TargetError`].
    pub fn remote_for(&self, guard: &Guard, name: &str, user: &Owner) -> Result<&Remote, TargetError> {
        let section = format!("s3_remotes.{name}");
        match self.s3_remotes.iter().find(|remote| remote.name() == name) {
            Some(remote) => guard.check_target_user(section, remote.users(), &user.into()).map(|()| remote),
            None => Err(TargetError::Unknown(section)),
        }
    }

    /// Returns the sections of this node's configuration whose `users` have this name.
    #[must_use]
    pub fn sections_listing(&self, user: &str) -> Vec<String> {
        let webhooks = self.webhooks.iter().map(|webhook| ("webhooks", webhook.name(), webhook.users()));
        let remotes = self.s3_remotes.iter().map(|remote| ("s3_remotes", remote.name(), remote.users()));

        let listing = webhooks.chain(remotes).filter(|(.., users)| users.iter().any(|name| name == user));
        listing.map(|(table, name, _)| format!("{table}.{name}")).collect()
    }
}

impl Guard {
    /// Checks that a user may use the target of `section`, whose `users` are `listed`.
    fn check_target_user(
        &self,
        section: String,
        listed: &[String],
        user: &WorkOwner,
    ) -> Result<(), TargetError> {
        let Some(access) = self.access() else { return Ok(()) };
        if !user.exists(access) {
            return Err(TargetError::Denied { user: user.name.clone(), section });
        }

        // S3 identifies its users in every mode, so a list applies even while security is off.
        let is_for_all =
            listed.iter().any(|name| name == "*") || listed.is_empty() && access.security() == Security::Off;
        if is_for_all || user.check(Some(access), &[Permission::Administer], On::Cluster).is_ok() {
            return Ok(());
        }

        if !listed.contains(&user.name) {
            return Err(TargetError::Denied { user: user.name.clone(), section });
        }
        if !access.listed_name_means(&user.name, user.id) {
            return Err(TargetError::NameReused { user: user.name.clone(), section });
        }
        Ok(())
    }
}
