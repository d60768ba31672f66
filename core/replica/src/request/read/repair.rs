//! Read repair: sends the merged item to the owners that a read found stale.
//!
//! It runs in the background, after the client has its answer. It first waits for late replies and fetches any version
//! that the read has not merged. Repair writes have a budget, and are not retried: anti-entropy catches the rest.

use super::{Incoming, Reading, ReplicaRequest, ReplicaResponse, ReplicaState};
use crate::{
    dispatch::{Outgoing, Shared, SizeClass},
    env::Priority,
    overload::weight_of,
    reply::{Outcome, ReplyTo},
    ring::Serving,
    vnode::master::{absorb_body, core_message},
};
use rondel_proto::{
    frame::{Head, flags},
    id::NodeId,
};
use std::time::Duration;

/// One read in this many also checks the digests of the owners that its quorum did not need.
const COMPLETE_ONE_IN: u64 = 32;
/// How long read repair may take after the reply to the client.
const REPAIR_WAIT: Duration = Duration::from_secs(5);
/// [`REPAIR_WAIT`] for a large row. Other reads wait for its memory, also while an owner is silent.
const LARGE_REPAIR_WAIT: Duration = Duration::from_millis(500);

/// Which owners a read repairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    Never,
    /// All, if the replicas of the quorum disagree.
    OnDisagreement,
    /// All, in any case.
    AllOwners,
}

impl Repair {
    pub(super) fn draw(shared: &Shared) -> Self {
        if shared.random_below(COMPLETE_ONE_IN) == 0 { Self::AllOwners } else { Self::OnDisagreement }
    }
}

impl Reading {
    /// Sends the merged item to stale owners, in a background task.
    pub(super) fn repair_in_background(mut self, repair: Repair) {
        let complete = repair == Repair::AllOwners;
        let waiting = self.asked.iter().any(|asked| asked.state == ReplicaState::Waiting);
        let disagree = self.stale_owners().next().is_some();
        // A large item is not worth its memory unless a replica is known to lack it.
        let may_disagree = !self.allowance.is_charged() && (complete || (waiting && self.merged.is_some()));
        let anything_to_do = disagree || may_disagree;
        if repair == Repair::Never || !anything_to_do {
            return;
        }
        let env = self.shared.env.clone();
        env.clone().spawn("read-repair", async move {
            if complete || disagree {
                self.ask_all_owners();
            }
            let until = env.now() + if self.allowance.is_charged() { LARGE_REPAIR_WAIT } else { REPAIR_WAIT };
            while self.asked.iter().any(ReplicaRequest::is_due) {
                match env.timeout_at(until, self.answers.next()).await {
                    Ok(Incoming::Answer(index, outcome)) => self.take_late(index, outcome),
                    Ok(Incoming::Consulted(..)) => {}
                    Err(_) => break,
                }
                if let Some(wanted) = self.unknown_holder() {
                    self.ask_item(wanted);
                }
            }
            self.repair();
        });
    }

    fn ask_all_owners(&mut self) {
        let entries: Vec<Serving> = self.list.entries().to_vec();
        for Serving { node, owned, .. } in entries {
            if owned != 0 && !self.asked.iter().any(|asked| asked.node == node) {
                self.ask_besides(node, owned);
            }
        }
    }

    fn take_late(&mut self, index: usize, outcome: Outcome) {
        let said = self.understand(outcome).unwrap_or_else(|_| ReplicaResponse::failed(ReplicaState::Failed));
        self.asked[index].state = said.state;
        self.asked[index].item_due &= !said.was_due;
    }

    fn unknown_holder(&self) -> Option<usize> {
        self.asked.iter().position(|asked| match asked.state {
            ReplicaState::Holds(digest) => !self.known.contains(&digest) && !asked.item_due,
            _ => false,
        })
    }

    fn stale_owners(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let newest = self.merged.as_ref().map(|(_, digest)| *digest);
        let stale = move |asked: &&ReplicaRequest| match (asked.state, newest) {
            (_, None) | (ReplicaState::Waiting, _) => false,
            (ReplicaState::Holds(digest), Some(newest)) => digest != newest,
            (ReplicaState::Absent | ReplicaState::Failed | ReplicaState::Lost, Some(_)) => true,
        };
        let owners = self.asked.iter().filter(|asked| asked.owned != 0);
        owners.filter(stale).map(|asked| (asked.node, asked.owned))
    }

    fn repair(&self) {
        let Some((item, _)) = &self.merged else { return };
        let body = absorb_body(self.spec.quorum.n, item);
        let weight = weight_of(body.len());
        let overload = &self.shared.overload;
        for (node, slots) in self.stale_owners() {
            let has_backlog = overload.backlogs.has_backlog(node, SizeClass::of(&body));
            if has_backlog || !self.shared.affords(&overload.read_repairs, weight, Priority::High) {
                continue;
            }

            let head = Head {
                flags: flags::REPAIR,
                slots,
                ver: self.list.ver(),
                position: self.spec.at.position,
                ..self.shared.head(self.spec.service, core_message::ABSORB)
            };
            let deadline = self.shared.env.now() + REPAIR_WAIT;
            let message = Outgoing { head, key: self.spec.at.key.clone(), body: body.clone(), deadline };
            self.shared.metrics.read_repairs.increment(1);

            // Only the repairs that come to nothing use up the budget.
            let shared = self.shared.clone();
            let reply = ReplyTo::new(move |outcome: Outcome| {
                if outcome.is_ok() {
                    shared.overload.read_repairs.refund(weight);
                }
            });
            self.shared.send(node, self.spec.service, message, reply);
        }
    }
}
