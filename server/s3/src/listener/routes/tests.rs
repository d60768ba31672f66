//! Tests of routing, also against the router of `s3s`.

use super::*;
use crate::listener::host::Domain;
use futures_util::FutureExt as _;
use s3s::{
    access::{S3Access, S3AccessContext},
    auth::SimpleAuth,
    service::S3ServiceBuilder,
};

/// Parses a method, a target and `name:value` headers, separated by spaces.
fn parts(request: &str) -> Parts {
    let mut words = request.split_whitespace();
    let mut builder = http::Request::builder().method(words.next().unwrap()).uri(words.next().unwrap());
    for (name, value) in words.map(|header| header.split_once(':').unwrap()) {
        builder = builder.header(name, value);
    }
    builder.body(()).unwrap().into_parts().0
}

fn operation(request: &str) -> Option<&'static str> {
    let request = parts(request);
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let target = Domain::new(Some("s3.test")).target_of(&request);
    Route::of(&request, target, &query).ok().map(|route| route.name)
}

#[test]
fn request_that_asks_for_more_than_its_operation_does_is_refused() {
    for request in [
        "PUT /docs/k?encryption",
        "PUT /docs/k?partNumber=1",
        "PUT /docs/k?uploadId=1",
        "PUT /docs/k?versionId=1",
        "PUT /docs/k?append=true&position=5",
        "PUT /docs/k?acl&tagging",
        "PUT /docs/k?acl&%61cl",
        "PUT /docs/k?x-id=CopyObject",
        "PUT /docs/k?x-amz-copy-source=docs/other",
        "PUT /docs/k?Signature=0&If-None-Match=*",
        "PUT /docs/k content-range:bytes",
        "PUT /docs/k if-unmodified-since:date",
        "PUT /docs/k if-match:",
        "PUT /docs/k x-amz-if-match-size:1",
        "PUT /docs/k x-amz-copy-source-if-match:a",
        "PUT /docs/k x-amz-copy-source:docs/a x-amz-copy-source-range:bytes=0-1",
        "PUT /docs/k x-amz-copy-source:docs/a if-none-match:a if-none-match:b",
        "PUT /docs/k x-amz-copy-source:docs/a content-length:1",
        "PUT /docs/k?tagging if-match:a",
        "POST /docs/k?uploads if-none-match:*",
        "POST /docs?delete if-match:a",
        "DELETE /docs/k?versionid=1",
        "DELETE /docs/k if-none-match:a",
        "DELETE /docs/?versionId=1",
        "DELETE /docs?lifecycle&id=one",
        "GET /docs/k?annotation",
        "GET /docs?abac",
    ] {
        assert_eq!(operation(request), None, "{request}");
    }
}

#[test]
fn harmless_additions_of_clients_are_accepted() {
    for (request, expected) in [
        ("PUT /docs/k?x-id=PutObject&x-user=ann if-none-match:*", "PutObject"),
        ("PUT /docs/k?AWSAccessKeyId=a&Expires=1&Signature=0&content-type=a&x-amz-acl=private", "PutObject"),
        ("PUT /k?partNumber=1&uploadId=1&X-Amz-Date=1&X-Amz-Signature=0 host:docs.s3.test", "UploadPart"),
        ("DELETE /docs/k?versionId=1 content-length:0 if-match:a if-none-match:", "DeleteObject"),
        ("GET /docs/k?1700000000&v=1&v=2&part=3", "GetObject"),
        ("GET /docs/?list-type=2&metadata=true&delimiter=&marker=&_=1", "ListObjectsV2"),
        ("GET /?location= host:docs.s3.test", "GetBucketLocation"),
    ] {
        assert_eq!(operation(request), Some(expected), "{request}");
    }
}

/// Refuses every request, and names the operation that `s3s` has chosen in a header.
struct OperationReporter;

impl s3s::S3 for OperationReporter {}

#[async_trait::async_trait]
impl S3Access for OperationReporter {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let mut error = s3_error!(AccessDenied);
        let name = request.s3_op().name().parse().unwrap();
        error.set_headers(http::HeaderMap::from_iter([(http::HeaderName::from_static("operation"), name)]));
        Err(error)
    }
}

#[test]
fn random_request_is_refused_or_routed_as_s3s_routes_it() {
    let mut service = S3ServiceBuilder::new(OperationReporter);
    service.set_auth(SimpleAuth::new());
    service.set_access(OperationReporter);
    let service = service.build();

    let mut reached = BTreeSet::new();
    for seed in 0..10_000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let route = rng.choice(ROUTES).unwrap();
        let extra = if rng.bool() { rng.choice(ROUTES).unwrap().subresources } else { &[] };
        let query = [route.subresources, extra].concat().join("&").replace("list-type", "list-type=2");
        let path =
            rng.choice(["/", "/docs", "/docs/", "/docs%2F", "/docs//", "/docs%2fk", "/docs/k"]).unwrap();
        let header = rng.choice(["", "x-amz-copy-source:docs/a"]).unwrap();
        let request = format!("{} {path}?{query} {header}", route.method);
        // `s3s` recognises a form by its body, and does not know replicas.
        let Some(name) = operation(&request).filter(|name| !["PostObject", "ReplicateObject"].contains(name))
        else {
            continue;
        };

        let response = service.call(http::Request::from_parts(parts(&request), s3s::Body::empty()));
        let response = response.now_or_never().unwrap().unwrap();
        assert!(
            response.headers().get("operation").is_some_and(|chosen| chosen == name),
            "{request}: {response:?}"
        );
        reached.insert(name);
    }
    assert_eq!(reached.len(), ROUTES.len() - 2);
}
