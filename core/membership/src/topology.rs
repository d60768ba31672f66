//! The routing topology: a snapshot of the committed members and placement, with precomputed preference lists.
//!
//! Every request reads it. It is replaced as a whole when an entry is committed.

mod holders;

use crate::{
    consensus::{
        DecidedState, FORMAT_OF_FINALIZE, FeedRecord, PropertySet, RESTORE, RegisterSettings, RemovedMember,
        RestoreState, TransactionSettings,
    },
    ring::{
        Occupant, Partition, PartitionSlots, Placement, PreferenceList, REPLICAS_MAX, RingMember, Roster,
    },
};
use rondel_proto::id::{Epoch, Lineage, NodeId, Position, StoreId, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The service whose property sets are the replication links.
#[doc(hidden)]
pub const LINKS: &str = "rondel-links";
/// The service whose property sets hold each link's settings, unless it replicates everything in both directions.
#[doc(hidden)]
pub const LINK_TERMS: &str = "rondel-link-terms";
/// The service whose property sets hold, by node id, the IP address for remote clusters of each node that has a
/// separate one.
#[doc(hidden)]
pub const LINK_HOSTS: &str = "rondel-link-hosts";
/// The service whose property sets hold, by lineage, when the link to a cluster was removed.
#[doc(hidden)]
pub const ENDED_LINKS: &str = "rondel-ended-links";
/// The service whose property sets list the services that own their state, each with its N and whether it is durable.
#[doc(hidden)]
pub const STATEFUL_SERVICES: &str = "rondel-vnodes";
/// The service and name of the property set with the garbage collection horizon.
#[doc(hidden)]
pub const GC_HORIZON: (&str, &str) = ("rondel-gc", "horizon");

/// The service and name of the property set with the [`CopyMark`].
#[doc(hidden)]
pub const COPY_MARK: (&str, &str) = ("rondel-copy", "mark");

/// What the cluster knows about being a copy of another. The discriminants are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum CopyMark {
    Suspected = 0,
    Confirmed = 1,
}

/// A member, as request routing sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node and its store.
    pub occupant: Occupant,
    /// The member's human-readable name.
    pub name: String,
    /// The address for requests.
    pub addr: SocketAddr,
    /// The address for bulk transfers.
    pub bulk_addr: SocketAddr,
    /// The BLAKE3 hash of the member's certificate.
    pub fingerprint: [u8; 32],
    /// The member's failure domain.
    pub zone: String,
    /// Whether the member's status is valid: not joining, leaving or marked down.
    pub valid: bool,
}

/// One cluster state, from one node's point of view.
#[derive(Debug, Clone)]
pub struct Topology {
    /// The id of the consensus log.
    pub lineage: Lineage,
    /// The number of committed entries.
    pub epoch: Epoch,
    /// The hash of the cluster state.
    pub root: [u8; 32],
    /// The cluster's name.
    pub cluster: String,
    /// The members, this node included.
    pub members: BTreeMap<NodeId, Member>,
    /// The owner of each slot.
    placement: Placement,
    me: Occupant,
    my_slots: Vec<u16>,
    /// For each partition, whether this node is still receiving its data.
    arriving: Vec<bool>,
    lists: Vec<PreferenceList>,
    slots_owned: BTreeMap<Occupant, usize>,
    /// The new owner of each slot whose committed move has not begun.
    target: BTreeMap<(u16, u8), NodeId>,
    /// The forcibly removed nodes that may still hand off their data.
    formers: BTreeSet<NodeId>,
    removed_members: Vec<RemovedMember>,
    copy_mark: Option<CopyMark>,
    replicas_in_use: u8,
    /// The committed replication links.
    links: Vec<PropertySet>,
    link_terms: Vec<PropertySet>,
    stateful_services: Vec<PropertySet>,
    link_hosts: BTreeMap<String, IpAddr>,
    /// The committed schema version of each service that has had a rolling upgrade.
    layouts: BTreeMap<String, u64>,
    gc_horizon_ms: Option<u64>,
    unlinked_ms: Option<u64>,
    awaits_restore: bool,
    registers: Option<RegisterSettings>,
    register_services: Vec<u32>,
    transactions: Option<TransactionSettings>,
    feeds: Vec<Arc<FeedRecord>>,
    /// The format of the cluster state.
    format: u32,
    /// The fallback lists, if they are bounded.
    bound: Option<holders::Bound>,
    released: BTreeMap<StoreId, u64>,
}

