//! Authorization, quotas and auditing for S3 operations.
//!
//! A policy's deny wins. Otherwise a request is allowed if its user owns the bucket or has a grant, if the policy allows
//! it, or if an ACL makes the resource public. The cluster's security mode plays no part.

mod action;
mod documents;
mod rights;

pub(crate) use action::Action;
pub(crate) use documents::DocumentCache;

use crate::{
    policy::{self, Context, Effect, Policy, PolicyError, Request, principals},
    public_access::PublicAccessBlock,
};
use rondel_access::{Login, On, Permission, Principal, S3_PERMISSIONS, S3_TYPE};
use rondel_s3::{Bucket, KEY_BYTES_MAX, Owner, Store};
use rondel_server::{NodeServices, audit::Event, gateway::Gateway};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};
use serde_json::Value;
use std::{net::IpAddr, sync::Arc};

/// The client of a request: a user whose signature was verified, or an anonymous client.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) who: Principal,
    /// What the conditions of a policy see of the request.
    pub(crate) context: Context,
    user_id: Option<u64>,
    key_id: Option<Arc<str>>,
    decisions: rights::Decisions,
}

impl Caller {
    /// Returns the user, or `None` for an anonymous client.
    pub(crate) fn owner(&self) -> Option<Owner> {
        Some(Owner { name: self.who.user()?.to_owned(), id: self.user_id? })
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.who.from.map(|from| from.ip().to_canonical())
    }
}

/// The part of a bucket that a request acts on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Resource<'a> {
    /// The bucket and its settings.
    Bucket,
    /// The keys that begin with `prefix`.
    Listing { prefix: &'a str },
    /// An object. `is_public` says that its ACL is `public-read`.
    Object { key: &'a str, is_public: bool },
}

/// Decides what callers may do. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gate {
    gateway: Gateway,
    store: Store,
    policies: Arc<DocumentCache<Result<Policy, PolicyError>>>,
}

impl Gate {
    pub(crate) fn new(gateway: Gateway, store: Store) -> Self {
        Self { gateway, store, policies: Arc::new(DocumentCache::new(policy::DOCUMENT)) }
    }

    /// Returns the caller of a request on the connection of `guest`. The signature by `key_id` must have been verified.
    pub(crate) fn identify(&self, guest: &Principal, key_id: Option<&str>) -> S3Result<Caller> {
        let mut caller = Caller {
            who: guest.clone(),
            context: Context::default(),
            user_id: None,
            key_id: key_id.map(Arc::from),
            decisions: rights::Decisions::default(),
        };
        let Some(key_id) = key_id else { return Ok(caller) };

        // The key of a form may be deleted while its file arrives.
        let refusal = || match self.gateway.access().and_then(|access| access.key_secret(key_id)) {
            Some(_) => s3_error!(AccessDenied, "the user of this access key has no source for your address"),
            None => s3_error!(InvalidAccessKeyId, "the access key does not exist"),
        };
        let (login, user_id) = self.log_in(&caller, key_id).ok_or_else(refusal)?;
        caller.who.login = Some(login);
        caller.user_id = Some(user_id);

        if self.gateway.guard().is_audited() {
            self.audit_login(&caller.who, Some(key_id), "ok");
        }
        Ok(caller)
    }

    fn log_in(&self, caller: &Caller, key_id: &str) -> Option<(Login, u64)> {
        self.gateway.access()?.log_in_with_key(key_id, caller.address()?)
    }

    /// Returns the caller that the listener has identified.
    pub(crate) fn caller<T>(&self, request: &S3Request<T>) -> S3Result<Caller> {
        let caller = request.extensions.get::<Caller>().cloned();
        caller.ok_or_else(|| s3_error!(InternalError, "the request was not authenticated"))
    }

    /// Fails with `AccessDenied`, and audits that, unless the caller is [allowed](Self::allows) the action.
    pub(crate) fn authorize(
        &self,
        caller: &Caller,
        bucket: &Arc<Bucket>,
        action: Action,
        resource: Resource<'_>,
    ) -> S3Result<()> {
        if self.allows(caller, bucket, action, resource) {
            caller.decisions.allow(bucket, action, resource, &caller.context);
            Ok(())
        } else {
            Err(self.deny(caller, action, &bucket.name))
        }
    }

