//! The episodes of a run: faults, and the operator's procedures for them.
//!
//! [`automation`], [`objects`], [`registers`] and [`replication`] need clusters of other shapes, so each fills a run of its own.
//!
//! A disaster with a long procedure is a *script*, which follows the seed's overlapping actions. After each episode the
//! cluster must settle and pass a checkpoint, at which the driver runs every listing and reads every key. Most scripts
//! run with registers. The others have buckets with `n_val` 1 and 2 instead, because restarted voters follow other
//! rules without registers.

mod automation;
mod backups;
mod consensus;
mod damage;
pub(super) mod faults;
mod files;
mod health;
mod impaired;
mod links;
mod majority_loss;
mod objects;
mod old_disk;
mod racks;
mod registers;
mod replication;
pub(super) mod vnodes;

pub(super) use automation::AutomationPlan;
pub(in crate::sim) use automation::draw as draw_automation;
pub(super) use faults::rounds::Round;
pub(in crate::sim) use registers::plan::draw as draw_registers;
pub(super) use registers::{cell::Cell, plan::RegisterPlan};
pub(super) use replication::plan::ReplicationPlan;
pub(in crate::sim) use replication::plan::draw as draw_links;
pub(in crate::sim) use vnodes::draw as draw_vnodes;

use super::{client::Contract, driver::Driver, site::CheckResult};

/// One step of a run. It begins at a checkpoint, and ends with all members running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sim) enum Episode {
    /// Drawn faults and commands overlap while clients work. Every run of the whole product begins with it
    Swarm,
    /// Members restart with other addresses
    ChangeAddresses,
    /// One node slowly rebuilds a data file and its search index
    Rebuild,
    /// One node is down while another joins
    JoinWithNodeDown,
    /// One rack fails, and the other fails before the first returns
    RacksFailInTurn,
    /// Bits flip in data files, on one node or on all; then in logs and headers, or open files are deleted
    CorruptBlocks,
    /// All nodes lose the same data file; the operator accepts the loss, and restores
    LoseRange,
    /// All replicas of an S3 chunk are lost, and a restore repairs the object
    LoseChunk,
    /// A voter starts from an older disk while a member is up that knew a later run of it
    WitnessedRollback,
    /// A voter starts from an older disk, and no member that is up can tell
    UnwitnessedRollback,
    /// A node starts from a disk that predates the collection of tombstones
    OldDisk,
    /// Most voters are lost, the rest recover, and the lost ones return
    Recover,
    /// Two nodes with the only replicas of recent writes are removed by force, and may return
    LoseMajority,
    /// A backup is made under load, while a node is down or has just returned
    Backup,
    /// The last backup is restored into the running cluster
    RestoreInPlace,
    /// The cluster is lost, and the run continues on a new one that is restored from the last backup
    RestoreIntoNew,
    /// A second cluster is restored, erased, and restored from a later backup
    RefreshStaging,
    /// A second cluster is restored and linked to the running one; must be the last episode
    RestoreAndLink,
    /// The syncs of one node hang
    HangDisk,
    /// A node is permanently lost, and the cluster replaces it without an operator; must be the last episode
    ReplaceMember,
    /// An application on core changes a register, an operation and a task under faults; must be the last episode
    UpgradeApplication,
}

impl Episode {
    /// Whether the episode keeps its cluster, and a majority of the stores, so that a store on vnodes must lose nothing.
    pub(super) fn keeps_vnodes(self) -> bool {
        use Episode::*;
        matches!(self, Swarm | ChangeAddresses | Rebuild | JoinWithNodeDown | RacksFailInTurn)
            || matches!(self, Backup | RestoreInPlace | HangDisk | WitnessedRollback | UpgradeApplication)
    }
}

impl Driver {
    pub(super) async fn perform(&mut self, episode: Episode) -> CheckResult {
        let under_faults = self.pick(&[Contract::OWNERS, Contract::SLOPPY]);
        match episode {
            Episode::Swarm => self.swarm().await,
            Episode::ChangeAddresses => self.with_clients(under_faults, Self::change_addresses).await,
            Episode::Rebuild => self.rebuild().await,
            Episode::JoinWithNodeDown => self.join_with_node_down().await,
            Episode::RacksFailInTurn => self.fail_racks_in_turn().await,
            Episode::CorruptBlocks => {
                self.corrupt_blocks().await?;
                self.damage_files().await
            }
            Episode::LoseRange => self.lose_range().await,
            Episode::LoseChunk => self.lose_chunk().await,
            Episode::WitnessedRollback => self.witnessed_rollback().await,
            Episode::UnwitnessedRollback => self.unwitnessed_rollback().await,
            Episode::OldDisk => self.return_with_old_disk().await,
            Episode::Recover => self.with_clients(under_faults, Self::recover).await,
            Episode::LoseMajority => self.lose_majority().await,
            Episode::Backup => self.with_clients(Contract::DEFAULT, Self::back_up_during_outage).await,
            Episode::RestoreInPlace => self.restore_in_place().await,
            Episode::RestoreIntoNew => self.fail_over().await,
            Episode::RefreshStaging => self.refresh_staging().await,
            Episode::HangDisk => self.hang_disk().await,
            Episode::ReplaceMember => self.replace_member().await,
            Episode::UpgradeApplication => self.upgrade_application(under_faults).await,
            Episode::RestoreAndLink => self.restore_and_link().await,
        }
    }
}
