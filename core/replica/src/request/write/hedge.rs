//! What a quorum write does about a replica that is late or refuses.
//!
//! The slot gets a fallback while the hedge budget lasts. Beyond it the coordinator waits, and keeps the hint itself if the
//! copy fails. A replica that is down or full has taken no copy, so its fallback needs no budget.

use super::{BUSY_MAX, QuorumWrite, Sent};
use crate::{
    dispatch::SizeClass,
    env::Priority,
    overload::{prompt_answer_time, weight_of},
    quorum::{AskId, AskState, Quorum, Unmet},
    reply::FailureCode,
};
use rondel_proto::id::NodeId;
use std::time::{Duration, Instant};

/// A copy is overdue after this long, or after the hedge delay of a large write.
const PATIENCE: Duration = Duration::from_secs(1);

impl QuorumWrite {
    /// Returns when the next pending request is due for a hedge.
    pub(super) fn next_hedge(&self, needed: bool) -> Option<Instant> {
        if self.spec.quorum.strict {
            return None;
        }
        let waiting = self.sent.iter().filter(|sent| !sent.answered && !sent.hedged);
        waiting.map(|sent| self.hedge_time(sent, needed)).min()
    }

    fn hedge_time(&self, sent: &Sent, needed: bool) -> Instant {
        sent.postponed_until.unwrap_or_else(|| sent.at + self.patience(sent.ask, needed))
    }

    /// Returns the hedge delay of a request: the peer's measured delay while the client is waiting, and otherwise the time
    /// after which the copy is overdue.
    fn patience(&self, ask: AskId, needed: bool) -> Duration {
        let ask = self.tally.ask(ask);
        // No hedge is needed if the in-memory acknowledgement is all that the client waits for.
        let counts = || matches!(self.tally.shortfall(), Some(Unmet::Slots { .. }));
        let needed = needed && !(ask.state == AskState::Accepted && counts());
        let is_urgent = needed && ask.node != self.shared.me;

        match SizeClass::of(&self.item) {
            SizeClass::Small => {
                // The fallback of a node that is known to be slow must answer before a forwarding node gives up.
                let overdue = if self.reach.demoted(ask.node) { PATIENCE / 2 } else { PATIENCE };
                if is_urgent { self.shared.score(ask.node).hedge_delay().min(overdue) } else { overdue }
            }
            SizeClass::Large => {
                let delay =
                    self.shared.score_of(ask.node, SizeClass::Large).large_hedge_delay(self.item.len());
                if is_urgent { delay } else { delay.max(PATIENCE) }
            }
        }
    }

    /// Hedges the requests that are due. `needed` says that the client is still waiting.
    pub(super) fn hedge_late(&mut self, needed: bool) {
        let now = self.shared.env.now();
        for index in 0..self.sent.len() {
            let sent = self.sent[index];
            if !sent.answered && !sent.hedged && self.hedge_time(&sent, needed) <= now {
                self.hedge(index, now);
            }
        }
    }

    fn hedge(&mut self, index: usize, now: Instant) {
        let Sent { ask, at, .. } = self.sent[index];
        let overdue_at = at + self.patience(ask, false);
        if now < overdue_at {
            if !self.hedge_within_budget(index, Priority::Low) {
                self.sent[index].postponed_until = Some(overdue_at);
            }
            return;
        }

        let node = self.tally.ask(ask).node;
        if node != self.shared.me && self.overdue.iter().all(|(counted, _)| *counted != index) {
            let copy = self.shared.overload.backlogs.add(node, SizeClass::of(&self.item), self.weight());
            self.overdue.push((index, copy));
        }

        // Without a budget the copy gets until its deadline. A hint now would mostly repeat one that still arrives.
        if !self.hedge_within_budget(index, Priority::High) {
            self.sent[index].postponed_until = Some(now + PATIENCE);
        }
    }

    /// Replaces a replica that has failed with `code`.
    pub(super) fn replace_failed(&mut self, index: usize, code: FailureCode) {
        let is_slow = matches!(code, FailureCode::Overloaded | FailureCode::Expired);
        let is_replaced =
            is_slow && (self.hedge_within_budget(index, Priority::High) || self.keep_hints(index));

        // If this node can't keep the hint either, the slot needs a fallback at any cost.
        if !is_replaced {
            self.stand_in_for(index);
        }
    }

    /// Returns whether an overloaded owner gets the write once more, since PW leaves no other choice.
    pub(super) fn may_ask_again(&self, unmet: Unmet) -> bool {
        let now = self.shared.env.now();
        let are_only_busy = !self.failures.is_empty()
            && self.failures.iter().all(|(_, failure)| failure.code == FailureCode::Overloaded);

        matches!(unmet, Unmet::Owners { .. })
            && are_only_busy
            && self.sent.first().is_some_and(|first| now < first.at + BUSY_MAX)
            && self.shared.affords(&self.shared.overload.write_hedges, self.weight(), Priority::High)
    }

    /// Gives the slots of a slow replica to their next fallbacks, and returns false if the budget forbids that.
    fn hedge_within_budget(&mut self, index: usize, priority: Priority) -> bool {
        let weight = self.weight();
        if !self.spec.quorum.strict
            && !self.shared.affords(&self.shared.overload.write_hedges, weight, priority)
        {
            return false;
        }

        let first_hedge = self.sent.len();
        self.stand_in_for(index);
        match self.sent.get_mut(first_hedge) {
            // An early hedge often wins by chance, and this node's own speed says nothing about the other members.
            Some(hedge) => {
                hedge.is_refundable =
                    priority == Priority::High && self.tally.ask(hedge.ask).node != self.shared.me;
            }
            None if self.spec.quorum.strict => {}
            None => self.shared.overload.write_hedges.refund(weight),
        }
        true
    }

