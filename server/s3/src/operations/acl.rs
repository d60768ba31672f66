//! Access control lists. Only `private` and `public-read` exist, and a bucket's owner owns all of its objects.

use super::{Operations, Reply, dto, form::Form, scope::replace_document};
use crate::{
    error::to_s3,
    gate::{Action, Resource},
    policy::Key,
    public_access::PublicAccessBlock,
};
use rondel_s3::{Bucket, Owner};
use s3s::{
    S3Error, S3Request, S3Response, S3Result,
    dto::{
        AccessControlPolicy, GetBucketAclInput, GetBucketAclOutput, GetObjectAclInput, GetObjectAclOutput,
        Grant, Grantee, Permission, PutBucketAclInput, PutBucketAclOutput, PutObjectAclInput,
        PutObjectAclOutput, Type,
    },
    s3_error,
};

/// The document that a bucket has while its ACL is [`PUBLIC_READ`].
pub(super) const DOCUMENT: &str = "acl";
pub(super) const PUBLIC_READ: &str = "public-read";
/// The name of the group of all clients, including anonymous ones.
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

pub(super) async fn get_bucket_acl(
    operations: &Operations,
    request: S3Request<GetBucketAclInput>,
) -> Reply<GetBucketAclOutput> {
    let bucket = operations.authorized(&request, &request.input.bucket, Action::GetBucketAcl).await?.bucket;
    let grants = Some(grants(&bucket.owner, bucket.documents.contains_key(DOCUMENT)));
    Ok(S3Response::new(GetBucketAclOutput { grants, owner: Some(dto::owner(&bucket.owner)) }))
}

pub(super) async fn put_bucket_acl(
    operations: &Operations,
    request: S3Request<PutBucketAclInput>,
) -> Reply<PutBucketAclOutput> {
    let PutBucketAclInput { bucket, acl, access_control_policy, .. } = &request.input;
    let mut scope = operations.scope(&request, bucket).await?;
    let canned =
        to_canned(acl.as_ref().map(|acl| acl.as_str()), access_control_policy.as_ref(), &scope.bucket.owner);
    scope.context().add(Key::Acl, canned.as_ref().ok());
    scope.authorize(Action::PutBucketAcl, Resource::Bucket)?;

    let document = is_public_in(&scope.bucket, Some(canned?))?.then(|| PUBLIC_READ.to_owned());
    scope.update_bucket(Action::PutBucketAcl, replace_document(DOCUMENT, document)).await?;
    Ok(S3Response::new(PutBucketAclOutput {}))
}

pub(super) async fn get_object_acl(
    operations: &Operations,
    request: S3Request<GetObjectAclInput>,
) -> Reply<GetObjectAclOutput> {
    let GetObjectAclInput { bucket, key, version_id, .. } = &request.input;
    let scope = operations.scope(&request, bucket).await?;
    let found =
        scope.find([Action::GetObjectAcl, Action::GetObjectVersionAcl], key, version_id.as_deref()).await?;
    Ok(S3Response::new(GetObjectAclOutput {
        grants: Some(grants(&scope.bucket.owner, found.object().attributes.is_public)),
        owner: Some(dto::owner(&scope.bucket.owner)),
        request_charged: None,
    }))
}

pub(super) async fn put_object_acl(
    operations: &Operations,
    request: S3Request<PutObjectAclInput>,
) -> Reply<PutObjectAclOutput> {
    let PutObjectAclInput { bucket, key, version_id, acl, access_control_policy, .. } = &request.input;
    let mut scope = operations.scope(&request, bucket).await?;
    let canned =
        to_canned(acl.as_ref().map(|acl| acl.as_str()), access_control_policy.as_ref(), &scope.bucket.owner);
    scope.context().add(Key::Acl, canned.as_ref().ok());
    let actions = [Action::PutObjectAcl, Action::PutObjectVersionAcl];
    let id = scope.authorize_change(actions, key, version_id.as_deref()).await?;
    let is_public = is_public_in(&scope.bucket, Some(canned?))?;

    let changed = scope.store().annotate(&scope.bucket, key, id, None, Some(is_public)).await;
    scope.audit_acl(key, is_public, changed.is_ok());
    changed.map_err(to_s3)?;
    Ok(S3Response::new(PutObjectAclOutput::default()))
}

