//! Histories of transactions on several keys, and a check that they are strictly serializable.
//!
//! Strict serializability is linearizability with all keys as one object. A single-key request is a transaction with one
//! item. A read is a committed transaction of [checks](Item::check) for what it has returned.
//!
//! A history starts with all keys absent, and no two of its transactions put the same value into the same key.

mod model;
mod search;
#[cfg(test)]
mod tests;

pub use search::check_strictly_serializable;

use std::{fmt, time::Duration};

/// One request of a client, and its outcome. All times of a history come from one monotonic clock.
///
/// Requests with the same idempotency token are one transaction, from the first invocation to the last response. After
/// an unknown outcome, only a commit makes the outcome known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// The client's number, for reports.
    pub client: u32,
    /// A time before the client sent the request.
    pub invoked: Duration,
    /// A time after the client received the response, or gave up.
    pub completed: Duration,
    /// At most one item for each key.
    pub items: Vec<Item>,
    /// What the client was told.
    pub outcome: Outcome,
}

/// A transaction's condition and effect on one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    /// The key's number. Keys are numbered densely from 0.
    pub key: usize,
    /// What the key must hold for the transaction to commit.
    pub condition: Condition,
    /// What a commit does to the key.
    pub effect: Effect,
}

/// What a key must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a workload must handle every condition")]
pub enum Condition {
    /// A value or none.
    Any,
    /// No value.
    Absent,
    /// Any value.
    Present,
    /// Exactly this value.
    Is(u64),
}

/// What a commit does to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a workload must handle every effect")]
pub enum Effect {
    /// Leaves the key unchanged.
    Keep,
    /// Writes this value, which identifies the write.
    Put(u64),
    /// Removes the key's value, if it has one.
    Delete,
}

/// The response to a [`Transaction`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a workload must handle every outcome")]
pub enum Outcome {
    /// At one instant, all conditions held and all effects took place.
    Committed,
    /// The transaction has had no effect. The condition of each item with one of these indexes was false at some
    /// instant. The instants may differ, since a false condition takes no lock.
    Cancelled(Vec<usize>),
    /// The transaction has had no effect and never will. This says nothing about the keys.
    Failed,
    /// The transaction may commit at any time after its invocation, or never.
    Unknown,
}

impl Item {
    /// Returns an item that requires `key` to hold `value`, or records that a read has returned it.
    #[must_use]
    pub fn check(key: usize, value: Option<u64>) -> Self {
        Self { key, condition: value.into(), effect: Effect::Keep }
    }

    /// Returns an item that writes `value`.
    #[must_use]
    pub fn put(key: usize, condition: Condition, value: u64) -> Self {
        Self { key, condition, effect: Effect::Put(value) }
    }

    /// Returns an item that deletes `key`.
    #[must_use]
    pub fn delete(key: usize, condition: Condition) -> Self {
        Self { key, condition, effect: Effect::Delete }
    }
}

impl From<Option<u64>> for Condition {
    fn from(value: Option<u64>) -> Self {
        value.map_or(Self::Absent, Self::Is)
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, invoked, completed, items, outcome } = self;
        write!(out, "{:.6}–{:.6} s, client {client}:", invoked.as_secs_f64(), completed.as_secs_f64())?;
        for Item { key, condition, effect } in items {
            match effect {
                Effect::Keep => write!(out, " [{key}: {condition:?}]")?,
                _ => write!(out, " [{key}: {condition:?}, {effect:?}]")?,
            }
        }
        write!(out, " → {outcome:?}")
    }
}
