//! Enabling [transactions](crate::transaction) in a cluster.

use crate::{
    consensus::{
        Change, FORMAT_OF_TRANSACTIONS, PropertySet, TRANSACTIONS, TransactionSettings, UseRegisters,
    },
    node::{ChangeError, Cluster},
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
    #[boxed]
    pub async fn enable_transactions(&self) -> Result<(), ChangeError> {
        let node = &self.0;
        if !self.has_service(TRANSACTIONS) {
            return Err(ChangeError::Refused(NOT_ADDED.into()));
        }
        if self.uses_transactions() {
            return Ok(());
        }

        let state = node.consensus.driver.state().await;
        let n = state.topology.replicas;
        node.all_have_persisted(state.epoch, OCCASION).await?;
        self.check_members_have(TRANSACTIONS, "transactions").await?;
        self.enable_registers(n).await?;

        let _one_at_a_time = node.enabling_registers.lock().await;
        if self.uses_transactions() {
            return Ok(());
        }
        node.raise_format(FORMAT_OF_TRANSACTIONS).await?;
        let services = vec![service_code(TRANSACTIONS)];
        node.commit_here(Change::UseRegisters(UseRegisters { services, ..UseRegisters::default() })).await?;

        // A member that lacked the settings would take a snapshot that transactions do not see.
        self.raise_transaction_settings(TransactionSettings { n, is_enabled: false }).await?;
        let state = node.consensus.driver.state().await;
        if state.transactions().is_none() {
            return Err(ChangeError::Undecided(
                "the change is committed, but has not reached this node".into(),
            ));
        }
        node.all_have_persisted(state.epoch, OCCASION).await?;
        self.raise_transaction_settings(TransactionSettings { n, is_enabled: true }).await
    }

    /// Returns the settings that this node has on disk. Its topology may lag behind them.
    pub(crate) async fn transaction_settings(&self) -> Option<TransactionSettings> {
        self.0.consensus.driver.state().await.transactions()
    }

    async fn raise_transaction_settings(&self, wanted: TransactionSettings) -> Result<(), ChangeError> {
        let raise = |held: Option<&PropertySet>| {
            let mut settings = held.and_then(TransactionSettings::of_set).unwrap_or(wanted);
            settings.is_enabled |= wanted.is_enabled;
            Ok(Some(settings.to_set()))
        };
        self.properties_of(TRANSACTIONS).change(TransactionSettings::NAME, raise).await
    }

    pub(super) async fn check_members_have(&self, service: &str, feature: &str) -> Result<(), ChangeError> {
        let state = self.0.consensus.driver.state().await;
        let reach = self.shared().reach(service_code(service));
        let lacking = state.topology.members.iter().filter(|member| reach.knows_nothing_of_it(member.node));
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
