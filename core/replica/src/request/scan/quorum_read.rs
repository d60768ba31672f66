//! The quorum read of a row on which the scanned owners disagree.

use super::{PAGE_DEADLINE, Scan};
use crate::{
    quorum::{Quorum, ReadRule},
    reply::{Failure, FailureCode},
    request::{
        RequestError,
        read::{self, ReadSpec},
    },
    ring::Use,
    store::RowKey,
};
use bytes::Bytes;
use rondel_proto::id::Position;

impl Scan {
    /// Evaluates the scan on the result of a quorum read. Fails with `Corrupt` if too few replicas are intact for a quorum,
    /// or the row is too large to send.
    pub(super) async fn read(
        &self,
        position: Position,
        key: &Bytes,
        n: u8,
    ) -> Result<Option<Bytes>, Failure> {
        let at = self.shared.master.row(self.service, position, key.clone());
        let item = self.read_majority(&at, n).await?.shown(&self.shared);
        item.map_or(Ok(None), |item| self.evaluate(&at, &item))
    }

    /// Evaluates the scan on an item. An owner could return a reply that is too large to send, but no restore would take it.
    pub(super) fn evaluate(&self, at: &RowKey, item: &Bytes) -> Result<Option<Bytes>, Failure> {
        let master = &self.shared.master;
        match master.services[self.service].scan(self.message, &self.query, at, item)? {
            Some(reply) if !master.oversized().is_sendable(reply.len()) => {
                Err(Failure::new(FailureCode::Corrupt))
            }
            reply => Ok(reply),
        }
    }

    pub(super) async fn read_majority(&self, at: &RowKey, n: u8) -> Result<read::RawFound, Failure> {
        let need = n / 2 + 1;
        match self.read_replicas(at, n, need).await {
            Ok(found) => Ok(found),
            Err(error) => {
                // In a cluster of one or two nodes, the first corrupt replica already ends a quorum read.
                let corrupt = error.corrupt_replicas();
                let is_corrupt = corrupt > usize::from(n - need)
                    || error.has_unsendable_replica()
                    || corrupt > 0 && self.is_corrupt_on_all_owners(at, n).await;
                Err(Failure::because(
                    if is_corrupt { FailureCode::Corrupt } else { FailureCode::NotReady },
                    error,
                ))
            }
        }
    }

    async fn is_corrupt_on_all_owners(&self, at: &RowKey, n: u8) -> bool {
        let Err(error) = self.read_replicas(at, n, 1).await else { return false };

        let topology = self.topology();
        let owners =
            topology.preference_list(topology.partition(at.position)).strict(n.into(), Use::Read, |_| true);
        owners.unserved() == 0 && owners.entries().iter().all(|owner| error.is_corrupt_on(owner.node))
    }

    pub(super) async fn read_replicas(
        &self,
        at: &RowKey,
        n: u8,
        need: u8,
    ) -> Result<read::RawFound, RequestError> {
        self.read_quorum(at, Quorum { n, need, durable: need, owners: 0, nodes: 0, strict: false }).await
    }

    /// As [`Scan::read_replicas`], but no fallback counts.
    pub(super) async fn read_owners(
        &self,
        at: &RowKey,
        n: u8,
        need: u8,
    ) -> Result<read::RawFound, RequestError> {
        self.read_quorum(at, Quorum { n, need, durable: need, owners: need, nodes: 0, strict: true }).await
    }

    async fn read_quorum(&self, at: &RowKey, quorum: Quorum) -> Result<read::RawFound, RequestError> {
        let spec = ReadSpec {
            service: self.service,
            at: at.clone(),
            quorum,
            rule: ReadRule { notfound_ok: true, basic_quorum: false },
            deadline: self.shared.env.now() + PAGE_DEADLINE,
        };
        read::read_without_repair(&self.shared, &self.topology(), spec).await
    }
}
