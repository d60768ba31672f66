//! Snapshots for backups: one register divides transactions into earlier ones, which the snapshot waits for, and later
//! ones, which leave before-images.

use super::{
    index,
    record::{Expected, Record, State, Transition, Transitioned},
    requests::{self, RETRY_PAUSE, Stage, is_transient, without_effect},
    resolution,
};
use crate::{
    Cluster,
    caspaxos::{AttemptId, Holder, Item},
    dispatch::Shared,
    env::TaskHandle,
    register::{Register, RegisterError, Registers, Versioned, versioned},
    request::{
        IndexEntry, IndexPage, IndexQuery, RequestError,
        register::{self, Target},
    },
};
use bytes::Bytes;
use rondel_proto::boxed;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

/// The key of the snapshot register among the records.
const KEY: u128 = 0;
/// How long a snapshot outlives its last renewal.
const TTL_MS: u64 = 15_000;
/// The timeout of a request for the snapshot register.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const BEGIN_TRIES: u32 = 3;
/// How long a new snapshot waits for the earlier transactions.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);

/// A view of all registers that has each transaction wholly or not at all, and every write that was acknowledged before
/// it was taken. It may also have later single-key writes. A cluster has one snapshot at a time.
///
/// What was read is valid only after [`finish`](Self::finish) has succeeded.
#[derive(Debug)]
pub struct Snapshot {
    cluster: Cluster,
    /// `None` in a cluster without transactions.
    claim: Option<Claim>,
}

/// A snapshot's hold on the snapshot register.
#[derive(Debug)]
struct Claim {
    id: AttemptId,
    register: Target,
    heartbeat: TaskHandle,
}

/// Why a snapshot failed. Taking another one is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Another snapshot exists. That of a dead node ends after 15 s.
    #[error("another snapshot of the cluster is being read")]
    Busy,
    /// The snapshot could not be renewed, or began before the cluster's first transaction.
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
        let Some(settings) = self.transaction_settings().await else {
            return Ok(Snapshot { cluster: self.clone(), claim: None });
        };

        let claim = Claim::acquire(self.shared(), settings.n).await?;
        let snapshot = Snapshot { cluster: self.clone(), claim: Some(claim) };

        // An earlier transaction may have used settings that this node has not learnt yet.
        _ = self.env().timeout_at(self.env().now() + REQUEST_TIMEOUT, self.catch_up()).await;
        // Earlier transactions save no before-images. Unless they finish first, the snapshot could have half of one.
        drain(self, settings.n).await?;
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
        let has_lasted = match &self.claim {
            None => self.cluster.transaction_settings().await.is_none(),
            Some(claim) => {
                let current = read(shared, claim.register.n).await?;
                claim.release(shared.clone()).await;
                current == Some(claim.id)
            }
        };

        // Once the register has expired, transactions save no before-images, and the reads may have mixed moments.
        match has_lasted {
            true => Ok(()),
            false => Err(SnapshotError::Expired),
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(claim) = &self.claim {
            self.cluster.env().spawn("snapshot-release", claim.release(self.cluster.shared().clone()));
        }
    }
}

impl Claim {
    async fn acquire(shared: &Arc<Shared>, n: u8) -> Result<Self, SnapshotError> {
        let mut id = AttemptId { request: shared.env.random_u128(), number: 1 };

        loop {
            let register = Record::target(shared, KEY, n, shared.env.now() + REQUEST_TIMEOUT)?;
            let record =
                Record { attempt: id, fingerprint: None, ttl_ms: Some(TTL_MS), state: State::Pending };
            let begin = Transition { from: Expected::Vacant(id), to: Some(record.clone()) };

            match begin.send(shared, Stage::Begin, &register).await {
                Ok(Transitioned::Done) => {
                    let owner = shared.clone();
                    let target = register.clone();
                    let heartbeat = async move { match record.heartbeat(&owner, &target).await {} };
                    return Ok(Self { id, register, heartbeat: shared.env.spawn("snapshot", heartbeat) });
                }
                Ok(Transitioned::Found(_)) => return Err(SnapshotError::Busy),
                // Each try has its own id, so that a late one can't revive a snapshot that has expired.
                Err(error) if is_transient(&error) && id.number < BEGIN_TRIES => id.number += 1,
                Err(error) => return Err(without_effect(error).into()),
            }
        }
    }

    /// Frees the register. After a failure it expires.
    fn release(&self, shared: Arc<Shared>) -> impl Future<Output = ()> + use<> {
        self.heartbeat.abort();
        let target = self.register.until(shared.env.now() + REQUEST_TIMEOUT);
        let operation = Transition { from: Expected::Pending(self.id), to: None }.operation();
        async move { _ = requests::send_until_answered(&shared, Stage::End, &target, operation).await }
    }
}

