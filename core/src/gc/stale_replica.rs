//! Stale replica check, `gate` in identifiers: a data directory that predates a garbage collection may hold deleted items
//! whose tombstones no node has any more.
//!
//! Before such a node serves, it compares each row with the other owners. A row that another owner holds identically
//! stays. A row that another owner's replica supersedes is removed. Any other row was either deleted since or written
//! only here: it is quarantined until an operator restores or discards it.
//!
//! Owners that are in this check themselves are skipped: they have missed the same deletes, and would wait for this
//! node.
//!
//! A directory is old if its peers remember a higher collection count for it than it has itself. Every data file has the
//! count, since an old copy that had also lost its only record would not know its age. Timestamps would not do: a clock that
//! was ahead during a collection would make an intact directory look old, and quarantine its undelivered writes.

use crate::{
    anti_entropy::compare::{self, Part, RowPlace, Source},
    dispatch::{Outgoing, Shared},
    handoff::{
        refill::slice::{self, Copy, SliceRange},
        transfer,
    },
    quorum::{Quorum, ReadRule},
    reply::{Failure, FailureCode, ReplyTo},
    request::{
        RequestError,
        read::{self, ReadSpec},
    },
    ring::{Occupant, Partition},
    store::{
        RangeQuery, RowKey, StoreError, TableId, Write,
        row::{Body, Row},
    },
    table_pages::TablePages,
    topology::Topology,
    vnode::{
        Absorbed, Digest, Storage,
        lane::job::hint_rows,
        master::{HintRemoval, absorb_body, core_message},
        schema::former,
        service::{items_table, quarantine_table},
    },
};
use bytes::Bytes;
use rondel_proto::{
    frame::{Head, flags},
    id::Position,
};
use std::{sync::Arc, time::Duration};

const ROWS_AT_ONCE: usize = 1_024;
const BYTES_AT_ONCE: usize = 1 << 20;
/// Timeout for removing or quarantining one row.
const ROW_DEADLINE: Duration = Duration::from_secs(30);
/// Pause before a failed comparison is retried.
const PAUSE: Duration = Duration::from_secs(1);

/// The progress of the check.
enum Cursor {
    /// At the start of a partition.
    At(Position),
    After(RowPlace),
}

/// Checks all rows of this node, and returns how many were quarantined. Waits for owners that are down.
pub(crate) async fn quarantine_stale_rows(shared: &Arc<Shared>) -> u64 {
    let mut aside = 0;
    let services = shared.master.services.iter().enumerate();
    // Registers are rebuilt from a majority instead.
    let services = services.filter(|(_, of)| !of.holds_registers());
    for (service, _) in services.filter(|(_, of)| of.storage == Storage::Durable && !of.is_former()) {
        let mut next = Some(Cursor::At(Position(0)));
        while let Some(cursor) = &next {
            // The topology may change, and the ring be split, while the check waits for other owners.
            let Some(topology) = shared.topology() else { return aside };
            let (partition, after) = match cursor {
                Cursor::At(position) => (topology.partition(*position), None),
                Cursor::After(place) => (topology.partition(place.0), Some(place.clone())),
            };
            match sift_slice(shared, topology, service, partition, after).await {
                Ok((set_aside, reached)) => {
                    aside += set_aside;
                    next = reached.map(Cursor::After).or(partition.end().map(Cursor::At));
                }
                Err(failure) => {
                    tracing::info!(%failure, "the stale replica check cannot run yet");
                    shared.env.sleep(PAUSE).await;
                }
            }
        }
    }
    aside
}

