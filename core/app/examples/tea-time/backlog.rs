//! Adds up the waiting cups on the nodes that hold the orders.

use super::orders::Order;
use futures_util::TryStreamExt as _;
use rondel_app::prelude::*;
use rondel_core::{
    pipe::{Loaded, Stage},
    proto::Msg,
    request::IndexQuery,
    table::Keyed,
};

#[message(id = 1, reply = u64)]
pub(super) struct WaitingCups {}

impl Stage<Keyed<Order>> for WaitingCups {
    fn run(_: &Msg<Self>, input: &Loaded<Order>) -> Result<u64, Refusal> {
        let order = input.item.as_ref().map(Msg::to_owned).unwrap_or_default();
        Ok(order.waiting().into())
    }
}

pub(super) async fn count(orders: &Table<Order>) -> Result<u64, RequestError> {
    let keys = orders.query_inputs(IndexQuery { field: "waiting".into(), ..IndexQuery::default() });
    let pages = orders.stage::<WaitingCups>().pipe(keys, &WaitingCups {});
    pages.try_fold(0, async |sum, page| Ok(sum + page.iter().sum::<u64>())).await
}
