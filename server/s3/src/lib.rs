//! The S3 listener of a node: S3's HTTP API in front of a [`Store`].
//!
//! A request passes three layers. `listener` refuses what is not supported, enforces limits and adds CORS headers. The
//! crate `s3s` checks the signature and parses the request. `operations` asks `gate` for authorization, and calls the
//! store. No other crate names `s3s`, because it has frequent breaking releases and reads the system clock. The
//! simulator tests the crate below.
//!
//! # Ceph's tests
//!
//! With boto3 1.45, against `rondel dev --s3 --nodes 3 --set s3.signature_2=true`, 493 of the 757 tests in `test_s3.py`
//! of [ceph/s3-tests](https://github.com/ceph/s3-tests) pass at commit `8f0ae7b`, including all 39 for object lock. A
//! test with parameters passes if none of its cases fails. The others fail or are skipped for these features:
//!
//! | tests | feature |
//! |---:|---|
//! | 112 | bucket logging |
//! | 46 | ACLs other than `private` and `public-read`, and creating a bucket again with another ACL |
//! | 40 | SSE-KMS and SSE-C |
//! | 15 | lifecycle expiration, for which the tests need Ceph's shortened days |
//! | 15 | storage classes and transitions |
//! | 9 | Ceph's extensions, and torrents |
//! | 8 | object ownership controls |
//! | 8 | policies, mostly for IAM accounts, tenants, or writers that own their objects |
//!
//! Eleven more fail on these details:
//!
//! * A put with `Transfer-Encoding: chunked` and no length is refused.
//! * Metadata that is not ASCII is returned as an encoded word (RFC 2047).
//! * With `encoding-type=url`, ListObjects also encodes `Prefix`.
//! * A key with control characters is valid, so reading one gives 404 and not 400.
//! * A completion that lists a part number twice is refused.
//! * A delete with `If-Match: *` fails if the latest version is a delete marker.
//! * A bucket's name may have a hyphen next to a dot (two tests).
//! * Anonymous clients can't list buckets.
//! * A form's policy may have a space in place of the `T` in its expiration.
//! * A form's `x-amz-checksum-` field needs a condition in its policy.
//!
//! Of the 25 tests in `test_headers.py` that use signature version 4 and no ACL, 17 pass. The others expect errors for
//! empty or removed headers, or sign with `Date` in place of `x-amz-date`.

mod cors;
mod error;
mod gate;
mod listener;
mod operations;
mod policy;
mod public_access;
mod rule_policies;
mod viewers;
mod wildcard;
mod xml;

pub use rule_policies::rule_authorizer;
pub use viewers::policy_allows_listing;

use rondel_s3::Store;
use rondel_server::interfaces::{ListenerContext, Node, Serve};

/// The settings of an S3 listener.
#[derive(Debug, Clone)]
pub struct Config {
    /// The domain under which `BUCKET.domain` names a bucket. Requests to other hosts have the bucket in their path.
    pub domain: Option<String>,
    /// The region that buckets report. Signatures may name any region.
    pub region: String,
    /// Whether Signature Version 2 is accepted in the `Authorization` header. It always is in URLs and forms.
    pub signature_2: bool,
}

/// Prepares the S3 interface of a node, and returns the function that serves it. It answers 503 until S3 is enabled.
pub fn open_with(context: &ListenerContext<'_>, store: Store, config: Config) -> Serve {
    let service = listener::Service::new(context, store, config);
    Box::new(move |listener, stop| Box::pin(service.serve(listener, stop)))
}

/// As [`open_with`], for a node with the default services.
pub fn open(node: &Node<'_>, store: Store, config: Config) -> Serve {
    open_with(&node.into(), store, config)
}
