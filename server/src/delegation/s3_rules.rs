//! The event and replication rules of S3 buckets as delegated work.
//!
//! The owner of the rules is one of the bucket's documents. It has the hash of the rules, so rules that an earlier release
//! replaces have no owner. Rules without an owner run for the owner of their bucket, as in those releases.
//!
//! If a policy forbids the owner to read or list some keys, only those keys are held back. Conditions on a client's
//! address or headers never stop a delivery, and neither does a `Deny` of changes to the rules. A provisioning account
//! may store rules without being allowed to read the bucket. They run as long as no policy explicitly denies the reads.

use super::{ACCESS_AGE_MAX, PauseCause, WorkOwner};
use crate::{DeliveryTargets, Guard, NodeServices};
use rondel_access::{Access, On, Permission, S3_TYPE};
use rondel_core::Cluster;
use rondel_s3::{Bucket, Owner, Store};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The two sets of rules that a bucket can have. Each has one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::exhaustive_enums, reason = "an evaluator of policies must know each")]
pub enum RuleKind {
    /// Event notifications.
    Events,
    /// Replication.
    Replication,
}

/// What the owner of rules must be allowed.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::exhaustive_enums, reason = "an evaluator of policies must know each")]
pub enum RuleAction<'a> {
    /// Storing the rules.
    Configure(RuleKind),
    /// Listing this key, which reveals as much as its events. `None` stands for any one key.
    List(Option<&'a str>),
    /// Reading an object.
    Read {
        /// The object's key.
        key: &'a str,
        /// The object's tags, or `None` for any object of that key.
        tags: Option<&'a [(String, String)]>,
    },
}

/// Evaluates bucket policies. The S3 listener's crate implements it, since it knows the policy language.
pub trait BucketPolicies: Send + Sync {
    /// Returns whether a bucket's policy allows or denies an action to a user, or `None` if it does neither.
    fn allows(&self, bucket: &Bucket, user: &WorkOwner, action: RuleAction<'_>) -> Option<bool>;
}

/// Decides whether the rules of buckets may run. Cheap to clone.
#[derive(Clone)]
pub struct RuleAuthorizer {
    guard: Guard,
    targets: DeliveryTargets,
    /// Refreshes the users before a delivery. Only an authorizer [of a guard](Self::of_guard) may lack it.
    cluster: Option<Cluster>,
    policies: Option<Arc<dyn BucketPolicies>>,
}

/// The stored owner of a bucket's rules of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleOwner {
    kind: RuleKind,
    pub(super) user: WorkOwner,
    /// Whether the user could read what the rules send when it got them, and so must keep that right. A user who only
    /// provisions buckets never has it.
    is_reader: bool,
    rules_hash: String,
}

impl RuleAuthorizer {
    /// Returns an authorizer. Without `policies`, only ownership and grants count.
    #[must_use]
    pub fn new(node: &NodeServices, policies: Option<Arc<dyn BucketPolicies>>) -> Self {
        Self {
            guard: node.guard.clone(),
            targets: node.targets.clone(),
            cluster: Some(node.cluster.clone()),
            policies,
        }
    }

    /// Returns an authorizer without policies for the services that are attached to a guard.
    pub(crate) fn of_guard(guard: &Guard) -> Self {
        let attached = guard.attached();
        let cluster = attached.registry.as_ref().map(|registry| registry.cluster().clone());
        Self { guard: guard.clone(), targets: attached.targets.clone(), cluster, policies: None }
    }

    /// Returns the record that makes `user` the owner of the rules that `bucket` has.
    ///
    /// # Errors
    /// The reason why the rules would be paused.
    pub fn admit(&self, kind: RuleKind, bucket: &Bucket, user: &WorkOwner) -> Result<RuleOwner, PauseCause> {
        let reads = |prefix: &String| self.decide(bucket, user, kind.reading(prefix, None)) == Some(true);
        let owner = RuleOwner {
            kind,
            user: user.clone(),
            is_reader: kind.prefixes(bucket).iter().any(reads),
            rules_hash: kind.rules_hash(&bucket.documents),
        };

        self.check_rules(kind, bucket, Some(&owner))?;
        Ok(owner)
    }

    /// Checks that a bucket's rules may run. A policy may still hold back some of their keys.
    ///
    /// # Errors
    /// [`PauseCause`].
    pub fn check(&self, kind: RuleKind, bucket: &Bucket) -> Result<(), PauseCause> {
        self.check_rules(kind, bucket, RuleOwner::read(kind, &bucket.documents).as_ref())
    }

