//! Rollback detection: checks that the store still has every write that it acknowledged.
//!
//! A data directory looks intact after it was restored to an older state, or after its file system lost synced data.
//! Every member therefore persists the highest batch count that it has seen for each store, and a starting node listens
//! before it gossips about itself. If its store has fewer batches than its peers know of, or stopped after a disk
//! error, the whole store becomes a lost range: its rows count like a fallback's, it is read last, and it is rebuilt
//! from the other owners.
//!
//! The node then adds an offset, its *lead*, to its batch count. Otherwise every later start would detect the same
//! rollback.
//!
//! For example, A and B have a write that C has missed, and A's directory is replaced by a copy from before it. Without
//! this check, a read of A and C would return "not found".

use crate::{
    cause::Cause,
    dispatch::{KnownBatchCounts, Shared},
    handoff::stateful::hints,
    membership::{DataDir, gossip::BATCHES_UNKNOWN},
    node::{Node, peers::control::control_code},
    overload::fan_out,
    reply::FailureCode,
    store::{Progress, RowKey, Store, StoreError, Write, until_durable},
    topology::Topology,
    vnode::service::facts_table,
};
use bytes::Bytes;
use futures_util::future::join;
use rondel_proto::{
    id::{NodeId, Position},
    message, wire,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// How long a starting node waits for its peers' batch counts. Peers that are up answer at once.
const LISTEN_MAX: Duration = Duration::from_millis(500);
/// Added to the reported batch count after a disk error, when the store may have lost synced batches or kept unsynced
/// ones. It exceeds the number of batches that any store has in flight.
const FAILED_LEAD: u64 = 1 << 30;

/// Asks a member for the highest batch count that it has seen for each member's store.
#[message(id = 42, reply = Past, crate = rondel_proto, released = none)]
pub(crate) struct AskPast {}

/// The reply to [`AskPast`].
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Past {
    /// The bytes of [`KnownBatchCounts`].
    reached: Vec<u8>,
    /// The responder's own store is stale, and its stale replica check is running.
    pub(crate) is_at_gate: bool,
}

/// The progress of rollback detection in this run.
#[derive(Default)]
pub(crate) struct LookBack {
    /// The members that have answered.
    heard: BTreeSet<NodeId>,
    /// The highest batch count for which a rollback has already been handled.
    missed: u64,
}

impl Node {
    /// Runs the startup check: asks the peers for this store's batch count, and only then begins to gossip about this
    /// node.
    pub(crate) async fn look_back(self: &Arc<Self>, past: &mut LookBack, topology: &Topology) {
        if self.data.boot_number() > 1 {
            let members = self.health.gossip_with_all(self.shared.me);
            let others = members.iter().map(|(member, _)| *member).collect();
            let asking = members.into_iter().map(|(member, digest)| {
                let node = self.clone();
                async move { node.gossip_with(member, digest).await }
            });
            let heard = join(fan_out(asking), self.ask_of_the_past(past, others));
            // `look_back_again` handles members that answer too late.
            let _ = self.shared.env.timeout(LISTEN_MAX, heard).await;
            self.act_on_answers(past, topology).await;
        }
        self.health.listen(false);
    }

    /// Repeats the check with the members that have not answered yet.
    pub(crate) async fn look_back_again(&self, past: &mut LookBack) {
        let Some(topology) = self.shared.topology() else { return };
        let peers = self.shared.peers();
        let unheard = peers.iter().filter(|(node, peer)| peer.up && !past.heard.contains(node));
        let mut unheard: Vec<NodeId> = unheard.map(|(node, _)| *node).collect();
        if self.data.boot_number() > 1 && !unheard.is_empty() {
            self.shared.env.rng().shuffle(&mut unheard);
            self.ask_of_the_past(past, unheard).await;
        }
        self.act_on_answers(past, &topology).await;
    }

    /// Handles a rollback that the members' answers reveal, and then lets this node vote if enough have answered.
    async fn act_on_answers(&self, past: &mut LookBack, topology: &Topology) {
        self.fill_what_is_missing(past, topology).await;
        self.shared.master.acceptors().vouch(&past.heard, topology);

        // A node that starts alone would otherwise vote with the first voter that it meets, before it has asked that one.
        let state = self.consensus.driver.state();
        let has_answered = |node: NodeId| node == self.shared.me || past.heard.contains(&node);
        if state.voters.iter().filter(|voter| has_answered(voter.node)).count() > state.voters.len() / 2 {
            self.consensus.eligibility.set_checked();
        }
    }

    async fn ask_of_the_past(&self, past: &mut LookBack, members: Vec<NodeId>) {
        let timeout = LISTEN_MAX * self.shared.env.lag().slowdown();
        let asking = members.into_iter().map(|member| async move {
            let said = self.ask_within(member, &AskPast {}, timeout).await;
            match said {
                Ok(said) => self.learn_batch_counts(&KnownBatchCounts::from_bytes(&said.reached)),
                // The previous release does not support this request, and gossips its counts instead.
                Err(failure) if failure.code == FailureCode::Unsupported => {}
                Err(_) => return None,
            }
            self.consensus.eligibility.set_vouched_for();
            Some(member)
        });
        past.heard.extend(fan_out(asking).await.into_iter().flatten());
    }

    fn learn_batch_counts(&self, counts: &KnownBatchCounts) {
        let store = self.occupant().store;
        let mut reached = self.shared.gc.progress.reached();
        reached.learn(counts);

        // A count beyond this run's is from an earlier run, even if a rollback has given both the same boot number.
        let highest = reached.before(store, u64::MAX);
        if highest > self.batches() {
            reached.hear(store, 0, highest);
        }
    }

    /// Marks the whole store as lost if it was opened with fewer batches than the peers have seen.
    async fn fill_what_is_missing(&self, past: &mut LookBack, topology: &Topology) {
        let Some(before) = self.shared.durable.batches_before() else { return };
        let me = topology.me();
        // Until this run gossips, all known counts are from other runs, even one with the same boot number.
        let boot = if self.health.listens() { u64::MAX } else { self.data.boot_number() };
        let told = self.shared.gc.progress.reached().before(me.store, boot);
        let had = told.max(self.health.batches_before());
        let lead = self.lead.load(Ordering::Relaxed);
        let has = before + lead;
        if had <= has || had <= past.missed {
            return;
        }
        past.missed = had;
        tracing::warn!(node = %me.node, has, had, "this node's store has fewer batches than it had");
        // A store that has only failed is as recent as its node's last answer.
        if had - has < FAILED_LEAD / 2 {
            hints::discard_stale(&self.shared).await;
        }

        // Once the lost range is durable, the rebuild survives a restart.
        let noted = self.become_unconfirmed().await && self.take_for_a_gap(topology).await;
        if noted
            && had < BATCHES_UNKNOWN
            && let Err(error) = self.lead_by(lead + had - has).await
        {
            self.fail(&format!("{}: {error}", Cause::StoreStopped));
        }
    }

    async fn lead_by(&self, lead: u64) -> Result<(), StoreError> {
        let store = &self.shared.durable;
        let value = Bytes::copy_from_slice(&lead.to_le_bytes());
        let writes = lead_places(&**store).into_iter().map(|at| Write { at, value: Some(value.clone()) });
        until_durable(&**store, store.apply(writes.collect())?).await?;
        self.lead.store(lead, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the batch count to gossip: the store's durable batches over all incarnations plus the lead, or 0 if the
    /// store does not count them. After a disk error the count is unknown, since synced data may be lost, so the result
    /// exceeds any possible count.
    pub(crate) fn batches(&self) -> u64 {
        let Some(before) = self.shared.durable.batches_before() else { return 0 };
        let progress = self.shared.durable.progress();
        let Progress { durable, failed } = &*progress.borrow();
        // Until a member has answered, this run's batches could pass for those that a rollback has lost.
        let of_this_run = if self.consensus.eligibility.is_vouched_for() { durable.0 } else { 0 };
        let reached = before + self.lead.load(Ordering::Relaxed) + of_this_run;
        match failed {
            Some(error @ StoreError::Io(_)) if !error.is_shortage() => reached + FAILED_LEAD,
            _ => reached,
        }
    }

    pub(crate) fn past(&self) -> Past {
        let (reaping, me) = (&self.shared.gc.progress, self.occupant().store);
        let mut reached = reaping.reached().clone();
        if !self.health.listens() {
            reached.hear(me, self.data.boot_number(), self.batches());
        }
        Past { reached: reached.to_bytes().to_vec(), is_at_gate: reaping.is_in_stale_check() }
    }

    /// Marks the whole store as lost, so that it is rebuilt. Returns false if there are no other replicas, or the store
    /// fails.
    pub(crate) async fn take_for_a_gap(&self, topology: &Topology) -> bool {
        self.shared.master.stateful.iter().for_each(|service| service.doubt());
        let can_be_filled = topology.replicas() > 1 && topology.members.len() > 1;
        if can_be_filled {
            tracing::error!(
                node = %self.shared.me,
                "this node's store lacks writes that it had acknowledged, or may lack some: its data \
                 directory is an older copy, or its disk has failed. It is rebuilt from the other \
                 replicas"
            );
            if let Err(error) = self.shared.durable.lose_all().await {
                self.fail(&format!("the store cannot be rebuilt from the other replicas: {error}"));
                return false;
            }
        } else if self.shared.may_hold_registers(topology) {
            let partitions: Vec<_> = topology.placement().bits.partitions().collect();
            if let Err(error) = self.shared.master.acceptors().mark_lost(&partitions) {
                self.fail(&format!("{}: {error}", Cause::StoreStopped));
            }
        }
        can_be_filled
    }
}

/// Returns the keys of the rows that store the lead.
fn lead_places(store: &dyn Store) -> Vec<RowKey> {
    DataDir::in_each_file(store, facts_table(control_code()), b"lead")
}

/// Reads the offset that is added to the store's batch count.
pub(crate) async fn lead_of(store: &dyn Store) -> Result<u64, StoreError> {
    let kept = store.read(lead_places(store)).await?;
    let leads = kept.iter().flatten().filter_map(|kept| Some(u64::from_le_bytes(*kept.first_chunk()?)));
    Ok(leads.max().unwrap_or(0))
}

/// Returns the key of the row that stores all members' batch counts.
fn reached_place() -> RowKey {
    let (position, key) = (Position(0), Bytes::from_static(b"reached"));
    RowKey { table: facts_table(control_code()), position, key }
}

/// Loads the members' batch counts from the store.
pub(crate) async fn take_up_reached(shared: &Shared) -> Result<(), StoreError> {
    if let Some(kept) = shared.durable.read(vec![reached_place()]).await?.pop().flatten() {
        shared.gc.progress.reached().learn(&KnownBatchCounts::from_bytes(&kept));
    }
    Ok(())
}

/// Returns the write that persists the members' batch counts. Stores of former members are dropped.
pub(crate) fn reached_to_keep(shared: &Shared) -> Option<Write> {
    let topology = shared.topology()?;
    let is_member = |store| topology.members.values().any(|member| member.occupant.store == store);
    let mut reached = shared.gc.progress.reached();
    reached.retain(is_member);
    Some(Write { at: reached_place(), value: Some(reached.to_bytes()) })
}