impl Topology {
    /// Returns the topology as the node and store `me` see it.
    #[must_use]
    pub fn new(
        (lineage, epoch, root): (Lineage, Epoch, [u8; 32]),
        cluster: String,
        members: BTreeMap<NodeId, Member>,
        placement: Placement,
        me: Occupant,
    ) -> Self {
        let my_slots =
            placement.partitions.iter().map(|slots| slots.written_slots(me, REPLICAS_MAX)).collect();
        let ring_members: Vec<RingMember<'_>> = members
            .values()
            .map(|member| RingMember {
                node: member.occupant.node,
                zone: &member.zone,
                may_stand_in: member.valid,
            })
            .collect();
        let roster = Arc::new(Roster::new(&ring_members));
        let lists =
            placement.iter().map(|(at, slots)| PreferenceList::of(at, slots, roster.clone())).collect();
        let mut slots_owned = BTreeMap::new();
        let slots = placement.partitions.iter().flat_map(|partition| &partition.slots);
        for owner in slots.flat_map(|slot| slot.write_set()) {
            *slots_owned.entry(owner).or_default() += 1;
        }
        let arriving = placement.partitions.iter().map(|slots| slots.is_arriving(me)).collect();
        let (target, formers) = (BTreeMap::new(), BTreeSet::new());
        Self {
            lineage,
            epoch,
            root,
            cluster,
            members,
            placement,
            me,
            my_slots,
            arriving,
            lists,
            slots_owned,
            target,
            formers,
            removed_members: Vec::new(),
            copy_mark: None,
            replicas_in_use: 0,
            links: Vec::new(),
            link_terms: Vec::new(),
            stateful_services: Vec::new(),
            link_hosts: BTreeMap::new(),
            layouts: BTreeMap::new(),
            gc_horizon_ms: None,
            unlinked_ms: None,
            awaits_restore: false,
            registers: None,
            register_services: Vec::new(),
            transactions: None,
            feeds: Vec::new(),
            format: 0,
            bound: None,
            released: BTreeMap::new(),
        }
    }

