//! Secondary index queries: paginated range queries over the terms of a field, in term order.
//!
//! The coordinator picks an up-to-date owner for each partition, and sends each node one request for all of its
//! partitions. If a member is down, or every owner may lack an acknowledged write, it asks all owners that are up. A
//! quorum read then verifies any entry that only some of them have. A page is therefore exact or fails: the owners
//! asked must together hold every acknowledged write.
//!
//! The continuation is the last entry of the previous page. It names no nodes, so any node can serve the next page,
//! even after the ring has changed.

mod candidates;
mod descending;
mod fields;
mod first_owned;
pub mod range;
mod serving;
mod unfit;
mod within;

pub use candidates::{Candidate, CandidatePage};
pub use descending::serve_descending;
pub use fields::{serve_evidence, serve_field};
pub use range::{Direction, IndexRange, ValuePage};
pub use unfit::serve_unfit;
pub use within::serve_if_current;

use super::{
    RequestError, Service, ask,
    cover::PATIENCE,
    read::{self, ReadSpec},
    register::{self, Target},
    scatter::{Asked, Gathered, Mismatch, Part, Scatter},
};
use crate::{
    dispatch::Shared,
    quorum::{Quorum, ReadRule},
    reply::{Failure, FailureCode, Outcome},
    store::StoreError,
    topology::Topology,
    vnode::{
        Vnode,
        entries::{bound, place},
        master::core_message,
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire, boxed,
    id::{NodeId, Position, Ver},
    wire,
};
use serving::Serving;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::OnceCell;

/// The maximum number of entries in a page.
pub const PAGE_ENTRIES_MAX: usize = 10_000;
/// A node ends its page after this many bytes.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// How long a page may take.
const PAGE_DEADLINE: Duration = Duration::from_secs(30);

/// A flag on the index version that a query requires: leave out shadowed entries. No index version has this bit, so an
/// earlier release refuses the query.
const SKIP_SHADOWED: u32 = 1 << 31;

/// A secondary index query for the terms of a field in the half-open range `from..to`.
#[doc(alias = "secondary index")]
#[doc(alias = "2i")]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexQuery {
    /// The field, as [`State::entries`](crate::vnode::State::entries) names it.
    pub field: Bytes,
    /// The lower bound of the terms, inclusive.
    pub from: Bytes,
    /// The upper bound of the terms, exclusive. `None` is unbounded.
    pub to: Option<Bytes>,
    /// The continuation: the last entry of the previous page.
    pub after: Option<IndexEntry>,
    /// The maximum number of entries. 0 selects the largest page size.
    pub limit: usize,
    /// The replication factor of the items; see [`Service::scan_of`]. The default is that of other requests.
    pub n: Option<u8>,
}

impl IndexQuery {
    /// Returns the replication factor, if a ring with `replicas` slots per partition allows it.
    fn n_within(&self, replicas: u8) -> Result<u8, RequestError> {
        let n = self.n.unwrap_or(super::N_DEFAULT.min(replicas));
        if n == 0 || n > replicas { Err(RequestError::TooFewReplicas { n, replicas }) } else { Ok(n) }
    }

    /// Returns the exclusive bounds of the index keys that match and follow the entry `after`.
    fn bounds(&self, after: Option<&IndexEntry>, direction: Direction) -> (Vec<u8>, Vec<u8>) {
        let Self { field, from, to, .. } = self;
        let mut lower = bound(field, from);
        let mut upper = to.as_ref().map_or_else(|| end_of(field), |to| bound(field, to));

        // A continuation may come from a client, and must not widen the range.
        match (after.map(|last| place(field, &last.term, &last.key)), direction) {
            (Some(last), Direction::Ascending) => lower = lower.max(last),
            (Some(last), Direction::Descending) => upper = upper.min(last),
            (None, _) => {}
        }
        (lower.into(), upper.into())
    }
}

/// A match of a secondary index query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexEntry {
    /// The term.
    pub term: Bytes,
    /// The key of the item.
    pub key: Bytes,
}

/// A page of results of a secondary index query.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexPage {
    /// The matches, sorted by term and then by key, in the direction of the query.
    pub entries: Vec<IndexEntry>,
    /// Whether there may be more.
    pub more: bool,
}

