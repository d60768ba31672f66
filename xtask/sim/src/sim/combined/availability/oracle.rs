//! Decides which requests must succeed.
//!
//! Running nodes are *adjacent* if both ports work in both directions, and *near* if they are adjacent or share a
//! neighbour. The oracle takes that from the simulator, never from a failure detector. It assumes sound disks and links
//! of default quality.
//!
//! A request is judged if the nodes of its entry node's connected component are ready and near each other, no datagram
//! can enter or leave the component, no link or process has changed for 12 s, and every partition has the owners that
//! the request needs. Slot moves do not count as changes, nor does a graceful stop in a faultless cluster.
//!
//! A judged request for one key must succeed within 1 s, and any other within 5 s. A conflict with another write counts
//! as a success. A seed fails if some kind of request was never judged.

use super::counts::{Circumstances, JudgedCounts};
use crate::sim::combined::{
    client::Checked,
    site::{DETECTION, Site},
    workloads::Failure,
};
use rondel_core::{node::SlotView, proto::id::NodeId};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const ONE_KEY_BOUND: Duration = Duration::from_secs(1);
const MANY_KEYS_BOUND: Duration = Duration::from_secs(5);
/// A majority of a partition's three owners.
pub(super) const MAJORITY: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestKind {
    SloppyRead,
    SloppyWrite,
    /// A read with PR.
    PrimaryRead,
    /// A write with PW.
    PrimaryWrite,
    Consistent,
    Transaction,
    S3,
    /// A request for one item of a DynamoDB table.
    Table,
    Entity,
    Listing,
    Query,
    Search,
}

/// A request, as far as it matters for its availability.
#[derive(Debug, Clone, Copy)]
pub(super) struct JudgedRequest {
    pub(super) kind: RequestKind,
    /// The node that the client asks.
    pub(super) entry: u32,
    /// How many owners of a partition the request needs.
    pub(super) owners: usize,
    /// Whether the owners in the entry node's component are known to have a value for the key.
    pub(super) has_live_value: bool,
}

pub(super) struct AvailabilityOracle<'a> {
    site: &'a Site,
    /// The count of starts of each node that is running and not paused, and whether the node is ready.
    processes: RefCell<BTreeMap<u32, (u64, bool)>>,
    processes_changed_at: Cell<Duration>,
    /// The recipients of each node's hints when it was last seen running.
    hints: RefCell<BTreeMap<u32, Vec<NodeId>>>,
    /// The node that is stopping gracefully in a faultless cluster.
    stopping: Cell<Option<u32>>,
    counts: RefCell<JudgedCounts>,
}

impl RequestKind {
    pub(super) const ALL: [Self; 12] = [
        Self::SloppyRead,
        Self::SloppyWrite,
        Self::PrimaryRead,
        Self::PrimaryWrite,
        Self::Consistent,
        Self::Transaction,
        Self::S3,
        Self::Table,
        Self::Entity,
        Self::Listing,
        Self::Query,
        Self::Search,
    ];

    pub(super) fn needs_registers(self) -> bool {
        matches!(self, Self::Consistent | Self::Transaction | Self::S3 | Self::Table | Self::Entity)
    }

    fn bound(self) -> Duration {
        match self {
            Self::Transaction
            | Self::S3
            | Self::Table
            | Self::Entity
            | Self::Listing
            | Self::Query
            | Self::Search => MANY_KEYS_BOUND,
            _ => ONE_KEY_BOUND,
        }
    }
}

impl<'a> AvailabilityOracle<'a> {
    pub(super) fn new(site: &'a Site) -> Self {
        Self {
            site,
            processes: RefCell::default(),
            processes_changed_at: Cell::default(),
            hints: RefCell::default(),
            stopping: Cell::default(),
            counts: RefCell::new(JudgedCounts::new(site.run.scenario.has_registers)),
        }
    }

    pub(super) fn counts(&self) -> JudgedCounts {
        self.counts.borrow().clone()
    }

    /// Sends a request if it must succeed, and fails unless it does so in time. Nothing may change meanwhile.
    pub(super) async fn judge<T>(
        &self,
        request: JudgedRequest,
        send: impl Future<Output = Checked<T>>,
    ) -> Checked<T> {
        let control = &self.site.run.control;
        if !self.must_succeed(request) {
            return Ok(Err(Failure::refused("the request need not succeed")));
        }

        let circumstances = Circumstances {
            has_cut: control.net().has_faults(),
            has_moving_slots: self.has_moving_slots(request.entry),
            has_graceful_stop: self.stopping.get().is_some(),
        };
        self.counts.borrow_mut().count(request.kind, circumstances);

        let began = control.elapsed();
        let response = send.await?;
        let took = control.elapsed() - began;

        let bound = request.kind.bound();
        let problem = match &response {
            // The client verifies that a conflict has a cause.
            Err(failure) if *failure != Failure::Conflict => format!("gives {failure:?} after {took:.3?}"),
            _ if took > bound => format!("takes {took:.3?}"),
            _ => return Ok(response),
        };
        Err(format!(
            "at {began:.3?}, {request:?} must succeed within {bound:?}, and {problem}; {circumstances:?}"
        ))
    }

