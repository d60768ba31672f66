//! The ring for ring-aware clients: the owners of all slots, their addresses, and how each bucket type places its keys.

use super::{Needs, On, Operation, Permission::GetPreflist, Side, error::Error, services::Services};
use crate::pbc::LISTENER;
use bytes::{BufMut as _, Bytes};
use parking_lot::Mutex;
use rondel_core::{
    node::{RouteMember, Routes},
    proto::id::Lineage,
    request::RequestError,
};
use rondel_proto::riak::ring::{
    BUCKET_ENTRY_BYTES, NO_OWNER, RondelRingMember, RondelRingResp, RondelRingType, bucket_hash,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a response is reused, so that the cost of a large ring does not grow with the number of clients.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// The most bucket types in a response. Clients send the requests of further types to their seeds.
const TYPES_MAX: usize = 8_192;
/// The most bytes of bucket types in a response. With the largest ring and 1,024 members, it still fits a frame.
const TYPES_BYTES_MAX: usize = 2 << 20;

/// The last complete response, and when it was built.
pub(super) type RingCache = Arc<Mutex<Option<(Instant, Arc<RondelRingResp>)>>>;

/// Returns the ring, unless the client has it.
pub(crate) struct Ring {
    pub(crate) known_hash: Bytes,
}

impl Operation for Ring {
    type Answer = RondelRingResp;

    fn needs(&self) -> Needs<'_> {
        Needs { all: &[GetPreflist], on: On::Cluster }
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        let ring = current(on)?;
        Ok(if ring.hash == self.known_hash { ring.unchanged() } else { RondelRingResp::clone(&ring) })
    }
}

/// Returns only the ring's lineage. A client asks for it when it connects to an advertised address.
pub(crate) struct RingLineage;

impl Operation for RingLineage {
    type Answer = RondelRingResp;

    // It is part of connecting, so it is neither billed nor rate limited.
    const IS_REQUEST: bool = false;

    fn needs(&self) -> Needs<'_> {
        Needs { all: &[GetPreflist], on: On::Cluster }
    }

    async fn run(self, on: &Services) -> Result<Self::Answer, Error> {
        Ok(of_lineage(on.registry.cluster().serving_lineage().ok_or_else(not_serving)?))
    }
}

fn current(on: &Services) -> Result<Arc<RondelRingResp>, Error> {
    let cluster = on.registry.cluster();
    let (now, mut cache) = (cluster.env().now(), on.ring.lock());
    if let Some((_, ring)) = cache.as_ref().filter(|(built, _)| now < *built + CACHED_FOR) {
        return Ok(ring.clone());
    }
    let ring = Arc::new(response(cluster.routes(LISTENER).ok_or_else(not_serving)?, types(on)));
    *cache = Some((now, ring.clone()));
    Ok(ring)
}

fn response(routes: Routes, types: Vec<RondelRingType>) -> RondelRingResp {
    let member = |member: RouteMember| {
        let mut entry = RondelRingMember::default();
        (entry.name, entry.zone) = (member.name, member.zone);
        (entry.address, entry.available) = (member.address.unwrap_or_default(), member.is_available);
        entry
    };
    let mut ring = of_lineage(routes.lineage);
    (ring.epoch, ring.bits, ring.replicas) = (routes.epoch.0, routes.bits.into(), routes.replicas.into());
    ring.members = routes.members.into_iter().map(member).collect();
    ring.owners = routes.owners.iter().flat_map(|owner| owner.unwrap_or(NO_OWNER).to_be_bytes()).collect();
    ring.types = types;
    ring.set_hash();
    ring
}

fn types(on: &Services) -> Vec<RondelRingType> {
    let buckets = on.kv.buckets();
    let mut own_n_vals = BTreeMap::<Bytes, Vec<(u64, u8)>>::new();
    for (bucket, props) in buckets.with_own_props() {
        own_n_vals.entry(bucket.kind().clone()).or_default().push((bucket_hash(bucket.name()), props.n_val));
    }
    let types = buckets.types().into_iter().filter(|kind| kind.active).map(|kind| {
        let own = own_n_vals.remove(&kind.name).unwrap_or_default();
        let mut overrides = Vec::with_capacity(own.len() * BUCKET_ENTRY_BYTES);
        for (hash, n_val) in own.into_iter().filter(|(_, n_val)| *n_val != kind.props.n_val) {
            overrides.put_u64(hash);
            overrides.put_u8(n_val);
        }
        let mut entry = RondelRingType::default();
        (entry.n_val, entry.consistent) = (kind.props.n_val.into(), kind.props.is_consistent());
        entry.placement = kind.props.placement().number().into();
        (entry.name, entry.buckets) = (kind.name, overrides.into());
        entry
    });
    let mut bytes = 0;
    let fits = |kind: &RondelRingType| {
        bytes += kind.name.len() + kind.buckets.len();
        bytes <= TYPES_BYTES_MAX
    };
    types.take(TYPES_MAX).take_while(fits).collect()
}

fn of_lineage(lineage: Lineage) -> RondelRingResp {
    let mut ring = RondelRingResp::default();
    ring.lineage = Bytes::copy_from_slice(&lineage.0.to_be_bytes());
    ring
}

fn not_serving() -> Error {
    Error::Request(
        RequestError::NotServing("it has no ring to hand out: ask another node".into()),
        Side::Read,
    )
}
