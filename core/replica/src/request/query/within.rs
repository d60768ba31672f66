//! Single-partition index queries, for applications that place all matches of a query in one partition.
//!
//! The coordinator asks every owner, and no other member. Together the owners have each acknowledged write, unless only
//! fallbacks took it. An owner refuses if it may have missed writes, as it would report to a quorum read. A read from all
//! owners decides on entries that only some have.
//!
//! If an owner is down, refuses or does not answer, the coverage planner takes over for this one partition. It asks all
//! members for their hints.

use super::{
    Answer, AskSince, Asking, CandidatePage, Direction, IndexEntry, IndexPage, IndexQuery, PATIENCE, Part,
    answer_since,
};
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    request::{RequestError, Service},
    ring::{Arcs, Partition, Use},
    topology::Topology,
    vnode::Vnode,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{
    Msg, Wire as _,
    id::{NodeId, Position},
};
use std::sync::Arc;

impl<V: Vnode> Service<V> {
    /// As [`Service::query`], for the items in the partition of `position`. While its owners are up to date, no other
    /// member is contacted.
    ///
    /// All matching items must share the top 15 bits of `position`, so that they stay together when the ring is split.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`] if too few owners of that partition can answer now.
    #[doc(alias = "locality")]
    pub async fn query_within(
        &self,
        query: &IndexQuery,
        position: Position,
    ) -> Result<IndexPage, RequestError> {
        Ok(self.index_page(query, 0, true, Some(position), Direction::Ascending).await?.into_verified())
    }
}

impl Asking<'_> {
    /// Returns a page from all owners of `position`, or `None` if the coverage planner has to take over.
    pub(super) async fn page_of_owners(
        &self,
        topology: &Arc<Topology>,
        position: Position,
    ) -> Option<(CandidatePage, Option<IndexEntry>)> {
        let partition = topology.partition(position);
        let owners = self.available_owners(topology, partition)?;
        let (now_ms, until) = (self.shared.env.unix_ms(), self.until.min(self.shared.env.now() + PATIENCE));
        let answers = join_all(owners.iter().map(|&(node, slots)| {
            let part = Part { partition: partition.index(), ver: topology.ver(partition), slots };
            self.shared.unless_silent(
                node,
                self.service,
                self.ask(node, vec![part], (self.limit, now_ms), until, true),
            )
        }));
        let pages = answers.await.into_iter().map(|answer| match answer? {
            Ok(Answer::Page { entries, end }) => Some((entries, end)),
            Ok(Answer::Overtaken { .. } | Answer::Lacking { .. }) | Err(_) => None,
        });
        let pages = pages.collect::<Option<_>>()?;
        let contested = [(partition.index(), owners.len())].into();
        // A majority could miss a write with W=1, which the coverage planner finds by asking the writer.
        self.merge(topology, &contested, pages, now_ms, self.n).await.ok()
    }

    /// Returns the owners with their slots if all are up, unless hints may exist for every one of them.
    fn available_owners(&self, topology: &Topology, partition: Partition) -> Option<Vec<(NodeId, u16)>> {
        let reach = self.shared.reach(self.shared.master.services[self.service].code);
        let list = topology.preference_list(partition).strict(usize::from(self.n), Use::Read, |_| true);
        let owners: Vec<_> = list.entries().iter().map(|entry| (entry.node, entry.owned)).collect();
        // An owner does not know of the hints on a member that it still considers down.
        let (peers, holders) = (self.shared.peers(), self.shared.hint_holders());
        let now = self.shared.env.now();
        let may_have_hints = |&(owner, slots): &(NodeId, u16)| {
            self.shared.handoff.hints.has_for(partition, slots)
                || holders
                    .of(owner)
                    .any(|node| peers.get(&node).is_some_and(|peer| peer.may_keep_for(owner, now)))
        };
        (owners.iter().all(|(owner, _)| reach.up(*owner)) && !owners.iter().all(may_have_hints))
            .then_some(owners)
    }
}

/// Serves a page unless this node may have missed writes in the partition.
pub async fn serve_if_current(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let asked = Msg::<AskSince>::from_bytes(body);
    let asked = asked.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
    answer_if_current(shared, service, &asked, Direction::Ascending).await
}

pub(super) async fn answer_if_current(
    shared: &Arc<Shared>,
    service: usize,
    asked: &AskSince,
    direction: Direction,
) -> Outcome {
    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    // Check before reading: a hint that arrives during the read may be missing from the page.
    let may_lack = |part: &&Part| {
        let at = Partition::at(part.partition, topology.placement().bits)
            .filter(|at| topology.ver(*at) == part.ver);
        at.is_none_or(|at| shared.handoff.missed_writes.lacks(Arcs::of(at), shared.env.now()).is_some())
    };
    match asked.ask.partitions.iter().find(may_lack) {
        Some(part) => Ok(Answer::Lacking { partition: part.partition }.encode()),
        None => answer_since(shared, service, asked, direction).await,
    }
}
