//! Proposals: applying a batch of operations to a register's newest value, and resolving earlier attempts.
//!
//! A row holds the ids of its latest writes. An earlier attempt that is among them has taken effect. One that is not is
//! void once a higher ballot is chosen, if the history reaches back far enough. Otherwise its outcome is unknown.

use super::{
    CallAttempt, DeltaSwap, DroppedReceipts, Expectation, Item, Payload, Receipt, Swap,
    annex::{self, Annex},
    delta,
    envelope::{Attachments, Holder, Version},
    item::Stamp,
    message::{CHECK, EXPIRE, GET, SWAP, SWAP_DELTA},
};
use crate::env::ClockReading;
use bytes::Bytes;
use rondel_proto::{Msg, Wire, message::BadArchive};

/// The number of writes that a row remembers.
const RECENT_MAX: usize = 16;

/// A register as one operation finds it.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
pub struct Snapshot<'a> {
    pub key: &'a [u8],
    pub payload: Option<&'a Payload>,
    pub token: u64,
    pub next_token: u64,
    pub time: ClockReading,
    pub all_upgraded: bool,
    /// The cluster may write the [annex].
    pub is_finalized: bool,
    /// The value's time to live has run out.
    pub is_due: bool,
    /// What an earlier attempt of the operation's call has left.
    pub receipt: Option<Receipt>,
    /// See [`Proposal::may_have_lost_receipt`].
    pub may_have_lost_receipt: bool,
}

/// What an operation does to a register.
#[derive(Debug)]
pub enum Effect {
    None,
    Set(Payload),
    Delete,
    /// The value stays, but is proposed again.
    Resend,
    /// The value stays, and the operation's transaction is cancelled.
    Cancel,
}

impl Effect {
    #[doc(hidden)]
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Set(_) | Self::Delete)
    }
}

/// The result of an operation.
pub struct Alteration {
    pub effect: Effect,
    pub reply: Bytes,
    /// A new value continues the time to live of the old one.
    pub keeps_ttl: bool,
    /// A write leaves a receipt for the operation's call.
    pub wants_receipt: bool,
}

