//! One phase of a register request: a message to several acceptors, and the tally of their answers.

use super::{Target, error::is_ambiguous};
use crate::{
    caspaxos::{Action, Answer, Report, Request, message},
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    topology::Topology,
    vnode::{
        fence::newer_ver,
        row_memory::{RowLimit, needed_bytes},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire,
    frame::{Head, flags},
    id::{NodeId, Ver},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The timeout of a phase, so that an unresponsive acceptor does not block a key for a request's whole deadline.
const PHASE_MAX: Duration = Duration::from_secs(10);
/// How long a phase still waits once an acceptor has asked for a retry. The missing ones may be down.
const WAIT_AFTER_REFUSAL: Duration = Duration::from_millis(20);

pub(super) type Response = (NodeId, Result<Answer, Failure>);

/// An encoded request for acceptors.
pub(crate) struct Encoded {
    message: u16,
    flags: u8,
    body: Bytes,
}

pub(crate) struct Phase<'a> {
    pub(super) shared: &'a Arc<Shared>,
    topology: &'a Topology,
    pub(super) target: &'a Target,
    sender: mpsc::UnboundedSender<Response>,
    receiver: mpsc::UnboundedReceiver<Response>,
    pub(super) deadline: Instant,
    /// The nodes that have not answered yet.
    pending: Vec<NodeId>,
    pub(crate) reports: Vec<(NodeId, Report)>,
    /// The nodes that have answered with a report or with [`Answer::Done`].
    agreeing: Vec<NodeId>,
    pub(crate) lost: Vec<NodeId>,
    pub(super) is_preempted: bool,
    /// A node that knows a newer partition version.
    pub(super) ahead: Option<(NodeId, Ver)>,
    /// A refusal that a retry would not overcome.
    pub(super) refusal: Option<Failure>,
    /// A node has failed, and may have acted on the request.
    is_ambiguous: bool,
    has_lost_connection: bool,
    /// The largest row that an acceptor may report, and the size of one that has exceeded that.
    pub(super) row_limit: RowLimit,
    pub(super) needed_bytes: Option<usize>,
    /// Whether an acceptor that is asked for a large item may report its outline.
    pub(super) accepts_outline: bool,
}

impl Encoded {
    /// `frees_room` admits a proposal on a full disk.
    pub(crate) fn new(n: u8, action: Action, frees_room: bool) -> Self {
        let message = if matches!(action, Action::Accept(_)) { message::ACCEPT } else { message::ASK };
        Self { message, flags: flags_of(frees_room), body: Request { n, action }.encode() }
    }
}

pub(super) fn flags_of(frees_room: bool) -> u8 {
    if frees_room { flags::FREES_ROOM } else { 0 }
}

impl<'a> Phase<'a> {
    pub(crate) fn new(shared: &'a Arc<Shared>, topology: &'a Topology, target: &'a Target) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            shared,
            topology,
            target,
            sender,
            receiver,
            deadline: target.deadline.min(shared.env.now() + PHASE_MAX),
            pending: Vec::new(),
            reports: Vec::new(),
            agreeing: Vec::new(),
            lost: Vec::new(),
            is_preempted: false,
            ahead: None,
            refusal: None,
            is_ambiguous: false,
            has_lost_connection: false,
            row_limit: RowLimit::NONE,
            needed_bytes: None,
            accepts_outline: false,
        }
    }

    /// Sends a request to those of the nodes that are up. Each is addressed with its slots.
    pub(crate) fn send(&mut self, nodes: &[(NodeId, u16)], request: &Encoded) {
        let flags = request.flags | if self.accepts_outline { flags::OUTLINE } else { 0 };
        self.send_with(nodes, request.message, flags, |phase, node, head, reply| {
            let Target { service, at, .. } = phase.target;
            let outgoing =
                Outgoing { head, key: at.key.clone(), body: request.body.clone(), deadline: phase.deadline };
            phase.shared.send(node, *service, outgoing, reply);
        });
    }

    /// As [`Phase::send`], with a function that sends each request.
    pub(super) fn send_with(
        &mut self,
        nodes: &[(NodeId, u16)],
        message: u16,
        flags: u8,
        send: impl Fn(&Self, NodeId, Head, ReplyTo),
    ) {
        let (shared, Target { service, at, .. }) = (self.shared, self.target);
        let reach = shared.reach(shared.master.services[*service].code);
        let ver = self.topology.ver(self.topology.partition(at.position));
        let stand_in = self.row_limit.0;
        let head = Head { flags, stand_in, ver, position: at.position, ..shared.head(*service, message) };
        for &(node, slots) in nodes.iter().filter(|(node, _)| reach.up(*node)) {
            self.pending.push(node);
            let reply = self.responder(node);
            // Only requests from other nodes pass admission control on arrival.
            let is_local_write = node == shared.me && message::is_accept(message);
            if is_local_write && let Err(code) = shared.admits_writes(*service, flags != 0) {
                reply.fail(code);
                continue;
            }
            send(self, node, Head { slots, ..head }, reply);
        }
    }

    fn responder(&self, node: NodeId) -> ReplyTo {
        let (shared, at, sender) = (self.shared.clone(), self.target.at.clone(), self.sender.clone());
        ReplyTo::new(move |outcome: Outcome| {
            let answer = outcome.and_then(|body| {
                let answer = Msg::<Answer>::from_bytes(body)
                    .map_err(|bad| Failure::because(FailureCode::Unknown, bad));
                Ok(answer?.to_owned())
            });
            // This also counts after the phase has ended, or a restarted acceptor would refuse every later step.
            if let Ok(Answer::Preempted { round }) = answer {
                shared.registers.ballots.preempted(&at, round);
            }
            drop(sender.send((node, answer)));
        })
    }

    pub(crate) fn has_agreed(&self, node: NodeId) -> bool {
        self.agreeing.contains(&node)
    }

    /// Whether it is certain that no node has acted on the request.
    pub(super) fn had_no_effect(&self) -> bool {
        self.agreeing.is_empty() && self.pending.is_empty() && !self.is_ambiguous
    }

    /// Waits until the nodes that agree are a quorum, or can no longer become one. Returns whether they are.
    pub(super) async fn reach(&mut self, is_quorum: impl Fn(&dyn Fn(NodeId) -> bool) -> bool) -> bool {
        let mut until = self.deadline;
        loop {
            if is_quorum(&|node| self.has_agreed(node)) {
                return true;
            }
            // Without a quorum, the remaining answers still tell why, and whether the request had any effect.
            let is_possible = is_quorum(&|node| self.has_agreed(node) || self.pending.contains(&node));
            if !is_possible || self.is_preempted || self.ahead.is_some() || self.needed_bytes.is_some() {
                until = until.min(self.shared.env.now() + WAIT_AFTER_REFUSAL);
            }

            // The next round may reach that node on a new connection, and then needs no silent one.
            let is_answered = match self.has_lost_connection {
                true => self.next_unless_silent(until).await,
                false => self.next(until).await,
            };
            if !is_answered {
                return false;
            }
        }
    }

    /// Waits for all answers, or for the phase's timeout.
    pub(crate) async fn finish(&mut self) {
        while self.next(self.deadline).await {}
    }

    /// As [`Phase::next`], but also returns false as soon as all nodes that have not answered are silent.
    pub(super) async fn next_unless_silent(&mut self, until: Instant) -> bool {
        let shared = self.shared;
        let until = until.min(self.deadline);
        loop {
            let now = shared.env.now();
            let awaited = self.pending.iter().filter(|node| !shared.is_silent(**node, now));
            let look_again_at =
                awaited.map(|node| shared.probe_unless_fresh(*node, self.target.service)).min();

            if self.next(look_again_at.unwrap_or(now).min(until)).await {
                return true;
            }
            if look_again_at.is_none() || shared.env.now() >= until {
                return false;
            }
        }
    }

    /// Counts the next answer. Returns false if none is pending, or none arrives by `until`.
    pub(super) async fn next(&mut self, until: Instant) -> bool {
        if self.pending.is_empty() {
            return false;
        }
        let response = match self.receiver.try_recv() {
            Ok(response) => Some(response),
            Err(_) => self
                .shared
                .env
                .timeout_at(until.min(self.deadline), self.receiver.recv())
                .await
                .ok()
                .flatten(),
        };
        let Some((node, answer)) = response else { return false };
        self.pending.retain(|pending| *pending != node);
        match answer {
            Ok(Answer::Row(report)) => {
                self.agreeing.push(node);
                self.reports.push((node, report));
            }
            Ok(Answer::Done) => self.agreeing.push(node),
            Ok(Answer::Preempted { .. }) => self.is_preempted = true,
            Ok(Answer::Lost) => self.lost.push(node),
            Err(failure) => {
                self.is_ambiguous |= is_ambiguous(failure.code);
                self.has_lost_connection |= failure.code == FailureCode::Disconnected;
                self.needed_bytes = self.needed_bytes.max(needed_bytes(&failure));
                if failure.code == FailureCode::Stale {
                    self.ahead = newer_ver(&failure).map(|ver| (node, ver));
                } else if matches!(failure.code, FailureCode::Refused | FailureCode::NoRoom) {
                    self.refusal = Some(failure);
                }
            }
        }
        true
    }
}
