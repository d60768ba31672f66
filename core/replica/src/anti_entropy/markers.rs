//! Collects the markers of removed keys from the replicas of a vnode.
//!
//! The first owner of a partition looks at its markers three times, and keeps those that all owners hold unchanged. The
//! second look follows after the grace period of tombstones, and the third once nothing from before the second can be
//! in flight. At both, every member confirms that it has no hint for the partition, which could bring back a removed
//! key.
//!
//! A vnode that removes a marker renews its actor. Suppose that A removes a balance with five deposits and five
//! withdrawals, and then counts one deposit under the same actor. The marker that B still has would cover that deposit.
//! `xtask/models/src/vnode_markers.rs` checks these rules.

use crate::{
    dispatch::Shared,
    limits::DEADLINE_MAX,
    reply::FailureCode,
    request::{
        first_replica::{SlotOwner, owners_of},
        stateful::pull::{NodeFailure, PullPurpose, ReplicaSet},
    },
    ring::Partition,
    topology::Topology,
    vnode::stateful::message::{ScanPage, StateEntry, SyncRequest},
    worker_names,
};
use rondel_proto::id::Ver;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

const PASSES_PER_GRACE_PERIOD: u32 = 8;
const PASS_EVERY_MIN: Duration = Duration::from_secs(1);
const PASS_EVERY_MAX: Duration = Duration::from_secs(600);
/// A hint or a repair that was in flight during one look has arrived or expired after this time.
const IN_FLIGHT_MAX: Duration = DEADLINE_MAX.saturating_mul(2);
/// The pause after each page, which leaves most of the lane's time to commands.
const PAGE_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Look {
    /// Finds the markers, which then wait for the grace period.
    Find,
    /// Also makes sure that no member has an older value.
    Confirm,
    /// Does so again, and removes the markers.
    Collect,
}

/// The markers of one partition that the last look has approved.
struct Candidates {
    ver: Ver,
    next: Look,
    due: Instant,
    /// In ascending order.
    digests: Vec<u64>,
}

/// Collects the markers of one service for the lifetime of the node.
pub async fn run(shared: Arc<Shared>, service: usize) {
    let every = (shared.gc.grace_period / PASSES_PER_GRACE_PERIOD).clamp(PASS_EVERY_MIN, PASS_EVERY_MAX);
    let mut candidates = BTreeMap::new();
    loop {
        shared.env.sleep(every).await;
        let Some(topology) = shared.topology() else { return };
        let pass = pass(&shared, &topology, service, &mut candidates);
        _ = shared.env.worker(worker_names::VNODE_MARKERS).run_pass(pass).await;
    }
}

async fn pass(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    all: &mut BTreeMap<Partition, Candidates>,
) -> Result<(), String> {
    let of = &shared.master.services[service];
    let Some(kind) = of.stateful.as_ref().filter(|_| topology.lists_stateful(of.name)) else { return Ok(()) };
    // A previous owner may still deliver an older value, so a new version begins the grace period again.
    let bits = topology.placement().bits;
    all.retain(|partition, it| partition.bits() == bits && topology.ver(*partition) == it.ver);

    let mut outcome = Ok(());
    for (partition, slots) in topology.placement().iter().filter(|(_, slots)| slots.is_stable()) {
        let position = partition.first();
        let owners = Vec::from_iter(owners_of(topology, position, kind.n));
        if owners.first().is_none_or(|first| first.node != shared.me) {
            continue;
        }

        let now = shared.env.now();
        let fresh = Candidates { ver: slots.ver, next: Look::Find, due: now, digests: Vec::new() };
        let candidates = all.entry(partition).or_insert(fresh);
        let replicas = ReplicaSet { shared, topology, service, position, purpose: PullPurpose::AntiEntropy };
        if now >= candidates.due
            && let Err((node, failure)) = candidates.advance(replicas, &owners).await
            && matches!(failure.code, FailureCode::NotServing | FailureCode::StoreFailed)
        {
            let name = topology.name_of(node);
            outcome = Err(format!("cannot collect the markers of `{}` on {name}: {failure}", of.name));
        }
    }
    outcome
}

impl Candidates {
    async fn advance(&mut self, replicas: ReplicaSet<'_>, owners: &[SlotOwner]) -> Result<(), NodeFailure> {
        let look = self.next;
        // A hint that holds up the last look may be in flight at its repetition.
        if look == Look::Collect {
            self.next = Look::Confirm;
        }
        if look != Look::Find && has_strays(replicas).await? {
            return Ok(());
        }

        self.digests = self.look(look, replicas, owners).await?;
        let shared = replicas.shared;
        let (next, pause) = match look {
            Look::Find if self.digests.is_empty() => (Look::Find, shared.gc.grace_period),
            Look::Find => (Look::Confirm, shared.gc.grace_period),
            Look::Confirm if !self.digests.is_empty() => (Look::Collect, IN_FLIGHT_MAX),
            Look::Confirm | Look::Collect => (Look::Find, Duration::ZERO),
        };
        self.next = next;
        self.due = shared.env.now() + pause;
        Ok(())
    }

    /// Returns the digests of the markers that all owners hold, in ascending order.
    async fn look(
        &self,
        look: Look,
        replicas: ReplicaSet<'_>,
        owners: &[SlotOwner],
    ) -> Result<Vec<u64>, NodeFailure> {
        let shared = replicas.shared;
        let mut approved = Vec::new();
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let page: ScanPage = replicas.ask_upgraded(owners[0], SyncRequest::Markers { from }).await?;
            let mut markers = page.entries;
            markers.retain(|it| look == Look::Find || self.digests.binary_search(&it.digest()).is_ok());

            for owner in &owners[1..] {
                markers = held_by(replicas, *owner, markers, false).await?;
            }
            if look == Look::Collect {
                for owner in owners {
                    markers = held_by(replicas, *owner, markers, true).await?;
                }
                shared.metrics.settled_items.increment(markers.len() as u64);
            } else {
                approved.extend(markers.iter().map(StateEntry::digest));
            }

            next = page.next;
            shared.env.sleep(PAGE_PAUSE).await;
        }
        approved.sort_unstable();
        Ok(approved)
    }
}

/// Returns the markers that an owner holds unchanged. With `removes`, the owner removes those.
async fn held_by(
    replicas: ReplicaSet<'_>,
    owner: SlotOwner,
    markers: Vec<StateEntry>,
    removes: bool,
) -> Result<Vec<StateEntry>, NodeFailure> {
    if markers.is_empty() {
        return Ok(markers);
    }
    let held: ScanPage = replicas.ask_upgraded(owner, SyncRequest::Holds { markers, removes }).await?;
    Ok(held.entries)
}

/// Whether a node may have values of the partition outside its replicas. One that is down or was removed can't deny that.
async fn has_strays(replicas: ReplicaSet<'_>) -> Result<bool, NodeFailure> {
    let ReplicaSet { shared, topology, service, .. } = replicas;
    let reach = shared.reach(shared.master.services[service].code);
    if !topology.formers().is_empty() || !topology.members.keys().all(|node| reach.up(*node)) {
        return Ok(true);
    }

    for node in topology.members.keys() {
        if replicas.ask_upgraded(SlotOwner { slot: 0, node: *node }, SyncRequest::Strays).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
