//! Brews each order, in the shop's only kettle.

use super::orders::{Order, OrderCalls as _};
use rondel_app::prelude::*;
use rondel_core::{
    feed::Change,
    task::{Next, Run, Task},
};
use std::time::Duration;

/// Brews the order that has the task's name.
#[wire]
pub(super) struct Brew {
    seconds: u64,
}

impl Task for Brew {
    const NAME: &'static str = "brews";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>> {
        let orders = node.table::<Order>();
        if orders.waiting(&run.name).await? == 0 {
            return Ok(Next::Done);
        }

        let kettle = node.lease("kettle").acquire().await?;
        kettle.hold(|_token| node.env().sleep(Duration::from_secs(self.seconds))).await?;

        orders.serve(&run.name).await?;
        Ok(Next::Done)
    }
}

pub(super) async fn on_order(node: Cluster, change: Change<Order>) -> Result<()> {
    let cups = change.value.map_or(0, |order| order.waiting());
    if cups > 0 {
        let name = str::from_utf8(&change.key)?;
        node.tasks().schedule_if_absent(name, &Brew { seconds: cups.into() }, node.env().unix_ms()).await?;
    }
    Ok(())
}
