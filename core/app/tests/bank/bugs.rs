//! Handlers that block their thread or end their process.

use rondel_app::{metrics::counter, prelude::*};
use rondel_core::{feed::Change, node::Builder, task::*};
use std::sync::Barrier;

/// The number of tasks that block until all of them have begun. It exceeds the threads of a usual runtime.
const BLOCKERS: usize = 16;

#[wire]
struct Blocker {}

impl Task for Blocker {
    const NAME: &'static str = "blockers";

    async fn run(self, node: &Cluster, _: &Run) -> Result<Next<Self>> {
        node.context::<Barrier>().wait();
        counter!("bank_blockers_total").increment(1);
        Ok(Next::Done)
    }
}

#[wire]
#[derive(Default, Mergeable)]
struct Bottomless {
    depth: Greatest<u64>,
}

#[table("bottomless")]
impl Bottomless {
    #[update(1)]
    fn descend(&mut self, depth: u64) -> bool {
        depth < u64::MAX && std::hint::black_box(self.descend(depth + 1)) && self.depth.put(depth)
    }
}

pub(super) async fn overflow_stack(node: &Cluster) -> Result<bool> {
    Ok(node.table::<Bottomless>().descend("pit", 0).await?)
}

pub(super) fn add(node: Builder) -> Builder {
    // The last party to the barrier is `release`.
    node.context(Barrier::new(BLOCKERS + 1))
        .table::<Bottomless>(Durable)
        .task::<Blocker>()
        .on_change::<super::Visits>("audit", audit)
}

pub(super) async fn block(node: &Cluster) -> Result<()> {
    for number in 0..BLOCKERS {
        node.tasks().schedule(&number.to_string(), &Blocker {}, 0).await?;
    }
    Ok(())
}

pub(super) fn release(node: &Cluster) {
    node.context::<Barrier>().wait();
}

async fn audit(_: Cluster, change: Change<super::Visits>) -> Result<()> {
    if change.key == "poison" {
        std::process::exit(1);
    }
    counter!("bank_audits_total").increment(1);
    Ok(())
}
