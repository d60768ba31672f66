//! Transfers of registers: ownership handoff, rebuild, anti-entropy and the repair of corrupt rows.
//!
//! Rows are never merged. A node takes the row with the higher ballot, and first removes the rows that it can't vouch
//! for and that its sources don't have, since their tombstones may have been collected.

use super::{
    lost_writes::DetachedRegister,
    refill::slice::{self, Slice, SliceRange},
    turn,
};
use crate::{
    anti_entropy::compare::{self, Difference, Part, Source},
    caspaxos::{Action, Item, Quorums},
    dispatch::Shared,
    reply::{Failure, FailureCode, ReplyTo},
    request::register::{
        Target,
        phase::{Encoded, Phase},
    },
    ring::{self, Partition},
    store::{
        RowKey, StoreError,
        row::{Body, Row},
    },
    table_pages::TablePages,
    topology::Topology,
    vnode::{Digest, RegisterOp, service::items_table},
};
use bytes::Bytes;
use futures_util::{TryStreamExt, future::join_all, stream};
use rondel_proto::{Msg, id::Position};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The timeout of one row's job or read, and of a barrier.
const DEADLINE: Duration = Duration::from_secs(10);
/// The number of rows written concurrently.
const ROWS_AT_ONCE: usize = 64;

/// Fetches the registers of a slot that is moving here, or whose owner is lost. The caller makes them durable.
pub(super) async fn fetch_slot(
    shared: &Arc<Shared>,
    topology: &Topology,
    partition: Partition,
    slot: u8,
) -> Result<(), Failure> {
    if !topology.register_n_vals().any(|n| n > slot) {
        return Ok(());
    }
    check_services(shared, topology)?;
    let (entry, acceptors) = (topology.slots(partition).slots[usize::from(slot)], shared.master.acceptors());
    let old_owner =
        (entry.phase != ring::Phase::Fill).then(|| Source::owner(topology, partition, entry.owner));
    let intact_from = lowest(held_slots(topology, partition));
    let fetched = match acceptors.is_lost(partition) {
        true => Err(not_ready("this node must first rebuild the partition's registers")),
        false => Fetch { shared, topology, partition, slot, intact_from }.run(old_owner).await,
    };
    let is_current = shared.topology().is_some_and(|now| now.ver(partition) == topology.ver(partition));
    if fetched.is_err() && is_current && old_owner.is_none() && intact_from == u8::MAX {
        // The slot settles without its registers, so that other services don't wait for their majority. This node has
        // no other vote to lose here, and rebuilds them like any that it has lost.
        return acceptors.mark_lost(&[partition]).map_err(store_failed);
    }
    fetched
}

/// Fails if this node's program lacks a register type that other members run. It could not fetch those rows.
fn check_services(shared: &Shared, topology: &Topology) -> Result<(), Failure> {
    let peers = shared.peers();
    let is_missing = |code: &u32| {
        let may_run_it = |node| peers.get(node).is_none_or(|peer| !peer.up || peer.may_serve(*code));
        shared.master.service(*code).is_none()
            && topology.members.keys().any(|node| *node != shared.me && may_run_it(node))
    };
    match topology.register_services().iter().any(is_missing) {
        true => Err(not_ready("this node's program lacks a register type that other members have")),
        false => Ok(()),
    }
}

/// Rebuilds a partition in which this node has lost registers. Its version must have been raised since the loss.
pub async fn rebuild(shared: &Arc<Shared>, topology: &Topology, partition: Partition) -> Result<(), Failure> {
    let slot = lowest(held_slots(topology, partition));
    if topology.register_n_vals().any(|n| n > slot) {
        check_services(shared, topology)?;
        Fetch { shared, topology, partition, slot, intact_from: u8::MAX }.run(None).await?;
    }
    shared.master.pass(partition, shared.env.now() + DEADLINE).await
}

/// The transfer of all registers that the owner of `slot` must hold.
struct Fetch<'a> {
    shared: &'a Arc<Shared>,
    topology: &'a Topology,
    partition: Partition,
    slot: u8,
    /// The lowest slot for which this node already holds every accepted value.
    intact_from: u8,
}

