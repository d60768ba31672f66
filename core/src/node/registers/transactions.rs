//! Enabling [transactions](crate::transaction) in a cluster.

use crate::{
    consensus::{
        Change, FORMAT_OF_DELIVERY, FORMAT_OF_TRANSACTIONS, PropertySet, TRANSACTIONS, TransactionSettings,
        UseRegisters,
    },
    node::{ChangeError, Cluster, REPLICAS_DEFAULT},
    transaction::NOT_ADDED,
    vnode::handle::service_code,
};
use rondel_proto::boxed;

const OCCASION: &str = "for the cluster's first transaction";

impl Cluster {
    /// Whether transactions have been enabled in this cluster.
    #[must_use]
    pub fn uses_transactions(&self) -> bool {
        let settings = self.shared().topology().and_then(|topology| topology.transactions());
        settings.is_some_and(|settings| settings.is_enabled)
    }

    /// Enables transactions, as the first one does by itself. This needs all members to be up, excludes earlier
    /// releases, and can't be undone.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or lack transactions.
    pub async fn enable_transactions(&self) -> Result<(), ChangeError> {
        self.enable_protocol(true).await
    }

    /// Enables transactions, with the current protocol if `may_upgrade` and all members have it.
    #[boxed]
    pub(crate) async fn enable_protocol(&self, may_upgrade: bool) -> Result<(), ChangeError> {
        let node = &self.0;
        if !self.has_service(TRANSACTIONS) {
            return Err(ChangeError::Refused(NOT_ADDED.into()));
        }
        if self.uses_transactions() {
            return Ok(());
        }

        let state = node.consensus.driver.state();
        // With more slots than members, one member would have enough of them to deny the records their majority.
        let members = u8::try_from(state.topology.members.len()).unwrap_or(u8::MAX);
        let n = state.topology.replicas.min(members.max(REPLICAS_DEFAULT));
        let n = state.registers().unwrap_or_default().n_vals().fold(n, u8::max);
        node.all_have_persisted(state.epoch, OCCASION).await?;
        self.check_members_have(TRANSACTIONS, "transactions").await?;
        self.enable_registers(n).await?;

        let _one_at_a_time = node.enabling_registers.lock().await;
        if self.uses_transactions() {
            return Ok(());
        }

        let can_upgrade = may_upgrade && node.may_raise_format(&state, &[], FORMAT_OF_DELIVERY).is_ok();
        node.raise_format(if can_upgrade { FORMAT_OF_DELIVERY } else { FORMAT_OF_TRANSACTIONS }).await?;
        let services = vec![service_code(TRANSACTIONS)];
        node.commit_here(Change::UseRegisters(UseRegisters { services, ..UseRegisters::default() })).await?;

        // A member that lacked the settings would take a snapshot that transactions do not see.
        let first = TransactionSettings {
            n,
            announced_n: can_upgrade.then_some(n),
            ..TransactionSettings::default()
        };
        self.replace_transaction_settings(None, first).await?;
        let persisted = self.persist_transaction_settings(OCCASION).await?;
        self.replace_transaction_settings(Some(persisted), persisted.activated()).await
    }

    /// Returns this node's settings, once every member has them on disk.
    pub(super) async fn persist_transaction_settings(
        &self,
        occasion: &str,
    ) -> Result<TransactionSettings, ChangeError> {
        let state = self.0.consensus.driver.state();
        let behind =
            || ChangeError::Undecided("the change is committed, but has not reached this node".into());
        let settings = state.transactions().ok_or_else(behind)?;

        self.0.all_have_persisted(state.epoch, occasion).await?;
        Ok(settings)
    }

    /// Returns the settings that this node has on disk. Its topology may lag behind them.
    pub(crate) async fn transaction_settings(&self) -> Option<TransactionSettings> {
        self.0.consensus.driver.state().transactions()
    }

    /// Replaces the settings, unless another member has changed them.
    pub(super) async fn replace_transaction_settings(
        &self,
        from: Option<TransactionSettings>,
        to: TransactionSettings,
    ) -> Result<(), ChangeError> {
        let replace = |held: Option<&PropertySet>| {
            let changed = held.and_then(TransactionSettings::of_set).filter(|held| Some(*held) != from);
            Ok(Some(changed.unwrap_or(to).to_set()))
        };
        self.properties_of(TRANSACTIONS).change(TransactionSettings::NAME, replace).await
    }

    pub(super) async fn check_members_have(&self, service: &str, feature: &str) -> Result<(), ChangeError> {
        let state = self.0.consensus.driver.state();
        let reach = self.shared().reach(service_code(service));
        let lacking = state.topology.members.iter().filter(|member| reach.lacks_service(member.node));
        let names: Vec<&str> = lacking.map(|member| member.name.as_str()).collect();

        if names.is_empty() {
            return Ok(());
        }
        Err(ChangeError::Refused(format!(
            "these members run a program without {feature}, and must be upgraded first: {}",
            names.join(", ")
        )))
    }
}
