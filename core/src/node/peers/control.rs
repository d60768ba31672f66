//! Control plane: failure detection, gossip and consensus messages on the control stream of each connection.
//!
//! All nodes run this service, even before the cluster is formed. The protocols are pure state machines; this module
//! only carries their messages.

use super::{
    handlers,
    health::{GOSSIP_PERIOD, HealthEffects},
};
use crate::{
    consensus::{Accept, Decided, Prepare, Request},
    liveness,
    membership::gossip::{Answer, Digest},
    node::{
        Node, NodeState,
        consensus::voting::{UnanimousAccept, UnanimousPrepare},
        lifecycle::life::MEETING_STEP,
    },
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    vnode::{CONTROL, MessageSchema, service_code},
};
use bytes::{Buf, Bytes};
use rondel_proto::{Message, Msg, Wire, frame::Head, id::NodeId};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The default deadline of a control request.
const CONTROL_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the service code of the control service.
pub(crate) fn control_code() -> u32 {
    service_code(CONTROL)
}

/// The control messages of this release.
pub(crate) fn messages() -> Vec<MessageSchema> {
    handlers::CONTROL.listed().to_vec()
}

pub(crate) fn head<M: Message>(deadline: Duration) -> Head {
    Head {
        deadline_us: u32::try_from(deadline.as_micros()).unwrap_or(u32::MAX),
        ..Head::of(control_code(), M::ID)
    }
}

impl Node {
    pub(crate) fn on_liveness<M: Message>(
        self: &Arc<Self>,
        from: NodeId,
        body: Bytes,
        wrap: impl FnOnce(M) -> liveness::Message,
    ) -> Outcome {
        let message = wrap(owned(body)?);
        if let liveness::Message::AckFor(ack) = &message
            && ack.answered.is_some()
        {
            self.shared.transport.suggest_relay(ack.target, from);
            self.shared.bulk.suggest_relay(ack.target, from);
        }

        self.carry_out(self.health.heard(&self.shared, from, message));
        Ok(().encode())
    }

    pub(crate) async fn on_sequence(self: &Arc<Self>, from: NodeId, message: u16, body: Bytes) -> Outcome {
        tracing::trace!(%from, message, "received a consensus message");
        let (request, is_unanimous) = match message {
            Prepare::ID => (Request::Prepare(owned(body)?), false),
            Accept::ID => (Request::Accept(owned(body)?), false),
            UnanimousPrepare::ID => (Request::Prepare(owned::<UnanimousPrepare>(body)?.prepare), true),
            UnanimousAccept::ID => (Request::Accept(owned::<UnanimousAccept>(body)?.accept), true),
            Decided::ID => (Request::Decided(owned(body)?), false),
            _ => return self.consensus.driver.serve_pull(&owned(body)?).await,
        };
        if !matches!(request, Request::Decided(_)) {
            self.until_checked().await;
        }
        self.consensus.driver.serve(self, request, is_unanimous).await
    }

    /// Sends the state machines' messages, handles identity clashes, and pulls log entries from a peer that is ahead.
    pub(crate) fn carry_out(self: &Arc<Self>, wanted: HealthEffects) {
        self.health.wake_if_due_earlier();
        for node in wanted.started {
            self.follow_gossiped_address(node);
        }
        for (to, message) in wanted.messages {
            self.send_liveness(to, message);
        }
        for (node, boot) in wanted.clashes {
            self.on_clash(node, boot);
        }
        if let Some(ahead) = wanted.behind {
            let node = self.clone();
            self.shared.env.spawn("sequence-pull", async move {
                node.consensus.driver.pull(&node, ahead).await;
            });
        }
    }

    fn send_liveness(self: &Arc<Self>, to: NodeId, message: liveness::Message) {
        match message {
            liveness::Message::Ping(ping) => self.tell(to, &ping),
            liveness::Message::Ack(ack) => self.tell(to, &ack),
            liveness::Message::PingFor(ping) => self.tell(to, &ping),
            liveness::Message::AckFor(ack) => self.tell(to, &ack),
        }
    }

    /// Sends a one-way message. A refusal or a connection failure is reported to the failure detector.
    pub(crate) fn tell<M: Message>(self: &Arc<Self>, to: NodeId, message: &M) {
        let node = Arc::downgrade(self);
        let reply = ReplyTo::new(move |outcome| {
            let (Some(node), Err(failure)) = (node.upgrade(), outcome) else { return };
            node.on_refusal(&failure);
            let is_there = match failure.code {
                // A peer that refuses is alive, so no fallback may replace it.
                FailureCode::NotAllowed => true,
                FailureCode::Disconnected | FailureCode::Unreachable => false,
                _ => return,
            };
            // Spawned, because this callback may run inside a step of the failure detector.
            node.shared.env.clone().spawn("heard-of", async move {
                node.carry_out(match is_there {
                    true => node.health.refused(&node.shared, to),
                    false => node.health.unreachable(&node.shared, to),
                });
            });
        });
        self.shared.transport.control(to, head::<M>(CONTROL_DEADLINE), &[], message.encode(), reply);
    }