async fn sift_slice(
    shared: &Arc<Shared>,
    topology: Arc<Topology>,
    service: usize,
    partition: Partition,
    after: Option<RowPlace>,
) -> Result<(u64, Option<RowPlace>), Failure> {
    let service = former::in_use(&shared.master.services, &topology, service);
    let of = &shared.master.services[service];
    let (rows, next) =
        rows(shared, items_table(of.code), (partition.first(), partition.last()), after.clone()).await?;
    if rows.is_empty() {
        return Ok((0, None));
    }
    let mut owners = other_owners(&topology, partition);
    let at_gate = shared.gc.progress.others_at_gate();
    if !owners.is_empty() && owners.iter().all(|owner| at_gate.contains(&owner.node)) {
        // All replicas are stale, as after a cluster restore, so no node has anything newer.
        return Ok((0, None));
    }
    owners.retain(|owner| !at_gate.contains(&owner.node));
    let mut held: Vec<(RowKey, Bytes, Digest)> = Vec::new();
    for (at, bytes) in rows {
        // Corrupt rows are left to the usual repair.
        if let Ok(Row { body: Body::Item(item), .. }) = of.row(&at, &bytes, false)
            && let Ok(digest) = (of.digest)(&at.key, &item)
        {
            held.push((at, item, digest));
        }
    }
    let digests: Vec<Digest> = held.iter().map(|(.., digest)| *digest).collect();
    let mut is_elsewhere = vec![false; held.len()];
    for owner in &owners {
        let source = Source::owner(&topology, partition, *owner);
        let part = Part { service, partition, slot: 0 };
        let places = (after.as_ref(), next.as_ref());
        let missing = compare::missing_there(shared, &topology, source, part, places, &digests).await?;
        is_elsewhere.iter_mut().enumerate().for_each(|(row, there)| *there |= !missing.contains(&row));
    }
    let mut aside = 0;
    // Collections do not ask a node that is neither listed nor draining, so it must keep no replica at all.
    let may_keep = topology.is_listed(partition) || topology.draining_since(shared.me).is_some();
    for ((at, item, _), is_there) in
        held.into_iter().zip(is_elsewhere).filter(|(_, there)| !(*there && may_keep))
    {
        // Another version of the key is no reason to keep this row: a merge could bring back a deleted sibling.
        let mut is_replaced = is_there;
        for owner in owners.iter().filter(|_| !is_there) {
            let wanted = SliceRange { service, partition, first: at.position, last: at.position, slot: 0 };
            let source = Source::owner(&topology, partition, *owner);
            let copies = slice::ask(shared, &topology, source, wanted, None).await?.copies;
            let theirs = copies.into_iter().find(|copy| copy.key == at.key);
            is_replaced |=
                theirs.is_some_and(|copy| matches!((of.merge)(&copy.item, &item), Ok(Absorbed::Unchanged)));
        }
        if !is_replaced {
            remove_hints(shared, &topology, service, &at).await?;
        }
        let (reply, answer) = ReplyTo::channel();
        shared.master.set_aside(service, partition, at, !is_replaced, shared.env.now() + ROW_DEADLINE, reply);
        answer.await?;
        aside += u64::from(!is_replaced);
    }
    Ok((aside, next))
}

/// Removes the hints of an item that is about to be quarantined. They could never be delivered, so they would stay
/// counted, and keep a draining node from its release. If an operator restores the item, it goes to all its owners.
async fn remove_hints(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    item: &RowKey,
) -> Result<(), Failure> {
    let hints = hint_rows(&shared.master.services[service], item, topology.replicas());
    let values = shared.durable.read(hints.clone()).await;
    let values = values.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    for (at, expected) in hints.into_iter().zip(values).filter_map(|(at, value)| Some((at, value?))) {
        let ((reply, answer), deadline) = (ReplyTo::channel(), shared.env.now() + ROW_DEADLINE);
        let partition = topology.partition(at.position);
        shared.master.remove_hint(HintRemoval { service, partition, at, expected, deadline, reply });
        answer.await?;
    }
    Ok(())
}

fn other_owners(topology: &Topology, partition: Partition) -> Vec<Occupant> {
    let write_sets = topology.slots(partition).slots.iter().flat_map(|entry| entry.write_set());
    let mut owners: Vec<Occupant> = write_sets.filter(|owner| owner.node != topology.me().node).collect();
    owners.sort_unstable();
    owners.dedup();
    owners
}

async fn rows(
    shared: &Shared,
    table: TableId,
    (first, last): (Position, Position),
    after: Option<RowPlace>,
) -> Result<(Vec<(RowKey, Bytes)>, Option<RowPlace>), Failure> {
    let (rows_max, bytes_max) = (ROWS_AT_ONCE, BYTES_AT_ONCE);
    let slice = shared.durable.range(RangeQuery { table, first, last, after, rows_max, bytes_max }).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    let next = slice.rows.last().filter(|_| !slice.end).map(|(at, _)| (at.position, at.key.clone()));
    Ok((slice.rows, next))
}

/// What to do with quarantined items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuarantineAction {
    /// Leave them in quarantine.
    Keep,
    /// Merge them into the replicas.
    Restore,
    /// Delete them.
    Discard,
}

