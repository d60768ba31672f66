//! The receiver's side of a send: reads the sender's outbox, applies what follows its receipt, and later drops the receipt.
//!
//! A send gets a random id, and joins its sender's outbox in the commit of its turn. Then:
//!
//! 1. The sender notifies the receiver. The notice may be late, lost or repeated.
//! 2. The receiver loads its record, or creates an empty one.
//! 3. It reads the sender's outbox, and takes the sends after its receipt's id, or all if that id is gone. It runs them in
//!    order, and commits the state with the last id as its new receipt.
//! 4. It replies with that id, and the sender removes its sends to this receiver up to there.
//! 5. Later the receiver reads the sender again, and drops the receipt if its id has left the outbox.
//!
//! A notice carries no send, so a late one can repeat nothing. A receipt is therefore needed only while its send is in the
//! outbox, and no clock decides when to drop it.
//!
//! `xtask/models/src/sends.rs` fails without any of these further rules:
//!
//! * The receiver loads first, and uses one read of a sender at a time. An old outbox would lack the id of a newer
//!   receipt, so all its sends would run again.
//! * Ids are random. A deleted sender would count from zero again, and a late reply could remove a send that has not
//!   run.
//! * Only step 5 drops a receipt, since the sender may have missed the reply. If there are too many, further senders
//!   wait.
//! * The sender removes only a prefix of its sends to a receiver. A later send that is cancelled keeps its place,
//!   because a receipt may name it. It can still run if the receiver has already read it.

use super::{
    EntityInstance, IfVacant, InstanceError,
    turns::{TurnCause, TurnKind},
};
use crate::{
    Cluster,
    entity::{
        error::refused,
        host::EntityHost,
        mailbox::MailBatch,
        message::{DeliveryReport, EntityAction, FailedAttempt, HostOutcome, HostReply},
        outbox::{LOAD_LARGE, OutboxView, ReadOutbox},
        record::{Address, EntityRecord, Invocation, SendReceipt},
    },
    register::RegisterError,
    request::{RequestError, register},
};
use futures_util::future::join_all;
use std::time::{Duration, Instant};

/// The most senders that a receiver remembers. Further ones wait.
const RECEIPTS_MAX: usize = 256;
/// From this number on, a receiver drops receipts without waiting for its next cleanup.
const RECEIPTS_CROWDED: usize = RECEIPTS_MAX / 2;
/// The receiver's callers wait during the read of a sender.
const SENDER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a batch goes on applying sends, before the next requests have their turn.
const TIME_SLICE: Duration = Duration::from_secs(1);

/// The sends for this entity that a batch has found in the outboxes of its senders.
#[derive(Default)]
pub(super) struct ObservedSenders {
    outboxes: Vec<(Address, Result<OutboxView, RegisterError>)>,
    first_send_at: Option<Instant>,
}

impl EntityInstance {
    /// Reads what a batch needs from other entities, and drops the receipts that this shows to be obsolete.
    pub(super) async fn observe_others(
        &mut self,
        batch: &MailBatch,
    ) -> Result<ObservedSenders, InstanceError> {
        let notices = batch.requests.iter().filter_map(|request| match &request.action {
            EntityAction::Receive(sender) => Some(sender.clone()),
            _ => None,
        });
        let mut senders: Vec<Address> = notices.collect();
        let now_ms = self.node.env().unix_ms();
        let is_cleanup = self.record.cleanup_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if senders.is_empty() && batch.deliveries.is_empty() && !is_cleanup {
            return Ok(ObservedSenders::default());
        }

        // Without a token, a paused instance could apply a send that its successor has applied, and deleted with the entity.
        if !senders.is_empty() && self.token().is_none() {
            self.is_changed = true;
            self.commit(IfVacant::Keep).await?;
        }
        if is_cleanup || !senders.is_empty() && self.record.receipts.len() >= RECEIPTS_CROWDED {
            senders.extend(self.record.receipts.iter().map(|receipt| receipt.sender.clone()));
        }

        // Of two reads of one sender, the later could drop the receipt that the earlier needs.
        senders.sort_unstable_by(|a, b| (&a.kind, &a.key).cmp(&(&b.kind, &b.key)));
        senders.dedup();
        let is_small = |sender: &Address| {
            batch.requests.iter().any(|request| {
                matches!(&request.action, EntityAction::Receive(own) if own == sender)
                    && request.detail < LOAD_LARGE.into()
            })
        };
        let read = |sender| read_outbox(&self.node, sender, &self.mailbox.address, is_small(sender));
        let reads: Vec<_> = senders.iter().map(read).collect();
        let found = join_all(reads).await;
        let outboxes: Vec<_> = senders.into_iter().zip(found).collect();

        // This comes after the reads: if no backup runs now, any later one includes the versions that they have seen.
        let backup = self.shard.marker.running_backup(&self.node).await.map_err(InstanceError)?;
        self.record.keep_image_for(backup);

        for (sender, outbox) in &outboxes {
            let Ok(OutboxView { sends, .. }) = outbox else { continue };
            let is_needed = |receipt: &SendReceipt| sends.iter().any(|send| send.id == receipt.id);
            self.record.receipts.retain(|receipt| receipt.sender != *sender || is_needed(receipt));
        }
        if is_cleanup {
            self.record.cleanup_ms = None;
            self.is_changed = true;
        }
        Ok(ObservedSenders { outboxes, first_send_at: None })
    }

