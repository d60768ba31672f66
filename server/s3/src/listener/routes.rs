//! Finds the operation that a request asks for, and refuses a request that asks for more.
//!
//! `s3s` ignores what it does not know, so it would run `DELETE /bucket/key?annotation` as DeleteObject. Here a write may
//! have only the parameters, conditions and body that its [`Route`] lists. A read changes nothing, so it may also have
//! unknown parameters, such as cache busters, but no other subresource.

mod table;
#[cfg(test)]
mod tests;

use super::query::Query;
use crate::{operations::is_encryption_header, xml::schema::Element};
use http::{HeaderMap, Method, header, request::Parts};
use s3s::{S3Result, s3_error};
use std::collections::BTreeSet;
use table::ROUTES;

/// Amazon's subresources of objects. A download takes any other parameter without a value for a cache buster.
const OBJECT_SUBRESOURCES: [&str; 13] = [
    "acl",
    "annotation",
    "attributes",
    "encryption",
    "legal-hold",
    "part",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
    "uploads",
];
/// What presigned URLs have besides `x-amz-` parameters: a version 2 signature, and copies of the request's headers.
const PRESIGNING_PARAMETERS: [&str; 10] = [
    "awsaccesskeyid",
    "expires",
    "signature",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-type",
];
/// The prefixes of headers that decide whether a write happens, or which bytes it writes.
const RESTRICTING_HEADERS: [&str; 5] = ["if-", "x-amz-if-", "x-amz-copy-source", "range", "content-range"];

/// What the host and path of a request name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Service,
    Bucket,
    Object,
}

/// The body that an operation takes.
#[derive(Debug, Clone, Copy)]
pub(super) enum BodyKind {
    Empty,
    /// Object data, which is streamed.
    Data,
    /// A version's record, and then object data of any size.
    Replica,
    Form,
    Json,
    Xml(&'static Element),
}

/// A supported operation, and all that its requests may have.
#[derive(Debug)]
pub(super) struct Route {
    /// The operation's name in Amazon's API and in `s3s`.
    pub(super) name: &'static str,
    pub(super) body: BodyKind,
    method: &'static str,
    target: Target,
    /// The parameters that select the operation.
    subresources: &'static [&'static str],
    /// The optional parameters.
    parameters: &'static [&'static str],
    /// The [`RESTRICTING_HEADERS`] that a write may have.
    headers: &'static [&'static str],
    /// Whether `x-amz-copy-source` selects the operation.
    is_copy: bool,
}

impl Route {
    /// Returns the route that covers all of a request. A presigned URL's `x-amz-` parameters must be headers by now.
    pub(super) fn of(request: &Parts, target: Target, query: &Query) -> S3Result<&'static Self> {
        let route = ROUTES.iter().find(|route| route.matches(request, target, query));
        let route = route.ok_or_else(|| s3_error!(NotImplemented, "the operation is not supported"))?;

