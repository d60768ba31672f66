//! An order reserves stock, must be paid in time, and is shipped or refunded.
//!
//! ```text
//! orders --data a 127.0.0.1:8000
//! curl -X PUT --json 50 127.0.0.1:8000/stock/tea 127.0.0.1:8000/accounts/ada
//! curl -X PUT --json '{"customer":"ada","address":"home","items":{"tea":2},"pay_within_ms":60000}' 127.0.0.1:8000/orders/1
//! curl -X POST 127.0.0.1:8000/orders/1/payment
//! ```

mod shop;
#[cfg(test)]
mod tests;

use bytes::Buf as _;
use rondel_app::axum::{Json, Router, extract, extract::Path, http::StatusCode, routing};
use rondel_app::prelude::*;
use rondel_core::{node::Builder, request::IndexRange};
use shop::{Balance, BalanceCalls as _, Cart, Order, OrderCalls as _, State};

type Node = extract::State<Cluster>;
type Response<T = ()> = Result<Json<T>, (StatusCode, String)>;

fn add_shop(node: Builder) -> Builder {
    node.entity::<Order>().entity::<Balance>().leases()
}

fn main() -> ExitCode {
    let routes = Router::new()
        .route("/{kind}/{name}", routing::put(set_balance))
        .route("/orders/{id}", routing::get(show).put(place))
        .route("/orders/{id}/payment", routing::post(pay))
        .route("/figures/open-orders", routing::get(open_orders))
        .route("/figures/most-sold", routing::get(most_sold));
    let program = app().args(&["ADDRESS"]).with(add_shop);
    program.run(async |node| node.serve_http(&node.args()[0], routes.with_state((*node).clone())).await)
}

async fn set_balance(node: Node, Path((kind, name)): Path<(String, String)>, amount: Json<u64>) -> Response {
    if kind != "stock" && kind != "accounts" {
        return Err((StatusCode::NOT_FOUND, "set `stock` or `accounts`".into()));
    }
    node.entities::<Balance>().set(format!("{kind}/{name}"), *amount).await.map(Json).map_err(unavailable)
}

async fn place(node: Node, Path(id): Path<String>, Json(cart): Json<Cart>) -> Response {
    // Beyond the limits of keys and outboxes, a later step would fail with stock in hand.
    if cart.items.len() > 99 || cart.items.keys().chain([&cart.address]).any(|name| name.len() > 500) {
        return Err((StatusCode::BAD_REQUEST, "too many items, or too long a name".into()));
    }
    node.entities::<Order>().place(&id, cart).await.map_err(unavailable)?;
    match *outcome(&node, &id).await? {
        State::Absent => Err((StatusCode::CONFLICT, "out of stock".into())),
        _ => Ok(Json(())),
    }
}

async fn pay(node: Node, Path(id): Path<String>) -> Response<State> {
    node.entities::<Order>().pay(&id).await.map_err(unavailable)?;
    outcome(&node, &id).await
}

async fn outcome(node: &Cluster, id: &str) -> Response<State> {
    let mut states = node.entities::<Order>().settled(id).watch();
    loop {
        if let Some(state) = states.next().await.ok_or_else(|| unavailable("cannot watch the order"))? {
            return Ok(Json(state));
        }
    }
}

async fn show(node: Node, Path(id): Path<String>) -> Response<Option<Order>> {
    node.entities::<Order>().states().get(&id).await.map(Json).map_err(unavailable)
}

/// Counts up to one page of open orders.
async fn open_orders(node: Node) -> Response<usize> {
    let page = node.entities::<Order>().states().range(&IndexRange::new("open")).await;
    Ok(Json(page.map_err(unavailable)?.entries.len()))
}

async fn most_sold(node: Node) -> Response<Option<u64>> {
    let page = node.entities::<Balance>().states().range(&IndexRange::new("sold").reverse().limit(1)).await;
    Ok(Json(page.map_err(unavailable)?.entries.pop().map(|mut best| best.term.get_u64())))
}

fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
