//! Tables that map message numbers to their handlers.
//!
//! A handler runs either inline, on the connection's task, or in a task of its own. An inline handler must not block.
//! Dispatch allocates nothing but that task.

use crate::{
    dispatch::Shared,
    node::Node,
    reply::{Outcome, ReplyTo},
    topology::Topology,
    transport::PeerInfo,
    vnode::MessageSchema,
};
use bytes::Bytes;
use rondel_proto::{Message, frame::Head, id::NodeId};
use rustc_hash::FxHashMap;
use std::{sync::Arc, time::Instant};

/// A request to a service that has passed the node's admission checks.
pub(crate) struct ServiceRequest {
    pub(crate) shared: Arc<Shared>,
    /// The topology under which the request was admitted.
    pub(crate) topology: Arc<Topology>,
    /// Index of the service, in the schema version that is in use.
    pub(crate) service: usize,
    pub(crate) from: NodeId,
    pub(crate) head: Head,
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
    pub(crate) deadline: Instant,
}

type ServiceHandler = Box<dyn Fn(ServiceRequest, ReplyTo) + Send + Sync>;

/// Handlers of the core messages that every service answers outside its vnodes.
#[derive(Default)]
pub(crate) struct ServiceTable(FxHashMap<u16, ServiceHandler>);

impl ServiceTable {
    /// Returns the handler of a message, or `None` if the message is for a vnode.
    pub(crate) fn get(&self, message: u16) -> Option<&ServiceHandler> {
        self.0.get(&message)
    }

    /// Registers a handler that answers at once.
    pub(super) fn inline(&mut self, message: u16, serve: fn(ServiceRequest) -> Outcome) {
        register(&mut self.0, message, Box::new(move |request, reply| reply.send(serve(request))));
    }

    /// Registers a handler that runs in a new task called `task`.
    pub(super) fn spawned<F>(&mut self, message: u16, task: &'static str, serve: fn(ServiceRequest) -> F)
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let handler = move |request: ServiceRequest, reply: ReplyTo| {
            let shared = request.shared.clone();
            shared.env.clone().spawn(task, async move {
                reply.send(serve(request).await);
                // The transport must outlive the reply.
                drop(shared);
            });
        };
        register(&mut self.0, message, Box::new(handler));
    }
}

/// One of the two ports on which a node listens for other nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Requests,
    Bulk,
}

/// The handler of one control message.
pub(crate) struct ControlHandler {
    /// The port on which non-members may send the message. Such a handler authenticates the sender itself.
    pub(crate) strangers_port: Option<Port>,
    pub(crate) serve: Box<ServeControl>,
}

type ServeControl = dyn Fn(Arc<Node>, PeerInfo, Bytes, ReplyTo) + Send + Sync;

/// Handlers of the control service's messages. Only members may send a message, unless its handler admits non-members.
#[derive(Default)]
pub(crate) struct ControlTable {
    handlers: FxHashMap<u16, ControlHandler>,
    listed: Vec<MessageSchema>,
}

impl ControlTable {
    /// Returns the handler of a message, or `None` if this release does not know the message.
    pub(crate) fn get(&self, message: u16) -> Option<&ControlHandler> {
        self.handlers.get(&message)
    }

    /// Returns the messages as the handshake announces them, in the order of registration.
    pub(crate) fn listed(&self) -> &[MessageSchema] {
        &self.listed
    }

    /// Returns the numbers of the messages that non-members may send to a port.
    pub(crate) fn open_to_strangers(&self, port: Port) -> impl Iterator<Item = u16> {
        self.listed
            .iter()
            .map(|listed| listed.id)
            .filter(move |id| self.handlers[id].strangers_port == Some(port))
    }

    /// Registers a handler that answers at once.
    pub(super) fn inline<M: Message>(&mut self, serve: fn(&Arc<Node>, PeerInfo, Bytes) -> Outcome) {
        self.add::<M>(Box::new(move |node, from, body, reply| reply.send(serve(&node, from, body))));
    }

    /// Registers a handler that runs in a new task called `task`.
    pub(super) fn spawned<M: Message, F>(
        &mut self,
        task: &'static str,
        serve: fn(Arc<Node>, PeerInfo, Bytes) -> F,
    ) -> &mut ControlHandler
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.add::<M>(Box::new(move |node, from, body, reply| {
            // The task keeps its own reference, so the node outlives the reply.
            node.shared
                .env
                .clone()
                .spawn(task, async move { reply.send(serve(node.clone(), from, body).await) });
        }))
    }

    fn add<M: Message>(&mut self, serve: Box<ServeControl>) -> &mut ControlHandler {
        self.listed.push(MessageSchema::of::<M>());
        register(&mut self.handlers, M::ID, ControlHandler { strangers_port: None, serve })
    }
}

impl ControlHandler {
    /// Lets non-members send the message.
    pub(super) fn open_to_strangers(&mut self, port: Port) {
        self.strangers_port = Some(port);
    }
}

/// Adds a handler and returns it.
///
/// # Panics
/// If the message already has one. That is a bug in this crate, and its unit tests build both tables.
fn register<H>(handlers: &mut FxHashMap<u16, H>, message: u16, handler: H) -> &mut H {
    assert!(!handlers.contains_key(&message), "message {message:#06x} is registered twice");
    handlers.entry(message).or_insert(handler)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::Ping;

    #[test]
    #[should_panic(expected = "message 0xff02 is registered twice")]
    fn registering_a_service_message_twice_panics() {
        let mut table = ServiceTable::default();
        table.inline(0xFF02, |request| Ok(request.body));
        table.spawned(0xFF02, "echo", |request| async move { Ok(request.body) });
    }

    #[test]
    #[should_panic(expected = "is registered twice")]
    fn registering_a_control_message_twice_panics() {
        let mut table = ControlTable::default();
        table.inline::<Ping>(|_, _, body| Ok(body));
        table.spawned::<Ping, _>("echo", |_, _, body| async move { Ok(body) });
    }
}
