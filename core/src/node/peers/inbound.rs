//! Inbound request dispatch: admits or refuses requests from other nodes, and routes them by service.
//!
//! An admitted request goes to a coordinator, to its handler in [`handlers`], or to a vnode.

use super::{
    control::control_code,
    handlers::{self, ServiceRequest},
};
use crate::{
    caspaxos,
    consensus::StatePull,
    dispatch::forwarding,
    entity,
    node::{
        Cluster, Node,
        consensus::{
            forks::AskState,
            proposing::{Propose, strikes_off},
        },
        lifecycle::stale_check::AskReaped,
    },
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    request::{register, routing},
    ring::Partition,
    transport::{Clash, Fingerprint, Inbound, PeerInfo, Standing},
    vnode::master::{RowRequest, core_message},
};
use bytes::{BufMut, Bytes, BytesMut};
use rondel_proto::{
    Message,
    frame::{Head, flags},
    id::{Epoch, Lineage, NodeId},
};
use std::{
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

/// How long a request waits for this node to learn the sender's newer cluster state.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

/// The transport's entry point into the node. It exists before the node does, and refuses requests until then.
#[derive(Default)]
pub(crate) struct Door(OnceLock<Weak<Node>>);

impl Door {
    pub(crate) fn open_for(&self, node: &Arc<Node>) {
        // Setting a second node would be a bug in this crate; the first one stays.
        let _ = self.0.set(Arc::downgrade(node));
    }
}

impl Inbound for Door {
    fn request(
        &self,
        from: PeerInfo,
        head: Head,
        key: Bytes,
        body: Bytes,
        received: Instant,
        reply: ReplyTo,
    ) {
        let Some(node) = self.0.get().and_then(Weak::upgrade) else {
            reply.fail(FailureCode::NotServing);
            return;
        };
        if node.is_refused(&from, &head, &body) {
            return reply.send(Err(node.no_member()));
        }
        let deadline = received + Duration::from_micros(u64::from(head.deadline_us));
        if head.service == control_code() {
            node.request_of_control(from, &head, body, reply);
        } else {
            // Rows hold their keys for a long time, and this slice would pin a receive buffer.
            let key = Bytes::copy_from_slice(&key);
            node.request_of_service(from.node, head, RowRequest { head, key, body, deadline, reply });
        }
    }

    fn other_lineage(&self, lineage: Lineage, epoch: Epoch) {
        if let Some(node) = self.0.get().and_then(Weak::upgrade) {
            node.on_other_lineage(lineage, epoch);
        }
    }

    fn stranger(&self, fingerprint: &Fingerprint) {
        if let Some(node) = self.0.get().and_then(Weak::upgrade) {
            node.on_stranger(fingerprint);
        }
    }

    fn clash(&self, clash: Clash) {
        tracing::error!(
            addr = %clash.addr,
            "another process runs on a copy of this node's data directory: stop both, and start the one whose data is to \
             stay"
        );
        if let Some(node) = self.0.get().and_then(Weak::upgrade) {
            node.on_clash(node.shared.me, 0);
        }
    }
}

impl Node {
    /// Whether to refuse a request because its sender was forcibly removed. Such a node may only hand off its data:
    /// fetch the cluster state, compare and send rows, and then ask to be forgotten.
    fn is_refused(&self, from: &PeerInfo, head: &Head, body: &Bytes) -> bool {
        let Some(topology) =
            self.shared.topology().filter(|topology| topology.formers().contains(&from.node))
        else {
            return false;
        };
        let is_control = head.service == control_code();
        let may = match head.message {
            StatePull::ID | AskState::ID | AskReaped::ID if is_control => true,
            Propose::ID if is_control => strikes_off(body, from.node),
            core_message::ABSORB | core_message::HAND_OVER | core_message::COMPARE => !is_control,
            _ => false,
        };
        !may && !topology.members.contains_key(&from.node)
    }

    /// Returns the reply to a removed node's request if it could delete an item that a register still refers to. The sender
    /// has deleted the item for a write of the register that the cluster may have lost.
    fn ignore_tombstone(&self, service: usize, request: &RowRequest) -> Option<Outcome> {
        let service = &self.shared.master.services[service];
        if !service.is_referenced_by_registers {
            return None;
        }

        match request.head.message {
            // The sender then delivers the items of the batch one by one.
            core_message::HAND_OVER => Some(Err(Failure::new(FailureCode::Unsupported))),
            core_message::ABSORB => {
                let item = Bytes::copy_from_slice(request.body.get(1..)?);
                let digest = (service.digest)(&request.key, &item).ok()?;
                let acknowledgement = Bytes::copy_from_slice(&digest.0.to_le_bytes());
                service.is_tombstone(&item, self.shared.env.passed_ms()).then_some(Ok(acknowledgement))
            }
            _ => None,
        }
    }

    /// The refusal from which a removed node learns that it is no longer a member.
    fn no_member(&self) -> Failure {
        let known = self.shared.topology().map(|topology| (topology.lineage, topology.epoch));
        let (lineage, epoch) = known.unwrap_or_default();
        let mut detail = BytesMut::with_capacity(24);
        detail.put_u128_le(lineage.0);
        detail.put_u64_le(epoch.0);
        Failure { code: FailureCode::NotAllowed, detail: detail.freeze() }
    }

    /// Defers a request until this node has learnt the sender's newer cluster state.
    fn catch_up(self: Arc<Self>, from: NodeId, partition: Partition, request: RowRequest) {
        let env = self.shared.env.clone();
        let until = request.deadline.min(env.now() + CATCH_UP_MAX);
        env.spawn("catch-up", async move {
            let head = request.head;
            match self.shared.newer(partition, head.ver, from, until).await {
                Some(_) => self.request_of_service(from, head, request),
                None => request.reply.fail(FailureCode::NotReady),
            }
        });
    }

    fn request_of_control(self: Arc<Self>, from: PeerInfo, head: &Head, body: Bytes, reply: ReplyTo) {
        let is_member = from.standing == Standing::Member;
        match handlers::CONTROL.get(head.message) {
            Some(handler) if is_member || handler.strangers_port.is_some() => {
                (handler.serve)(self, from, body, reply);
            }
            None if is_member => reply.fail(FailureCode::Unsupported),
            _ => reply.fail(FailureCode::NotAllowed),
        }
    }

    fn request_of_service(self: Arc<Self>, from: NodeId, head: Head, request: RowRequest) {
        if self.shared.gc.progress.is_in_doubt() {
            let why = "no member has confirmed yet that its data directory is current";
            return request.reply.send(Err(Failure::because(FailureCode::NotServing, why)));
        }
        let Some(topology) = self.shared.topology().filter(|_| self.answers_members()) else {
            let why = self.shared.state().reason().unwrap_or_default();
            request.reply.send(Err(Failure::because(FailureCode::NotServing, why)));
            return;
        };
        let partition = topology.partition(head.position);
        // A comparison covers a partition of the sender's ring, even on a node that owns no slot of it.
        let must_know =
            head.slots != 0 || head.message == core_message::COMPARE || routing::is_by_first_owner(&head);
        if must_know && head.ver > topology.ver(partition) {
            return self.catch_up(from, partition, request);
        }
        let Some(service) = self.shared.master.service_of(&head) else {
            request.reply.fail(FailureCode::Unsupported);
            return;
        };
        let service = match self.shared.master.admit(&topology, service, &head) {
            Ok(service) => service,
            // The sender uses a schema version that this node has not learnt of yet.
            Err(failure) if failure.code == FailureCode::NotReady && head.ver > topology.ver(partition) => {
                return self.catch_up(from, partition, request);
            }
            Err(failure) => return request.reply.send(Err(failure)),
        };
        if topology.formers().contains(&from)
            && !topology.members.contains_key(&from)
            && let Some(outcome) = self.ignore_tombstone(service, &request)
        {
            return request.reply.send(outcome);
        }
        let coordinate = head.flags & flags::COORDINATE != 0;
        if coordinate && let Err(why) = self.shared.topology_for_requests() {
            // This node may have seen too few peers to know whether it is isolated.
            request.reply.send(Err(Failure::because(FailureCode::NotServing, why)));
            return;
        }
        let coordination = &self.shared.lifecycle.coordination;
        // A retry only asks for the outcome of an update, which no other node knows.
        if coordinate && coordination.is_finishing() && head.flags & flags::RETRY == 0 {
            return request.reply.send(Err(Failure::because(FailureCode::NotServing, "it is stopping")));
        }
        let write = coordinate
            || core_message::is_replica_write(head.message)
            || head.message == core_message::ABSORB_BATCH
            || caspaxos::message::is_accept(head.message);
        if write && let Err(code) = self.shared.admits_writes(service, head.flags & flags::FREES_ROOM != 0) {
            request.reply.send(Err(Failure::new(code)));
            return;
        }
        let of = &self.shared.master.services[service];
        if of.stateful.is_some()
            && of.messages.get(&head.message).is_some_and(|kind| kind.is_write)
            && let Err(abandoned) =
                self.shared.sender_of(&head).check(&self.shared.env, self.shared.env.now())
        {
            return request.reply.send(Err(forwarding::abandoned(abandoned)));
        }
        if coordinate && of.holds_registers() {
            register::serve(&self.shared, &topology, service, request);
        } else if coordinate {
            let update = routing::serve(self.shared.clone(), topology, service, request);
            self.shared.env.spawn("coordinate", coordination.track(update));
        } else if head.message == entity::REQUEST {
            entity::serve(Cluster(self), request);
        } else if let Some(serve) = handlers::SERVICE.get(head.message) {
            let RowRequest { head, key, body, deadline, reply } = request;
            let shared = self.shared.clone();
            serve(ServiceRequest { shared, topology, service, from, head, key, body, deadline }, reply);
        } else {
            self.shared.master.request(&topology, service, request);
        }
    }
}
