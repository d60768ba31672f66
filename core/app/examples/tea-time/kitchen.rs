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
    time_per_cup: Duration,
}

impl Task for Brew {
    const NAME: &'static str = "brews";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>> {
        let orders = node.table::<Order>();
        let order = orders.current(&run.name).await?;
        if order.waiting() == 0 {
            return Ok(Next::Done);
        }

        let kettle = node.lease("kettle").acquire().await?;
        kettle.hold(|_token| node.env().sleep(self.time_per_cup * order.waiting().into())).await?;

        orders.serve_up_to(&run.name, order.ordered()).await?;
        Ok(Next::Done)
    }
}

pub(super) async fn on_order(node: Cluster, change: Change<Order>) -> Result<()> {
    if change.value.is_some_and(|order| order.waiting() > 0) {
        let name = str::from_utf8(&change.key)?;
        let brew = Brew { time_per_cup: Duration::from_secs(1) };
        node.tasks().schedule_after_run(name, &brew, node.env().unix_ms()).await?;
    }
    Ok(())
}