impl<V: Vnode> Service<V> {
    /// Returns one page of a secondary index query.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`] if too few owners of a partition can answer now.
    #[doc(alias = "secondary index")]
    #[doc(alias = "2i")]
    pub async fn query(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.query_since(query, 0).await
    }

    /// As `query`, for terms that were introduced when [`State::ENTRIES`](crate::vnode::State::ENTRIES) became
    /// `entries`. A member with an earlier program would silently miss those terms, so the query fails until all
    /// members are upgraded.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`], also while a member runs an earlier program.
    pub async fn query_since(&self, query: &IndexQuery, entries: u32) -> Result<IndexPage, RequestError> {
        Ok(self.index_page(query, entries, true, None, Direction::Ascending).await?.into_verified())
    }

    /// As [`Service::query`], but returns the entries on which the owners disagree instead of verifying them.
    ///
    /// Use it if every write changes an item's term, as when the term includes a timestamp. `query` can miss such an
    /// item while it is overwritten, because each of its entries is outdated by the time that it is verified.
    ///
    /// # Errors
    /// As [`Service::query`].
    pub async fn query_candidates(&self, query: &IndexQuery) -> Result<CandidatePage, RequestError> {
        self.index_page(query, 0, false, None, Direction::Ascending).await
    }

    async fn index_page(
        &self,
        query: &IndexQuery,
        entries: u32,
        verifies: bool,
        within: Option<Position>,
        direction: Direction,
    ) -> Result<CandidatePage, RequestError> {
        let topology = self.topology()?;
        let n = query.n_within(topology.replicas())?;
        let limit = if query.limit == 0 { PAGE_ENTRIES_MAX } else { query.limit.min(PAGE_ENTRIES_MAX) };
        let (shared, started) = (&self.shared, self.shared.env.now());
        let (service, after, until) = (self.index, query.after.clone(), started + PAGE_DEADLINE);
        let asking = Asking {
            shared,
            service,
            query,
            entries: entries & !SKIP_SHADOWED,
            skips_shadowed: entries & SKIP_SHADOWED != 0,
            verifies,
            within,
            direction,
            after,
            n,
            limit,
            until,
            witness: OnceCell::new(),
        };
        let page = asking.next_page(topology).await;
        let candidates = page.iter().flat_map(|page| &page.candidates);
        super::meter::count_touched(candidates.map(|candidate| candidate.entry.key.len() as u64).sum());
        let took = shared.env.now() - started;
        shared.metrics.services[self.index].scan.finished(page.is_ok(), took);
        page
    }
}

/// An index query to one node.
#[wire(crate = rondel_proto, released = none)]
struct Ask {
    /// The exclusive lower bound of the index keys.
    after: Vec<u8>,
    /// The exclusive upper bound of the index keys.
    before: Vec<u8>,
    limit: u32,
    n: u8,
    /// Entries that have expired by this time are left out.
    now_ms: u64,
    partitions: Vec<Part>,
}

/// An index query that requires index version `entries` or later.
#[wire(crate = rondel_proto, released = none)]
struct AskSince {
    entries: u32,
    ask: Ask,
}

/// A node's reply to an index query.
#[wire(crate = rondel_proto, released = none)]
enum Answer {
    Page {
        entries: Vec<Entry>,
        end: bool,
    },
    /// The partition has a newer version.
    Overtaken {
        partition: u16,
        ver: Ver,
    },
    /// The node lacks rows of the partition, or has not indexed them yet.
    Lacking {
        partition: u16,
    },
}

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
struct Entry {
    term: Vec<u8>,
    key: Vec<u8>,
    partition: u16,
}

struct Asking<'a> {
    shared: &'a Arc<Shared>,
    service: usize,
    query: &'a IndexQuery,
    /// The index version that introduced the terms.
    entries: u32,
    skips_shadowed: bool,
    /// Whether quorum reads decide on the entries that only some owners have.
    verifies: bool,
    /// A position in the only partition to query.
    within: Option<Position>,
    direction: Direction,
    /// The continuation, or `None` for the first page.
    after: Option<IndexEntry>,
    n: u8,
    limit: usize,
    until: Instant,
    /// See [`fields`].
    witness: OnceCell<Option<Bytes>>,
}

