//! The DynamoDB listener of a node: the JSON APIs of DynamoDB and DynamoDB Streams in front of a table store.
//!
//! `listener` verifies a request's signature and bounds its memory. `dispatch` admits the request and calls one of the
//! `operations`, which validates it, asks `context` for authorization, and calls the store.

mod body;
mod compression;
mod context;
mod dispatch;
mod document;
mod error;
mod listener;
mod metrics;
mod operations;
mod reader;
mod refusals;
mod signature;

pub use listener::TableListener;
