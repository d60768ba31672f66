//! Decommissioning: a leaving member hands off all its data, has itself removed, and shuts down.

use crate::{
    consensus::{Change, ChangeId, DecidedState, Member, MemberStatus},
    env::wake_in_order,
    handoff::hinted,
    node::{
        Node, Operator,
        consensus::proposing::{Propose, Proposed},
    },
    reply::FailureCode,
    store::{RangeQuery, StoreError, TableId},
    vnode::service::{ErasedService, hints_table, items_table, quarantine_table, state_hints_table},
};
use rondel_proto::id::Position;
use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

/// How often a leaving member checks whether it is done.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often a forcibly removed node checks whether its data is handed off.
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// The time that in-flight requests get to finish.
const DRAIN: Duration = Duration::from_secs(2);
/// The timeout for a voter to commit this member's removal.
const REMOVED_WITHIN: Duration = Duration::from_secs(3);
/// The tables of a service that a handoff empties.
const ROW_TABLES: [fn(u32) -> TableId; 2] = [items_table, hints_table];
/// The time for a load balancer to notice that a node is no longer ready, and to stop using it.
const DEREGISTRATION: Duration = Duration::from_secs(15);

/// The result of a node's decommissioning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Departure {
    /// The data directory holds no item, so it can be deleted.
    pub is_empty: bool,
    /// No member has talked to this process: the node had left before its start.
    pub was_earlier: bool,
}

pub(in crate::node) struct DepartureState {
    has_load_balancer: bool,
    result: OnceLock<Departure>,
}

impl DepartureState {
    pub(in crate::node) fn new(has_load_balancer: bool) -> Self {
        Self { has_load_balancer, result: OnceLock::new() }
    }
}

impl Operator<'_> {
    /// Returns the result of this node's decommissioning, once the cluster has removed it.
    #[must_use]
    pub fn departure(self) -> Option<Departure> {
        self.0.departure.result.get().copied()
    }
}

impl Node {
    pub(crate) async fn run_leaving(self: Arc<Self>) {
        let mut topologies = self.shared.topologies();
        loop {
            topologies.mark_unchanged();
            self.shared.env.sleep(LOOK_EVERY).await;
            let state = self.consensus.driver.state();
            let is_going = |me: &&Member| matches!(me.status, MemberStatus::Leaving | MemberStatus::Exiting);
            let Some(me) = state.member(self.shared.me).filter(is_going) else {
                // The node owns the sender.
                let _ = wake_in_order(topologies.changed()).await;
                continue;
            };

            let id = ChangeId(self.shared.env.random_u128());
            match me.status {
                MemberStatus::Leaving if self.has_nothing_to_own(&state) => {
                    self.try_to(id, Change::Exit(self.shared.me)).await;
                }
                MemberStatus::Exiting if self.keeps_nothing().await.unwrap_or(false) => {
                    if self.departure.has_load_balancer {
                        self.shared.env.sleep(DEREGISTRATION).await;
                    }
                    let was_earlier = self.shared.peers().values().all(|peer| peer.heard.is_none());

                    // Drain clients first. Those that remain are still served.
                    self.shared.lifecycle.left.send_replace(true);
                    self.shared.env.sleep(DRAIN).await;
                    self.shared.lifecycle.is_closed.store(true, Ordering::Relaxed);
                    while !self.keeps_nothing().await.unwrap_or(false) {
                        self.shared.handoff.hints_due.notify_one();
                        self.shared.env.sleep(LOOK_EVERY).await;
                    }
                    while !self.ask_to_go(&state, Change::RemoveMember(self.shared.me)).await {
                        self.shared.env.sleep(LOOK_EVERY).await;
                    }
                    let is_empty = self.report_remaining_data("left the cluster").await;
                    self.departure.result.get_or_init(|| Departure { is_empty, was_earlier });
                    return self.has_left();
                }
                // Hand off rows that arrived late, unless their owner may be down.
                MemberStatus::Exiting if self.shared.peers().values().all(|peer| peer.up) => {
                    self.shared.handoff.hints_due.notify_one();
                }
                _ => {}
            }
        }
    }

