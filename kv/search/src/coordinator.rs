//! The coordinator of a search. It gathers the term statistics, then each node's best hits, and then reads those hits
//! from a quorum. So a returned document is as current as a get's, and matches the query.
//!
//! The index stores no values, and an owner may have missed a delete. So if the quorum's digest differs from a hit's,
//! the query is evaluated again on the quorum's version. A CRDT that matches only after a merge of two replicas is
//! found once repair has merged them.
//!
//! Where several owners answer for a partition, their hits are united. The count is the highest of theirs, and is
//! marked as inexact unless the page holds all hits. For consistent keys, a majority with the same checksum of its
//! matches outvotes the others, since it intersects every write quorum. Sloppy quorums need not intersect, so ordinary
//! buckets have no vote.
//!
//! All nodes score with the same statistics, or a word that is rare on one node would lift that node's documents.

mod admission;
mod cursor;
mod projection;
mod summary;
mod switching;
mod tallies;

pub(crate) use tallies::Grouping;

use crate::{
    Error, Request, Response, SearchOptions, SearchResults, WINDOW_MAX,
    index::Registry,
    metrics::Metrics,
    replicas::{self, Replicas},
    responder::{LocalSearch, Phase, Question, STALE_SUFFIX, SummaryQuestion},
    scheduler::{ClientId, Scheduler},
    source::ConsistentVnode,
    spec::{IndexSpec, Origin, PartSpec, Specs},
};
use admission::Admission;
use bytes::Bytes;
use cursor::Cursor;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use projection::{ProjectedHit, Projection};
use rondel_buckets::Bucket;
use rondel_core::{
    Cluster,
    env::Env,
    local::{CoverageOptions, Scope},
    pipe::JobThreads,
};
use rondel_dt::DtVnode;
use rondel_fulltext::{
    Aggregator, Hit, HitOrder, LiveSegment, Query, QueryError, QueryOptions, QueryText, Row, Schema,
    SearchError, Segment, Statistics, View,
};
use rondel_kv::{ConsistentObject, KvVnode};
use serde::de::DeserializeOwned;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use summary::Summary;

/// The most rows that one search reads at once.
const READS_AT_ONCE: usize = 16;
/// The limit on the fields of one response.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

pub(crate) struct Coordinator {
    env: Env,
    threads: JobThreads,
    specs: Arc<Specs>,
    replicas: BTreeMap<Origin, Box<dyn Replicas>>,
    admission: Admission,
    pub(crate) scheduler: Scheduler,
    metrics: Metrics,
}

/// The nodes' replies for one part, and whether they overlap or leave out partitions.
struct Replies<T> {
    replies: Vec<(Scope, T)>,
    is_contested: bool,
    is_partial: bool,
}

/// A hit that a node has reported, and the part that it is from.
struct Candidate {
    hit: Hit,
    part: Arc<PartSpec>,
}

/// The current hits of a row that was read from a quorum.
struct ConfirmedRow {
    key: Bytes,
    hits: Vec<(Hit, ProjectedHit)>,
    /// Whether a node has reported a hit in another version of the row.
    was_outdated: bool,
}

/// The best hits of all nodes.
#[derive(Default)]
struct Ranking {
    /// The hits, best first. A key appears once for each version that a replica has.
    candidates: Vec<Candidate>,
    /// Whether no hit ranks behind them.
    is_complete: bool,
    found: u64,
    max_score: f32,
    is_contested: bool,
    is_partial: bool,
}

/// One search in progress.
struct Execution<'a> {
    coordinator: &'a Coordinator,
    spec: Arc<IndexSpec>,
    client: ClientId,
    text: Arc<QueryText>,
    options: Arc<SearchOptions>,
    aggregator: Option<Arc<Aggregator>>,
    /// The fields that the query, its sort order and its facets name.
    field_names: Vec<String>,
    order: HitOrder,
    needs_statistics: bool,
    now_ms: u64,
    is_tolerant: bool,
    /// Whether the generation has an earlier definition, or a reply may lack writes.
    is_stale: AtomicBool,
    statistics: Arc<Statistics>,
}

