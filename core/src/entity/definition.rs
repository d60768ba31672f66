//! The trait that `#[entity]` implements, and an entity's methods with their types erased.

use super::{
    Turn,
    record::Invocation,
    turn::{self, FinishedTurn, TurnInput},
};
use crate::{
    env::{BoxFuture, Callback, Env},
    register::RegisterError,
    vnode::{BoxError, Index, Layouts},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Schema as _, Wire};
use std::{collections::BTreeMap, fmt, marker::PhantomData, pin::Pin, sync::Arc, time::Duration};

/// The state of an entity. [`#[entity]`](macro@crate::entity) implements this trait, and takes its items from the `impl` block.
#[doc(alias = "actor")]
#[doc(alias = "grain")]
#[doc(alias = "durable object")]
#[diagnostic::on_unimplemented(note = "put `#[entity(\"name\")]` on an `impl` block of `{Self}`")]
pub trait Entity: Wire + Default {
    /// The service's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire, so it must never change.
    const NAME: &'static str;

    /// How long an instance stays in memory after its last turn.
    const IDLE: Duration = Duration::from_mins(2);

    /// After this many failed attempts, the entity's timer, or one of its sends, waits for an operator.
    const ATTEMPTS: u32 = 20;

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
    pub(super) wake: Option<Method>,
    pub(super) activate: Option<Method>,
    /// The methods and the shapes of their replies, by their numbers and the shapes of their arguments.
    calls: BTreeMap<(u16, u64), (Method, u64)>,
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
        self.kind.calls.insert((M::ID, M::SHAPE), (self.erased(name, is_async, body), M::Reply::SHAPE));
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
            turn.cancel_wake();
            Box::pin(async move { run(state, turn).await.map(|()| MethodReply::default()) })
        });
        self.kind.wake = Some(self.erased(name, is_async, body));
    }

    /// Registers `fn activate`.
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
            wake: None,
            activate: None,
            calls: BTreeMap::new(),
        };
        let mut methods = Methods { env: env.clone(), kind, of: PhantomData };
        E::methods(&mut methods);
        methods.kind
    }

    /// Returns the invoked method, if this program has it with the same types. A send expects no reply.
    pub(super) fn method(
        &self,
        invocation: &Invocation,
        reply_shape: Option<u64>,
    ) -> Result<&Method, RegisterError> {
        match self.calls.get(&(invocation.method, invocation.shape)) {
            Some((method, own)) if reply_shape.is_none_or(|expected| expected == *own) => Ok(method),
            _ => Err(RegisterError::NotUpgraded(format!(
                "the entity's node has no `#[call({})]` of `{}` with these types: finish the rolling upgrade, and give \
                 a changed method a new number",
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
