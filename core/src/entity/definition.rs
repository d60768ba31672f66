//! The trait that `#[entity]` implements, and an entity's methods with their types erased.

use super::{
    Turn,
    record::Invocation,
    turn::{self, FinishedTurn, TurnInput},
};
use crate::{
    env::{BoxFuture, Callback, Env},
    handler::shortened,
    register::RegisterError,
    vnode::{BoxError, Index, Layouts},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Schema as _, Wire, schema};
use std::{collections::BTreeMap, fmt, marker::PhantomData, pin::Pin, sync::Arc, time::Duration};

/// The state of an entity. [`#[entity]`](macro@crate::entity) implements this trait, and takes its items from the `impl` block.
///
/// # Limits
///
/// | what | at most |
/// |---|---|
/// | key | 1 KiB of text |
/// | state | 256 KiB |
/// | arguments, or a reply | 1 MiB; a reply with a request id, 16 KiB |
/// | duration of a turn | 60 s |
/// | stored replies | 64 MiB, which is about 2,000 small calls a second; 4 MiB while a member has been down since the cluster's first request id |
/// | timers | 256, with names of 256 bytes |
/// | sends of a turn | 16,384, and 4 MiB. For more, let a timer send the next part |
/// | outbox | full at 1,024 sends or 256 KiB. The turn that fills it may go beyond |
/// | waiting calls | 1,024 and 8 MiB for each entity, and 64 MiB on each node |
/// | timers that run at once | 256 for each type and node |
/// | nodes that have instances | 64 |
///
/// While an outbox is full, the timers and sends that would add to it wait, and use no attempts. Sends that keep
/// causing more sends than they consume fail once an outbox is 32 times full.
#[doc(alias = "actor")]
#[doc(alias = "grain")]
#[doc(alias = "durable object")]
#[diagnostic::on_unimplemented(note = "put `#[entity(\"name\")]` on an `impl` block of `{Self}`")]
pub trait Entity: Wire + Default {
    /// The service's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire, so it must never change.
    const NAME: &'static str;

    /// How long an instance stays in memory after its last turn.
    const IDLE: Duration = Duration::from_mins(2);

    /// After this many failed attempts, one of the entity's timers or sends waits for an operator. The pause between
    /// attempts doubles from a second to ten minutes. A receiver that can't be reached uses none.
    const ATTEMPTS: u32 = 20;

    /// How long the entity at least remembers a [request id](super::Call::request_id).
    const REQUEST_ID_RETENTION: Duration = Duration::from_mins(10);

    /// The optional version of `fn index`, like [`Register::INDEX_VERSION`](crate::register::Register::INDEX_VERSION).
    const INDEX_VERSION: u32 = 0;

    #[doc(hidden)]
    const INDEX: Option<fn(&Self, &str, &mut Index)> = None;

    /// The result of `fn activate`, which an instance keeps in memory.
    type Live: Send + 'static;

    #[doc(hidden)]
    fn methods(on: &mut Methods<Self>);

    /// Declares the types of earlier releases, like [`Register::layouts`](crate::register::Register::layouts).
    fn layouts(on: &mut Layouts<Self>) {
        let _ = on;
    }
}

/// A running method.
pub type MethodFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, BoxError>> + Send + 'a>>;

/// A method that takes encoded arguments.
pub(super) type MethodBody<E> =
    Arc<dyn for<'a> Fn(&'a mut E, Bytes, &'a mut Turn<E>) -> MethodFuture<'a, MethodReply> + Send + Sync>;

/// The registry of an entity's methods.
pub struct Methods<E> {
    env: Env,
    kind: EntityKind,
    of: PhantomData<fn() -> E>,
}

/// A type of entity, as its host uses it.
pub(super) struct EntityKind {
    pub(super) name: &'static str,
    pub(super) idle: Duration,
    pub(super) attempts_max: u32,
    pub(super) request_id_retention: Duration,
    /// A hash of all calls and their types, which tells one release of the type from another.
    pub(super) release: u32,
    pub(super) wake: Option<Method>,
    pub(super) activate: Option<Method>,
    /// The calls, by their numbers and the shapes of their arguments.
    calls: BTreeMap<(u16, u64), CallMethod>,
}

struct CallMethod {
    method: Method,
    reply_shape: u64,
    /// Formats the message that holds the arguments.
    debug: fn(&[u8]) -> Option<String>,
}

pub(super) struct Method {
    pub(super) name: &'static str,
    pub(super) is_async: bool,
    pub(super) callback: Callback,
    pub(super) run: Box<dyn Fn(TurnInput) -> BoxFuture<FinishedTurn> + Send + Sync>,
}

#[derive(Default)]
pub(super) struct MethodReply {
    pub(super) bytes: Vec<u8>,
    /// The text of a reply that is an `Err`.
    pub(super) rejection: Option<String>,
}

