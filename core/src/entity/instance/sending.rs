//! The sender's side of a send: notifies the receivers, and removes from the outbox what they have applied.

use super::{EntityInstance, turns::count_failure};
use crate::{
    entity::{
        message::{DeliveryReport, EntityAction, HostOutcome, HostReply},
        record::Address,
        route::{self, TIMEOUT_DEFAULT},
    },
    register::RegisterError,
};

/// The receivers that one entity notifies at once.
const DELIVERIES_MAX: usize = 64;
/// A long outbox is stored once it has lost a queue for every this many that remain.
const REMOVED_SHARE: usize = 4;

impl EntityInstance {
    /// Notifies the receivers of the sends that are due. The record must be committed.
    pub(super) fn start_deliveries(&mut self) {
        let now_ms = self.node.env().unix_ms();
        let mut load = None;
        for queue in self.record.outbox.iter().filter(|queue| queue.retry.is_due(now_ms)) {
            if self.deliveries.len() >= DELIVERIES_MAX {
                return;
            }
            if self.deliveries.iter().any(|(receiver, _)| *receiver == queue.receiver) {
                continue;
            }

            // The instance takes turns meanwhile, since the receiver may call it, or be the sender itself.
            let node = self.node.clone();
            let mailbox = self.mailbox.clone();
            let receiver = queue.receiver.clone();
            let load = *load.get_or_insert_with(|| self.record.outbox_load());
            let delivery = self.node.env().spawn("entity-send", async move {
                let notice = EntityAction::Receive(mailbox.address.clone());
                let outcome = route::ask(&node, receiver.clone(), notice, load.into(), TIMEOUT_DEFAULT).await;
                mailbox.post_delivery(receiver, outcome);
            });
            self.deliveries.push((queue.receiver.clone(), delivery.abort_on_drop()));
        }
    }

    pub(super) fn finish_delivery(&mut self, receiver: &Address, outcome: HostOutcome) {
        self.deliveries.retain(|(notified, _)| notified != receiver);
        let outbox = &mut self.record.outbox;
        let Some(place) = outbox.iter().position(|queue| queue.receiver == *receiver) else { return };

        // The queue goes to the end, so that busy receivers can't starve the others.
        let mut queue = outbox.remove(place);
        let work = || format!("send to {receiver}");
        match outcome {
            Ok(HostReply::Received(DeliveryReport { applied, failed })) => {
                if let Some(last) = applied.and_then(|id| queue.position(id)) {
                    queue.remove_prefix(last + 1);
                }
                if let Some((_, failure)) = failed.filter(|(id, _)| queue.position(*id) == Some(0)) {
                    count_failure(&self.node, &self.mailbox, &mut queue.retry, &work(), &failure);
                }
            }
            Err(error @ (RegisterError::Refused(_) | RegisterError::NotUpgraded(_))) => {
                count_failure(&self.node, &self.mailbox, &mut queue.retry, &work(), &error.into());
            }
            Ok(_) | Err(RegisterError::Unknown) => {
                queue.retry.defer(self.node.env(), &format!("{}: no answer", work()))
            }
            Err(error) => queue.retry.defer(self.node.env(), &format!("{}: {error}", work())),
        }

        let is_drained = queue.sends.is_empty();
        if !is_drained {
            outbox.push(queue);
        }
        outbox.shrink_to(2 * outbox.len());

        // A removal changes the encoding of all other queues, so a long outbox is stored only as it shrinks by a share.
        // Until then the receipts keep the sends from running again.
        self.unstored_removals += 1;
        let is_long = outbox.len() > DELIVERIES_MAX.max(self.unstored_removals * REMOVED_SHARE);
        self.is_changed |= !(is_drained && is_long);
    }
}
