//! A validated ring, and the choice among a key's owners.

use super::pool::{Dialer, Pool, Route};
use bytes::Bytes;
use rondel_proto::{
    position::{Placement, key_position},
    riak::ring::{BUCKET_ENTRY_BYTES, RondelRingResp, RondelRingType, RoutingKey, bucket_hash},
};
use std::{collections::BTreeMap, sync::Arc};

/// Bounds on what a response may claim. The first two are those of every cluster.
const BITS_MAX: u32 = 15;
const REPLICAS_MAX: u32 = 16;
const MEMBERS_MAX: usize = 4_096;
const ID_BYTES_MAX: usize = 64;

/// The owners of all partitions, with the connections to them.
#[derive(Debug)]
pub(super) struct Ring {
    pub(super) lineage: Bytes,
    pub(super) epoch: u64,
    pub(super) hash: Bytes,
    bits: u32,
    replicas: usize,
    /// For each partition and then each slot, an index into `members`. One beyond them stands for no member.
    owners: Vec<u16>,
    members: Vec<Member>,
    types: BTreeMap<Vec<u8>, Kind>,
}

#[derive(Debug)]
struct Member {
    zone: String,
    is_available: bool,
    /// `None` if the member advertises no address.
    pool: Option<Arc<Pool>>,
}

/// How a bucket type places its keys.
#[derive(Debug)]
struct Kind {
    placement: Placement,
    n_val: usize,
    is_consistent: bool,
    /// The `n_val` of each bucket that has its own, by [`bucket_hash`].
    buckets: BTreeMap<u64, u8>,
}

impl Ring {
    /// Validates a response. The connections of `previous`, a ring of the same lineage, are kept.
    pub(super) fn new(
        response: &RondelRingResp,
        previous: Option<&Self>,
        dialer: &Arc<Dialer>,
    ) -> Result<Self, &'static str> {
        let &RondelRingResp { bits, replicas, epoch, .. } = response;
        if !(1..=BITS_MAX).contains(&bits) || !(1..=REPLICAS_MAX).contains(&replicas) {
            return Err("the ring has an impossible size");
        }
        if response.owners.len() != (2 * replicas as usize) << bits {
            return Err("the ring does not name one owner for each slot");
        }
        if response.members.len() > MEMBERS_MAX {
            return Err("the ring has too many members");
        }
        if [&response.lineage, &response.hash].iter().any(|id| !(1..=ID_BYTES_MAX).contains(&id.len())) {
            return Err("the ring has no valid lineage or hash");
        }
        // Copies, because a slice would keep the whole response in memory.
        let [lineage, hash] = [&response.lineage, &response.hash].map(|id| Bytes::copy_from_slice(id));
        let known = previous.iter().flat_map(|ring| &ring.members).filter_map(|member| member.pool.as_ref());
        let mut pools: BTreeMap<&str, Arc<Pool>> = known.map(|pool| (pool.address(), pool.clone())).collect();
        let mut members = Vec::new();
        for member in &response.members {
            let address = member.address.as_str();
            let pool = (!address.is_empty()).then(|| {
                pools.entry(address).or_insert_with(|| Pool::new(address, &lineage, dialer)).clone()
            });
            members.push(Member { zone: member.zone.clone(), is_available: member.available, pool });
        }
        let owners = response.owners.as_chunks().0.iter().map(|owner| u16::from_be_bytes(*owner)).collect();
        let types =
            response.types.iter().filter_map(|kind| Some((kind.name.to_vec(), Kind::new(kind)?))).collect();
        Ok(Self { lineage, epoch, hash, bits, replicas: replicas as usize, owners, members, types })
    }

    pub(super) fn partitions(&self) -> usize {
        1 << self.bits
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns the connection pools of the available members.
    pub(super) fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.members.iter().filter(|member| member.is_available).filter_map(|member| member.pool.as_ref())
    }

    /// Returns the connected owners of a key, best first. There are none for a bucket type that the ring lacks.
    ///
    /// Writes follow slot order: with one coordinator, a key's version vector stays short, and consensus has one
    /// proposer. A read goes to the less busy of two owners, which `turn` selects, and to those in `zone` before others.
    pub(super) fn routes(&self, key: &RoutingKey<'_>, zone: Option<&str>, turn: usize) -> Vec<Route> {
        let Some(kind) = self.types.get(key.kind) else { return Vec::new() };
        let position = key_position(key.kind, key.bucket, key.key, kind.placement);
        let partition = usize::try_from(position.0 >> (u64::BITS - self.bits)).unwrap_or(usize::MAX);
        let slots = self.owners.chunks_exact(self.replicas).nth(partition).unwrap_or_default();
        let mut owners: Vec<Candidate<'_>> = Vec::with_capacity(slots.len());
        for owner in slots.iter().take(kind.n_val_of(key.bucket)) {
            let Some(Member { zone: its_zone, is_available: true, pool: Some(pool) }) =
                self.members.get(usize::from(*owner))
            else {
                continue;
            };
            // A small cluster gives one node several slots of a partition.
            if !owners.iter().any(|known| Arc::ptr_eq(known.pool, pool)) {
                let is_remote = zone.is_some_and(|zone| zone != its_zone);
                owners.extend(pool.load().map(|load| Candidate { pool, is_remote, load }));
            }
        }
        if !key.is_write && !kind.is_consistent {
            owners.sort_by_key(|owner| owner.is_remote);
            let nearest = owners.chunk_by_mut(|a, b| a.is_remote == b.is_remote).next().unwrap_or_default();
            nearest.rotate_left(turn % nearest.len().max(1));
            if let [first, second, ..] = nearest
                && second.load < first.load
            {
                std::mem::swap(first, second);
            }
        }
        owners.into_iter().map(|owner| Route(owner.pool.clone())).collect()
    }
}

struct Candidate<'a> {
    pool: &'a Arc<Pool>,
    /// Whether the owner is outside the client's zone.
    is_remote: bool,
    load: usize,
}

impl Kind {
    /// Returns `None` for a placement that only a later release knows.
    fn new(kind: &RondelRingType) -> Option<Self> {
        let entries = kind.buckets.as_chunks::<BUCKET_ENTRY_BYTES>().0.iter();
        Some(Self {
            placement: Placement::from_number(kind.placement.try_into().ok()?)?,
            n_val: kind.n_val as usize,
            is_consistent: kind.consistent,
            buckets: entries.map(|&[hash @ .., n_val]| (u64::from_be_bytes(hash), n_val)).collect(),
        })
    }

    fn n_val_of(&self, bucket: &[u8]) -> usize {
        if self.buckets.is_empty() {
            return self.n_val;
        }
        self.buckets.get(&bucket_hash(bucket)).map_or(self.n_val, |n_val| usize::from(*n_val))
    }
}