impl Coordinator {
    pub(crate) fn new(
        cluster: &Cluster,
        specs: &Arc<Specs>,
        registry: &Arc<Registry>,
        metrics: Metrics,
    ) -> Self {
        let scheduler = Scheduler::new(cluster.env(), cluster.job_threads().count());
        let responder = LocalSearch::new(cluster.env(), registry.clone(), scheduler.clone());

        let mut replicas = BTreeMap::from([
            (Origin::Objects, replicas::of::<KvVnode>(cluster, responder.clone())),
            (Origin::Crdts, replicas::of::<DtVnode>(cluster, responder.clone())),
        ]);
        if cluster.has_registers::<ConsistentObject>() {
            replicas.insert(Origin::ConsistentObjects, replicas::of::<ConsistentVnode>(cluster, responder));
        }

        Self {
            env: cluster.env().clone(),
            threads: cluster.job_threads().clone(),
            specs: specs.clone(),
            replicas,
            admission: Admission::new(cluster.env()),
            scheduler,
            metrics,
        }
    }

    pub(crate) async fn query(
        self: Arc<Self>,
        client: ClientId,
        request: Request,
        mut options: SearchOptions,
    ) -> Result<SearchResults, Error> {
        let started = self.env.now();
        let coordinator = self.clone();
        let search = self.threads.run(async move {
            let cursor = Cursor::of(&request)?;
            let now_ms = cursor.as_ref().and_then(|cursor| cursor.now_ms).or(options.query.now_ms);
            options.query.now_ms = now_ms.or(Some(coordinator.env.unix_ms()));

            let search = |execution| {
                Execution { is_tolerant: request.is_tolerant, ..execution }
                    .respond(&request, cursor.as_ref())
                    .boxed()
            };
            coordinator.execute(client, &request.index, &request.text, &options, search).await
        });
        let outcome = search.await.unwrap_or_else(|lost| Err(lost.into()));

        match &outcome {
            Ok(_) => &self.metrics.queries_ok,
            Err(Error::Unavailable(_)) => &self.metrics.queries_unavailable,
            Err(_) => &self.metrics.queries_invalid,
        }
        .increment(1);
        self.metrics.query_seconds.record(self.env.now() - started);
        outcome
    }

    /// Pages through all matches in the order of their ids, which writes don't change.
    pub(crate) fn keys(
        self: Arc<Self>,
        client: ClientId,
        index: String,
        text: QueryText,
    ) -> impl Stream<Item = Result<Vec<(Bucket, Bytes)>, Error>> {
        // As a filter, the query scores all hits alike, so they are ordered by key.
        let filters = [text.q].into_iter().chain(text.filters).collect();
        let text = QueryText { q: "*:*".into(), filters, sort: None, ..text };
        let mut options = SearchOptions::default();
        options.query.now_ms = Some(self.env.unix_ms());

        stream::try_unfold(Some(None), move |after: Option<Option<Hit>>| {
            let (coordinator, index, text) = (self.clone(), index.clone(), text.clone());
            let options = options.clone();
            async move {
                let Some(after) = after else { return Ok(None) };
                let threads = coordinator.threads.clone();
                let page = threads.run(async move {
                    let search = |execution| Execution::keys(execution, after.clone()).boxed();
                    coordinator.execute(client, &index, &text, &options, search).await
                });
                page.await?.map(|(keys, last)| Some((keys, last.map(Some))))
            }
        })
    }

    async fn begin(
        &self,
        client: ClientId,
        spec: Arc<IndexSpec>,
        text: &QueryText,
        options: &SearchOptions,
    ) -> Result<Execution<'_>, Error> {
        let text = Arc::new(text.clone());
        let options = Arc::new(options.clone());

