//! Index queries that divide background work among the members, without a message.
//!
//! Each node reads its own entries of the partitions whose first live owner it is.

use super::{
    Answer, Ask, Direction, IndexEntry, IndexPage, IndexQuery, PAGE_ENTRIES_MAX, Part, Serving, refusals,
};
use crate::{
    reply::{Failure, FailureCode},
    request::{RequestError, Service},
    ring::Use,
    topology::Topology,
    vnode::Vnode,
};

impl<V: Vnode> Service<V> {
    /// See [`Registers::query_first_owned`](crate::register::Registers::query_first_owned).
    #[doc(hidden)]
    pub async fn first_owned_page(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        let topology = self.topology()?;
        let n = query.n_within(topology.replicas())?;
        let (after, before) = query.bounds(query.after.as_ref(), Direction::Ascending);
        let limit = if query.limit == 0 { PAGE_ENTRIES_MAX } else { query.limit };
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let partitions = self.first_owned_parts(&topology, n);
        let Some(&Part { partition, .. }) = partitions.first() else { return Ok(IndexPage::default()) };

        let ask = Ask { after, before, limit, n, now_ms: self.shared.env.unix_ms(), partitions };
        match Serving::new(&self.shared, self.index, &ask, Direction::Ascending).page().await {
            Ok(Answer::Page { entries, end }) => {
                let entries =
                    entries.into_iter().map(|it| IndexEntry { term: it.term.into(), key: it.key.into() });
                Ok(IndexPage { entries: entries.collect(), more: !end })
            }
            Ok(Answer::Overtaken { partition, .. } | Answer::Lacking { partition }) => {
                let failure = Failure::because(FailureCode::NotReady, "its owners are changing");
                Err(RequestError::Uncovered { partition, failure })
            }
            Err(error) => {
                let failure = Failure::because(FailureCode::StoreFailed, error);
                Err(RequestError::Uncovered { partition, failure })
            }
        }
    }

    /// Returns the partitions whose first live owner this node is, and for which it can answer.
    fn first_owned_parts(&self, topology: &Topology, n: u8) -> Vec<Part> {
        let shared = &self.shared;
        let reach = shared.reach(shared.master.services[self.index].code);

        let owned = topology.placement().iter().filter(|(at, _)| topology.my_slots(*at) != 0);
        let parts = owned.filter_map(|(at, _)| {
            let owners = topology.preference_list(at).strict(n.into(), Use::Read, |node| reach.up(node));
            let first = owners.entries().first().filter(|first| first.node == shared.me)?;
            Some(Part { partition: at.index(), ver: topology.ver(at), slots: first.owned })
        });
        parts.filter(|part| refusals(shared, topology, self.index, n, &[*part]).next().is_none()).collect()
    }
}