impl Fetch<'_> {
    /// Fetches from the slot's old owner or, without one, from a majority.
    async fn run(&self, old_owner: Option<Source>) -> Result<(), Failure> {
        let (shared, topology, partition) = (self.shared, self.topology, self.partition);
        let range = (partition.first(), partition.last());
        for service in shared.master.register_services() {
            if shared.master.services[service].is_dormant(topology) {
                continue;
            }
            let (sources, lost) = match old_owner {
                Some(owner) => (vec![owner], Vec::new()),
                None => self.intact_owners(service).await,
            };
            if !lost.is_empty() && !shared.registers.repairs.is_loss_accepted(partition) {
                if self.fetch_lost_blocks(service).await? {
                    continue;
                }
                return Err(not_ready("too few intact replicas of its registers are up"));
            }
            let part =
                |source: Source| Part { service, partition, slot: self.slot.max(lowest(source.slots)) };
            // An old local row could bring back a key whose tombstone has been collected.
            self.purge(service, &sources, &lost).await?;
            for source in sources {
                if pull(shared, topology, source, part(source), range, |_| true).await?.has_corrupt_rows {
                    return Err(not_ready("a source must first repair a corrupt register"));
                }
            }
            for source in self.other_owners().into_iter().filter(|_| !lost.is_empty()) {
                // A source that is addressed without slots answers even if it has lost rows.
                pull(shared, topology, Source { slots: 0, ..source }, part(source), range, |n| {
                    lost.contains(&n)
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Rebuilds the registers of corrupt blocks from owners that have lost other blocks of the partition. Returns
    /// `false` unless the other owners are a majority, and all are intact for the keys that this node has lost.
    async fn fetch_lost_blocks(&self, service: usize) -> Result<bool, Failure> {
        let Self { shared, topology, partition, slot, .. } = *self;
        let acceptors = shared.master.acceptors();
        let sources = self.other_owners();
        let is_majority =
            |n| Quorums::new(topology.slots(partition), n).can_promise(|node| node != shared.me);
        let is_moving = topology.slots(partition).slots.iter().any(|it| it.phase != ring::Phase::Stable);
        let Some(own) = acceptors.lost_blocks(partition).filter(|_| !is_moving) else { return Ok(false) };
        if !topology.register_n_vals().filter(|n| *n > slot).all(is_majority) {
            return Ok(false);
        }

        let range =
            SliceRange { service, partition, first: partition.first(), last: partition.first(), slot };
        for source in sources {
            let part = Part { service, partition, slot: slot.max(lowest(source.slots)) };
            // These requests are fenced, so the source no longer accepts ballots from before the loss.
            let lost_there = || slice::ask(shared, topology, source, range, None);
            let is_intact =
                |slice: Slice| slice.lost.is_some_and(|lost| RowKey::intersection(&own, &lost).is_empty());
            if !is_intact(lost_there().await?) {
                return Ok(false);
            }

            let positions = (partition.first(), partition.last());
            let pulled =
                pull(shared, topology, Source { slots: 0, ..source }, part, positions, |_| true).await?;
            if pulled.has_corrupt_rows || !is_intact(lost_there().await?) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn other_owners(&self) -> Vec<Source> {
        let n = self.topology.register_n_vals().max().unwrap_or(0);
        let owners = Quorums::new(self.topology.slots(self.partition), n).promisers().into_iter();
        owners
            .filter(|(node, _)| *node != self.shared.me)
            .map(|(node, slots)| Source { node, slots })
            .collect()
    }

    /// Returns the other owners that are up and intact, and the replication factors for which they are no majority,
    /// even together with this node.
    async fn intact_owners(&self, service: usize) -> (Vec<Source>, Vec<u8>) {
        let (shared, topology, partition) = (self.shared, self.topology, self.partition);
        let (part, reach) =
            (Part { service, partition, slot: 0 }, shared.reach(shared.master.services[service].code));
        let start = &(partition.first(), Bytes::new());
        let probes =
            self.other_owners().into_iter().filter(|owner| reach.up(owner.node)).map(|owner| async move {
                compare::missing_there(shared, topology, owner, part, (None, Some(start)), &[])
                    .await
                    .ok()
                    .map(|_| owner)
            });
        // Any single owner may have missed a chosen value, so the sources must form a majority.
        let sources: Vec<Source> = join_all(probes).await.into_iter().flatten().collect();
        let is_intact = |node| match node == shared.me {
            true => self.intact_from < u8::MAX,
            false => sources.iter().any(|source| source.node == node),
        };
        let is_lost =
            |n: &u8| *n > self.slot && !Quorums::new(topology.slots(partition), *n).can_promise(is_intact);
        let lost = topology.register_n_vals().filter(is_lost).collect();
        (sources, lost)
    }

    /// Removes the rows from before this node's ownership or loss that no source has. Rows with the replication
    /// factors in `lost` stay, since they may be the last replicas.
    async fn purge(&self, service: usize, sources: &[Source], lost: &[u8]) -> Result<(), Failure> {
        let (shared, topology, partition) = (self.shared, self.topology, self.partition);
        let (of, part) = (&shared.master.services[service], Part { service, partition, slot: 0 });
        let mut pages = TablePages::new(items_table(of.code), partition.positions().into_inner())
            .with_page_size(compare::ROWS_MAX, compare::BYTES_MAX);
        let mut after = None;
        while let Some(rows) = pages.next_unpaced(&*shared.durable).await.map_err(store_failed)? {
            let upto = rows.last().map(|(at, _)| (at.position, at.key.clone()));
            let mut suspects: Vec<(DetachedRegister, Digest)> = Vec::new();
            for (at, bytes) in rows {
                let Ok(Row { n_val, body: Body::Item(item), .. }) = of.row(&at, &bytes, false) else {
                    shared.durable.note_damaged(at);
                    return Err(not_ready("this node must first repair a corrupt register"));
                };
                if n_val > self.slot && n_val <= self.intact_from && !lost.contains(&n_val) {
                    let digest =
                        (of.digest)(&at.key, &item).map_err(|_| Failure::new(FailureCode::Corrupt))?;
                    suspects
                        .extend(DetachedRegister::decode(service, at, n_val, item).map(|row| (row, digest)));
                }
            }
            for source in sources {
                if suspects.is_empty() {
                    break;
                }
                let digests: Vec<Digest> = suspects.iter().map(|(.., digest)| *digest).collect();
                let places = (after.as_ref(), upto.as_ref());
                let missing =
                    compare::missing_there(shared, topology, *source, part, places, &digests).await?;
                // A source's stray replica proves nothing.
                let stays = |(index, (row, _)): &(usize, (DetachedRegister, Digest))| {
                    row.n <= lowest(source.slots) || missing.binary_search(index).is_ok()
                };
                suspects =
                    suspects.into_iter().enumerate().filter(stays).map(|(_, suspect)| suspect).collect();
            }
            let purge = |(row, digest)| purge_row(shared, topology, row, digest);
            stream::iter(suspects.into_iter().map(Ok)).try_for_each_concurrent(ROWS_AT_ONCE, purge).await?;
            after = upto;
        }
        Ok(())
    }
}

/// Removes a row that no source has. If an accepted loss may have dropped its write, the row is quarantined.
async fn purge_row(
    shared: &Arc<Shared>,
    topology: &Topology,
    row: DetachedRegister,
    digest: Digest,
) -> Result<(), Failure> {
    if row.predates_loss(shared) {
        // The read may need this transfer to finish, so a failure counts as a missing register.
        let current = row.read_current(shared).await.ok().flatten();
        if row.is_lost(shared, current.as_ref()) {
            row.quarantine(shared).map_err(store_failed)?;
        }
    }
    run_job(shared, topology, row.service, row.at, row.n, RegisterOp::Purge(digest)).await
}

/// The result of [`pull`].
pub(crate) struct PullSummary {
    pub(crate) rows: u64,
    /// The source could not read some rows.
    has_corrupt_rows: bool,
}

/// Takes the rows in a range whose ballots are higher at the source, if their replication factor is wanted. They are
/// not yet durable when this returns.
pub(crate) async fn pull(
    shared: &Arc<Shared>,
    topology: &Topology,
    from: Source,
    part: Part,
    (first, last): (Position, Position),
    is_wanted: impl Fn(u8) -> bool,
) -> Result<PullSummary, Failure> {
    let acceptor = shared.master.acceptors().of(&shared.master.services[part.service], part.partition);
    let before = first.0.checked_sub(1).filter(|_| first != part.partition.first());
    let mut after = before.map(|position| (Position(position), Bytes::new()));
    let mut summary = PullSummary { rows: 0, has_corrupt_rows: false };
    loop {
        turn::comes(&shared.env, &*shared.durable).await;
        let (began, collected) = (shared.env.now(), acceptor.lock().collected());
        let Difference { mut copies, damaged, next, .. } =
            compare::missing_here(shared, topology, from, part, (after.as_ref(), last)).await?;
        copies.retain(|copy| is_wanted(copy.n));
        summary.rows += copies.len() as u64;
        summary.has_corrupt_rows |= !damaged.is_empty();
        let bytes = copies.iter().map(|copy| (copy.key.len() + copy.item.len()) as u64).sum();
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        let copies = stream::iter(copies.into_iter().map(Ok));
        let written = copies.try_for_each_concurrent(ROWS_AT_ONCE, |copy| async move {
            let item = Msg::<Item>::from_bytes(copy.item)
                .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
            let at = shared.master.row(part.service, copy.position, copy.key);
            let op = RegisterOp::Copy { item: item.to_owned(), collected };
            run_job(shared, topology, part.service, at, copy.n, op).await
        });
        written.await?;
        after = next.filter(|(position, _)| *position <= last);
        if after.is_none() {
            return Ok(summary);
        }
        shared.yield_to_clients(began).await;
    }
}

/// Replaces a corrupt row by the newest one of a majority. The partition's version must have been raised since the
/// corruption was found. Returns false if too few intact replicas exist.
pub async fn repair(shared: &Arc<Shared>, topology: &Topology, at: &RowKey) -> Result<bool, Failure> {
    let services = &shared.master.services;
    let service = shared.master.register_services().find(|it| items_table(services[*it].code) == at.table);
    let Some(service) = service else { return Ok(true) };
    let partition = topology.partition(at.position);
    let (slot, slots) = (lowest(held_slots(topology, partition)), topology.slots(partition));
    // If the key itself is corrupt, it matches no position.
    let is_needed = (services[service].position)(&at.key) == at.position;
    if !is_needed && slot < u8::MAX {
        // Some key of the partition has lost its row, and must not read as absent.
        shared.master.acceptors().mark_lost(&[partition]).map_err(store_failed)?;
    }
    let n_vals: Vec<u8> = topology.register_n_vals().filter(|n| is_needed && *n > slot).collect();
    let n = n_vals.last().copied().unwrap_or(0);
    let target = Target::new(service, at.clone(), n, shared.env.now() + DEADLINE);
    let mut owners = Quorums::new(slots, n).promisers();
    owners.retain(|(node, _)| *node != shared.me);
    let mut phase = Phase::new(shared, topology, &target);
    phase.send(&owners, &Encoded::new(0, Action::Read { with_item: true }, false));
    phase.finish().await;

    let rows = phase.reports.iter().filter_map(|(node, report)| {
        let (header, (_, slots)) = (report.header?, owners.iter().find(|(owner, _)| owner == node)?);
        (header.n > lowest(*slots)).then_some((header.n, report.item.as_ref()?))
    });
    let newest = rows.max_by_key(|(_, item)| item.ballot);
    let n_vals = n_vals.into_iter().filter(|n| newest.is_none_or(|(stored, _)| stored == *n));
    let quorums: Vec<Quorums<'_>> = n_vals.map(|n| Quorums::new(slots, n)).collect();
    if !quorums.iter().all(|quorums| quorums.can_promise(|node| phase.has_agreed(node))) {
        let is_intact = |node| node != shared.me && !phase.lost.contains(&node);
        let all_answered =
            owners.iter().all(|(node, _)| phase.has_agreed(*node) || phase.lost.contains(node));
        if !(all_answered && shared.registers.repairs.is_loss_accepted(partition)) {
            return match quorums.iter().all(|quorums| quorums.can_promise(is_intact)) {
                true => Err(not_ready("too few replicas of the register have answered")),
                false => Ok(false),
            };
        }
    }
    let (n, item) = newest.filter(|(n, _)| *n > slot).map_or((0, None), |(n, item)| (n, Some(item.clone())));
    run_job(shared, topology, service, at.clone(), n, RegisterOp::Repair(item)).await?;
    Ok(true)
}

/// Runs a job on a local row, at the partition version of `topology`. Returns once its write is in memory.
async fn run_job(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    at: RowKey,
    n: u8,
    op: RegisterOp,
) -> Result<(), Failure> {
    let (sender, mut answer) = mpsc::unbounded_channel();
    let early = sender.clone();
    let reply = ReplyTo::new(move |outcome| drop(sender.send(outcome.map(drop))));
    let reply = reply.or_accepted(Some(Box::new(move || drop(early.send(Ok(()))))));
    shared.master.register_job(
        topology,
        (service, at, n),
        op,
        shared.env.now() + DEADLINE,
        reply,
        Default::default(),
    );
    answer.recv().await.unwrap_or_else(|| Err(Failure::new(FailureCode::Dropped)))
}

fn held_slots(topology: &Topology, partition: Partition) -> u16 {
    Quorums::new(topology.slots(partition), topology.replicas()).held_by(topology.me())
}

/// Returns the lowest slot of a mask, or `u8::MAX` if it is empty.
fn lowest(slots: u16) -> u8 {
    (0..16).find(|slot| slots >> slot & 1 == 1).unwrap_or(u8::MAX)
}

fn not_ready(why: &str) -> Failure {
    Failure::because(FailureCode::NotReady, why)
}

fn store_failed(error: StoreError) -> Failure {
    Failure::because(FailureCode::StoreFailed, error)
}
