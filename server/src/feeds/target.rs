//! Who may push a feed to a webhook or a durable hook.

use super::{BucketFeed, FeedOwner, FeedSpec, FeedTarget, permissions::PAGE_PERMISSIONS};
use crate::{Guard, operations::Error, webhooks::Webhook};
use rondel_access::{
    Denied, On,
    Permission::{self, Administer, Delete, MapReduce, Put},
    Principal, Security,
};
use rondel_kv::Client;
use rondel_mapreduce::ScriptName;

impl BucketFeed {
    /// Returns why this node may not push the feed's changes now. `None` also for a feed that a client polls.
    #[must_use]
    pub fn pause_reason(&self, guard: &Guard) -> Option<String> {
        self.spec.target.as_ref()?;
        let advice = || format!("run `rondel feed update {} --owner USER`", self.feed.name());

        // Guests keep their access in permissive mode, and so does a feed from before security was enabled.
        if self.spec.owner.is_none() && guard.security() == Security::Open {
            return Some(guard.webhook(self.spec.webhook()?).err()?.to_string());
        }

        let who = self.principal();
        if !self.belongs_to(guard, &who) {
            return Some(format!("the feed's owner was removed, or it has none; {}", advice()));
        }
        let error = self.spec.check_target(guard, &who).err()?;
        Some(match (&self.spec.owner, &error) {
            (None, Error::Denied(_)) => {
                format!("the feed has no owner, and a guest may not push it; {}", advice())
            }
            _ => error.to_string(),
        })
    }
}

impl FeedSpec {
    /// Checks that a client may have the bucket's changes pushed to the target, if there is one. A paused feed repeats
    /// this every second, so it audits nothing.
    pub(crate) fn check_target(&self, guard: &Guard, who: &Principal) -> Result<(), Error> {
        let Some(target) = &self.target else { return Ok(()) };
        let may =
            |needs: &[Permission], on| guard.access().map_or(Ok(()), |access| access.may(who, needs, on));
        may(PAGE_PERMISSIONS, On::Bucket(&self.bucket))?;

        let name = match target {
            FeedTarget::Webhook(name) => name,
            // As for `postcommit`: the script can write to any bucket.
            FeedTarget::Hook(_) => return Ok(may(&[MapReduce, Put, Delete], On::Cluster)?),
        };

        let user = FeedOwner::of(guard, who).map(|owner| owner.name);
        if guard.webhook(name)?.lists(user.as_deref()) {
            return Ok(());
        }
        may(&[Administer], On::Cluster).map_err(|mut denied| {
            if let Denied::Lacks { on, .. } = &mut denied {
                *on = format!("{on}, and is not in `webhooks.{name}.users`");
            }
            denied.into()
        })
    }

    /// Checks that the hook, if there is one, is a stored script that can run on the bucket.
    pub(crate) async fn verify_hook(&self, client: &Client) -> Result<(), Error> {
        let Some(name) = self.hook() else { return Ok(()) };
        let invalid = |why: String| Error::Bad(format!("the hook {} can't be used: {why}", quoted(name)));

        name.parse::<ScriptName>().map_err(invalid)?;
        if client.buckets().props(&self.bucket)?.datatype.is_some() {
            return Err(invalid("hooks do not run in a bucket type with a `datatype`".into()));
        }
        client.verify_script(name).await.map_err(invalid)
    }
}

impl Guard {
    pub(super) fn webhook(&self, name: &str) -> Result<&Webhook, Error> {
        self.webhooks().iter().find(|webhook| webhook.name() == name).ok_or_else(|| {
            // A client may mistake the name for the URL, which can contain a token.
            let name = if name.contains('/') { "named like a URL".to_owned() } else { quoted(name) };
            Error::Bad(format!(
                "the node has no webhook {name}; an operator defines one with `webhooks.NAME.url` in the \
                 configuration of every node"
            ))
        })
    }
}

/// Quotes a client's name for a target, and cuts off one that is too long to be valid.
fn quoted(name: &str) -> String {
    format!("`{}`", format!("{name:.200}").escape_debug())
}
