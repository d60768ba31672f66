//! A tea shop that books seats and takes orders over HTTP, and brews each order although nodes fail.

mod api;
mod backlog;
mod board;
mod kitchen;
mod orders;
mod seats;
#[cfg(test)]
mod tests;

use orders::Order;
use rondel_app::{Flag, prelude::*};
use rondel_core::node::Builder;
use std::net::SocketAddr;

/// Adds everything that a node runs, in production and in tests.
fn shop(node: Builder, workers: usize) -> Builder {
    node.entity::<seats::Seat>()
        .table::<Order>(Durable)
        .register::<board::Board>()
        .leases()
        .task_with_workers::<kitchen::Brew>(workers)
        .on_change::<Order>("kitchen", kitchen::on_order)
        .singleton("board", board::keep_current)
        .background("stages", async |node| _ = node.table::<Order>().stage::<backlog::WaitingCups>())
}

fn main() -> ExitCode {
    let api = Flag::new("api", SocketAddr::from(([127, 0, 0, 1], 8000)), "Address of the shop's API");
    let workers = Flag::new("workers", 4, "Orders that this node handles at once");

    app()
        .args(&[])
        .flag(&api)
        .flag(&workers)
        .with(move |node| shop(node, workers.get()))
        .run(async |node| node.serve_http(api.get(), api::routes(&node)).await)
}
