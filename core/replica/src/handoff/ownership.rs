//! Ownership handoff: moves slots from their old owners to their new ones (docs/internals/membership.md).
//!
//! There is no coordinator. Each node watches the cluster state, and proposes the next step of every slot for which it
//! has the evidence. The new owner opens the move, fetches the rows that it lacks, and reports completion. The old
//! owner then confirms that it has released the slot. Evidence holds for one `ver` of the partition: after any change
//! there, the new owner compares again, which is cheap.
//!
//! Both sides drain their lanes before they compare rows, so no older write can appear afterwards. A move in Dual is
//! aborted when either side has been down for a while, and is retried later.
//!
//! A slot whose store is gone is filled from every node that may have a write, including those that are being filled
//! themselves. Suppose that A and G acknowledge a write while G is being filled, and A's disk is lost. If E were filled
//! from C alone, a read of E and C would miss the write.

use super::{
    registers, stateful,
    transfer::{Transfer, TransferKind},
};
use crate::{
    anti_entropy::compare::{Part, Source},
    consensus::{Step, StepKind},
    dispatch::Shared,
    membership::planning::MoveOrder,
    reindex,
    reply::{Failure, FailureCode},
    request::missed,
    ring::{Occupant, Partition, Phase, SlotEntry},
    store::Gap,
    topology::Topology,
    vnode::stateful::SlotId,
    worker_names,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rondel_proto::id::{NodeId, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// Polling interval while nothing happens.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A move is aborted once its other node has been down this long.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// A step that has not taken effect after this long is proposed again.
const PROPOSE_AGAIN: Duration = Duration::from_secs(2);
/// Maximum incoming slots. They already receive writes while they wait to be fetched.
const ARRIVING_MAX: usize = 32;
/// Slots fetched concurrently.
const FETCHED_AT_ONCE: usize = 4;
/// Timeout for making all admitted writes durable.
const PASS_DEADLINE: Duration = Duration::from_secs(10);

/// A partition index and a slot number.
type At = (u16, u8);

/// Drives ownership handoff for the lifetime of the node.
pub async fn run(shared: Arc<Shared>) {
    // The transfers of an earlier run have ended with it.
    shared.handoff.incoming_slots.clear();

    let mut topologies = shared.topologies();
    let mut moving = Moving {
        shared: shared.clone(),
        fetching: FuturesUnordered::new(),
        under_way: BTreeMap::new(),
        whole: BTreeMap::new(),
        began_empty: BTreeSet::new(),
        rest_until: BTreeMap::new(),
        proposed: BTreeMap::new(),
        away_since: BTreeMap::new(),
    };
    loop {
        let topology = topologies.borrow_and_update().clone();
        if let Some(topology) = topology {
            moving.look(&topology);
        }
        tokio::select! { biased;
            Some(fetched) = moving.fetching.next(), if !moving.fetching.is_empty() => moving.take(fetched),
            changed = topologies.changed() => if changed.is_err() { return },
            () = shared.env.sleep_to_tick(LOOK_EVERY) => {}
        }
    }
}

struct Moving {
    shared: Arc<Shared>,
    fetching: FuturesUnordered<crate::env::BoxFuture<Fetched>>,
    under_way: BTreeMap<At, Ver>,
    /// Slots that are completely fetched, each as of a `ver`.
    whole: BTreeMap<At, Ver>,
    /// Moving partitions that had no rows here before their first fetch. Their index entries need no verification.
    began_empty: BTreeSet<Partition>,
    /// When a failed fetch may be retried.
    rest_until: BTreeMap<At, Instant>,
    proposed: BTreeMap<(At, Ver, StepKind), Instant>,
    away_since: BTreeMap<NodeId, Instant>,
}

struct Fetched {
    at: At,
    ver: Ver,
    partition: Partition,
    began_empty: bool,
    outcome: Result<(), Failure>,
}

impl Moving {
    fn take(&mut self, Fetched { at, ver, partition, began_empty, outcome }: Fetched) {
        self.under_way.remove(&at);
        self.shared.handoff.incoming_slots.end(at);
        if began_empty {
            self.began_empty.insert(partition);
        }

        let outcome = outcome.map_err(|failure| format!("slot {} of partition {}: {failure}", at.1, at.0));
        self.shared.env.worker(worker_names::OWNERSHIP_HANDOFF).report(&outcome);
        match outcome {
            Ok(()) => {
                self.whole.insert(at, ver);
                if !began_empty {
                    reindex::doubt(&self.shared, partition.first(), partition.last());
                }
            }
            Err(_) => {
                self.rest_until.insert(at, self.shared.env.now() + LOOK_EVERY);
            }
        }
    }

    fn look(&mut self, topology: &Arc<Topology>) {
        let now = self.shared.env.now();
        self.note_who_is_away(topology, now);
        let vers: Vec<Ver> = topology.placement().partitions.iter().map(|slots| slots.ver).collect();
        let is_now = |at: &At, ver: &Ver| vers.get(usize::from(at.0)) == Some(ver);
        // A comparison holds only for its `ver`. Under a later one, writes may have bypassed this node.
        self.whole.retain(|at, ver| is_now(at, ver));
        self.proposed.retain(|(at, ver, _), _| is_now(at, ver));
        self.began_empty.retain(|partition| {
            topology.placement().slots(*partition).is_some_and(|slots| !slots.is_stable())
        });
        let me = topology.me();
        let arriving = |entry: &SlotEntry| entry.next == Some(me) && entry.phase != Phase::Switch;
        let slots = topology.placement().partitions.iter().flat_map(|partition| &partition.slots);
        let mut room = ARRIVING_MAX.saturating_sub(slots.filter(|entry| arriving(entry)).count());
        let (mut steps, mut wanted) = (Vec::new(), Vec::new());
        for (partition, slots) in topology.placement().iter() {
            let mut next_step = None;
            for (slot, entry) in (0u8..).zip(&slots.slots) {
                let at = (partition.index(), slot);
                let step = self.step(topology, at, slots.ver, entry);
                let order = || MoveOrder::new(slots, |slot| topology.target().get(&(at.0, slot)).copied());
                if step == Some(StepKind::Open) {
                    // Fills that wait for moves may take up all the room, so those moves need none.
                    if room == 0 && slots.is_stable() || !order().may_open(slot.into()) {
                        continue;
                    }
                    room = room.saturating_sub(usize::from(next_step.is_none()));
                } else if step == Some(StepKind::Settle) && !order().may_take(slot.into()) {
                    continue;
                }
                next_step = next_step.or(step.map(|kind| (slot, kind)));
                if arriving(entry) && step.is_none() {
                    wanted.push((entry.phase != Phase::Fill, at, slots.ver));
                }
            }
            if let Some((slot, kind)) = next_step {
                steps.push(Step { partition: partition.index(), slot, ver: slots.ver, kind });
            }
        }
        self.propose(steps, now);
        // Slots that have lost their replica come first.
        wanted.sort_unstable();
        for (_, at, ver) in wanted {
            self.fetch(topology, at, ver, now);
        }
    }

    fn note_who_is_away(&mut self, topology: &Topology, now: Instant) {
        let peers = self.shared.peers();
        let away = |node: &NodeId| *node != self.shared.me && !peers.get(node).is_some_and(|peer| peer.up);
        let away: BTreeSet<NodeId> = topology.members.keys().copied().filter(away).collect();
        self.away_since.retain(|node, _| away.contains(node));
        for node in away {
            self.away_since.entry(node).or_insert(now);
        }
    }

    fn is_gone(&self, of: Occupant) -> bool {
        let now = self.shared.env.now();
        self.away_since
            .get(&of.node)
            .is_some_and(|since| now.saturating_duration_since(*since) >= GIVE_UP_AFTER)
    }

    /// Returns the next step of a slot, if this node has the evidence for it.
    fn step(&self, topology: &Topology, at: At, ver: Ver, entry: &SlotEntry) -> Option<StepKind> {
        let me = topology.me();
        let target = topology.target().get(&at).copied();
        let mine = entry.next == Some(me);
        match entry.phase {
            Phase::Stable => {
                let owner_is_here = !self.away_since.contains_key(&entry.owner.node);
                let is_due = target == Some(me.node) && entry.owner != me && owner_is_here;
                (is_due && self.has_all_services(topology)).then_some(StepKind::Open)
            }
            Phase::Dual | Phase::Back if mine => {
                if self.is_gone(entry.owner) || target.is_some_and(|node| node != me.node) {
                    return Some(StepKind::Abort);
                }
                // Reads follow the switch, so they would miss any row that has not arrived.
                self.is_whole(topology, at, ver).then_some(StepKind::Switch)
            }
            Phase::Dual | Phase::Back => {
                let id = SlotId { partition: Partition::at(at.0, topology.placement().bits)?, slot: at.1 };
                let is_gone = entry.next.is_some_and(|next| self.is_gone(next));
                let gives_up =
                    entry.owner == me && (is_gone || stateful::should_abort(&self.shared, topology, id));
                gives_up.then_some(StepKind::Abort)
            }
            // Knowing of the switch suffices: from now on this node serves no reads for the slot.
            Phase::Switch => (entry.owner == me).then_some(StepKind::Settle),
            // A settled slot reports a missing row as absent, so the rebuild must be complete.
            Phase::Fill => (mine && self.is_whole(topology, at, ver)).then_some(StepKind::Settle),
        }
    }

    fn has_all_services(&self, topology: &Topology) -> bool {
        let lacking = stateful::lacking_service(&self.shared, topology);
        lacking
            .inspect(|why| self.shared.env.worker(worker_names::OWNERSHIP_HANDOFF).report_error(why))
            .is_none()
    }

    /// Whether this node has fetched the whole slot, and has lost none of it since.
    fn is_whole(&self, topology: &Topology, at: At, ver: Ver) -> bool {
        let Some(partition) = Partition::at(at.0, topology.placement().bits) else { return false };
        let overlaps = |gap: &Gap| gap.first <= partition.last() && partition.first() <= gap.last;
        let is_whole = self.whole.get(&at) == Some(&ver);
        // An intact owner keeps its slot until this node can vote for it.
        let is_move = topology.slots(partition).slots[usize::from(at.1)].phase != Phase::Fill;
        let lacks_registers =
            is_move && topology.registers().is_some() && self.shared.master.acceptors().is_lost(partition);
        is_whole && !lacks_registers && !self.shared.durable.gaps().iter().any(overlaps)
    }

    fn propose(&mut self, mut steps: Vec<Step>, now: Instant) {
        steps.retain(|step| {
            let key = ((step.partition, step.slot), step.ver, step.kind);
            let waits = self.proposed.get(&key).is_some_and(|at| now < *at + PROPOSE_AGAIN);
            if !waits {
                self.proposed.insert(key, now);
            }
            !waits
        });
        if !steps.is_empty() {
            self.shared.propose_steps(steps);
        }
    }

    fn fetch(&mut self, topology: &Arc<Topology>, at: At, ver: Ver, now: Instant) {
        let rests = self.rest_until.get(&at).is_some_and(|until| now < *until);
        if self.under_way.len() >= FETCHED_AT_ONCE || self.under_way.contains_key(&at) || rests {
            return;
        }
        let Some(partition) = Partition::at(at.0, topology.placement().bits) else { return };

        let began_empty = self.began_empty.contains(&partition);
        self.rest_until.remove(&at);
        self.under_way.insert(at, ver);
        let (shared, topology) = (self.shared.clone(), topology.clone());
        self.fetching.push(Box::pin(async move {
            let began_empty =
                began_empty || reindex::is_empty(&shared, partition.first(), partition.last()).await;
            let worker = shared.env.worker(worker_names::OWNERSHIP_HANDOFF);
            let outcome = worker.watch(fetch_slot(&shared, &topology, at)).await;
            Fetched { at, ver, partition, began_empty, outcome }
        }));
    }
}

/// Fetches all rows of a slot and makes them durable.
pub async fn fetch_slot(shared: &Arc<Shared>, topology: &Arc<Topology>, at: At) -> Result<(), Failure> {
    let partition = Partition::at(at.0, topology.placement().bits);
    let partition = partition.ok_or_else(|| Failure::new(FailureCode::BadRequest))?;
    let entry = topology.slots(partition).slots[usize::from(at.1)];
    let filling = entry.phase == Phase::Fill;
    shared.handoff.incoming_slots.begin(at, (!filling).then_some(entry.owner.node), shared.env.now());
    let sources = sources(shared, topology, partition, at.1).await?;
    let deadline = || shared.env.now() + PASS_DEADLINE;
    // Requests admitted under an older `ver` must be applied or refused before the comparison begins.
    shared.master.pass(partition, deadline()).await?;
    let services = shared.master.mergeable(topology);
    for (number, of) in sources.iter().enumerate() {
        for (place, service) in services.iter().copied().enumerate() {
            let walk = Transfer {
                shared,
                topology,
                from: *of,
                part: Part { service, partition, slot: at.1 },
                first: partition.first(),
                last: partition.last(),
                own_slots: topology.my_slots(partition),
                why: TransferKind::Move {
                    walk: number * services.len() + place,
                    of: sources.len() * services.len(),
                },
            };
            walk.run().await?;
        }
    }
    registers::fetch_slot(shared, topology, partition, at.1).await?;

    // The old owner deletes its rows after the switch, so a power failure here must not lose them.
    shared.master.pass(partition, deadline()).await?;

    // This comes last, because commands wait from its end until the switch.
    stateful::fetch_slot(shared, topology, partition, at.1).await
}

/// Returns the nodes from which a slot must be fetched, all of which are needed. Normally that is its old owner. If
/// that owner's store is gone or may be stale, it is every node with hints for the partition, followed by the nodes
/// that serve or are filling the other slots.
async fn sources(
    shared: &Arc<Shared>,
    topology: &Topology,
    partition: Partition,
    slot: u8,
) -> Result<Vec<Source>, Failure> {
    let (slots, me) = (topology.slots(partition), topology.me());
    let as_owner = |of: Occupant| Source { node: of.node, slots: slots.written_slots(of, slots.slots.len()) };
    let entry = &slots.slots[usize::from(slot)];
    let kept = missed::ask_about(shared, topology, &[partition]).await?;
    let is_whole = |owner: NodeId| !kept.lacks(owner, partition) && !kept.is_uncompared(owner, partition);
    if entry.phase != Phase::Fill && is_whole(entry.owner.node) {
        return Ok(vec![as_owner(entry.owner)]);
    }
    let others = slots.slots.iter().filter_map(|other| other.read_node().or(other.next));
    let mut others: Vec<Occupant> = others.filter(|of| of.node != me.node).collect();
    others.sort_unstable();
    others.dedup();
    let owners: Vec<Source> = others.into_iter().map(as_owner).collect();
    let is_owner = |node: &NodeId| *node == me.node || owners.iter().any(|owner| owner.node == *node);
    let keepers = kept.keepers(partition).filter(|node| !is_owner(node));
    Ok(keepers.map(|node| Source { node, slots: 0 }).chain(owners.iter().copied()).collect())
}
