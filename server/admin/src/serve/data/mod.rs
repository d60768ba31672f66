//! The routes of the console's data browser. They pass [admission](super::admission), and need the permissions that the
//! same reads need in the client APIs.
//!
//! | route under `/v1/data` | parameters | response |
//! |---|---|---|
//! | `types` | | `types` |
//! | `buckets` | `type`, `prefix` | `buckets`. Each page reads the names of all buckets |
//! | `keys` | `type`, `bucket`, `prefix` | `keys`, in byte order |
//! | `range` | those of `keys`, and of a `RangeQuery` | `count`, `results`. A count has no default limit |
//! | `s3/buckets` | | `enabled`, `buckets` |
//! | `s3/objects` | `bucket`, `prefix` | `folders`, `objects` |
//! | `s3/versions` | `bucket`, `key` | `versions`, newest first, and `lost` |
//! | `s3/settings` | `bucket` | `settings`, which is null except for the owner and administrators, and `backlogs` |
//! | `dynamodb/tables` | | `enabled`, `tables` |
//! | `dynamodb/table` | `table` | `keys`, `indexes`, `ttl_attribute`, `has_stream` |
//! | `dynamodb/items` | `table` | `items`, in DynamoDB's JSON |
//! | `dynamodb/item` | `table`, and a `key` such as `{"id":{"S":"a"}}` | `item`, or null |
//!
//! `/v1/object` takes `type`, `bucket` and `key`. A page has up to `limit` entries: pass its `next` as `after` until that is null.

mod dynamodb;
mod listings;
mod object;
mod range;
mod s3;

pub use s3::ListingPolicy;

use super::{
    authorization::{Authorizer, Resources},
    bucket_types::client,
    cluster::ErrorResponse,
    methods::get,
    node::NodeAdmin,
    security::{Node, bad},
};
use axum::{Extension, Router, extract::rejection::QueryRejection, http::StatusCode};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_kv::{Bucket, DEFAULT_TYPE, Props};
use rondel_proto::riak::ErrorCode;
use rondel_server::browse::{BrowseError, DataBrowser};
use serde::Deserialize;
use std::sync::{Arc, OnceLock};

/// Returns the routes. `policy` is set when the node has started.
pub(super) fn router(
    authorizer: &Authorizer,
    node: Arc<NodeAdmin>,
    policy: Arc<OnceLock<ListingPolicy>>,
) -> Router {
    Resources::new(authorizer)
        .route_for_users("/v1/data/types", get(listings::types))
        .route_for_data("/v1/data/buckets", get(listings::buckets))
        .route_for_data("/v1/data/keys", get(listings::keys))
        .route_for_data("/v1/data/range", get(range::read))
        .route_for_data("/v1/object", get(object::look_up))
        .route_for_data("/v1/data/s3/buckets", get(s3::buckets))
        .route_for_data("/v1/data/s3/objects", get(s3::objects))
        .route_for_data("/v1/data/s3/versions", get(s3::versions))
        .route_for_data("/v1/data/s3/settings", get(s3::settings))
        .route_for_data("/v1/data/dynamodb/tables", get(dynamodb::tables))
        .route_for_data("/v1/data/dynamodb/table", get(dynamodb::definition))
        .route_for_data("/v1/data/dynamodb/items", get(dynamodb::items))
        .route_for_data("/v1/data/dynamodb/item", get(dynamodb::item))
        .with_state(Node { authorizer: authorizer.clone(), node })
        .layer(Extension(policy))
}

/// The parameters of all routes. A name that is not text is given in Base64.
#[derive(Deserialize)]
struct DataQuery {
    #[serde(rename = "type")]
    kind: Option<String>,
    bucket: Option<String>,
    bucket_base64: Option<String>,
    table: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
}

impl DataQuery {
    fn parse(query: QueryResult) -> Result<Self, ErrorResponse> {
        query.map(|query| query.0).map_err(|rejection| bad(rejection.body_text(), "correct the query"))
    }

    fn kind(&self) -> Bytes {
        let kind = self.kind.clone().filter(|kind| !kind.is_empty());
        kind.map_or(Bytes::from_static(DEFAULT_TYPE), Bytes::from)
    }

    fn bucket_name(&self) -> Result<Bytes, ErrorResponse> {
        name(self.bucket.as_deref(), self.bucket_base64.as_deref())?
            .ok_or_else(|| invalid("no bucket is named"))
    }

    fn bucket(&self) -> Result<Bucket, ErrorResponse> {
        Bucket::typed(self.kind(), self.bucket_name()?).map_err(invalid)
    }

    fn key(&self) -> Result<Bytes, ErrorResponse> {
        name(self.key.as_deref(), self.key_base64.as_deref())?.ok_or_else(|| invalid("no key is named"))
    }

    fn prefix(&self) -> Result<Bytes, ErrorResponse> {
        Ok(name(self.prefix.as_deref(), self.prefix_base64.as_deref())?.unwrap_or_default())
    }

    fn limit(&self) -> Result<usize, ErrorResponse> {
        match self.limit.unwrap_or(PAGE_DEFAULT) {
            limit @ 1..=PAGE_MAX => Ok(limit),
            _ => Err(bad(
                format!("the limit must be from 1 to {PAGE_MAX}"),
                "request the next page with `after`",
            )),
        }
    }
}

type QueryResult = Result<axum::extract::Query<DataQuery>, QueryRejection>;

fn name(text: Option<&str>, base64: Option<&str>) -> Result<Option<Bytes>, ErrorResponse> {
    let Some(base64) = base64 else { return Ok(text.map(|text| text.to_owned().into())) };
    let bytes = BASE64_STANDARD.decode(base64).map_err(|_| invalid(format!("`{base64}` is not Base64")))?;
    Ok(Some(bytes.into()))
}

/// Returns what the keys of a bucket or type hold: `objects`, `consistent`, or the name of a data type.
fn kind_of(props: &Props) -> &'static str {
    match props.datatype {
        Some(datatype) => datatype.word(),
        None if props.is_consistent() => "consistent",
        None => "objects",
    }
}

fn browser(node: &NodeAdmin) -> Result<DataBrowser, ErrorResponse> {
    client(node)?;
    node.registry().map(DataBrowser::new).ok_or_else(|| unavailable("the node is starting"))
}

fn invalid(message: impl ToString) -> ErrorResponse {
    bad(message, "name a bucket, a key, and the type if it has one")
}

fn unavailable(message: impl ToString) -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: message.to_string(),
        advice: "`rondel status` shows which nodes are down",
    }
}

impl From<BrowseError> for ErrorResponse {
    fn from(error: BrowseError) -> Self {
        if let Some(refusal) = error.admission_error() {
            return refusal.into();
        }

        match error.code() {
            ErrorCode::UnknownBucketType => bad(error, "`rondel bucket-type list` shows all types"),
            ErrorCode::InvalidRequest | ErrorCode::WrongDataType => invalid(error),
            _ => unavailable(error),
        }
    }
}

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;
