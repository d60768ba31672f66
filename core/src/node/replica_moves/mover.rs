//! The worker that takes this member through each attempt. The member with the lowest id also leads: it announces the attempts,
//! and commits their results. Every step may be repeated, so a restart only costs time.

use super::{
    MovePhase, ReplicaMove, ReplicaMoves,
    attempt::{self, Attempt, AttemptRecords, MemberStage},
};
use crate::{
    anti_entropy::{exchange, raise},
    node::{ChangeError, Node},
    reply::Failure,
    topology::Topology,
    worker_names,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause between two requests for a round of anti-entropy.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("cannot record the progress: {0}")]
    Change(#[from] ChangeError),
    #[error("cannot rewrite a row: {0}")]
    Row(#[from] Failure),
}

struct Mover {
    node: Arc<Node>,
    moves: Arc<dyn ReplicaMoves>,
    /// The attempt that this node has announced, and the moves that it covers.
    led: Option<(u64, Vec<ReplicaMove>)>,
    wait: Option<Wait>,
}

/// This member's work towards its next stage, which has begun once all members were at `stage`.
#[derive(Clone, Copy)]
struct Wait {
    attempt: u64,
    stage: MemberStage,
    since: Instant,
    /// When this member has last raised its rows, or requested a comparison.
    acted_at: Option<Instant>,
}

pub(super) async fn run(node: Arc<Node>, moves: Arc<dyn ReplicaMoves>) {
    let env = node.shared.env.clone();
    let mut catalog = attempt::properties(&node);
    let mut mover = Mover { node, moves, led: None, wait: None };
    loop {
        let pending = mover.moves.pending();
        let topology = mover.node.shared.topology();
        let is_idle = topology.is_some() && pending.is_empty() && catalog.current().iter().next().is_none();
        if let Some(topology) = topology.filter(|_| !is_idle && mover.node.answers_members()) {
            let _ = env.worker(worker_names::REPLICA_MOVES).run_pass(mover.step(&topology, pending)).await;
        }

        let is_running = match is_idle {
            true => catalog.changed().await,
            false => env.timeout(LOOK_EVERY, catalog.changed()).await.unwrap_or(true),
        };
        if !is_running {
            return;
        }
    }
}

impl Mover {
    async fn step(&mut self, topology: &Topology, pending: Vec<ReplicaMove>) -> Result<(), MoveError> {
        let is_leader = topology.members.keys().next() == Some(&self.node.shared.me);
        if pending.is_empty() {
            self.led = None;
            return if is_leader { Ok(attempt::remove_records(&self.node).await?) } else { Ok(()) };
        }
        // Such a member writes to the new slots only, so reads must not keep to the former ones.
        if !self.node.members_without_moves().is_empty() {
            for joint in pending.iter().filter(|it| it.phase != MovePhase::Repair) {
                self.moves.abandon(joint).await?;
            }
            return Ok(());
        }

        let Some(records) = AttemptRecords::read(&self.node, topology) else { return Ok(()) };
        if is_leader {
            self.lead(&records, pending).await?;
        }
        match records.attempt {
            Some(attempt) => self.take_part(topology, &records, attempt).await,
            None => Ok(()),
        }
    }

    async fn lead(&mut self, records: &AttemptRecords, pending: Vec<ReplicaMove>) -> Result<(), ChangeError> {
        let is_current = |(id, _): &&mut (u64, _)| records.attempt.is_some_and(|attempt| attempt.id == *id);
        let Some((_, covered)) =
            self.led.as_mut().filter(is_current).filter(|(_, covered)| !covered.is_empty())
        else {
            let copies_rows = pending.iter().any(|it| it.phase != MovePhase::Switch);
            let id = self.node.shared.env.random_u64();
            self.led = Some((id, pending));
            return attempt::announce(&self.node, Attempt { id, placement: records.placement, copies_rows })
                .await;
        };

        // A move that has changed meanwhile is left to the next attempt, so that frequent changes starve no other move.
        let is_due = |it: &ReplicaMove| match it.phase {
            MovePhase::Switch => records.lowest_stage() >= MemberStage::Knows,
            MovePhase::Copy | MovePhase::Repair => records.lowest_stage() == MemberStage::Fetched,
        };
        while let Some(due) = covered.iter().position(is_due) {
            self.moves.complete(&covered[due]).await?;
            covered.swap_remove(due);
        }
        Ok(())
    }

    async fn take_part(
        &mut self,
        topology: &Topology,
        records: &AttemptRecords,
        attempt: Attempt,
    ) -> Result<(), MoveError> {
        let own = records.stage_of(self.node.shared.me);
        let next = match own {
            MemberStage::Unaware => Some(MemberStage::Knows),
            _ if !attempt.copies_rows || records.lowest_stage() < own => None,
            MemberStage::Knows => {
                let wait = self.wait_at(attempt, own);
                self.raise_rows(topology, wait).await?.then_some(MemberStage::Raised)
            }
            MemberStage::Raised => {
                let wait = self.wait_at(attempt, own);
                self.has_fetched_rows(topology, wait).then_some(MemberStage::Fetched)
            }
            MemberStage::Fetched => None,
        };

        if let Some(next) = next {
            attempt::record_stage(&self.node, attempt.id, next).await?;
        }
        Ok(())
    }

    fn wait_at(&mut self, attempt: Attempt, stage: MemberStage) -> Wait {
        let since = self.node.shared.env.now();
        let running = self.wait.filter(|wait| wait.attempt == attempt.id && wait.stage == stage);
        *self.wait.insert(running.unwrap_or(Wait { attempt: attempt.id, stage, since, acted_at: None }))
    }

    /// Returns whether this was the final pass. A first pass lets the copy begin, although earlier requests may still write.
    async fn raise_rows(&mut self, topology: &Topology, wait: Wait) -> Result<bool, Failure> {
        let shared = &self.node.shared;
        let now = shared.env.now();
        // A hint could arrive after this node's scan, and leave its fallback before the scan there.
        let is_final =
            now >= wait.since + shared.requests.deadline_max && !shared.handoff.missed_writes.is_behind();
        if !is_final && wait.acted_at.is_some() {
            return Ok(false);
        }

        for service in self.services(topology) {
            let name = shared.master.services[service].name;
            raise::raise_rows(shared, service, &|key| self.moves.slots(name, key)).await?;
        }
        self.wait = Some(Wait { acted_at: Some(now), ..wait });
        Ok(is_final)
    }

    fn has_fetched_rows(&mut self, topology: &Topology, wait: Wait) -> bool {
        let shared = &self.node.shared;
        if exchange::has_fetched_all(shared, topology, &self.services(topology), wait.since) {
            return true;
        }

        let now = shared.env.now();
        if wait.acted_at.is_none_or(|asked| now >= asked + COMPARE_EVERY) {
            shared.anti_entropy.comparisons.ask(None);
            self.wait = Some(Wait { acted_at: Some(now), ..wait });
        }
        false
    }

    fn services(&self, topology: &Topology) -> Vec<usize> {
        let master = &self.node.shared.master;
        let mut services = master.mergeable(topology);
        services.retain(|service| self.moves.concerns(master.services[*service].name));
        services
    }
}
