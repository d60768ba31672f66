//! The actions of bucket policies, and the Riak permission that grants each.

use rondel_access::Permission;

macro_rules! actions {
    ($($permission:ident: $($name:ident)*,)*) => {
        /// What a request does, by its name in S3's policies.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Action { $($($name,)*)* }

        impl Action {
            pub(crate) const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// Returns the name in policies.
            pub(crate) fn name(self) -> &'static str {
                match self { $($(Self::$name => concat!("s3:", stringify!($name)),)*)* }
            }

            /// Returns the permission that grants the action.
            pub(crate) fn permission(self) -> Permission {
                match self { $($(Self::$name)|* => Permission::$permission,)* }
            }
        }
    };
}

actions! {
    Get: GetObject GetObjectVersion GetObjectAttributes GetObjectVersionAttributes GetObjectAcl GetObjectVersionAcl
        GetObjectTagging GetObjectVersionTagging,
    Put: PutObject PutObjectTagging PutObjectVersionTagging DeleteObjectTagging DeleteObjectVersionTagging
        AbortMultipartUpload ListMultipartUploadParts,
    Delete: DeleteObject DeleteObjectVersion,
    ListKeys: ListBucket ListBucketVersions ListBucketMultipartUploads,
    GetBucket: GetBucketLocation GetBucketAcl GetBucketPolicy GetBucketPolicyStatus GetBucketCors GetBucketTagging
        GetBucketVersioning GetLifecycleConfiguration,
    // An object's ACL can publish it, which a user who may only write must not do.
    SetBucket: PutObjectAcl PutObjectVersionAcl CreateBucket DeleteBucket PutBucketAcl PutBucketPolicy
        DeleteBucketPolicy PutBucketCors PutBucketTagging PutBucketVersioning PutLifecycleConfiguration,
}

impl Action {
    /// Returns the action's bit in a set of actions.
    pub(crate) fn bit(self) -> u64 {
        const { assert!(Self::ALL.len() <= 64) };
        1 << self as u32
    }

    /// Whether its resource is an object rather than the bucket.
    pub(crate) fn is_on_object(self) -> bool {
        matches!(self.permission(), Permission::Get | Permission::Put | Permission::Delete)
            || matches!(self, Self::PutObjectAcl | Self::PutObjectVersionAcl)
    }

    /// Whether the ACL `public-read` of an object allows it.
    pub(super) fn reads_object(self) -> bool {
        matches!(
            self,
            Self::GetObject
                | Self::GetObjectVersion
                | Self::GetObjectAttributes
                | Self::GetObjectVersionAttributes
        )
    }

    /// Whether it reads, replaces or deletes the bucket's policy.
    pub(super) fn manages_policy(self) -> bool {
        matches!(self, Self::GetBucketPolicy | Self::PutBucketPolicy | Self::DeleteBucketPolicy)
    }
}
