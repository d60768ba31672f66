//! The claim algorithm: computes the target placement of a membership change.
//!
//! Its goals, in order of priority:
//!
//! 1. No partition uses a node or a zone twice while others are available.
//! 2. Every member has its share by capacity, to within one slot, of slot 0, of slots 0–1, and so on. Buckets of every
//!    `n_val` are thus balanced.
//! 3. Few slots move. A remaining occupant keeps its slot number: a claim replaces occupants and does not permute them. If
//!    the occupants of slots 0 and 2 swapped, reads of keys with one replica would go to a node that lacks them.
//!
//! Slots are filled one number at a time: [`shares`] computes how many of slots 0 … `j` each member should have, and
//! [`layer`] assigns slot `j` of all partitions at the least cost. Because of the first goal, a zone with little
//! capacity may still get a replica of everything. The result is deterministic.

mod layer;
mod shares;

use super::{Bits, Occupant, PartitionSlots, Placement, REPLICAS_MAX, SlotEntry};
use layer::{Cost, Layer, Window};
use rondel_proto::id::{NodeId, StoreId, Ver};

/// A member to which slots can be assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimant {
    /// The member's node id.
    pub node: NodeId,
    /// The id of the member's store.
    pub store: StoreId,
    /// The member's weight relative to the others. With 0 it gets no slots.
    pub capacity: u32,
    /// The member's failure domain.
    pub zone: String,
}

/// Why no placement can be computed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// No member has a capacity above 0.
    #[error("no member with a capacity above 0, so partitions can have no owner")]
    NoMembers,
    /// The number of replicas is out of range.
    #[error("{0} replicas asked for; 1 to {REPLICAS_MAX} are possible")]
    Replicas(usize),
    /// A member is listed twice.
    #[error("member {0} is listed twice")]
    Twice(NodeId),
    /// The previous placement has a different number of partitions.
    #[error("the ring has {previous} partitions and {wanted} are asked for: split it first")]
    OtherRing {
        /// The ring's current number of partitions.
        previous: usize,
        /// The requested number of partitions.
        wanted: usize,
    },
}

/// Computes the target placement for these members. Every slot is stable, and partitions keep their previous `ver`.
///
/// With fewer members than `replicas`, members own several slots of a partition. [`Placement::moves_to`] lists the
/// slots that must move from `previous`. The running time is proportional to partitions × members × the slots moved for
/// balance.
///
/// # Errors
/// [`ClaimError`] if the arguments admit no placement.
pub fn claim(
    members: &[Claimant],
    bits: Bits,
    replicas: usize,
    previous: Option<&Placement>,
) -> Result<Placement, ClaimError> {
    let members = able(members)?;
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return Err(ClaimError::Replicas(replicas));
    }
    if let Some(previous) = previous.filter(|previous| previous.partitions.len() != bits.count()) {
        return Err(ClaimError::OtherRing { previous: previous.partitions.len(), wanted: bits.count() });
    }
    let mut table = Table::new(&members, bits, replicas, previous);
    for slot in 0..replicas {
        table.fill(slot);
    }
    Ok(table.into_placement(&members, bits, previous))
}

/// Returns the members with a capacity above 0, sorted by id.
fn able(members: &[Claimant]) -> Result<Vec<&Claimant>, ClaimError> {
    let mut all: Vec<&Claimant> = members.iter().collect();
    all.sort_unstable_by_key(|member| member.node);
    if let Some(pair) = all.windows(2).find(|pair| pair[0].node == pair[1].node) {
        return Err(ClaimError::Twice(pair[0].node));
    }
    all.retain(|member| member.capacity > 0);
    if all.is_empty() { Err(ClaimError::NoMembers) } else { Ok(all) }
}

/// A claim in progress. Members and zones are referred to by index.
struct Table {
    capacities: Vec<u32>,
    zone_of: Vec<usize>,
    zones: usize,
    /// For each partition, the previous occupants; `None` for one that is no longer a claimant.
    before: Vec<Vec<Option<usize>>>,
    /// For each partition, the occupants assigned so far.
    after: Vec<Vec<usize>>,
    /// How many slots each member has been given.
    given: Vec<u64>,
}

