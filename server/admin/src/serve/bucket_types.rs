//! Admin routes for bucket types.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse},
    confirmation::{Confirmation, ConfirmedAnswer},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::api::bucket_types::{BucketType, BucketTypes, TypeChange, TypeName};
use axum::{
    Extension, Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::{
    DYNAMODB_TYPE, On,
    Permission::{Operate, View},
    S3_TYPE,
};
use rondel_kv::{Client, NameError, Props, PropsChange, PropsError};
use rondel_mapreduce::check_new_hooks;
use rondel_server::{
    Guard, Principal,
    cleanup::{DeleteTypeError, delete_type},
    delegation::with_hook_owner,
};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/bucket-types", get(types))
        .route(Operate, "/v1/bucket-types/create", post(create))
        .route(Operate, "/v1/bucket-types/activate", post(activate))
        .route(Operate, "/v1/bucket-types/update", post(update))
        .route(Operate, "/v1/bucket-types/delete", post(delete))
        .with_state(node)
        .layer(Extension(authorizer.clone()))
}

impl From<PropsError> for ErrorResponse {
    fn from(error: PropsError) -> Self {
        let (status, advice) = match &error {
            PropsError::Change(change) => return change.clone().into(),
            PropsError::Name(NameError::UnknownType(_)) => {
                (StatusCode::NOT_FOUND, "`rondel bucket-type list` shows all types; `create` makes one")
            }
            PropsError::Name(_) | PropsError::Reserved(_) => (StatusCode::BAD_REQUEST, "choose another name"),
            PropsError::Invalid(_) => {
                (StatusCode::BAD_REQUEST, "correct these properties; nothing has changed")
            }
            PropsError::Active(_) | PropsError::Inactive(_) => {
                (StatusCode::CONFLICT, "`rondel bucket-type list` shows which types are active")
            }
        };
        Self { status, message: error.to_string(), advice }
    }
}

impl From<DeleteTypeError> for ErrorResponse {
    fn from(error: DeleteTypeError) -> Self {
        let (status, advice) = match error {
            DeleteTypeError::Props(error) => return error.into(),
            DeleteTypeError::NotEmpty(_) => {
                (StatusCode::CONFLICT, "`rondel kv erase` deletes the keys of a bucket")
            }
            DeleteTypeError::Default => (StatusCode::BAD_REQUEST, "name another type"),
            DeleteTypeError::HasFeed(_) => (StatusCode::CONFLICT, "delete the feed first"),
            DeleteTypeError::Linked => (
                StatusCode::CONFLICT,
                "pause the link, delete the type in both clusters, and resume the link",
            ),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "`rondel doctor` shows what is wrong"),
        };
        Self { status, message: error.to_string(), advice }
    }
}

pub(super) fn client(node: &NodeAdmin) -> Result<&Client, ErrorResponse> {
    node.client().ok_or_else(|| ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the node is starting".into(),
        advice: "wait, or ask another node",
    })
}

async fn types(State(node): State<Arc<NodeAdmin>>) -> Answer<BucketTypes> {
    let client = client(&node)?;
    let told = |kind: rondel_kv::BucketType| BucketType {
        name: String::from_utf8_lossy(&kind.name).into_owned(),
        active: kind.active,
        deleting: client.buckets().is_closed(&kind.name),
        props: kind.props.to_json(),
    };
    Ok(Json(BucketTypes { bucket_types: client.types().into_iter().map(told).collect() }))
}

async fn create(
    State(node): State<Arc<NodeAdmin>>,
    Extension(authorizer): Extension<Authorizer>,
    Extension(who): Extension<Principal>,
    wanted: Result<Json<TypeChange>, JsonRejection>,
) -> Answer<Value> {
    let (client, Json(TypeChange { name, props })) = (client(&node)?, wanted?);
    refuse_closed(client, &name)?;
    let reserved_for = match name.as_bytes() {
        S3_TYPE => node.s3().map(|_| "S3 buckets"),
        DYNAMODB_TYPE => node.tables().map(|_| "tables"),
        _ => None,
    };
    if let Some(resources) = reserved_for {
        return Err(ErrorResponse {
            status: StatusCode::BAD_REQUEST,
            message: format!("the name `{name}` is reserved: grants and quotas use it for {resources}"),
            advice: "choose another name",
        });
    }
    let change = meant(props)?;
    authorizer.may_set_hooks(&who, &name, &change)?;
    authorizer.may_attach(node.require_services()?, &who, &name, &change)?;
    check_new_hooks(client, &Props::default(), &change).await?;

    let access = authorizer.guard().and_then(Guard::access);
    let change = with_hook_owner(&change, &who, On::Type(name.as_bytes()), client.buckets(), access);
    client.create_type(name.as_bytes(), &change).await?;
    Ok(Json(json!({})))
}

async fn activate(
    State(node): State<Arc<NodeAdmin>>,
    wanted: Result<Json<TypeName>, JsonRejection>,
) -> Answer<Value> {
    let (client, Json(TypeName { name })) = (client(&node)?, wanted?);
    client.activate_type(name.as_bytes()).await?;
    Ok(Json(json!({})))
}

async fn update(
    State(node): State<Arc<NodeAdmin>>,
    Extension(authorizer): Extension<Authorizer>,
    Extension(who): Extension<Principal>,
    wanted: Result<Json<TypeChange>, JsonRejection>,
) -> ConfirmedAnswer<Value> {
    let (client, Json(TypeChange { name, props })) = (client(&node)?, wanted?);
    refuse_closed(client, &name)?;
    let confirmation = Confirmation::new(!props.is_empty());
    let change = meant(props)?;
    authorizer.may_set_hooks(&who, &name, &change)?;
    authorizer.may_attach(node.require_services()?, &who, &name, &change)?;
    let current = client.props(name.as_bytes()).unwrap_or_default();
    check_new_hooks(client, &current, &change).await?;

    let access = authorizer.guard().and_then(Guard::access);
    let change = with_hook_owner(&change, &who, On::Type(name.as_bytes()), client.buckets(), access);
    client.set_type_props(name.as_bytes(), &change).await?;
    Ok(confirmation.of(json!({})))
}

async fn delete(
    State(node): State<Arc<NodeAdmin>>,
    wanted: Result<Json<TypeName>, JsonRejection>,
) -> Answer<Value> {
    let Json(TypeName { name }) = wanted?;
    delete_type(&node.require_services()?.registry, name.as_bytes()).await?;
    Ok(Json(json!({})))
}

fn refuse_closed(client: &Client, name: &str) -> Result<(), ErrorResponse> {
    if !client.buckets().is_closed(name.as_bytes()) {
        return Ok(());
    }
    Err(ErrorResponse {
        status: StatusCode::CONFLICT,
        message: format!("the bucket type `{name}` is being deleted"),
        advice: "choose another name, wait until its tombstones are collected, or keep it with `rondel bucket-type activate`",
    })
}

fn meant(props: serde_json::Map<String, Value>) -> Result<PropsChange, PropsError> {
    PropsChange::from_json(&Value::Object(props)).map_err(PropsError::Invalid)
}
