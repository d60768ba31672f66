//! The first steps of operations: identifying the caller, reading the bucket, and authorization.

use super::{Operations, acl, audit, dto, encryption, lock};
use crate::{
    error::{to_s3, with_headers},
    gate::{Action, Caller, Resource, bounded},
    policy::{self, Context, Key},
    public_access::PublicAccessBlock,
};
use http::{HeaderMap, HeaderValue, header::REFERER};
use rondel_s3::{
    Attributes, Bucket, DefaultRetention, Error, EventKind, Lock, Object, RequestOptions, Store, Upload,
    Version, VersionId,
};
use s3s::{
    S3Error, S3Request, S3Result,
    header::{X_AMZ_DELETE_MARKER, X_AMZ_VERSION_ID},
    s3_error,
};
use serde_json::{Value, json};
use std::sync::Arc;

/// A caller at a bucket. Nothing is authorized yet.
#[derive(Clone)]
pub(super) struct Scope<'a> {
    operations: &'a Operations,
    caller: Caller,
    pub(super) bucket: Arc<Bucket>,
    /// Whether an authorized creation has named a retention whose date has passed.
    pub(super) has_ended_retention: bool,
}

/// The action on a key's latest version, and its counterpart for requests with a version id.
pub(super) type Actions = [Action; 2];

/// A version that is not a delete marker.
pub(super) struct Found(Version);

impl Found {
    pub(super) fn new(version: Version) -> S3Result<Self> {
        if version.object.is_some() { Ok(Self(version)) } else { Err(to_s3(Error::NoSuchKey)) }
    }

    pub(super) fn version(&self) -> &Version {
        &self.0
    }

    pub(super) fn object(&self) -> &Object {
        self.0.object.as_ref().expect("the constructor refuses delete markers")
    }
}

impl Operations {
    /// Identifies the caller, and reads the bucket.
    pub(super) async fn scope<T: Sync>(&self, request: &S3Request<T>, bucket: &str) -> S3Result<Scope<'_>> {
        let mut caller = self.gate.caller(request)?;
        let referer = request.headers.get(REFERER).map(|value| String::from_utf8_lossy(value.as_bytes()));
        caller.context.add(Key::Referer, referer.as_deref().map(bounded));

        let bucket = self.store.bucket(bucket).await.map_err(to_s3)?;
        let scope = Scope { operations: self, caller, bucket, has_ended_retention: false };
        scope.expect_owner(dto::header(&request.headers, "x-amz-expected-bucket-owner")?)?;
        Ok(scope)
    }

    /// As [`Self::scope`], and authorizes an action on the bucket itself.
    pub(super) async fn authorized<T: Sync>(
        &self,
        request: &S3Request<T>,
        bucket: &str,
        action: Action,
    ) -> S3Result<Scope<'_>> {
        let scope = self.scope(request, bucket).await?;
        scope.authorize(action, Resource::Bucket)?;
        Ok(scope)
    }

    /// Authorizes, makes and audits a change of a bucket's settings. `prepare` validates the request, and returns the change.
    pub(super) async fn change_bucket<T: Sync, C: Fn(&mut Bucket) + Send + Sync>(
        &self,
        request: &S3Request<T>,
        bucket: &str,
        action: Action,
        prepare: impl FnOnce(&Bucket) -> S3Result<C> + Send,
    ) -> S3Result<()> {
        let scope = self.authorized(request, bucket, action).await?;
        let change = prepare(&scope.bucket)?;
        scope.update_bucket(action, change).await
    }

    /// As [`Self::change_bucket`], for one of [`Bucket::documents`]. `None` removes the document.
    pub(super) async fn set_document<T: Sync>(
        &self,
        request: &S3Request<T>,
        bucket: &str,
        (action, name): (Action, &'static str),
        prepare: impl FnOnce(&Bucket) -> S3Result<Option<String>> + Send,
    ) -> S3Result<()> {
        let prepare = |bucket: &Bucket| Ok(replace_document(name, prepare(bucket)?));
        self.change_bucket(request, bucket, action, prepare).await
    }
}

