//! The source of cross-cluster replication: serves this node's part of the ring to the other cluster. It only reads.

use super::{
    message::{CellRange, LinkFetched, LinkMap, LinkRow, LinkRows, RowDigest},
    record::endpoints_of,
    scope::Scope,
};
use crate::{
    anti_entropy::{
        compare::digest_of,
        exchange::{comparable, uncompared_since},
    },
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::missed as hint_discovery,
    ring::{Arcs, Partition, REPLICAS_MAX},
    store::{
        CellSums, RowKey, StoreError, range_of_cell,
        row::{Body, Row},
    },
    table_pages::TablePages,
    topology::Topology,
    vnode::{master::core_message, service::items_table},
};
use rondel_proto::id::{NodeId, Position};
use rustc_hash::FxHashSet;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Maximum rows per read, and bytes per reply.
pub(super) const ROWS_MAX: usize = 4_096;
pub(super) const BYTES_MAX: usize = 1 << 20;
/// The sink waits long for a reply that may be on its way, so a hung disk must fail the request here.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Rows processed between yields.
const ROWS_PER_TURN: usize = 32;
/// The slots among which a write with the default `n_val` finds its quorum.
const DEFAULT_QUORUM_SLOTS: usize = 3;

/// What a reply does with a row of more than `BYTES_MAX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LargeRows {
    Send,
    Name,
}

/// Returns the index of the service with this code. Fails if its schema version here is not `layout`.
pub fn service(shared: &Shared, code: u32, layout: u64) -> Result<usize, Failure> {
    let service = shared.master.service(code).filter(|service| shared.master.services[*service].is_durable());
    let service = shared.in_use(service.ok_or_else(|| Failure::new(FailureCode::Unsupported))?);
    if layout_of(shared, service) == layout {
        return Ok(service);
    }
    Err(Failure::because(
        FailureCode::Unsupported,
        "the other cluster runs another release: upgrade the older one",
    ))
}

/// Returns the schema hash of a service's items.
pub fn layout_of(shared: &Shared, service: usize) -> u64 {
    let mut table = shared.master.services[service].table.iter();
    table.find(|listed| listed.id == core_message::ABSORB).map_or(0, |listed| listed.released)
}

/// Returns the partition's first owner that is up; `None` while its slots move. Slot 0 holds every item.
pub(crate) fn first_up(shared: &Shared, topology: &Topology, partition: Partition) -> Option<NodeId> {
    let slots = topology.slots(partition);
    let peers = shared.peers();
    let is_up = |node: &NodeId| *node == shared.me || peers.get(node).is_some_and(|peer| peer.up);
    slots.is_stable().then(|| slots.owners(REPLICAS_MAX).map(|owner| owner.node).find(is_up)).flatten()
}

/// Returns this cluster's partition map.
pub fn map(shared: &Shared, topology: &Topology, settings: [u8; 32]) -> LinkMap {
    let door_of = |node: NodeId| {
        let at = topology.members.keys().position(|member| *member == node)?;
        u16::try_from(at).ok()
    };
    let placement = topology.placement();
    let owners = placement.iter().map(|(at, _)| first_up(shared, topology, at).and_then(door_of));
    LinkMap {
        cluster: topology.cluster.clone(),
        doors: endpoints_of(topology),
        bits: placement.bits.get(),
        owners: owners.collect(),
        settings,
    }
}

/// Returns the ranges in which this node may lack writes that other owners have acknowledged.
pub async fn missed(shared: &Arc<Shared>, topology: &Topology) -> Arcs {
    // A node that has just been cut off knows neither that nor what it has missed, so it asks the others.
    let owned =
        Vec::from_iter(topology.placement().written_by(topology.me()).map(|(partition, _)| partition));
    let Ok(reports) = hint_discovery::ask_about(shared, topology, &owned).await else { return Arcs::ALL };

    let peers = shared.peers();
    let is_down = |node: &NodeId| peers.get(node).is_some_and(|peer| !peer.up);
    if 2 * peers.keys().filter(|node| is_down(node)).count() > peers.len() + 1 {
        return Arcs::ALL;
    }

    let mut missed = shared.handoff.missed_writes.incomplete(shared.env.now());
    for partition in owned {
        let slots = topology.slots(partition);
        let owners = BTreeSet::from_iter(slots.owners(DEFAULT_QUORUM_SLOTS).map(|owner| owner.node));
        let is_outvoted = 2 * owners.iter().filter(|node| is_down(node)).count() > owners.len();
        if is_outvoted || reports.is_owed_here(shared.me, partition, &[]) {
            missed.add(Arcs::of(partition));
        }
    }

    // A member that is down can't report its hints, but the other owners have those writes.
    if let Some(since) = peers.values().filter(|peer| !peer.up).filter_map(|peer| peer.down_since).max() {
        missed.add(uncompared_since(shared, topology, since));
    }
    missed
}

/// Returns the hash of each range; `None` for a range that this node can't compare now.
pub fn sums(shared: &Shared, topology: &Topology, service: usize, of: &[CellRange]) -> Vec<Option<u64>> {
    cells(shared, topology, service, of)
        .unwrap_or_else(|| of.iter().map(|range| sum(shared, topology, service, *range)).collect())
}

