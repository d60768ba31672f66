//! Requests generated from the methods of `#[table]` and `#[vnode]`. Their types hide the message, which is private to
//! the macro: a caller sees only the key, the arguments and the reply.

use super::{Request, Service};
use crate::{
    env::BoxFuture,
    request::RequestError,
    table::{Entry, Keyed, Update},
    vnode::{Handle, Vnode},
};
use bytes::Bytes;
use rondel_proto::{Message, Wire};
use std::{fmt, future::IntoFuture, marker::PhantomData};

/// The request kind of a generated method: an encoded message with a reply of type `R`.
pub struct Sent<R> {
    message: u16,
    body: Bytes,
    /// Whether it is a coordinated update, rather than a message to one replica.
    updates: bool,
    of: PhantomData<fn() -> R>,
}

/// The request kind of a generated `#[read]` method: a quorum read of entry `E` with a result of type `R`.
pub struct ReadCall<E, R>(pub(super) Box<dyn Question<E, R>>);

/// A read that can be repeated, for watches.
pub(super) trait Question<E, R>: Send {
    fn ask(self: Box<Self>, entry: &E) -> R;
    fn again(&self) -> Box<dyn Question<E, R>>;
}

impl<E, R, Q: FnOnce(&E) -> R + Clone + Send + 'static> Question<E, R> for Q {
    fn ask(self: Box<Self>, entry: &E) -> R {
        self(entry)
    }

    fn again(&self) -> Box<dyn Question<E, R>> {
        Box::new(self.clone())
    }
}

impl<R> fmt::Debug for Sent<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Sent({})", self.message)
    }
}

impl<E, R> fmt::Debug for ReadCall<E, R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Asked")
    }
}

impl<V: Vnode> Service<V> {
    /// As [`Service::one`], for a method of `#[vnode]`.
    #[doc(hidden)]
    pub fn send_one<M: Message>(&self, key: impl AsRef<[u8]>, message: &M) -> Request<V, Sent<M::Reply>>
    where
        V: Handle<M>,
    {
        self.request(key, Sent { message: M::ID, body: message.encode(), updates: false, of: PhantomData })
    }
}

impl<E: Entry> Service<Keyed<E>> {
    /// As [`Service::update`], for a method of `#[table]`.
    #[doc(hidden)]
    pub fn send_update<M: Update<E>>(
        &self,
        key: impl AsRef<[u8]>,
        message: &M,
    ) -> Request<Keyed<E>, Sent<M::Reply>> {
        self.request(key, Sent { message: M::ID, body: message.encode(), updates: true, of: PhantomData })
    }

    /// As [`Service::get`], for a method of `#[table]`.
    #[doc(hidden)]
    pub fn ask_entry<R>(
        &self,
        key: impl AsRef<[u8]>,
        read: impl FnOnce(&E) -> R + Clone + Send + 'static,
    ) -> Request<Keyed<E>, ReadCall<E, R>> {
        self.request(key, ReadCall(Box::new(read)))
    }
}

impl<V: Vnode, R: Wire> IntoFuture for Request<V, Sent<R>> {
    type Output = Result<R, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let (message, body) = (self.kind.message, self.kind.body.clone());
            if self.kind.updates {
                return self.updated(message, body).await;
            }
            self.ask_one(message, body).await
        })
    }
}

impl<E: Entry, R: Send + 'static> IntoFuture for Request<Keyed<E>, ReadCall<E, R>> {
    type Output = Result<R, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { service, key, options, by_first_owner, bulk, kind: ReadCall(read), .. } = self;
        let request =
            Request { service, key, options, by_first_owner, bulk, is_stamped_on_arrival: false, kind: () };
        Box::pin(async move {
            let found = request.found().await?;
            Ok(read.ask(&found.item.map_or_else(E::default, |item| item.to_owned())))
        })
    }
}
