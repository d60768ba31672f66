//! The S3 listener of a node: S3's HTTP API in front of a [`Store`].
//!
//! A request passes three layers. `listener` refuses what is not supported, enforces limits and adds CORS headers. The
//! crate `s3s` checks the signature and parses the request. `operations` asks `gate` for authorization, and calls the
//! store. No other crate names `s3s`, because it has frequent breaking releases and reads the system clock. The
//! simulator tests the crate below.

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
