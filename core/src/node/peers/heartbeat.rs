//! The node's heartbeat: it drives the failure detector, and measures stalls, scheduler lag and load.

use crate::node::Node;
use std::{sync::Arc, time::Duration};

/// The period of a busy node. An idle one beats on the tick that its periodic jobs share.
const BUSY_PERIOD: Duration = Duration::from_millis(50);
/// A node counts as busy for this long after a request, a stall or a late heartbeat.
const BUSY_FOR: Duration = Duration::from_secs(1);
const LATE: Duration = Duration::from_millis(10);

impl Node {
    /// Runs the heartbeat until the node stops.
    pub(crate) async fn run_liveness(self: Arc<Self>) {
        let shared = &self.shared;
        let env = &shared.env;
        let mut due = env.now();
        let mut busy_until = due + BUSY_FOR;
        let mut operations = 0;
        loop {
            let now = env.now();
            let lateness = now.saturating_duration_since(due);
            env.lag().record(lateness);
            shared.overload.tick(now);
            shared.handoff.missed_writes.tick(now);
            let period = env.stalls().tick(now);
            shared.metrics.retries.stalls.absolute(period.stalls());
            self.carry_out(self.health.tick(shared));

            let earlier_operations = std::mem::replace(&mut operations, shared.master.traffic.operations());
            let has_requests = operations != earlier_operations || shared.overload.has_recent_requests();
            if has_requests || lateness >= LATE || period.is_draining() || env.lag().slowdown() > 1 {
                busy_until = now + BUSY_FOR;
            }

            let now = env.now();
            let next_beat = if now < busy_until { now + BUSY_PERIOD } else { env.tick_after(Duration::ZERO) };
            due = self.health.plan_tick(next_beat).max(now);
            let _ = env.timeout_at(due, self.health.due_earlier.notified()).await;
        }
    }
}
