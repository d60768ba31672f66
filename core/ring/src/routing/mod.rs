//! The routing of a request that one node must run: an update of a row, an operation on a register, or a vnode's command.
//!
//! A [`Route`] decides which candidate gets the request, how long to wait for it, and whether another may get it afterwards.
//! It is pure: its driver sends the attempts, and reports how each has ended. It keeps these invariants:
//!
//! * A request that can't be repeated goes to no further node once one may have run it.
//! * Such a request goes only to a node that has just answered, unless its caller can recover from an unknown outcome. An
//!   increment that is sent to a node which died a second ago could never be resolved. So sparse writes wait for a probe, and
//!   frequent ones pay nothing.
//! * Slowness causes a further attempt only if the hedge budget pays for it.
//!
//! A request passes over a silent candidate, and waits for it only if no other is left. An exclusive request stays with it.
//!
//! Of all updates of rows, only one that is stamped with its arrival leaves a node that falls silent. A node does not notice
//! a short pause of its own, and would run its attempt after the client's next call: an addition to a set could undo its own
//! removal. The stamp shows the delay, and makes the node ask whether the sender still waits.

mod contact;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

pub use contact::Contact;

use rondel_proto::id::NodeId;
use smallvec::SmallVec;
use std::time::{Duration, Instant};

/// How often a waiting request looks at its candidates again.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long an exclusive request asks an overloaded node again. A flush ends most backlogs in this time.
const BUSY_MAX: Duration = Duration::from_millis(500);
/// How often a request is sent again to a node that keeps stalling, before the next candidate gets it.
const STALL_RESENDS_MAX: u8 = 2;

/// What a route knows of its node, and may ask of it.
pub trait RoutingNode {
    fn now(&self) -> Instant;

    /// Returns the factor by which the node stretches its timeouts for lack of CPU time.
    fn slowdown(&self) -> u32;

    /// Whether the failure detector considers a peer up.
    fn is_up(&self, peer: NodeId) -> bool;

    /// Whether the node itself would only refuse the request.
    fn would_refuse(&self) -> bool;

    fn contact(&self, peer: NodeId) -> Contact;

    /// Probes a peer, unless a probe is in flight.
    fn probe(&mut self, peer: NodeId);

    /// Takes the cost of a further attempt from the hedge budget. Returns false if the budget is used up.
    fn pay_for_hedge(&mut self) -> bool;
}

/// What may follow an attempt that a node may have run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repetition {
    /// Nothing.
    Never,
    /// A question for the outcome, to the same node.
    AskOutcome,
    /// Whatever the caller's own protocol does about an unknown outcome. The route ends as soon as the node is silent.
    ByCaller,
    /// An attempt on another node, once the first is lost or the request's patience has ended.
    AfterPatience,
    /// The same, and as soon as the first is silent. A node that was only paused still runs its attempt afterwards.
    AfterSilence,
}

/// The properties of a request that its route depends on.
#[derive(Debug, Clone, Copy)]
pub struct RouteRules {
    pub me: NodeId,
    pub deadline: Instant,
    pub repetition: Repetition,
    /// A later candidate would not see the latest writes of an earlier one, so silence and overload are no reason to use it.
    pub is_exclusive: bool,
    /// How long the request waits for candidates that are starting or have just been lost.
    pub start_wait: Duration,
    /// The pause before all candidates are asked again.
    pub retry_pause: Duration,
}

/// One sending of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    pub node: NodeId,
    /// The node must only say how an earlier attempt has ended.
    pub asks_outcome: bool,
    /// The previous attempt went to another node, which may have run it.
    pub follows_loss: bool,
    /// Some earlier attempt may have run.
    pub may_have_run: bool,
}

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteStep {
    Send(Attempt),
    /// Waits until this time, or until a probe ends.
    Wait(Instant),
    /// No candidate is left for now. The driver may give up, or else asks for the next step.
    Retry,
    Fail,
}

/// What the driver does about an attempt on a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptWatch {
    /// Waits for its end.
    ToTheEnd,
    /// Waits until this time, and asks again.
    Until(Instant),
    /// Drops it, and reports [`Rejection::Unknown`].
    Leave,
}

