//! The board that shows the backlog. One node at a time keeps it current.

use super::backlog;
use rondel_app::prelude::*;
use rondel_core::register::Register;
use std::time::Duration;

pub(super) const KEY: &str = "shop";
const REFRESH_EVERY: Duration = Duration::from_secs(2);

#[wire]
pub(super) struct Board {
    pub(super) cups: u64,
    /// The fencing token of the singleton that wrote this value.
    writer: u64,
}

impl Register for Board {
    const NAME: &'static str = "boards";
}

pub(super) async fn keep_current(node: Cluster, token: u64) -> Result<()> {
    let boards = node.registers::<Board>();
    loop {
        let board = Board { cups: backlog::count(&node.table()).await?, writer: token };
        match boards.get(KEY).await? {
            Some(found) if found.value.writer > token => return Err("a successor has taken over".into()),
            Some(found) => boards.replace(KEY, found.token, &board).await?,
            None => boards.create(KEY, &board).await?,
        };

        node.env().sleep(REFRESH_EVERY).await;
    }
}
