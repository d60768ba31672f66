//! Range reads over HTTP: `POST …/buckets/B/range`. Not in Riak.

use super::{
    asked::ParsedRequest,
    batch::{self, ResultJson, require_json_post, split_bucket_path},
    body::Upload,
    refusal::Refusal,
};
use crate::{
    operations::{Error, range::RangeResult},
    riak_json::{batch::text, range},
};
use axum::{http::StatusCode, response::Response};
use rondel_proto::riak::{batch::REQUEST_BYTES_MAX, http::BucketPath};
use serde::Serialize;

/// The fields of the body. In the query string they would be ignored, and the range would be the whole bucket.
const BODY_FIELDS: [&str; 11] =
    ["index", "prefix", "eq", "gt", "gte", "lt", "lte", "reverse", "limit", "cursor", "select"];

/// Returns the bucket whose range a path names.
pub(super) fn bucket_of(path: &str) -> Option<BucketPath> {
    split_bucket_path(path).filter(|(_, rest)| rest == &["range"]).map(|(bucket, _)| bucket)
}

pub(super) async fn serve(
    asked: &ParsedRequest<'_>,
    path: BucketPath,
    body: &mut Upload,
) -> Result<Response, Refusal> {
    require_json_post(asked, "a range read")?;
    asked.http.guard.screen(&asked.who).map_err(Error::from)?;
    if let Some((name, _)) = asked.query.pairs().find(|(name, _)| BODY_FIELDS.contains(name)) {
        return Err(Refusal::bad_request(format!("`{name}` belongs in the JSON body of a range read\n")));
    }

    let received = body.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
    let mut request =
        range::request(&received).map_err(|error| Refusal::bad_request(format!("{error}\n")))?;
    request.r#type = path.kind;
    request.bucket = path.name;
    let page = asked.http.server.read_range(&asked.who, request, asked.query.reads()?).await?;

    let results: Vec<_> = page.results.iter().map(result).collect();
    let response = PageJson { count: page.count, results: &results, cursor: page.cursor };
    Ok(batch::respond(batch::encode(&response, &results)))
}

#[derive(Serialize)]
struct PageJson<'a> {
    count: usize,
    results: &'a [ResultJson<'a>],
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

fn result(RangeResult { key, term, object }: &RangeResult) -> ResultJson<'_> {
    let status = object.as_ref().map(|object| match object.siblings.len() {
        1 => StatusCode::OK,
        _ => StatusCode::MULTIPLE_CHOICES,
    });
    let mut json = ResultJson::of_key(key, status, object.as_ref());
    if let Some(term) = term {
        json.set("term", text(term));
    }
    json
}
