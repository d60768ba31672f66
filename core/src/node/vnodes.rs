//! The node's part for vnodes that own their state: listing their services in the cluster state, and reporting on them.
//!
//! A service starts only once it is listed, and is listed only once all members have it. From then on, no node without it
//! takes a slot.

use super::{ChangeError, Cluster, Node, Operator};
use crate::{
    consensus::PropertySet,
    request::N_DEFAULT,
    topology::{STATEFUL_SERVICES, Topology},
    vnode::{
        ErasedService, StateOrigin, Storage,
        master::core_message,
        service_code,
        stateful::{SlotCondition, StateKind},
    },
    worker_names,
};
use rondel_proto::id::NodeId;
use std::{sync::Arc, time::Duration};

const LIST_EVERY: Duration = Duration::from_millis(250);

/// The vnodes of one service on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VnodeStatus {
    /// The service's name.
    pub service: &'static str,
    /// Where the vnodes keep their state.
    pub storage: Storage,
    /// The number of replicas that the cluster keeps.
    pub n: u8,
    /// Whether the service has started. It waits until all members are up and have it.
    pub is_listed: bool,
    /// The number of vnodes that serve.
    pub serving: usize,
    /// The number of vnodes that are arriving, sealed for a move, or being split.
    pub moving: usize,
    /// The number of replicas that are copying the others.
    pub refilling: usize,
    /// The partitions whose vnodes have started as [`Lost`](StateOrigin::Lost) or [`Behind`](StateOrigin::Behind).
    pub lost: Vec<u16>,
    /// The partitions whose vnodes can't serve, each with the cause.
    pub failed: Vec<(u16, String)>,
}

impl Operator<'_> {
    /// Returns the condition of this node's vnodes that own their state, by service.
    #[must_use]
    pub fn vnodes(self) -> Vec<VnodeStatus> {
        self.0.vnodes()
    }

    /// Returns the services whose vnodes have state in the cluster, and that this program lacks. The node takes no slots then.
    #[must_use]
    pub fn absent_vnodes(self) -> Vec<String> {
        let Some(topology) = self.0.shared.topology() else { return Vec::new() };
        let listed = topology.stateful_services().map(|(name, _)| name);
        listed.filter(|name| !self.cluster().has_service(name)).map(str::to_owned).collect()
    }

    /// Gives up the state of a service that no member has any more, so that slots can move without it.
    ///
    /// Then delete `vnodes/NAME` in every data directory.
    ///
    /// # Errors
    /// [`ChangeError`]: `Refused` if there is no such state, or while a member is down or has the service.
    pub async fn forget_vnodes(self, service: &str) -> Result<(), ChangeError> {
        let shared = &self.0.shared;
        if !shared.topology().is_some_and(|topology| topology.lists_stateful(service)) {
            return Err(ChangeError::Refused(format!("the cluster has no vnodes of `{service}`")));
        }

        let reach = shared.reach(service_code(service));
        let is_gone = shared.peers().keys().all(|node| reach.lacks_service(*node));
        if !is_gone || self.cluster().has_service(service) {
            return Err(ChangeError::Refused(format!("all members must be up without `{service}`")));
        }
        self.cluster().properties_of(STATEFUL_SERVICES).change(service, |_| Ok(None)).await
    }
}

impl Node {
    pub(super) fn vnodes(&self) -> Vec<VnodeStatus> {
        let topology = self.shared.topology();
        let mut all = Vec::new();
        for service in &self.shared.master.stateful {
            let name = self.shared.master.services[service.index].name;
            let mut status = VnodeStatus {
                service: name,
                storage: service.kind.storage,
                n: service.kind.n.min(topology.as_ref().map_or(u8::MAX, |topology| topology.replicas())),
                is_listed: topology.as_ref().is_some_and(|topology| topology.lists_stateful(name)),
                serving: 0,
                moving: 0,
                refilling: 0,
                lost: Vec::new(),
                failed: Vec::new(),
            };

            for (id, condition) in service.board.conditions().iter() {
                match condition {
                    SlotCondition::Serving(origin) => {
                        status.serving += 1;
                        status.lost.extend(StateOrigin::is_loss(*origin).then_some(id.partition.index()));
                    }
                    SlotCondition::Refilling => status.refilling += 1,
                    SlotCondition::Failed(why) => status.failed.push((id.partition.index(), why.clone())),
                    _ => status.moving += 1,
                }
            }
            all.push(status);
        }
        all
    }