impl Table {
    fn new(members: &[&Claimant], bits: Bits, replicas: usize, previous: Option<&Placement>) -> Self {
        let mut names: Vec<&str> = members.iter().map(|member| member.zone.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        let zone_of = members.iter().map(|member| names.partition_point(|name| *name < member.zone.as_str()));
        let number = |node: NodeId| members.binary_search_by_key(&node, |member| member.node).ok();
        let row = |slots: &PartitionSlots| {
            slots.slots.iter().take(replicas).map(|slot| number(slot.destined().node)).collect()
        };
        let before = previous.map(|previous| previous.partitions.iter().map(row).collect());
        Self {
            capacities: members.iter().map(|member| member.capacity).collect(),
            zone_of: zone_of.collect(),
            zones: names.len(),
            before: before.unwrap_or_else(|| vec![Vec::new(); bits.count()]),
            after: vec![Vec::with_capacity(replicas); bits.count()],
            given: vec![0; members.len()],
        }
    }

    /// Assigns one slot of every partition. All lower slots must be assigned already.
    fn fill(&mut self, slot: usize) {
        let limits = shares::Limits::of(slot + 1, &self.zone_of, self.zones);
        let partitions = self.after.len();
        let shares = shares::shares(&self.capacities, &self.zone_of, &limits, slot + 1, partitions);
        let windows: Vec<Window> =
            shares.iter().zip(&self.given).map(|(share, &given)| share.window_above(given)).collect();
        let costs = |partition: usize, member: usize| self.cost(slot, &limits, partition, member);
        let mut layer = Layer::new(slot, partitions, windows, costs);
        layer.balance();
        let assignment = layer.into_assignment();
        for (row, member) in self.after.iter_mut().zip(assignment) {
            row.push(member);
            self.given[member] += 1;
        }
    }

    /// What it costs to give `member` this slot of this partition, given the lower slots.
    fn cost(&self, slot: usize, limits: &shares::Limits, partition: usize, member: usize) -> Cost {
        let after = &self.after[partition];
        let zone = self.zone_of[member];
        let cost = self.cost_of_change(slot, limits, partition, member);
        if after.iter().filter(|&&other| other == member).count() >= limits.per_node {
            cost.sharing_node()
        } else if after.iter().filter(|&&other| self.zone_of[other] == zone).count() >= limits.per_zone {
            cost.sharing_zone()
        } else {
            cost
        }
    }

    fn cost_of_change(&self, slot: usize, limits: &shares::Limits, partition: usize, member: usize) -> Cost {
        let before = &self.before[partition];
        let holder = before.get(slot).copied().flatten();
        if holder == Some(member) {
            return Cost::KEEPS;
        }
        let times = |who: usize| before.iter().filter(|&&other| other == Some(who)).count();
        // Occupants of later slots can stay only if the lower slots leave room for them and their zones.
        let later = before.iter().skip(slot + 1).flatten();
        let neighbours = later.filter(|&&other| self.zone_of[other] == self.zone_of[member]).count();
        let disturbs = times(member) > 0 || neighbours >= limits.per_zone;
        // If a member has several slots of the partition, one of those should move.
        let doubled = |other: &usize| times(*other) > 1;
        let wrong_one =
            holder.is_some_and(|holder| !doubled(&holder)) && before.iter().skip(slot).flatten().any(doubled);
        Cost::moves(disturbs, wrong_one)
    }

    fn into_placement(self, members: &[&Claimant], bits: Bits, previous: Option<&Placement>) -> Placement {
        let occupant = |number: usize| Occupant { node: members[number].node, store: members[number].store };
        let slots = |row: &Vec<usize>| row.iter().map(|&it| SlotEntry::stable(occupant(it))).collect();
        let ver = |at: usize| previous.map_or(Ver(0), |previous| previous.partitions[at].ver);
        let rows = self.after.iter().enumerate();
        let partitions = rows.map(|(at, row)| PartitionSlots { ver: ver(at), slots: slots(row) });
        Placement { bits, partitions: partitions.collect() }
    }
}

#[cfg(test)]
mod tests;