    /// Checks that the owner of a bucket may use the targets of its rules, unless that user was removed.
    ///
    /// # Errors
    /// [`PauseCause::Target`].
    pub fn check_bucket_owner(&self, kind: RuleKind, bucket: &Bucket) -> Result<(), PauseCause> {
        match self.check_rules(kind, bucket, None) {
            Err(PauseCause::OwnerRemoved(_)) => Ok(()),
            checked => checked,
        }
    }

    /// Checks that a key may be sent, and returns the user who must be allowed to use its target.
    pub(crate) async fn check_key(
        &self,
        kind: RuleKind,
        bucket: &Bucket,
        key: &str,
        tags: Option<&[(String, String)]>,
    ) -> Result<Owner, PauseCause> {
        // A node that returns from a partition may have read writes that followed the owner's removal.
        if let Some(cluster) = &self.cluster {
            cluster.refresh_state(ACCESS_AGE_MAX).await;
        }

        let owner = RuleOwner::read(kind, &bucket.documents);
        let user = self.check_user(bucket, owner.as_ref())?;
        self.check_reading(bucket, owner.as_ref(), kind.reading(key, tags))?;
        Ok(user)
    }

    fn check_rules(
        &self,
        kind: RuleKind,
        bucket: &Bucket,
        owner: Option<&RuleOwner>,
    ) -> Result<(), PauseCause> {
        let user = self.check_user(bucket, owner)?;
        for target in kind.targets(bucket) {
            match kind {
                RuleKind::Events => self.targets.webhook_for(&self.guard, &target, &user).map(drop)?,
                RuleKind::Replication => self.targets.remote_for(&self.guard, &target, &user).map(drop)?,
            }
        }

        // A policy that limits listings to some prefixes holds back only the events of other keys.
        if kind == RuleKind::Events {
            return self.check_reading(bucket, owner, RuleAction::List(None));
        }

        let prefixes = kind.prefixes(bucket);
        let readings =
            prefixes.iter().map(|prefix| self.check_reading(bucket, owner, kind.reading(prefix, None)));
        readings.reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Checks that the user for whom rules run exists and could store them again, and returns that user.
    fn check_user(&self, bucket: &Bucket, owner: Option<&RuleOwner>) -> Result<Owner, PauseCause> {
        let user = owner.map_or_else(|| WorkOwner::from(&bucket.owner), |owner| owner.user.clone());
        user.check(self.guard.access(), &[], On::Cluster)?;

        // A bucket's owner may deny all changes of the rules in order to protect them, and can always lift that deny.
        if let Some(owner) = owner.filter(|_| user.id != bucket.owner.id) {
            let action = RuleAction::Configure(owner.kind);
            if self.decide(bucket, &user, action) != Some(true) {
                return Err(action.denied_to(&user));
            }
        }
        Ok((&user).into())
    }

    fn check_reading(
        &self,
        bucket: &Bucket,
        owner: Option<&RuleOwner>,
        action: RuleAction<'_>,
    ) -> Result<(), PauseCause> {
        let Some(owner) = owner else { return Ok(()) };
        let is_allowed = self.decide(bucket, &owner.user, action).unwrap_or(!owner.is_reader);
        if is_allowed { Ok(()) } else { Err(action.denied_to(&owner.user)) }
    }

    /// Returns false for a policy's deny, and `None` if nothing allows or denies the action.
    fn decide(&self, bucket: &Bucket, user: &WorkOwner, action: RuleAction<'_>) -> Option<bool> {
        let is_granted = || {
            let on = rondel_buckets::Bucket::typed(S3_TYPE, bucket.name.clone()).ok();
            self.guard.access().zip(on).is_some_and(|(access, on)| {
                access.is_granted_to_key(&user.principal(), action.permission(), On::Bucket(&on))
            })
        };

        let by_policy = self.policies.as_ref().and_then(|policies| policies.allows(bucket, user, action));
        by_policy.or_else(|| (user.id == bucket.owner.id || is_granted()).then_some(true))
    }
}

impl RuleOwner {
    /// Writes the record into a bucket's documents.
    pub fn store(&self, documents: &mut BTreeMap<String, String>) {
        documents.insert(self.kind.owner_document().to_owned(), serde_json::json!(self).to_string());
    }

    pub(super) fn read(kind: RuleKind, documents: &BTreeMap<String, String>) -> Option<Self> {
        let owner: Self = serde_json::from_str(documents.get(kind.owner_document())?).ok()?;
        (owner.rules_hash == kind.rules_hash(documents)).then_some(owner)
    }