impl<E: Entity> Methods<E> {
    /// Registers a `#[call]`.
    pub fn call<M: Message>(
        &mut self,
        name: &'static str,
        is_async: bool,
        run: for<'a> fn(&'a mut E, M, &'a mut Turn<E>) -> MethodFuture<'a, M::Reply>,
        rejection: fn(&M::Reply) -> Option<String>,
    ) {
        let body: MethodBody<E> = Arc::new(move |state, arguments, turn| {
            Box::pin(async move {
                let arguments = Msg::<M>::from_bytes(arguments)?.to_owned();
                let reply = run(state, arguments, turn).await?;
                Ok(MethodReply { bytes: reply.encode().into(), rejection: rejection(&reply) })
            })
        });
        let call = CallMethod {
            method: self.erased(name, is_async, body),
            reply_shape: M::Reply::SHAPE,
            debug: |arguments| {
                Some(format!("{:?}", *Msg::<M>::from_bytes(Bytes::copy_from_slice(arguments)).ok()?))
            },
        };
        self.kind.calls.insert((M::ID, M::SHAPE), call);
    }

    /// Registers the `#[wake]` method.
    pub fn wake(
        &mut self,
        name: &'static str,
        is_async: bool,
        run: for<'a> fn(&'a mut E, &'a mut Turn<E>) -> MethodFuture<'a, ()>,
    ) {
        let body: MethodBody<E> = Arc::new(move |state, _, turn| {
            // The timer ends with this turn, unless the method sets it again.
            turn.end_fired_timer();
            Box::pin(async move { run(state, turn).await.map(|()| MethodReply::default()) })
        });
        self.kind.wake = Some(self.erased(name, is_async, body));
    }

    /// Registers `fn activate`. It can cancel a timer that is due, but can't postpone it.
    pub fn activate(&mut self, run: for<'a> fn(&'a E, &'a mut Turn<E>) -> MethodFuture<'a, E::Live>) {
        let body: MethodBody<E> = Arc::new(move |state, _, turn| {
            Box::pin(async move {
                let live = run(state, turn).await?;
                turn.set_live(live);
                Ok(MethodReply::default())
            })
        });
        self.kind.activate = Some(self.erased("activate", true, body));
    }

    fn erased(&self, name: &'static str, is_async: bool, body: MethodBody<E>) -> Method {
        Method {
            name,
            is_async,
            callback: self.env.callback(E::NAME, name),
            run: Box::new(move |input| Box::pin(turn::run(body.clone(), input))),
        }
    }
}

impl<E> fmt::Debug for Methods<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Methods({})", self.kind.name)
    }
}

impl EntityKind {
    pub(super) fn of<E: Entity>(env: &Env) -> Self {
        let kind = Self {
            name: E::NAME,
            idle: E::IDLE,
            attempts_max: E::ATTEMPTS,
            request_id_retention: E::REQUEST_ID_RETENTION,
            release: 0,
            wake: None,
            activate: None,
            calls: BTreeMap::new(),
        };
        let mut methods = Methods { env: env.clone(), kind, of: PhantomData };
        E::methods(&mut methods);

        let shapes = methods
            .kind
            .calls
            .iter()
            .flat_map(|((number, shape), call)| [(*number).into(), *shape, call.reply_shape]);
        let hash = shapes.fold(0, schema::mix) % u64::from(u32::MAX);
        Self { release: u32::try_from(hash).unwrap_or(0) + 1, ..methods.kind }
    }

    pub(super) fn has_method(&self, number: u16, shape: u64) -> bool {
        self.calls.contains_key(&(number, shape))
    }

    /// Returns the number of each call, with the shape of its reply.
    pub(super) fn reply_shapes(&self) -> impl Iterator<Item = (u16, u64)> {
        self.calls.iter().map(|((number, _), call)| (*number, call.reply_shape))
    }

    /// Returns the name of the invoked method and its arguments, for an operator.
    pub(super) fn describe(&self, invocation: &Invocation) -> Option<String> {
        let call = self.calls.get(&(invocation.method, invocation.shape))?;
        let message = (call.debug)(&invocation.arguments)?;
        let fields = message.split_once(" { ").and_then(|(_, fields)| fields.strip_suffix(" }"));
        Some(shortened(&format!("{}({})", call.method.name, fields.unwrap_or_default())))
    }

    /// Returns the invoked method, if this program has it with the same types. A send expects no reply.
    pub(super) fn method(
        &self,
        invocation: &Invocation,
        reply_shape: Option<u64>,
    ) -> Result<&Method, RegisterError> {
        match self.calls.get(&(invocation.method, invocation.shape)) {
            Some(call) if reply_shape.is_none_or(|expected| expected == call.reply_shape) => Ok(&call.method),
            _ => Err(RegisterError::NotUpgraded(format!(
                "the release on the entity's node has no `#[call({})]` of `{}` with these types: finish the rolling upgrade if one \
                 is under way, and otherwise deploy a release that has the method",
                invocation.method, self.name
            ))),
        }
    }
}

/// Tells generated code whether a reply is an `Err`, also behind a type alias. The inherent method takes precedence over
/// that of [`PlainReply`].
#[derive(Debug)]
pub struct ReplyProbe<'a, R>(pub &'a R);

impl<T, E: fmt::Debug> ReplyProbe<'_, Result<T, E>> {
    /// Returns the text of an `Err`.
    #[must_use]
    pub fn rejection(&self) -> Option<String> {
        self.0.as_ref().err().map(|error| format!("{error:?}"))
    }
}

/// The fallback of a [`ReplyProbe`].
pub trait PlainReply {
    /// Returns `None`, since only a `Result` can reject a call.
    fn rejection(&self) -> Option<String> {
        None
    }
}

impl<R> PlainReply for ReplyProbe<'_, R> {}
