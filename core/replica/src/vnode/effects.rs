//! What a handler asks of core besides its reply: a tick, deferred work, and the handoff of further keys.

use super::{
    DeferredReply,
    ctx::{Call, Content, Ctx, RowCell},
    handle::Refusal,
    lane::context::LaneContext,
    lifecycle::VnodeEvent,
    service::ErasedVnode,
};
use crate::{
    mergeable::Mergeable,
    reply::{FailureCode, Outcome, ReplyTo},
    ring::Partition,
    vnode::deferred::{Deferred, HandlerId},
};
use bytes::Bytes;
use rondel_proto::{
    Wire,
    id::{Actor, RequestId},
};
use std::time::{Duration, Instant};

/// The bounds of a tick's delay. Without the lower one, a vnode could keep its lane from resting.
const TICK_MIN: Duration = Duration::from_millis(1);
const TICK_MAX: Duration = Duration::from_hours(24 * 365);
/// How long the work of [`Ctx::spawn`] may run.
const SPAWNED_MAX: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) tick_in: Option<Duration>,
    /// The keys that the handler has named, if it has said what it changes.
    pub(crate) touched: Option<Vec<Bytes>>,
    pub(crate) deltas: Vec<KeyDelta>,
    pub(crate) has_lost_writes: bool,
    pub(crate) reply: Option<Deferred>,
    spawned: Vec<Deferred>,
}

/// A value that the other replicas merge in place of a key's whole value.
#[derive(Debug)]
pub(crate) struct KeyDelta {
    pub(crate) key: Bytes,
    pub(crate) shape: u64,
    pub(crate) value: Bytes,
}

impl<I: Wire> Ctx<'_, I> {
    /// Requests one [`VnodeEvent::Tick`] after `delay`, in place of any earlier request.
    ///
    /// A tick does not outlive its vnode, so request the first one at [`VnodeEvent::Started`].
    pub fn tick_in(&mut self, delay: Duration) {
        self.effects().tick_in = Some(delay.clamp(TICK_MIN, TICK_MAX));
    }

    /// Names keys of the vnode's [own state](super::Handoff) that the handler sets or removes, besides the command's key.
    ///
    /// A tick or a partition command should call it even with no keys. Otherwise core must assume that it has changed any.
    pub fn touch<K: AsRef<[u8]>>(&mut self, keys: impl IntoIterator<Item = K>) {
        let keys = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref()));
        self.effects().touched.get_or_insert_default().extend(keys);
    }

    /// As [`Ctx::touch`] for one key, but the other replicas get only `delta`, which has the type of the vnode's values.
    ///
    /// Merging a key's deltas into its old value **must** give its new value. Anti-entropy sends whole values.
    pub fn touch_delta<V: Wire + Mergeable>(&mut self, key: impl AsRef<[u8]>, delta: &V) {
        self.touch([&key]);
        let key = Bytes::copy_from_slice(key.as_ref());
        self.effects().deltas.push(KeyDelta { key, shape: V::SHAPE, value: delta.encode() });
    }

    /// Reports that the vnode's [own state](super::Handoff) lacks acknowledged writes, as after a failed checksum.
    ///
    /// A replica then serves nothing until it has merged the others, and starts again as `Copied`. A sole copy starts again as
    /// `Behind`. A report during such a start is ignored.
    pub fn report_loss(&mut self) {
        self.effects().has_lost_writes = true;
    }

    /// Runs a `Later` after the handler has returned, for at most an hour. No caller waits for it, so core logs its refusal.
    pub fn spawn(&mut self, work: impl DeferredReply<()>) {
        self.effects().spawned.push(work.into_deferred());
    }

    /// Defers the reply to a message that is registered with [`Registry::deferred`](super::Registry::deferred).
    ///
    /// # Errors
    /// Always. The handler **must** return the result, which core replaces with that of `reply`.
    pub fn reply_later<R: Wire + Send>(&mut self, reply: impl DeferredReply<R>) -> Result<R, Refusal> {
        self.effects().reply = Some(reply.into_deferred());
        let rule = "to reply later, register the message with `deferred`, and don't send it with `update`";
        Err(Refusal::Because(rule.into()))
    }

    fn effects(&mut self) -> &mut Effects {
        self.cell.effects.get_or_insert_default()
    }
}

impl LaneContext {
    /// Calls a vnode's event handler, and returns its effects. After a panic, those so far are the error.
    pub(crate) fn tell(
        &self,
        (service, partition): (usize, Partition),
        vnode: &mut dyn ErasedVnode,
        actor: Option<Actor>,
        event: VnodeEvent,
    ) -> Result<Box<Effects>, Box<Effects>> {
        let of = &self.services[service];
        if !of.has_events {
            return Ok(Box::default());
        }

        let call = Call {
            key: &Bytes::new(),
            position: partition.first(),
            partition,
            node: self.node,
            request_id: RequestId::default(),
            time: self.env.read_clock(),
            n: of.stateful.as_ref().map_or(crate::limits::N_DEFAULT, |stateful| stateful.n),
            write: false,
            all_upgraded: !of.is_former(),
            stamping: None,
        };
        let mut cell = RowCell { actor, ..RowCell::of(Content::Absent) };
        let told =
            self.env.callback(of.name, "event").call(|| vnode.event(event, call, &mut cell, &self.dots));
        let effects = cell.effects.unwrap_or_default();
        if told.is_ok() { Ok(effects) } else { Err(effects) }
    }

    /// Starts the work that a handler has spawned.
    pub(crate) fn spawn_work(&self, handler: HandlerId, effects: &mut Effects) {
        let service = self.services[handler.0].name;
        for work in effects.spawned.drain(..) {
            let log = ReplyTo::new(move |outcome: Outcome| {
                if let Err(failure) = outcome {
                    tracing::warn!(service, %failure, "work that a vnode has spawned has failed");
                }
            });
            match self.deferred.is_full(handler) {
                true => log.fail(FailureCode::Overloaded),
                false => self.defer(handler, work, self.env.now() + SPAWNED_MAX, log),
            }
        }
    }

    pub(crate) fn defer(&self, handler: HandlerId, work: Deferred, deadline: Instant, reply: ReplyTo) {
        let callback = self.env.callback(self.services[handler.0].name, "later");
        self.deferred.spawn(&self.env, (handler, callback), work, deadline, reply);
    }
}