    /// Whether a replica on this node lacks its state.
    pub(super) fn refills_vnodes(&self) -> bool {
        let mut replicated =
            self.shared.master.stateful.iter().filter(|service| service.kind.is_replicated());
        replicated.any(|service| {
            let lacks_state =
                |it: &SlotCondition| matches!(it, SlotCondition::Refilling | SlotCondition::Failed(_));
            service.board.conditions().values().any(lacks_state)
        })
    }

    /// Lists this node's services, and gives the cluster the slots for their replicas, each once all members are up and have it.
    pub(super) async fn list_vnodes(self: Arc<Self>) {
        let shared = &self.shared;
        let properties = Cluster(self.clone()).properties_of(STATEFUL_SERVICES);
        loop {
            let Some(topology) = shared.topology() else { return };
            // A cluster that was founded with fewer replicas than the default keeps them.
            let replicas = topology.replicas();
            let wanted = |of: &ErasedService| {
                of.stateful.as_ref().filter(|_| replicas >= N_DEFAULT).map_or(0, |kind| kind.n)
            };

            let is_pending = |of: &&ErasedService| !topology.lists_stateful(of.name) || wanted(of) > replicas;
            let services = shared.master.services.iter().filter(is_pending);
            let pending = Vec::from_iter(services.filter_map(|of| Some((of, listing(of)?))));
            if pending.is_empty() {
                return self.warn_of_missing_replicas(replicas);
            }

            for (of, set) in pending {
                if self.do_all_members_have(of) {
                    let listing = async {
                        properties.raise_replicas(wanted(of)).await?;
                        properties.change(of.name, |held| Ok(Some(held.unwrap_or(&set).clone()))).await
                    };
                    let _: Result<(), ChangeError> =
                        shared.env.worker(worker_names::VNODE_LISTING).run_pass(listing).await;
                }
            }
            shared.env.sleep(LIST_EVERY).await;
        }
    }

    fn warn_of_missing_replicas(&self, replicas: u8) {
        let master = &self.shared.master;
        for of in master.stateful.iter().filter(|of| of.kind.n > replicas) {
            let service = master.services[of.index].name;
            tracing::warn!(
                service,
                n = of.kind.n,
                replicas,
                "the cluster was founded with fewer replicas than a service asks for"
            );
        }
    }

    /// Gossip names only the services, and an earlier release may have a vnode of this name that keeps no state.
    fn do_all_members_have(&self, of: &ErasedService) -> bool {
        let transport = &self.shared.transport;
        let reach = self.shared.reach(of.code);
        let has_it = |node: &NodeId| {
            transport.connect(*node);
            transport.run_that_knows(*node, (of.wire, core_message::STATE)).is_some()
        };

        let peers = self.shared.peers();
        peers.keys().all(|node| reach.up(*node)) && peers.keys().all(has_it)
    }

    /// Returns why this program must not run, if it would keep a service's state in another way than the cluster does.
    pub(super) fn conflicting_vnodes(&self, topology: &Topology) -> Option<String> {
        topology.stateful_services().find_map(|(name, listed)| {
            let of = self.shared.master.services.iter().find(|of| of.name == name)?;
            let [n, is_durable] = *listed.first_chunk()?;
            let place = if is_durable == 0 { "Memory" } else { "Durable" };

            listing(of).is_none_or(|own| own.properties != listed).then(|| {
                format!(
                    "the cluster keeps the vnodes of `{name}` with `state = {place}, n = {n}`, and this program differs in \
                     that or in `Handoff::Value`: declare them as before, or give the new service another name"
                )
            })
        })
    }

    pub(super) fn publish_vnode_metrics(&self) {
        let vnodes = self.vnodes();
        let sum = |count: fn(&VnodeStatus) -> usize| vnodes.iter().map(count).sum::<usize>() as f64;
        let metrics = &self.shared.metrics.vnodes;
        metrics.serving.set(sum(|status| status.serving));
        metrics.unavailable.set(sum(|status| status.refilling + status.failed.len()));
    }
}

/// Returns the property set that lists a service, if its vnodes own their state.
pub(super) fn listing(of: &ErasedService) -> Option<PropertySet> {
    let kind: &StateKind = of.stateful.as_ref()?;
    let name = format!("{STATEFUL_SERVICES}/{}", of.name);
    let properties = [&[kind.n, kind.is_durable().into()][..], &kind.shape.to_le_bytes()].concat();
    Some(PropertySet { name, ..PropertySet::new(1, properties) })
}