    /// Fails with `AccessDenied`, and audits that, if the policy denies an action that an authorized request amounts to.
    /// `subject` names what has that effect.
    pub(crate) fn check_effect(
        &self,
        caller: &Caller,
        bucket: &Bucket,
        action: Action,
        key: &str,
        subject: &str,
    ) -> S3Result<()> {
        let resource = Resource::Object { key, is_public: false };
        if self.policy_effect(caller, bucket, action, resource) != Some(Effect::Deny) {
            return Ok(());
        }

        self.deny(caller, action, &bucket.name);
        Err(s3_error!(
            AccessDenied,
            "the policy of the bucket {} denies {} for {subject}",
            bucket.name,
            action.name()
        ))
    }

    /// Returns whether the caller may perform an action.
    pub(crate) fn allows(
        &self,
        caller: &Caller,
        bucket: &Bucket,
        action: Action,
        resource: Resource<'_>,
    ) -> bool {
        let is_owner = caller.user_id == Some(bucket.owner.id);
        // The owner, or an administrator once the owner is removed, must be able to repair a policy that denies all.
        if action.manages_policy()
            && (is_owner || self.has_grant(caller, Permission::Administer, On::Cluster))
        {
            return true;
        }
        match self.policy_effect(caller, bucket, action, resource) {
            Some(effect) => effect == Effect::Allow,
            None => {
                is_owner
                    || is_public(bucket, action, resource)
                    || self.is_granted(caller, action, &bucket.name)
                    // Some clients ask for the location before any other request.
                    || (action == Action::GetBucketLocation && self.has_any_grant(caller, &bucket.name))
            }
        }
    }

    /// Returns whether the decision on an action may depend on a version's tags.
    pub(crate) fn tests_existing_tags(&self, bucket: &Bucket, action: Action) -> bool {
        self.policy(bucket)
            .is_some_and(|parsed| matches!(&*parsed, Ok(policy) if policy.tests_existing_tags(action)))
    }

    /// Checks that the caller may create a bucket of this name, and returns its owner.
    pub(crate) fn authorize_create(&self, caller: &Caller, name: &str) -> S3Result<Owner> {
        let is_granted = self.has_grant(caller, Permission::SetBucket, On::Type(S3_TYPE))
            || self.is_granted(caller, Action::CreateBucket, name);
        let owner = caller.owner().filter(|_| is_granted);
        owner.ok_or_else(|| self.deny(caller, Action::CreateBucket, name))
    }

    /// Returns the owner whose buckets the caller may list.
    pub(crate) fn authorize_list_buckets(&self, caller: &Caller) -> S3Result<Owner> {
        caller.owner().ok_or_else(|| {
            caller.decisions.deny();
            let on = Some("s3".to_owned());
            self.gateway.audit(&Event {
                who: &caller.who,
                what: "s3:ListAllMyBuckets",
                on,
                result: "denied",
                more: None,
            });
            s3_error!(AccessDenied, "anonymous clients cannot list buckets")
        })
    }

    /// Returns whether a grant allows the caller anything in a bucket.
    pub(crate) fn has_any_grant(&self, caller: &Caller, bucket: &str) -> bool {
        let Some(bucket) = target(bucket) else { return false };
        S3_PERMISSIONS.iter().any(|permission| self.has_grant(caller, *permission, On::Bucket(&bucket)))
    }

    pub(crate) fn services(&self) -> &NodeServices {
        self.gateway.services()
    }

    /// Returns the id of the user with this name.
    pub(crate) fn user_id(&self, name: &str) -> Option<u64> {
        self.gateway.access()?.user_id(name)
    }

    /// Revokes all grants on a bucket that the caller is deleting, and audits that.
    pub(crate) async fn revoke_grants(&self, caller: &Caller, bucket: &str) -> S3Result<()> {
        let Some(bucket) = target(bucket) else { return Ok(()) };
        let revoked = self.gateway.revoke_grants_and_quota(&caller.who, bucket).await;
        revoked
            .map_err(|_| s3_error!(ServiceUnavailable, "the bucket's grants and quota can't be removed now"))
    }

    /// Fails with `QuotaExceeded` if a quota of the bucket or its owner is full.
    pub(crate) fn check_room(&self, bucket: &Bucket) -> S3Result<()> {
        self.gateway.check_s3_room(bucket).map_err(|full| {
            let mut error =
                S3Error::with_message(S3ErrorCode::Custom("QuotaExceeded".into()), full.to_string());
            error.set_status_code(http::StatusCode::FORBIDDEN);
            error
        })
    }

