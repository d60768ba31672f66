//! Rondel's wire formats: encoding and decoding for the protocols between nodes and with Riak clients.
//!
//! This crate has no I/O, clocks or tasks. It validates untrusted bytes once, before they are read. Any input yields a
//! value or an error, never a panic.
//!
//! * [`mod@message`]: typed messages that are archived once and read in place ([`Wire`], [`Message`], [`Msg`]);
//! * [`adapter`] and [`timestamp`]: foreign types and times in messages;
//! * [`frame`]: the framing of messages on a stream;
//! * [`hello`]: the connection handshake;
//! * [`id`]: the identifiers that nodes exchange;
//! * [`position`]: the hash that places a key on the ring.

// The attributes expand to paths in this crate.
extern crate self as rondel_proto;

pub mod adapter;
pub mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[doc(hidden)]
pub mod hasher;
pub mod hello;
pub mod id;
pub mod message;
#[doc(hidden)]
pub mod node_certificate;
pub mod position;
#[cfg(feature = "riak")]
pub mod riak;
pub mod schema;
mod shared_bytes;
pub mod timestamp;

pub use adapter::Adapter;
pub use bytes::Bytes;
pub use message::{Message, Msg, Wire};
pub use rkyv;
#[doc(hidden)]
pub use rondel_macros::boxed;
pub use rondel_macros::{Mergeable, entity, message, table, vnode, wire};
pub use schema::Schema;
#[doc(hidden)]
pub use shared_bytes::SharedBytes;
pub use timestamp::Timestamp;
