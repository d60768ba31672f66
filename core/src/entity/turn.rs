//! A turn: one run of a method, on its own copy of the state. The instance applies the effects of a turn that succeeds.

use super::{
    CALL_BYTES_MAX, Entity, STATE_BYTES_MAX,
    definition::{MethodBody, MethodReply},
    error::{check_limit, refused},
    millis,
    record::{Address, Invocation},
    states::decode_state,
    timer::{TimerChange, TimerChanges},
};
use crate::{
    Cluster, caspaxos::Payload, env::Callback, register::RegisterError, request::RequestError, vnode::Index,
};
use bytes::Bytes;
use rondel_proto::{Message, Msg};
use std::{any::Any, fmt, marker::PhantomData, time::Duration};

/// The context of an entity's method. Its timers and sends commit together with the state, or not at all.
pub struct Turn<E> {
    input: TurnInput,
    effects: TurnEffects,
    of: PhantomData<fn() -> E>,
}

/// The receiver of a [send](Turn::send). It has a method for each `#[call]` of its type.
#[must_use = "call a method of the receiver on it"]
#[derive(Debug)]
pub struct Recipient<'a, E> {
    address: Address,
    id: u128,
    sends: &'a mut Vec<(Address, Invocation)>,
    of: PhantomData<fn() -> E>,
}

pub(super) struct TurnInput {
    pub(super) node: Cluster,
    pub(super) service: usize,
    pub(super) key: String,
    pub(super) call_id: u128,
    pub(super) term: u64,
    pub(super) state: Option<Payload>,
    /// The names and deadlines of the timers before the turn.
    pub(super) timers: Vec<(String, u64)>,
    pub(super) fired_timer: Option<String>,
    pub(super) arguments: Bytes,
    pub(super) live: Option<LiveState>,
}

#[derive(Default)]
pub(super) struct TurnEffects {
    /// The new state, if it differs from the old one.
    pub(super) state: Option<Payload>,
    pub(super) timers: TimerChanges,
    pub(super) sends: Vec<(Address, Invocation)>,
    pub(super) is_deleted: bool,
}

pub(super) struct FinishedTurn {
    pub(super) live: Option<LiveState>,
    pub(super) outcome: Result<(MethodReply, TurnEffects), RegisterError>,
}

/// The result of `fn activate`. Its destructor is the application's code, so it runs behind a boundary.
pub(super) struct LiveState {
    value: Box<dyn Any + Send>,
    on_drop: Callback,
}