impl Asking<'_> {
    /// Returns the next non-empty page, or the last page.
    #[boxed]
    async fn next_page(mut self, topology: Arc<Topology>) -> Result<CandidatePage, RequestError> {
        loop {
            let (page, reached) = self.page(topology.clone()).await?;
            // A page is empty if quorum reads rejected all of its entries.
            let Some(reached) = reached.filter(|_| page.more && page.candidates.is_empty()) else {
                return Ok(page);
            };
            self.after = Some(reached);
        }
    }

    /// Returns a page and, unless it is the last one, the entry at which it ends.
    async fn page(
        &self,
        topology: Arc<Topology>,
    ) -> Result<(CandidatePage, Option<IndexEntry>), RequestError> {
        let Self { shared, service, n, until, within, .. } = *self;
        self.check_direction(&topology)?;

        if let Some(position) = within {
            // The plan for registers involves only their owners anyway.
            if shared.master.services[service].holds_registers() {
                shared.metrics.partition_queries_at_owners.increment(1);
            } else if let Some(page) = self.page_of_owners(&topology, position).await {
                shared.metrics.partition_queries_at_owners.increment(1);
                return Ok(page);
            } else {
                shared.metrics.partition_queries_by_coverage.increment(1);
            }
        }
        let scatter = Scatter { shared, service, n, until, patience: PATIENCE, is_tolerant: false, within };
        let partitions = if within.is_some() { 1 } else { topology.placement().iter().count() };
        let now_ms = shared.env.unix_ms();
        let gathered = scatter.gather(topology, |node, parts, until| async move {
            let partition = parts.first().map_or(0, |part| part.partition);
            let limit = share(self.limit, parts.len(), partitions);
            match self.ask(node, parts.clone(), (limit, now_ms), until, false).await {
                Ok(Answer::Page { entries, end }) => Asked::Answered((entries, end)),
                Ok(Answer::Overtaken { partition, ver }) => Asked::Overtaken(partition, ver),
                Ok(Answer::Lacking { partition }) => {
                    let mut unfit = self.unfit_among(node, parts, until).await.unwrap_or_default();
                    unfit.push(partition);
                    Asked::Lacking(unfit, None)
                }
                Err(failure) if self.entries > 0 && is_of_earlier_program(&failure) => {
                    Asked::Fatal(RequestError::Uncovered { partition, failure })
                }
                Err(failure) if failure.code == FailureCode::Refused => {
                    let why = String::from_utf8_lossy(&failure.detail).into_owned();
                    Asked::Lacking(parts.iter().map(|part| part.partition).collect(), Some(why))
                }
                Err(failure) => Asked::Failed(failure),
            }
        });
        let Gathered { topology, answers, contested, .. } = gathered.await?;
        let pages = answers.into_iter().map(|(_, page)| page).collect();
        self.merge(&topology, &contested, pages, now_ms, n / 2 + 1).await
    }

    /// Asks a node for a page. With `if_current`, the node refuses if it may have missed writes.
    async fn ask(
        &self,
        node: NodeId,
        partitions: Vec<Part>,
        page: (usize, u64),
        until: Instant,
        if_current: bool,
    ) -> Result<Answer, Failure> {
        self.check_field(node, until).await?;

        if self.skips_shadowed {
            let entries = self.entries | SKIP_SHADOWED;
            match self.ask_since(entries, node, partitions.clone(), page, until, if_current).await {
                // An earlier release has marked no entry as shadowed, so it can only send all of them.
                Err(failure) if is_of_earlier_program(&failure) || failure.code == FailureCode::Refused => {}
                outcome => return outcome,
            }
        }
        self.ask_since(self.entries, node, partitions, page, until, if_current).await
    }

    /// Asks a node for a page, which it refuses unless it has the index version `entries`.
    async fn ask_since(
        &self,
        entries: u32,
        node: NodeId,
        partitions: Vec<Part>,
        (limit, now_ms): (usize, u64),
        until: Instant,
        if_current: bool,
    ) -> Result<Answer, Failure> {
        let (after, before) = self.query.bounds(self.after.as_ref(), self.direction);
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let asked = Ask { after, before, limit, n: self.n, now_ms, partitions };
        let outcome = if self.direction == Direction::Descending {
            self.ask_descending(node, AskSince { entries, ask: asked }, if_current, until).await
        } else if if_current {
            let body = AskSince { entries, ask: asked }.encode();
            match node == self.shared.me {
                true => serve_if_current(self.shared, self.service, body).await,
                false => {
                    ask(self.shared, self.service, node, core_message::QUERY_IF_CURRENT, body, until).await
                }
            }
        } else if node == self.shared.me {
            answer(self.shared, self.service, &asked, Direction::Ascending, self.skips_shadowed).await
        } else {
            let (message, body) = match entries {
                0 => (core_message::QUERY, asked.encode()),
                entries => (core_message::QUERY_SINCE, AskSince { entries, ask: asked }.encode()),
            };
            ask(self.shared, self.service, node, message, body, until).await
        };
        let answer = Msg::<Answer>::from_bytes(outcome?);
        Ok(answer.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned())
    }

    /// Merges the nodes' pages, up to the last entry that all of them cover. Reads from `need` replicas verify entries.
    async fn merge(
        &self,
        topology: &Arc<Topology>,
        contested: &BTreeMap<u16, usize>,
        pages: Vec<(Vec<Entry>, bool)>,
        now_ms: u64,
        need: u8,
    ) -> Result<(CandidatePage, Option<IndexEntry>), RequestError> {
        let of = |entry: &Entry| (entry.term.clone(), entry.key.clone());
        let reached = pages.iter().filter(|(_, end)| !end).filter_map(|(entries, _)| entries.last().map(of));
        let reached = reached.min_by(|a, b| self.direction.compare(a, b));
        let stuck = pages.iter().any(|(entries, end)| !end && entries.is_empty());
        let mut more = pages.iter().any(|(_, end)| !end);
        let mut found: Vec<_> = pages.into_iter().flat_map(|(entries, _)| entries).collect();
        // Each node's entries are already sorted, and the stable sort merges such runs.
        found.sort_by(|a, b| self.direction.compare(&(&a.term, &a.key), &(&b.term, &b.key)));
        let mut entries = Vec::new();
        let mut found = found.into_iter().peekable();
        while let Some(Entry { term, key, partition }) = found.next() {
            let mut times = 1;
            while found.next_if(|next| next.term == term && next.key == key).is_some() {
                times += 1;
            }
            let is_beyond = |(last, last_key): &(Vec<u8>, Vec<u8>)| {
                self.direction.compare(&(&term, &key), &(last, last_key)).is_gt()
            };
            if entries.len() == self.limit || reached.as_ref().is_some_and(is_beyond) {
                more = true;
                break;
            }
            let all_have_it = contested.get(&partition).is_none_or(|asked| times >= *asked);
            let (term, key) = (Bytes::from(term), Bytes::from(key));
            let is_disputed = !all_have_it && !self.verifies;
            if all_have_it || is_disputed || self.stands(topology, &term, &key, now_ms, need).await? {
                entries.push(Candidate { entry: IndexEntry { term, key }, is_disputed });
            }
        }
        if stuck {
            return Err(RequestError::BadAnswer("an empty index page that is not the last".into()));
        }
        let reached = reached.map(|(term, key)| IndexEntry { term: term.into(), key: key.into() });
        Ok((CandidatePage { candidates: entries, more }, reached))
    }

    /// Checks with a quorum read whether the item of `key` is indexed under `term`.
    async fn stands(
        &self,
        topology: &Arc<Topology>,
        term: &Bytes,
        key: &Bytes,
        now_ms: u64,
        need: u8,
    ) -> Result<bool, RequestError> {
        let of = &self.shared.master.services[self.service];
        let spec = ReadSpec {
            service: self.service,
            at: self.shared.master.row(self.service, (of.position)(key), key.clone()),
            quorum: Quorum { n: self.n, need, durable: need, owners: 0, nodes: 0, strict: false },
            rule: ReadRule { notfound_ok: true, basic_quorum: false },
            deadline: self.until,
        };
        let found = if of.holds_registers() {
            let target = Target::new(self.service, spec.at, self.n, self.until);
            register::read_raw(self.shared, &target).await?
        } else {
            self.read_listed(topology, spec).await?
        };
        let entries = self.shared.master.services[found.service].entries.as_ref().zip(found.item);
        let Some(((entries_of, _), item)) = entries else { return Ok(false) };

        let mut entries = entries_of(key, &item);
        if self.skips_shadowed {
            entries.remove_shadowed();
        }
        Ok(entries.has(&self.query.field, term, now_ms))
    }

    /// Reads a row that an owner has listed. A quorum can lack it if that owner was cut off, and has acknowledged it alone.
    async fn read_listed(
        &self,
        topology: &Arc<Topology>,
        spec: ReadSpec,
    ) -> Result<read::RawFound, RequestError> {
        let of_any_owner = ReadSpec {
            at: spec.at.clone(),
            quorum: Quorum { need: 1, durable: 1, ..spec.quorum },
            rule: ReadRule { notfound_ok: false, ..spec.rule },
            ..spec
        };
        let has_asked_all = spec.quorum.need == self.n;

        let found = read::read(self.shared, topology, spec).await?;
        if found.item.is_some() || has_asked_all {
            return Ok(found);
        }
        read::read(self.shared, topology, of_any_owner).await
    }
}

