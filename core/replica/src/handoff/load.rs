//! Bulk loading: merges items with new keys into all their owners, in batches and without a coordinator.
//!
//! The loader first asks every owner which of the keys it lacks, and then sends the items of those that all owners lack, as
//! [hinted handoff](super::hinted::batch) does.

use super::hinted::batch;
use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode, Outcome},
    request::{ITEM_BYTES_MAX, Service},
    ring::{Arcs, Occupant, Partition},
    store::{RowKey, RowReader},
    topology::Topology,
    vnode::{
        Vnode,
        master::{core_message, fence},
    },
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, future::join_all, stream};
use rondel_proto::{
    Msg,
    frame::{Head, KEY_BYTES_MAX, flags},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Maximum items and bytes in one message.
const BATCH_ITEMS_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCHES_AT_ONCE: usize = 4;
/// No longer than the timeout of hinted handoff, so that tombstone garbage collection outwaits an item in flight.
const DEADLINE: Duration = Duration::from_secs(10);

/// Items of one partition that have the same number of replicas.
struct Batch {
    partition: Partition,
    n: u8,
    /// Each with its index in the request.
    items: Vec<(usize, RowKey, Bytes)>,
    bytes: usize,
}

impl<V: Vnode> Service<V> {
    /// Stores items, each given with its key and its number of replicas, as they are: no handler runs. An item is stored
    /// only if no owner has a row of its key, not even a tombstone. Returns for each item whether all owners have it
    /// durably now.
    ///
    /// The caller must write the other items with [`Service::update`]. Some owners may have such an item already. Nothing is
    /// loaded where an owner is down, may have missed writes, or runs an earlier release, nor while the cluster has a link.
    pub async fn load_absent(&self, items: &[(Bytes, u8, Msg<V::Item>)]) -> Vec<bool> {
        let (shared, mut loaded) = (&self.shared, vec![false; items.len()]);
        let Ok(topology) = shared.topology_for_requests() else { return loaded };
        // Real-time replication sends only coordinated writes, and some buckets are replicated in no other way.
        if shared.in_use(self.index) != self.index || !topology.links().is_empty() {
            return loaded;
        }
        let (mut open, mut batches) = (BTreeMap::<(Partition, u8), Batch>::new(), Vec::new());
        for (index, (key, n, item)) in items.iter().enumerate() {
            let (n, item) = (*n, item.bytes().clone());
            if key.len() > KEY_BYTES_MAX
                || item.len() > ITEM_BYTES_MAX
                || !(1..=topology.replicas()).contains(&n)
            {
                continue;
            }
            let at = shared.master.row(self.index, V::position(key), key.clone());
            let partition = topology.partition(at.position);
            let batch =
                open.entry((partition, n)).or_insert(Batch { partition, n, items: Vec::new(), bytes: 0 });
            batch.bytes += key.len() + item.len();
            batch.items.push((index, at, item));
            if batch.items.len() >= BATCH_ITEMS_MAX || batch.bytes >= BATCH_BYTES_MAX {
                batches.extend(open.remove(&(partition, n)));
            }
        }
        batches.extend(open.into_values());
        let loads: Vec<_> =
            batches.into_iter().map(|batch| batch.load(shared, &topology, self.index)).collect();
        let indexes: Vec<Vec<usize>> = stream::iter(loads).buffer_unordered(BATCHES_AT_ONCE).collect().await;
        indexes.into_iter().flatten().for_each(|index| loaded[index] = true);
        loaded
    }
}

impl Batch {
    /// Returns the indexes of the items that all owners have taken.
    async fn load(mut self, shared: &Arc<Shared>, topology: &Topology, service: usize) -> Vec<usize> {
        let (slots, reach) =
            (topology.slots(self.partition), shared.reach(shared.master.services[service].code));
        let owners: BTreeSet<Occupant> = slots.owners(self.n.into()).collect();
        if !slots.is_stable() || !owners.iter().all(|owner| reach.up(owner.node)) {
            return Vec::new();
        }
        for message in [core_message::ABSENT, core_message::HAND_OVER] {
            if self.items.is_empty() {
                break;
            }
            let mut body = BytesMut::new();
            for (_, at, item) in &self.items {
                batch::put(&mut body, at, self.n, if message == core_message::ABSENT { &[] } else { item });
            }
            let (body, deadline) = (body.freeze(), shared.env.now() + DEADLINE);
            let ask = async |owner: &Occupant| {
                let head = Head {
                    flags: flags::REPAIR,
                    slots: slots.written_slots(*owner, self.n.into()),
                    ver: slots.ver,
                    position: self.partition.first(),
                    ..shared.head(service, message)
                };
                let body = body.clone();
                match (owner.node == shared.me, message) {
                    (true, core_message::ABSENT) => serve(shared, topology, service, &head, body).await,
                    (true, _) => batch::serve(shared, topology, service, &head, body, deadline).await,
                    (false, _) => {
                        shared
                            .ask_bulk(
                                owner.node,
                                service,
                                Outgoing { head, key: Bytes::new(), body, deadline },
                            )
                            .await
                    }
                }
            };
            let answers = join_all(owners.iter().map(ask)).await;
            let all_say_yes =
                |place: usize| answers.iter().all(|it| it.as_ref().is_ok_and(|it| it.get(place) == Some(&1)));
            let mut places = 0..;
            self.items.retain(|_| places.next().is_some_and(all_say_yes));
        }
        self.items.into_iter().map(|(index, ..)| index).collect()
    }
}

/// Answers for each key whether this owner has no row of it, and has missed no write of it.
pub async fn serve(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    head: &Head,
    mut body: Bytes,
) -> Outcome {
    let partition = topology.partition(head.position);
    fence(topology, partition, head)?;
    if shared.handoff.missed_writes.lacks(Arcs::of(partition), shared.env.now()).is_some()
        || shared.durable.has_gaps()
    {
        return Err(Failure::because(FailureCode::NotReady, "this owner may have missed writes"));
    }
    let mut keys = Vec::new();
    while !body.is_empty() {
        let entry = batch::take(&mut body).filter(|(position, ..)| partition.contains(*position));
        let (position, key, _) =
            entry.ok_or_else(|| Failure::because(FailureCode::BadRequest, "a malformed list of keys"))?;
        keys.push(shared.master.row(service, position, key));
    }

    let mut rows = RowReader::new(&**shared.store(shared.master.services[service].storage), &keys);
    let mut absent = Vec::with_capacity(keys.len());
    let failed = |error| Failure::because(FailureCode::StoreFailed, error);
    while let Some(slice) = rows.next_slice().await.map_err(failed)? {
        absent.extend(slice.iter().map(|row| u8::from(row.is_none())));
    }
    Ok(absent.into())
}
