//! Puts that return their object, without a reply that *echoes* a large value.
//!
//! The sender still has the value in its message, and puts it back into the object.

use crate::{
    KvVnode,
    command::{Put, PutReply},
    content::Content,
    object::{Object, Sibling},
};
use bytes::Bytes;
use rondel_core::{
    message,
    proto::Msg,
    vnode::{Ctx, Handle, Refusal},
};

/// A smaller value is echoed, which spares the sender its hash.
const ECHOED_BYTES_MAX: usize = 128 << 10;

/// A [`Put`] whose returned object lacks the new value, if that is its only one. Coordinated: sent with `update`.
#[message(id = 8, reply = PutReply, write, released = none)]
pub(crate) struct PutWithoutEcho(pub(crate) Put);

impl Handle<PutWithoutEcho> for KvVnode {
    fn handle(&mut self, put: &Msg<PutWithoutEcho>, ctx: &mut Ctx<'_, Object>) -> Result<PutReply, Refusal> {
        Self::put(&put.0, false, ctx)
    }
}

pub(crate) fn is_large_echo(return_body: bool, content: &Content) -> bool {
    return_body && content.value.len() > ECHOED_BYTES_MAX
}

/// Gives a returned sibling the value that was sent, if the coordinator has left that out.
pub(crate) fn restore_value(sibling: &mut Sibling, sent: Bytes) {
    if sibling.content.value.is_empty() && sibling.content.hash_with(&sent) == sibling.content_hash {
        // The vector takes over the message's buffer, if nothing else refers to it.
        sibling.content.value = sent.into();
    }
}
