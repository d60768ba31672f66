//! Backup and restore of an application's durable tables, vnodes, registers and tasks.
//!
//! [`Cluster::back_up`] writes a running cluster's data to a stream, with each transaction whole. [`Cluster::restore`]
//! loads it into a new cluster that was [founded for a restore](crate::node::NodeConfig::found_for_restore), and that
//! holds the application's work back until then. A program on `rondel-app` has both as commands.
//!
//! ```
//! use rondel_core::prelude::*;
//!
//! async fn copy(old: &Cluster, new: &Cluster) -> Result<(), BoxError> {
//!     let mut backup = Vec::new();
//!     old.back_up(&mut backup).await?;
//!     new.restore(&mut std::io::Cursor::new(backup), &[]).await?;
//!     Ok(())
//! }
//! ```

mod create;
mod error;
mod format;
mod load;
mod restore;
mod state;
mod vnodes;

pub use error::{BackupError, FormatError, RestoreError};
pub use format::{BackupSummary, ServiceKind, ServiceSummary, verify};
pub use restore::{BackupSource, RestoreOutcome};

use crate::{Cluster, entity::REPLY_PAGES, lease::LEASES, vnode::ErasedService};

/// A service of this node whose rows belong in a backup.
#[derive(Clone, Copy)]
struct SavedService<'a> {
    /// The index of the instance that is in use.
    index: usize,
    of: &'a ErasedService,
}

impl<'a> SavedService<'a> {
    /// Leaves out transaction records, call logs and leases, which describe the work of one cluster's nodes.
    fn all(cluster: &'a Cluster) -> Vec<Self> {
        let shared = cluster.shared();
        let services = &shared.master.services;
        let is_saved = |of: &ErasedService| {
            let is_data = match of.name {
                REPLY_PAGES => cluster.is_finalized(),
                name => name != LEASES && !of.is_listed_on_first_use(),
            };
            is_data && of.is_durable() && !of.is_former()
        };

        let in_use =
            (0..services.len()).filter(|index| is_saved(&services[*index])).map(|index| shared.in_use(index));
        in_use.map(|index| Self { index, of: &services[index] }).collect()
    }

    fn kind(self) -> ServiceKind {
        match (self.of.holds_tasks, self.of.holds_registers()) {
            (true, _) => ServiceKind::Tasks,
            (false, true) => ServiceKind::Registers,
            (false, false) => ServiceKind::Table,
        }
    }
}

/// Returns the replication factor of requests that set none.
fn default_n(cluster: &Cluster) -> u8 {
    let n = crate::request::N_DEFAULT;
    cluster.shared().topology().map_or(n, |topology| topology.replicas().min(n))
}