    /// Records a change of a bucket, or of an object's ACL or lock, in the audit log.
    pub(crate) fn audit(
        &self,
        caller: &Caller,
        action: Action,
        bucket: &str,
        content: Option<Value>,
        succeeded: bool,
    ) {
        self.record(caller, action, bucket, if succeeded { "ok" } else { "failed" }, content);
    }

    /// Records that a request's credentials were refused.
    pub(crate) fn audit_failed_login(&self, guest: &Principal, key_id: Option<&str>) {
        self.audit_login(guest, key_id, "denied");
    }

    fn audit_login(&self, who: &Principal, key_id: Option<&str>, result: &'static str) {
        let more =
            Some(key_id.map_or_else(|| "S3 signature".into(), |id| format!("S3 access key {id}").into()));
        self.gateway.audit(&Event { who, what: "login", on: None, result, more });
    }

    fn policy(&self, bucket: &Bucket) -> Option<Arc<Result<Policy, PolicyError>>> {
        self.policies.get(bucket, |json| Policy::parse(json, &bucket.name))
    }

    fn policy_effect(
        &self,
        caller: &Caller,
        bucket: &Bucket,
        action: Action,
        resource: Resource<'_>,
    ) -> Option<Effect> {
        let policy = self.policy(bucket)?;
        // A later release may have stored a policy that this one can't read. It may contain a deny.
        let Ok(policy) = &*policy else { return Some(Effect::Deny) };
        let (path, prefix) = match resource {
            Resource::Bucket => (bucket.name.clone(), None),
            Resource::Listing { prefix } => (bucket.name.clone(), Some(bounded(prefix))),
            Resource::Object { key, .. } => (format!("{}/{}", bucket.name, bounded(key)), None),
        };
        let (user, address, is_secure) = (caller.who.user(), caller.address(), caller.who.is_private);
        let is_name_reused =
            user.zip(caller.user_id).is_some_and(|(name, id)| principals::is_name_reused(bucket, name, id));
        let context = &caller.context;
        policy.effect(
            bucket,
            &Request { user, is_name_reused, action, path: &path, prefix, address, is_secure, context },
        )
    }

    fn is_granted(&self, caller: &Caller, action: Action, bucket: &str) -> bool {
        target(bucket).is_some_and(|bucket| self.has_grant(caller, action.permission(), On::Bucket(&bucket)))
    }

    fn has_grant(&self, caller: &Caller, permission: Permission, on: On<'_>) -> bool {
        self.gateway.access().is_some_and(|access| access.is_granted_to_key(&caller.who, permission, on))
    }

    fn deny(&self, caller: &Caller, action: Action, bucket: &str) -> S3Error {
        caller.decisions.deny();
        self.record(caller, action, bucket, "denied", None);
        let (name, permission) = (action.name(), action.permission());
        match caller.who.user() {
            Some(user) => s3_error!(
                AccessDenied,
                "the user {user} may not perform {name}: that takes {permission} on s3/{bucket}, and no deny in the \
                 bucket's policy"
            ),
            None => {
                s3_error!(AccessDenied, "anonymous clients may not perform {name} on the bucket {bucket}")
            }
        }
    }

    fn record(
        &self,
        caller: &Caller,
        action: Action,
        bucket: &str,
        result: &'static str,
        more: Option<Value>,
    ) {
        let on = Some(format!("s3/{bucket}"));
        self.gateway.audit(&Event { who: &caller.who, what: action.name(), on, result, more });
    }
}

/// Returns the target of grants and bills for an S3 bucket.
pub(crate) fn target(bucket: &str) -> Option<rondel_buckets::Bucket> {
    rondel_buckets::Bucket::typed(S3_TYPE, bucket.to_owned()).ok()
}

/// Cuts a text at the length of the longest key, which bounds the cost of matching or logging it.
pub(crate) fn bounded(key: &str) -> &str {
    key.char_indices().nth(KEY_BYTES_MAX).map_or(key, |(end, _)| &key[..end])
}

/// As in S3, a bucket's `public-read` allows listings, and an object's allows reading that object.
pub(crate) fn is_public(bucket: &Bucket, action: Action, resource: Resource<'_>) -> bool {
    let has_public_acl = match resource {
        Resource::Object { is_public, .. } => is_public && action.reads_object(),
        Resource::Bucket | Resource::Listing { .. } => {
            action.permission() == Permission::ListKeys
                && bucket.documents.get("acl").is_some_and(|acl| acl == "public-read")
        }
    };
    has_public_acl && !PublicAccessBlock::of(bucket).ignores_acls
}
