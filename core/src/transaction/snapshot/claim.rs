//! A snapshot's hold on the snapshot register, or on a marker.

use super::{KEY, REQUEST_TIMEOUT, SnapshotError};
use crate::{
    caspaxos::AttemptId,
    dispatch::Shared,
    env::TaskHandle,
    request::register::Target,
    transaction::{
        markers,
        record::{self, Expected, Record, State, Transition, Transitioned},
        requests::{self, Stage, is_transient, without_effect},
    },
};
use rondel_proto::boxed;
use std::sync::Arc;

/// How long a claim outlives its last renewal.
const TTL_MS: u64 = 15_000;
const BEGIN_TRIES: u32 = 3;

/// A pending record that is renewed until it is released or dropped.
#[derive(Debug)]
pub(super) struct SnapshotClaim {
    pub(super) id: AttemptId,
    pub(super) register: Target,
    heartbeat: TaskHandle,
}

impl SnapshotClaim {
    #[boxed]
    pub(super) async fn acquire(
        shared: &Arc<Shared>,
        request: u128,
        key: u128,
        n: u8,
    ) -> Result<Self, SnapshotError> {
        let stage = if key == KEY { Stage::Snapshot } else { Stage::Begin };
        let mut id = AttemptId { request, number: 1 };

        loop {
            let register = Record::target(shared, key, n, shared.env.now() + REQUEST_TIMEOUT)?;
            let begin = Transition { from: Expected::Vacant(id), to: Some(pending(id)) };

            match begin.send(shared, stage, &register).await {
                Ok(Transitioned::Done) => {
                    return Ok(Self { id, heartbeat: renew(shared, &register, pending(id)), register });
                }
                Ok(Transitioned::Found(_)) => return Err(SnapshotError::Busy),
                // Each try has its own id, so that a late one can't revive a snapshot that has expired.
                Err(error) if is_transient(&error) && id.number < BEGIN_TRIES => id.number += 1,
                Err(error) => return Err(without_effect(error).into()),
            }
        }
    }

    /// Makes a marker name its snapshot. A marker that stays opening only costs time, until its next renewal.
    pub(super) async fn activate(&mut self, shared: &Arc<Shared>, snapshot: AttemptId) {
        let active = markers::active(pending(self.id), snapshot);
        self.heartbeat.abort();
        self.heartbeat = renew(shared, &self.register, active.clone());

        let transition = Transition { from: Expected::Pending(self.id), to: Some(active) };
        _ = transition.send(shared, Stage::Commit, &self.for_request(shared)).await;
    }

    /// Fails unless the claim has lasted until now.
    pub(super) async fn confirm(&self, shared: &Arc<Shared>) -> Result<(), SnapshotError> {
        let found = Record::read(shared, &self.for_request(shared)).await?;
        found.filter(|found| found.attempt == self.id).map(drop).ok_or(SnapshotError::Expired)
    }

    /// Frees the register. After a failure it expires.
    pub(super) fn release(&self, shared: Arc<Shared>) -> impl Future<Output = ()> + use<> {
        self.heartbeat.abort();
        let target = self.for_request(&shared);
        let operation = record::operation(&Transition { from: Expected::Pending(self.id), to: None });
        async move { _ = requests::send_until_answered(&shared, Stage::End, &target, operation).await }
    }

    fn for_request(&self, shared: &Shared) -> Target {
        self.register.until(shared.env.now() + REQUEST_TIMEOUT)
    }
}

impl Drop for SnapshotClaim {
    fn drop(&mut self) {
        self.heartbeat.abort();
    }
}

fn pending(attempt: AttemptId) -> Record {
    Record { attempt, fingerprint: None, ttl_ms: Some(TTL_MS), state: State::Pending }
}

fn renew(shared: &Arc<Shared>, register: &Target, record: Record) -> TaskHandle {
    let owner = shared.clone();
    let register = register.clone();
    shared.env.spawn("snapshot", async move { record.heartbeat(&owner, &register).await })
}
