//! Assigns handlers to HTTP methods, like the functions in [`axum::routing`].
//!
//! axum wraps each handler in a dozen generic services, and for each of them the compiler proves again that the handler's
//! future is `Send`. Erasing the handler's type first leaves one set of these services for all routes.

use axum::{
    extract::Request,
    handler::Handler,
    response::Response,
    routing::{MethodFilter, MethodRouter},
};
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// The handlers of one path. `S` is the state that they share.
pub(crate) struct Methods<S>(pub(crate) MethodRouter<S>);

#[derive(Clone)]
struct ErasedHandler<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S: Clone + 'static> Handler<(), S> for ErasedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}

impl<S: Clone + Send + Sync + 'static> Methods<S> {
    fn on<T>(self, method: MethodFilter, handler: impl Handler<T, S>) -> Self {
        let erased =
            ErasedHandler(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))));
        Self(self.0.on(method, erased))
    }

    pub(crate) fn get<T>(self, handler: impl Handler<T, S>) -> Self {
        self.on(MethodFilter::GET, handler)
    }

    pub(crate) fn post<T>(self, handler: impl Handler<T, S>) -> Self {
        self.on(MethodFilter::POST, handler)
    }
}

pub(crate) fn get<T, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> Methods<S> {
    Methods(MethodRouter::new()).get(handler)
}

pub(crate) fn post<T, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> Methods<S> {
    Methods(MethodRouter::new()).post(handler)
}
