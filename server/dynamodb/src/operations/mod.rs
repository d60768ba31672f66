//! The operations of both APIs. Each reads and validates its whole request before it changes anything.

mod batches;
mod capacity;
mod expressions;
mod items;
mod legacy;
mod queries;
mod service;
mod streams;
mod tables;
mod tags;
mod transactions;
mod ttl;

pub(crate) use self::{
    batches::*, items::*, queries::*, service::*, streams::*, tables::*, tags::*, transactions::*, ttl::*,
};
