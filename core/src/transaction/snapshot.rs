//! Snapshots for backups: one register divides transactions into earlier ones, which the snapshot waits for, and later
//! ones, which leave before-images.
//!
//! To *drain* is to wait for all attempts that hold a lock, and to apply all committed records. A snapshot takes three
//! steps, whose drains keep two nodes from applying one transaction, one as earlier and one as later:
//!
//! 1. It claims all markers as *opening*, and drains.
//! 2. It takes the snapshot register, and drains again.
//! 3. It makes the markers *active*.
//!
//! The first later transaction on a key saves a before-image, which all writes keep. The image keeps its index terms
//! under a shadow field, so that the snapshot still lists a deleted key. Only the snapshot's own images count, since a
//! predecessor's would hide acknowledged writes. A snapshot is valid only if it still holds the register and all
//! markers at its end, because transactions stop saving images without them. `xtask/models/src/snapshots.rs` checks
//! these rules.

mod claim;
mod drain;

use super::{index, markers, record::Record};
use crate::{
    Cluster,
    caspaxos::{AttemptId, Item},
    dispatch::Shared,
    register::{Register, RegisterError, Registers, Versioned, versioned},
    request::{
        IndexEntry, IndexPage, IndexQuery, RequestError,
        register::{self, Target},
    },
};
use claim::SnapshotClaim;
use drain::drain;
use futures_util::future::{join_all, try_join_all};
use rondel_proto::boxed;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// The key of the snapshot register among the records.
const KEY: u128 = 0;

/// The timeout of a request for the snapshot register or a marker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A view of all registers that has each transaction wholly or not at all, and every write that was acknowledged before
/// it was taken. It may also have later single-key writes. A cluster has one snapshot at a time.
///
/// What was read is valid only after [`finish`](Self::finish) has succeeded.
#[derive(Debug)]
pub struct Snapshot {
    cluster: Cluster,
    /// `None` in a cluster without transactions.
    claim: Option<SnapshotClaim>,
    markers: Vec<SnapshotClaim>,
}

/// Why a snapshot failed. Taking another one is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Another snapshot exists. That of a dead node ends after 15 s.
    #[error("another snapshot of the cluster is being read")]
    Busy,
    /// The snapshot could not be renewed, or transactions were enabled or upgraded meanwhile.
    #[error("the snapshot has expired, so what was read may hold half a transaction")]
    Expired,
    /// A request for a register or an index has failed.
    #[error(transparent)]
    Register(#[from] RegisterError),
}

impl Cluster {
    /// Takes a snapshot, which lasts until it is finished or dropped. Transactions go on meanwhile. This sends no
    /// request in a cluster without transactions.
    ///
    /// # Errors
    /// [`SnapshotError`]. Every partition needs a majority.
    #[boxed]
    pub async fn snapshot(&self) -> Result<Snapshot, SnapshotError> {
        let shared = self.shared();
        let mut snapshot = Snapshot { cluster: self.clone(), claim: None, markers: Vec::new() };
        let Some(settings) = self.transaction_settings().await else { return Ok(snapshot) };

        let request = shared.env.random_u128();
        let keys: Vec<(u128, u8)> =
            settings.marked().flat_map(|n| markers::keys(n).map(move |key| (key, n))).collect();
        if let Some((first, others)) = keys.split_at_checked(1) {
            // One marker comes first, so that one of two concurrent snapshots gets all of them.
            snapshot.claim_markers(request, first).await?;
            snapshot.claim_markers(request, others).await?;
            // A node that has found a marker empty applies without before-images. No other may apply the same transaction with them.
            drain(self, settings).await?;
        }

        let id = snapshot.claim.insert(SnapshotClaim::acquire(shared, request, KEY, settings.n).await?).id;
        // Earlier transactions save no before-images. Unless they finish first, the snapshot could have half of one.
        drain(self, settings).await?;

        let activations: Vec<_> =
            snapshot.markers.iter_mut().map(|marker| marker.activate(shared, id)).collect();
        join_all(activations).await;
        Ok(snapshot)
    }
}

