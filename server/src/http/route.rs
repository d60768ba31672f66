//! HTTP routing. A new resource needs a line in [`serve`], one in [`methods`], and one in the list in `root`, from
//! which clients detect features.

use super::{
    Http,
    asked::ParsedRequest,
    batch::{self, BatchResource},
    body::Upload,
    browsers, data_types, index, lists,
    login::{self, ConnectionIdentity},
    map_reduce,
    metrics::Operation,
    object, preflist, props,
    refusal::Refusal,
    root,
    search::{self, SearchResource},
    stats, walk,
};
use axum::{
    http::{HeaderValue, Method, Request, StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::body::Incoming;
use rondel_proto::riak::http::Resource;

/// Handles one request.
pub(super) async fn answer(http: &Http, met: &ConnectionIdentity, request: Request<Incoming>) -> Response {
    let began = http.env.now();
    let (head, body) = request.into_parts();
    let mut body = Upload::new(&head.headers, body);
    let resource = Resource::of(head.uri.path());
    let operation = Operation::of(resource.as_ref(), &head.method);
    let of_search = if resource.is_none() { SearchResource::of(head.uri.path()) } else { None };
    let of_batch = if resource.is_none() { BatchResource::of(head.uri.path()) } else { None };
    let who = login::who(&http.guard, met, &head.headers).await;
    let response =
        match (resource, of_search, of_batch, who.and_then(|who| ParsedRequest::new(http, who, head))) {
            (None, None, None, _) => {
                Err(Refusal::new(StatusCode::NOT_FOUND, "there is no such resource; GET / lists them\n"))
            }
            (_, _, _, Err(refusal)) => Err(refusal),
            (Some(resource), _, _, Ok(asked)) => serve(&asked, resource, &mut body).await,
            // Boxed, so that a search or a batch does not enlarge the future of every request.
            (None, Some(resource), _, Ok(asked)) => {
                Box::pin(search::serve(&asked, resource, &mut body)).await
            }
            (None, None, Some(resource), Ok(asked)) => {
                Box::pin(batch::serve(&asked, resource, &mut body)).await
            }
        };
    let response = response.unwrap_or_else(Refusal::into_response);
    body.finish(http).await;
    http.metrics.answered(operation, response.status(), http.env.now().saturating_duration_since(began));
    response
}

async fn serve(
    asked: &ParsedRequest<'_>,
    resource: Resource,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    check_method(asked, methods(&resource))?;
    let is_post = asked.method == Method::POST;
    match resource {
        Resource::Root => Ok(root::get(asked)),
        Resource::Ping => root::ping(asked),
        Resource::Stats => stats::get(asked),
        Resource::Object(path, key) => object::serve(asked, &path, key, body).await,
        Resource::Keys(path) | Resource::Bucket(path) if is_post => {
            object::put(asked, &path, None, body).await
        }
        Resource::Keys(path) => lists::keys(asked, &path).await,
        Resource::Buckets(kind) => lists::buckets(asked, kind).await,
        Resource::Bucket(path) if asked.is_read() => lists::bucket_and_keys(asked, &path).await,
        Resource::Bucket(path) | Resource::Props(path) => props::bucket_props(asked, &path, body).await,
        Resource::TypeProps(kind) => props::type_props(asked, kind, body).await,
        Resource::Preflist(path, key) => preflist::get(asked, &path, key).await,
        Resource::Walk(path, key, steps) => walk::get(asked, &path, key, &steps).await,
        Resource::Index(path, pieces) => index::get(asked, &path, &pieces).await,
        Resource::MapReduce => map_reduce::serve(asked, body).await,
        Resource::DataType(path, key) => data_types::serve(asked, &path, key, body).await,
        Resource::Counter(path, key) => data_types::counter(asked, &path, key, body).await,
    }
}

/// Refuses a method that is not among `methods`, and a write from a foreign web page.
pub(super) fn check_method(asked: &ParsedRequest<'_>, methods: &'static str) -> Result<(), Refusal> {
    if !methods.split(", ").any(|method| method == asked.method.as_str()) {
        let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, format!("this resource has {methods}\n"));
        return Err(refusal.with(header::ALLOW, HeaderValue::from_static(methods)));
    }
    browsers::check(asked)
}

/// The methods of a resource, as the header `Allow` lists them.
fn methods(resource: &Resource) -> &'static str {
    match resource {
        Resource::Object(..) => "GET, HEAD, POST, PUT, DELETE",
        Resource::Props(_) => "GET, HEAD, PUT, DELETE",
        Resource::TypeProps(_) => "GET, HEAD, PUT",
        Resource::Bucket(_) => "GET, HEAD, POST, PUT",
        Resource::DataType(_, None) => "POST",
        Resource::Keys(_) | Resource::DataType(..) | Resource::Counter(..) | Resource::MapReduce => {
            "GET, HEAD, POST"
        }
        _ => "GET, HEAD",
    }
}
