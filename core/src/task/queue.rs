//! Finds the tasks that this node should claim, in the timer index of its own replicas.
//!
//! The owners of a task take turns, so that a later owner steps in when the first has no free worker. Turns only save
//! requests: the claim decides who runs a task.
//!
//! So there is no leader, and scheduling capacity grows with the ring. The cost is three Paxos writes per task, and
//! that an idle node can't take the tasks of busy owners.

use crate::{
    Cluster,
    dispatch::Shared,
    maintenance::due::{self, TURN_MS},
    request::register::{self, RegisterError},
    store::{Peek, RowKey},
    topology::Topology,
    vnode::{
        entries::DueRow,
        time::wake::{PARTS, Wake},
    },
};
use std::{
    collections::VecDeque,
    ops::ControlFlow,
    sync::{Arc, Weak},
    time::Duration,
};

/// The longest pause between looks at the timers in memory, and thus the delay of a task that is scheduled for now.
const POLL_MS_MAX: u64 = 200;
const POLL_MS_MIN: u64 = 5;
/// The most tasks that one part of the ring contributes before the next part has its turn.
const BATCH_MAX: usize = 32;

/// A task that is due according to this node's replica. The queue does not yield it again while this value exists.
pub(crate) struct DueTask {
    entry: RowKey,
    pub(crate) row: DueRow,
}

impl DueTask {
    /// Whether this node's replica is known to have changed since the scan.
    fn is_outdated(&self, shared: &Shared) -> bool {
        matches!(shared.durable.peek(&self.entry), Peek::Known(None))
    }

    /// Updates this node's replica if it has missed a write, so that the node stops finding the task due.
    pub(crate) async fn repair(&self, shared: &Arc<Shared>, service: usize) -> Result<(), RegisterError> {
        if self.is_outdated(shared) {
            return Ok(());
        }
        register::expire(shared, &due::target(shared, service, &self.row), None).await
    }
}

pub(crate) struct Queue {
    node: Cluster,
    service: usize,
    timers: Arc<Wake>,
    /// The part of the ring that was scanned last.
    part: usize,
    polled_ms: u64,
    batch: VecDeque<DueTask>,
    in_progress: Vec<Weak<DueTask>>,
}

impl Queue {
    pub(crate) fn new(node: Cluster, service: usize) -> Self {
        let shared = node.shared();
        let timers = shared.master.services[service].wake.clone().expect("registers have timers");
        timers.schedule_all_checks();

        // Nodes start at different parts, so that they don't compete for the same tasks of a backlog.
        let part = shared.env.rng().index(PARTS);
        Self { node, service, timers, part, polled_ms: 0, batch: VecDeque::new(), in_progress: Vec::new() }
    }

    /// Waits for the next task.
    pub(crate) async fn next(&mut self) -> Arc<DueTask> {
        loop {
            match self.batch.pop_front() {
                Some(task) if task.is_outdated(self.node.shared()) => {}
                Some(task) => {
                    let task = Arc::new(task);
                    self.in_progress.retain(|task| task.strong_count() > 0);
                    self.in_progress.push(Arc::downgrade(&task));
                    return task;
                }
                None => self.poll().await,
            }
        }
    }

    /// Fills the batch from the next part of the ring that has tasks for this node, or else pauses.
    async fn poll(&mut self) {
        let now_ms = self.node.env().unix_ms();
        if now_ms < std::mem::replace(&mut self.polled_ms, now_ms) {
            // The clock has jumped back, so the planned scans are too late.
            self.timers.schedule_all_checks();
        }

        for _ in 0..PARTS {
            self.part = (self.part + 1) % PARTS;
            if self.timers.take(self.part, now_ms) {
                let next_ms = self.scan(now_ms).await;
                self.timers.schedule_check(self.part, next_ms.unwrap_or(now_ms + TURN_MS));
            }
            if !self.batch.is_empty() {
                return;
            }
        }

        let pause_ms = self.timers.next_ms().saturating_sub(now_ms).clamp(POLL_MS_MIN, POLL_MS_MAX);
        self.node.env().sleep(Duration::from_millis(pause_ms)).await;
    }

    /// Scans the current part, and returns when to scan it again.
    async fn scan(&mut self, now_ms: u64) -> Option<u64> {
        let shared = self.node.shared().clone();
        let topology = shared.topology_for_requests().ok()?;

        let scan = due::scan(&shared, self.service, self.part, now_ms, |entry, row| {
            let is_in_progress =
                self.in_progress.iter().filter_map(Weak::upgrade).any(|task| task.entry == *entry);
            if !is_in_progress && self.has_turn(&topology, &row, now_ms) {
                self.batch.push_back(DueTask { entry: entry.clone(), row });
            }
            if self.batch.len() < BATCH_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scan.await.ok()
    }

    fn has_turn(&self, topology: &Topology, row: &DueRow, now_ms: u64) -> bool {
        let shared = self.node.shared();
        let target = due::target(shared, self.service, row);
        let reach = shared.reach(shared.master.services[self.service].code);

        // A node with clock skew would run tasks early, and take over valid claims. Such a node avoids coordination.
        let mut owners = register::coordinators(shared, topology, &target);
        if owners.iter().any(|node| !reach.reluctant(*node)) {
            owners.retain(|node| !reach.reluctant(*node));
            // A node that has only restarted often goes last, since the others may have no workers.
            owners.extend((!self.node.has_clock_skew()).then_some(shared.me));
        }
        due::has_turn(shared, topology, &target, &owners, now_ms.saturating_sub(row.after_ms))
    }
}