/// Fast path for consecutive single leaves of one partition, which needs only one lookup.
fn cells(shared: &Shared, topology: &Topology, service: usize, of: &[CellRange]) -> Option<Vec<Option<u64>>> {
    let follow = |cells: &[CellRange]| cells[0].last.checked_add(1) == Some(cells[1].first);
    if !of.iter().all(|range| range.first == range.last) || !of.windows(2).all(follow) {
        return None;
    }
    let range = (range_of_cell(of.first()?.first.into()).0, range_of_cell(of.last()?.last.into()).1);
    comparable(shared, topology, service, within_one(topology, range.0, range.1)?.index())?;
    let of = &shared.master.services[service];
    let CellSums { sums, undigested } = shared.store(of.storage).sums(items_table(of.code), range, 0)?;
    Some(sums.into_iter().zip(undigested).map(|(sum, undigested)| (undigested == 0).then_some(sum)).collect())
}

fn sum(shared: &Shared, topology: &Topology, service: usize, of: CellRange) -> Option<u64> {
    let (first, last) = of.positions();
    let partition = within_one(topology, first, last)?;
    comparable(shared, topology, service, partition.index())?;
    let of = &shared.master.services[service];
    let (sum, undigested) = shared.store(of.storage).sum(items_table(of.code), (first, last), 0)?;
    (undigested == 0).then_some(sum)
}

/// Returns the partition that contains both positions, if there is one.
fn within_one(topology: &Topology, first: Position, last: Position) -> Option<Partition> {
    let partition = topology.partition(first);
    (first <= last && partition.contains(last)).then_some(partition)
}

/// Returns the replicated rows between two positions that are not among the requester's digests.
pub async fn rows(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    (first, last): (Position, Position),
    digests: Vec<u64>,
    scope: &Scope,
    large_rows: LargeRows,
) -> Result<LinkFetched, Failure> {
    let not_now =
        || Failure::because(FailureCode::NotReady, "this node cannot serve that part of the ring now");
    let partition = within_one(topology, first, last).ok_or_else(not_now)?;
    comparable(shared, topology, service, partition.index()).ok_or_else(not_now)?;
    let (of, known) = (&shared.master.services[service], digests.into_iter().collect::<FxHashSet<u64>>());
    let (mut found, mut bytes) = (LinkRows { upto: last, unread: 0, rows: Vec::new() }, 0);
    let store = &**shared.store(of.storage);
    let mut pages = TablePages::new(items_table(of.code), (first, last)).with_page_size(ROWS_MAX, BYTES_MAX);
    let mut reached = None;
    let mut large = None;

    'pages: while let Some(rows) = read_in_time(shared, pages.next_unpaced(store)).await? {
        for (number, (at, row)) in rows.into_iter().enumerate() {
            if number % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                tokio::task::yield_now().await;
            }
            // Keys at one position stay in one reply, so that a position can serve as the cursor.
            let is_full = bytes >= BYTES_MAX || large.is_some();
            if let Some(reached) = reached.filter(|reached| is_full && *reached != at.position) {
                found.upto = reached;
                break 'pages;
            }
            reached = Some(at.position);
            match (digest_of(of, &at, &row), of.row(&at, &row, false)) {
                (Some(digest), _) if known.contains(&digest.0) => {}
                _ if !scope.of(of.name, &at.key).compared => {}
                (_, Ok(Row { body: Body::Item(item), .. }))
                    if !shared.master.check_size(service, partition, &at, item.len()) =>
                {
                    found.unread += 1;
                }
                (Some(_), Ok(Row { body: Body::Item(item), .. }))
                    if item.len() > BYTES_MAX && large_rows == LargeRows::Name =>
                {
                    large = Some(at.position);
                }
                (Some(_), Ok(Row { body: Body::Item(item), .. })) => {
                    bytes += at.key.len() + item.len();
                    found.rows.push(LinkRow { key: at.key.to_vec(), item: item.to_vec() });
                }
                _ => found.unread += 1,
            }
        }
    }

    shared.handoff.transfer_limit.take(&shared.env, bytes as u64).await;
    Ok(LinkFetched { rows: found, large })
}

/// Returns for each row whether [`rows`] would send it now, with the same digest.
pub async fn confirm(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    rows: Vec<RowDigest>,
    scope: &Scope,
) -> Result<Vec<bool>, Failure> {
    let of = &shared.master.services[service];
    let mut confirmed = Vec::new();
    for RowDigest { key, digest } in rows {
        let at = RowKey { table: items_table(of.code), position: (of.position)(&key), key: key.into() };
        let is_served = comparable(shared, topology, service, topology.partition(at.position).index())
            .is_some()
            && scope.of(of.name, &at.key).compared;

        let row =
            read_in_time(shared, shared.store(of.storage).read(vec![at.clone()])).await?.pop().flatten();
        let held = row.and_then(|row| digest_of(of, &at, &row));
        confirmed.push(is_served && held.is_some_and(|held| held.0 == digest));
    }
    Ok(confirmed)
}

async fn read_in_time<T>(
    shared: &Shared,
    read: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, Failure> {
    let read = shared.env.timeout(READ_TIMEOUT, read).await;
    let read =
        read.map_err(|_| Failure::because(FailureCode::StoreFailed, "the other cluster's disk hangs"))?;
    read.map_err(|error| Failure::because(FailureCode::StoreFailed, error))
}
