//! Salvage: copies the writes that only removed nodes have from their data directories into the cluster.
//!
//! Items are merged, and registers are written through consensus. Tombstones are skipped, so no key is deleted.

mod directory;

use super::{Cluster, Operator};
use crate::{
    anti_entropy::compare::{self, Part},
    caspaxos::Item,
    gc::stale_replica,
    handoff::{lost_writes::DetachedRegister, refill::slice::Copy},
    register::{RegisterError, RegisterRecovery, SalvageOutcome},
    reply::{Failure, FailureCode},
    store::TableId,
    table_pages::TablePages,
    vnode::service::{items_table, quarantine_table},
};
use directory::RemovedDirectory;
use futures_util::future::join_all;
use rondel_proto::Msg;
use std::{fmt::Display, path::PathBuf, time::Duration};
use tokio::sync::oneshot;

const ROWS_AT_ONCE: usize = 64;
/// Attempts per row. They outlast a concurrent write, a moved slot or a brief overload.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The result of [`Operator::salvage`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Salvaged {
    /// The items that were merged into their replicas, which may have had them already.
    pub merged: u64,
    /// The registers that have their lost value again.
    pub restored: u64,
    /// The registers whose lost value has expired, or has been overwritten since the loss, and the items that were folded since.
    pub superseded: u64,
    /// The corrupt rows and lost ranges of the directories, and the values that refer to missing data.
    pub unreadable: u64,
}

/// Why a salvage has stopped. The rows that it has copied stay, and it can be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// A directory can't be read, or does not belong to a removed node of this cluster.
    #[error("cannot salvage {}: {reason}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The cluster can't take the writes now.
    #[error("cannot write the salvaged data: {0}")]
    Unavailable(String),
}

impl Operator<'_> {
    /// Copies the data of removed nodes into the cluster, from their data directories on this node's machine.
    ///
    /// A register gets its value back if an [accepted loss](Operator::accept_register_loss) has dropped it, and it has not been
    /// written since. Of several directories, the one with the newest value counts. **Deleted keys may return.**
    ///
    /// # Errors
    /// [`SalvageError`]. The removed nodes must be stopped, and all members up.
    pub async fn salvage(self, directories: Vec<PathBuf>) -> Result<Salvaged, SalvageError> {
        let mut salvage =
            Salvage { cluster: self.cluster(), directories: Vec::new(), report: Salvaged::default() };
        let (done, outcome) = oneshot::channel();

        // A task of its own closes the stores even if the caller is cancelled.
        self.0.shared.env.spawn("salvage", async move {
            let outcome = salvage.run(directories).await;
            for directory in salvage.directories {
                if let Err(error) = directory.store.close().await {
                    tracing::warn!(%error, "cannot close a salvaged store");
                }
            }
            let _ = done.send(outcome);
        });
        outcome.await.map_err(|_| unavailable("the node is stopping"))?
    }
}

impl Cluster {
    /// Writes a register's row back if an accepted loss has dropped it. Returns `None` if no loss has.
    pub(super) async fn salvage_register(
        &self,
        service: usize,
        copy: &Copy,
    ) -> Result<Option<SalvageOutcome>, Failure> {
        let shared = &self.0.shared;
        let at = shared.master.row(service, copy.position, copy.key.clone());
        let row = DetachedRegister::decode(service, at, copy.n, copy.item.clone());
        let of = &shared.master.services[service];
        let Some((row, recovery)) = row.zip(RegisterRecovery::of(of)) else {
            return Ok(Some(SalvageOutcome::Unreadable));
        };

        let failed = |error: RegisterError| Failure::because(FailureCode::NotReady, error);
        let current = row.read_current(shared).await.map_err(failed)?;
        if !row.is_lost(shared, current.as_ref()) {
            return Ok(None);
        }
        (recovery.salvage)(self, of.name, &row, current).await.map(Some).map_err(failed)
    }
}

/// A running salvage.
struct Salvage {
    cluster: Cluster,
    directories: Vec<RemovedDirectory>,
    report: Salvaged,
}

