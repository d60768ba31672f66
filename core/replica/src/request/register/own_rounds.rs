//! Rounds that a sender runs itself, on a register that hardly anyone else writes. That saves the round trip to the
//! register's coordinator.

use super::{
    RegisterError, Target,
    batch::{BallotCache, Batch},
    evaluation::{RoundOperation, Verdict},
};
use crate::{
    caspaxos::Item,
    dispatch::{Operation, Shared},
};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The sender's previous write to one register. It needs no replica, since it keeps the ballot and the value here.
#[derive(Debug, Clone, Default)]
pub struct OwnRounds(Arc<Mutex<Option<Item>>>);

impl OwnRounds {
    pub(super) async fn run(
        &self,
        shared: &Arc<Shared>,
        target: &Target,
        operation: Operation,
    ) -> Result<Bytes, RegisterError> {
        let locked = shared.env.timeout_at(target.deadline, self.0.lock()).await;
        let mut previous =
            locked.ok().filter(|_| shared.env.now() < target.deadline).ok_or(RegisterError::Unavailable)?;

        let operation =
            RoundOperation { caller: target.caller_of(&operation), deadline: target.deadline, operation };
        let mut batch = Batch::new(shared, target, vec![operation], BallotCache::Sender(&mut previous), None);
        let verdict = batch.commit().await?.verdicts.pop().ok_or(RegisterError::Unknown)?;
        let (Verdict::Done(outcome) | Verdict::Blocked(outcome)) = verdict;
        outcome.map_err(RegisterError::of)
    }
}