        let parse = {
            let schema = spec.schema.clone();
            let text = text.clone();
            let options = options.clone();
            move || {
                let query = Query::parse_with(&schema, &text, &options.query)?;
                let mut field_names = query.field_names().to_vec();
                let aggregator = (!options.aggregations.is_empty())
                    .then(|| Aggregator::new(&schema, &options.aggregations, &text, &options.query))
                    .transpose()?;
                if let Some(aggregator) = &aggregator {
                    field_names.extend(options.aggregations.field_names().cloned());
                    field_names.extend_from_slice(aggregator.facet_queries()?.field_names());
                }
                Ok((query.needs_statistics(), query.into_order(), aggregator, field_names))
            }
        };
        let parsed = self.scheduler.run(client, parse).await?;
        let (needs_statistics, order, aggregator, field_names) = parsed.map_err(invalid)?;

        Ok(Execution {
            coordinator: self,
            spec,
            client,
            text,
            options,
            aggregator: aggregator.map(Arc::new),
            field_names,
            order,
            needs_statistics,
            now_ms: self.env.unix_ms(),
            is_tolerant: false,
            is_stale: AtomicBool::new(false),
            statistics: Arc::default(),
        })
    }

    fn replicas(&self, part: &PartSpec) -> &dyn Replicas {
        &*self.replicas[&part.origin]
    }
}

