//! Admin routes that change search indexes and schemas, and attach indexes to buckets.

use super::{Context, SEE_STATUS, authorize, invalid, starting};
use crate::{
    api::search::{Attached, AttachmentChange, IndexChange, Schema, SchemaNames, Source},
    serve::{
        admission::Admitted,
        cluster::{Answer, ErrorResponse},
    },
};
use axum::{
    Extension, Json,
    extract::{
        Query, State,
        rejection::{JsonRejection, QueryRejection},
    },
    http::StatusCode,
};
use rondel_access::{
    INDEX_TYPE, On,
    Permission::{Operate, SearchAdmin, SetBucket, SetBucketType},
    SCHEMA_TYPE,
};
use rondel_kv::{Bucket, Client, DEFAULT_TYPE, PropsChange, PropsError};
use rondel_server::admission::RequestContext;
use serde::Deserialize;
use serde_json::{Value, json};

/// The schema of an index that names none.
const SCHEMA_DEFAULT: &str = "_auto";
/// The value of the property `search_index` for a bucket that is not indexed.
const NO_INDEX: &str = "_dont_index_";

/// The query of `GET /v1/search/schema`, and the body of `POST /v1/search/schema/delete`.
#[derive(Deserialize)]
pub(super) struct SchemaName {
    name: String,
}

pub(super) async fn create(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<IndexChange>, JsonRejection>,
) -> Answer<Value> {
    let Json(IndexChange { index, schema }) = body?;
    authorize(&admitted, &[SearchAdmin], INDEX_TYPE, &index)?;
    let schema = schema.as_deref().unwrap_or(SCHEMA_DEFAULT);
    context.search()?.definitions().create_index(&index, Some(schema), None).await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<IndexChange>, JsonRejection>,
) -> Answer<Value> {
    let Json(IndexChange { index, .. }) = body?;
    authorize(&admitted, &[SearchAdmin], INDEX_TYPE, &index)?;
    context.search()?.definitions().delete_index(&index).await?;
    Ok(Json(json!({})))
}

pub(super) async fn schema(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    query: Result<Query<SchemaName>, QueryRejection>,
) -> Answer<Schema> {
    let Query(SchemaName { name }) = query.map_err(|rejection| invalid(rejection.body_text()))?;
    authorize(&admitted, &[SearchAdmin], SCHEMA_TYPE, &name)?;
    let xml = context.search()?.definitions().schema_xml(&name)?;
    Ok(Json(Schema { name, xml: String::from_utf8_lossy(&xml).into_owned() }))
}

pub(super) async fn put_schema(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<Schema>, JsonRejection>,
) -> Answer<Value> {
    let Json(Schema { name, xml }) = body?;
    authorize(&admitted, &[SearchAdmin], SCHEMA_TYPE, &name)?;
    context.search()?.definitions().put_schema(&name, xml.as_bytes()).await?;
    Ok(Json(json!({})))
}

pub(super) async fn schemas(
    State(context): State<Context>,
    Extension(admitted): Admitted,
) -> Answer<SchemaNames> {
    admitted.authorize(&[SearchAdmin], On::Type(SCHEMA_TYPE))?;
    Ok(Json(SchemaNames { schemas: context.search()?.definitions().schemas() }))
}

pub(super) async fn delete_schema(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<SchemaName>, JsonRejection>,
) -> Answer<Value> {
    let Json(SchemaName { name }) = body?;
    authorize(&admitted, &[SearchAdmin], SCHEMA_TYPE, &name)?;
    let deleted = context.search()?.definitions().delete_schema(&name).await.map_err(ErrorResponse::from);
    let advice = "`rondel search schema` lists the stored schemas, and `rondel search status` their indexes";
    deleted.map_err(|error| {
        if error.status.is_client_error() { ErrorResponse { advice, ..error } } else { error }
    })?;
    Ok(Json(json!({})))
}

pub(super) async fn attach(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<AttachmentChange>, JsonRejection>,
) -> Answer<Attached> {
    let Json(AttachmentChange { index, source }) = body?;
    let target = Target::new(&context, source)?;
    let change = target.authorize(&context, &admitted, &index)?;
    context.search()?.definitions().index(&index)?;
    let replaced = target.index()?.filter(|before| *before != index);
    target.apply(&change).await?;
    Ok(Json(Attached { replaced }))
}

pub(super) async fn detach(
    State(context): State<Context>,
    Extension(admitted): Admitted,
    body: Result<Json<AttachmentChange>, JsonRejection>,
) -> Answer<Value> {
    let Json(AttachmentChange { index, source }) = body?;
    let target = Target::new(&context, source)?;
    let change = target.authorize(&context, &admitted, NO_INDEX)?;
    // The index need not exist: detaching is the remedy for a bucket whose index is unknown.
    if target.index()?.as_ref() != Some(&index) {
        let message = format!("the index `{index}` is not attached to {}", target.on());
        return Err(ErrorResponse { status: StatusCode::CONFLICT, message, advice: SEE_STATUS });
    }
    target.apply(&change).await?;
    Ok(Json(json!({})))
}

/// The bucket or bucket type whose `search_index` a request changes.
struct Target<'a> {
    client: &'a Client,
    bucket_type: String,
    bucket: Option<Bucket>,
}

impl<'a> Target<'a> {
    fn new(context: &'a Context, Source { bucket_type, bucket }: Source) -> Result<Self, ErrorResponse> {
        let bucket = bucket.map(|name| Bucket::typed(bucket_type.clone(), name)).transpose();
        let bucket = bucket.map_err(PropsError::Name)?;
        Ok(Self { client: context.node.client().ok_or_else(starting)?, bucket_type, bucket })
    }

    fn on(&self) -> On<'_> {
        self.bucket.as_ref().map_or(On::Type(self.bucket_type.as_bytes()), On::Bucket)
    }

    /// Returns the change that sets `search_index`, if the client could also make it through Riak's API. There, only an
    /// operator changes the default type.
    fn authorize(
        &self,
        context: &Context,
        admitted: &RequestContext,
        index: &str,
    ) -> Result<PropsChange, ErrorResponse> {
        match &self.bucket {
            Some(_) => admitted.authorize(&[SetBucket], self.on())?,
            None if self.bucket_type.as_bytes() == DEFAULT_TYPE => {
                admitted.authorize(&[Operate], On::Cluster)?
            }
            None => admitted.authorize(&[SetBucketType], self.on())?,
        }
        let change =
            PropsChange::from_json(&json!({ "search_index": index })).map_err(PropsError::Invalid)?;
        context.guard()?.may_attach(admitted.principal(), &change, self.on())?;
        context.node.require_services()?.check_indexable(&change, self.on())?;
        Ok(change)
    }

    /// Returns the index that is attached now.
    fn index(&self) -> Result<Option<String>, PropsError> {
        let props = match &self.bucket {
            Some(bucket) => self.client.bucket_props(bucket),
            None => self.client.props(self.bucket_type.as_bytes()),
        };
        Ok(props.map_err(PropsError::Name)?.search_index().map(str::to_owned))
    }

    async fn apply(&self, change: &PropsChange) -> Result<(), PropsError> {
        match &self.bucket {
            Some(bucket) => self.client.set_bucket_props(bucket, change).await,
            None => self.client.set_type_props(self.bucket_type.as_bytes(), change).await,
        }
    }
}
