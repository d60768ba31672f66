//! Brings one replica of a vnode what another has in a range of keys, for a command or for anti-entropy.
//!
//! It divides the range where the hashes differ, so its cost follows the differences.

use super::replicate::merge_into;
use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode},
    request::first_replica::SlotOwner,
    topology::Topology,
    vnode::{
        master::core_message,
        stateful::message::{
            KeyRange, RangeParts, RangeSum, ScanPage, StateEntry, StateRequest, SyncRequest, bytes_of, decode,
        },
    },
};
use futures_util::future::try_join;
use rondel_proto::{
    Wire,
    frame::flags,
    id::{NodeId, Position},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The timeout of each request of anti-entropy.
const REPAIR_TIME: Duration = Duration::from_secs(10);
/// The pause of anti-entropy after a replica has hashed a few leaves. It leaves most of the lane's time to commands.
const HASHING_PAUSE: Duration = Duration::from_millis(10);

/// A failure, and the node that has caused it.
pub(crate) type NodeFailure = (NodeId, Failure);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullPurpose {
    /// A command with this deadline.
    Command(Instant),
    AntiEntropy,
}

/// The replicas of the partition that contains a position.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaSet<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) topology: &'a Topology,
    pub(crate) service: usize,
    pub(crate) position: Position,
    pub(crate) purpose: PullPurpose,
}

impl ReplicaSet<'_> {
    /// Merges into `target` all that `source` had in `range` before the call. Returns the number of entries that differed.
    pub(crate) async fn pull(
        self,
        target: SlotOwner,
        source: SlotOwner,
        range: KeyRange,
    ) -> Result<usize, NodeFailure> {
        let mut pulled = 0;
        let mut ranges = vec![range];
        while let Some(range) = ranges.pop() {
            let (held, offered) = try_join(self.sum(target, &range), self.sum(source, &range)).await?;
            if held == offered {
                continue;
            }

            match self.divide(target, &range).await? {
                RangeParts::Cuts { keys } => {
                    let starts = [range.from].into_iter().chain(keys.clone());
                    let ends = keys.into_iter().map(Some).chain([range.to]);
                    ranges.extend(starts.zip(ends).map(|(from, to)| KeyRange { from, to }));
                }
                RangeParts::Digests { known } => pulled += self.fetch(target, source, range, &known).await?,
            }
        }
        Ok(pulled)
    }

    /// Returns the sum of a replica's digests in a range.
    pub(super) async fn sum(self, owner: SlotOwner, range: &KeyRange) -> Result<u64, NodeFailure> {
        let mut total = 0_u64;
        let mut rest = range.clone();
        loop {
            let Some(RangeSum { sum, next }) =
                self.ask(owner, SyncRequest::Sum { range: rest.clone() }).await?
            else {
                return Ok(self.first_entry(owner, range).await?.digest());
            };
            total = total.wrapping_add(sum);

            let Some(next) = next else { return Ok(total) };
            rest.from = next;
            if self.purpose == PullPurpose::AntiEntropy {
                self.shared.env.sleep(HASHING_PAUSE).await;
            }
        }
    }

    async fn divide(self, owner: SlotOwner, range: &KeyRange) -> Result<RangeParts, NodeFailure> {
        let parts = self.ask(owner, SyncRequest::Divide { range: range.clone() }).await?;
        Ok(parts.unwrap_or(RangeParts::Digests { known: Vec::new() }))
    }

    /// Merges the entries whose digests are not `known`, and returns their number.
    async fn fetch(
        self,
        target: SlotOwner,
        source: SlotOwner,
        mut range: KeyRange,
        known: &[u64],
    ) -> Result<usize, NodeFailure> {
        let mut fetched = 0;
        loop {
            let missing = SyncRequest::Missing { range: range.clone(), known: known.to_vec() };
            let (mut entries, next) = match self.ask(source, missing).await? {
                Some(ScanPage { entries, next, .. }) => (entries, next),
                None => (vec![self.first_entry(source, &range).await?], None),
            };
            entries.retain(|entry| entry.value.is_some());

            fetched += entries.len();
            if !entries.is_empty() {
                self.merge(target, entries).await?;
            }
            let Some(next) = next else { return Ok(fetched) };
            range.from = next;
        }
    }

    async fn merge(self, target: SlotOwner, entries: Vec<StateEntry>) -> Result<(), NodeFailure> {
        let Self { shared, service, .. } = self;
        if let PullPurpose::Command(deadline) = self.purpose {
            return merge_into(shared, (service, target.slot), &entries, deadline).await.map(drop);
        }

        let count = entries.len() as u64;
        let bytes = bytes_of(&entries) as u64;
        let repair = self.request(target, &SyncRequest::Repair { entries });
        shared.ask(target.node, service, repair).await.map_err(|failure| (target.node, failure))?;

        shared.anti_entropy.comparisons.fetched(count, bytes);
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        Ok(())
    }

    /// Returns the entry at the start of a range, which is a command's own key. Release 0.1.6 can compare nothing else.
    async fn first_entry(self, owner: SlotOwner, range: &KeyRange) -> Result<StateEntry, NodeFailure> {
        let Self { shared, topology, service, position, .. } = self;
        let get = shared.state_request(
            topology,
            (service, position, owner.slot),
            &StateRequest::Get,
            self.deadline(),
        );
        let reply = shared.ask(owner.node, service, Outgoing { key: range.from.clone().into(), ..get }).await;

        let value = reply.and_then(decode).map_err(|failure| (owner.node, failure))?;
        Ok(StateEntry { position, key: range.from.clone(), value })
    }

    /// Returns `None` if a command has asked an owner whose release lacks the request.
    async fn ask<R: Wire>(self, owner: SlotOwner, request: SyncRequest) -> Result<Option<R>, NodeFailure> {
        let message = self.request(owner, &request);
        let reply = match self.purpose {
            PullPurpose::Command(_) => self.shared.ask(owner.node, self.service, message).await,
            PullPurpose::AntiEntropy => self.shared.ask_bulk(owner.node, self.service, message).await,
        };

        match reply.and_then(decode) {
            Err(failure)
                if failure.code == FailureCode::Unsupported && self.purpose != PullPurpose::AntiEntropy =>
            {
                Ok(None)
            }
            reply => reply.map(Some).map_err(|failure| (owner.node, failure)),
        }
    }

    /// Sends a request of anti-entropy, which fails at an owner whose release lacks it.
    pub(crate) async fn ask_upgraded<R: Wire>(
        self,
        owner: SlotOwner,
        request: SyncRequest,
    ) -> Result<R, NodeFailure> {
        let reply = self.ask(owner, request).await?;
        reply.ok_or_else(|| (owner.node, Failure::new(FailureCode::Unsupported)))
    }

    fn request(self, owner: SlotOwner, request: &SyncRequest) -> Outgoing {
        let message = (self.service, core_message::STATE_SYNC);
        let mut head = self.shared.slot_head(self.topology, message, self.position, owner.slot);
        if self.purpose == PullPurpose::AntiEntropy {
            head.flags |= flags::REPAIR;
        }
        match request {
            SyncRequest::Holds { .. } => head.flags |= flags::FREES_STATE,
            SyncRequest::Strays => head.stand_in = std::mem::take(&mut head.slots),
            _ => {}
        }
        Outgoing { head, key: bytes::Bytes::new(), body: request.encode(), deadline: self.deadline() }
    }

    fn deadline(self) -> Instant {
        match self.purpose {
            PullPurpose::Command(deadline) => deadline,
            PullPurpose::AntiEntropy => self.shared.env.now() + REPAIR_TIME,
        }
    }
}