    /// Stores the record unless the bucket's rules have changed, and returns whether the bucket has it.
    pub(super) async fn replace_in(&self, store: &Store, bucket: &Bucket) -> Result<bool, rondel_s3::Error> {
        let replace = |held: &mut Bucket| {
            if self.rules_hash == self.kind.rules_hash(&held.documents) {
                self.store(&mut held.documents);
            }
        };
        store.update_bucket(bucket, replace).await?;

        let stored = store.bucket(&bucket.name).await?;
        Ok(Self::read(self.kind, &stored.documents).as_ref() == Some(self))
    }
}

/// Gives a bucket to another user, with the rules of its previous owner. If that user was removed, its rules stay paused.
pub fn set_bucket_owner(bucket: &mut Bucket, owner: Owner, access: &Access) {
    let previous = WorkOwner::from(&bucket.owner);
    bucket.owner = owner;
    if previous.exists(access) {
        return set_owner_in_documents(&mut bucket.documents, previous.id, &bucket.owner);
    }

    // Rules without an owner would resume for the new owner of their bucket.
    for kind in RuleKind::ALL {
        if !kind.targets(bucket).is_empty() && RuleOwner::read(kind, &bucket.documents).is_none() {
            let rules_hash = kind.rules_hash(&bucket.documents);
            RuleOwner { kind, user: previous.clone(), is_reader: true, rules_hash }
                .store(&mut bucket.documents);
        }
    }
}

/// Gives the rules of the user `previous_id` to `next`.
pub(crate) fn set_owner_in_documents(
    documents: &mut BTreeMap<String, String>,
    previous_id: u64,
    next: &Owner,
) {
    for kind in RuleKind::ALL {
        if let Some(owner) = RuleOwner::read(kind, documents).filter(|owner| owner.user.id == previous_id) {
            RuleOwner { user: next.into(), ..owner }.store(documents);
        }
    }
}

impl RuleKind {
    pub(crate) const ALL: [Self; 2] = [Self::Events, Self::Replication];

    /// Returns the name of the bucket's document with the rules as XML.
    #[must_use]
    pub const fn document(self) -> &'static str {
        match self {
            Self::Events => "notification",
            Self::Replication => "replication",
        }
    }

    /// Returns the name of the bucket's document with the [`RuleOwner`].
    #[must_use]
    pub const fn owner_document(self) -> &'static str {
        match self {
            Self::Events => "notification-owner",
            Self::Replication => "replication-owner",
        }
    }

    /// Returns the names of the webhooks, or that of the remote.
    pub(super) fn targets(self, bucket: &Bucket) -> BTreeSet<String> {
        let settings = bucket.settings();
        match self {
            Self::Events => settings.notifications.into_iter().map(|rule| rule.target).collect(),
            Self::Replication => settings.replication.into_iter().map(|to| to.target).collect(),
        }
    }

    fn prefixes(self, bucket: &Bucket) -> BTreeSet<String> {
        let settings = bucket.settings();
        match self {
            Self::Events => settings.notifications.into_iter().map(|rule| rule.prefix).collect(),
            Self::Replication => {
                settings.replication.into_iter().flat_map(|to| to.rules).map(|rule| rule.prefix).collect()
            }
        }
    }

    fn reading<'a>(self, key: &'a str, tags: Option<&'a [(String, String)]>) -> RuleAction<'a> {
        match self {
            Self::Events => RuleAction::List(Some(key)),
            Self::Replication => RuleAction::Read { key, tags },
        }
    }

    fn rules_hash(self, documents: &BTreeMap<String, String>) -> String {
        let rules = documents.get(self.document()).map_or("", String::as_str);
        format!("{:.32}", blake3::hash(rules.as_bytes()).to_hex())
    }
}

impl RuleAction<'_> {
    fn permission(self) -> Permission {
        match self {
            Self::Configure(_) => Permission::SetBucket,
            Self::List(_) => Permission::ListKeys,
            Self::Read { .. } => Permission::Get,
        }
    }

    fn denied_to(self, user: &WorkOwner) -> PauseCause {
        let action = match self {
            Self::Configure(RuleKind::Events) => "s3:PutBucketNotification",
            Self::Configure(RuleKind::Replication) => "s3:PutReplicationConfiguration",
            Self::List(_) => "s3:ListBucket",
            Self::Read { .. } => "s3:GetObject",
        };
        PauseCause::S3Denied { user: user.name.clone(), action }
    }
}