impl Salvage {
    async fn run(&mut self, paths: Vec<PathBuf>) -> Result<Salvaged, SalvageError> {
        let node = self.cluster.0.clone();
        let topology = node.shared.topology_for_requests().map_err(unavailable)?;
        for path in paths {
            let opened = RemovedDirectory::open(&node, &path).await;
            let directory =
                opened.map_err(|error| SalvageError::Directory { path, reason: error.to_string() })?;
            self.report.unreadable += directory.store.gaps().len() as u64;
            self.directories.push(directory);
        }
        self.cluster.renew_register_loss(&topology).await.map_err(unavailable)?;

        // Registers come last, because their values may refer to items.
        let master = &node.shared.master;
        let mut services = master.mergeable(&topology);
        services.retain(|service| master.services[*service].is_durable());
        services.extend(master.register_services());
        for service in services {
            let code = master.services[service].code;
            for directory in 0..self.directories.len() {
                self.copy_table(directory, service, items_table(code)).await?;
                self.copy_table(directory, service, quarantine_table(code)).await?;
            }
        }

        for directory in self.directories.iter().filter(|_| self.report.unreadable == 0) {
            node.drop_removal_record(directory.node()).await.map_err(unavailable)?;
        }
        Ok(self.report)
    }

    async fn copy_table(&mut self, number: usize, index: usize, table: TableId) -> Result<(), SalvageError> {
        let shared = &self.cluster.0.shared;
        let service = &shared.master.services[index];
        let directory = &self.directories[number];
        let mut pages = TablePages::all(table).with_page_size(ROWS_AT_ONCE, compare::BYTES_MAX);
        loop {
            let began = shared.env.now();
            let rows = pages.next_unpaced(&*directory.store).await.map_err(|error| directory.error(error))?;
            let mut copies = Vec::new();
            for (at, bytes) in rows.iter().flatten() {
                match directory.decode(index, service, at, bytes) {
                    None => self.report.unreadable += 1,
                    Some(copy) if service.is_tombstone(&copy.item, shared.env.passed_ms()) => {}
                    Some(copy)
                        if service.holds_registers() && self.is_outranked(number, index, &copy).await? => {}
                    Some(copy) => copies.push(copy),
                }
            }

            let outcomes = join_all(copies.iter().map(|copy| self.write_with_retries(index, copy))).await;
            for outcome in outcomes {
                match outcome.map_err(unavailable)? {
                    Some(SalvageOutcome::Restored) => self.report.restored += 1,
                    Some(SalvageOutcome::Superseded) => self.report.superseded += 1,
                    Some(SalvageOutcome::Unreadable) => self.report.unreadable += 1,
                    None => self.report.merged += u64::from(!service.holds_registers()),
                }
            }

            if pages.is_done() {
                return Ok(());
            }
            shared.yield_to_clients(began).await;
        }
    }

    /// Whether another directory has a later write of this register, or one before `source` has the same write.
    async fn is_outranked(&self, source: usize, index: usize, copy: &Copy) -> Result<bool, SalvageError> {
        let master = &self.cluster.0.shared.master;
        let at = master.row(index, copy.position, copy.key.clone());
        let token =
            |copy: &Copy| Msg::<Item>::from_bytes(copy.item.clone()).map_or(0, |item| item.token.to_native());

        for (number, directory) in self.directories.iter().enumerate() {
            let mut rows =
                directory.store.read(vec![at.clone()]).await.map_err(|error| directory.error(error))?;
            let other = rows
                .pop()
                .flatten()
                .and_then(|row| directory.decode(index, &master.services[index], &at, &row));
            if other.is_some_and(|other| {
                token(&other) > token(copy) || number < source && token(&other) == token(copy)
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn write_with_retries(
        &self,
        service: usize,
        copy: &Copy,
    ) -> Result<Option<SalvageOutcome>, Failure> {
        for _ in 1..ATTEMPTS_MAX {
            if let Ok(outcome) = self.write(service, copy).await {
                return Ok(outcome);
            }
            self.cluster.env().sleep(RETRY_PAUSE).await;
        }
        self.write(service, copy).await
    }

    /// Writes one row. An item that is merged has no outcome.
    async fn write(&self, service: usize, copy: &Copy) -> Result<Option<SalvageOutcome>, Failure> {
        let shared = &self.cluster.0.shared;
        if shared.master.services[service].holds_registers() {
            return self.cluster.salvage_register(service, copy).await;
        }

        let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        if stale_replica::is_folded_since(shared, &topology, service, copy).await? {
            return Ok(Some(SalvageOutcome::Superseded));
        }
        let part = Part { service, partition: topology.partition(copy.position), slot: 0 };
        stale_replica::give_to_owners(shared, &topology, part, copy).await.map(|()| None)
    }
}

fn unavailable(reason: impl Display) -> SalvageError {
    SalvageError::Unavailable(reason.to_string())
}
