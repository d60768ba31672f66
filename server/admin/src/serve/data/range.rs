//! Range reads: a page of a bucket's keys, its values or their count.

use super::{DataQuery, QueryResult, listings::name_json, object::SiblingView, unavailable};
use crate::serve::{
    bucket_types::client,
    cluster::{Answer, ErrorResponse},
    security::{Node, bad},
};
use axum::{
    Extension, Json,
    extract::{Query, State, rejection::QueryRejection},
};
use bytes::Bytes;
use rondel_access::Principal;
use rondel_proto::riak::{
    ErrorCode,
    range::{RangeSelect, RondelRangeReq},
};
use rondel_server::browse::{RangeResult, read_range};
use serde::Deserialize;
use serde_json::{Value, json};

/// The parameters that a range has besides those of a listing.
#[derive(Deserialize)]
pub(super) struct RangeQuery {
    index: Option<String>,
    eq: Option<String>,
    gt: Option<String>,
    gte: Option<String>,
    lt: Option<String>,
    lte: Option<String>,
    #[serde(default)]
    reverse: bool,
    select: Option<String>,
}

pub(super) async fn read(
    State(Node { node, .. }): State<Node>,
    Extension(who): Extension<Principal>,
    listing: QueryResult,
    range: Result<Query<RangeQuery>, QueryRejection>,
) -> Answer<Value> {
    let Query(range) = range.map_err(|rejection| bad(rejection.body_text(), ADVICE))?;
    let request = range.request(DataQuery::parse(listing)?)?;

    client(&node)?;
    let services = node.shared_services().ok_or_else(|| unavailable("the node is starting"))?;
    let page = read_range(services, &who, request).await.map_err(|error| match error.code() {
        ErrorCode::InvalidRequest => bad(error, ADVICE),
        _ => error.into(),
    })?;

    let results = Value::from_iter(page.results.iter().map(result_json));
    Ok(Json(json!({ "results": results, "count": page.count, "next": page.cursor })))
}

impl RangeQuery {
    fn request(self, listing: DataQuery) -> Result<RondelRangeReq, ErrorResponse> {
        let select = match self.select.as_deref() {
            None | Some("keys") => RangeSelect::Keys,
            Some("values") => RangeSelect::Values,
            Some("count") => RangeSelect::Count,
            Some(_) => return Err(bad("`select` must be keys, values or count", ADVICE)),
        };

        let mut request = RondelRangeReq::default();
        request.set_select(select);
        request.r#type = Some(listing.kind());
        request.bucket = listing.bucket_name()?;
        request.index = self.index.map(Bytes::from);
        request.prefix = Some(listing.prefix()?).filter(|prefix| !prefix.is_empty());
        request.eq = self.eq.map(Bytes::from);
        request.gt = self.gt.map(Bytes::from);
        request.gte = self.gte.map(Bytes::from);
        request.lt = self.lt.map(Bytes::from);
        request.lte = self.lte.map(Bytes::from);
        request.reverse = self.reverse;
        if select != RangeSelect::Count || listing.limit.is_some() {
            request.limit = u32::try_from(listing.limit()?).ok();
        }
        request.cursor = listing.after.filter(|after| !after.is_empty());
        Ok(request)
    }
}

fn result_json(result: &RangeResult) -> Value {
    let siblings = result.object.iter().flat_map(|object| &object.siblings).map(SiblingView::new);
    json!({
        "key": name_json(&result.key),
        "term": result.term.as_ref().map(name_json),
        "siblings": Vec::from_iter(siblings),
    })
}

const ADVICE: &str = "correct the range";
