//! Tombstone garbage collection across clusters: a deleted or expired item is removed when no linked cluster has an
//! older replica, and then in all of them.
//!
//! A node that queries its own members about an item also queries the linked clusters. Each answers for its members,
//! and forwards the query to its own linked clusters that it has not reached yet. The query thus covers all directly
//! and indirectly linked clusters (the family), and a single unreachable one blocks collection, since a deleted key
//! would return from it. A node refuses a query that omits one of its linked clusters, because the collecting node may
//! not know of that link yet.
//!
//! The initiator removes a tombstone last, so that it can retry. A tombstone that remains anywhere is replicated again,
//! and collected later. Tombstones need only be equally old, because over a one-way link they never become identical.
//! Pruning a version vector needs identical values, however: a cluster that only receives would otherwise drop its
//! tombstone for a value that the sender still has.
//!
//! With filtered links, a cluster is asked only about the keys that its link carries, or an unrelated key of the same
//! name would keep a tombstone for ever. The query lists only those clusters as asked. Suppose that east, middle and
//! west form a ring, and that the link between west and east does not carry x. If west counted as asked, middle would
//! not pass east's query on, and x would return from west.

use super::tombstones::{self, ANY_TOMBSTONE, ASK, Due, LET_GO};
use crate::{
    dispatch::Shared,
    membership::token::JoinSecret,
    replication::{
        LinkPolicySlot,
        client::{LinkClient, unexpected_reply},
        message::{LinkAgree, LinkAgreed, LinkEndpoint, OverItem},
        record::{ClusterLink, LinkSettings, linked},
        scope::Scope,
        source,
    },
    reply::{Failure, FailureCode},
    store::{RowKey, cell_of},
    topology::Topology,
    vnode::{Digest, service::items_table},
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use rondel_proto::{Message as _, Msg, Wire as _, id::Lineage};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// Request timeout. The remote cluster has to query its own members and links.
const DEADLINE: Duration = Duration::from_secs(30);
/// Remote nodes tried per query. Approval needs all of them to be up, so trying more does not help.
const DOORS_TRIED: usize = 2;
/// Maximum bytes of keys in one query, including per-item overhead. A request from a non-member is limited to 64 KiB.
const QUESTION_BYTES_MAX: usize = 60 << 10;
const ITEM_BYTES: usize = 32;
/// Maximum number of clusters in a family.
const FAMILY_MAX: usize = 64;

/// Connections to linked clusters for garbage collection queries, by the hash of the link's secret.
#[derive(Default)]
pub(crate) struct LinkConnections {
    others: Mutex<BTreeMap<[u8; 32], Arc<LinkClient>>>,
    /// The application's replication policy.
    pub(crate) carries: LinkPolicySlot,
}

impl LinkConnections {
    fn other(&self, shared: &Arc<Shared>, secret: &JoinSecret) -> Arc<LinkClient> {
        let mut others = self.others.lock();
        others.entry(secret.hash()).or_insert_with(|| Arc::new(LinkClient::new(shared, secret))).clone()
    }

    /// Returns the linked clusters to query, except those in `asked`, which the query has already reached.
    pub(crate) fn to_ask(
        &self,
        shared: &Arc<Shared>,
        topology: &Topology,
        asked: &[Lineage],
    ) -> PeerClusters {
        let mut family = PeerClusters { before: asked.to_vec(), asked: Vec::new(), others: Vec::new() };
        let links = linked(topology);
        let secrets: Vec<[u8; 32]> = links.iter().map(|link| link.secret.hash()).collect();
        self.others.lock().retain(|secret, _| secrets.contains(secret));
        if !links.is_empty() && !asked.contains(&topology.lineage) {
            family.before.push(topology.lineage);
        }
        family.asked.clone_from(&family.before);
        let is_asked = |lineage: &Lineage| asked.contains(lineage);
        let links = links.into_iter().filter(|link| !is_asked(&link.with.lineage));
        // Each cluster passes the query on. An older replica anywhere in a chain of links would bring the item back.
        for ClusterLink { name, secret, with, terms } in links {
            family.asked.push(with.lineage);
            family.others.push(Neighbour {
                name,
                lineage: with.lineage,
                doors: with.doors,
                other: self.other(shared, &secret),
                scope: self.carries.get().map(|carries| Scope::new(carries, &terms.only)),
                is_silent: AtomicBool::new(terms.is_paused),
                kept: AtomicU64::new(0),
            });
        }
        family
    }
}

/// The other clusters that must approve a garbage collection.
pub(crate) struct PeerClusters {
    others: Vec<Neighbour>,
    /// This cluster, and those that the query reached before it.
    before: Vec<Lineage>,
    /// `before`, and the lineages of `others`.
    asked: Vec<Lineage>,
}

struct Neighbour {
    name: String,
    lineage: Lineage,
    doors: Vec<LinkEndpoint>,
    other: Arc<LinkClient>,
    /// The link's replication filter; `None` until the application has supplied its policy.
    scope: Option<Scope>,
    /// The cluster has not responded, or the link is paused. Its items are not collected in this round.
    is_silent: AtomicBool,
    /// Number of items whose collection this cluster blocks.
    kept: AtomicU64,
}

impl PeerClusters {
    /// Returns all clusters that the query covers, which their members verify. Empty if this cluster has no links.
    pub(crate) fn asked(&self) -> &[Lineage] {
        &self.asked
    }

    /// Returns this cluster's rank in starting a collection: 0 without links, 1 if it goes first, and 2 if a linked
    /// cluster does. One initiator suffices, and the delay gives the other clusters time to receive the same items.
    pub(crate) fn turn(&self, me: Lineage) -> u32 {
        match self.others.iter().map(|other| other.lineage).min() {
            None => 0,
            Some(other) if me < other => 1,
            Some(_) => 2,
        }
    }

    /// Drops the items whose collection an unresponsive cluster blocks.
    pub(crate) fn without_kept(&self, shared: &Shared, service: usize, mut due: Vec<Due>) -> Vec<Due> {
        let silent: Vec<&Neighbour> = self.others.iter().filter(|other| other.is_silent()).collect();
        due.retain(|due| {
            let mut stays = false;
            for other in silent.iter().filter(|other| other.has_a_say(shared, service, due)) {
                other.kept.fetch_add(1, Relaxed);
                stays = true;
            }
            !stays
        });
        due
    }

    /// Returns the number of blocked items for each link.
    pub(crate) fn kept(&self) -> BTreeMap<String, u64> {
        self.others.iter().map(|other| (other.name.clone(), other.kept.load(Relaxed))).collect()
    }

    /// Returns the items that all other clusters approve.
    pub(crate) async fn agreed(
        &self,
        shared: &Arc<Shared>,
        service: usize,
        kind: u8,
        due: Vec<Due>,
    ) -> Vec<Due> {
        if self.others.is_empty() {
            return due;
        }
        // Links may replicate different parts of the data, so not every cluster is asked about every item.
        let mut by_others: BTreeMap<Vec<bool>, Vec<Due>> = BTreeMap::new();
        for due in due {
            let have_a_say = self.others.iter().map(|other| other.has_a_say(shared, service, &due));
            by_others.entry(have_a_say.collect()).or_default().push(due);
        }
        let mut agreed = Vec::new();
        for (have_a_say, due) in by_others {
            let others = self.others.iter().zip(have_a_say).filter(|(_, has)| *has).map(|(other, _)| other);
            let others: Vec<&Neighbour> = others.collect();
            let lineages = others.iter().map(|other| other.lineage);
            let asked: Vec<Lineage> = self.before.iter().copied().chain(lineages).collect();
            let said = others.iter().map(|other| other.all_say(&asked, shared, service, kind, &due));
            let said = join_all(said).await;
            let due = due.into_iter().enumerate();
            agreed.extend(due.filter(|(place, _)| said.iter().all(|said| said[*place])).map(|(_, due)| due));
        }
        agreed
    }
}

impl Neighbour {
    fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    /// Whether the link replicates the item, so that this cluster must approve its removal.
    fn has_a_say(&self, shared: &Shared, service: usize, due: &Due) -> bool {
        let of = &shared.master.services[service];
        of.is_durable() && self.scope.as_ref().is_none_or(|scope| scope.of(of.name, &due.at.key).compared)
    }

    /// Returns for each item whether this cluster approves.
    async fn all_say(
        &self,
        asked: &[Lineage],
        shared: &Arc<Shared>,
        service: usize,
        kind: u8,
        due: &[Due],
    ) -> Vec<bool> {
        let mut said = Vec::with_capacity(due.len());
        while said.len() < due.len() {
            let left = &due[said.len()..];
            let mut bytes = 0;
            let fits = |due: &&Due| {
                bytes += due.at.key.len() + ITEM_BYTES;
                bytes <= QUESTION_BYTES_MAX
            };
            let count = left.iter().take_while(fits).count();
            // An item whose key is too large for a query is never collected.
            let answer = match self.is_silent() || count == 0 {
                true => Err(unexpected_reply()),
                false => self.ask(asked, shared, service, kind, &left[..count]).await,
            };
            match answer {
                Ok(yes) => said.extend(yes),
                // A cluster that does not answer may have an older replica.
                Err(_) => said.extend(std::iter::repeat_n(false, count.max(1))),
            }
        }
        self.kept.fetch_add(said.iter().filter(|yes| !**yes).count() as u64, Relaxed);
        said
    }

    async fn ask(
        &self,
        asked: &[Lineage],
        shared: &Arc<Shared>,
        service: usize,
        kind: u8,
        due: &[Due],
    ) -> Result<Vec<bool>, Failure> {
        let (code, layout) = (shared.master.services[service].code, source::layout_of(shared, service));
        let item = |due: &Due| {
            let digest = if due.is_gone { ANY_TOMBSTONE } else { due.digest };
            OverItem { digest: digest.0, key: due.at.key.to_vec() }
        };
        let question = |lineage, proof| LinkAgree {
            lineage,
            proof,
            asked: asked.to_vec(),
            service: code,
            layout,
            let_go: kind == LET_GO,
            items: due.iter().map(item).collect(),
        };
        let mut failure = unexpected_reply();
        for door in self.doors_from(due).take(DOORS_TRIED) {
            let body = |lineage, proof| question(lineage, proof).encode();
            match self.other.request(door, LinkAgree::ID, DEADLINE, body).await {
                Ok(answer) => {
                    let bad = |bad| Failure::because(FailureCode::BadRequest, bad);
                    let LinkAgreed { yes } = Msg::<LinkAgreed>::from_bytes(answer).map_err(bad)?.to_owned();
                    return if yes.len() == due.len() { Ok(yes) } else { Err(unexpected_reply()) };
                }
                Err(other) => failure = other,
            }
        }
        tracing::debug!(link = self.name, %failure, "cannot consult a linked cluster; tombstones stay");
        // A cluster that lacks this service may still have the others.
        self.is_silent.store(failure.code != FailureCode::Unsupported, Relaxed);
        Err(failure)
    }

    /// Returns the remote nodes in the order to try. The start depends on the items' position, which spreads the load.
    fn doors_from(&self, due: &[Due]) -> impl Iterator<Item = &LinkEndpoint> {
        let cell = due.first().map_or(0, |due| cell_of(due.at.position));
        self.doors.iter().cycle().skip(cell % self.doors.len().max(1)).take(self.doors.len())
    }
}

/// Serves a linked cluster's request to check or remove items, for this cluster and for linked ones that the request
/// has not reached yet.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    neighbours: &LinkConnections,
    link: &str,
    LinkAgree { asked, service, layout, let_go, items, .. }: LinkAgree,
) -> Result<Vec<bool>, Failure> {
    let service = source::service(shared, service, layout)?;
    if asked.len() > FAMILY_MAX {
        return Err(Failure::because(FailureCode::Refused, "too many clusters are linked"));
    }
    let of = &shared.master.services[service];
    let terms = LinkSettings::of(topology.link_terms(link));
    let scope = neighbours.carries.get().map(|carries| Scope::new(carries, &terms.only));
    // This cluster approves any item that it does not replicate.
    let has_a_say =
        |item: &OverItem| scope.as_ref().is_none_or(|scope| scope.of(of.name, &item.key).compared);
    let have_a_say: Vec<bool> = items.iter().map(has_a_say).collect();
    if !have_a_say.contains(&true) {
        return Ok(vec![true; items.len()]);
    }
    let due = items.into_iter().zip(&have_a_say).filter(|(_, has)| **has).map(|(item, _)| Due {
        at: RowKey { table: items_table(of.code), position: (of.position)(&item.key), key: item.key.into() },
        // Each cluster has its own n_val, which its rows record.
        n: 0,
        digest: Digest(item.digest),
        is_gone: Digest(item.digest) == ANY_TOMBSTONE,
    });
    let kind = if let_go { LET_GO } else { ASK };
    let family = neighbours.to_ask(shared, topology, &asked);
    let said = tombstones::answer(shared, topology, family, service, kind, due.collect()).await?;
    let mut said = said.into_iter();
    Ok(have_a_say.into_iter().map(|has| !has || said.next() == Some(true)).collect())
}