/// Waits until every transaction that has an intent now has aborted, or is applied to all its keys.
#[boxed]
async fn drain(cluster: &Cluster, record_n: u8) -> Result<(), RegisterError> {
    let shared = cluster.shared();
    let deadline = shared.env.now() + DRAIN_WITHIN;
    let topology = shared.topology_for_requests().map_err(RequestError::NotServing)?;
    let records = Record::target(shared, KEY, record_n, deadline)?.service;

    let mut holders = BTreeSet::new();
    for service in shared.master.register_services().filter(|service| *service != records) {
        if !topology.register_services().contains(&shared.master.services[service].code) {
            continue;
        }
        for n in topology.register_n_vals() {
            holders
                .extend(list(cluster, service, index::INTENTS, n).await?.into_iter().map(|entry| entry.term));
        }
    }
    for term in holders {
        let Some(holder) = Holder::from_term(&term) else { continue };
        while let Some(Record { state: State::Pending, .. }) =
            resolution::record_of(shared, holder, deadline).await?
        {
            if shared.env.now() + RETRY_PAUSE >= deadline {
                return Err(RegisterError::Locked);
            }
            shared.env.sleep(RETRY_PAUSE).await;
        }
    }

    // The records also reveal an intent that the listing has missed because a minority had applied it.
    for entry in list(cluster, records, index::COMMITTED, record_n).await? {
        let Some(key) = entry.key.first_chunk().copied().map(u128::from_be_bytes) else { continue };
        if let Some(record) = Record::read(shared, &Record::target(shared, key, record_n, deadline)?).await? {
            match resolution::apply_all(shared, &record).await {
                // The snapshot's read of that key fails too.
                Ok(()) | Err(RegisterError::LostMajority { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Returns the entries of a field that any owner in a majority has.
async fn list(
    cluster: &Cluster,
    service: usize,
    field: &'static [u8],
    n: u8,
) -> Result<Vec<IndexEntry>, RequestError> {
    // A query does not depend on the type of the values.
    let registers = cluster.registers_named::<Record>(cluster.shared().master.services[service].name).n(n);
    let mut entries = Vec::new();

    loop {
        let query = IndexQuery {
            field: Bytes::from_static(field),
            after: entries.last().cloned(),
            ..IndexQuery::default()
        };
        let page = registers.query_candidates(&query).await?;
        entries.extend(page.candidates.into_iter().map(|candidate| candidate.entry));
        if !page.more {
            return Ok(entries);
        }
    }
}

/// Returns the union of two pages, up to the last entry that both cover.
fn merge(pages: [IndexPage; 2]) -> IndexPage {
    let end = pages.iter().filter(|page| page.more).filter_map(|page| page.entries.last()).min().cloned();
    let union: BTreeSet<IndexEntry> = pages.into_iter().flat_map(|page| page.entries).collect();

    let entries = union.into_iter().filter(|entry| end.as_ref().is_none_or(|end| entry <= end)).collect();
    IndexPage { entries, more: end.is_some() }
}

type SnapshotRead = Result<Option<AttemptId>, RegisterError>;

/// Lets a node's transactions share their reads of the snapshot register.
#[derive(Default)]
pub(super) struct SharedReads {
    /// The number of reads that have begun.
    begun: AtomicU64,
    /// The last read that has ended, and how many began before it. The task that reads holds the lock.
    last: tokio::sync::Mutex<Option<(u64, SnapshotRead)>>,
}

/// Returns the id of the current snapshot, from a read that began after this call.
#[boxed]
pub(super) async fn current(shared: &Arc<Shared>, n: u8, deadline: Instant) -> SnapshotRead {
    let reads = &shared.registers.transactions.snapshot_reads;
    let too_early = reads.begun.load(SeqCst);

    let shared_read = async {
        let mut last = reads.last.lock().await;
        if let Some((_, found)) = last.as_ref().filter(|(number, _)| *number >= too_early) {
            return found.clone();
        }
        let number = reads.begun.fetch_add(1, SeqCst);
        last.insert((number, read(shared, n).await)).1.clone()
    };
    shared.env.timeout_at(deadline, shared_read).await.unwrap_or(Err(RegisterError::Unavailable))
}

async fn read(shared: &Arc<Shared>, n: u8) -> SnapshotRead {
    let target = Record::target(shared, KEY, n, shared.env.now() + REQUEST_TIMEOUT)?;
    Ok(Record::read(shared, &target).await?.map(|record| record.attempt))
}