impl Scope<'_> {
    /// Returns the same caller at another bucket.
    pub(super) async fn at(&self, bucket: &str) -> S3Result<Self> {
        let bucket = self.operations.store.bucket(bucket).await.map_err(to_s3)?;
        Ok(Self {
            operations: self.operations,
            caller: self.caller.clone(),
            bucket,
            has_ended_retention: false,
        })
    }

    /// Returns the values that later authorizations show to the conditions of a policy.
    pub(super) fn context(&mut self) -> &mut Context {
        &mut self.caller.context
    }

    /// Returns the scope for actions on a version, in which a policy sees the version's tags.
    pub(super) fn on_version(&self, found: &Found) -> Self {
        let mut scope = self.clone();
        scope.context().add_existing_tags(&found.object().attributes.tags);
        scope
    }

    /// Returns the store for the caller's writes, whose events name the caller.
    pub(super) fn store(&self) -> Store {
        self.operations.store.with(self.options())
    }

    /// As [`Self::store`], and authorizes it to bypass the governance retention of a key's versions.
    pub(super) fn bypassing_store(&self, key: &str) -> S3Result<Store> {
        self.authorize_key(Action::BypassGovernanceRetention, key)?;

        let mut options = self.options();
        options.bypasses_governance = true;
        Ok(self.operations.store.with(options))
    }

    /// Makes and audits a change of the bucket's settings, which must be authorized.
    pub(super) async fn update_bucket(
        &self,
        action: Action,
        change: impl Fn(&mut Bucket) + Send + Sync,
    ) -> S3Result<()> {
        let store = &self.operations.store;
        let mut preview = Bucket::clone(&self.bucket);
        change(&mut preview);

        let update = async {
            // A node of an earlier release would ignore the block, or fail to parse the policy.
            if preview.documents.contains_key(PublicAccessBlock::DOCUMENT) || policy::is_extended(&preview) {
                store.exclude_earlier_releases().await?;
            }
            store.update_bucket(&self.bucket, change).await
        };
        let changed = update.await;
        self.audit(action, audit::content(action, &preview), changed.is_ok());
        changed.map_err(to_s3)
    }

    pub(super) fn expect_owner(&self, expected: Option<&str>) -> S3Result<()> {
        if expected.is_some_and(|name| name != self.bucket.owner.name) {
            return Err(s3_error!(AccessDenied, "the bucket does not belong to the expected owner"));
        }
        Ok(())
    }

    pub(super) fn authorize(&self, action: Action, resource: Resource<'_>) -> S3Result<()> {
        self.operations.gate.authorize(&self.caller, &self.bucket, action, resource)
    }

    /// Authorizes an action that an object's ACL has no bearing on.
    pub(super) fn authorize_key(&self, action: Action, key: &str) -> S3Result<()> {
        self.authorize(action, Resource::Object { key, is_public: false })
    }

    /// Refuses an effect of an authorized request if the policy denies it. `subject` names what has the effect.
    pub(super) fn check_effect(&self, action: Action, key: &str, subject: &str) -> S3Result<()> {
        self.operations.gate.check_effect(&self.caller, &self.bucket, action, key, subject)
    }

    /// Refuses a new version with this lock if it would get a default retention beyond the policy's limits.
    pub(super) fn check_inherited_retention(&self, key: &str, requested: Lock) -> S3Result<()> {
        let default = self.bucket.settings().default_retention.filter(|_| requested.retention.is_none());
        default.map_or(Ok(()), |default| self.check_default_retention(key, default))
    }

    /// Refuses a default retention whose mode or length the policy denies for a key.
    pub(super) fn check_default_retention(&self, key: &str, default: DefaultRetention) -> S3Result<()> {
        let mut scope = self.clone();
        let days = self.operations.store.default_retention_days(default);
        scope.context().set_retention(lock::mode_name(default.mode), days);
        scope.context().has_default_retention = true;

        let mut actions = [Action::PutObjectRetention, Action::PutObject].into_iter();
        actions.try_for_each(|action| scope.check_effect(action, key, "the default retention"))
    }

    /// Authorizes a new object or multipart upload, whose ACL, tags and lock need actions beyond [`Action::PutObject`].
    /// Returns the store that applies the requested lock and encryption.
    pub(super) fn authorize_creation<T>(
        &mut self,
        request: &S3Request<T>,
        key: &str,
        attributes: &Attributes,
        kind: EventKind,
    ) -> S3Result<Store> {
        let context = &mut self.caller.context;
        let lock::RequestedLock { lock, has_ended_retention } =
            lock::requested(self.operations, request, context)?;
        context.add(Key::Acl, acl::canned(request)?);
        context.add(Key::Encryption, dto::field(request, encryption::HEADER)?.map(bounded));
        context.add_request_tags(&attributes.tags);

        for (action, is_needed) in [
            (Action::PutObject, true),
            (Action::PutObjectAcl, attributes.is_public),
            (Action::PutObjectTagging, !attributes.tags.is_empty()),
            (Action::PutObjectRetention, lock.retention.is_some()),
            (Action::PutObjectLegalHold, lock.has_legal_hold),
        ] {
            if is_needed {
                self.authorize_key(action, key)?;
            }
        }
        if lock.retention.is_some() || lock.has_legal_hold {
            lock::require_object_lock(&self.bucket)?;
        }
        self.check_inherited_retention(key, lock)?;

        let mut options = self.options();
        options.encrypts = encryption::is_requested(request)?;
        options.lock = lock;
        options.created_by = kind;

        self.has_ended_retention = has_ended_retention;
        if has_ended_retention {
            self.operations.store.note_ended_retention(&self.bucket);
        }

        // A public ACL is audited before the upload, which may still fail.
        if attributes.is_public {
            self.audit_acl(key, true, true);
        }
        Ok(self.operations.store.with(options))
    }

    /// Refuses a caller who may not write a key on any condition. It comes before reading an upload or a copy's source.
    pub(super) fn preauthorize_write(&self, key: &str) -> S3Result<()> {
        self.deferring(|key| *key != Key::Referer).authorize_key(Action::PutObject, key)
    }

    /// Authorizes a part or the completion of an upload. Its creation has met the conditions on its options.
    pub(super) fn authorize_upload<T>(
        &self,
        request: &S3Request<T>,
        key: &str,
        upload: &Upload,
    ) -> S3Result<()> {
        let mut scope = self.deferring(Key::is_upload_option);
        scope.context().add_request_tags(&upload.attributes.tags);
        scope.authorize_key(Action::PutObject, key)?;

        // The version gets the default that its bucket has at the completion.
        scope.context().deferred = Some(|key| key.is_upload_option() && !key.is_of_retention());
        scope.check_inherited_retention(key, upload.lock())?;

        if encryption::is_requested(request)? && !upload.is_encrypted() {
            return Err(s3_error!(InvalidArgument, "the upload was created without encryption"));
        }
        Ok(())
    }

    /// Authorizes a change of a version's tags, ACL or lock, and returns the id to change. If the policy tests the
    /// version's tags, that is the id of the tested version, so that the change can't reach a newer one.
    pub(super) async fn authorize_change(
        &self,
        actions: Actions,
        key: &str,
        id: Option<&str>,
    ) -> S3Result<Option<VersionId>> {
        let action = actions[usize::from(id.is_some())];
        if self.operations.gate.tests_existing_tags(&self.bucket, action) {
            return Ok(Some(self.find(actions, key, id).await?.version().id()));
        }

        self.authorize_key(action, key)?;
        dto::parse_version_id(id)
    }

    pub(super) fn audit(&self, action: Action, content: Option<Value>, succeeded: bool) {
        self.operations.gate.audit(&self.caller, action, &self.bucket.name, content, succeeded);
    }

    pub(super) fn audit_acl(&self, key: &str, is_public: bool, succeeded: bool) {
        let acl = if is_public { acl::PUBLIC_READ } else { "private" };
        self.audit_object(Action::PutObjectAcl, key, json!({ "acl": acl }), succeeded);
    }

    /// Audits an action on a key. `details` must be a JSON object.
    pub(super) fn audit_object(&self, action: Action, key: &str, mut details: Value, succeeded: bool) {
        details["key"] = bounded(key).into();
        self.audit(action, Some(details), succeeded);
    }

    pub(super) async fn revoke_grants(&self) -> S3Result<()> {
        self.operations.gate.revoke_grants(&self.caller, &self.bucket.name).await
    }

    pub(super) fn allows_key(&self, action: Action, key: &str) -> bool {
        self.allows(action, Resource::Object { key, is_public: false })
    }

    /// Returns a scope that leaves the conditions on some keys to another authorization.
    fn deferring(&self, keys: fn(&Key) -> bool) -> Self {
        let mut scope = self.clone();
        scope.context().deferred = Some(keys);
        scope
    }

    fn options(&self) -> RequestOptions {
        let mut options = RequestOptions::default();
        options.principal = self.caller.who.to_string();
        options.source_ip = self.caller.address().map(|ip| ip.to_string()).unwrap_or_default();
        options
    }

    fn allows(&self, action: Action, resource: Resource<'_>) -> bool {
        self.operations.gate.allows(&self.caller, &self.bucket, action, resource)
    }

    /// Reads a version, and authorizes an action on it. Only callers who may list the key learn that it does not exist.
    pub(super) async fn find(&self, actions: Actions, key: &str, id: Option<&str>) -> S3Result<Found> {
        let id = dto::parse_version_id(id)?;
        let action = actions[usize::from(id.is_some())];
        let may_list = || self.allows(Action::ListBucket, Resource::Listing { prefix: key });
        let best_case = Resource::Object { key, is_public: true };
        if !self.deferring(Key::is_existing_tag).allows(action, best_case) && !may_list() {
            // No outcome of the read could change the answer.
            self.authorize_key(action, key)?;
        }
        let missing = match self.operations.store.version(&self.bucket, key, id).await {
            Ok(version) => match &version.object {
                Some(object) => {
                    let resource = Resource::Object { key, is_public: object.attributes.is_public };
                    let found = Found(version);
                    self.on_version(&found).authorize(action, resource)?;
                    return Ok(found);
                }
                None if id.is_some() => {
                    self.authorize_key(action, key)?;
                    let error = s3_error!(MethodNotAllowed, "the version is a delete marker");
                    return Err(with_marker(error, Some(version.id())));
                }
                None => with_marker(to_s3(Error::NoSuchKey), Some(version.id())),
            },
            Err(error @ (Error::NoSuchKey | Error::NoSuchVersion)) => with_marker(to_s3(error), None),
            Err(error) => return Err(to_s3(error)),
        };
        if !may_list() {
            // The message must not differ from that for an existing object.
            self.authorize_key(action, key)?;
            self.authorize(Action::ListBucket, Resource::Listing { prefix: key })?;
        }
        Err(missing)
    }
}

/// Returns the change that sets one of [`Bucket::documents`], or removes it.
pub(super) fn replace_document(name: &'static str, document: Option<String>) -> impl Fn(&mut Bucket) {
    move |bucket| {
        match &document {
            Some(document) => bucket.documents.insert(name.to_owned(), document.clone()),
            None => bucket.documents.remove(name),
        };
    }
}

/// Adds the headers that say whether a read has failed because of a delete marker.
fn with_marker(error: S3Error, marker: Option<VersionId>) -> S3Error {
    let mut headers = HeaderMap::new();
    headers.insert(
        X_AMZ_DELETE_MARKER,
        HeaderValue::from_static(if marker.is_some() { "true" } else { "false" }),
    );
    if let Some(id) = marker.and_then(|id| HeaderValue::try_from(id.to_string()).ok()) {
        headers.insert(X_AMZ_VERSION_ID, id);
    }
    with_headers(error, headers)
}