impl Execution<'_> {
    async fn respond(mut self, request: &Request, cursor: Option<&Cursor>) -> Result<SearchResults, Error> {
        if request.start.saturating_add(request.rows) > WINDOW_MAX {
            return Err(Error::Invalid(format!(
                "start + rows must be at most {WINDOW_MAX}; page with cursorMark"
            )));
        }
        if request.cursor.is_some() && request.start != 0 {
            return Err(Error::Invalid("a search with cursorMark must have start=0".into()));
        }
        if cursor
            .and_then(|cursor| cursor.schema)
            .is_some_and(|schema| schema != self.spec.schema.fingerprint())
        {
            return Err(Error::Invalid(
                "the index's schema has changed since the first page; start again".into(),
            ));
        }

        match cursor.and_then(|cursor| cursor.statistics.clone()) {
            Some(statistics) => self.statistics = Arc::new(statistics),
            None => self.gather_statistics().await?,
        }

        let mut summary = self.empty_summary(request);
        let mut results = self.page(request, cursor.map(|cursor| cursor.hit.clone()), &mut summary).await?;
        self.summarize(summary, &mut results).await?;
        Ok(results)
    }

    fn cursor_behind(&self, hit: &Hit) -> String {
        // The reserved fields are the same in every schema.
        let depends_on_schema = self.text.sort.as_ref().map_or(self.needs_statistics, |sort| {
            sort.split(',').any(|criterion| !criterion.trim_start().starts_with("_yz_"))
        });

        let cursor = Cursor {
            hit: Hit { digest: 0, partition: 0, ..hit.clone() },
            statistics: self.needs_statistics.then(|| Statistics::clone(&self.statistics)),
            now_ms: self.options.query.now_ms,
            schema: depends_on_schema.then(|| self.spec.schema.fingerprint()),
        };
        cursor.encode(&self.text)
    }

    async fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        part: &PartSpec,
        phase: Phase,
    ) -> Result<Replies<T>, Error> {
        let question = Question {
            index: part.index.clone(),
            version: part.version,
            text: QueryText::clone(&self.text),
            now_ms: self.now_ms,
            phase,
            client: self.client,
            allows_stale: self.options.allows_stale,
            options: self.options.query.clone(),
        };
        // Owners that intersect the write quorums of one replication factor need not intersect those of another. The
        // first replies have rows of every factor, which is enough for statistics.
        let n_vals = part.selection.n_vals();
        let rounds = if matches!(question.phase, Phase::Statistics) { 1 } else { n_vals.len().max(1) };
        let mut all = Replies { replies: Vec::new(), is_contested: rounds > 1, is_partial: false };
        for round in 0..rounds {
            let mut options = CoverageOptions::default();
            (options.n, options.is_tolerant) = (n_vals.get(round).copied(), self.is_tolerant);
            let mut covered = self.coordinator.replicas(part).ask(&question, &options).await?;
            for (_, reply) in covered.replies.iter_mut().filter(|(_, reply)| reply.ends_with(STALE_SUFFIX)) {
                reply.truncate(reply.len() - STALE_SUFFIX.len());
                self.is_stale.store(true, Relaxed);
            }
            let decoded = self.coordinator.scheduler.run_once(self.client, move || {
                let replies = covered.replies.into_iter();
                replies
                    .map(|(scope, reply)| Ok((scope, serde_json::from_slice(&reply)?)))
                    .collect::<serde_json::Result<Vec<_>>>()
            });
            all.replies.extend(decoded.await?.map_err(|error| {
                Error::Unavailable(format!("a node's reply to the search is malformed: {error}"))
            })?);
            all.is_contested |= !covered.contested.is_empty();
            all.is_partial |= !covered.missing.is_empty();
        }
        Ok(all)
    }

    /// Sums the term statistics, counting each partition once.
    ///
    /// In a large ring each node sends only its sum, so a contested partition counts once for each of its owners. Scores
    /// depend on ratios of the counts, which that barely changes.
    async fn gather_statistics(&mut self) -> Result<(), Error> {
        if !self.needs_statistics {
            return Ok(());
        }
        let mut total = Statistics::default();
        for part in &self.spec.parts {
            let Replies { replies, .. } = self.ask::<Vec<(u16, Statistics)>>(part, Phase::Statistics).await?;
            let mut by_partition = BTreeMap::<u16, Statistics>::new();
            for (scope, entries) in replies {
                match &entries[..] {
                    [(_, sum)] if scope.partitions.len() > 1 => total.add(sum),
                    _ => by_partition.extend(entries),
                }
            }
            by_partition.values().for_each(|statistics| total.add(statistics));
        }
        self.statistics = Arc::new(total);
        Ok(())
    }

    /// Returns up to `limit` of the best hits behind `after`. The same pass over the matches fills `summary`.
    async fn rank(
        &self,
        limit: u32,
        after: Option<&Hit>,
        mut summary: Option<&mut Summary>,
    ) -> Result<Ranking, Error> {
        let mut ranking = Ranking { is_complete: true, ..Ranking::default() };
        for part in &self.spec.parts {
            let phase = |summary| Phase::Hits {
                statistics: Statistics::clone(&self.statistics),
                limit,
                after: after.cloned(),
                summary,
            };
            let Replies { replies, is_contested, is_partial } = match &mut summary {
                Some(summary) => self.ask_with_summary(part, phase, summary).await?,
                None => self.ask(part, phase(SummaryQuestion::default())).await?,
            };
            // A split between two rounds gives their replies different rings, each of which covers all matches.
            let mut by_ring = BTreeMap::<u8, BTreeMap<u16, u64>>::new();
            for (scope, matches) in replies {
                let counts = by_ring.entry(scope.bits.get()).or_default();
                ranking.is_complete &= matches.hits.len() < limit as usize;
                ranking.max_score = ranking.max_score.max(f32::from_bits(matches.max_score_bits));
                for (partition, count) in matches.counts {
                    counts.entry(partition).and_modify(|most| *most = count.max(*most)).or_insert(count);
                }
                ranking
                    .candidates
                    .extend(matches.hits.into_iter().map(|hit| Candidate { hit, part: part.clone() }));
            }
            ranking.found += by_ring.values().map(|counts| counts.values().sum::<u64>()).max().unwrap_or(0);
            ranking.is_contested |= is_contested;
            ranking.is_partial |= is_partial;
        }
        // Versions of a key that rank alike count once. The quorum read finds the current one.
        ranking.candidates.sort_by(|a, b| self.order.compare(&a.hit, &b.hit));
        ranking.candidates.dedup_by(|a, b| self.order.compare(&a.hit, &b.hit).is_eq());
        ranking.is_complete &= ranking.candidates.len() <= limit as usize;
        ranking.candidates.truncate(limit as usize);
        Ok(ranking)
    }

    /// Reads a row from a quorum, and returns its current hits. `candidates` are those of the row, at least one.
    async fn confirm(
        &self,
        candidates: Vec<Candidate>,
        projection: Arc<Projection>,
    ) -> Result<ConfirmedRow, Error> {
        let part = candidates[0].part.clone();
        let extract =
            self.coordinator.replicas(&part).read(&part, candidates[0].hit.key.clone().into()).await?;

        let text = self.text.clone();
        let options = self.options.clone();
        let statistics = self.statistics.clone();
        let now_ms = self.now_ms;
        let confirmed = self.coordinator.scheduler.run(self.client, move || {
            let row = extract(&part);
            let was_outdated = candidates.iter().any(|candidate| candidate.hit.digest != row.digest);
            let hits = if was_outdated {
                search_row(&part.schema, &row, &text, &options.query, &statistics, now_ms)
                    .map_err(|error| Error::Unavailable(error.to_string()))?
            } else {
                candidates.iter().map(|candidate| candidate.hit.clone()).collect()
            };

            let highlighter = match &options.highlight {
                Some(highlight) => Some((main_query(&part.schema, &text, &options.query)?, highlight)),
                None => None,
            };
            let hits = hits.into_iter().filter_map(|hit| {
                let (document, _) = row.documents.get(hit.ordinal as usize)?;
                let fields = projection.apply(&part.schema, document, hit.score);
                let highlights = highlighter
                    .as_ref()
                    .map(|(query, options)| query.highlight(&part.schema, document, options));
                Some((hit, ProjectedHit { fields, highlights }))
            });
            Ok(ConfirmedRow { hits: hits.collect(), key: row.key, was_outdated })
        });
        confirmed.await?
    }

    async fn page(
        &self,
        request: &Request,
        cursor: Option<Hit>,
        summary: &mut Summary,
    ) -> Result<SearchResults, Error> {
        let mut summary = Some(summary);
        let (rows, mut response) = (request.rows as usize, Response::default());
        let projection = Arc::new(Projection::of(&request.fields));
        let (mut page, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        let (mut after, mut skip, mut may_miscount) = (cursor.clone(), request.start, false);
        let mut limit = request.start + request.rows;
        // Another round is needed only if some candidates were outdated.
        let is_complete = loop {
            let ranking = self.rank(limit, after.as_ref(), summary.take()).await?;
            (response.found, response.max_score) = (ranking.found, ranking.max_score);
            response.is_partial |= ranking.is_partial;
            may_miscount |= ranking.is_contested;
            let mut candidates = ranking.candidates;
            let last = candidates.last().map(|candidate| candidate.hit.clone());
            let skipped: Vec<_> = candidates.drain(..candidates.len().min(skip as usize)).collect();
            let floor = skipped.last().map(|candidate| &candidate.hit).or(cursor.as_ref());
            let is_on_page = |hit: &Hit| {
                floor.is_none_or(|floor| self.order.compare(hit, floor).is_gt())
                    && (ranking.is_complete
                        || last.as_ref().is_some_and(|last| self.order.compare(hit, last).is_le()))
            };
            let confirmed =
                stream::iter(group_by_row(candidates)).map(|row| self.confirm(row, projection.clone()));
            let mut confirmed = confirmed.buffered(READS_AT_ONCE);
            while let Some(row) = confirmed.try_next().await? {
                may_miscount |= row.was_outdated;
                for (hit, projected) in row.hits.into_iter().filter(|(hit, _)| is_on_page(hit)) {
                    if !seen.insert((hit.key.clone(), hit.ordinal)) {
                        continue;
                    }
                    bytes += projected.bytes();
                    if bytes > RESPONSE_BYTES_MAX {
                        let limit = RESPONSE_BYTES_MAX >> 20;
                        return Err(Error::Invalid(format!(
                            "the result exceeds {limit} MiB; ask for fewer rows or fields"
                        )));
                    }
                    page.push((hit, projected));
                }
            }
            if ranking.is_complete || page.len() >= rows {
                break ranking.is_complete;
            }
            (after, skip, limit) = (last, 0, request.rows);
        };
        let has_seen_all = is_complete && cursor.is_none() && request.start == 0;
        if has_seen_all {
            response.found = page.len() as u64;
        }
        response.is_exact =
            !response.is_partial && !self.is_stale.load(Relaxed) && (has_seen_all || !may_miscount);
        page.sort_by(|(a, _), (b, _)| self.order.compare(a, b));
        page.truncate(rows);
        response.next_cursor = request
            .cursor
            .as_ref()
            .map(|current| page.last().map_or_else(|| current.clone(), |(hit, _)| self.cursor_behind(hit)));

        let highlights = page.iter_mut().filter_map(|(_, projected)| projected.highlights.take()).collect();
        response.documents = page.into_iter().map(|(_, projected)| projected.fields).collect();
        let is_stale = self.is_stale.load(Relaxed);
        Ok(SearchResults { page: response, highlights, is_stale, ..SearchResults::default() })
    }

    /// Returns the keys of a page of hits that all rank by key, and the hit behind which the next page begins.
    async fn keys(self, after: Option<Hit>) -> Result<(Vec<(Bucket, Bytes)>, Option<Hit>), Error> {
        let Ranking { mut candidates, is_complete, is_contested, .. } =
            self.rank(WINDOW_MAX, after.as_ref(), None).await?;
        let last = candidates
            .last()
            .filter(|_| !is_complete)
            .map(|last| Hit { ordinal: u32::MAX, ..last.hit.clone() });
        let mut keys: Vec<Bytes> = if is_contested {
            let confirmed = stream::iter(group_by_row(candidates))
                .map(|row| self.confirm(row, Arc::default()))
                .buffered(READS_AT_ONCE);
            confirmed
                .try_filter_map(|row| std::future::ready(Ok((!row.hits.is_empty()).then_some(row.key))))
                .try_collect()
                .await?
        } else {
            candidates.drain(..).map(|candidate| candidate.hit.key.into()).collect()
        };
        keys.dedup();
        let split = |row: &Bytes| {
            let [kind, name, key] = rondel_buckets::parts(row)?.map(|part| row.slice_ref(part));
            Some((Bucket::typed(kind, name).ok()?, key))
        };
        Ok((keys.iter().filter_map(split).collect(), last))
    }
}

