//! The timers in an entity's record, and how a turn changes them.

use super::{
    error::check_limit,
    record::{EntityRecord, RetryState},
};
use crate::{env::Env, register::RegisterError};
use rondel_proto::wire;
use std::collections::BTreeMap;

const TIMERS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

#[wire(crate = rondel_proto, released = none)]
pub(super) struct EntityTimer {
    /// Empty for the timer of [`Turn::wake_at`](super::Turn::wake_at).
    pub(super) name: String,
    pub(super) id: u128,
    /// The time that a turn has set. Failed attempts don't change it.
    pub(super) deadline_ms: u64,
    pub(super) retry: RetryState,
}

/// What a turn does to each timer that it names.
pub(super) type TimerChanges = BTreeMap<String, TimerChange>;

#[derive(Default)]
pub(super) struct TimerChange {
    /// The stored timer has run or was cancelled, so a deadline starts a new one.
    pub(super) ends: bool,
    pub(super) deadline_ms: Option<u64>,
}

impl EntityRecord {
    pub(super) fn timer(&self, name: &str) -> Option<&EntityTimer> {
        self.timers.iter().find(|timer| timer.name == name)
    }

    pub(super) fn check_timers(&self, changes: &TimerChanges) -> Result<(), RegisterError> {
        let set = changes.iter().filter(|(_, change)| change.deadline_ms.is_some()).map(|(name, _)| name);
        for name in set.clone() {
            check_limit("the bytes of a timer's name", name.len(), NAME_BYTES_MAX)?;
            if !name.is_empty() && !self.is_finalized {
                let why =
                    "a named timer needs a finalized cluster: run `cluster finalize`; nothing was changed";
                return Err(RegisterError::NotUpgraded(why.into()));
            }
        }

        let untouched = self.timers.iter().filter(|timer| !changes.contains_key(&timer.name));
        check_limit("the timers of an entity", untouched.count() + set.count(), TIMERS_MAX)
    }

    pub(super) fn change_timers(&mut self, env: &Env, changes: TimerChanges) {
        for (name, TimerChange { ends, deadline_ms }) in changes {
            // Without a name, only its time tells which work a timer stands for.
            let is_replaced =
                |timer: &EntityTimer| ends || timer.name.is_empty() && Some(timer.deadline_ms) != deadline_ms;
            self.timers.retain(|timer| timer.name != name || !is_replaced(timer));

            let Some(deadline_ms) = deadline_ms else { continue };
            match self.timers.iter_mut().find(|timer| timer.name == name) {
                Some(timer) if timer.deadline_ms == deadline_ms => {}
                Some(timer) => {
                    timer.deadline_ms = deadline_ms;
                    timer.retry.move_to(deadline_ms);
                }
                None => {
                    let retry = RetryState::at(deadline_ms);
                    self.timers.push(EntityTimer { name, id: env.random_u128(), deadline_ms, retry });
                }
            }
        }
    }
}