    /// Adds the rest of `state`: pending moves, removed nodes, fallback lists, links, schema versions and the garbage
    /// collection horizon.
    #[doc(hidden)]
    pub fn with_target(mut self, state: &DecidedState) -> Self {
        let planned = state.target().into_iter();
        self.target = planned.map(|planned| ((planned.partition, planned.slot), planned.node)).collect();
        self.formers = state.formers().map(|former| former.node).collect();
        let sets_of = |service: &'static str| {
            let sets = state.catalog.iter().filter(|set| !set.is_removed());
            sets.filter(move |set| set.name.split_once('/').is_some_and(|(of, _)| of == service))
        };
        self.removed_members = state.removed_members().collect();
        self.copy_mark =
            sets_of(COPY_MARK.0).next().map(|set| match set.properties == [CopyMark::Confirmed as u8] {
                true => CopyMark::Confirmed,
                false => CopyMark::Suspected,
            });
        self.replicas_in_use = state.replicas_in_use();
        self.links = sets_of(LINKS).cloned().collect();
        self.link_terms = sets_of(LINK_TERMS).cloned().collect();
        self.stateful_services = sets_of(STATEFUL_SERVICES).cloned().collect();
        let host = |set: &PropertySet| {
            let host = str::from_utf8(&set.properties).ok()?.parse().ok()?;
            Some((set.name.split_once('/')?.1.to_owned(), host))
        };
        self.link_hosts = sets_of(LINK_HOSTS).filter_map(host).collect();
        self.gc_horizon_ms = sets_of(GC_HORIZON.0).find_map(PropertySet::number);
        self.unlinked_ms = sets_of(ENDED_LINKS).filter_map(PropertySet::number).max();
        (self.registers, self.register_services) = (state.registers(), state.register_services());
        let layouts = state.catalog.iter().filter_map(PropertySet::layouts);
        self.layouts = layouts.filter_map(|(of, shapes)| Some((of.to_owned(), *shapes.last()?))).collect();
        self.feeds = state.feeds().map(Arc::new).collect();
        self.transactions = state.transactions();
        self.awaits_restore = sets_of(RESTORE).any(RestoreState::is_unfinished);
        self.format = state.format;
        self.bound_as_in(state);
        self
    }

    /// Returns the format of the cluster state. Every member can read it.
    #[doc(hidden)]
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Whether the cluster may use the formats of this release. See [`Operator::finalize`](crate::node::Operator::finalize).
    #[doc(hidden)]
    pub fn is_finalized(&self) -> bool {
        self.format >= FORMAT_OF_FINALIZE
    }

    /// Returns the names and the settings of the services whose vnodes may have state of their own.
    #[doc(hidden)]
    pub fn stateful_services(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.stateful_services
            .iter()
            .filter_map(|set| Some((set.name.split_once('/')?.1, &set.properties[..])))
    }

    #[doc(hidden)]
    pub fn lists_stateful(&self, service: &str) -> bool {
        self.stateful_services().any(|(name, _)| name == service)
    }

    /// Returns the change feeds, sorted by name.
    #[doc(hidden)]
    pub fn feeds(&self) -> &[Arc<FeedRecord>] {
        &self.feeds
    }

    /// Returns the settings of registers, if the cluster has enabled them.
    #[doc(hidden)]
    pub fn registers(&self) -> Option<RegisterSettings> {
        self.registers
    }

    /// Whether the application's work is held back until a restore is complete.
    #[doc(hidden)]
    pub fn awaits_restore(&self) -> bool {
        self.awaits_restore
    }

    #[doc(hidden)]
    pub fn transactions(&self) -> Option<TransactionSettings> {
        self.transactions
    }

    /// Returns the codes of the register services that may have rows.
    #[doc(hidden)]
    pub fn register_services(&self) -> &[u32] {
        &self.register_services
    }

    /// Returns the replication factors that registers use, in ascending order.
    #[doc(hidden)]
    pub fn register_n_vals(&self) -> impl Iterator<Item = u8> + use<> {
        self.registers.unwrap_or_default().n_vals()
    }

    /// See [`TransactionSettings::is_upgraded`].
    #[doc(hidden)]
    pub fn has_upgraded_transactions(&self) -> bool {
        self.transactions().is_some_and(TransactionSettings::is_upgraded)
    }

    /// Returns the committed garbage collection horizon, in Unix milliseconds.
    #[doc(hidden)]
    pub fn gc_horizon_ms(&self) -> Option<u64> {
        self.gc_horizon_ms
    }

    /// Returns when a cluster link was last removed, in Unix milliseconds.
    #[doc(hidden)]
    pub fn unlinked_ms(&self) -> Option<u64> {
        self.unlinked_ms
    }

    /// Returns a service's committed schema version, if it has one.
    #[doc(hidden)]
    pub fn layout_of(&self, service: &str) -> Option<u64> {
        self.layouts.get(service).copied()
    }

    /// Returns the property sets of all replication links and offers. See `replication::record`.
    #[doc(hidden)]
    pub fn links(&self) -> &[PropertySet] {
        &self.links
    }

    /// Returns the settings of the named link.
    #[doc(hidden)]
    pub fn link_terms(&self, link: &str) -> Option<&PropertySet> {
        self.link_terms.iter().find(|set| set.name.split_once('/').is_some_and(|(_, name)| name == link))
    }

    /// Returns the address at which remote clusters reach a member.
    #[doc(hidden)]
    pub fn link_addr(&self, member: &Member) -> SocketAddr {
        let host = self.link_hosts.get(&member.occupant.node.to_string()).copied();
        SocketAddr::new(host.unwrap_or(member.bulk_addr.ip()), member.bulk_addr.port())
    }

    /// Returns the forcibly removed nodes. They may only hand off their data.
    #[doc(hidden)]
    pub fn formers(&self) -> &BTreeSet<NodeId> {
        &self.formers
    }

    #[doc(hidden)]
    pub fn removed_members(&self) -> &[RemovedMember] {
        &self.removed_members
    }

    /// Returns a removed member that may have had the only replica of items with replication factor `n` at a position.
    #[doc(hidden)]
    pub fn lost_sole_owner(&self, n: usize, position: Position) -> Option<&RemovedMember> {
        self.removed_members.iter().find(|removed| n == 1 && removed.had_sole_replicas_at(position))
    }

    #[doc(hidden)]
    pub fn copy_mark(&self) -> Option<CopyMark> {
        self.copy_mark
    }

    /// See [`DecidedState::replicas_in_use`].
    #[doc(hidden)]
    pub fn replicas_in_use(&self) -> u8 {
        self.replicas_in_use
    }

    /// Returns the new owner of each slot whose committed move has not begun.
    #[doc(hidden)]
    pub fn target(&self) -> &BTreeMap<(u16, u8), NodeId> {
        &self.target
    }

    /// Whether this node's slots differ in a newer topology.
    #[doc(hidden)]
    pub fn has_other_slots(&self, newer: &Self) -> bool {
        self.my_slots != newer.my_slots
    }

    /// Whether this node serves reads for other slots in a newer topology.
    #[doc(hidden)]
    pub fn reads_other_slots(&self, newer: &Self) -> bool {
        let read_slots = |slots: &PartitionSlots| slots.read_slots(self.me, REPLICAS_MAX);
        !self.placement.partitions.iter().map(read_slots).eq(newer
            .placement
            .partitions
            .iter()
            .map(read_slots))
    }

    /// Describes the slots whose handoff is pending or in progress.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn moving(&self) -> Vec<String> {
        let moving = self.placement.iter().flat_map(|(partition, slots)| {
            let entries = (0u8..).zip(&slots.slots).map(move |(slot, entry)| (partition, slot, entry));
            entries.filter_map(|(partition, slot, entry)| {
                let target = self.target.get(&(partition.index(), slot));
                (target.is_some() || !entry.is_stable()).then(|| {
                    let of = (partition.index(), slot);
                    format!(
                        "{of:?}, {:?}, from {:?} to {:?}, for {target:?}",
                        entry.phase, entry.owner, entry.next
                    )
                })
            })
        });
        moving.collect()
    }

    /// Whether this node is receiving a partition of which it has no other slot. A key that is absent here may then
    /// exist elsewhere.
    #[doc(hidden)]
    pub fn is_arriving(&self, partition: Partition) -> bool {
        self.arriving[self.index_of(partition)]
    }

    /// Returns the index of the partition of this ring that contains the first position of `partition`.
    fn index_of(&self, partition: Partition) -> usize {
        usize::from(self.partition(partition.first()).index())
    }

    /// Returns the number of slots for which an occupant receives writes.
    #[doc(hidden)]
    pub fn slots_owned_by(&self, occupant: Occupant) -> usize {
        self.slots_owned.get(&occupant).copied().unwrap_or(0)
    }

    /// This node and its store.
    #[must_use]
    pub fn me(&self) -> Occupant {
        self.me
    }

    /// Returns a member's name for a message, or the id of any other node.
    #[doc(hidden)]
    pub fn name_of(&self, node: NodeId) -> String {
        self.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    /// Lists the names of members for a message.
    #[doc(hidden)]
    pub fn names_of(&self, nodes: &[NodeId]) -> String {
        let mut names: Vec<String> = nodes.iter().map(|node| self.name_of(*node)).collect();
        names.sort_unstable();
        names.join(", ")
    }

    /// Returns the owner of each slot.
    #[must_use]
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns the number of slots per partition, which is the largest possible `n_val`.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        u8::try_from(self.placement.replicas()).expect("a placement has at most 16 slots")
    }

    /// The partition of a position.
    #[must_use]
    pub fn partition(&self, position: Position) -> Partition {
        Partition::of(position, self.placement.bits)
    }

    /// Returns the slots of a partition.
    ///
    /// Here and in the methods below, a partition of a smaller ring stands for its first child, and a partition of a
    /// larger ring for its parent. A split raises every `ver` above all earlier ones, so comparing versions detects it.
    #[must_use]
    pub fn slots(&self, partition: Partition) -> &PartitionSlots {
        &self.placement.partitions[self.index_of(partition)]
    }

    /// Returns a partition's preference list: its owners, followed by all fallbacks in order.
    #[must_use]
    pub fn preference_list(&self, partition: Partition) -> &PreferenceList {
        &self.lists[self.index_of(partition)]
    }

    /// Returns the partition version: how many times its slots have changed.
    #[must_use]
    pub fn ver(&self, partition: Partition) -> Ver {
        self.slots(partition).ver
    }

    /// Whether this node receives writes for any of a partition's first `n` slots.
    #[must_use]
    pub fn is_mine(&self, partition: Partition, n: u8) -> bool {
        self.my_slots(partition) & !u16::MAX.unbounded_shl(n.into()) != 0
    }

    /// Returns the bitmask of a partition's slots for which this node receives writes.
    #[must_use]
    pub fn my_slots(&self, partition: Partition) -> u16 {
        self.my_slots[self.index_of(partition)]
    }
}