    /// Waits until the last change of the network or of a process is [`DETECTION`] ago.
    pub(super) async fn until_steady(&self) {
        let control = &self.site.run.control;
        while self.steady_at() > control.elapsed() {
            control.sleep(self.steady_at() - control.elapsed()).await;
        }
    }

    /// Takes a node out of its component without counting that as a change.
    pub(super) fn begin_graceful_stop(&self, node: u32) {
        self.stopping.set(Some(node));
        self.processes.borrow_mut().remove(&node);
    }

    pub(super) fn end_graceful_stop(&self) {
        self.stopping.set(None);
    }

    /// Whether all members can reach each other, apart from one that is stopping gracefully.
    pub(super) fn is_whole(&self, entry: u32) -> bool {
        let members = self.site.all_but(self.stopping.get().as_slice());
        self.component(entry).is_some_and(|component| component.len() == members.len())
    }

    pub(super) fn has_moving_slots(&self, entry: u32) -> bool {
        self.partitions(entry).iter().flatten().any(|slot| slot.next.is_some())
    }

    /// Samples the processes. Call it right before a kill and during a pause, which a later sample would miss.
    pub(super) fn observe(&self) {
        let cluster = &self.site.cluster;
        let control = cluster.control();

        let mut processes = BTreeMap::new();
        for number in cluster.nodes() {
            if let Some(node) = cluster.running(number) {
                let hints = node.hints().into_iter().filter(|(_, count)| *count > 0);
                self.hints.borrow_mut().insert(number, hints.map(|(recipient, _)| recipient).collect());
            }
            if control.is_running(number) && !control.is_paused(number) && self.stopping.get() != Some(number)
            {
                processes.insert(number, (control.starts(number), cluster.is_serving(number)));
            }
        }

        if *self.processes.borrow() != processes {
            self.processes.replace(processes);
            self.processes_changed_at.set(control.elapsed());
        }
    }

    fn steady_at(&self) -> Duration {
        self.observe();
        self.processes_changed_at.get().max(self.site.run.control.net().changed_at()) + DETECTION
    }

    fn must_succeed(&self, request: JudgedRequest) -> bool {
        use RequestKind::*;

        let Some(component) = self.component(request.entry) else { return false };
        let running = component.iter().filter_map(|number| self.site.cluster.running(*number));
        let inside: BTreeSet<NodeId> = running.map(|node| node.node()).collect();

        let is_inside = |slot: &&SlotView| {
            inside.contains(&slot.owner) && slot.next.is_none_or(|next| inside.contains(&next))
        };
        let partitions = self.partitions(request.entry);
        let owners = partitions.iter().map(|slots| slots.iter().filter(is_inside).count()).min().unwrap_or(0);
        if owners < request.owners {
            return false;
        }

        let holds_hints =
            |outsider: u32| self.hints.borrow()[&outsider].iter().any(|node| inside.contains(node));
        match request.kind {
            SloppyWrite | PrimaryWrite | Consistent | Transaction | S3 | Table | Entity => true,
            SloppyRead | PrimaryRead => self.is_whole(request.entry) || request.has_live_value && owners > 0,
            Listing | Query | Search => match self.site.all_but(&component)[..] {
                [] => true,
                [outsider] => !holds_hints(outsider),
                _ => false,
            },
        }
    }

    /// Returns the connected component of `entry`, if it is steady, ready, pairwise near and cut off from all others.
    fn component(&self, entry: u32) -> Option<Vec<u32>> {
        let net = self.site.run.control.net();
        if self.steady_at() > self.site.run.control.elapsed() {
            return None;
        }

        let processes = self.processes.borrow();
        let reaches = |from, to| self.site.ports(to).into_iter().all(|port| net.reaches_port(from, to, port));
        let are_adjacent = |one, other| reaches(one, other) && reaches(other, one);
        let are_near =
            |one, other| processes.keys().any(|via| are_adjacent(one, *via) && are_adjacent(*via, other));
        let (inside, outside): (Vec<u32>, Vec<u32>) =
            processes.keys().partition(|node| are_near(entry, **node));

        let is_sound = |node: &u32| {
            let (_, is_ready) = processes[node];
            is_ready
                && inside.iter().all(|other| are_near(*node, *other))
                && outside.iter().all(|other| net.is_cut(*node, *other) && net.is_cut(*other, *node))
        };
        (inside.contains(&entry) && inside.iter().all(is_sound)).then_some(inside)
    }

    fn partitions(&self, entry: u32) -> Vec<Vec<SlotView>> {
        let ring = self.site.cluster.running(entry).and_then(|node| node.ring());
        ring.map(|ring| ring.partitions).unwrap_or_default()
    }
}
