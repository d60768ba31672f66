//! The first steps of operations: identifying the caller, reading the bucket, and authorization.

use super::{Operations, dto};
use crate::{
    error::{to_s3, with_headers},
    gate::{Action, Caller, Resource},
};
use http::{HeaderMap, HeaderValue};
use rondel_s3::{Attributes, Bucket, Error, Object, Version, VersionId};
use rondel_server::admission::Permit;
use s3s::{
    S3Error, S3Request, S3Result,
    header::{X_AMZ_DELETE_MARKER, X_AMZ_VERSION_ID},
    s3_error,
};
use std::sync::Arc;

/// A caller at a bucket. Nothing is authorized yet.
pub(super) struct Scope<'a> {
    operations: &'a Operations,
    caller: Caller,
    pub(super) bucket: Arc<Bucket>,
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
        let caller = self.gate.caller(request)?;
        let scope =
            Scope { operations: self, caller, bucket: self.store.bucket(bucket).await.map_err(to_s3)? };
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
        let changed = self.store.update_bucket(&scope.bucket, change).await;
        scope.audit(action, changed.is_ok());
        changed.map_err(to_s3)
    }

    /// As [`Self::change_bucket`], for one of [`Bucket::documents`]. `None` removes the document.
    pub(super) async fn set_document<T: Sync>(
        &self,
        request: &S3Request<T>,
        bucket: &str,
        (action, name): (Action, &'static str),
        prepare: impl FnOnce(&Bucket) -> S3Result<Option<String>> + Send,
    ) -> S3Result<()> {
        let prepare = |bucket: &Bucket| {
            let document = prepare(bucket)?;
            Ok(move |bucket: &mut Bucket| {
                match &document {
                    Some(document) => bucket.documents.insert(name.to_owned(), document.clone()),
                    None => bucket.documents.remove(name),
                };
            })
        };
        self.change_bucket(request, bucket, action, prepare).await
    }
}

impl Scope<'_> {
    /// Returns the same caller at another bucket.
    pub(super) async fn at(&self, bucket: &str) -> S3Result<Self> {
        let bucket = self.operations.store.bucket(bucket).await.map_err(to_s3)?;
        Ok(Self { operations: self.operations, caller: self.caller.clone(), bucket })
    }

    /// Returns the permit that holds while the caller keeps the rights that its request has used.
    pub(super) fn permit(&self) -> Arc<dyn Permit> {
        self.operations.gate.permit(&self.caller)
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

    /// Authorizes the ACL and the tags of a new object, which need permissions beyond [`Action::PutObject`].
    /// A public ACL is audited here, before the upload that may still fail.
    pub(super) fn authorize_attributes(&self, key: &str, attributes: &Attributes) -> S3Result<()> {
        if attributes.is_public {
            self.authorize_key(Action::PutObjectAcl, key)?;
        }
        if !attributes.tags.is_empty() {
            self.authorize_key(Action::PutObjectTagging, key)?;
        }

        if attributes.is_public {
            self.audit_acl(key, true, true);
        }
        Ok(())
    }

    pub(super) fn audit(&self, action: Action, succeeded: bool) {
        self.operations.gate.audit(&self.caller, action, &self.bucket.name, succeeded);
    }

    pub(super) fn audit_acl(&self, key: &str, is_public: bool, succeeded: bool) {
        self.operations.gate.audit_acl(&self.caller, &self.bucket.name, key, is_public, succeeded);
    }

    pub(super) async fn revoke_grants(&self) -> S3Result<()> {
        self.operations.gate.revoke_grants(&self.caller, &self.bucket.name).await
    }

    fn allows(&self, action: Action, resource: Resource<'_>) -> bool {
        self.operations.gate.allows(&self.caller, &self.bucket, action, resource)
    }

    /// Reads a version, and authorizes an action on it. Only callers who may list the key learn that it does not exist.
    pub(super) async fn find(&self, actions: Actions, key: &str, id: Option<&str>) -> S3Result<Found> {
        let id = dto::parse_version_id(id)?;
        let action = actions[usize::from(id.is_some())];
        let may_list = || self.allows(Action::ListBucket, Resource::Listing { prefix: key });
        if !self.allows(action, Resource::Object { key, is_public: true }) && !may_list() {
            // No outcome of the read could change the answer.
            self.authorize_key(action, key)?;
        }
        let missing = match self.operations.store.version(&self.bucket, key, id).await {
            Ok(version) => match &version.object {
                Some(object) => {
                    self.authorize(action, Resource::Object { key, is_public: object.attributes.is_public })?;
                    return Found::new(version);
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
