//! Histories of an application's calls on one key. A call includes all the retries of its client.
//!
//! A put, delete or touch may take effect more than once, but only until its call returns success. An add counts once.
//! A call that has ended in an error may take effect at any later time, or never.
//!
//! No two puts of a history write the same value, no two touches have the same number, and no two adds the same place.

mod register;
mod sum;
#[cfg(test)]
mod tests;

use std::{fmt, time::Duration};

/// One call of an application. All times of a history come from one monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The client and its route, for reports.
    pub client: String,
    /// A time before the call began.
    pub invoked: Duration,
    /// A time after the call returned.
    pub completed: Duration,
    /// What the call asked for, and what it returned.
    pub action: Action,
    /// Whether the call returned success. Otherwise the results in `action` mean nothing.
    pub is_acknowledged: bool,
}

/// The arguments and results of a [`Call`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a checker must handle every action")]
pub enum Action {
    /// Writes this value, without an expiry.
    Put(u64),
    /// Removes the value, if there is one.
    Delete,
    /// Gives the value a new expiry.
    Touch {
        /// Identifies the expiry.
        number: u64,
        /// Whether the key had a value.
        was_found: bool,
    },
    /// Has read these contents.
    Get(Option<Stored>),
    /// Adds a power of ten to a counter, so that each digit of a sum tells how often one add has counted.
    Add {
        /// The exponent, at most 18.
        place: u32,
        /// The new sum, if the client has learned it.
        sum: Option<u64>,
    },
    /// Has read this sum. An absent counter is 0.
    GetSum(u64),
}

/// The contents of a key that has a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    /// The value, which identifies its put.
    pub value: u64,
    /// The number of the touch whose expiry the value has.
    pub touch: Option<u64>,
}

/// What a key's reads promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a workload must choose one")]
pub enum Consistency {
    /// A read sees every acknowledged write. The key must have one writer at a time.
    OverlappingQuorums,
    /// A read also sees every write that an earlier read has seen.
    Linearizable,
}

/// A call whose result contradicts the other calls.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{rule}: {call}")]
#[non_exhaustive]
pub struct Violation {
    /// The broken rule.
    pub rule: Rule,
    /// The call that has observed it.
    pub call: Box<Call>,
}

/// The ways in which a history can be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rule {
    /// A result that no earlier or concurrent call explains.
    #[error("no call has written this")]
    NeverWritten,
    /// A value is back after a later put.
    #[error("a later put was undone")]
    PutUndone,
    /// A value is back after a later delete.
    #[error("a deleted value has returned")]
    DeleteUndone,
    /// A value is gone, although no delete came after its put.
    #[error("an acknowledged value is gone")]
    ValueLost,
    /// A value has an expiry that a later call had replaced.
    #[error("a later change of the expiry was undone")]
    ExpiryUndone,
    /// A sum lacks an add that was acknowledged or seen before.
    #[error("an add was lost")]
    AddLost,
    /// A sum includes an add more than once.
    #[error("an add has counted more than once")]
    AddRepeated,
}

/// Checks the calls on one key, which starts without a value. The time is quadratic in their number.
///
/// # Errors
/// The first [`Violation`].
pub fn check(history: &[Call], consistency: Consistency) -> Result<(), Violation> {
    register::check_values(history, consistency)?;
    register::check_expiries(history, consistency)?;
    sum::check(history)
}

impl Call {
    /// Whether this call had returned success before `later` began.
    fn precedes(&self, later: &Self) -> bool {
        self.is_acknowledged && self.completed < later.invoked
    }

    fn violates(&self, rule: Rule) -> Violation {
        Violation { rule, call: Box::new(self.clone()) }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let invoked = self.invoked.as_secs_f64();
        let completed = self.completed.as_secs_f64();
        let outcome = if self.is_acknowledged { "" } else { ", outcome unknown" };
        write!(out, "{invoked:.3}–{completed:.3} s, {}: {:?}{outcome}", self.client, self.action)
    }
}
