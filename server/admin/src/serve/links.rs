//! Admin routes for cross-cluster replication. Creating a link is for administrators only, since it can replicate all
//! data.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, running},
    confirmation::{Confirmation, ConfirmedAnswer},
    methods::{get, post},
    node::NodeAdmin,
};
use crate::{
    api::cluster::Token,
    api::links::{Accept, Direction, Limit, Link, LinkName, Links, Offer, Removed, State as How},
};
use axum::{
    Json, Router,
    extract::{State, rejection::JsonRejection},
    http::StatusCode,
};
use rondel_access::Permission::{Administer, View};
use rondel_core::node::{ChangeError, LinkChange, LinkError, LinkOffer, LinkStatus, LinkWay};
use rondel_server::links::{consistent_types, has_type, of_part_name, part_name};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns the routes.
pub(crate) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/links", get(links))
        .route(Administer, "/v1/links/offer", post(offer))
        .route(Administer, "/v1/links/accept", post(accept))
        .route(Administer, "/v1/links/remove", post(remove))
        .route(Administer, "/v1/links/pause", post(pause))
        .route(Administer, "/v1/links/resume", post(resume))
        .route(Administer, "/v1/links/limit", post(limit))
        .with_state(node)
}

impl From<LinkError> for ErrorResponse {
    fn from(error: LinkError) -> Self {
        let (status, advice) = match error {
            LinkError::Change(ChangeError::Refused(_)) => {
                (StatusCode::CONFLICT, "no link was made or changed")
            }
            LinkError::Change(change) => return change.into(),
            LinkError::Part(_) => {
                (StatusCode::BAD_REQUEST, "name a bucket type, or a type and a bucket as TYPE/BUCKET")
            }
            LinkError::Parts => {
                (StatusCode::BAD_REQUEST, "give the buckets a type of their own, and name that")
            }
            LinkError::Before => (
                StatusCode::CONFLICT,
                "empty one of the two clusters before linking them, or add `--again` to accept that risk",
            ),
            LinkError::Name(_) => (StatusCode::BAD_REQUEST, "choose another name"),
            LinkError::Token(_) => {
                (StatusCode::BAD_REQUEST, "copy the whole token that `rondel link offer` has printed")
            }
            LinkError::Taken(_) => {
                (StatusCode::CONFLICT, "`rondel link` shows all links; `rondel link remove` removes one")
            }
            LinkError::Unknown(_) => (StatusCode::NOT_FOUND, "`rondel link` shows all links"),
            LinkError::Member(_) => {
                (StatusCode::CONFLICT, "start it, upgrade it, or decommission it; then try again")
            }
            LinkError::Oneself => (StatusCode::CONFLICT, "accept the offer in the other cluster"),
            LinkError::Refused(_) => {
                (StatusCode::CONFLICT, "make a new offer there with `rondel link offer`")
            }
            LinkError::NoAnswer { .. } => (
                StatusCode::SERVICE_UNAVAILABLE,
                "check that the nodes reach each other at the addresses for bulk transfers (listen.bulk), over \
                 UDP; if the other cluster shows the link already, remove it there and offer it again",
            ),
        };
        Self { status, message: error.to_string(), advice }
    }
}

fn told(status: LinkStatus) -> Link {
    let LinkStatus { name, cluster, way, is_paused, bytes_per_s, only, lag, .. } = status;
    let LinkStatus { rows, bytes, kept_deletes, is_copying, errors, remarks, silent, .. } = status;
    let state = match lag {
        _ if cluster.is_none() => How::Offered,
        _ if is_paused => How::Paused,
        _ if is_copying => How::Copying,
        _ if !errors.is_empty() => How::HeldUp,
        _ if way == LinkWay::Gives => How::Giving,
        Some(_) => How::Equal,
        None => How::Comparing,
    };
    let lag_ms = lag.map(|lag| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX));
    let direction = match way {
        LinkWay::BothWays => Direction::BothWays,
        LinkWay::Gives => Direction::Gives,
        LinkWay::Takes => Direction::Takes,
    };
    Link {
        name,
        cluster,
        direction,
        only,
        state,
        lag_ms,
        limit_bytes_per_s: bytes_per_s,
        copied_rows: rows,
        copied_bytes: bytes,
        kept_deletes,
        errors,
        remarks,
        silent,
    }
}

