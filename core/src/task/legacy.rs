//! The operations with which the workers of earlier releases claim and finish tasks. They ignore a record's annex.

use super::{
    record::Record,
    transitions::{INTERRUPTED, Transition, alter},
};
use crate::{
    register::{Alter, Draft},
    vnode::Refusal,
};
use rondel_proto::{Msg, message, wire};

/// Begins an attempt at a task that is due, and hides the task from other workers until `until_ms`.
#[message(crate = rondel_proto, released = none, id = 1, reply = ClaimReply)]
pub(super) struct Claim {
    pub(super) claim: u64,
    pub(super) now_ms: u64,
    pub(super) until_ms: u64,
    pub(super) attempts_max: u32,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum ClaimReply {
    Granted {
        record: Record,
        token: u64,
    },
    NotDue,
    /// The last attempt was interrupted, so the task has now failed.
    Exhausted,
}

impl Alter<Record> for Claim {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Self::Reply, Refusal> {
        Ok(alter(message.to_owned(), draft))
    }
}

impl Transition for Claim {
    fn apply(self, task: &mut Option<Record>, token: u64) -> ClaimReply {
        let Self { claim, now_ms, until_ms, attempts_max } = self;
        let Some(record) = task else { return ClaimReply::NotDue };

        if record.claim != Some(claim) {
            if record.wake_ms.is_none_or(|wake_ms| wake_ms > now_ms) {
                return ClaimReply::NotDue;
            }
            if record.claim.is_some() && record.attempts >= attempts_max {
                record.fail(INTERRUPTED.into(), None);
                return ClaimReply::Exhausted;
            }
            record.claim = Some(claim);
            record.attempts = record.attempts.saturating_add(1);
        }

        record.wake_ms = record.wake_ms.max(Some(until_ms));
        ClaimReply::Granted { record: record.clone(), token }
    }

    fn grants(reply: &ClaimReply) -> bool {
        matches!(reply, ClaimReply::Granted { .. })
    }
}

/// Replaces or deletes a task at the end of an attempt, unless the claim is void.
#[message(crate = rondel_proto, released = none, id = 3, reply = ())]
pub(super) struct Finish {
    pub(super) claim: u64,
    pub(super) next: Option<Record>,
}

impl Alter<Record> for Finish {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Self::Reply, Refusal> {
        alter(message.to_owned(), draft);
        Ok(())
    }
}

impl Transition for Finish {
    fn apply(self, task: &mut Option<Record>, _: u64) {
        if task.as_ref().is_some_and(|record| record.claim == Some(self.claim)) {
            *task = self.next;
        }
    }
}
