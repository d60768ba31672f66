//! Changes of address: a member that starts at a new address keeps its identity and data.
//!
//! A node gossips its advertised addresses, and peers dial those in preference to the committed ones. Gossip needs only
//! an outbound connection and no consensus, so a majority of the voters can move at once. The node then commits its
//! addresses, which makes them durable. If it knows the current address of no member, a seed names one.
//!
//! An address is never a credential: every connection still pins the member's certificate.
//!
//! A node does not start at a new address while its certificate answers at the committed one. A copy of a data
//! directory that is started for a test would otherwise count as the later run, and put the original out of service.

use crate::{
    consensus::{ChangeId, DecidedState, Delta, Member, SetAddress},
    dispatch::Shared,
    membership::gossip::Address,
    node::{Cluster, HostPort, Node, NodeConfig, StartError},
    transport::{Fingerprint, Peer, Transport},
};
use parking_lot::MutexGuard;
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

/// The names under which a node gossips its addresses for requests and for bulk transfers.
const LISTENERS: [&str; 2] = ["rondel-cluster", "rondel-bulk"];
/// The pause after an attempt to commit this node's addresses. Peers follow gossip meanwhile.
const COMMIT_PAUSE: Duration = Duration::from_secs(2);

/// A node's addresses for requests and for bulk transfers, where they are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Location([Option<SocketAddr>; 2]);

impl Location {
    pub(crate) fn advertised(config: &NodeConfig) -> Self {
        Self([config.advertise, config.bulk_advertise])
    }

    fn committed(member: &Member) -> Self {
        Self([&member.addr, &member.bulk_addr].map(|addr| addr.parse().ok()))
    }

    pub(crate) fn from_gossip(addrs: &[Address]) -> Self {
        Self(LISTENERS.map(|name| addrs.iter().find(|known| known.listener == name)?.addr.parse().ok()))
    }

    pub(crate) fn to_gossip(self) -> Vec<Address> {
        let named = LISTENERS.into_iter().zip(self.0);
        named
            .filter_map(|(name, addr)| Some(Address { listener: name.into(), addr: addr?.to_string() }))
            .collect()
    }

    pub(crate) fn for_requests(self) -> Option<SocketAddr> {
        self.0[0]
    }

    /// Takes the unknown addresses from `other`.
    fn or(self, other: Self) -> Self {
        Self([0, 1].map(|listener| self.0[listener].or(other.0[listener])))
    }

    /// Returns the change that moves `member` here, unless it is here already.
    fn change_of(self, member: &Member) -> Option<SetAddress> {
        let committed = Self::committed(member);
        let Self([addr, bulk_addr]) = Some(self.or(committed)).filter(|moved| *moved != committed)?;
        Some(SetAddress { node: member.node, addr: addr?.to_string(), bulk_addr: bulk_addr?.to_string() })
    }
}

/// The addresses at which this node dials its peers.
#[derive(Default)]
pub(crate) struct AddressBook {
    /// The members and former members, as committed.
    members: BTreeMap<NodeId, Member>,
    /// The locations from gossip and seeds, which take precedence.
    observed: BTreeMap<NodeId, Location>,
}

impl AddressBook {
    pub(crate) fn set_members(&mut self, shared: &Shared, state: &DecidedState) {
        let members = state.topology.members.iter().cloned().chain(state.formers());
        self.members = members.map(|member| (member.node, member)).collect();
        self.observed.retain(|node, _| self.members.contains_key(node));
        self.publish(shared);
    }

    /// Returns a member's current address for requests.
    pub(crate) fn addr_of(&self, member: &Member) -> Option<SocketAddr> {
        self.location_of(member).0[0]
    }

    fn location_of(&self, member: &Member) -> Location {
        self.observed.get(&member.node).copied().unwrap_or_default().or(Location::committed(member))
    }

    fn observe(&mut self, shared: &Shared, node: NodeId, location: Location) {
        let Some(member) = self.members.get(&node) else { return };
        let before = self.location_of(member);
        self.observed.insert(node, location);

        if self.location_of(member) != before {
            tracing::info!(name = member.name, addr = ?self.addr_of(member), "a member has changed its address");
            self.publish(shared);
        }
    }

    fn publish(&self, shared: &Shared) {
        for (listener, transport) in [&shared.transport, &shared.bulk].into_iter().enumerate() {
            let peers = self.members.values().filter_map(|member| {
                let addr = self.location_of(member).0[listener]?;
                Some(Peer { node: member.node, addr, fingerprint: member.fingerprint })
            });
            transport.set_peers(&peers.collect::<Vec<_>>());
        }
    }
}