/// Returns whether a node did not understand the query. Earlier releases reply with either code.
fn is_of_earlier_program(failure: &Failure) -> bool {
    matches!(failure.code, FailureCode::Unsupported | FailureCode::BadRequest)
}

/// Returns how many entries to request from a node: its expected share of the page, plus a margin for random variation.
/// A skewed distribution only makes the page shorter.
fn share(limit: usize, parts: usize, partitions: usize) -> usize {
    let expected = (limit * parts).div_ceil(partitions.max(1));
    limit.min(with_chance(expected))
}

/// Adds a margin of about three standard deviations to an expected count.
fn with_chance(expected: usize) -> usize {
    expected + 3 * expected.isqrt() + 4
}

/// Returns an index key that sorts after all entries of `field`.
fn end_of(field: &[u8]) -> Bytes {
    let mut end = bound(field, &[]).to_vec();
    // The field ends with 0 1, and nothing else of it begins with 0 2.
    if let Some(last) = end.last_mut() {
        *last = 2;
    }
    end.into()
}

/// Serves a page from this node's index.
pub async fn serve(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let ask = Msg::<Ask>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    answer(shared, service, &ask.to_owned(), Direction::Ascending, false).await
}

/// Serves a page if this node has the requested index version.
pub async fn serve_since(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let asked = Msg::<AskSince>::from_bytes(body);
    let asked = asked.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
    answer_since(shared, service, &asked, Direction::Ascending).await
}

