//! Cluster-wide item counts and sizes by key prefix.
//!
//! Each member reports its totals by replication factor, and each row counts as 1/N of an item. The share of members
//! that are down is extrapolated from the others, since keys are spread evenly. The total of a prefix whose items share a
//! partition is the mean of the owners that have answered.

use super::{Service, ask};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    request::RequestError,
    store::{ByClass, Total},
    topology::Topology,
    vnode::{Vnode, master::core_message, service::items_table},
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{
    Msg, Wire, boxed,
    id::{NodeId, Position},
    wire,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long a member may take to count.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The maximum number of prefixes in one request.
const FAMILIES_MAX: usize = 10_000;

/// The requested key prefixes.
#[wire(crate = rondel_proto, released = none)]
struct Asked(Vec<Vec<u8>>);

/// A member's totals for each prefix: N, items and bytes.
#[wire(crate = rondel_proto, released = none)]
struct Counted(Vec<Vec<(u8, u64, u64)>>);

/// The content of [`Counted`].
type Counts = Vec<Vec<(u8, u64, u64)>>;

impl<V: Vnode> Service<V> {
    /// Returns the number and size of the items for each of `beginnings`, summed over the key prefixes
    /// ([`State::family`](crate::vnode::State::family)) that start with it.
    ///
    /// Sizes are in bytes and include keys. Replicas count once; deleted and expired items don't count. The latest
    /// writes may be missing, and some items count twice during ownership handoff.
    ///
    /// # Errors
    /// [`RequestError::NotServing`], also if no member has counted its items yet.
    #[doc(alias = "key prefix")]
    pub async fn totals(&self, beginnings: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        let prefixes: Vec<_> = beginnings.iter().map(|prefix| (prefix.clone(), None)).collect();
        self.totals_within(&prefixes).await
    }

    /// As [`Service::totals`]. A prefix with a position has all its items in the partition of that position, so its total
    /// does not depend on which other members are down.
    ///
    /// # Errors
    /// As [`Service::totals`].
    pub async fn totals_within(
        &self,
        prefixes: &[(Vec<u8>, Option<Position>)],
    ) -> Result<Vec<Total>, RequestError> {
        let topology = self.topology()?;
        let mut totals = Vec::with_capacity(prefixes.len());
        for some in prefixes.chunks(FAMILIES_MAX) {
            totals.extend(self.some_totals(&topology, some).await?);
        }
        Ok(totals)
    }

    async fn some_totals(
        &self,
        topology: &Topology,
        beginnings: &[(Vec<u8>, Option<Position>)],
    ) -> Result<Vec<Total>, RequestError> {
        let (shared, service) = (&self.shared, self.index);
        let asked = Asked(beginnings.iter().map(|(prefix, _)| prefix.clone()).collect()).encode();
        let until = shared.env.now() + ANSWER_MAX;
        // A request to a member that is down would wait for the connect timeout.
        let peers = shared.peers();
        let live = topology.members.keys().filter(|node| peers.get(node).is_none_or(|peer| peer.up));
        let answers = join_all(live.map(async |node| {
            let answer = match *node == shared.me {
                true => serve(shared, service, asked.clone()).await,
                false => ask(shared, service, *node, core_message::TOTALS, asked.clone(), until).await,
            };
            let counted = Msg::<Counted>::from_bytes(answer.ok()?).ok()?.to_owned();
            (counted.0.len() == beginnings.len()).then_some((*node, counted.0))
        }));
        let mut answers: Vec<(NodeId, _)> = answers.await.into_iter().flatten().collect();

        // A rebuilding member reports too few rows. If it is the only one, the other replicas stand in for it.
        let reach = shared.reach(shared.master.services[service].code);
        let rebuilding = answers.iter().filter(|(node, _)| reach.lacking(*node)).count();
        if rebuilding == 1 && answers.len() > 1 {
            answers.retain(|(node, _)| !reach.lacking(*node));
        }

        let (mut slots, mut heard) = (0_i128, 0_i128);
        for owner in topology.placement().iter().flat_map(|(_, slots)| &slots.slots) {
            slots += 1;
            heard += i128::from(answers.iter().any(|(node, _)| *node == owner.owner.node));
        }
        if heard == 0 {
            return Err(RequestError::NotServing("no member has counted its items yet".to_owned()));
        }
        // A node that has several slots of a partition has one row for all of them.
        let copies_max = topology.members.len().min(topology.replicas().into()).max(1);
        let total = |at: usize| {
            if let Some(position) = beginnings[at].1 {
                return mean_of_owners(topology, position, &answers, at);
            }
            let (mut items, mut bytes) = (0, 0);
            for (n, of_items, of_bytes) in answers.iter().flat_map(|(_, counted)| &counted[at]) {
                let copies = usize::from(if *n == 0 { super::N_DEFAULT } else { *n }).min(copies_max);
                items += share_of(*of_items, copies);
                bytes += share_of(*of_bytes, copies);
            }
            let whole = |shares: i128| {
                let whole = (shares * slots + heard * SHARES / 2) / (heard * SHARES);
                u64::try_from(whole.max(0)).unwrap_or(u64::MAX)
            };
            Total { items: whole(items), bytes: whole(bytes) }
        };
        Ok((0..beginnings.len()).map(total).collect())
    }
}

/// Returns the total of prefix number `at`, whose items are all in the partition of `position`.
fn mean_of_owners(topology: &Topology, position: Position, answers: &[(NodeId, Counts)], at: usize) -> Total {
    let slots = topology.slots(topology.partition(position));
    let (mut items, mut bytes) = (0, 0);
    for (node, counted) in answers {
        for (n, of_items, of_bytes) in &counted[at] {
            let n = usize::from(if *n == 0 { super::N_DEFAULT } else { *n });
            let owners = slots.slots.iter().take(n).map(|slot| slot.owner.node);
            let heard: BTreeSet<NodeId> =
                owners.filter(|owner| answers.iter().any(|(it, _)| it == owner)).collect();
            if heard.contains(node) {
                items += share_of(*of_items, heard.len());
                bytes += share_of(*of_bytes, heard.len());
            }
        }
    }
    let whole = |shares: i128| u64::try_from(((shares + SHARES / 2) / SHARES).max(0)).unwrap_or(u64::MAX);
    Total { items: whole(items), bytes: whole(bytes) }
}

/// The fixed-point scale of an item count. Every replication factor up to 16 divides it.
const SHARES: i128 = 720_720;

/// A total can be negative, because an item may be added under one N and removed under another.
fn share_of(counted: u64, copies: usize) -> i128 {
    i128::from(counted.cast_signed()) * SHARES / copies as i128
}

/// Replies with this node's totals.
#[boxed]
#[doc(hidden)]
pub async fn serve(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let bad = |why: &dyn std::fmt::Display| Failure::because(FailureCode::BadRequest, why);
    let asked = Msg::<Asked>::from_bytes(body).map_err(|error| bad(&error))?.to_owned().0;
    if asked.len() > FAMILIES_MAX {
        return Err(bad(&"too many key prefixes in one request"));
    }
    let service = &shared.master.services[service];
    let beginnings: Vec<Bytes> = asked.into_iter().map(Bytes::from).collect();
    let expired = shared.maintenance.expired.recount(&shared.env).await;
    let counted = shared.durable.totals(items_table(service.code), beginnings.clone()).await;
    let counted = counted.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    let Some(mut counted) = counted else {
        return Err(Failure::because(FailureCode::NotReady, "this node has not counted its items yet"));
    };
    for (stored, prefix) in counted.iter_mut().zip(&beginnings) {
        expired.subtract_from(stored, service.code, prefix);
    }
    let told = |of: ByClass| of.into_iter().map(|(n, total)| (n, total.items, total.bytes)).collect();
    Ok(Counted(counted.into_iter().map(told).collect()).encode())
}
