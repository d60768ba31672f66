//! Scans of all registers of a type, without an index.
//!
//! A majority of each partition lists its keys, once for every replication factor that the cluster uses. Each key is then
//! read like any register.

use super::{Register, RegisterError, Registers, Versioned, versioned};
use crate::{
    Cluster,
    caspaxos::Item,
    request::{
        DEADLINE_DEFAULT, EncodedRows, RequestError, ScanPlan,
        register::{self, Target},
        scan::stored::{StoredRow, StoredScan},
    },
    transaction::Snapshot,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_proto::boxed;
use std::{fmt, marker::PhantomData};

/// The number of concurrent reads, and thus of values in memory.
const READS_AT_ONCE: usize = 32;

/// The registers of one type, in no particular order: see [`Registers::scan`].
pub struct RegisterScan<'a, R> {
    items: ItemScan<'a>,
    of: PhantomData<fn() -> R>,
}

impl<R: Register> Registers<R> {
    /// Lists all registers of this type, whatever their replication factors. It needs no index, and costs a read for each
    /// key. A key that has a value throughout the scan is returned exactly once.
    ///
    /// The scan may see half of a transaction. [`Snapshot::scan`] does not.
    #[doc(alias = "keys")]
    #[must_use]
    pub fn scan(&self) -> RegisterScan<'static, R> {
        RegisterScan { items: ItemScan::new(&self.cluster, self.service.index, None), of: PhantomData }
    }

    /// Lists the keys that have [changed](ScanPlan::changed_since), each with an empty reply. The caller reads them,
    /// because a replica does not know whether its value was chosen.
    ///
    /// # Errors
    /// As [`ScanPlan::start`], or [`RequestError::Refused`] for a plan without cursors.
    pub fn list_changed(&self, plan: ScanPlan) -> Result<EncodedRows, RequestError> {
        plan.list_changed_keys(&self.service)
    }
}

impl Snapshot {
    /// As [`Registers::scan`], without the later transactions. It includes the keys that those have deleted.
    #[must_use]
    pub fn scan<R: Register>(&self, registers: &Registers<R>) -> RegisterScan<'_, R> {
        let items = ItemScan::new(&registers.cluster, registers.service.index, Some(self));
        RegisterScan { items, of: PhantomData }
    }
}

impl<R: Register> RegisterScan<'_, R> {
    /// Returns the next key and its value, or `None` at the end.
    ///
    /// # Errors
    /// [`RegisterError`], if a partition has no majority or a value can't be decoded. The scan is then incomplete, as it is
    /// after this future was dropped, so start another one.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Versioned<R>)>, RegisterError> {
        let Some((target, item)) = self.items.next(&|_| true).await? else { return Ok(None) };
        Ok(versioned(&item)?.map(|value| (target.at.key, value)))
    }
}

impl<R: Register> fmt::Debug for RegisterScan<'_, R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "RegisterScan({})", R::NAME)
    }
}

type KeyFilter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

/// A [`RegisterScan`] with its type erased.
pub(crate) struct ItemScan<'a> {
    cluster: Cluster,
    service: usize,
    snapshot: Option<&'a Snapshot>,
    /// The replication factors whose listing has not begun, or `None` before the first request.
    n_vals: Option<Vec<u8>>,
    listing: Option<StoredScan>,
    unread: Vec<StoredRow>,
    found: Vec<(Target, Item)>,
}

impl<'a> ItemScan<'a> {
    pub(crate) fn new(cluster: &Cluster, service: usize, snapshot: Option<&'a Snapshot>) -> Self {
        Self {
            cluster: cluster.clone(),
            service,
            snapshot,
            n_vals: None,
            listing: None,
            unread: Vec::new(),
            found: Vec::new(),
        }
    }

    /// Returns the next register that has a value.
    #[boxed]
    pub(crate) async fn next(
        &mut self,
        is_wanted: KeyFilter<'_>,
    ) -> Result<Option<(Target, Item)>, RegisterError> {
        while self.found.is_empty() {
            if self.unread.is_empty() {
                let Some(page) = self.next_keys().await? else { return Ok(None) };
                self.unread = page;
            }

            let wanted = std::iter::from_fn(|| self.unread.pop()).filter(|row| is_wanted(&row.key));
            let rows: Vec<StoredRow> = wanted.take(READS_AT_ONCE).collect();
            self.found = try_join_all(rows.into_iter().map(|row| self.read(row))).await?;
            self.found.retain(|(_, item)| item.payload.is_some());
        }
        Ok(self.found.pop())
    }

    async fn next_keys(&mut self) -> Result<Option<Vec<StoredRow>>, RequestError> {
        if self.n_vals.is_none() {
            self.n_vals = Some(self.n_vals_in_use().await?);
        }

        loop {
            if let Some(listing) = &mut self.listing
                && let Some(page) = listing.next().await?
            {
                return Ok(Some(page));
            }
            let Some(n) = self.n_vals.as_mut().and_then(Vec::pop) else { return Ok(None) };
            self.listing = Some(StoredScan::start(self.cluster.shared(), self.service, n)?);
        }
    }

    async fn n_vals_in_use(&self) -> Result<Vec<u8>, RequestError> {
        // A node that has missed the first use of a type or a factor would report no keys for it.
        if !self.cluster.catch_up().await {
            return Err(RequestError::NotServing("it can't reach a majority of the voters".into()));
        }

        let shared = self.cluster.shared();
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        let may_have_rows = topology.register_services().contains(&shared.master.services[self.service].code);
        Ok(topology.register_n_vals().filter(|_| may_have_rows).collect())
    }

    async fn read(&self, row: StoredRow) -> Result<(Target, Item), RegisterError> {
        let target = target(&self.cluster, self.service, row.key, row.n);
        let item = match self.snapshot {
            Some(snapshot) => snapshot.item(&target).await?,
            None => register::read(self.cluster.shared(), &target).await?.unwrap_or_default(),
        };
        Ok((target, item))
    }
}

/// Addresses a register of any type, with the default timeout.
pub(crate) fn target(cluster: &Cluster, service: usize, key: Bytes, n: u8) -> Target {
    let shared = cluster.shared();
    let position = (shared.master.services[service].position)(&key);
    let deadline = shared.env.now() + DEADLINE_DEFAULT.min(shared.requests.deadline_max);
    Target::new(service, shared.master.row(service, position, key), n, deadline)
}
