//! Whether this node's store still has what it had acknowledged (docs/protocols.md §8).
//!
//! A data directory that was put back to an older state looks whole, and so does one whose file system has lost what it had
//! reported as synced. But every member remembers how far each store had got, and keeps that on its disk. So a node that
//! starts listens before it says anything of itself. If its store has less than they know of, or has stopped after an error
//! of its disk, all of it is a gap: what it holds counts as a stand-in's, it is asked last, and the other owners fill it.
//! Then it counts on from where it had got: its *lead* over the batches that it has. Otherwise each later start would find
//! it short once more.

use super::{Node, control::control_code, status::STORE_STOPPED};
use crate::{
    dispatch::{Reached, Shared},
    membership::{DataDir, gossip::BATCHES_UNKNOWN},
    reply::FailureCode,
    store::{Progress, RowKey, Store, StoreError, Write, until_durable},
    topology::Topology,
    vnode::service::facts_table,
};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use rondel_proto::{
    id::{NodeId, Position},
    message, wire,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// How long a node that starts waits for what others know of it. Those that are up answer at once.
const LISTEN_MAX: Duration = Duration::from_millis(500);
/// After an error of its disk a store may have less than it had reported, and more than it had: it is told to have had so
/// many batches more, which is more than any store has under way.
const FAILED_LEAD: u64 = 1 << 30;

/// Asks a member how far the stores of all members have got, as far as it has ever heard.
#[message(id = 42, reply = Past, crate = rondel_proto, released = none)]
pub(super) struct AskPast {}

/// The reply to [`AskPast`].
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Past {
    /// The bytes of [`Reached`].
    reached: Vec<u8>,
    /// Its own store is an old copy, which it compares with those of others.
    pub(super) is_at_gate: bool,
}

/// What a node has heard of its own past.
#[derive(Default)]
pub(super) struct LookBack {
    /// Who has said all that it knows.
    heard: BTreeSet<NodeId>,
    /// The most batches that the store was found to have had before, and not to have.
    missed: u64,
}

impl Node {
    /// Hears from the others how far this node had got, and only then lets them know of it.
    pub(super) async fn look_back(self: &Arc<Self>, past: &mut LookBack, topology: &Topology) {
        if self.data.boot_number() > 1 {
            let members = self.health.gossip_with_all(self.shared.me);
            let asking = members.into_iter().map(|(member, digest)| {
                let node = self.clone();
                async move { node.gossip_with(member, digest).await }
            });
            let others = topology.members.keys().copied().filter(|node| *node != self.shared.me);
            let others: Vec<NodeId> = others.collect();
            let heard = async { join(join_all(asking), self.ask_of_the_past(past, others)).await };
            // Who is late is heard later.
            let _ = self.shared.env.timeout(LISTEN_MAX, heard).await;
            self.fill_what_is_missing(past, topology).await;
        }
        self.franchise.set_checked();
        self.health.listen(false);
    }

    /// The same for what is heard later, of members that did not answer in time.
    pub(super) async fn look_back_again(&self, past: &mut LookBack) {
        let Some(topology) = self.shared.topology() else { return };
        let peers = self.shared.peers();
        let unheard = peers.iter().filter(|(node, peer)| peer.up && !past.heard.contains(node));
        let unheard: Vec<NodeId> = unheard.map(|(node, _)| *node).collect();
        if self.data.boot_number() > 1 && !unheard.is_empty() {
            self.ask_of_the_past(past, unheard).await;
        }
        self.fill_what_is_missing(past, &topology).await;
    }

    async fn ask_of_the_past(&self, past: &mut LookBack, members: Vec<NodeId>) {
        let asking = members.into_iter().map(|member| async move {
            let said = self.ask_within(member, &AskPast {}, LISTEN_MAX).await;
            match said {
                Ok(said) => self.shared.gc.progress.reached().learn(&Reached::from_bytes(&said.reached)),
                // The release before does not know the question. What it knows comes by gossip.
                Err(failure) if failure.code == FailureCode::Unsupported => {}
                Err(_) => return None,
            }
            self.franchise.set_vouched_for();
            Some(member)
        });
        past.heard.extend(join_all(asking).await.into_iter().flatten());
    }

    /// Takes the store for a gap if it was opened with less than others have said that it had.
    async fn fill_what_is_missing(&self, past: &mut LookBack, topology: &Topology) {
        let Some(before) = self.shared.durable.batches_before() else { return };
        let me = topology.me();
        // While this run has said nothing, all that others know is of other runs, also of one with the same number.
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
        // Once the gap is on the disk it is filled, whatever ends the node.
        let noted = self.become_unconfirmed().await && self.take_for_a_gap(topology).await;
        if noted
            && had < BATCHES_UNKNOWN
            && let Err(error) = self.lead_by(lead + had - has).await
        {
            self.fail(&format!("{STORE_STOPPED}: {error}"));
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

    /// How many batches the store has durably, those of earlier openings included, and its lead; 0 if it does not count them.
    /// After an error of the disk nobody knows, as it may have lost what it had reported as synced: then more than there can
    /// be.
    pub(super) fn batches(&self) -> u64 {
        let Some(before) = self.shared.durable.batches_before() else { return 0 };
        let progress = self.shared.durable.progress();
        let Progress { durable, failed } = &*progress.borrow();
        let reached = before + self.lead.load(Ordering::Relaxed) + durable.0;
        match failed {
            Some(error @ StoreError::Io(_)) if !error.is_shortage() => reached + FAILED_LEAD,
            _ => reached,
        }
    }

    pub(super) fn past(&self) -> Past {
        let (reaping, me) = (&self.shared.gc.progress, self.occupant().store);
        let mut reached = reaping.reached().clone();
        if !self.health.listens() {
            reached.hear(me, self.data.boot_number(), self.batches());
        }
        Past { reached: reached.to_bytes().to_vec(), is_at_gate: reaping.is_at_gate() }
    }

    /// Has the other replicas fill the store, if there are any; whether that is noted.
    pub(super) async fn take_for_a_gap(&self, topology: &Topology) -> bool {
        let can_be_filled = topology.replicas() > 1 && topology.members.len() > 1;
        if can_be_filled {
            tracing::error!(
                node = %self.shared.me,
                "this node's store lacks writes that it had acknowledged, or may lack some: its data directory is an older \
                 copy, or its disk has failed. It is filled from the other replicas"
            );
            if let Err(error) = self.shared.durable.lose_all().await {
                self.fail(&format!("the store can't be filled from the other replicas: {error}"));
                return false;
            }
        }
        can_be_filled
    }
}

/// Where the lead stands.
fn lead_places(store: &dyn Store) -> Vec<RowKey> {
    DataDir::in_each_file(store, facts_table(control_code()), b"lead")
}

/// How far a store is ahead of the batches that it has.
pub(super) async fn lead_of(store: &dyn Store) -> Result<u64, StoreError> {
    let kept = store.read(lead_places(store)).await?;
    let leads = kept.iter().flatten().filter_map(|kept| Some(u64::from_le_bytes(*kept.first_chunk()?)));
    Ok(leads.max().unwrap_or(0))
}

/// Where it stands how far the stores of all members had got.
fn reached_place() -> RowKey {
    let (position, key) = (Position(0), Bytes::from_static(b"reached"));
    RowKey { table: facts_table(control_code()), position, key }
}

/// Takes up what the store has kept of that.
pub(super) async fn take_up_reached(shared: &Shared) -> Result<(), StoreError> {
    if let Some(kept) = shared.durable.read(vec![reached_place()]).await?.pop().flatten() {
        shared.gc.progress.reached().learn(&Reached::from_bytes(&kept));
    }
    Ok(())
}

/// What is to be kept of it. The stores of those that are no members any more are forgotten.
pub(super) fn reached_to_keep(shared: &Shared) -> Option<Write> {
    let topology = shared.topology()?;
    let is_member = |store| topology.members.values().any(|member| member.occupant.store == store);
    let mut reached = shared.gc.progress.reached();
    reached.retain(is_member);
    Some(Write { at: reached_place(), value: Some(reached.to_bytes()) })
}
