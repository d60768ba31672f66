//! Publishes the counts that the node's budgets and transports keep.

use crate::{env::RetryBudget, node::Node, transport::Transport};

impl Node {
    pub(super) fn publish_overload_metrics(&self) {
        let metrics = &self.shared.metrics.overload;
        let transports = [&self.shared.transport, &self.shared.bulk];
        metrics.slowdown.set(self.shared.env.lag().slowdown());
        metrics.handshakes.absolute(transports.map(Transport::handshakes).iter().sum());

        let overload = &self.shared.overload;
        let budgets =
            [&overload.write_hedges, &overload.read_hedges, &overload.read_repairs, &overload.hint_discovery];
        let denials =
            budgets.map(RetryBudget::denials).into_iter().chain(transports.map(Transport::denied_detours));
        metrics.denied_attempts.absolute(denials.sum::<u64>() + self.health.denied_probes());
    }
}