/// How an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// No other attempt would end differently.
    Final,
    /// The node has run nothing.
    Declined,
    /// The node has run nothing, and may soon be able to.
    Starting,
    /// The node has run nothing, because it is overloaded.
    Busy,
    /// The node has run nothing, because it has stalled. It runs the request if the sender shows that it still waits.
    Stalled,
    /// The node has run nothing, and the owners have changed.
    Moved,
    /// The request has not left, because there is no connection to the node.
    Unsent,
    /// The connection was lost. The node may have run the request, and may know the outcome.
    Disconnected,
    /// The node may have run the request.
    Unknown,
}

/// The state of one request's routing.
#[derive(Debug)]
pub struct Route {
    rules: RouteRules,
    phase: Phase,
    /// The candidates that are out for this round.
    tried: SmallVec<NodeId, 2>,
    probes: Vec<AwaitedProbe>,
    /// One of `tried` may take the request in a later round.
    may_recover: bool,
    may_have_run: bool,
    follows_loss: bool,
    stall_resends: u8,
    /// When the first round ended, or the first node was busy.
    waits_since: Option<Instant>,
    hedged_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Choosing,
    /// The next candidate costs a hedge.
    Hedging,
    Sent {
        attempt: Attempt,
        /// When the attempt was chosen, if that needed the time.
        at: Option<Instant>,
        is_watched: bool,
    },
    Resending {
        attempt: Attempt,
        at: Instant,
    },
    Pausing(Instant),
    Failed,
}

/// A probe on whose answer a candidate's turn depends.
#[derive(Debug, Clone, Copy)]
struct AwaitedProbe {
    peer: NodeId,
    /// Since when the peer has been probed, perhaps for another request.
    began: Instant,
    joined: Instant,
}

/// Whether a candidate can be sent the request.
enum Readiness {
    Ready,
    /// It counts as silent at this time, unless it answers before.
    Probed(Instant),
    Unreachable,
}

impl Route {
    #[must_use]
    pub fn new(rules: RouteRules) -> Self {
        Self {
            rules,
            phase: Phase::Choosing,
            tried: SmallVec::new(),
            probes: Vec::new(),
            may_recover: false,
            may_have_run: false,
            follows_loss: false,
            stall_resends: 0,
            waits_since: None,
            hedged_at: None,
        }
    }

    /// Returns the next step. `candidates` are the nodes that are up and may run the request, best first.
    pub fn next(&mut self, candidates: &[NodeId], node: &mut impl RoutingNode) -> RouteStep {
        match self.phase {
            Phase::Failed | Phase::Sent { .. } => RouteStep::Fail,
            Phase::Pausing(at) | Phase::Resending { at, .. } if node.now() < at => RouteStep::Wait(at),
            Phase::Resending { attempt, .. } => self.send(attempt, None),
            Phase::Hedging => {
                let has_others = candidates.iter().any(|it| !self.tried.contains(it));
                if !has_others || !self.hedge(node) {
                    return RouteStep::Fail;
                }
                self.choose(candidates, node)
            }
            Phase::Choosing | Phase::Pausing(_) => self.choose(candidates, node),
        }
    }