    /// Applies a sender's sends in order, until one fails.
    pub(super) async fn receive(
        &mut self,
        sender: &Address,
        observed: &mut ObservedSenders,
    ) -> Result<HostOutcome, InstanceError> {
        let OutboxView { sends, load } = match observed.outboxes.iter().find(|(address, _)| address == sender)
        {
            Some((_, Ok(outbox))) => outbox,
            Some((_, Err(error))) => return Ok(Err(error.clone())),
            None => return Ok(Err(RegisterError::Unavailable)),
        };
        let applied =
            self.record.receipts.iter().find(|receipt| receipt.sender == *sender).map(|receipt| receipt.id);
        if applied.is_none() && self.record.receipts.len() >= RECEIPTS_MAX {
            return Ok(Err(RequestError::Overloaded.into()));
        }

        let first = sends.iter().position(|send| Some(send.id) == applied).map_or(0, |last| last + 1);
        let mut report = DeliveryReport { applied, failed: None };
        for send in &sends[first..] {
            let now = self.node.env().now();
            if now > *observed.first_send_at.get_or_insert(now) + TIME_SLICE || self.mailbox.is_closed() {
                // A report without progress would cost the sender a write.
                if first == 0 && report.applied == applied {
                    return Ok(Ok(HostReply::Elsewhere(None)));
                }
                break;
            }
            match self.apply_send(send, *load).await? {
                Ok(()) => {}
                // This entity's outbox is full. The sender waits without using an attempt, once it has removed what has run.
                Err(None) if first == 0 && report.applied == applied => {
                    return Ok(Err(RequestError::Overloaded.into()));
                }
                Err(failure) => {
                    report.failed = failure.map(|failure| (send.id, failure));
                    break;
                }
            }

            self.record.receipts.retain(|receipt| receipt.sender != *sender);
            self.record.receipts.push(SendReceipt { sender: sender.clone(), id: send.id });
            self.is_changed = true;
            report.applied = Some(send.id);
        }
        Ok(Ok(HostReply::Received(report)))
    }

    /// Runs a send. An error without a failed attempt means that its turn has found no room in the outbox.
    async fn apply_send(
        &mut self,
        send: &Invocation,
        sender_load: u64,
    ) -> Result<Result<(), Option<FailedAttempt>>, InstanceError> {
        if send.is_cancelled() {
            return Ok(Ok(()));
        }
        let kind = self.mailbox.kind.clone();
        let method = match kind.method(send, None) {
            Ok(method) => method,
            Err(error) => return Ok(Err(Some(error.into()))),
        };

        let cause =
            TurnCause { id: send.id, arguments: &send.arguments, kind: TurnKind::Send { sender_load } };
        let failure = match self.take_turn(method, cause).await?.map(|reply| reply.rejection) {
            Ok(None) => return Ok(Ok(())),
            Err(RegisterError::Request(RequestError::Overloaded)) => {
                self.mailbox.refuse_notices(sender_load, self.node.env().now());
                return Ok(Err(None));
            }
            Ok(Some(rejection)) => FailedAttempt::from(refused(rejection)),
            Err(error) => FailedAttempt::from(error),
        };
        Ok(Err(Some(FailedAttempt {
            error: format!("`{}` failed: {}", method.name, failure.error),
            ..failure
        })))
    }
}

/// Returns the sends for `receiver` in the sender's committed outbox.
async fn read_outbox(
    node: &Cluster,
    sender: &Address,
    receiver: &Address,
    is_small: bool,
) -> Result<OutboxView, RegisterError> {
    let shared = node.shared();
    let records = node
        .registers_named::<EntityRecord>(EntityHost::kind(node, &sender.kind)?.name)
        .timeout(SENDER_TIMEOUT);
    let target = records.target(sender.key.as_bytes())?;
    if !shared.topology().is_some_and(|topology| target.has_majority(shared, &topology)) {
        return Err(RegisterError::Unavailable);
    }

    // The coordinator costs a further hop, but spares each receiver of a fan-out the sends of all the others.
    let _permit = node.entity_host().loads.acquire().await;
    if !is_small && node.is_finalized() {
        return match records.frees_room().alter(&sender.key, &ReadOutbox { receiver: receiver.clone() }).await
        {
            Err(RegisterError::Unknown) => Err(RegisterError::Unavailable),
            read => read,
        };
    }

    let Some(payload) = register::read(shared, &target).await?.and_then(|item| item.payload) else {
        return Ok(OutboxView::default());
    };
    Ok(OutboxView::of(&EntityRecord::view(payload.schema, &payload.bytes)?, receiver))
}
