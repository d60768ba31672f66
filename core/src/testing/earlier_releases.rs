//! Nodes that report an older format, or leave a message out of their handshake, like a release that predates it. The
//! transport then refuses that message, and the protocols fall back as they do in a cluster of mixed releases.

use crate::{consensus::FORMAT_OF_DELIVERY, node::Builder, vnode::master::core_message};

#[doc(hidden)]
impl Builder {
    /// Founds a cluster in the first format, as earlier releases did. This node leaves it so until a feature needs a newer
    /// one, or until it is [finalized](crate::node::Operator::finalize).
    #[must_use]
    pub fn unfinalized(mut self) -> Self {
        self.founds_finalized = false;
        self
    }

    /// Reports the formats of release 0.1.5, so that a cluster with this member can't be finalized.
    #[must_use]
    pub fn with_previous_formats(mut self) -> Self {
        self.format_max = FORMAT_OF_DELIVERY;
        self.unfinalized()
    }

    /// Offers peers no anti-entropy for the services added so far. A long interval alone does not stop it, since a node also
    /// compares its replicas after every outage.
    #[must_use]
    pub fn without_anti_entropy(self) -> Self {
        self.without_message(core_message::EXCHANGE)
    }

    /// Offers peers no notifications of writes for the services added so far, so that their watches must poll.
    #[must_use]
    pub fn without_watch_notifications(self) -> Self {
        self.without_message(core_message::LISTEN)
    }

    /// Offers peers no descending index queries for the services added so far.
    #[must_use]
    pub fn without_descending_queries(self) -> Self {
        self.without_message(core_message::QUERY_DESCENDING)
    }

    /// Offers peers no comparison of the vnodes added so far, as release 0.1.6.
    #[doc(hidden)]
    #[must_use]
    pub fn without_vnode_comparisons(self) -> Self {
        self.without_message(core_message::STATE_SYNC)
    }

    pub(crate) fn without_message(mut self, id: u16) -> Self {
        for service in &mut self.services {
            service.table.retain(|message| message.id != id);
        }
        self
    }
}

impl crate::Cluster {
    /// Enables transactions as release 0.1.4 did.
    ///
    /// # Errors
    /// As [`Self::enable_transactions`].
    pub async fn enable_released_transactions(&self) -> Result<(), crate::node::ChangeError> {
        self.enable_protocol(false).await
    }
}