async fn answer_since(
    shared: &Arc<Shared>,
    service: usize,
    asked: &AskSince,
    direction: Direction,
) -> Outcome {
    if shared.master.services[service].entries_number() < (asked.entries & !SKIP_SHADOWED) {
        return Err(Failure::new(FailureCode::Unsupported));
    }
    answer(shared, service, &asked.ask, direction, asked.entries & SKIP_SHADOWED != 0).await
}

async fn answer(
    shared: &Arc<Shared>,
    service: usize,
    ask: &Ask,
    direction: Direction,
    skips_shadowed: bool,
) -> Outcome {
    let failed = |error: StoreError| Failure::because(FailureCode::StoreFailed, error);
    let serving = Serving { skips_shadowed, ..Serving::new(shared, service, ask, direction) };
    let answer = serving.page().await.map_err(failed)?;
    serving.check_decodable().await?;
    Ok(answer.encode())
}

/// Returns a refusal for each part that this node can't answer for, in a query with replication factor `n`.
fn refusals(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    n: u8,
    parts: &[Part],
) -> impl Iterator<Item = Answer> {
    let of = &shared.master.services[service];
    let gaps = shared.store(of.storage).gaps();
    let shards = shared.maintenance.indexed.shards(service);

    parts.iter().filter_map(move |part| {
        let lacking = Answer::Lacking { partition: part.partition };
        let at = match part.check(topology, &gaps) {
            Ok(at) => at,
            Err(Mismatch::Overtaken(ver)) => {
                return Some(Answer::Overtaken { partition: part.partition, ver });
            }
            Err(Mismatch::Lacking) => return Some(lacking),
        };

        let mut shards = shards.index_of(at.first())..=shards.index_of(at.last());
        let is_indexed = shards.all(|shard| shared.maintenance.indexed.has(service, shard));
        let abstains = of.holds_registers() && shared.master.acceptors().may_vote(topology, at, n).is_err();
        (!is_indexed || abstains).then_some(lacking)
    })
}
