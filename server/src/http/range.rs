//! Range reads over HTTP: `POST …/buckets/B/range`. Not in Riak.

use super::{
    asked::{ParsedRequest, json},
    batch::{self, ItemResult, require_json_post, split_bucket_path},
    body::Upload,
    refusal::Refusal,
};
use crate::{
    operations::{Error, range::RangeResult},
    riak_json::{batch::text, range},
};
use axum::{http::StatusCode, response::Response};
use rondel_proto::riak::{batch::REQUEST_BYTES_MAX, http::BucketPath};
use serde_json::{Value, json};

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

    let mut response = json!({ "count": page.count });
    response["results"] = page.results.into_iter().map(result).collect();
    if let Some(cursor) = page.cursor {
        response["cursor"] = cursor.into();
    }
    Ok(json(&response))
}

fn result(RangeResult { key, term, object }: RangeResult) -> Value {
    let mut fields = match object {
        Some(object) => {
            let status =
                if object.siblings.len() == 1 { StatusCode::OK } else { StatusCode::MULTIPLE_CHOICES };
            batch::result(&key, &Ok(Some(ItemResult::new(status, Some(object)))))
        }
        None => json!({ "key": text(&key) }),
    };
    if let Some(term) = term {
        fields["term"] = text(&term);
    }
    fields
}