impl Snapshot {
    /// Reads a register without the later transactions.
    ///
    /// # Errors
    /// As [`Registers::get`].
    pub async fn get<R: Register>(
        &self,
        registers: &Registers<R>,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Versioned<R>>, RegisterError> {
        versioned(&self.item(&registers.target(key.as_ref())?).await?)
    }

    /// As [`Snapshot::get`], for any type. A before-image has no expiry time.
    pub(crate) async fn item(&self, target: &Target) -> Result<Item, RegisterError> {
        let mut item = register::read_stored(self.cluster.shared(), target).await?.unwrap_or_default();

        let id = self.claim.as_ref().map(|claim| claim.id);
        // An image of an earlier snapshot would hide writes that were acknowledged before this one began.
        if let Some(image) = item.detach().image.filter(|image| Some(image.snapshot) == id) {
            item.token = image.version.token;
            item.payload = image.version.payload;
            item.due_ms = None;
        }
        Ok(item)
    }

    /// Lists keys by an index whose terms depend only on the key. It includes those that later transactions have
    /// deleted, and may include some for which [`get`](Self::get) finds no value. A page may have twice the limit.
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn query<R: Register>(
        &self,
        registers: &Registers<R>,
        query: &IndexQuery,
    ) -> Result<IndexPage, RequestError> {
        let live = registers.query(query).await?;
        if self.claim.is_none() {
            return Ok(live);
        }

        // This query comes second, so a key that was deleted before the first one has its shadow entry.
        let field = [index::SHADOW, &query.field].concat().into();
        let shadow = registers.query_candidates(&IndexQuery { field, ..query.clone() }).await?;
        let entries = shadow.candidates.into_iter().map(|candidate| candidate.entry).collect();
        Ok(merge([live, IndexPage { entries, more: shadow.more }]))
    }

    /// Confirms that the snapshot has lasted until now, and ends it.
    ///
    /// # Errors
    /// [`SnapshotError`]. Everything that was read must then be discarded.
    #[boxed]
    pub async fn finish(&self) -> Result<(), SnapshotError> {
        let shared = self.cluster.shared();

        // Once a claim has expired, transactions save no before-images, and the reads may have mixed moments.
        let confirmations: Vec<_> = self.claims().map(|claim| claim.confirm(shared)).collect();
        try_join_all(confirmations).await?;

        // The same goes for transactions that read markers which this snapshot has not claimed.
        let is_claimed = |n| self.markers.iter().any(|marker| marker.register.n == n);
        let settings = self.cluster.transaction_settings().await;
        let covers_all =
            settings.is_none_or(|settings| self.claim.is_some() && settings.marked().all(is_claimed));

        self.release().await;
        covers_all.then_some(()).ok_or(SnapshotError::Expired)
    }

    /// Claims markers. After a failure it keeps the others, so that the drop releases them.
    async fn claim_markers(&mut self, request: u128, keys: &[(u128, u8)]) -> Result<(), SnapshotError> {
        let shared = self.cluster.shared();
        let claims: Vec<_> =
            keys.iter().map(|(key, n)| SnapshotClaim::acquire(shared, request, *key, *n)).collect();

        let mut outcome = Ok(());
        for claim in join_all(claims).await {
            outcome = outcome.and(claim.map(|claim| self.markers.push(claim)));
        }
        outcome
    }

    fn claims(&self) -> impl Iterator<Item = &SnapshotClaim> {
        self.claim.iter().chain(&self.markers)
    }

    fn release(&self) -> impl Future<Output = ()> + use<> {
        let releases = join_all(self.claims().map(|claim| claim.release(self.cluster.shared().clone())));
        async move { _ = releases.await }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.cluster.env().spawn("snapshot-release", self.release());
    }
}

/// Returns the union of two pages, up to the last entry that both cover.
fn merge(pages: [IndexPage; 2]) -> IndexPage {
    let end = pages.iter().filter(|page| page.more).filter_map(|page| page.entries.last()).min().cloned();
    let union: BTreeSet<IndexEntry> = pages.into_iter().flat_map(|page| page.entries).collect();

    let entries = union.into_iter().filter(|entry| end.as_ref().is_none_or(|end| entry <= end)).collect();
    IndexPage { entries, more: end.is_some() }
}

/// Reads the snapshot register, and returns the id of its holder.
#[boxed]
pub(super) async fn current(
    shared: &Arc<Shared>,
    deadline: Instant,
) -> Result<Option<AttemptId>, RegisterError> {
    let settings =
        shared.topology().and_then(|topology| topology.transactions()).ok_or(RegisterError::Unavailable)?;
    let target = Record::target(shared, KEY, settings.n, deadline.min(shared.env.now() + REQUEST_TIMEOUT))?;
    Ok(Record::read(shared, &target).await?.map(|record| record.attempt))
}
