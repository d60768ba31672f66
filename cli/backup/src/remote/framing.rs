//! Decides whether a response that ends with its connection is complete.
//!
//! HTTP can't tell such a response from one that is cut off [RFC 9112 §6.3]. TLS can, but many servers omit its
//! `close_notify` alert [RFC 9112 §9.8]. Without that, the response must itself show that nothing is missing.

use super::transport::Reply;
use hyper::{Method, Request};

/// The ends of the XML documents that a backup reads from a successful response.
const DOCUMENT_ENDS: [&str; 4] = [
    "</ListBucketResult>",
    "</InitiateMultipartUploadResult>",
    "</CompleteMultipartUploadResult>",
    "</Error>",
];

/// What the body of a successful response has.
#[derive(Clone, Copy)]
pub(super) enum Content {
    Unused,
    Document,
    Object,
}

impl Content {
    pub(super) fn of(request: &Request<()>) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.split('&').any(|parameter| parameter.starts_with("list-type="));
        match *request.method() {
            Method::GET if is_listing => Self::Document,
            Method::GET => Self::Object,
            Method::POST => Self::Document,
            _ => Self::Unused,
        }
    }
}

/// Whether only the end of the connection delimits the body.
pub(super) fn is_close_delimited(reply: &Reply) -> bool {
    reply.header("content-length").is_none() && reply.header("transfer-encoding").is_none()
}

/// Whether a close-delimited response has all that its reader needs.
pub(super) fn is_complete(reply: &Reply, content: Content, has_closed_cleanly: bool) -> bool {
    if !reply.is_success() {
        // The status is the answer, and the body only explains it.
        return true;
    }

    match content {
        Content::Unused => true,
        Content::Document => {
            let document = reply.body.trim_ascii_end();
            has_closed_cleanly || DOCUMENT_ENDS.iter().any(|end| document.ends_with(end.as_bytes()))
        }
        // A reader would take a short range for the end of the file.
        Content::Object => range_bytes(reply).map_or(has_closed_cleanly, |bytes| bytes == reply.body.len()),
    }
}

/// Returns the length that `Content-Range` announces.
fn range_bytes(reply: &Reply) -> Option<usize> {
    let (range, _) = reply.header("content-range")?.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    usize::try_from(last.checked_sub(first)?).ok()?.checked_add(1)
}