/// Groups candidates by ascending key, so that a row with several matching siblings is read and extracted once.
fn group_by_row(candidates: Vec<Candidate>) -> Vec<Vec<Candidate>> {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for candidate in candidates {
        rows.entry((candidate.hit.key.clone(), candidate.part.origin)).or_default().push(candidate);
    }
    rows.into_values().collect()
}

/// Returns the hits in a version of a row that the answering replica had not indexed.
fn search_row(
    schema: &Schema,
    row: &Row,
    text: &QueryText,
    options: &QueryOptions,
    statistics: &Statistics,
    now_ms: u64,
) -> Result<Vec<Hit>, SearchError> {
    if row.documents.is_empty() {
        return Ok(Vec::new());
    }

    let bytes = rondel_fulltext::build(schema, std::slice::from_ref(row))?;
    let segment = Arc::new(Segment::open(Arc::new(bytes))?);
    let segments = [LiveSegment { segment, deleted: Arc::default() }];
    let view = View { segments: &segments, partition_bits: 1, partitions: &[0, 1], now_ms };
    Ok(Query::parse_with(schema, text, options)?.search(&view, statistics, row.documents.len(), None)?.hits)
}

/// Parses a query without its filters and boost queries, which are not highlighted.
fn main_query(schema: &Schema, text: &QueryText, options: &QueryOptions) -> Result<Query, Error> {
    let mut options = options.clone();
    options.boost_queries.clear();
    Query::parse_with(schema, &QueryText { filters: Vec::new(), ..text.clone() }, &options).map_err(invalid)
}

fn invalid(error: QueryError) -> Error {
    Error::Invalid(error.to_string())
}
