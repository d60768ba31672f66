//! Proposals: applying a batch of operations to a register's newest value, and resolving earlier attempts.

use super::{
    Expectation, Item, Payload, Swap,
    envelope::{Attachments, Holder},
    item::Stamp,
    message::{CHECK, EXPIRE, GET, SWAP},
};
use crate::env::ClockReading;
use bytes::Bytes;
use rondel_proto::{Msg, Wire};

/// The number of writes that a row remembers.
const RECENT_MAX: usize = 16;

/// A register as one operation finds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Snapshot<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) payload: Option<&'a Payload>,
    pub(crate) token: u64,
    pub(crate) next_token: u64,
    pub(crate) time: ClockReading,
    pub(crate) all_upgraded: bool,
}

/// What an operation does to a register.
#[derive(Debug)]
pub(crate) enum Effect {
    None,
    Set(Payload),
    Delete,
    /// The value stays, but is proposed again.
    Resend,
    /// The value stays, and the operation's transaction is cancelled.
    Cancel,
}

impl Effect {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Set(_) | Self::Delete)
    }
}

/// The result of an operation.
pub(crate) struct Alteration {
    pub(crate) effect: Effect,
    pub(crate) reply: Bytes,
}

/// An application's operation. An error is the reason for its refusal.
pub(crate) type OperationFn = fn(&Bytes, Snapshot<'_>) -> Result<Alteration, String>;

/// The item that a round will propose, while operations are applied to it.
pub(crate) struct Proposal {
    /// The item, without its envelope.
    pub(super) item: Item,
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
    pub(crate) fn new(newest: Option<Item>, token_floor: u64) -> Self {
        let mut item = newest.unwrap_or_else(|| Item::tombstone(token_floor));
        let (attachments, sharers) = item.detach_with_sharers();
        Self { item, attachments, sharers, token_floor, is_changed: false, must_resend: false }
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn must_resend(&self) -> bool {
        self.must_resend
    }

    pub(crate) fn snapshot<'a>(
        &'a self,
        key: &'a [u8],
        time: ClockReading,
        all_upgraded: bool,
    ) -> Snapshot<'a> {
        let Item { payload, token, .. } = &self.item;
        Snapshot {
            key,
            payload: payload.as_ref(),
            token: *token,
            next_token: self.next_token(),
            time,
            all_upgraded,
        }
    }

    /// Evaluates one of core's own operations.
    pub(crate) fn built_in(&self, message: u16, body: &Bytes) -> Result<Alteration, String> {
        let item = &self.item;
        let (effect, reply) = match message {
            SWAP => {
                let Swap { expected, payload } = decode(body)?;
                let holds = self.meets(expected);
                let effect = if holds { payload.map_or(Effect::Delete, Effect::Set) } else { Effect::Cancel };
                (effect, holds.then(|| self.next_token()).encode())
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
            _ => return Err(format!("the register has no operation {message}: add it in `fn operations`")),
        };
        Ok(Alteration { effect, reply })
    }

    pub(crate) fn apply(&mut self, effect: Effect) {
        self.item.payload = match effect {
            Effect::None | Effect::Cancel => return,
            Effect::Resend => return self.must_resend = true,
            Effect::Set(payload) => Some(payload),
            Effect::Delete => None,
        };
        self.item.token = self.next_token();
        self.item.due_ms = self.item.lifetime_ms();
        self.is_changed = true;
    }

    pub(crate) fn payload(&self) -> Option<&Payload> {
        self.item.payload.as_ref()
    }

    /// Stores the same value in another shape. Like a lock, this keeps the token and the expiry time.
    pub(crate) fn reshape(&mut self, payload: Option<Payload>) {
        self.is_changed |= self.item.payload != payload;
        self.item.payload = payload;
        // If the value has that shape already, the sender's replica is behind.
        self.must_resend = true;
    }

    /// Returns the item to propose, without its ballot. If it has changed, its history records the attempt `id`.
    pub(crate) fn finish(mut self, id: u64) -> Item {
        if self.is_changed {
            let recent = &mut self.item.recent;
            recent.push(Stamp { id, token: self.item.token });
            recent.drain(..recent.len().saturating_sub(RECENT_MAX));
            if self.item.payload.is_none() {
                self.item.due_ms = self.item.lifetime_ms();
            }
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

pub(crate) fn decode<T: Wire>(body: &Bytes) -> Result<T, String> {
    Ok(Msg::<T>::from_bytes(body.clone()).map_err(|bad| bad.to_string())?.to_owned())
}

/// A batch's proposals that some acceptor may have accepted, each with the replies that it would give.
pub(crate) struct Attempts<T>(Vec<(Stamp, T)>);

/// What a register's history says about a batch's earlier attempts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolution<T> {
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
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, id: u64, token: u64, replies: T) {
        self.0.push((Stamp { id, token }, replies));
    }

    pub(crate) fn resolve(&self, newest: Option<&Item>) -> Resolution<&T> {
        let recent = newest.map_or(&[][..], |item| &item.recent);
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

    fn written(base: Option<Item>, id: u64) -> Item {
        let mut proposal = Proposal::new(base, 0);
        proposal.apply(Effect::Set(Payload { schema: 0, ttl_ms: None, bytes: Vec::new() }));
        proposal.finish(id)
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
        proposal.apply(Effect::Delete);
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
