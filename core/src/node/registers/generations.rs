//! Moves transactions to the current protocol, and their records to the highest replication factor.
//!
//! A key can't change its factor, so a higher one starts a *generation* of records and markers with keys of its own.
//! That takes three entries in the cluster state, and every member must have each on disk before the next:
//!
//! 1. *Announced:* snapshots claim the new markers too, and a request with an idempotency key also reads its new
//!    record.
//! 2. *Current:* requests use the new generation, and one with an idempotency key also reads its old record.
//! 3. *Retired,* once all old records have outlived the promise of their idempotency keys: requests ignore them.
//!
//! So an idempotency key commits once across generations, as `xtask/models/src/generations.rs` checks.

use crate::{
    consensus::{FORMAT_OF_DELIVERY, TransactionSettings},
    node::{ChangeError, Cluster, Operator},
    topology::Topology,
};
use rondel_proto::boxed;
use std::{sync::Arc, time::Duration};

const OCCASION: &str = "to upgrade transactions";
/// A request's longest timeout, the ten minutes for which its record remembers the idempotency key, and a margin.
const RETIRE_AFTER: Duration = Duration::from_mins(12);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Operator<'_> {
    /// Switches a cluster that enabled transactions with release 0.1.4 to the current protocol, which is faster and lets
    /// transactions share keys. This needs all members to be up, excludes 0.1.4, and can't be undone.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or run an earlier release.
    #[boxed]
    pub async fn upgrade_transactions(self) -> Result<(), ChangeError> {
        // A call that must fail should not rule out a downgrade.
        self.0.all_have_persisted(self.0.consensus.driver.state().epoch, OCCASION).await?;
        self.0.raise_format(FORMAT_OF_DELIVERY).await?;
        self.cluster().enable_transactions().await?;
        self.cluster().start_generation().await
    }
}

impl Cluster {
    /// Starts and retires generations for as long as the node runs. Any member may take the next step.
    pub(in crate::node) async fn run_record_generations(self) {
        let has_work = |topology: &Option<Arc<Topology>>| {
            let Some(topology) = topology else { return false };
            let is_retiring = topology.transactions().is_some_and(|settings| settings.retiring_n.is_some());
            is_retiring || next_generation(topology).is_some()
        };

        loop {
            _ = self.shared().topologies().wait_for(has_work).await.map(drop);
            // The member that has caused the work usually does it at once.
            self.env().sleep(RETRY_PAUSE).await;

            if let Err(error) = self.start_generation().await.and(self.retire_generation().await) {
                tracing::debug!(%error, "cannot change the generation of transaction records; retrying");
            }
        }
    }

    /// Announces the next generation, if one is due, and makes it the current one.
    #[boxed]
    pub(super) async fn start_generation(&self) -> Result<(), ChangeError> {
        let Some(topology) = self.shared().topology() else { return Ok(()) };
        let Some((settings, n)) = topology.transactions().zip(next_generation(&topology)) else {
            return Ok(());
        };

        if settings.announced_n.is_none() {
            // An announcement that waits for a member would make idempotency keys depend on two records meanwhile.
            self.persist_transaction_settings(OCCASION).await?;
            let announced = TransactionSettings { announced_n: Some(n), ..settings };
            self.replace_transaction_settings(Some(settings), announced).await?;
        }

        let persisted = self.persist_transaction_settings(OCCASION).await?;
        self.replace_transaction_settings(Some(persisted), persisted.activated()).await
    }

    #[boxed]
    async fn retire_generation(&self) -> Result<(), ChangeError> {
        if self.transaction_settings().await.is_none_or(|settings| settings.retiring_n.is_none()) {
            return Ok(());
        }

        // From here on, no member begins a record of the previous generation.
        let persisted = self.persist_transaction_settings(OCCASION).await?;
        self.env().sleep(RETIRE_AFTER).await;
        self.replace_transaction_settings(
            Some(persisted),
            TransactionSettings { retiring_n: None, ..persisted },
        )
        .await
    }
}

/// Returns the replication factor of the generation that should start now.
fn next_generation(topology: &Topology) -> Option<u8> {
    let settings = topology.transactions()?;
    let highest = topology.register_n_vals().fold(settings.n, u8::max);
    let may_start =
        settings.is_enabled && settings.retiring_n.is_none() && topology.format() >= FORMAT_OF_DELIVERY;
    (may_start && settings.current_n < Some(highest)).then_some(highest)
}
