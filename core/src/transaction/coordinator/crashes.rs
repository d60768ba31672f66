//! Keeps an operation that has ended one node's process from being repeated on a second.
//!
//! A retry would cost the key its majority. So an attempt pings the nodes that will run the application's operations,
//! before it sends the prepares. If a node has answered that ping and then dies, the transaction aborts. A node that was
//! dead before can't have run the operation, so the transaction goes on without it.

use super::{Coordinator, STEP_TIMEOUT};
use crate::{
    dispatch::Outgoing,
    reply::{PendingReply, ReplyTo},
    request::register::coordinators,
    transaction::Participant,
    vnode::master::core_message,
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use rondel_proto::{boxed, id::NodeId};
use std::collections::BTreeMap;

/// The other nodes that run the application's operations in one attempt.
pub(super) type OperationHosts = BTreeMap<NodeId, OperationHost>;

pub(super) struct OperationHost {
    /// The indexes of its participants.
    participants: Vec<usize>,
    /// Identifies its process, so that a quick restart is noticed.
    run: Option<(u64, u64)>,
    first_ping: PendingReply,
}

impl Coordinator {
    /// Sends the pings, and does not wait for them.
    pub(super) fn ping_hosts(&self) -> OperationHosts {
        let mut hosts = OperationHosts::new();
        for (index, participant) in self.participants.iter().enumerate() {
            let Some(node) = self.host_of(participant) else { continue };
            let host = hosts.entry(node).or_insert_with(|| OperationHost {
                participants: Vec::new(),
                run: self.shared.transport.run_of(node),
                first_ping: self.ping(node, participant),
            });
            host.participants.push(index);
        }
        hosts
    }

    /// Returns whether a host has died while it had one of the `unanswered` prepares.
    #[boxed]
    pub(super) async fn has_host_died(&self, hosts: OperationHosts, unanswered: &[usize]) -> bool {
        let shared = &self.shared;
        for (node, host) in hosts {
            let Some(index) = host.participants.iter().find(|index| unanswered.contains(index)) else {
                continue;
            };
            if !matches!(host.first_ping.now_or_never(), Some(Ok(_))) {
                continue;
            }

            let participant = &self.participants[*index];
            let deadline = self.for_step(&participant.target).deadline;
            let is_silent = self.ping(node, participant).until(&shared.env, deadline).await.is_err();
            let has_restarted = host.run.is_some() && host.run != shared.transport.run_of(node);

            // After the transaction's deadline, silence proves nothing, and no retry follows.
            if (is_silent || has_restarted) && shared.env.now() < self.deadline {
                tracing::warn!(
                    %node,
                    register = shared.master.services[participant.target.service].name,
                    key = %participant.target.at.key.escape_ascii(),
                    "aborting a transaction whose operation may have crashed a node"
                );
                return true;
            }
        }
        false
    }

    fn host_of(&self, Participant { target, operation }: &Participant) -> Option<NodeId> {
        let shared = &self.shared;
        let service = &shared.master.services[target.service];
        if !service.runs_application() || !service.registers.as_ref()?.contains_key(&operation.message) {
            return None;
        }
        coordinators(shared, &*shared.topology()?, target).first().copied().filter(|node| *node != shared.me)
    }

    fn ping(&self, node: NodeId, participant: &Participant) -> PendingReply {
        let service = participant.target.service;
        let head = self.shared.head(service, core_message::PING);
        let deadline = self.shared.env.now() + STEP_TIMEOUT;

        let (reply, answer) = ReplyTo::channel();
        self.shared.send(
            node,
            service,
            Outgoing { head, key: Bytes::new(), body: Bytes::new(), deadline },
            reply,
        );
        answer
    }
}
