//! Vnode messages of the key-value service. Message ids and schemas are fixed once released.

use crate::{content::Content, object::Object};
use rondel_core::{causal::VersionVector, message, proto::id::Hlc, wire};

/// Writes a value or a tombstone. Send it with `update`, so that it runs on the coordinator.
#[message(id = 1, reply = PutReply, write, released = 0x099f_39b8_a2a5_c517)]
pub struct Put {
    /// The causal context: the writes that this put replaces.
    pub context: VersionVector,
    /// The latest timestamp that the client has read.
    pub seen: Hlc,
    /// What to write.
    pub content: Content,
    /// The precondition of the write.
    pub condition: Condition,
    /// Whether to keep concurrent siblings. If false, they are dropped.
    pub allow_mult: bool,
    /// Whether to reply with the resulting object.
    pub return_body: bool,
    /// The maximum number of siblings after the put.
    pub siblings_max: u32,
    /// The maximum object size after the put, in bytes.
    pub object_bytes_max: u64,
}

/// The precondition of a put. It is checked by a quorum read. The coordinator refuses only for a write that the read lacks.
/// Two coordinators may still accept concurrent writes, which then become siblings.
#[wire]
#[derive(Copy, PartialEq, Eq, Default)]
pub enum Condition {
    /// The put is unconditional.
    #[default]
    Always,
    /// The object must be absent or deleted.
    Absent,
    /// The object must exist, and the context must cover all of it.
    Unchanged,
}

/// The outcome of a put.
#[wire(released = 0xd83e_0643_ef2a_3337)]
#[derive(PartialEq, Eq)]
pub enum PutReply {
    /// The put was applied.
    Done,
    /// The put was applied, with this resulting object.
    Object(Object),
    /// The put was refused. Nothing was changed.
    Refused(PutRefusal),
}

/// Why a put was refused.
#[wire]
#[derive(Copy, PartialEq, Eq)]
pub enum PutRefusal {
    /// [`Condition::Absent`] does not hold.
    MatchFound,
    /// [`Condition::Unchanged`] does not hold: the context does not cover the object.
    Modified,
    /// The object would have too many siblings.
    TooManySiblings,
    /// The object would be too large. Holds its size in bytes.
    TooLarge(u64),
    /// The context covers dots that have not been issued.
    ContextAhead,
}

/// Scan message that selects live objects by row key prefix.
#[message(id = 2, reply = (), released = 0x7a4c_c727_f1d5_05a4)]
pub struct List {
    /// The row key prefix: see [`Bucket`](crate::Bucket).
    pub prefix: Vec<u8>,
    /// The time that the whole listing checks expiry against, in milliseconds since 1970.
    pub now_ms: u64,
    /// Whether siblings are kept.
    pub allow_mult: bool,
}
