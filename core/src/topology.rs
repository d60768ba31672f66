//! The decided topology as requests need it: looked up per request, replaced whole when an entry is decided.

use crate::ring::{Occupant, Partition, PartitionSlots, Placement, PreferenceList, REPLICAS_MAX, RingMember};
use crate::sequence::{DecidedState, PropertySet};
use rondel_proto::id::{Epoch, Lineage, NodeId, Position, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

/// The service whose property sets are the links to other clusters.
pub(crate) const LINKS: &str = "rondel-links";
/// The service whose property sets say what travels over a link of their name, if that is not everything both ways.
pub(crate) const LINK_TERMS: &str = "rondel-link-terms";
/// The one whose property sets say under which IP address other clusters reach a node, by its id; for those that have
/// another one for them.
pub(crate) const LINK_HOSTS: &str = "rondel-link-hosts";
/// The service and name of the property set with the garbage collection horizon.
pub(crate) const GC_HORIZON: (&str, &str) = ("rondel-gc", "horizon");

/// A member as others see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node and its store.
    pub occupant: Occupant,
    /// Its name, for people.
    pub name: String,
    /// Where it listens for requests.
    pub addr: SocketAddr,
    /// Where it listens for bulk transfers.
    pub bulk_addr: SocketAddr,
    /// BLAKE3 of its certificate.
    pub fingerprint: [u8; 32],
    /// Its zone; nodes of one zone fail together.
    pub zone: String,
    /// Whether it may hold data: neither joining nor leaving nor marked down.
    pub valid: bool,
}

/// One decided state, from one node's point of view.
#[derive(Debug, Clone)]
pub struct Topology {
    /// The line of decided states.
    pub lineage: Lineage,
    /// How many entries have been decided.
    pub epoch: Epoch,
    /// The hash of the decided state.
    pub root: [u8; 32],
    /// The cluster's name.
    pub cluster: String,
    /// The members, this node included.
    pub members: BTreeMap<NodeId, Member>,
    /// Who has which slot.
    placement: Placement,
    me: Occupant,
    my_slots: Vec<u16>,
    /// Whether this node still lacks what it is to have of a partition.
    arriving: Vec<bool>,
    lists: Vec<PreferenceList>,
    /// The slots that are to be somebody else's, with who that is.
    target: BTreeMap<(u16, u8), NodeId>,
    /// Who was taken out by force, and may still hand over what it has.
    formers: BTreeSet<NodeId>,
    /// The links to other clusters, as they were decided.
    links: Vec<PropertySet>,
    link_terms: Vec<PropertySet>,
    link_hosts: BTreeMap<String, IpAddr>,
    /// The shape of the items of each service that has changed it while it served.
    layouts: BTreeMap<String, u64>,
    gc_horizon_ms: Option<u64>,
}