/// Refuses to start at a new address if the node still runs at its committed one, or if the new one is a loopback
/// address and the committed one is not. The latter is what a start without the node's configuration looks like.
pub(crate) async fn check_move(
    config: &NodeConfig,
    state: &DecidedState,
    me: NodeId,
    [transport, bulk]: [&Transport; 2],
) -> Result<(), StartError> {
    let Some(member) = state.member(me).filter(|_| state.topology.members.len() > 1) else { return Ok(()) };
    let pairs = Location::committed(member).0.into_iter().zip(Location::advertised(config).0);
    let mut changed: Vec<_> = pairs.filter_map(|(known, told)| known.zip(told)).collect();
    changed.retain(|(known, told)| known != told);
    let Some(&(known, told)) = changed.first() else { return Ok(()) };

    let refuse = |known, told| Err(StartError::Elsewhere { name: member.name.clone(), known, told });
    if let Some(&(known, told)) =
        changed.iter().find(|(old, new)| new.ip().is_loopback() && !old.ip().is_loopback())
    {
        return refuse(known, told);
    }
    if transport.has_clone_at(known, bulk).await? {
        return refuse(known, told);
    }

    tracing::warn!(from = %known, to = %told, "this node is changing its address");
    Ok(())
}

impl Node {
    pub(crate) fn address_book(&self) -> MutexGuard<'_, AddressBook> {
        self.addresses.lock()
    }

    /// Dials a member at the addresses that its latest run gossips.
    pub(crate) fn follow_gossiped_address(&self, node: NodeId) {
        // Gossip is read under this lock, so that a concurrent call can't put an earlier run's addresses back.
        let mut book = self.address_book();
        book.observe(&self.shared, node, self.health.location_of(node));
    }

    /// Dials the member whose certificate has answered at a seed there, unless that member is connected.
    pub(super) fn follow_seed(&self, seed: SocketAddr, fingerprint: Fingerprint) {
        let mut book = self.address_book();
        let found = book.members.values().find(|member| member.fingerprint == fingerprint);
        let Some(node) = found.map(|member| member.node) else { return };

        if node != self.shared.me && self.shared.transport.run_of(node).is_none() {
            book.observe(&self.shared, node, Location([Some(seed), None]).or(self.health.location_of(node)));
        }
    }

    /// Starts the tasks that publish this node's advertised addresses and contact its seeds, if it has any.
    pub(crate) fn spawn_address_tasks(self: &Arc<Self>, own: Location, seeds: Vec<HostPort>) {
        if own != Location::default() {
            self.start_worker("address-change", move |node| node.run_address_commit(own));
        }
        for seed in seeds {
            self.start_worker("seed-discovery", move |node| node.run_seed(seed.clone()));
        }
    }

    /// Commits this node's addresses whenever the cluster state has others, until the node goes out of service.
    async fn run_address_commit(self: Arc<Self>, own: Location) {
        let mut members = self.members.subscribe();
        // A clone that the members know to be superseded never serves, and so never takes the member's address.
        while Cluster(self.clone()).serving().await.is_ok() {
            let is_me = |member: &&Member| member.node == self.shared.me;
            let change =
                members.borrow_and_update().members.iter().find(is_me).and_then(|me| own.change_of(me));
            let Some(change) = change else {
                // The node owns the sender, so the channel stays open.
                let _ = members.changed().await;
                continue;
            };

            if self.can_majority_vote().await {
                let id = ChangeId(self.shared.env.random_u128());
                match self.propose(id, vec![Delta::SetMemberAddress(change).into()]).await {
                    Ok(()) => tracing::info!("this node's new address is committed"),
                    Err(error) => tracing::debug!(%error, "this node's new address is not committed yet"),
                }
            }
            self.shared.env.sleep(COMMIT_PAUSE).await;
        }
    }

    /// Returns whether a majority of the voters is up and confirmed. Until then a proposal can't succeed, and its
    /// retries would outbid the ballots that confirm the restarted voters.
    async fn can_majority_vote(&self) -> bool {
        let state = self.consensus.driver.state();
        let mut voters = state.topology.members.clone();
        voters.retain(|member| state.is_voter(member.occupant()));

        let answers = self.survey(&state, &voters).await.answers;
        let answered = voters.iter().filter_map(|voter| answers.get(&voter.node));
        state.is_majority(answered.filter(|answer| !answer.is_unconfirmed).count())
    }
}