/// Returns the canned ACL that a request asks for.
pub(super) fn canned<T>(request: &S3Request<T>) -> S3Result<Option<&str>> {
    let has_short_name = request.extensions.get::<Form>().is_some_and(|form| form.field("acl").is_some());
    dto::field(request, if has_short_name { "acl" } else { "x-amz-acl" })
}

/// As [`is_public`], but refuses an ACL that the bucket's public access block forbids.
pub(super) fn is_public_in(bucket: &Bucket, canned: Option<&str>) -> S3Result<bool> {
    if matches!(canned, Some(PUBLIC_READ | "public-read-write" | "authenticated-read"))
        && PublicAccessBlock::of(bucket).blocks_acls
    {
        return Err(s3_error!(AccessDenied, "the bucket's setting BlockPublicAcls forbids public ACLs"));
    }
    is_public(canned)
}

/// Returns whether a canned ACL lets all clients read.
pub(super) fn is_public(canned: Option<&str>) -> S3Result<bool> {
    match canned {
        None | Some("" | "private" | "bucket-owner-full-control" | "bucket-owner-read") => Ok(false),
        Some(PUBLIC_READ) => Ok(true),
        Some("public-read-write" | "authenticated-read" | "aws-exec-read" | "log-delivery-write") => {
            Err(unsupported())
        }
        Some(_) => Err(s3_error!(InvalidArgument, "the canned ACL is unknown")),
    }
}

/// Returns the canned ACL of a request that has either one, or the equivalent list of grants.
fn to_canned<'a>(
    canned: Option<&'a str>,
    policy: Option<&AccessControlPolicy>,
    owner: &Owner,
) -> S3Result<&'a str> {
    let policy = match (canned, policy) {
        (Some(canned), None) => return Ok(canned),
        (None, Some(policy)) => policy,
        _ => return Err(s3_error!(InvalidRequest, "give either x-amz-acl or an access control policy")),
    };

    let mut has_owner = false;
    let mut canned = "private";
    for Grant { grantee, permission } in policy.grants.iter().flatten() {
        match (grantee, permission.as_ref().map(Permission::as_str)) {
            (Some(user), Some(Permission::FULL_CONTROL)) if user.id.as_ref() == Some(&owner.name) => {
                has_owner = true
            }
            (Some(group), Some(Permission::READ)) if group.uri.as_deref() == Some(ALL_USERS) => {
                canned = PUBLIC_READ
            }
            _ => return Err(unsupported()),
        }
    }
    let named = policy.owner.as_ref().and_then(|named| named.id.as_ref());
    if has_owner && named.is_none_or(|name| *name == owner.name) { Ok(canned) } else { Err(unsupported()) }
}

fn unsupported() -> S3Error {
    s3_error!(
        AccessControlListNotSupported,
        "only the ACLs private and public-read are supported: use a bucket policy"
    )
}

fn grants(owner: &Owner, is_public: bool) -> Vec<Grant> {
    let grant = |kind, name: Option<&String>, uri, permission| Grant {
        grantee: Some(Grantee {
            display_name: name.cloned(),
            email_address: None,
            id: name.cloned(),
            type_: Type::from_static(kind),
            uri,
        }),
        permission: Some(Permission::from_static(permission)),
    };
    let public = is_public.then(|| grant(Type::GROUP, None, Some(ALL_USERS.to_owned()), Permission::READ));
    public
        .into_iter()
        .chain([grant(Type::CANONICAL_USER, Some(&owner.name), None, Permission::FULL_CONTROL)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_accepted_only_if_they_equal_a_supported_canned_acl() {
        let user = |name: &str| Owner { name: name.into(), id: 1 };
        let check = |grants| {
            to_canned(None, Some(&AccessControlPolicy { grants: Some(grants), owner: None }), &user("ann"))
        };
        assert_eq!(check(grants(&user("ann"), false)).unwrap(), "private");
        assert_eq!(check(grants(&user("ann"), true)).unwrap(), PUBLIC_READ);
        assert!(check([grants(&user("ann"), false), grants(&user("bob"), false)].concat()).is_err());
        assert!(check(Vec::new()).is_err());
    }
}