    /// Records a replica's final response.
    pub(super) fn note_response(&mut self, index: usize, is_stored: bool) {
        self.overdue.retain(|(counted, _)| *counted != index);

        // A fallback that answers promptly shows that only the owner is slow.
        let Sent { at, is_refundable, .. } = self.sent[index];
        if is_refundable && is_stored && self.shared.env.now() < at + prompt_answer_time(self.item.len()) {
            self.shared.overload.write_hedges.refund(self.weight());
        }
    }

    /// Gives the slots of a replica to their next fallbacks.
    pub(super) fn stand_in_for(&mut self, index: usize) {
        self.sent[index].hedged = true;
        if !self.has_item {
            return;
        }
        for slot in self.slots_of(index) {
            let Some(ask) = self.next_fallback(slot).and_then(|next| self.tally.hedge(slot, next)) else {
                continue;
            };
            self.shared.metrics.hedged_writes.increment(1);
            self.send(ask);
        }
    }

    /// Stores the hints for a replica's slots on this node. Returns false if it is no replica, or has been asked for one of them.
    fn keep_hints(&mut self, index: usize) -> bool {
        let me = self.shared.me;
        let is_asked = self.slots_of(index).any(|slot| self.asked_for(slot).contains(&me));
        if is_asked || self.list.entry(me).is_none() || !self.has_item {
            return false;
        }

        self.sent[index].hedged = true;
        for slot in self.slots_of(index) {
            if let Some(ask) = self.tally.hedge(slot, me) {
                self.send(ask);
            }
        }
        true
    }

    fn next_fallback(&self, slot: u8) -> Option<NodeId> {
        let excluding = self.asked_for(slot);
        let preferences = self.topology.preference_list(self.list.partition());
        let next = preferences.next_fallback(&self.list, slot, &excluding, |node| self.reach.up(node))?;
        Some(self.hint_holder(next, &excluding))
    }

    /// Returns the node that stores a hint. A `fallback` that is a replica already adds no copy, so the coordinator keeps
    /// the hint for a large item itself, and does not send the item again.
    fn hint_holder(&self, fallback: NodeId, excluding: &[NodeId]) -> NodeId {
        let me = self.shared.me;
        let is_replica = |node| self.list.entry(node).is_some();
        let is_redundant = SizeClass::of(&self.item) == SizeClass::Large && is_replica(fallback);
        if is_redundant && is_replica(me) && !excluding.contains(&me) { me } else { fallback }
    }

    /// Sends the item to the replicas that have not been asked. One with a backlog gets a hint instead where that is possible,
    /// since a further copy would lengthen its queue and then be repeated as a hint.
    pub(super) fn send_unless_backlogged(&mut self, asks: &[AskId]) {
        let Quorum { n, need, durable, owners, nodes, .. } = self.spec.quorum;
        let now = self.shared.env.now();
        let mut replicas = n;
        for &ask in asks {
            let index = self.sent.len();
            let reply = self.reply_to(ask, now);
            let is_skipped = replicas > owners.max(2)
                && self.is_only_behind(self.tally.ask(ask).node)
                && (replicas > need.max(durable).max(nodes) || self.hedge_to_other_node(index));

            if is_skipped {
                replicas -= 1;
                reply.fail(FailureCode::Overloaded);
            } else {
                self.send_with(ask, reply);
            }
        }
    }

    /// Whether an owner has a backlog, and the write can go to the others as usual. If all have one, hints would only postpone
    /// the work. The writes then wait, and so cause load shedding.
    fn is_only_behind(&self, node: NodeId) -> bool {
        let class = SizeClass::of(&self.item);
        let entries = self.list.entries();
        self.shared.overload.backlogs.has_backlog(node, class)
            && !self.spec.quorum.strict
            && entries.len() == usize::from(self.spec.quorum.n)
            && entries.iter().all(|entry| entry.owned.count_ones() == 1)
            && !self.all_have_backlogs(class)
    }

    /// Gives a replica's slots to nodes that are no replicas yet, and so count towards the quorum. Returns whether it did.
    fn hedge_to_other_node(&mut self, index: usize) -> bool {
        let is_other = |node: NodeId| self.list.entry(node).is_none();
        let has_others = self.slots_of(index).all(|slot| self.next_fallback(slot).is_some_and(is_other));
        has_others && self.hedge_within_budget(index, Priority::High)
    }

    /// Whether all other replicas have backlogs, and only a refusal can slow the write's client.
    pub(super) fn would_add_to_backlogs(&self, class: SizeClass) -> bool {
        self.spec.yields_to_backlogs() && self.list.entries().len() > 2 && self.all_have_backlogs(class)
    }

    fn all_have_backlogs(&self, class: SizeClass) -> bool {
        let mut others = self.list.entries().iter().filter(|entry| entry.node != self.shared.me);
        others.all(|entry| self.shared.overload.backlogs.has_backlog(entry.node, class))
    }

    fn slots_of(&self, index: usize) -> impl Iterator<Item = u8> + use<> {
        let ask = self.tally.ask(self.sent[index].ask);
        let slots = ask.owned | ask.stand_in;
        (0..16).filter(move |slot| slots >> slot & 1 == 1)
    }

    /// Returns the nodes that were sent the item for a slot.
    fn asked_for(&self, slot: u8) -> Vec<NodeId> {
        let asks = self.tally.asks().filter(|(_, ask)| (ask.owned | ask.stand_in) >> slot & 1 == 1);
        asks.map(|(_, ask)| ask.node).collect()
    }

    fn weight(&self) -> u32 {
        weight_of(self.item.len())
    }
}