/// Applies `what` to all quarantined items, and returns their number. `restore_register` writes back a register of a service,
/// and returns whether it could. An item that can't be restored stays in quarantine, and is not counted.
pub(crate) async fn process_quarantine<F: Future<Output = Result<bool, Failure>>>(
    shared: &Arc<Shared>,
    what: QuarantineAction,
    restore_register: impl Fn(usize, Copy) -> F,
) -> Result<u64, Failure> {
    let failed = |error: StoreError| Failure::because(FailureCode::StoreFailed, error);
    let mut services: Vec<_> = shared.master.services.iter().filter(|of| !of.is_former()).collect();
    // Registers come last, because their values may refer to items.
    services.sort_by_key(|of| of.holds_registers());

    let mut count = 0;
    for of in services {
        let mut pages =
            TablePages::all(quarantine_table(of.code)).with_page_size(ROWS_AT_ONCE, BYTES_AT_ONCE);
        while let Some(rows) = pages.next_unpaced(&*shared.durable).await.map_err(failed)? {
            for (at, value) in rows {
                if what == QuarantineAction::Restore {
                    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
                    let service = former::in_use(&shared.master.services, &topology, of.home);
                    let Some((n, item)) = shared.master.services[service].layouts.decode_quarantined(&value)
                    else {
                        continue;
                    };
                    let partition = topology.partition(at.position);
                    let part = Part { service, partition, slot: 0 };
                    let copy = Copy { position: at.position, key: at.key.clone(), n, item };
                    if of.holds_registers() {
                        if !restore_register(service, copy).await? {
                            continue;
                        }
                    } else if is_folded_since(shared, &topology, service, &copy).await? {
                        continue;
                    } else if topology.is_mine(partition, copy.n) {
                        let own_slots = topology.my_slots(partition);
                        transfer::absorb(shared, &topology, part, own_slots, copy, 0).await?;
                    } else {
                        give_to_owners(shared, &topology, part, &copy).await?;
                    }
                }
                if what != QuarantineAction::Keep {
                    shared.durable.apply(vec![Write { at, value: None }]).map_err(failed)?;
                }
                count += 1;
            }
        }
    }
    Ok(count)
}

/// Returns whether an old replica must not be merged, because its owners have folded writes that it still holds singly.
pub(crate) async fn is_folded_since(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    service: usize,
    old: &Copy,
) -> Result<bool, Failure> {
    let Some(folding) = shared.master.services[service].folding else { return Ok(false) };

    let n = old.n.clamp(1, topology.replicas());
    let need = n / 2 + 1;
    let spec = ReadSpec {
        service,
        at: shared.master.row(service, old.position, old.key.clone()),
        quorum: Quorum { n, need, durable: need, owners: 0, nodes: 0, strict: false },
        rule: ReadRule { notfound_ok: true, basic_quorum: false },
        deadline: shared.env.now() + ROW_DEADLINE,
    };
    // The old replica may be the very one for whose sake an absent key is an error.
    let loss = topology.lost_sole_owner(n.into(), old.position).map(|removed| removed.loss());
    let current = match read::read(shared, topology, spec).await {
        Ok(found) => found.item,
        Err(RequestError::Uncovered { failure, .. }) if loss.is_some_and(|loss| failure.detail == loss) => {
            None
        }
        Err(error) => return Err(Failure::because(FailureCode::NotReady, error)),
    };

    let is_folded = current.is_some_and(|current| (folding.is_folded_since)(&current, &old.item));
    if is_folded {
        tracing::warn!(key = ?old.key, "an old replica is skipped: its counters were folded since, and would count twice");
    }
    Ok(is_folded)
}

/// Merges a replica into the rows of all its owners. A node that is no owner has no hint that would deliver it, and
/// can't store it at all if the partition does not list the node.
pub(crate) async fn give_to_owners(
    shared: &Arc<Shared>,
    topology: &Topology,
    part: Part,
    copy: &Copy,
) -> Result<(), Failure> {
    let (slots, n) = (topology.slots(part.partition), usize::from(copy.n.max(1)));
    let body = absorb_body(copy.n, &copy.item);
    for owner in slots.slots.iter().take(n).flat_map(|slot| slot.write_set()) {
        let head = Head {
            flags: flags::REPAIR,
            slots: slots.written_slots(owner, n),
            ver: slots.ver,
            position: copy.position,
            ..shared.head(part.service, core_message::ABSORB)
        };
        let deadline = shared.env.now() + ROW_DEADLINE;
        let outgoing = Outgoing { head, key: copy.key.clone(), body: body.clone(), deadline };
        shared.ask_bulk(owner.node, part.service, outgoing).await?;
    }
    Ok(())
}