    /// Takes this node out of service if a member with a newer cluster state refuses it as a non-member. It was removed
    /// while it was down, and would otherwise keep acknowledging writes alone.
    fn on_refusal(&self, failure: &Failure) {
        let Some(topology) = self.shared.topology().filter(|_| failure.code == FailureCode::NotAllowed)
        else {
            return;
        };
        let mut detail = failure.detail.clone();
        let told = detail.try_get_u128_le().ok().zip(detail.try_get_u64_le().ok());
        if told.is_some_and(|(lineage, epoch)| lineage == topology.lineage.0 && epoch > topology.epoch.0)
            && !*self.shared.lifecycle.left.borrow()
        {
            self.fail_as_removed();
        }
    }

    /// Sends a request to a peer on the control stream.
    pub(crate) async fn ask<M: Message>(&self, to: NodeId, message: &M) -> Result<M::Reply, Failure> {
        self.ask_within(to, message, CONTROL_DEADLINE).await
    }

    /// Sends a request to a peer on the control stream, with the given deadline.
    pub(crate) async fn ask_within<M: Message>(
        &self,
        to: NodeId,
        message: &M,
        deadline: Duration,
    ) -> Result<M::Reply, Failure> {
        let (reply, answer) = ReplyTo::channel();
        self.shared.transport.control(to, head::<M>(deadline), &[], message.encode(), reply);
        let body = answer.await?;
        owned::<M::Reply>(body)
    }

    /// Gossips with other members until the node stops.
    pub(crate) async fn run_gossip(self: Arc<Self>) {
        loop {
            self.health.set_own(self.own_facts(), self.batches());
            for partner in self.health.gossip_partners() {
                let node = self.clone();
                self.shared.env.spawn("gossip", async move { node.compare_summaries(partner).await });
            }
            self.publish_metrics();
            let meeting = matches!(self.shared.state(), NodeState::Meeting { .. });
            let env = &self.shared.env;
            let next_round = match meeting {
                true => env.now() + MEETING_STEP * env.lag().slowdown(),
                false => env.tick_after(GOSSIP_PERIOD * env.lag().slowdown()),
            };
            let _ = env.timeout_at(next_round, self.shared.peers.gossip_due.notified()).await;
        }
    }

    /// Runs a gossip exchange that ends after one round trip if both nodes have the same facts.
    async fn compare_summaries(self: &Arc<Self>, partner: NodeId) {
        let sent = (self.shared.env.now(), self.shared.env.wall_ms());
        let reply = match self.ask(partner, &self.health.summary()).await {
            Ok(reply) => reply,
            Err(failure) if failure.code == FailureCode::Unsupported => {
                return self.gossip_with(partner, self.health.digest()).await;
            }
            Err(_) => return,
        };
        self.note_gossip_reply(partner, sent, reply.clock_ms);
        if let Some(digest) = self.health.on_summary_reply(&self.shared, partner, &reply)
            && let Ok(answer) = self.ask(partner, &digest).await
        {
            self.merge_gossip(partner, answer);
        }
        self.pull_if_behind(partner).await;
    }

    /// Runs a gossip exchange that begins with the whole digest.
    pub(crate) async fn gossip_with(self: &Arc<Self>, partner: NodeId, digest: Digest) {
        let sent = (self.shared.env.now(), self.shared.env.wall_ms());
        let Ok(answer) = self.ask(partner, &digest).await else { return };
        self.note_gossip_reply(partner, sent, answer.clock_ms);
        self.merge_gossip(partner, answer);
        self.pull_if_behind(partner).await;
    }

    /// Records that a partner is alive, and how far its clock is ahead.
    fn note_gossip_reply(self: &Arc<Self>, partner: NodeId, (sent, sent_ms): (Instant, u64), clock_ms: u64) {
        self.peer_times.record(partner, clock_ms, self.shared.env.now());
        if self.shared.env.now() - sent < CLOCK_READ_MAX {
            let then_ms = u64::midpoint(sent_ms, self.shared.env.wall_ms());
            let ahead_ms = clock_ms.wrapping_sub(then_ms).cast_signed();
            self.reluctance.peer_clock(partner, ahead_ms, self.shared.env.now());
        }
        self.carry_out(self.health.contact(&self.shared, partner));
    }

    fn merge_gossip(self: &Arc<Self>, partner: NodeId, answer: Answer) {
        let (delta, mut wanted) = self.health.on_answer(&self.shared, answer);
        // The partner's entries are pulled at the end of the exchange.
        wanted.behind = wanted.behind.filter(|ahead| *ahead != partner);
        self.carry_out(wanted);
        if let Some(delta) = delta {
            self.tell(partner, &delta);
        }
    }

    /// Gossip reports each update only once, so every exchange ends with this check, which retries a failed pull.
    async fn pull_if_behind(self: &Arc<Self>, partner: NodeId) {
        if self.health.is_ahead(&self.shared, partner) {
            self.consensus.driver.pull(self, partner).await;
        }
    }
}

/// A slower round trip gives no usable estimate of a peer's clock offset.
const CLOCK_READ_MAX: Duration = Duration::from_millis(500);

pub(crate) fn owned<T: Wire>(body: Bytes) -> Result<T, Failure> {
    let msg = Msg::<T>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    Ok(msg.to_owned())
}
