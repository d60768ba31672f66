//! The part of a quorum write that follows the reply to the client: replication continues until every slot has the item
//! or a hint on disk. Meanwhile the hint ledger counts the write as owed to the owners that lack it.

use super::{Answer, QuorumWrite};
use crate::{
    dispatch::Late,
    quorum::{Ask, AskState},
    request::replica_lag::HINT_UNKNOWN_MAX,
    ring::Seat,
    vnode::HintLedger,
};
use rondel_proto::id::NodeId;
use smallvec::SmallVec;
use std::{sync::Arc, time::Duration};

/// The minimum time for a slot to receive an acknowledged write or a hint. It exceeds the hedge delays, however short the
/// client's deadline was.
const REST_MIN: Duration = Duration::from_secs(5);

/// An acknowledged write that has not reached all replicas counts as a hint after this long. Otherwise the cluster
/// could appear settled between the reply and the hint.
const OWED_AFTER: Duration = Duration::from_millis(50);

/// `OWED_AFTER` for a write that waits for no disk. Replicas may keep it in memory for half a second.
const LAZILY_OWED_AFTER: Duration = Duration::from_millis(600);

/// The nodes that a write has yet to reach, as recorded in the hint ledger.
struct Owed {
    ledger: Arc<HintLedger>,
    nodes: Vec<NodeId>,
}

impl Owed {
    fn are(&mut self, nodes: Vec<NodeId>) {
        self.ledger.owe(&nodes);
        self.ledger.owe_no_more(&self.nodes);
        self.nodes = nodes;
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        self.ledger.owe_no_more(&self.nodes);
    }
}

impl QuorumWrite {
    /// Continues after the reply to the client, until every slot has the item or a hint.
    pub(super) fn finish_in_background(mut self: Box<Self>) {
        // The last response often arrives together with the one that completes the quorum, and then needs no task.
        while let Some(answer) = self.answers.pop() {
            self.take_late(answer);
        }
        if !self.has_item || self.is_over() {
            return;
        }
        let late = Late::new(&self.shared, self.spec.at.position, self.not_there());
        let env = self.shared.env.clone();
        env.clone().spawn("write-rest", async move {
            let late = self.finish(late).await;
            if !late.is_empty() {
                env.sleep(HINT_UNKNOWN_MAX).await;
            }
        });
    }

    /// Records a response after the reply to the client. A copy that has expired must leave time for its hint.
    fn take_late(&mut self, answer: Answer) {
        if matches!(answer, (_, Some(Err(_)))) {
            self.spec.deadline = self.spec.deadline.max(self.shared.env.now() + REST_MIN);
        }
        self.take(answer);
    }

    /// Gives back the memory of a write that has met its quorum, or else one silent replica would hold up all large writes.
    ///
    /// The transport's queue bounds the copies for a peer. Only the charge bounds those that wait here to become hints.
    pub(super) fn release_charge(&mut self) {
        let is_own_hint = |ask: &Ask| ask.node == self.shared.me && ask.stand_in != 0;
        let mut waiting = self.sent.iter().filter(|sent| !sent.answered);
        if self.charge.is_some() && !waiting.any(|sent| is_own_hint(self.tally.ask(sent.ask))) {
            self.charge = None;
        }
    }

    fn is_over(&self) -> bool {
        self.overtaken.is_none() && self.sent.iter().all(|sent| sent.answered)
    }

    /// Finishes replication, and returns the owners that have neither the item nor a hint.
    async fn finish(mut self: Box<Self>, mut late: Late) -> Late {
        let env = self.shared.env.clone();
        let mut owed = Owed { ledger: self.shared.handoff.hints.clone(), nodes: Vec::new() };
        let waited = self.spec.quorum.waits_for_a_disk();
        let mut now = env.now();
        let owed_from = now + if waited { OWED_AFTER } else { LAZILY_OWED_AFTER };
        self.spec.deadline = self.spec.deadline.max(now + REST_MIN);
        // This node's disk may hang.
        let charged_until = now + REST_MIN;
        while !self.is_over() {
            self.release_charge();
            if now >= charged_until {
                self.charge = None;
            }

            if self.catch_up().await.is_err() && self.overtaken.take().is_some() {
                // This node could not learn the new owners. Fallbacks accept the write regardless.
                std::mem::take(&mut self.refused).into_iter().for_each(|index| self.stand_in_for(index));
            }
            let is_late = now >= owed_from;
            if is_late {
                owed.are(self.outstanding());
            }
            let look_again = if is_late { self.spec.deadline } else { owed_from };
            let wake = self.next_hedge(false).unwrap_or(self.spec.deadline).min(look_again);
            let wake = if self.charge.is_some() { wake.min(charged_until) } else { wake };
            match env.timeout_at(wake, self.answers.next()).await {
                Ok(answer) => {
                    self.take_late(answer);
                    let not_there = self.not_there();
                    late.retain(|owner| not_there.contains(&owner));
                }
                // This node may have stalled past the deadline. Write hints for the outstanding replicas now.
                Err(_) if env.now() >= self.spec.deadline => {
                    if self.outstanding().is_empty() {
                        break;
                    }
                    self.spec.deadline = env.now() + REST_MIN;
                    self.hedge_late(false);
                }
                Err(_) => self.hedge_late(false),
            }
            if !self.is_over() {
                now = env.now();
            }
        }
        late
    }

    /// Returns the owners that have not acknowledged the item, even in memory.
    fn not_there(&self) -> SmallVec<NodeId, 2> {
        let has = |seat: &Seat| {
            let mut asks = self.tally.asks().map(|(_, ask)| ask);
            asks.any(|ask| {
                ask.node == seat.member.node
                    && ask.owned >> seat.slot & 1 == 1
                    && matches!(ask.state, AskState::Accepted | AskState::Acked)
            })
        };
        self.list.seats().iter().filter(|seat| !has(seat)).map(|seat| seat.member.node).collect()
    }

    /// Returns the owners that will lack the write if the pending, unhedged requests never complete: those asked
    /// directly, and those whose fallback was asked.
    fn outstanding(&self) -> Vec<NodeId> {
        let waiting = self.sent.iter().filter(|sent| !sent.answered && !sent.hedged);
        let asks: Vec<Ask> = waiting.map(|sent| *self.tally.ask(sent.ask)).collect();
        let stood_for = asks.iter().fold(0, |slots, ask| slots | ask.stand_in);
        let has_stored = |node| {
            self.tally
                .asks()
                .any(|(_, ask)| ask.node == node && ask.owned != 0 && ask.state == AskState::Acked)
        };
        let seats = self.list.seats().iter().map(|seat| (seat.slot, seat.member.node));
        let lack = seats.filter(|(slot, node)| {
            let waited_for = asks.iter().any(|ask| ask.node == *node && ask.owned >> slot & 1 == 1);
            waited_for || (stood_for >> slot & 1 == 1 && !has_stored(*node))
        });
        lack.map(|(_, node)| node).collect()
    }
}