/// An application's operation. An error is the reason for its refusal.
pub type OperationFn = fn(&Bytes, Snapshot<'_>) -> Result<Alteration, String>;

/// The item that a round will propose, while operations are applied to it.
pub struct Proposal {
    /// The item, without its envelope and its annex.
    pub(super) item: Item,
    pub(super) annex: Annex,
    pub(crate) attachments: Attachments,
    /// The holders of shared locks. There are none beside an intent.
    pub(super) sharers: Vec<Holder>,
    /// All new tokens are greater than this.
    token_floor: u64,
    pub(super) is_changed: bool,
    must_resend: bool,
}

impl Proposal {
    /// Starts from the newest accepted item. Without one, the proposal is a tombstone.
    #[doc(hidden)]
    pub fn new(newest: Option<Item>, token_floor: u64) -> Self {
        let mut item = newest.unwrap_or_else(|| Item::tombstone(token_floor));
        let (attachments, sharers) = item.detach_with_sharers();
        let annex = Annex::take(&mut item.recent);
        Self { item, annex, attachments, sharers, token_floor, is_changed: false, must_resend: false }
    }

    #[doc(hidden)]
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    #[doc(hidden)]
    pub fn must_resend(&self) -> bool {
        self.must_resend
    }

    /// Returns the register as an attempt finds it, in a cluster that is upgraded and finalized.
    #[doc(hidden)]
    pub fn snapshot<'a>(
        &'a self,
        key: &'a [u8],
        time: ClockReading,
        attempt: Option<CallAttempt>,
    ) -> Snapshot<'a> {
        let Item { payload, token, due_ms, .. } = &self.item;
        Snapshot {
            key,
            payload: payload.as_ref(),
            token: *token,
            next_token: self.next_token(),
            time,
            all_upgraded: true,
            is_finalized: true,
            is_due: payload.is_some() && *due_ms == Some(0),
            receipt: attempt.and_then(|attempt| self.annex.receipts.of(attempt.call)),
            may_have_lost_receipt: false,
        }
    }

    /// Whether an earlier attempt of the call may have left a receipt that the register has dropped.
    #[doc(hidden)]
    pub fn may_have_lost_receipt(
        &self,
        attempt: CallAttempt,
        time: ClockReading,
        dropped: &DroppedReceipts,
    ) -> bool {
        self.annex.receipts.may_have_lost(attempt.call, attempt.is_retry(), time, dropped)
    }

    /// Records that the call has made the latest write.
    #[doc(hidden)]
    pub fn add_receipt(&mut self, attempt: CallAttempt, time: ClockReading, dropped: &mut DroppedReceipts) {
        self.annex.receipts.add(attempt.call, self.item.token, time, dropped);
    }

    /// Whether a later attempt of the same call has reached the register.
    #[doc(hidden)]
    pub fn refuses(&self, attempt: CallAttempt) -> bool {
        self.annex.refuses(attempt)
    }

    /// Makes the register refuse the call's earlier attempts. Like a lock, this keeps the token and the expiry time.
    #[doc(hidden)]
    pub fn fence(&mut self, attempt: CallAttempt, now_ms: u64) {
        self.is_changed |= self.annex.fence(attempt, now_ms);
    }

    /// Drops old fences if the item is proposed for another reason.
    #[doc(hidden)]
    pub fn drop_expired_fences(&mut self, passed_ms: u64) {
        self.annex.drop_expired_fences(passed_ms);
    }

    /// Evaluates one of core's own operations.
    #[doc(hidden)]
    pub fn built_in(&self, message: u16, body: &Bytes) -> Result<Alteration, OperationError> {
        let item = &self.item;
        let (effect, reply) = match message {
            SWAP => {
                let Swap { expected, payload } = decode(body)?;
                let holds = self.meets(expected);
                let effect = if holds { payload.map_or(Effect::Delete, Effect::Set) } else { Effect::Cancel };
                (effect, holds.then(|| self.next_token()).encode())
            }
            SWAP_DELTA => {
                let DeltaSwap { token, payload } = decode(body)?;
                let base = item.payload.as_ref().filter(|_| item.token == token);
                let bytes = base.and_then(|base| delta::apply(&base.bytes, &payload.bytes));
                let reply = bytes.is_some().then(|| self.next_token()).encode();
                let set = |bytes: Vec<u8>| Effect::Set(Payload { bytes: bytes.into(), ..payload });
                (bytes.map_or(Effect::Cancel, set), reply)
            }
            CHECK => {
                let holds = self.meets(decode(body)?);
                (if holds { Effect::None } else { Effect::Cancel }, holds.then_some(item.token).encode())
            }
            GET => {
                let mut found = Item { token: item.token, payload: item.payload.clone(), ..Item::default() };
                found.attach(self.attachments.clone(), Vec::new());
                (Effect::None, Some(found).encode())
            }
            EXPIRE => {
                // The token would not do: the sender's row may hold a value with this token that was never chosen.
                let write = decode::<Option<u64>>(body)?.map(|id| Stamp { id, token: item.token });
                let is_due =
                    item.payload.is_some() && write.is_some_and(|write| item.recent.contains(&write));
                (if is_due { Effect::Delete } else { Effect::Resend }, Bytes::new())
            }
            _ => return Err(OperationError::Unknown(message)),
        };
        Ok(Alteration { effect, reply, keeps_ttl: false, wants_receipt: false })
    }

    /// Applies the result of an operation, and returns its reply.
    #[doc(hidden)]
    pub fn apply(&mut self, altered: Alteration) -> Bytes {
        let Alteration { effect, reply, keeps_ttl, .. } = altered;
        let payload = match effect {
            Effect::Set(payload) => Some(payload),
            Effect::Delete => None,
            Effect::None | Effect::Cancel | Effect::Resend => {
                self.must_resend |= matches!(effect, Effect::Resend);
                return reply;
            }
        };

        let token = self.next_token();
        self.replace(Version { token, payload }, keeps_ttl);
        reply
    }

    /// Stores a write, and returns the version that it replaces.
    pub(super) fn replace(&mut self, mut write: Version, keeps_ttl: bool) -> Version {
        let old = Version { token: self.item.token, payload: self.item.payload.take() };
        let kept = old.payload.as_ref().zip(write.payload.as_mut()).filter(|_| keeps_ttl);
        let kept_ttl_ms = kept.and_then(|(old, new)| {
            new.ttl_ms = old.ttl_ms;
            old.ttl_ms
        });

        self.item.token = write.token;
        self.item.payload = write.payload;
        self.is_changed = true;
        // The acceptors recognize their running timer by the write that has started it.
        self.annex.timer = kept_ttl_ms.map(|_| self.annex.timer.unwrap_or(old.token));
        if kept_ttl_ms.is_none() {
            self.item.due_ms = self.item.lifetime_ms();
        }
        old
    }

    #[doc(hidden)]
    pub fn payload(&self) -> Option<&Payload> {
        self.item.payload.as_ref()
    }

    /// Stores the same value in another shape. Like a lock, this keeps the token and the expiry time.
    #[doc(hidden)]
    pub fn reshape(&mut self, payload: Option<Payload>) {
        self.is_changed |= self.item.payload != payload;
        self.item.payload = payload;
        // If the value has that shape already, the sender's replica is behind.
        self.must_resend = true;
    }

    /// Returns the item to propose, without its ballot. If it has changed, its history records the attempt `id`.
    #[doc(hidden)]
    pub fn finish(mut self, id: u64) -> Item {
        if self.is_changed {
            let recent = &mut self.item.recent;
            recent.push(Stamp { id, token: self.item.token });
            recent.drain(..recent.len().saturating_sub(RECENT_MAX));
        }
        self.annex.put(&mut self.item.recent);
        if self.is_changed && self.item.payload.is_none() {
            self.item.due_ms = self.item.lifetime_ms();
        }

        self.item.attach(self.attachments, self.sharers);
        Item { evidence: 0, ..self.item }
    }

    fn meets(&self, expected: Expectation) -> bool {
        match expected {
            Expectation::Any => true,
            Expectation::Absent => self.item.payload.is_none(),
            Expectation::Present => self.item.payload.is_some(),
            Expectation::Token(token) => self.item.payload.is_some() && self.item.token == token,
        }
    }

    pub(super) fn next_token(&self) -> u64 {
        self.item.token.max(self.token_floor).saturating_add(1)
    }
}

