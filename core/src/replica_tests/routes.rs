//! The driver of a route, with a request whose attempts are scripted.

use super::fixture;
use crate::{
    request::route::{Attempt, Candidates, Rejection, Repetition, RouteRules, Routed, Router},
    testing::{Shape, Sim},
};
use rondel_proto::id::NodeId;
use std::time::Duration;

/// A request whose node leaves the cluster during the first attempt.
struct LeftBehind {
    node: NodeId,
    has_left: bool,
}

impl Routed for LeftBehind {
    type Reply = ();
    type Error = &'static str;

    fn candidates(&mut self) -> Result<Candidates, &'static str> {
        if self.has_left { Err("not a member") } else { Ok(Candidates::from_iter([self.node])) }
    }

    async fn attempt(&mut self, _: Attempt) -> Result<(), (Rejection, &'static str)> {
        self.has_left = true;
        Err((Rejection::Final, "outcome unknown"))
    }

    fn failure(&mut self, last: Option<&'static str>, _: bool) -> &'static str {
        last.unwrap_or("no attempt")
    }
}

#[test]
fn a_final_error_is_not_replaced_by_the_lack_of_further_candidates() {
    let sim = Sim::new(1);
    let cluster = fixture::cluster(&sim, Shape::of(1));
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let shared = node.shared();
        let rules = RouteRules {
            me: shared.me,
            deadline: shared.env.now() + Duration::from_secs(1),
            repetition: Repetition::Never,
            is_exclusive: false,
            start_wait: Duration::ZERO,
            retry_pause: Duration::ZERO,
        };

        let mut request = LeftBehind { node: shared.me, has_left: false };
        let outcome = Router { shared, service: 0, bytes: 0 }.route(rules, &mut request).await;

        assert_eq!(outcome, Err("outcome unknown"));
    });
}
