//! The scan of stored rows, which every service answers: whole items for a backup, or the keys of registers.
//!
//! All available owners answer. Their items are merged, and their keys united. A replica of a register does not know
//! whether its value was chosen, so the caller must read each key.

use super::{RawRow, Scan, aborted};
use crate::{
    caspaxos::Item,
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::RequestError,
    ring::Partition,
    topology::Topology,
    vnode::{ErasedService, ctx::Absorbed, master::absorb_body, schema::former},
};
use bytes::{Buf as _, Bytes};
use rondel_proto::{Msg, Wire as _, id::Position};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The number of this scan. It is in core's range, so no application has it, and earlier releases refuse it.
pub(super) const MESSAGE: u16 = 0xFF00;

/// A row of a [`StoredScan`].
#[doc(hidden)]
pub struct StoredRow {
    pub key: Bytes,
    /// The row's replication factor.
    pub n: u8,
    /// The encoded item. It is empty for a register.
    pub item: Bytes,
}

/// A running scan. Dropping it ends the scan.
pub struct StoredScan {
    pages: mpsc::Receiver<Result<Vec<RawRow>, RequestError>>,
    is_of_registers: bool,
    is_complete: bool,
}

impl StoredScan {
    /// Starts a scan that finds every row with the replication factor `n`. It also returns the mergeable items with other
    /// factors that it comes across. `service` must be the instance that is in use.
    pub fn start(shared: &Arc<Shared>, service: usize, n: u8) -> Result<Self, RequestError> {
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        let of = &shared.master.services[service];
        let query = StoredQuery { n, shape: of.layouts.shape() };

        let pages = super::start(shared, &topology, (service, n), MESSAGE, query.encode());
        Ok(Self { pages, is_of_registers: of.holds_registers(), is_complete: false })
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<StoredRow>>, RequestError> {
        if self.is_complete {
            return Ok(None);
        }
        let page = self.pages.recv().await.ok_or_else(aborted)?.map_err(explained)?;
        if page.is_empty() {
            self.is_complete = true;
            return Ok(None);
        }

        let mut rows = Vec::with_capacity(page.len());
        for (key, reply) in page {
            let (n, item) = split(reply).map_err(|bad| RequestError::BadAnswer(bad.to_string()))?;
            let is_deleted_register = self.is_of_registers && !item.is_empty();
            if !is_deleted_register {
                rows.push(StoredRow { key, n, item });
            }
        }
        Ok(Some(rows))
    }
}

/// The parameters that an owner gets.
pub(super) struct StoredQuery {
    n: u8,
    /// The shape hash in which the sender reads the items.
    shape: u64,
}

impl StoredQuery {
    fn encode(&self) -> Bytes {
        [&[self.n][..], &self.shape.to_le_bytes()].concat().into()
    }

    pub(super) fn decode(body: Bytes) -> Result<Self, Failure> {
        let (n, mut rest) = split(body)?;
        let shape = rest.try_get_u64_le().map_err(|_| Failure::new(FailureCode::BadRequest))?;
        Ok(Self { n, shape })
    }

    /// Refuses if this node's rows must not count.
    pub(super) fn admit(
        &self,
        shared: &Shared,
        topology: &Topology,
        service: usize,
        partition: Partition,
    ) -> Result<(), Failure> {
        let services = &shared.master.services;
        if !(1..=topology.replicas()).contains(&self.n) {
            return Err(Failure::new(FailureCode::BadRequest));
        }

        if services[service].holds_registers() {
            let vote = shared.master.acceptors().may_vote(topology, partition, self.n);
            return vote
                .map_err(|_| Failure::because(FailureCode::NotReady, "an owner may have lost registers"));
        }
        if former::in_use(services, topology, service) != service
            || services[service].layouts.shape() != self.shape
        {
            return Err(other_layout());
        }
        Ok(())
    }

    /// Returns a row's replication factor, followed by its item. A register has the ballot of its tombstone instead, or
    /// nothing: the key is skipped only if a majority has the same tombstone. A key that a transaction has deleted during
    /// a snapshot holds a before-image, and so is no tombstone.
    pub(super) fn reply(&self, of: &ErasedService, n: u8, item: Bytes) -> Option<Bytes> {
        if !of.holds_registers() {
            return Some(absorb_body(n, &item));
        }

        let tombstone = Msg::<Item>::from_bytes(item).ok().filter(|item| item.payload.is_none());
        let ballot = tombstone.map(|item| Item::ballot_of(&item).encode()).unwrap_or_default();
        (n == self.n).then(|| absorb_body(n, &ballot))
    }
}

impl Scan {
    /// Returns the reply for a row on which the owners disagree. `None` stands for a replica that is unreadable.
    pub(super) async fn reconcile(
        &self,
        position: Position,
        key: &Bytes,
        scanned_n: u8,
        replies: Vec<Option<Bytes>>,
    ) -> Result<Bytes, Failure> {
        let corrupt = || Failure::new(FailureCode::Corrupt);
        if self.is_of_registers() {
            // A register must never be read with another replication factor than its own.
            let has_this_n =
                replies.iter().any(Option::is_some) || self.topology().register_n_vals().count() == 1;
            return has_this_n.then(|| absorb_body(scanned_n, &[])).ok_or_else(corrupt);
        }

        let has_unreadable = replies.contains(&None);
        let mut replicas = replies.into_iter().flatten().map(split).collect::<Result<Vec<_>, _>>()?;
        let n = replicas.iter().map(|(n, _)| *n).max().ok_or_else(corrupt)?;
        if has_unreadable {
            // The unreadable replica may have been the only one among these with the latest write.
            let at = self.shared.master.row(self.service, position, key.clone());
            let found = self.read_replicas(&at, scanned_n, scanned_n / 2 + 1).await;
            let found = found.map_err(|error| Failure::because(FailureCode::NotReady, error))?;
            if found.service != self.service {
                return Err(other_layout());
            }
            replicas.extend(found.item.map(|item| (n, item)));
        }

        let merge = &self.shared.master.services[self.service].merge;
        let (_, mut merged) = replicas.pop().ok_or_else(corrupt)?;
        for (_, item) in replicas {
            if let Absorbed::Changed(both) = merge(&merged, &item).map_err(|_| corrupt())? {
                merged = both;
            }
        }
        Ok(absorb_body(n, &merged))
    }
}

/// Splits the leading replication factor off a query or a reply.
fn split(mut bytes: Bytes) -> Result<(u8, Bytes), Failure> {
    let n = bytes.try_get_u8().map_err(|_| Failure::new(FailureCode::BadRequest))?;
    Ok((n, bytes))
}

fn other_layout() -> Failure {
    Failure::because(FailureCode::NotReady, "the cluster is changing to another schema version")
}

/// Names the cause of a refusal by an earlier release, which gives none.
fn explained(error: RequestError) -> RequestError {
    match error {
        RequestError::Uncovered { partition, failure } if failure.code == FailureCode::Unsupported => {
            let failure =
                Failure::because(failure.code, "an owner runs an earlier release: upgrade all nodes first");
            RequestError::Uncovered { partition, failure }
        }
        other => other,
    }
}