/// Why an operation on a register can't be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// The operation's body is invalid.
    #[error(transparent)]
    Malformed(#[from] BadArchive),
    /// No operation has this number.
    #[error("the register has no operation {0}: add it in `fn operations`")]
    Unknown(u16),
}

pub fn decode<T: Wire>(body: &Bytes) -> Result<T, BadArchive> {
    Ok(Msg::<T>::from_bytes(body.clone())?.to_owned())
}

/// A batch's proposals that some acceptor may have accepted, each with the replies that it would give.
pub struct Attempts<T>(Vec<(Stamp, T)>);

/// What a register's history says about a batch's earlier attempts.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolution<T> {
    /// This attempt is part of the history.
    Applied(T),
    /// No attempt is. They can't take effect once a higher ballot is chosen.
    NotApplied,
    /// The history is too short to tell.
    Unknown,
}

impl<T> Default for Attempts<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Attempts<T> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn push(&mut self, id: u64, token: u64, replies: T) {
        self.0.push((Stamp { id, token }, replies));
    }

    pub fn resolve(&self, newest: Option<&Item>) -> Resolution<&T> {
        let recent = newest.map_or(&[][..], |item| annex::stamps(&item.recent));
        if let Some((_, replies)) = self.0.iter().find(|(stamp, _)| recent.contains(stamp)) {
            return Resolution::Applied(replies);
        }
        // Stamps can share a token, since a lock does not change it.
        let may_be_dropped = |(stamp, _): &(Stamp, T)| stamp.token <= recent[0].token;
        match recent.len() >= RECENT_MAX && self.0.iter().any(may_be_dropped) {
            true => Resolution::Unknown,
            false => Resolution::NotApplied,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alteration(effect: Effect) -> Alteration {
        Alteration { effect, reply: Bytes::new(), keeps_ttl: false, wants_receipt: false }
    }

    fn set(ttl_ms: Option<u64>) -> Alteration {
        alteration(Effect::Set(Payload { schema: 0, ttl_ms, bytes: Bytes::new().into() }))
    }

    fn altered(base: Option<Item>, alteration: Alteration, id: u64) -> Item {
        let mut proposal = Proposal::new(base, 0);
        proposal.apply(alteration);
        proposal.finish(id)
    }

    fn written(base: Option<Item>, id: u64) -> Item {
        altered(base, set(None), id)
    }

    fn attempt(number: u16) -> CallAttempt {
        CallAttempt::new(rondel_proto::id::RequestId(1), number.try_into().unwrap())
    }

    #[test]
    fn a_fence_outlasts_overwrites_and_a_delete_and_prolongs_the_tombstone() {
        let mut proposal = Proposal::new(Some(written(None, 1)), 0);
        proposal.fence(attempt(2), 0);
        let fenced = proposal.finish(2);
        assert_eq!(fenced.token, 1);

        let overwritten = (3..100).fold(fenced, |item, id| written(Some(item), id));
        let deleted = altered(Some(overwritten), alteration(Effect::Delete), 100);
        assert_eq!((&deleted.payload, deleted.due_ms), (&None, Some(annex::FENCE_RETENTION_MS)));
        assert!(Proposal::new(Some(deleted), 0).refuses(attempt(1)));
    }

    #[test]
    fn an_annex_does_not_count_as_history() {
        let mut proposal = Proposal::new(Some(written(None, 1)), 0);
        proposal.fence(attempt(2), 0);
        let newest = (3..100).fold(proposal.finish(2), |item, id| written(Some(item), id));

        let mut attempts = Attempts::default();
        attempts.push(500, newest.token, "reply");
        assert_eq!(attempts.resolve(Some(&newest)), Resolution::NotApplied);
    }

    #[test]
    fn an_acceptor_keeps_its_timer_only_across_writes_that_keep_the_time_to_live() {
        let keeping = || Alteration { keeps_ttl: true, ..set(None) };
        let started = altered(None, set(Some(1_000)), 1);
        let row = Msg::new(&started.clone().imported(None, 5_000));
        let due_ms = |item: &Item| item.clone().imported(Some(&row), 5_400).due_ms;

        let kept = altered(Some(altered(Some(started), keeping(), 2)), keeping(), 3);
        assert_eq!(due_ms(&kept), Some(6_001));

        let restarted = altered(Some(kept), set(Some(1_000)), 4);
        assert_eq!(due_ms(&altered(Some(restarted), keeping(), 5)), Some(6_401));
    }

    #[test]
    fn an_attempt_is_resolved_as_long_as_the_history_reaches_back_to_it() {
        let (mut own, mut rival) = (written(None, 1), written(None, 2));
        let mut attempts = Attempts::default();
        attempts.push(1, own.token, "reply");
        assert_eq!(attempts.resolve(None), Resolution::NotApplied);
        for id in 100..100 + RECENT_MAX as u64 {
            assert_eq!(attempts.resolve(Some(&own)), Resolution::Applied(&"reply"));
            assert_eq!(
                attempts.resolve(Some(&rival)) == Resolution::NotApplied,
                rival.recent.len() < RECENT_MAX
            );
            (own, rival) = (written(Some(own), id), written(Some(rival), id));
        }
        assert_eq!(attempts.resolve(Some(&own)), Resolution::Unknown);
        assert_eq!(attempts.resolve(Some(&rival)), Resolution::Unknown);
    }

    #[test]
    fn an_attempt_is_unknown_after_stamps_with_its_token_have_displaced_it() {
        let recent = (100..).take(RECENT_MAX).map(|id| Stamp { id, token: 7 }).collect();
        let mut attempts = Attempts::default();
        attempts.push(1, 7, "reply");

        assert_eq!(
            attempts.resolve(Some(&Item { token: 7, recent, ..Item::default() })),
            Resolution::Unknown
        );
    }

    #[test]
    fn tokens_grow_across_deletes_and_stay_above_the_floor() {
        let mut proposal = Proposal::new(Some(written(None, 1)), 0);
        proposal.apply(alteration(Effect::Delete));
        assert_eq!(written(Some(proposal.finish(2)), 3).token, 3);
        assert_eq!(Proposal::new(None, 40).next_token(), 41);
    }

    #[test]
    fn an_expiry_deletes_only_the_write_that_it_names() {
        let proposal = Proposal::new(Some(written(None, 1)), 0);
        let effect = |id: u64| proposal.built_in(EXPIRE, &Some(id).encode()).unwrap().effect;
        assert!(matches!((effect(1), effect(2)), (Effect::Delete, Effect::Resend)));
    }
}
