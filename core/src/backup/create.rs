//! Creates a backup: reads each service of a running cluster, in an order that repeats work rather than losing it.
//!
//! The order is tasks, tables, registers under one snapshot, and tasks again. Without the first pass over tasks, the
//! backup could read a paid order whose task then ships it and ends, and the restored order would never be shipped.
//! Without the second, it could have an order that was paid after the first pass, but not its task.
//!
//! A key of a register is skipped only if all owners that answer have the same tombstone. One that a transaction
//! deletes during the snapshot keeps a row for its before-image, so the listing finds it.

use super::{
    BackupError, BackupSummary, SavedService, ServiceKind, default_n,
    format::{BackupWriter, Header, SavedRow, ServiceHeader},
    vnodes::StateScan,
};
use crate::{
    Cluster,
    consensus::PropertySet,
    entity,
    register::scan::ItemScan,
    request::{RequestError, scan::stored::StoredScan},
    transaction::Snapshot,
};
use rondel_proto::boxed;
use std::collections::BTreeSet;
use tokio::io::AsyncWrite;

impl Cluster {
    /// Writes a backup of all durable services that this node has, in bounded memory and while requests go on.
    ///
    /// The backup has every write that a majority had acknowledged before the call, and each transaction wholly or not at
    /// all. It may have any of the later writes.
    ///
    /// # Errors
    /// [`BackupError`]. Every partition needs a majority of its replicas.
    #[boxed]
    pub async fn back_up(
        &self,
        output: &mut (dyn AsyncWrite + Unpin + Send),
    ) -> Result<BackupSummary, BackupError> {
        if self.awaits_restore() {
            return Err(BackupError::AwaitsRestore);
        }

        let services = SavedService::all(self);
        let of_kind =
            |kind| services.iter().copied().filter(|service| service.kind() == kind).collect::<Vec<_>>();
        let writer = BackupWriter::open(output, header(self, &services)).await?;
        let mut backup = Backup { cluster: self, writer, highest_token: 0, cut: None };

        // A task that ends during the backup must run again, because the backup may lack its effects.
        for service in of_kind(ServiceKind::Tasks) {
            backup.save_registers(service, None).await?;
        }
        // A table that a change handler derives from registers can catch up with them, but could never go back.
        for service in of_kind(ServiceKind::Table) {
            backup.save_table(service).await?;
        }

        let (entities, registers): (Vec<_>, _) =
            of_kind(ServiceKind::Registers).into_iter().partition(|service| service.of.holds_entities);
        backup.save_entities(&entities).await?;

        // The pages of replies are among these registers. They come second, so that the saved entities link to no newer one.
        let snapshot = self.snapshot().await?;
        for service in registers {
            backup.save_registers(service, Some(&snapshot)).await?;
        }
        snapshot.finish().await?;

        // The saved registers may rely on tasks and items that are newer than the first pass.
        for service in of_kind(ServiceKind::Tasks) {
            backup.save_registers(service, None).await?;
        }
        for service in of_kind(ServiceKind::Table) {
            if service.of.is_referenced_by_registers {
                backup.save_table(service).await?;
            }
        }

        Ok(backup.writer.finish(backup.highest_token.max(self.operator().register_token_bound())).await?)
    }
}

fn header(cluster: &Cluster, services: &[SavedService<'_>]) -> Header {
    let services = services.iter().map(|service| {
        let sets = cluster.properties_of(service.of.name).current();
        let properties =
            sets.iter().map(|(name, set)| PropertySet { name: name.into(), ..set.clone() }).collect();
        ServiceHeader { name: service.of.name.into(), kind: service.kind(), properties }
    });
    Header {
        id: cluster.env().random_u128(),
        began_ms: cluster.env().unix_ms(),
        uses_transactions: cluster.uses_transactions(),
        services: services.collect(),
    }
}

/// A backup in progress.
struct Backup<'a> {
    cluster: &'a Cluster,
    writer: BackupWriter<'a>,
    highest_token: u64,
    /// The id under which entities keep their images for this backup.
    cut: Option<u64>,
}