async fn links(State(node): State<Arc<NodeAdmin>>) -> Answer<Links> {
    let cluster = running(&node)?;
    let links = cluster.operator().links().await.into_iter().map(told).collect();
    Ok(Json(Links { links, not_carried: consistent_types(cluster) }))
}

async fn offer(
    State(node): State<Arc<NodeAdmin>>,
    offer: Result<Json<Offer>, JsonRejection>,
) -> Answer<Token> {
    let Json(Offer { name, direction, only }) = offer?;
    let way = match direction {
        Direction::BothWays => LinkWay::BothWays,
        Direction::Gives => LinkWay::Gives,
        Direction::Takes => LinkWay::Takes,
    };
    let cluster = running(&node)?;
    if way != LinkWay::Takes
        && let Some(part) = only.iter().find(|part| !has_type(cluster, part))
    {
        return Err(ErrorResponse {
            status: StatusCode::BAD_REQUEST,
            message: format!("there is no bucket type of `{part}`"),
            advice: "`rondel bucket-type list` shows all types",
        });
    }
    let consistent = consistent_types(cluster);
    let mut types = only.iter().filter_map(|part| Some(part_name(&of_part_name(part)?.0, None)));
    if let Some(kind) = types.find(|kind| consistent.contains(kind)) {
        return Err(ErrorResponse {
            status: StatusCode::BAD_REQUEST,
            message: format!(
                "the bucket type `{kind}` is strongly consistent, and no link carries such a type"
            ),
            advice: "leave it out; `rondel backup` copies its keys to another cluster",
        });
    }
    Ok(Json(Token { token: cluster.operator().offer_link_of(&name, &LinkOffer { way, only }).await? }))
}

async fn accept(
    State(node): State<Arc<NodeAdmin>>,
    offer: Result<Json<Accept>, JsonRejection>,
) -> Answer<Value> {
    let Json(Accept { name, token, again }) = offer?;
    match again {
        true => running(&node)?.operator().accept_link_again(&name, &token).await?,
        false => running(&node)?.operator().accept_link(&name, &token).await?,
    }
    Ok(Json(json!({})))
}

async fn remove(
    State(node): State<Arc<NodeAdmin>>,
    link: Result<Json<LinkName>, JsonRejection>,
) -> ConfirmedAnswer<Removed> {
    let Json(LinkName { name }) = link?;
    let told = running(&node)?.operator().remove_link(&name).await?;

    let caveat = (!told).then(|| "the other cluster has not answered: remove the link there too".to_owned());
    Ok(Confirmation::new(true).with_caveats(caveat).of(Removed { told }))
}

async fn change(node: &NodeAdmin, name: &str, change: LinkChange) -> Answer<Value> {
    running(node)?.operator().change_link(name, change).await?;
    Ok(Json(json!({})))
}

async fn pause(
    State(node): State<Arc<NodeAdmin>>,
    link: Result<Json<LinkName>, JsonRejection>,
) -> Answer<Value> {
    change(&node, &link?.name, LinkChange::Pause).await
}

async fn resume(
    State(node): State<Arc<NodeAdmin>>,
    link: Result<Json<LinkName>, JsonRejection>,
) -> Answer<Value> {
    change(&node, &link?.name, LinkChange::Resume).await
}

async fn limit(
    State(node): State<Arc<NodeAdmin>>,
    limit: Result<Json<Limit>, JsonRejection>,
) -> Answer<Value> {
    let Json(Limit { name, bytes_per_s }) = limit?;
    change(&node, &name, LinkChange::Limit(bytes_per_s)).await
}