        route.check_parameters(&request.method, query)?;
        route.check_protection(&request.headers)?;
        if !request.method.is_safe() {
            route.check_headers(&request.headers)?;
        }
        Ok(route)
    }

    /// Whether the response describes an object's own bytes.
    pub(super) fn is_download(&self) -> bool {
        matches!(self.name, "GetObject" | "HeadObject")
    }

    fn matches(&self, request: &Parts, target: Target, query: &Query) -> bool {
        let is_given =
            |name: &&str| query.get(name).is_some_and(|value| *name != "list-type" || value == "2");
        self.target == target
            && request.method == self.method
            && self.subresources.iter().all(is_given)
            && (!self.is_copy || request.headers.contains_key("x-amz-copy-source"))
    }

    fn check_parameters(&self, method: &Method, query: &Query) -> S3Result<()> {
        let is_presigned = query.is_presigned();
        let mut seen = BTreeSet::new();
        for (name, value) in query.iter() {
            let is_known = self.subresources.contains(&name)
                || self.parameters.contains(&name)
                || is_presigned && is_presigning(name);
            // `s3s` routes by a repeated subresource, but leaves it out of a version 2 signature.
            if is_known && !seen.insert(name) {
                return Err(s3_error!(InvalidRequest, "the parameter {name:?} is repeated"));
            }

            let ignores = if method.is_safe() { Self::read_ignores } else { Self::write_ignores };
            if !is_known && !ignores(self, name, value) {
                let operation = self.name;
                return Err(s3_error!(
                    NotImplemented,
                    "the parameter {name:?} is not supported with {operation}"
                ));
            }
        }
        Ok(())
    }

    /// Whether an unknown parameter of a read is not a subresource. Subresources have no value.
    fn read_ignores(&self, name: &str, value: &str) -> bool {
        !value.is_empty()
            || self.is_download() && !OBJECT_SUBRESOURCES.contains(&name)
            || ROUTES.iter().any(|route| route.parameters.contains(&name))
    }

    /// Whether an unknown parameter of a write asks for no effect.
    fn write_ignores(&self, name: &str, value: &str) -> bool {
        match name.to_ascii_lowercase().as_str() {
            // SDKs name the operation that they mean.
            "x-id" => value == self.name,
            name if name.starts_with("x-amz-") || name.starts_with("x-minio-") => false,
            // Amazon leaves `x-` to clients, for notes in access logs. `response-` concerns only downloads.
            name => name.starts_with("x-") || name.starts_with("response-"),
        }
    }

    /// Refuses a header that asks for encryption or a lock, if the operation would ignore it.
    fn check_protection(&self, headers: &HeaderMap) -> S3Result<()> {
        let operation = self.name;
        let is_misplaced = |name: &str| match operation {
            // Some clients repeat the headers of an upload's creation in its completion.
            "PutObject" | "CopyObject" | "CreateMultipartUpload" | "CompleteMultipartUpload" => false,
            "UploadPart" | "UploadPartCopy" => name.starts_with("x-amz-object-lock-"),
            _ => name.starts_with("x-amz-object-lock-") || is_encryption_header(name),
        };

        match headers.iter().find(|(name, value)| !value.is_empty() && is_misplaced(name.as_str())) {
            Some((name, _)) => {
                Err(s3_error!(InvalidArgument, "the header {name} is not supported with {operation}"))
            }
            None => Ok(()),
        }
    }

    fn check_headers(&self, headers: &HeaderMap) -> S3Result<()> {
        let operation = self.name;
        for (name, value) in headers {
            if !RESTRICTING_HEADERS.iter().any(|prefix| name.as_str().starts_with(prefix)) {
                continue;
            }

            let is_allowed = self.headers.contains(&name.as_str())
                || self.is_copy && table::COPY_SOURCE.contains(&name.as_str());
            if !is_allowed && !value.is_empty() {
                return Err(s3_error!(NotImplemented, "the header {name} is not supported with {operation}"));
            }
            if headers.get_all(name).iter().nth(1).is_some() {
                return Err(s3_error!(InvalidRequest, "the header {name} is repeated"));
            }
            // An empty list matches no ETag, but `s3s` would make the write unconditional.
            if name == header::IF_MATCH && value.is_empty() {
                return Err(s3_error!(InvalidArgument, "the header {name} is empty"));
            }
        }

        let length = headers.get("x-amz-decoded-content-length").or(headers.get(header::CONTENT_LENGTH));
        if matches!(self.body, BodyKind::Empty) && length.is_some_and(|length| length != "0") {
            return Err(s3_error!(UnexpectedContent, "{operation} takes no body"));
        }
        Ok(())
    }
}

fn is_presigning(parameter: &str) -> bool {
    let name = parameter.to_ascii_lowercase();
    name.starts_with("x-amz-") || PRESIGNING_PARAMETERS.contains(&name.as_str())
}
