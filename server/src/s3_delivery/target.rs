//! Which S3 users may use a webhook or a remote.

use super::Remote;
use crate::{Guard, webhooks::Webhook};
use rondel_access::{On, Permission, Principal, Security};
use rondel_s3::Owner;

/// A user can't use a target on this node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TargetError {
    /// The node's configuration lacks this section.
    #[error("the node has no target `{0}`; an operator defines it in the configuration of every node")]
    Unknown(String),
    /// The target does not list the user.
    #[error("the user {user} was removed, or is not in `{section}.users`")]
    Denied {
        /// The user's name.
        user: String,
        /// The target's section of the configuration.
        section: String,
    },
}

impl Guard {
    /// Returns a webhook for the event notifications of a user.
    ///
    /// # Errors
    /// [`TargetError`].
    pub fn s3_webhook(&self, name: &str, user: &Owner) -> Result<&Webhook, TargetError> {
        let section = format!("webhooks.{name}");
        match self.webhooks().iter().find(|webhook| webhook.name() == name) {
            Some(webhook) => self.check_target_user(section, webhook.users(), user).map(|()| webhook),
            None => Err(TargetError::Unknown(section)),
        }
    }

    /// Returns a remote for the replication of a user's buckets.
    ///
    /// # Errors
    /// [`TargetError`].
    pub fn s3_remote(&self, name: &str, user: &Owner) -> Result<&Remote, TargetError> {
        let section = format!("s3_remotes.{name}");
        match self.s3_remotes().iter().find(|remote| remote.config.name == name) {
            Some(remote) => self.check_target_user(section, &remote.config.users, user).map(|()| remote),
            None => Err(TargetError::Unknown(section)),
        }
    }

    fn check_target_user(&self, section: String, listed: &[String], user: &Owner) -> Result<(), TargetError> {
        let Some(access) = self.access() else { return Ok(()) };
        let who = Principal::on_behalf_of(&user.name, user.id);

        let exists = access.id_of(&who).is_some();
        let is_listed = listed.iter().any(|name| name == "*" || exists && *name == user.name);
        let is_exempt = match access.security() {
            // S3 identifies its users in every mode, so a list applies even while security is off.
            Security::Off => listed.is_empty(),
            _ => access.may(&who, &[Permission::Administer], On::Cluster).is_ok(),
        };

        if is_listed || is_exempt {
            return Ok(());
        }
        Err(TargetError::Denied { user: user.name.clone(), section })
    }
}