    /// Decides about the attempt in flight. After `patience` it counts as late, even if its node answers probes.
    pub fn watch(
        &mut self,
        candidates: &[NodeId],
        patience: Duration,
        node: &mut impl RoutingNode,
    ) -> AttemptWatch {
        let heeds_silence = self.heeds_silence();
        let may_leave = heeds_silence || self.is_repeatable();
        let (Phase::Sent { attempt, at, is_watched }, true) = (&mut self.phase, may_leave) else {
            return AttemptWatch::ToTheEnd;
        };
        let peer = attempt.node;

        let sent = *at.get_or_insert_with(|| node.now());
        let late_at = sent + patience;
        let contact = node.contact(peer);
        if !std::mem::replace(is_watched, true) {
            return AttemptWatch::Until(if heeds_silence {
                late_at.min(sent + contact.fresh_for())
            } else {
                late_at
            });
        }
        let now = node.now();

        // A slow coordinator is better than none, and than one that would only refuse.
        let is_alternative = |other: &NodeId| match *other == self.rules.me {
            true => !node.would_refuse(),
            false => *other != peer && !node.contact(*other).is_silent(now, node.slowdown()),
        };
        let has_alternative = candidates.iter().filter(|it| !self.tried.contains(it)).any(is_alternative);

        let is_silent = heeds_silence && contact.is_silent(now, node.slowdown());
        if is_silent || now >= late_at {
            let leaves = has_alternative && now < self.rules.deadline && self.hedge(node);
            return if leaves { AttemptWatch::Leave } else { AttemptWatch::Until(now + LOOK_EVERY) };
        }
        if !heeds_silence || !has_alternative {
            return AttemptWatch::Until(late_at);
        }

        if !contact.is_fresh(now) {
            node.probe(peer);
        }
        AttemptWatch::Until(late_at.min(node.contact(peer).look_again_at(now, node.slowdown())))
    }

    /// Records the failure of the attempt in flight.
    pub fn rejected(&mut self, rejection: Rejection, node: &mut impl RoutingNode) {
        let Phase::Sent { attempt, .. } = self.phase else { return };
        self.phase = Phase::Failed;
        self.may_have_run |= matches!(rejection, Rejection::Disconnected | Rejection::Unknown);
        if rejection == Rejection::Final {
            return;
        }

        let now = node.now();
        if now >= self.rules.deadline {
            return;
        }
        if let Some(resending) = self.resending(attempt, rejection, now, node) {
            self.phase = resending;
            return;
        }

        let is_held_up = rejection == Rejection::Busy && self.rules.is_exclusive;
        if is_held_up || self.may_have_run && !self.is_repeatable() {
            return;
        }

        match rejection {
            Rejection::Moved => self.tried.clear(),
            _ => self.tried.push(attempt.node),
        }
        self.stall_resends = 0;
        self.may_recover |= rejection == Rejection::Starting;
        self.follows_loss = matches!(rejection, Rejection::Disconnected | Rejection::Unknown);
        self.phase = if rejection == Rejection::Busy { Phase::Hedging } else { Phase::Choosing };
    }

