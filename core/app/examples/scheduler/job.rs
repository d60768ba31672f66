//! A job that runs once, or periodically.

use rondel_app::prelude::*;
use rondel_core::task::{Next, Run, Task};

#[wire]
pub(super) struct Job {
    /// The period, or 0 for a job that runs once.
    pub(super) every_ms: u64,
    pub(super) runs: u64,
}

impl Task for Job {
    const NAME: &'static str = "jobs";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>> {
        println!("start {} {}", run.name, run.due_ms);
        if self.every_ms == 0 {
            return Ok(Next::Done);
        }

        // One run makes up for all periods of an outage.
        let now_ms = node.env().unix_ms().max(run.due_ms);
        let next_ms = (now_ms + 1).next_multiple_of(self.every_ms);
        Ok(Next::At(next_ms, Job { runs: self.runs + 1, ..self }))
    }
}
