//! Enabling the register types of optional features in a cluster, such as the call logs of pushed feeds.
//!
//! A program adds each type explicitly, as it does leases and tasks. A node that lacks a type of the cluster can't
//! receive slots, so an implicit type would stall handoff to an earlier release.

use crate::{
    consensus::{Change, FORMAT_OF_DELIVERY, UseRegisters},
    node::{ChangeError, Cluster},
    request::N_DEFAULT,
    vnode::{handle::service_code, service::CALL_LOGS},
};
use rondel_proto::boxed;

impl Cluster {
    /// Whether the nodes log the calls of pushed feeds, and repeat a delivery that a late call may have undone.
    #[must_use]
    pub fn uses_call_logs(&self) -> bool {
        let code = service_code(CALL_LOGS);
        self.shared().topology().is_some_and(|topology| topology.register_services().contains(&code))
    }

    /// Enables call logs, as the creation of a change handler's feed does by itself. This
    /// [enables registers](Self::enable_registers), excludes earlier releases, and can't be undone.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or lack [call logs](crate::node::Builder::call_logs).
    /// Unless a member runs an earlier release, the consumers of feeds keep trying.
    #[boxed]
    pub async fn enable_call_logs(&self) -> Result<(), ChangeError> {
        if !self.has_service(CALL_LOGS) {
            return Err(ChangeError::Refused(
                "this node has no call logs: add `.call_logs()` to the builder".into(),
            ));
        }
        if self.uses_call_logs() {
            return Ok(());
        }
        self.enable_register_types(&[CALL_LOGS], "call logs").await
    }

    /// Enables the register types of an optional feature, with the default replication factor. This can't be undone.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or lack a type.
    #[doc(hidden)]
    #[boxed]
    pub async fn enable_register_types(&self, names: &[&str], feature: &str) -> Result<(), ChangeError> {
        let node = &self.0;
        node.raise_format(FORMAT_OF_DELIVERY).await?;

        // Nothing shows whether a member that is down has the service.
        let state = node.consensus.driver.state();
        let peers = self.shared().peers();
        let is_up = |member| member == self.node() || peers.get(&member).is_some_and(|peer| peer.up);
        if let Some(down) = state.topology.members.iter().find(|member| !is_up(member.node)) {
            let why = format!("all members must be up to enable {feature}, and {} is down", down.name);
            return Err(ChangeError::Refused(why));
        }
        for name in names {
            self.check_members_have(name, feature).await?;
        }
        self.enable_registers(N_DEFAULT.min(state.topology.replicas)).await?;

        let services = names.iter().map(|name| service_code(name)).collect();
        node.commit_here(Change::UseRegisters(UseRegisters { services, ..UseRegisters::default() })).await?;
        node.until_known(state.epoch).await;
        Ok(())
    }
}
