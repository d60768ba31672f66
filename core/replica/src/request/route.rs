//! The driver of a [`Route`]: sends the attempts of a request that one node must run.
//!
//! Updates of rows, operations on registers, commands of vnodes and calls of entities each implement [`Routed`].

pub use crate::routing::{Attempt, Rejection, Repetition, RouteRules};

use crate::{
    dispatch::{Reach, Shared},
    env::Priority,
    limits::DEADLINE_MAX,
    overload::{prompt_answer_time, weight_of},
    reply::{Failure, FailureCode},
    routing::{AttemptWatch, Contact, Route, RouteStep, RoutingNode},
};
use rondel_proto::id::NodeId;
use smallvec::SmallVec;
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

pub type Candidates = SmallVec<NodeId, 4>;

/// A request that one of several nodes runs.
pub trait Routed: Send {
    type Reply: Send;
    type Error: Send;

    /// Returns the nodes that are up and may run the request, best first.
    fn candidates(&mut self) -> Result<Candidates, Self::Error>;

    /// Sends the request to a node, or runs it here. It must end by the request's deadline.
    fn attempt(
        &mut self,
        attempt: Attempt,
    ) -> impl Future<Output = Result<Self::Reply, (Rejection, Self::Error)>> + Send;

    /// Returns how long an attempt may take before another node gets a repeatable request.
    fn patience(&self, _node: NodeId) -> Duration {
        DEADLINE_MAX
    }

    /// Fails if waiting for the candidates is futile.
    fn check_may_wait(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns the error of a route that has ended. `last` is that of the last attempt that has one.
    fn failure(&mut self, last: Option<Self::Error>, may_have_run: bool) -> Self::Error;
}

/// This node, as the route of one request sees it.
pub struct Router<'a> {
    pub shared: &'a Arc<Shared>,
    pub service: usize,
    /// The size of the request, which determines the cost of a hedge.
    pub bytes: usize,
}

impl Router<'_> {
    /// Sends attempts until one succeeds, or the rules allow no further one.
    pub async fn route<R: Routed>(
        mut self,
        rules: RouteRules,
        request: &mut R,
    ) -> Result<R::Reply, R::Error> {
        let shared = self.shared;
        let mut route = Route::new(rules);
        let mut last = None;
        loop {
            // An error in finding further candidates must not replace that of the last attempt.
            if route.has_failed() {
                return Err(request.failure(last, route.may_have_run()));
            }

            let candidates = match request.candidates() {
                Ok(candidates) => candidates,
                Err(error) => return Err(request.failure(Some(error), route.may_have_run())),
            };

            // Created first, so that it can't miss the end of a probe that the route sends.
            let probe_ended = shared.peers.contacts.probe_ended.notified();
            let attempt = match route.next(&candidates, &mut self) {
                RouteStep::Send(attempt) => attempt,
                RouteStep::Wait(until) => {
                    let _ = shared.env.timeout_at(until, probe_ended).await;
                    continue;
                }
                RouteStep::Retry => match request.check_may_wait() {
                    Ok(()) => continue,
                    Err(error) => return Err(request.failure(Some(error), route.may_have_run())),
                },
                RouteStep::Fail => return Err(request.failure(last, route.may_have_run())),
            };

            let is_remote = attempt.node != shared.me;
            let patience = request.patience(attempt.node);
            let mut running = pin!(request.attempt(attempt));
            let outcome = loop {
                let watch = if is_remote {
                    route.watch(&candidates, patience, &mut self)
                } else {
                    AttemptWatch::ToTheEnd
                };
                match watch {
                    AttemptWatch::ToTheEnd => break Some(running.await),
                    AttemptWatch::Leave => break None,
                    AttemptWatch::Until(at) => {
                        if let Ok(outcome) = shared.env.timeout_at(at, &mut running).await {
                            break Some(outcome);
                        }
                    }
                }
            };

            let rejection = match outcome {
                Some(Ok(reply)) => {
                    self.refund_prompt_hedge(&route);
                    return Ok(reply);
                }
                Some(Err((rejection, error))) => {
                    last = Some(error);
                    rejection
                }
                None => Rejection::Unknown,
            };
            route.rejected(rejection, &mut self);
        }
    }

    /// A prompt answer to a hedge shows that only the earlier node was slow.
    fn refund_prompt_hedge(&self, route: &Route) {
        if route.hedged_at().is_some_and(|at| self.now() < at + prompt_answer_time(self.bytes)) {
            self.shared.overload.write_hedges.refund(weight_of(self.bytes));
        }
    }

    fn reach(&self) -> Reach {
        self.shared.reach(self.shared.master.services[self.service].code)
    }
}

impl RoutingNode for Router<'_> {
    fn now(&self) -> Instant {
        self.shared.env.now()
    }

    fn slowdown(&self) -> u32 {
        self.shared.env.lag().slowdown()
    }

    fn is_up(&self, peer: NodeId) -> bool {
        self.reach().up(peer)
    }

    fn would_refuse(&self) -> bool {
        self.shared.refuses_durable_writes()
    }

    fn contact(&self, peer: NodeId) -> Contact {
        self.shared.peers.contacts.with(peer)
    }

    fn probe(&mut self, peer: NodeId) {
        self.shared.probe(peer, self.service);
    }

    fn pay_for_hedge(&mut self) -> bool {
        self.shared.affords(&self.shared.overload.write_hedges, weight_of(self.bytes), Priority::High)
    }
}

/// Returns what the failure of a forwarded request means for its route, whatever the kind of request.
pub(super) fn rejection_of(shared: &Shared, node: NodeId, failure: &Failure) -> Rejection {
    if shared.learn_stall(node, failure) {
        return Rejection::Stalled;
    }

    match failure.code {
        FailureCode::Disconnected => Rejection::Disconnected,
        code if code.leaves_unknown() => Rejection::Unknown,
        FailureCode::Unreachable => Rejection::Unsent,
        FailureCode::NotReady => Rejection::Starting,
        FailureCode::Overloaded => Rejection::Busy,
        FailureCode::Refused | FailureCode::Expired => Rejection::Final,
        _ => Rejection::Declined,
    }
}
