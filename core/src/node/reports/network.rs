//! This node's network paths to the other members, for operators.

use crate::{node::Operator, transport::PeerPath};
use rondel_proto::id::NodeId;
use std::net::SocketAddr;

/// How a node reaches the two listeners of each peer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// The paths for requests.
    pub requests: Vec<PeerPath>,
    /// The paths for bulk transfers.
    pub bulk: Vec<PeerPath>,
    /// This node's address, while the cluster state still has an earlier one.
    pub uncommitted_addr: Option<SocketAddr>,
}

impl Operator<'_> {
    /// Returns what this node's recent traffic shows about the network. It sends nothing.
    #[must_use]
    pub fn network(self) -> NetworkStatus {
        let shared = &self.0.shared;
        let advertised = self.0.health.location_of(shared.me).for_requests();
        let committed = shared.topology().and_then(|topology| Some(topology.members.get(&shared.me)?.addr));

        NetworkStatus {
            requests: shared.transport.paths(),
            bulk: shared.bulk.paths(),
            uncommitted_addr: advertised.filter(|addr| committed.is_some_and(|known| known != *addr)),
        }
    }

    /// Pings both listeners of up to 64 members, so that [`Operator::network`] also describes idle paths. A path that
    /// works shows within a second, and one that does not within about ten.
    pub fn probe_network(self) {
        let members: Vec<NodeId> = self.0.members.borrow().members.iter().map(|member| member.node).collect();
        self.0.shared.transport.probe_paths(members.clone());
        self.0.shared.bulk.probe_paths(members);
    }
}
