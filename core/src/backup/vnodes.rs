//! Saves and restores the durable state of vnodes, by their `export` and `import`.
//!
//! A saved row is one entry. Its key begins with the ring's bits and the entry's position, since the key of a partition's own
//! entry does not say where it belongs.

use super::{RestoreError, SavedService, format::SavedRow};
use crate::{
    Cluster,
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::stateful::merge_into,
    ring::{Bits, Partition},
    topology::Topology,
    vnode::{
        BoxError,
        stateful::{
            StateKind,
            message::{ScanPage, StateEntry},
        },
    },
};
use bytes::Buf as _;
use rondel_proto::id::Position;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a page is retried, which outlasts a move or the restart of a member.
const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Reads all entries of a service, partition by partition.
pub(super) struct StateScan<'a> {
    shared: &'a Arc<Shared>,
    service: SavedService<'a>,
    kind: &'a StateKind,
    bits: Bits,
    /// The index of the partition, and the key at which its next page begins.
    cursor: (u32, Vec<u8>),
}

impl<'a> StateScan<'a> {
    /// Returns `None` unless the service's vnodes own their state, and have started.
    pub(super) fn new(cluster: &'a Cluster, service: SavedService<'a>) -> Option<Self> {
        let shared = cluster.shared();
        let topology = shared.topology().filter(|topology| topology.lists_stateful(service.of.name))?;
        let kind = service.of.stateful.as_ref()?;
        Some(Self { shared, service, kind, bits: topology.placement().bits, cursor: (0, Vec::new()) })
    }

    /// Returns the next rows, of which there is at least one.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<SavedRow>>, Failure> {
        while let Some(partition) =
            u16::try_from(self.cursor.0).ok().and_then(|at| Partition::at(at, self.bits))
        {
            let ScanPage { entries, next, .. } = self.page_with_retries(partition).await?;
            self.cursor = next.map_or((self.cursor.0 + 1, Vec::new()), |next| (self.cursor.0, next));
            if !entries.is_empty() {
                return Ok(Some(entries.into_iter().map(|entry| self.row_of(entry)).collect()));
            }
        }
        Ok(None)
    }

    async fn page_with_retries(&self, partition: Partition) -> Result<ScanPage, Failure> {
        let env = &self.shared.env;
        let give_up_at = env.now() + RETRY_FOR;
        loop {
            let topology = self.shared.topology().filter(|topology| topology.placement().bits == self.bits);
            let topology =
                topology.ok_or_else(|| Failure::because(FailureCode::Stale, "the ring was split"))?;
            let mut failed = 0;
            let mut page = self.page(&topology, partition, &mut failed).await;
            if failed != 0 {
                // The other replicas may be a majority. If not, the first failure is the cause.
                page = self.page(&topology, partition, &mut failed).await.or(page);
            }
            if page.is_ok() || env.now() >= give_up_at {
                return page;
            }
            env.sleep(RETRY_AFTER).await;
        }
    }

    /// Merges the pages of enough replicas, up to the key at which the shortest ends. Adds a slot that fails to `failed`.
    async fn page(
        &self,
        topology: &Topology,
        partition: Partition,
        failed: &mut u16,
    ) -> Result<ScanPage, Failure> {
        let service = self.service.index;
        let mut entries = BTreeMap::<Vec<u8>, StateEntry>::new();
        let mut next = None;
        for owner in self.shared.owners_to_scan(topology, service, partition, *failed)? {
            let deadline = self.shared.env.now() + RETRY_FOR;
            let scan =
                self.shared.scan_slot(topology, (service, partition, owner), self.cursor.1.clone(), deadline);
            let refilling = || Failure::because(FailureCode::NotReady, "a replica is being refilled");
            let page = scan.await.and_then(|page| if page.is_whole { Ok(page) } else { Err(refilling()) });
            let page = page.inspect_err(|_| *failed |= 1 << owner.slot)?;

            next = next.into_iter().chain(page.next).min();
            for mut entry in page.entries {
                if let Some(held) = entries.remove(&entry.key).filter(|held| held.value != entry.value) {
                    entry.value = self.merge(held.value.as_deref(), entry.value.as_deref())?;
                }
                entries.insert(entry.key.clone(), entry);
            }
        }

        let entries =
            entries.into_values().filter(|entry| next.as_ref().is_none_or(|next| entry.key < *next));
        Ok(ScanPage { entries: entries.collect(), next, is_whole: true, has_just_lost: false })
    }

    fn merge(&self, held: Option<&[u8]>, incoming: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        let Some(((held, incoming), merge)) = held.zip(incoming).zip(self.kind.merge) else {
            return Ok(None);
        };
        let merged = self.shared.env.callback(self.service.of.name, "merge").call(|| merge(held, incoming));
        let merged = merged.map_err(|panic| Failure::because(FailureCode::Panicked, panic))?;
        Ok(Some(merged.map_err(|bad| Failure::because(FailureCode::Corrupt, bad))?.into()))
    }

    fn row_of(&self, StateEntry { position, key, value }: StateEntry) -> SavedRow {
        let key = [&[self.bits.get()], &position.0.to_be_bytes()[..], &key].concat();
        SavedRow { key, n: 1, shape: self.kind.shape, bytes: value.unwrap_or_default(), expires_ms: None }
    }
}

/// Returns the entry of a saved row, if this program and this ring can hold it.
pub(super) fn entry_of(
    cluster: &Cluster,
    service: SavedService<'_>,
    kind: &StateKind,
    row: SavedRow,
) -> Result<StateEntry, RestoreError> {
    let unknown = || RestoreError::UnknownShape { service: service.of.name, shape: row.shape };
    let mut key = &row.key[..];
    let bits = key.try_get_u8().map_err(|_| unknown())?;
    let position = Position(key.try_get_u64().map_err(|_| unknown())?);
    if row.shape != kind.shape || (kind.check)(&row.bytes).is_err() {
        return Err(unknown());
    }

    // In a smaller ring, the entries of several partitions would replace each other.
    let is_smaller = cluster.shared().topology().is_some_and(|ring| ring.placement().bits.get() < bits);
    if is_smaller && position != (service.of.position)(key) {
        return Err(RestoreError::TooFewPartitions {
            service: service.of.name,
            partitions: 1 << bits.min(15),
        });
    }
    Ok(StateEntry { position, key: key.to_vec(), value: Some(row.bytes) })
}

/// Writes entries to all replicas.
pub(super) async fn load(
    cluster: &Cluster,
    service: SavedService<'_>,
    entries: &[StateEntry],
) -> Result<(), BoxError> {
    let shared = cluster.shared();
    let replicas = shared.topology_for_requests()?.replicas();
    for slot in 0..service.of.stateful.as_ref().map_or(0, |kind| kind.n.min(replicas)) {
        let merged = merge_into(shared, (service.index, slot), entries, shared.env.now() + RETRY_FOR).await;
        merged.map_err(|(_, failure)| failure)?;
    }
    Ok(())
}
