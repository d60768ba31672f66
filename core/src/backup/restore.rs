//! Restores a backup in two passes. The first checks every frame and converts every value, and only the second writes.
//!
//! Only a cluster that was founded for a restore accepts one, so nothing has to be stopped, and no tombstone can cover
//! the backup's dots. An attempt commits a random id, and asks the voters before each batch whether a later attempt has
//! begun. So only its writes in flight can overlap with that one.

use super::{
    BackupSummary, FormatError, RestoreError, SavedService, ServiceKind, default_n,
    format::BackupReader,
    load::{ConvertedRow, Loader},
    state,
    vnodes::{self, StateScan},
};
use crate::{
    Cluster,
    consensus::{RestoreState, TRANSACTIONS},
    entity::REPLY_PAGES,
    register::{RegisterError, scan::ItemScan},
    request::{RequestError, scan::stored::StoredScan},
};
use rondel_proto::boxed;
use std::collections::BTreeSet;
use tokio::io::{AsyncRead, AsyncSeek, AsyncSeekExt as _};

/// Allows for the fencing tokens that the old cluster has issued after the backup: those of 4,096 partition versions.
const TOKEN_MARGIN: u64 = 1 << 44;
/// Makes the token floor grow with the backup's age, so that a later restore of it begins higher.
const TOKENS_PER_MS: u64 = 1 << 10;

/// A backup that can be read twice, such as a file or a [`Cursor`](std::io::Cursor).
pub trait BackupSource: AsyncRead + AsyncSeek + Unpin + Send {}

impl<T: AsyncRead + AsyncSeek + Unpin + Send> BackupSource for T {}

/// The result of a successful restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreOutcome {
    /// The backup, without the services that were left out.
    pub backup: BackupSummary,
    /// Whether an earlier call had completed the restore, so that this one wrote nothing.
    pub was_complete: bool,
}

impl Cluster {
    /// Checks that a backup is undamaged, and that this program can read all its values, except those of the services in
    /// `without`. It writes nothing, and works in any cluster.
    ///
    /// # Errors
    /// [`RestoreError`].
    #[boxed]
    pub async fn check_backup(
        &self,
        source: &mut dyn BackupSource,
        without: &[String],
    ) -> Result<BackupSummary, RestoreError> {
        Ok(Restore::new(self, without).check(source).await?.summary)
    }

    /// Loads a backup, except for the services in `without`, into a cluster that was
    /// [founded for a restore](crate::node::NodeConfig::found_for_restore). It then lets the application's work start.
    ///
    /// # Errors
    /// [`RestoreError`]. All members must be up. After an interruption, repeat the call on any node.
    #[boxed]
    pub async fn restore(
        &self,
        source: &mut dyn BackupSource,
        without: &[String],
    ) -> Result<RestoreOutcome, RestoreError> {
        let is_empty = state::current(self).ok_or(RestoreError::NotAwaited)? == RestoreState::Awaited;
        // The operator may have installed a later release in order to read this backup.
        if is_empty && self.operator().upgrades().iter().any(|upgrade| !upgrade.is_decided) {
            self.operator().use_new_layouts().await?;
        }

        let restore = Restore::new(self, without);
        let checked = restore.check(source).await?;
        let id = checked.summary.id;

        // If the voters don't answer, the change of the state fails below.
        self.catch_up().await;
        let state = state::current(self).ok_or(RestoreError::NotAwaited)?;
        match state {
            RestoreState::Awaited => restore.check_empty().await?,
            RestoreState::Running { backup, .. } | RestoreState::Complete { backup } if backup != id => {
                return Err(RestoreError::OtherBackup(backup));
            }
            RestoreState::Running { .. } => {}
            RestoreState::Complete { .. } => {
                return Ok(RestoreOutcome { backup: checked.summary, was_complete: true });
            }
        }

        let running = RestoreState::Running { backup: id, attempt: self.env().random_u64() };
        state::advance(self, state, running).await?;
        restore.prepare_registers(&checked).await?;
        restore.load(source, id, Loader { cluster: self, running }).await?;

        state::advance(self, running, RestoreState::Complete { backup: id }).await?;
        Ok(RestoreOutcome { backup: checked.summary, was_complete: false })
    }
}

struct Restore<'a> {
    cluster: &'a Cluster,
    services: Vec<SavedService<'a>>,
    without: &'a [String],
}

/// What the first pass has learnt.
struct CheckedBackup {
    summary: BackupSummary,
    highest_token: u64,
    uses_transactions: bool,
    has_reply_pages: bool,
    register_n_vals: BTreeSet<u8>,
}

impl<'a> Restore<'a> {
    fn new(cluster: &'a Cluster, without: &'a [String]) -> Self {
        Self { cluster, services: SavedService::all(cluster), without }
    }