    /// Whether the last rejection allows no further attempt.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.phase, Phase::Failed)
    }

    /// Whether a node may have run the request. A later refusal does not undo that.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.may_have_run
    }

    /// Returns when the route has last paid for a hedge.
    #[must_use]
    pub fn hedged_at(&self) -> Option<Instant> {
        self.hedged_at
    }

    /// Returns the phase in which the same node gets the request again, if it does.
    fn resending(
        &mut self,
        attempt: Attempt,
        rejection: Rejection,
        now: Instant,
        node: &mut impl RoutingNode,
    ) -> Option<Phase> {
        let attempt = Attempt { follows_loss: false, may_have_run: self.may_have_run, ..attempt };
        if rejection == Rejection::Stalled && self.stall_resends < STALL_RESENDS_MAX {
            self.stall_resends += 1;
            return Some(Phase::Resending { attempt, at: now });
        }

        // The pause outlasts the first backoff of a reconnect.
        let at = now + LOOK_EVERY;
        if at >= self.rules.deadline {
            return None;
        }

        let is_lost =
            rejection == Rejection::Disconnected || rejection == Rejection::Unsent && attempt.asks_outcome;
        if is_lost && self.rules.repetition == Repetition::AskOutcome && node.is_up(attempt.node) {
            return Some(Phase::Resending { attempt: Attempt { asks_outcome: true, ..attempt }, at });
        }

        let is_worth_waiting = rejection == Rejection::Busy
            && self.rules.is_exclusive
            && at < *self.waits_since.get_or_insert(now) + BUSY_MAX;
        (is_worth_waiting && node.pay_for_hedge()).then_some(Phase::Resending { attempt, at })
    }

    fn choose(&mut self, candidates: &[NodeId], node: &mut impl RoutingNode) -> RouteStep {
        self.phase = Phase::Choosing;

        let mut has_silent = false;
        for &candidate in candidates {
            if self.tried.contains(&candidate) {
                continue;
            }

            // This node needs no evidence, and its requests no reading of the clock.
            let now = (candidate != self.rules.me).then(|| node.now());
            let readiness = now.map_or(Readiness::Ready, |now| self.readiness(candidate, now, node));
            match readiness {
                Readiness::Ready => {
                    let follows_loss = std::mem::take(&mut self.follows_loss);
                    let may_have_run = self.may_have_run;
                    return self.send(
                        Attempt { node: candidate, asks_outcome: false, follows_loss, may_have_run },
                        now,
                    );
                }
                Readiness::Probed(silent_at) if node.now() < silent_at => return self.wait(silent_at, node),
                Readiness::Probed(_) => has_silent = true,
                Readiness::Unreachable => {
                    self.tried.push(candidate);
                    self.may_recover = true;
                }
            }

            if has_silent && self.rules.is_exclusive {
                break;
            }
        }

        // The probe of a silent peer ends at the latest when the peer is marked down, and then a fallback is a candidate.
        if has_silent { self.wait(node.now() + LOOK_EVERY, node) } else { self.end_round(node.now()) }
    }

    /// Judges a peer by its replies, and probes it if they are too old.
    fn readiness(&mut self, peer: NodeId, now: Instant, node: &mut impl RoutingNode) -> Readiness {
        let contact = node.contact(peer);
        let awaited = self.probes.iter().position(|probe| probe.peer == peer);
        let probe = awaited.map(|index| self.probes[index]);

        // An answer that has taken long is never fresh, but no later one would be fresher.
        let is_confirmed =
            contact.is_fresh(now) || probe.is_some_and(|probe| contact.has_answered_since(probe.began));
        let may_try = match self.rules.is_exclusive {
            true => self.is_repeatable(),
            false => self.heeds_silence() && !contact.is_overdue(now),
        };
        if is_confirmed || may_try {
            return Readiness::Ready;
        }

        let joined = probe.map_or(now, |probe| probe.joined);
        if probe.is_none() || !contact.has_failed_since(joined) {
            node.probe(peer);
        }
        let contact = node.contact(peer);
        let Some((began, silent_at)) = contact.probed_since().zip(contact.silent_at(node.slowdown())) else {
            return Readiness::Ready;
        };
        if contact.has_failed_since(joined) {
            return Readiness::Unreachable;
        }

        self.probes.extend(awaited.is_none().then_some(AwaitedProbe { peer, began, joined }));
        Readiness::Probed(silent_at)
    }

    fn end_round(&mut self, now: Instant) -> RouteStep {
        let at = now + self.rules.retry_pause;
        let give_up_at =
            self.rules.deadline.min(*self.waits_since.get_or_insert(now) + self.rules.start_wait);
        if !std::mem::take(&mut self.may_recover) || at >= give_up_at {
            return RouteStep::Fail;
        }

        self.tried.clear();
        self.probes.clear();
        self.phase = Phase::Pausing(at);
        RouteStep::Retry
    }

    fn send(&mut self, attempt: Attempt, at: Option<Instant>) -> RouteStep {
        // The answers to these probes will be old when this attempt has ended.
        self.probes.clear();
        self.phase = Phase::Sent { attempt, at, is_watched: false };
        RouteStep::Send(attempt)
    }

    fn wait(&self, until: Instant, node: &impl RoutingNode) -> RouteStep {
        let deadline = self.rules.deadline;
        if node.now() < deadline { RouteStep::Wait(until.min(deadline)) } else { RouteStep::Fail }
    }

    fn hedge(&mut self, node: &mut impl RoutingNode) -> bool {
        let is_paid = node.pay_for_hedge();
        if is_paid {
            self.hedged_at = Some(node.now());
        }
        is_paid
    }

    fn is_repeatable(&self) -> bool {
        matches!(self.rules.repetition, Repetition::AfterPatience | Repetition::AfterSilence)
    }

    /// Whether the request leaves a node that falls silent. If so, it need not probe the node beforehand.
    fn heeds_silence(&self) -> bool {
        matches!(self.rules.repetition, Repetition::ByCaller | Repetition::AfterSilence)
            && !self.rules.is_exclusive
    }
}
