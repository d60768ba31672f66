//! A grow-only counter CRDT (G-Counter).

use super::Mergeable;
use crate::vnode::{Ctx, Refusal};
use rondel_proto::{Wire, id::Actor, wire};
use std::collections::BTreeMap;

/// A grow-only counter (G-Counter). Every increment counts exactly once, whichever replica made it.
#[doc(alias = "G-Counter")]
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Counter {
    /// The total of each actor. An actor only increases its own, so the greater total is the newer one.
    by: BTreeMap<Actor, u64>,
}

impl Counter {
    /// Adds `amount`, and returns the new sum on this replica.
    ///
    /// # Errors
    /// [`Refusal::Because`] if the sum would overflow 64 bits, and the errors of [`Ctx::actor`]. The counter is
    /// unchanged.
    pub fn add<I: Wire>(&mut self, amount: u64, ctx: &mut Ctx<'_, I>) -> Result<u64, Refusal> {
        let actor = ctx.actor_among(self.by.keys().copied())?;
        let sum = self.by.values().try_fold(amount, |sum, by| sum.checked_add(*by));
        let sum = sum.ok_or_else(|| Refusal::Because("the counter is full".into()))?;
        *self.by.entry(actor).or_default() += amount;
        Ok(sum)
    }

    /// Returns the sum, saturating at `u64::MAX`.
    #[must_use]
    pub fn get(&self) -> u64 {
        // Each replica rejects overflow, but concurrent increments can still overflow once merged.
        self.by.values().fold(0, |sum, by| sum.saturating_add(*by))
    }
}

#[cfg(test)]
impl Counter {
    pub(super) fn of(by: impl IntoIterator<Item = (Actor, u64)>) -> Self {
        Self { by: by.into_iter().collect() }
    }
}

impl Mergeable for Counter {
    fn merge(&mut self, other: Self) {
        for (actor, count) in other.by {
            let held = self.by.entry(actor).or_default();
            *held = count.max(*held);
        }
    }

    fn issued(&self, actor: Actor) -> u64 {
        self.by.get(&actor).copied().unwrap_or(0)
    }
}