impl Topology {
    /// A state as the node with this store sees it.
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
        let lists =
            placement.iter().map(|(at, slots)| PreferenceList::new(at, slots, &ring_members)).collect();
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
            target,
            formers,
            links: Vec::new(),
            link_terms: Vec::new(),
            link_hosts: BTreeMap::new(),
            layouts: BTreeMap::new(),
            gc_horizon_ms: None,
        }
    }

    /// With what the state still has to move, and who may still hand something over.
    pub(crate) fn with_target(mut self, state: &DecidedState) -> Self {
        let planned = state.target().into_iter();
        self.target = planned.map(|planned| ((planned.partition, planned.slot), planned.node)).collect();
        self.formers = state.formers().map(|former| former.node).collect();
        let sets_of = |service: &'static str| {
            let sets = state.catalog.iter().filter(|set| !set.is_removed());
            sets.filter(move |set| set.name.split_once('/').is_some_and(|(of, _)| of == service))
        };
        self.links = sets_of(LINKS).cloned().collect();
        self.link_terms = sets_of(LINK_TERMS).cloned().collect();
        let host = |set: &PropertySet| {
            let host = str::from_utf8(&set.properties).ok()?.parse().ok()?;
            Some((set.name.split_once('/')?.1.to_owned(), host))
        };
        self.link_hosts = sets_of(LINK_HOSTS).filter_map(host).collect();
        self.gc_horizon_ms = sets_of(GC_HORIZON.0).find_map(PropertySet::number);
        let layouts = state.catalog.iter().filter_map(PropertySet::layouts);
        self.layouts = layouts.filter_map(|(of, shapes)| Some((of.to_owned(), *shapes.last()?))).collect();
        self
    }

    /// The decided garbage collection horizon, in milliseconds since 1970.
    pub(crate) fn gc_horizon_ms(&self) -> Option<u64> {
        self.gc_horizon_ms
    }

    /// The shape of a service's items, if the cluster has decided for one.
    pub(crate) fn layout_of(&self, service: &str) -> Option<u64> {
        self.layouts.get(service).copied()
    }

    /// The property sets of all links to other clusters, and of offers. See `replication::record`.
    pub(crate) fn links(&self) -> &[PropertySet] {
        &self.links
    }

    /// What was decided of a link beside that, by its name.
    pub(crate) fn link_terms(&self, link: &str) -> Option<&PropertySet> {
        self.link_terms.iter().find(|set| set.name.split_once('/').is_some_and(|(_, name)| name == link))
    }

    /// Where nodes of other clusters reach a member.
    pub(crate) fn link_addr(&self, member: &Member) -> SocketAddr {
        let host = self.link_hosts.get(&member.occupant.node.to_string()).copied();
        SocketAddr::new(host.unwrap_or(member.bulk_addr.ip()), member.bulk_addr.port())
    }

    /// The members that were taken out by force. They may deliver what they have, and nothing else.
    pub(crate) fn formers(&self) -> &BTreeSet<NodeId> {
        &self.formers
    }

    /// Who is to take each slot over, of those whose moves have not begun.
    pub(crate) fn target(&self) -> &BTreeMap<(u16, u8), NodeId> {
        &self.target
    }

    /// Whether a newer topology takes slots from this node, or gives it others.
    pub(crate) fn has_other_slots(&self, newer: &Self) -> bool {
        self.my_slots != newer.my_slots
    }

    /// The slots that have not reached their owners yet, in words.
    #[cfg(feature = "testing")]
    pub(crate) fn moving(&self) -> Vec<String> {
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

    /// Whether this node takes slots of a partition over, has none of it otherwise, and does not have everything yet: what
    /// is absent here may be elsewhere.
    pub(crate) fn is_arriving(&self, partition: Partition) -> bool {
        self.arriving.get(usize::from(partition.index())).copied().unwrap_or(false)
    }

    /// This node and its store.
    #[must_use]
    pub fn me(&self) -> Occupant {
        self.me
    }

    /// Who has which slot.
    #[must_use]
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// How many slots each partition has: the largest n_val there is.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        u8::try_from(self.placement.replicas()).expect("a placement has at most 16 slots")
    }

    /// The partition of a position.
    #[must_use]
    pub fn partition(&self, position: Position) -> Partition {
        Partition::of(position, self.placement.bits)
    }

    /// The slots of a partition of this ring.
    ///
    /// # Panics
    /// If the partition is one of another ring.
    #[must_use]
    pub fn slots(&self, partition: Partition) -> &PartitionSlots {
        self.placement.slots(partition).expect("a partition of this ring")
    }

    /// A partition's slots with every fallback in order.
    ///
    /// # Panics
    /// If the partition is one of another ring.
    #[must_use]
    pub fn preference_list(&self, partition: Partition) -> &PreferenceList {
        &self.lists[usize::from(partition.index())]
    }

    /// How often the slots of a partition have changed.
    ///
    /// # Panics
    /// If the partition is one of another ring.
    #[must_use]
    pub fn ver(&self, partition: Partition) -> Ver {
        self.slots(partition).ver
    }

    /// Whether this node is written to for an item of a partition that so many slots hold. Its slots further on say
    /// nothing of it.
    #[must_use]
    pub fn is_mine(&self, partition: Partition, n: u8) -> bool {
        self.slots(partition).written_slots(self.me, usize::from(n)) != 0
    }

    /// The slots of a partition that this node is written to for, one bit each.
    #[must_use]
    pub fn my_slots(&self, partition: Partition) -> u16 {
        self.my_slots.get(usize::from(partition.index())).copied().unwrap_or(0)
    }
}
