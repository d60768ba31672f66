//! Bucket types, and pages of buckets and keys.

use super::{DataQuery, QueryResult, browser, kind_of};
use crate::{
    escape::visible,
    serve::{
        admission::Admitted,
        bucket_types::client,
        cluster::{Answer, ErrorResponse},
        security::{Node, bad},
    },
};
use axum::{Extension, Json, extract::State};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use rondel_access::{Access, On, Permission, Principal, Target};
use rondel_kv::DEFAULT_TYPE;
use rondel_server::browse::{NamePage, PageRequest};
use serde_json::{Value, json};

/// Lists the active types: all for a client that may view the cluster, and otherwise those in which it may read.
pub(super) async fn types(State(node): State<Node>, Extension(who): Extension<Principal>) -> Answer<Value> {
    let mut types = client(&node.node)?.types();
    types.retain(|kind| kind.active);
    if !node.authorizer.shows_cluster(&who) {
        let access = node.access()?;
        types.retain(|kind| kind.name == DEFAULT_TYPE || may_read_in(access, &who, &kind.name));
    }

    let types = types
        .iter()
        .map(|kind| json!({ "name": String::from_utf8_lossy(&kind.name), "kind": kind_of(&kind.props) }));
    Ok(Json(json!({ "types": Value::from_iter(types) })))
}

pub(super) async fn buckets(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<Value> {
    let query = DataQuery::parse(query)?;
    let kind = query.kind();
    admitted.authorize(&[Permission::ListBuckets], On::Type(&kind))?;

    let page = browser(&node.node)?.buckets(&kind, &page_request(&query)?).await?;
    Ok(Json(page_json("buckets", page)))
}

pub(super) async fn keys(
    State(node): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<Value> {
    let query = DataQuery::parse(query)?;
    let bucket = query.bucket()?;
    admitted.authorize(&[Permission::ListKeys], On::Bucket(&bucket))?;

    let page = browser(&node.node)?.keys(bucket, &page_request(&query)?).await?;
    Ok(Json(page_json("keys", page)))
}

/// Whether a user may read or list a whole type, or one of its buckets.
fn may_read_in(access: &Access, who: &Principal, kind: &Bytes) -> bool {
    let Some(user) = who.user() else { return false };
    let target = Target::Type(kind.clone());
    READS.iter().any(|permission| !access.grants_reaching(user, *permission, &target).is_empty())
}

fn page_request(query: &DataQuery) -> Result<PageRequest, ErrorResponse> {
    let after = BASE64_URL_SAFE_NO_PAD.decode(query.after.as_deref().unwrap_or_default());
    let after = after.map_err(|_| bad("`after` is not the `next` of a page", "begin with the first page"))?;
    Ok(PageRequest { prefix: query.prefix()?, after: after.into(), limit: query.limit()? })
}

fn page_json(field: &str, page: NamePage) -> Value {
    let names = page.names.iter().map(name_json);
    let next = page.next.map(|last| BASE64_URL_SAFE_NO_PAD.encode(last));
    json!({ field: Value::from_iter(names), "next": next })
}

pub(super) fn name_json(name: &Bytes) -> Value {
    json!({ "text": visible(name), "base64": BASE64_STANDARD.encode(name) })
}

const READS: [Permission; 3] = [Permission::Get, Permission::ListKeys, Permission::ListBuckets];
