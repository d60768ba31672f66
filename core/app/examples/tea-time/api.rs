//! The shop's HTTP API. Any node serves any request.

use super::{
    board::{self, Board},
    orders::{Order, OrderCalls as _},
    seats::{Seat, SeatCalls as _},
};
use rondel_app::{
    axum::{
        Json, Router,
        extract::{Path, State},
        http::StatusCode,
        routing::get,
    },
    prelude::*,
};

type Response<T> = Result<T, (StatusCode, String)>;

pub(super) fn routes(node: &Cluster) -> Router {
    Router::new()
        .route("/seats/{id}", get(guest).put(book))
        .route("/orders/{id}", get(waiting).put(place))
        .route("/board", get(backlog))
        .with_state(node.clone())
}

async fn book(node: State<Cluster>, Path(id): Path<String>, guest: String) -> Response<Json<bool>> {
    node.entities::<Seat>().book(id, guest).await.map(Json).map_err(unavailable)
}

async fn guest(node: State<Cluster>, Path(id): Path<String>) -> Response<Json<Option<String>>> {
    node.entities::<Seat>().guest(id).await.map(Json).map_err(unavailable)
}

async fn place(node: State<Cluster>, Path(id): Path<String>, Json(cups): Json<u8>) -> Response<()> {
    node.table::<Order>().place(id, cups).await.map_err(failed)
}

async fn waiting(node: State<Cluster>, Path(id): Path<String>) -> Response<Json<u8>> {
    node.table::<Order>().waiting(id).await.map(Json).map_err(failed)
}

async fn backlog(node: State<Cluster>) -> Response<Json<u64>> {
    let found = node.registers::<Board>().get(board::KEY).await;
    let found = found.map_err(|error| failed(error.into_request_error()))?;
    Ok(Json(found.map_or(0, |board| board.value.cups)))
}

fn unavailable(error: EntityError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn failed(error: RequestError) -> (StatusCode, String) {
    let status = match error {
        RequestError::Refused(_) | RequestError::KeyTooLong { .. } => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, error.to_string())
}