impl<E: Entity> Turn<E> {
    /// Returns the entity's key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.input.key
    }

    /// Returns the node that runs the entity.
    #[must_use]
    pub fn node(&self) -> &Cluster {
        &self.input.node
    }

    /// Returns an idempotency key for outside effects. It is the same in each attempt at a timer or a send, and in each
    /// call with one [request id](super::Call::request_id).
    #[must_use]
    pub fn call_id(&self) -> u128 {
        self.input.call_id
    }

    /// Returns a fencing token for outside systems. It is higher whenever another node or process has taken over.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.input.term
    }

    /// Returns the result of `fn activate`, which stays in memory between turns. An error does not undo changes to it.
    ///
    /// ```
    /// use rondel_core::prelude::*;
    /// use std::{net::UdpSocket, time::Duration};
    ///
    /// #[wire]
    /// #[derive(Default)]
    /// struct Lamp {
    ///     is_on: bool,
    /// }
    ///
    /// #[entity("lamps")]
    /// impl Lamp {
    ///     const IDLE: Duration = Duration::from_secs(600);
    ///
    ///     fn activate(&self, cx: &mut Turn<Self>) -> Result<UdpSocket, BoxError> {
    ///         let socket = UdpSocket::bind("0.0.0.0:0")?;
    ///         socket.connect(cx.key())?;
    ///         Ok(socket)
    ///     }
    ///
    ///     #[call(1)]
    ///     fn switch(&mut self, is_on: bool, cx: &mut Turn<Self>) -> Result<(), BoxError> {
    ///         cx.live().send(&[is_on.into()])?;
    ///         self.is_on = is_on;
    ///         Ok(())
    ///     }
    /// }
    /// ```
    ///
    /// It is dropped after [`Entity::IDLE`] without a turn, after a panic, a timeout, a failed write or a delete, when
    /// memory is short, and when the entity moves. Its destructor must not block.
    ///
    /// # Panics
    /// Within `activate`, and if the entity has no such method.
    pub fn live(&mut self) -> &mut E::Live {
        let live = self.input.live.as_mut().and_then(|live| live.value.downcast_mut());
        live.expect("an entity has live state only after its `fn activate` has returned")
    }

    /// Returns whether the cluster stores states in this program's shape. Until then, it refuses a state that the
    /// [earlier type](Entity::layouts) can't hold.
    #[must_use]
    pub fn all_upgraded(&self) -> bool {
        let shared = self.node().shared();
        let service = &shared.master.services[self.input.service];
        shared.topology().is_some_and(|topology| shared.uses_current_shape(&topology, service))
    }

    /// Sets the timer without a name, which calls the `#[wake]` method after `delay`. It replaces an earlier one.
    pub fn wake_in(&mut self, delay: Duration) {
        self.set_timer_in("", delay);
    }

    /// As [`Turn::wake_in`], for a time in Unix milliseconds. A past time means now. Setting the same time again changes
    /// nothing.
    pub fn wake_at(&mut self, at_ms: u64) {
        self.set_timer("", at_ms);
    }

    /// Removes the timer without a name.
    pub fn cancel_wake(&mut self) {
        self.cancel_timer("");
    }

    /// Sets or moves the timer `name`, which calls the `#[wake]` method at a time in Unix milliseconds. The timer keeps its
    /// [call id](Turn::call_id) until that method succeeds. The empty name stands for the timer of [`Turn::wake_at`].
    ///
    /// The turn fails if the entity would have more than 256 timers, or the name has more than 256 bytes.
    #[doc(alias = "reminder")]
    #[doc(alias = "alarm")]
    pub fn set_timer(&mut self, name: impl Into<String>, at_ms: u64) {
        self.effects.timers.entry(name.into()).or_default().deadline_ms = Some(at_ms);
    }

    /// As [`Turn::set_timer`], after `delay`.
    pub fn set_timer_in(&mut self, name: impl Into<String>, delay: Duration) {
        self.set_timer(name, self.node().env().unix_ms().saturating_add(millis(delay)));
    }

    /// Removes the timer `name`, if it is set.
    pub fn cancel_timer(&mut self, name: impl Into<String>) {
        self.effects.timers.insert(name.into(), TimerChange { ends: true, deadline_ms: None });
    }

    /// Returns the time of the timer `name` in Unix milliseconds, with the changes of this turn.
    #[must_use]
    pub fn timer(&self, name: &str) -> Option<u64> {
        self.timers().find_map(|(own, at_ms)| (own == name).then_some(at_ms))
    }

    /// Returns the names and times of all timers, with the changes of this turn.
    pub fn timers(&self) -> impl Iterator<Item = (&str, u64)> {
        let changes = &self.effects.timers;
        let untouched = self.input.timers.iter().filter(|(name, _)| !changes.contains_key(name));
        let changed = changes.iter().filter_map(|(name, change)| Some((name.as_str(), change.deadline_ms?)));
        untouched.map(|(name, at_ms)| (name.as_str(), *at_ms)).chain(changed)
    }

    /// In the `#[wake]` method, returns the name of the timer that runs it. That timer ends with the turn.
    #[must_use]
    pub fn fired_timer(&self) -> Option<&str> {
        self.input.fired_timer.as_deref()
    }

    /// Deletes the entity's state, timers and live state at the end of this turn. Its sends are still delivered.
    pub fn delete(&mut self) {
        self.effects.is_deleted = true;
    }

    /// Addresses a call that runs after this turn has committed, as in `cx.send::<Account>("ada").charge(5)`. It takes
    /// effect once, after this entity's earlier sends to the same receiver. It is retried while it returns an error.
    ///
    /// # Panics
    /// If the receiver's type was not added to the builder.
    pub fn send<R: Entity>(&mut self, key: impl AsRef<str>) -> Recipient<'_, R> {
        self.node().assert_added(R::NAME, ".entity::<…>()");
        Recipient {
            address: Address::new(R::NAME, key.as_ref()),
            id: self.node().env().random_u128(),
            sends: &mut self.effects.sends,
            of: PhantomData,
        }
    }

    pub(super) fn end_fired_timer(&mut self) {
        if let Some(name) = self.input.fired_timer.clone() {
            self.cancel_timer(name);
        }
    }

    pub(super) fn set_live(&mut self, live: E::Live) {
        let on_drop = self.node().env().callback(E::NAME, "drop");
        self.input.live = Some(LiveState { value: Box::new(live), on_drop });
    }

    async fn run(&mut self, body: MethodBody<E>) -> Result<(MethodReply, TurnEffects), RegisterError> {
        let before = match &self.input.state {
            Some(stored) => decode_state::<E>(stored)?,
            None => Msg::new(&E::default()),
        };
        let mut state = before.to_owned();

        let reply = body(&mut state, self.input.arguments.clone(), self).await.map_err(refused)?;
        check_limit("the bytes of a reply", reply.bytes.len(), CALL_BYTES_MAX)?;
        if reply.rejection.is_some() {
            return Ok((reply, TurnEffects::default()));
        }

        let after = state.encode();
        if after != before.bytes() && !self.effects.is_deleted {
            // At the commit, a panic of the index function would also fail the turns that share the write.
            if let Some(index) = E::INDEX {
                index(&state, self.key(), &mut Index::default());
            }
            self.effects.state = Some(self.input.storable(E::SHAPE, after)?);
        }
        Ok((reply, std::mem::take(&mut self.effects)))
    }
}

impl<E: Entity> fmt::Debug for Turn<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Turn({}/{})", E::NAME, self.key())
    }
}

impl<E> Recipient<'_, E> {
    // Without `self`, the function hides no method of the receiver.
    #[doc(hidden)]
    pub fn push<M: Message>(recipient: Self, message: &M) {
        recipient.sends.push((recipient.address, Invocation::new(recipient.id, message)));
    }
}

impl TurnInput {
    /// Converts a state to the shape that the cluster uses.
    fn storable(&self, schema: u64, bytes: Bytes) -> Result<Payload, RegisterError> {
        check_limit("the bytes of an entity's state", bytes.len(), STATE_BYTES_MAX)?;
        let shared = self.node.shared();
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        let service = &shared.master.services[self.service];

        let mut state = Payload { schema, ttl_ms: None, bytes: bytes.into() };
        if let Some(values) = service.values.as_deref().filter(|values| !values.is_committed(&topology)) {
            let converted = shared.make_value_storable(&topology, service, values, &mut state);
            converted.map_err(|cause| RegisterError::not_upgraded(&cause))?;
        }
        Ok(state)
    }
}

impl Drop for LiveState {
    fn drop(&mut self) {
        // The boundary has logged and counted a panic.
        _ = self.on_drop.call(|| self.value = Box::new(()));
    }
}

pub(super) async fn run<E: Entity>(body: MethodBody<E>, input: TurnInput) -> FinishedTurn {
    let mut turn = Turn::<E> { input, effects: TurnEffects::default(), of: PhantomData };
    let outcome = turn.run(body).await;
    FinishedTurn { live: turn.input.live, outcome }
}
