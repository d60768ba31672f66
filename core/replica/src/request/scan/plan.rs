//! Scan plans: one pass over items with different replication factors, and ranges of the ring that can be resumed.

use super::{RawRow, Scan};
use crate::{
    request::{RequestError, Service, decode},
    ring::{Bits, Partition},
    store::SequenceCursor,
    vnode::{self, Vnode},
};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

/// Pages of keys and encoded replies. The scan is incomplete after an error, unless that names a
/// [corrupt key](RequestError::corrupt_key).
pub type EncodedRows = BoxStream<'static, Result<Vec<(Bytes, Bytes)>, RequestError>>;

type FactorFn = dyn Fn(&[u8]) -> Option<u8> + Send + Sync;

/// A cursor in the store of each member. See `Operator::take_cursors`.
pub type ChangeCursors = BTreeMap<NodeId, SequenceCursor>;

/// Restricts a scan to the items that have changed.
#[derive(Clone)]
pub(super) struct ChangeFilter {
    pub(super) since: ChangeCursors,
    pub(super) on_absent: Arc<dyn Fn(NodeId) + Send + Sync>,
}

/// The items that a scan covers.
#[derive(Clone)]
pub struct ScanPlan {
    pub(super) n_vals: BTreeSet<u8>,
    pub(super) n_of: Arc<FactorFn>,
    pub(super) may_omit: Arc<dyn Fn(u8) -> bool + Send + Sync>,
    /// `None` for the whole ring.
    pub(super) range: Option<Partition>,
    pub(super) after: Option<Bytes>,
    pub(super) changes: Option<ChangeFilter>,
}

impl ScanPlan {
    /// The number of equal [ranges](Self::range). No ring has fewer partitions.
    pub const RANGES: u16 = 8;

    /// Covers the keys for which `n_of` returns one of `n_vals`. Each has the result that [`Service::scan_of`] would give
    /// with that replication factor, but no owner reads a row twice.
    #[must_use]
    pub fn new(n_vals: BTreeSet<u8>, n_of: impl Fn(&[u8]) -> Option<u8> + Send + Sync + 'static) -> Self {
        Self {
            n_vals,
            n_of: Arc::new(n_of),
            may_omit: Arc::new(|_| false),
            range: None,
            after: None,
            changes: None,
        }
    }

    /// Calls `may_omit` with a replication factor for which too few owners of a partition answer. If it returns `true`,
    /// the partition's scan continues without those items instead of failing.
    #[must_use]
    pub fn on_uncovered(self, may_omit: impl Fn(u8) -> bool + Send + Sync + 'static) -> Self {
        Self { may_omit: Arc::new(may_omit), ..self }
    }

    /// Covers only the keys that some member has stored since its cursor, and reads no other row. A key without an item has
    /// an empty reply.
    ///
    /// Take the cursors for the next scan before this one begins. A member for which `on_absent` is called, which happens
    /// before the affected page is returned, must keep its old cursor instead.
    ///
    /// The scan ends with [`RequestError::Refused`] if a member can't list its changes. Only a whole scan finds them then.
    #[must_use]
    pub fn changed_since(
        self,
        since: ChangeCursors,
        on_absent: impl Fn(NodeId) + Send + Sync + 'static,
    ) -> Self {
        Self { changes: Some(ChangeFilter { since, on_absent: Arc::new(on_absent) }), ..self }
    }

    /// Covers one range of the ring, with its rows and corrupt keys in ring order. Any node can therefore resume the scan
    /// `after` the last key that was returned.
    ///
    /// # Errors
    /// [`RequestError::Refused`] unless `index` is below [`RANGES`](Self::RANGES).
    pub fn range(self, index: u16, after: Option<Bytes>) -> Result<Self, RequestError> {
        let range = Partition::at(index, Bits::SMALLEST)
            .ok_or_else(|| RequestError::Refused(format!("the ring has no range {index}")))?;
        Ok(Self { range: Some(range), after, ..self })
    }

    /// Starts the scan. Dropping the stream ends it.
    ///
    /// # Errors
    /// As [`Service::scan_of`], or [`RequestError::Refused`] if the key to resume after is outside the range.
    pub fn start<V: Vnode, Q: vnode::Scan<V>>(
        self,
        service: &Service<V>,
        query: &Q,
    ) -> Result<EncodedRows, RequestError> {
        let checked: fn(RawRow) -> Result<RawRow, RequestError> = match self.changes {
            Some(_) => |(key, reply)| {
                if reply.is_empty() { Ok((key, reply)) } else { validated::<V, Q>((key, reply)) }
            },
            None => validated::<V, Q>,
        };
        self.start_encoded(service, (Q::ID, query.encode()), checked)
    }

    #[doc(hidden)]
    pub fn list_changed_keys<V: Vnode>(self, service: &Service<V>) -> Result<EncodedRows, RequestError> {
        if self.changes.is_none() {
            return Err(RequestError::Refused("a listing of changes needs cursors".into()));
        }
        self.start_encoded(service, (0, Bytes::new()), Ok)
    }

    fn start_encoded<V: Vnode>(
        self,
        service: &Service<V>,
        (message, query): (u16, Bytes),
        checked: fn(RawRow) -> Result<RawRow, RequestError>,
    ) -> Result<EncodedRows, RequestError> {
        let topology = service.topology()?;
        let replicas = topology.replicas();
        if let Some(&n) = self.n_vals.iter().find(|n| !(1..=replicas).contains(*n)) {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }

        let scan = Scan::new(&service.shared, &topology, service.index, self, message, query);
        if scan
            .first_cursor()
            .is_some_and(|(at, _)| scan.plan.range != Some(Partition::of(at, Bits::SMALLEST)))
        {
            return Err(RequestError::Refused("the key to resume after is in another range".into()));
        }

        Ok(Box::pin(stream::unfold(Some(scan.spawn(true)), move |pages| async move {
            let mut pages = pages?;
            match pages.recv().await {
                Some(Ok(page)) if page.is_empty() => None,
                Some(page) => {
                    Some((page.and_then(|page| page.into_iter().map(checked).collect()), Some(pages)))
                }
                None => Some((Err(super::aborted()), None)),
            }
        })))
    }
}

fn validated<V: Vnode, Q: vnode::Scan<V>>((key, reply): RawRow) -> Result<RawRow, RequestError> {
    Ok((key, decode::<Q::Reply>(reply)?.bytes().clone()))
}

impl fmt::Debug for ScanPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ScanPlan")
            .field("n_vals", &self.n_vals)
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}