    /// Hands off this node's data after its forced removal. Returns when only registers are left, or the members have
    /// stopped waiting for it.
    pub(crate) async fn hand_over(self: &Arc<Self>) {
        let me = self.shared.me;
        if !self.life.works() {
            // A node that starts as a former member has skipped this, and hinted handoff sends only counted hints.
            if let Some(topology) = self.shared.topology() {
                hinted::count(&self.shared, &topology).await;
            }
            self.start_hinted_handoff();
        }
        loop {
            let state = self.consensus.driver.state();
            for member in state.topology.members.iter().filter(|member| member.node != me) {
                self.consensus.driver.pull(self, member.node).await;
            }
            let state = self.consensus.driver.state();
            if state.member(me).is_none() {
                if !state.formers().any(|former| former.occupant() == self.occupant()) {
                    return;
                }
                if self.shared.gc.progress.is_in_doubt() {
                    self.ask_in_doubt().await;
                }
                // A stale data directory may hold keys whose tombstones were collected.
                if self.shared.gc.progress.is_old_copy() || self.consensus.eligibility.is_duplicate() {
                    return;
                }
                self.shared.lifecycle.is_handing_over.store(true, Ordering::Relaxed);
                self.shared.handoff.hints_due.notify_one();
                let is_empty = self.has_no_rows(|service| !service.holds_registers(), &ROW_TABLES).await;
                if is_empty.unwrap_or(false) && self.ask_to_go(&state, Change::StrikeOff(me)).await {
                    break;
                }
            }
            self.shared.env.sleep(HAND_OVER_EVERY).await;
        }
        self.report_remaining_data("this node has handed off its data").await;
    }

    /// Logs the end of a handoff. Returns false if the data directory may still have the last replica of a key.
    async fn report_remaining_data(&self, event: &str) -> bool {
        let node = self.shared.me;
        let is_empty = self.has_no_rows(|_| true, &[items_table, quarantine_table]).await.unwrap_or(false);
        if is_empty {
            tracing::info!(%node, "{event}; the data directory can be deleted");
        } else {
            tracing::warn!(
                %node,
                "{event}, but keeps consistent keys, S3 metadata or quarantined items. If the cluster has lost any of them, \
                 stop this node and run `rondel repair salvage` on its data directory before you delete it"
            );
        }
        is_empty
    }

    fn has_nothing_to_own(&self, state: &DecidedState) -> bool {
        !state.is_involved(self.shared.me) && !state.is_voter(self.occupant())
    }

    async fn try_to(self: &Arc<Self>, id: ChangeId, change: Change) {
        if let Err(error) = self.propose(id, vec![change.into()]).await {
            tracing::debug!(%error, "this member can't leave yet");
        }
    }

    /// Asks the voters for a change that drops this node, and returns whether it is made. A voter that has made it refuses
    /// this node's requests, which also counts as success.
    async fn ask_to_go(&self, state: &DecidedState, change: Change) -> bool {
        let id = ChangeId(self.shared.env.random_u128());
        let deltas = vec![change.record()];
        for voter in &state.voters {
            match self.ask_within(voter.node, &Propose { id, deltas: deltas.clone() }, REMOVED_WITHIN).await {
                Ok(Proposed::Done) => return true,
                Err(failure) if failure.code == FailureCode::NotAllowed => return true,
                Ok(_) | Err(_) => {}
            }
        }
        false
    }

    /// Whether all rows and hints have been handed off to their owners.
    async fn keeps_nothing(&self) -> Result<bool, StoreError> {
        for service in self.shared.master.services.iter().filter(|service| service.stateful.is_some()) {
            if !self.is_empty(state_hints_table(service.code), crate::vnode::Storage::Durable).await? {
                return Ok(false);
            }
        }
        self.has_no_rows(|_| true, &ROW_TABLES).await
    }

    /// Whether these tables of the selected services are empty.
    async fn has_no_rows(
        &self,
        is_selected: fn(&ErasedService) -> bool,
        tables: &[fn(u32) -> TableId],
    ) -> Result<bool, StoreError> {
        for service in
            self.shared.master.services.iter().filter(|service| !service.is_former() && is_selected(service))
        {
            for table in tables {
                if !self.is_empty(table(service.code), service.storage).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    async fn is_empty(&self, table: TableId, storage: crate::vnode::Storage) -> Result<bool, StoreError> {
        let query = RangeQuery {
            table,
            first: Position(0),
            last: Position(u64::MAX),
            after: None,
            rows_max: 1,
            bytes_max: 1,
        };
        Ok(self.shared.store(storage).range(query).await?.rows.is_empty())
    }

    fn has_left(self: &Arc<Self>) {
        let node = self.clone();
        self.shared.env.clone().spawn("left", async move { node.shutdown().await });
    }
}