impl Backup<'_> {
    async fn save_entities(&mut self, services: &[SavedService<'_>]) -> Result<(), BackupError> {
        // The leases of a cut would enable registers, which needs all members.
        if services.is_empty() || self.cluster.catch_up().await && !self.cluster.uses_registers() {
            return Ok(());
        }

        let saved = entity::backup::with_cut(self.cluster, |cut| async move {
            self.cut = Some(cut);
            for service in services {
                self.save_registers(*service, None).await?;
            }
            Ok(())
        });
        saved.await?
    }

    async fn save_registers(
        &mut self,
        service: SavedService<'_>,
        snapshot: Option<&Snapshot>,
    ) -> Result<(), BackupError> {
        let incomplete = |source| BackupError::Incomplete { service: service.of.name, source };
        let mut scan = ItemScan::new(self.cluster, service.index, snapshot);
        self.writer.begin_pass(service.of.name).await?;

        while let Some((target, item)) = scan.next(&|_| true).await.map_err(incomplete)? {
            let payload = match (item.payload, self.cut.filter(|_| service.of.holds_entities)) {
                (Some(payload), Some(cut)) => entity::backup::at_cut(&payload, cut).map_err(incomplete)?,
                (payload, _) => payload,
            };
            let Some(payload) = payload else { continue };

            let left_ms = payload.ttl_ms.map(|ttl_ms| item.due_ms.unwrap_or(ttl_ms));
            let expires_ms = left_ms.map(|left_ms| self.cluster.env().unix_ms().saturating_add(left_ms));

            self.highest_token = self.highest_token.max(item.token);
            let row = SavedRow {
                key: target.at.key.into(),
                n: target.n,
                shape: payload.schema,
                bytes: payload.bytes.0.into(),
                expires_ms,
            };
            self.writer.push(row).await?;
        }
        Ok(())
    }

    /// No record lists a table's replication factors, and a scan is complete for only one. So each other factor that the
    /// first pass comes across gets a pass of its own, which fails if too many of those replicas are down.
    async fn save_table(&mut self, service: SavedService<'_>) -> Result<(), BackupError> {
        if service.of.stateful.is_some() {
            return self.save_vnodes(service).await;
        }
        for n in self.save_items(service, None).await? {
            self.save_items(service, Some(n)).await?;
        }
        self.check_sole_replicas()
    }

    async fn save_vnodes(&mut self, service: SavedService<'_>) -> Result<(), BackupError> {
        let incomplete = |failure| BackupError::Incomplete {
            service: service.of.name,
            source: RequestError::of(failure).into(),
        };
        let Some(mut scan) = StateScan::new(self.cluster, service) else { return Ok(()) };
        self.writer.begin_pass(service.of.name).await?;

        while let Some(rows) = scan.next().await.map_err(incomplete)? {
            for row in rows {
                self.writer.push(row).await?;
            }
        }
        Ok(())
    }

    /// Fails if a member that is down holds keys with one replica, which no scan can come across.
    fn check_sole_replicas(&self) -> Result<(), BackupError> {
        let shared = self.cluster.shared();
        let peers = shared.peers();
        let absent = peers.iter().find(|(_, peer)| !peer.up && peer.store.has_sole_replicas);

        match absent.zip(shared.topology()) {
            Some(((node, _), topology)) => {
                Err(BackupError::SoleReplicasDown { member: topology.name_of(*node) })
            }
            None => Ok(()),
        }
    }

    /// Saves all items, or those with one replication factor. Returns the factors that the scan has seen but not covered.
    async fn save_items(
        &mut self,
        service: SavedService<'_>,
        only_n: Option<u8>,
    ) -> Result<BTreeSet<u8>, BackupError> {
        let SavedService { index, of } = service;
        let incomplete =
            |error: RequestError| BackupError::Incomplete { service: of.name, source: error.into() };
        let n = only_n.unwrap_or_else(|| default_n(self.cluster));
        let mut scan = StoredScan::start(self.cluster.shared(), index, n).map_err(incomplete)?;
        self.writer.begin_pass(of.name).await?;

        let mut uncovered = BTreeSet::new();
        while let Some(page) = scan.next().await.map_err(incomplete)? {
            for row in page {
                uncovered.extend((row.n != n).then_some(row.n));
                let is_needed = match only_n {
                    // A tombstone is kept here, since the first pass may have saved a stale replica.
                    Some(n) => row.n == n,
                    None => !of.is_tombstone(&row.item, self.cluster.env().passed_ms()),
                };
                if is_needed {
                    let row = SavedRow {
                        key: row.key.into(),
                        n: row.n,
                        shape: of.layouts.shape(),
                        bytes: row.item.into(),
                        expires_ms: None,
                    };
                    self.writer.push(row).await?;
                }
            }
        }
        Ok(uncovered)
    }
}