    async fn check(&self, source: &mut dyn BackupSource) -> Result<CheckedBackup, RestoreError> {
        let replicas =
            self.cluster.shared().topology_for_requests().map_err(RestoreError::interrupted)?.replicas();
        let mut reader = from_start(source).await?;
        let saved = &reader.header.services;
        if let Some(name) =
            self.without.iter().find(|name| saved.iter().all(|service| service.name != **name))
        {
            return Err(RestoreError::NotInBackup(name.clone()));
        }
        for service in saved.iter().filter(|service| !service.properties.is_empty()) {
            self.service(&service.name, service.kind)?;
        }

        let mut register_n_vals = BTreeSet::new();
        let mut has_reply_pages = false;
        while let Some((kind, batch)) = reader.next().await? {
            let Some(service) = self.service(&batch.service, kind)? else { continue };
            for row in batch.rows {
                if row.n > replicas {
                    return Err(RestoreError::TooFewReplicas { n: row.n, replicas });
                }
                has_reply_pages |= service.of.name == REPLY_PAGES;
                register_n_vals.extend(service.of.holds_registers().then_some(row.n));
                match &service.of.stateful {
                    Some(kind) => drop(vnodes::entry_of(self.cluster, service, kind, row)?),
                    None => drop(ConvertedRow::new(self.cluster, service, row)?),
                }
            }
        }

        reader.summary.services.retain(|service| !self.without.contains(&service.name));
        Ok(CheckedBackup {
            summary: reader.summary,
            highest_token: reader.highest_token,
            uses_transactions: reader.header.uses_transactions,
            has_reply_pages,
            register_n_vals,
        })
    }

    /// Core holds back only the work that it starts itself, so a program that embeds a node may have written.
    async fn check_empty(&self) -> Result<(), RestoreError> {
        for service in &self.services {
            if self.has_rows(*service).await.map_err(RestoreError::interrupted)? {
                return Err(RestoreError::NotEmpty(service.of.name));
            }
        }
        Ok(())
    }

    async fn has_rows(&self, service: SavedService<'_>) -> Result<bool, RegisterError> {
        if service.of.holds_registers() {
            return Ok(ItemScan::new(self.cluster, service.index, None).next(&|_| true).await?.is_some());
        }
        if let Some(mut scan) = StateScan::new(self.cluster, service) {
            return Ok(scan.next().await.map_err(RequestError::of)?.is_some());
        }
        let mut scan = StoredScan::start(self.cluster.shared(), service.index, default_n(self.cluster))?;
        Ok(scan.next().await?.is_some())
    }

    /// Raises the tokens even if the backup has no register, since other systems may remember those of leases.
    async fn prepare_registers(&self, checked: &CheckedBackup) -> Result<(), RestoreError> {
        if checked.highest_token == 0 {
            return Ok(());
        }

        self.cluster.prepare_registers().await?;
        for n in &checked.register_n_vals {
            self.cluster.enable_registers(*n).await?;
        }
        if checked.has_reply_pages {
            self.cluster.enable_register_types(&[REPLY_PAGES], "pages of replies").await?;
        }
        // Left to the first transaction, this would need all members again, and end any snapshot that is being read.
        if checked.uses_transactions && self.cluster.has_service(TRANSACTIONS) {
            self.cluster.enable_transactions().await?;
        }

        let age_ms = self.cluster.env().unix_ms().saturating_sub(checked.summary.began_ms);
        let margin = TOKEN_MARGIN.saturating_add(age_ms.saturating_mul(TOKENS_PER_MS));
        Ok(self
            .cluster
            .operator()
            .raise_register_tokens(checked.highest_token.saturating_add(margin))
            .await?)
    }

    async fn load(
        &self,
        source: &mut dyn BackupSource,
        id: u128,
        loader: Loader<'_>,
    ) -> Result<(), RestoreError> {
        let mut reader = from_start(source).await?;
        // The file may have been overwritten since the first pass.
        if reader.header.id != id {
            return Err(RestoreError::OtherBackup(id));
        }

        for saved in &reader.header.services {
            for set in &saved.properties {
                let Some(service) = self.service(&saved.name, saved.kind)? else { continue };
                let properties = self.cluster.properties_of(service.of.name);
                properties.change(&set.name, |_| loader.check_current().map(|()| Some(set.clone()))).await?;
            }
        }

        // Batches go one by one, so that the first version of a task that was saved twice is the one that stays.
        while let Some((kind, batch)) = reader.next().await? {
            if let Some(service) = self.service(&batch.service, kind)? {
                loader.load(service, batch.rows).await?;
            }
        }
        Ok(())
    }

    /// Returns the program's service for one of the backup, or `None` if it is left out.
    fn service(&self, name: &str, kind: ServiceKind) -> Result<Option<SavedService<'a>>, RestoreError> {
        if self.without.iter().any(|without| without == name) {
            return Ok(None);
        }
        let found = self.services.iter().find(|service| service.of.name == name && service.kind() == kind);
        found.copied().map(Some).ok_or_else(|| RestoreError::UnknownService { service: name.into(), kind })
    }
}

async fn from_start(source: &mut dyn BackupSource) -> Result<BackupReader<'_>, FormatError> {
    source.rewind().await?;
    BackupReader::open(source).await
}
